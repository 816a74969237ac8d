//! Checks the documentation against the code: error codes, command lines, links, paths and the generated reference. No documented
//! command is executed.

mod automation;
mod codes;
mod printed_paths;
mod reference;
mod schema;

use std::collections::BTreeSet;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use clap::error::ErrorKind;
use clap::{Command as CommandLine, CommandFactory};
use khactl::cli::Cli;
use khactl_daemons::{khad, khanode, khavip};
use khactl_model::spec::ClusterSpec;

#[test]
fn documented_command_lines_parse() {
    let mut seen = 0;
    let mut failures = Vec::new();
    for file in documents() {
        let text = Markdown::read(&read(&file));
        for line in text.command_lines() {
            seen += 1;
            let parsed = parser_for(&line).try_get_matches_from(words(&line));
            if let Err(error) = parsed
                && !(error.kind() == ErrorKind::MissingRequiredArgument
                    && is_bare_command_name(&line))
                && !matches!(
                    error.kind(),
                    ErrorKind::DisplayHelp
                        | ErrorKind::DisplayVersion
                        // A command group without a subcommand, such as "khactl lab".
                        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
                )
            {
                failures.push(format!("{}: `{line}`: {error}", file.display()));
            }
        }
    }
    assert!(seen > 20, "only {seen} command lines found");
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn the_documented_releases_match_the_table() {
    let page = read(&root().join("docs/getting-started/bundles.md"));
    let rows = khactl_model::releases::KUBERNETES;
    for row in rows.iter().filter(|row| row.tested || row.number >= 30) {
        let run = if row.tested { "Yes" } else { "**No**" };
        let line = format!(
            "| 1.{} | {} | {} | {} | {} | {run}",
            row.number, row.end_of_life, row.etcd, row.coredns, row.pause
        );
        assert!(page.contains(&line), "{line}");
    }
}

#[test]
fn shell_blocks_have_valid_syntax() {
    let mut seen = 0;
    for file in documents() {
        let text = read(&file);
        for block in text.split("```sh\n").skip(1) {
            let script = block.split("```\n").next().unwrap_or(block);
            seen += 1;
            let mut shell = Command::new("bash")
                .arg("-n")
                .stdin(Stdio::piped())
                .stderr(Stdio::piped())
                .spawn()
                .expect("bash");
            let mut to_shell = shell.stdin.take().expect("its input");
            to_shell
                .write_all(script.as_bytes())
                .expect("write to bash");
            drop(to_shell);
            let output = shell.wait_with_output().expect("wait for bash");
            let stderr = String::from_utf8_lossy(&output.stderr);
            assert!(
                output.status.success(),
                "{}: {stderr}\n{script}",
                file.display()
            );
        }
    }
    assert!(seen > 30, "only {seen} blocks found");
}

#[test]
fn every_document_is_in_the_table_of_contents() {
    let docs = root().join("docs");
    let listed: BTreeSet<PathBuf> = links(&read(&docs.join("SUMMARY.md")))
        .iter()
        .map(|link| docs.join(link))
        .collect();
    let missing: Vec<_> = files(&docs, "md")
        .into_iter()
        .filter(|page| !page.ends_with("SUMMARY.md") && !listed.contains(page))
        .collect();
    assert!(missing.is_empty(), "not in docs/SUMMARY.md: {missing:?}");
}

#[test]
fn every_relative_link_leads_to_a_file() {
    let mut seen = 0;
    let mut broken = Vec::new();
    for file in documents() {
        let directory = file.parent().expect("a file has a directory");
        for target in links(&Markdown::read(&read(&file)).prose) {
            seen += 1;
            let (path, anchor) = target.split_once('#').unwrap_or((&target, ""));
            let target_file = if path.is_empty() {
                file.clone()
            } else {
                directory.join(path)
            };
            if !target_file.exists()
                || !(anchor.is_empty() || anchors(&target_file).contains(anchor))
            {
                broken.push(format!("{}: {target}", file.display()));
            }
        }
    }
    assert!(seen > 0, "no link found");
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

#[test]
fn documented_specs_are_valid() {
    let mut seen = 0;
    for document in documents() {
        let text = read(&document);
        let blocks = text.split("```yaml\n").skip(1);
        for spec in blocks.filter_map(|rest| rest.split("```").next()) {
            if !spec.starts_with("apiVersion: khactl.io/") {
                continue;
            }
            seen += 1;
            if let Err(problems) = ClusterSpec::parse(spec) {
                panic!("{}: {problems:?}\n{spec}", document.display());
            }
        }
    }
    assert!(seen > 1, "only {seen} specs found");
}

#[test]
fn every_path_in_the_invariants_table_exists() {
    let text = read(&root().join("docs/internals/architecture.md"));
    let (_, rest) = text.split_once("## Invariants").expect("the section");
    let section = rest.split("\n## ").next().unwrap_or(rest);
    let named: Vec<String> = section
        .lines()
        .filter(|line| line.starts_with("| "))
        .flat_map(|row| Markdown::read(row).code)
        .collect();
    assert!(named.len() > 20, "only {} paths found", named.len());
    let missing: Vec<_> = named
        .iter()
        .filter(|path| !root().join(path).exists())
        .collect();
    assert!(
        missing.is_empty(),
        "not paths from the repository's root: {missing:?}"
    );
}

#[test]
fn markdown_is_split_into_commands_and_links() {
    let text = Markdown::read(concat!(
        "Run `khactl\nstatus`, then [look](a.md#b) at `khactl nonsense`.\n",
        "```sh\n$ khactl kubeconfig > file   # for kubectl\nkhactl token \\\n  create\nls\n```\n",
        "```\nkhactl ──► khad\n```\nBy hand: `khad nonsense`, `khadi`, `khavip gate check`.\n",
        "1. deeper:\n   ```sh\n   sudo khactl init -f x.yaml\n   ```\n",
    ));
    assert_eq!(
        text.command_lines(),
        [
            "khactl status",
            "khactl nonsense",
            "khad nonsense",
            "khavip gate check",
            "khactl kubeconfig",
            "khactl token create",
            "khactl init -f x.yaml",
        ]
    );
    assert_eq!(links(&text.prose), ["a.md#b"]);
    let parses = |line: &str| parser_for(line).try_get_matches_from(words(line)).is_ok();
    assert!(parses("khavip gate check") && parses("khad reset --force"));
    assert!(parses("khanode reset --force") && !parses("khanode nonsense"));
    assert!(!parses("khactl nonsense") && !parses("khad nonsense"));
}

/// A document, split into the parts that are checked separately.
struct Markdown {
    /// Lines of `sh` blocks. Other fenced blocks hold diagrams, files and output.
    shell_lines: Vec<String>,
    /// Inline code, on one line each.
    code: Vec<String>,
    /// The remaining text, joined into one line.
    prose: String,
}

impl Markdown {
    fn read(text: &str) -> Self {
        let (mut shell_lines, mut outside) = (Vec::new(), String::new());
        // The language of the enclosing fenced block, if any.
        let mut inside = None;
        for line in text.lines() {
            match (line.trim_start().strip_prefix("```"), inside) {
                (Some(kind), None) => inside = Some(kind),
                (Some(_), Some(_)) => inside = None,
                (None, Some("sh")) => shell_lines.push(line.to_owned()),
                (None, Some(_)) => {}
                (None, None) => {
                    outside.push_str(line);
                    outside.push(' ');
                }
            }
        }
        let (mut code, mut prose) = (Vec::new(), String::new());
        for (at, part) in outside.split('`').enumerate() {
            if at % 2 == 1 {
                code.push(part.to_owned());
            } else {
                prose.push_str(part);
            }
        }
        Self {
            shell_lines,
            code,
            prose,
        }
    }

    /// Returns the invocations of khactl and its daemons, without comments, pipes and redirections.
    fn command_lines(&self) -> Vec<String> {
        let shell_lines = self.shell_lines.join("\n").replace("\\\n", " ");
        let shell_lines = shell_lines.lines().map(|line| {
            line.trim()
                .trim_start_matches("$ ")
                .trim_start_matches("sudo ")
        });
        self.code
            .iter()
            .map(String::as_str)
            .chain(shell_lines)
            .filter(|line| {
                let binary = line.split(' ').next().unwrap_or_default();
                line.len() > binary.len()
                    && matches!(binary, "khactl" | "khad" | "khanode" | "khavip")
            })
            .map(|line| {
                let plain = line.split_whitespace();
                let own = plain.take_while(|w| !matches!(*w, "#" | "|" | ">" | "&&" | ";"));
                own.collect::<Vec<_>>().join(" ")
            })
            .collect()
    }
}

/// Whether the line only mentions a command by name, without arguments.
fn is_bare_command_name(line: &str) -> bool {
    let named = words(line)
        .skip(1)
        .try_fold(parser_for(line), |command, word| {
            command.find_subcommand(word).cloned()
        });
    named.is_some()
}

/// Returns the argument parser of the binary that the line invokes.
fn parser_for(line: &str) -> CommandLine {
    match line.split(' ').next() {
        Some("khad") => khad::Arguments::command(),
        Some("khanode") => khanode::Arguments::command(),
        Some("khavip") => khavip::Arguments::command(),
        _ => Cli::command(),
    }
}

fn words(line: &str) -> impl Iterator<Item = String> {
    // The placeholder for an ID must parse as a number.
    let words = line.split(' ');
    words.map(|word| if word == "ID" { "7" } else { word }.to_owned())
}

/// Targets of `[text](target)` that stay in the repository.
fn links(prose: &str) -> Vec<String> {
    prose
        .split("](")
        .skip(1)
        .filter_map(|rest| rest.split(')').next())
        .filter(|target| !target.contains("://") && !target.starts_with("mailto:"))
        .map(str::to_owned)
        .collect()
}

/// Returns the link anchors of a document's headings.
fn anchors(file: &Path) -> BTreeSet<String> {
    read(file)
        .lines()
        .filter(|line| line.starts_with('#'))
        .map(|line| {
            let heading = line.trim_start_matches('#').trim().to_lowercase();
            heading
                .chars()
                .filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'))
                .map(|c| if c == ' ' { '-' } else { c })
                .collect()
        })
        .collect()
}

/// Returns the READMEs of the project and the Ansible collection, and every page under docs.
fn documents() -> Vec<PathBuf> {
    let mut all = files(&root().join("docs"), "md");
    all.extend(["README.md", "ansible/README.md"].map(|page| root().join(page)));
    all
}

/// Recursively lists the files with the given extension.
fn files(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for path in entries(directory) {
        if path.is_dir() {
            found.extend(files(&path, extension));
        } else if path.extension().is_some_and(|e| e == extension) {
            found.push(path);
        }
    }
    found
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    let mut all: Vec<_> = fs::read_dir(directory)
        .unwrap_or_else(|error| panic!("{}: {error}", directory.display()))
        .map(|entry| entry.expect("a directory's entry").path())
        .collect();
    all.sort();
    all
}

fn read(file: &Path) -> String {
    fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()))
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .expect("the repository root")
        .to_owned()
}
