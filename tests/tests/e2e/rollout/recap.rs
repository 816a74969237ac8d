//! Parses a playbook's recap, and searches its output for tokens.

use std::collections::BTreeMap;

/// The number of changed tasks per host; panics without a recap.
#[track_caller]
fn changes(printed: &str) -> BTreeMap<String, u32> {
    let (_, recap) = printed
        .split_once("PLAY RECAP")
        .unwrap_or_else(|| panic!("the playbook did not come to its end: {printed}"));
    let by_host: BTreeMap<_, _> = recap.lines().filter_map(of_line).collect();
    assert!(!by_host.is_empty(), "no host in {recap}");
    by_host
}

/// Whether a run that failed nowhere left every host as it was.
#[track_caller]
pub(crate) fn changed_nothing(printed: &str) -> bool {
    changes(printed).values().all(|changed| *changed == 0)
}

fn of_line(line: &str) -> Option<(String, u32)> {
    let (host, numbers) = line.split_once(':')?;
    let changed = numbers
        .split_whitespace()
        .find_map(|number| number.strip_prefix("changed="))?;
    Some((host.trim().to_owned(), changed.parse().ok()?))
}

/// Whether the text contains a token's secret and pin: 32 hexadecimal digits, a dot, and 64 more.
pub(crate) fn shows_a_token(printed: &str) -> bool {
    let bytes = printed.as_bytes();
    let hex = |from: usize, to: usize| {
        let part = bytes.get(from..to).unwrap_or_default();
        part.len() == to - from && part.iter().all(u8::is_ascii_hexdigit)
    };
    (32..bytes.len())
        .filter(|&dot| bytes[dot] == b'.')
        .any(|dot| hex(dot - 32, dot) && hex(dot + 1, dot + 65))
}

#[test]
fn a_token_is_found_wherever_it_stands() {
    let token = format!("{}.{}", "0a".repeat(16), "f1".repeat(32));
    assert!(shows_a_token(&format!("\"token\": \"id.{token}\"")));
    assert!(shows_a_token(&token));
    assert!(!shows_a_token(&token[1..]));
    assert!(!shows_a_token(&token[..token.len() - 1]));
    assert!(!shows_a_token("ok: [cp1]"));
}

#[test]
fn changes_are_read_by_host() {
    let printed = "TASK [x]\nPLAY RECAP ****\ncp1 : ok=3  changed=2 unreachable=0 failed=0\ncp2 : ok=1 changed=0 failed=0\n";
    let expected = [("cp1".to_owned(), 2), ("cp2".to_owned(), 0)];
    assert_eq!(changes(printed), BTreeMap::from(expected));
    assert!(!changed_nothing(printed));
    assert!(changed_nothing(&printed.replace("changed=2", "changed=0")));
}
