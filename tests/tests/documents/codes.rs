//! Checks the registry of error codes against the sources and the manual, and generates docs/errors.md from it.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use khactl_errors::codes;

use super::reference::check_or_write;
use super::{documents, entries, files, read, root};

const INTRODUCTION: &str = "\
# Error reference

Every khactl error ends with a code in parentheses; with `-o json`, the code is in the `code` field. Problems that an agent detects on its own
appear in `khactl status`, also with a code. Read the message first: it contains the names and numbers for your case.
`khactl explain KHA2094` prints one entry. A word in capitals, such as `HOST`, stands for a name that the
message gives. This page is generated from the code.

- A responding VIP does not make an error harmless: corrupt etcd data, rejected writes and failing backups need attention at once.
- Components keep running without `khad`, and agents retry failed actions.
- You can always rerun `init`, `join`, `remove`, `leave` and `reset` with the same arguments. They resume where they stopped.

Exit codes: 0 success, 1 failed or rejected, 2 invalid command line, 3 timed out.
";

#[test]
fn the_reference_of_errors_is_generated_from_the_registry() {
    let mut page = INTRODUCTION.to_owned();
    for section in codes::sections() {
        let heading = format!("## {}\n\n{}", section.title, section.introduction);
        let _ = writeln!(
            page,
            "\n{}\n\n| Code | Meaning | Remediation |\n|---|---|---|",
            heading.trim_end()
        );
        for entry in section.entries {
            let cells =
                [entry.code, entry.meaning, entry.advice].map(|cell| cell.replace('|', "\\|"));
            assert!(cells.iter().all(|cell| cell.len() > 3), "{entry:?}");
            let _ = writeln!(page, "| {} |", cells.join(" | "));
        }
    }
    check_or_write("../errors.md", &page);
}

#[test]
fn the_sources_use_every_code_and_only_by_its_name() {
    let sources = shipped_sources();
    let literals: Vec<_> = sources
        .lines()
        .filter(|line| numbers(line).any(|code| line.contains(&format!("\"{code}\""))))
        .collect();
    assert!(
        literals.is_empty(),
        "use khactl_errors::codes: {literals:?}"
    );
    let used: BTreeSet<_> = sources
        .split("codes::")
        .filter_map(|rest| words(rest).next())
        .collect();
    let unused: Vec<_> = codes::entries()
        .filter(|entry| !used.contains(entry.name))
        .collect();
    assert!(unused.is_empty(), "{unused:?}");
}

/// Redaction would drop khactl's own words after such a phrase.
#[test]
fn only_quoted_prints_a_phrase_that_starts_a_quotation() {
    let sources = shipped_sources();
    let cut: Vec<_> = sources
        .lines()
        .filter(|line| {
            let kept = khactl_plan::redact::without_quote(line);
            // One phrase is the name of a struct's field.
            kept != *line && !kept.ends_with("yaml") && !line.trim_start().starts_with("//")
        })
        .collect();
    assert!(cut.is_empty(), "reword, or use `Quoted`: {cut:#?}");
}

#[test]
fn every_code_that_a_text_names_is_registered_once() {
    assert!(numbers("KHA0001, KHA12 and KHA12345").eq(["KHA0001"]));
    let registered: BTreeSet<_> = codes::entries().map(|entry| entry.code).collect();
    assert_eq!(
        registered.len(),
        codes::entries().count(),
        "a code has two entries"
    );
    for text in documents()
        .iter()
        .map(|file| read(file))
        .chain([shipped_sources()])
    {
        let unknown: Vec<_> = numbers(&text)
            .filter(|code| !registered.contains(code))
            .collect();
        assert!(unknown.is_empty(), "{unknown:?}");
    }
}

/// The crates' sources without the registry and without tests, which come last in a file.
fn shipped_sources() -> String {
    let crates = entries(&root().join("crates"))
        .into_iter()
        .filter(|path| !path.ends_with("errors"));
    crates
        .flat_map(|path| files(&path.join("src"), "rs"))
        .filter(|file| !file.to_string_lossy().ends_with("tests.rs"))
        .filter_map(|file| {
            read(&file)
                .split("#[cfg(test)]\nmod tests {")
                .next()
                .map(str::to_owned)
        })
        .collect()
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
}

/// Each `KHA` with four digits.
fn numbers(text: &str) -> impl Iterator<Item = &str> {
    words(text).filter(|word| {
        word.strip_prefix("KHA")
            .is_some_and(|digits| digits.len() == 4 && digits.parse::<u16>().is_ok())
    })
}
