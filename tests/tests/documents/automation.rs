//! Generates docs/reference/automation.md from the table of automatic actions.

use std::fmt::Write as _;

use khactl_model::automation::{Action, InPause, Limit, Needs};

use super::reference::check_or_write;

const INTRODUCTION: &str = "\
# Automatic actions

This page lists everything that khactl does without a command, and is generated from the code. `khactl automation`
[shows and pauses](../operating/automation.md) these actions.

## Classes

| Class | What an action of this class needs |
|---|---|
| steer | A suspicion, and a better place for the traffic |
| move | A fault that affects the role, and a successor without that fault |
| interrupt | A subject that makes no progress, or that is at fault while its peers are ready |
| destroy | Two independent signs, a limit and a way back |
| safety | Only its trigger. No switch and no pause stops it. |

## Rules of a pause

- Each member keeps the newest `pause` or `resume` in `/var/lib/khactl/state/pause.json`, and writes it to the cluster state when there is a quorum.
- A command replaces every command that the members it reaches know, whatever their clocks show. Between commands on two sides of a partition, the clocks decide.
- Each member ends the pause by its own clock. A pause from a host whose clock is ahead lasts only the requested time, counted from its arrival.
- A cluster below feature level 6 counts as paused until khad has raised its level (KHA3143).

## Actions

A switch is the field of [the spec](spec.md) that turns the action off. A limit in seconds applies to each acting host and subject.
Most actions need a permit from their host's gate, which enforces the switch, the pause and a limit in seconds. The others run where there is no gate, such as
in khavip, or must never be held back.

| Action | Class | Effect | Needs a permit | In a pause | Switch | Limit | Event |
|---|---|---|---|---|---|---|---|
";

#[test]
fn automation_reference_is_current() {
    let code = |text: &str| match text {
        "" => "none".to_owned(),
        _ => format!("`{}`", text.replace(", ", "`, `")),
    };
    let mut page = INTRODUCTION.to_owned();
    for rule in Action::ALL.iter().map(|action| action.rule()) {
        let in_pause = match rule.in_pause {
            InPause::Stops => "stops",
            InPause::Continues => "continues",
        };
        let limit = match rule.limit {
            Limit::None => "none".to_owned(),
            Limit::Every(s) => format!("once in {s} s"),
            Limit::Doubling(first_s, max_s) => {
                format!("a wait that doubles from {first_s} to {max_s} s")
            }
            Limit::AtMost(count, s) => format!("{count} times in {s} s"),
            Limit::Own(text) => text.to_owned(),
        };
        let _ = writeln!(
            page,
            "| `{}` | {} | {} | {} | {in_pause} | {} | {limit} | {} |",
            rule.name,
            rule.class.name(),
            rule.summary,
            if rule.needs == Needs::Permit {
                "yes"
            } else {
                "no"
            },
            code(rule.switch.setting()),
            code(rule.event.unwrap_or_default()),
        );
    }
    check_or_write("automation.md", &page);
}

/// The production code of every crate below `directory`, without the table itself and without unit tests.
fn sources(directory: &std::path::Path, text: &mut String) {
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.ends_with("tests")
            || path.ends_with("tests.rs")
            || path.ends_with("automation/table.rs")
        {
            continue;
        }
        if path.is_dir() {
            sources(&path, text);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let file = std::fs::read_to_string(path).unwrap();
            text.push_str(file.split("#[cfg(test)]\nmod tests {").next().unwrap());
        }
    }
}

/// An action without a permit or an event has no reason to use its row, so a comment at its code names it instead.
#[test]
fn every_row_is_used_by_the_code() {
    let mut code = String::new();
    sources(
        &std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates"),
        &mut code,
    );
    let words: std::collections::BTreeSet<&str> = code
        .split(|c: char| !c.is_alphanumeric() && c != ':')
        .collect();
    for action in Action::ALL {
        let rule = action.rule();
        let is_named =
            rule.needs == Needs::NoPermit && code.contains(&format!("action `{}`", rule.name));
        // An action that needs a permit is taken with one of the types that name it.
        let types: &[&str] = match rule.needs {
            Needs::Permit => &[
                "kind",
                "VipMove",
                "EtcdMove",
                "AgentsMove",
                "Kill",
                "Proposal",
            ],
            Needs::NoPermit => &["Action"],
        };
        let names_it = |name| words.contains(format!("{name}::{action:?}").as_str());
        assert!(
            is_named || types.iter().any(names_it),
            "no code takes the action {}: use its row, or remove it before it is released",
            rule.name
        );
    }
}
