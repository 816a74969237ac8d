//! Generates the reference pages from the code and compares them with docs/reference. With KHACTL_WRITE_REFERENCE set (`make fix`), the
//! pages are written instead.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;

use clap::{Arg, Command, CommandFactory};
use khactl::cli::Cli;
use khactl_model::AGENT_PORT;
use khactl_model::command::OperationKind;
use khactl_model::component::ComponentName;
use khactl_model::spec::{API_PORT, ProbeAction, ProbeSpec, Probes, json_schema};
use khactl_plan::operation::conflicts::{During, Outcome, RULES, Wanted};
use serde_json::Value;

use super::schema::SpecField;

const WRITE: &str = "KHACTL_WRITE_REFERENCE";

#[test]
fn command_reference_is_current() {
    let mut page = String::from(concat!(
        "# Commands\n\n",
        "This page is generated from the `khactl` command line, like `khactl help` and the man pages. A duration is a number with a unit, ",
        "such as 90s, 10m or 2h. Exit codes: 0 success, 1 failed or rejected, 2 usage error, 3 timed out.\n\n",
        "## Global options\n\n",
    ));
    let mut cli = Cli::command().term_width(0);
    cli.build();
    let global: Vec<_> = visible_arguments(&cli)
        .filter(|arg| arg.is_global_set())
        .collect();
    page += &table(&global);
    for command in cli.get_subcommands() {
        describe(command, "khactl", &mut page);
    }
    assert!(page.matches("\n## ").count() > 25, "commands are missing");
    check_or_write("commands.md", &page);
}

#[test]
fn metrics_reference_is_current() {
    let mut page = String::from(concat!(
        "# Metrics\n\n",
        "khad serves these at `/metrics` on port 9440; see [monitoring](../operating/monitoring.md). A metric is absent while its source does not ",
        "answer or does not apply. This page is generated from the code.\n\n",
        "| Metric | Type | Labels | Meaning |\n|---|---|---|---|\n",
    ));
    for metric in khactl_model::metrics::ALL {
        let kind = if metric.is_counter() {
            "counter"
        } else {
            "gauge"
        };
        let _ = writeln!(
            page,
            "| `{}` | {kind} | {} | {} |",
            metric.name,
            metric.labels.join(", "),
            metric.help
        );
    }
    check_or_write("metrics.md", &page);
}

#[test]
fn conflicts_reference_is_current() {
    let mut page = String::from(concat!(
        "# Conflicts between operations\n\n",
        "This page is generated from the code. The first row that matches applies, and operations without a row run side by side. ",
        "Each command also checks the cluster's health. Repeating the command of a running operation follows that operation. ",
        "The removal of a host that is down waits for no restart. A turn is one host's part in a ",
        "[rolling operation](../operating/operations.md#rolling-operations).\n\n",
        "| Wanted | Running | Result |\n|---|---|---|\n",
    ));
    let quoted = |kind: &OperationKind| format!("`{}`", kind.as_str());
    for rule in RULES {
        let wanted = match rule.wanted {
            Wanted::Operation(kind) => &quoted(&kind),
            Wanted::EtcdRepair => "`repair` of etcd",
            Wanted::AutomaticEtcdRepair => "`repair` of etcd, automatic",
            Wanted::ForcedEtcdRepair => "`repair` of etcd, without damage",
            Wanted::ManualFence => "`node fence`",
            Wanted::AutomaticFence => "Automatic fencing",
            Wanted::NextTurn => "The next turn of a rolling operation",
        };
        let running = if rule.running == OperationKind::ALL {
            "Any".to_owned()
        } else {
            rule.running
                .iter()
                .map(quoted)
                .collect::<Vec<_>>()
                .join(", ")
        };
        let during = match rule.during {
            During::Always => "",
            During::Unpaused => ", unless it is paused",
            During::Turn => ", during a turn",
            During::Restarting => ", while another host's components restart",
            During::Evicting => " of etcd, until the data is set aside",
            During::Uncommitted => ", until its commit",
        };
        let result = match rule.outcome {
            Outcome::Waits => "Waits".to_owned(),
            Outcome::PreEmpts(effect) => format!("Runs; the other operation {effect}"),
            Outcome::Refused(code) => format!("Refused ({code})"),
        };
        let _ = writeln!(page, "| {wanted} | {running}{during} | {result} |");
    }
    check_or_write("conflicts.md", &page);
}

#[test]
fn reference_schema_is_current() {
    check_or_write("cluster.schema.json", &format!("{:#}\n", json_schema()));
}

#[test]
fn spec_reference_is_current() {
    let schema = json_schema();
    let mut page = String::from(concat!(
        "# The spec\n\n",
        "This page lists every field of `cluster.yaml` and is generated from [its JSON schema](cluster.schema.json). A test checks the schema's fields, ",
        "limits, allowed values and defaults against khactl. For completion and validation in an editor, save the schema next to the spec and start the spec with:\n\n",
        "```yaml\n# yaml-language-server: $schema=cluster.schema.json\n```\n\n",
        "Some values have [other accepted forms](../operating/changing-the-spec.md#accepted-forms). A field without a value has its default, and causes a warning.\n\n\
         Unknown fields are errors. `khactl config validate -f cluster.yaml` reports all errors \
         in a file, each with its line and column.\n\n",
        "\"Change\" is what [changing the field](../operating/changing-the-spec.md) does in a \
         running cluster: `live` needs no rolling update, `rolling` restarts the affected \
         components one host at a time, `drain` drains and updates the affected nodes, and \
         `fixed` is refused. Some changes of `spec.nodes` are refused too, such as one of \
         `network`. \"Level\" is the \
         [feature level](../operating/upgrade-notes.md#feature-levels) that a field requires, if \
         it is above 6. Where either is empty, that of the field's section applies.\n",
    ));
    // All probes have the same fields, so they are documented once.
    let mut probe = None;
    let mut described = Vec::new();
    for spec_field in SpecField::root(&schema).all_with_entries() {
        if !spec_field.is_section() {
            continue;
        }
        let last = spec_field.path.last().map_or("", String::as_str);
        if spec_field.path.iter().any(|key| key == "probes") && last != "probes" {
            if spec_field.path.ends_with(&["readiness".to_owned()]) && probe.is_none() {
                probe = Some(spec_field);
            }
            continue;
        }
        if last == "probes" {
            continue;
        }
        let title = if last.is_empty() {
            "Top-level fields".into()
        } else {
            format!("`{}`", spec_field.name())
        };
        let _ = write!(
            page,
            "\n## {title}\n\n{}\n\n",
            text(&spec_field.schema, "description")
        );
        let (table, name) = (fields(&spec_field), spec_field.name());
        if let Some((_, first)) = described.iter().find(|(known, _)| *known == table) {
            let _ = writeln!(page, "It has the same fields as `{first}`.");
        } else {
            page += &table;
            described.push((table, name));
        }
    }
    page += "\n## Probes\n\nA component's `probes` can contain `startup`, `liveness` and `readiness`. Each has these fields:\n\n";
    let probe = probe.expect("readiness");
    page += &fields(&probe);
    for action in probe.fields().iter().filter(|field| field.is_section()) {
        let _ = write!(
            page,
            "\nFields of `{}`:\n\n",
            action.path.last().expect("a name")
        );
        page += &fields(action);
    }
    page += "\nThe default probes are:\n\n";
    page += &default_probes();
    check_or_write("spec.md", &page);
}

#[test]
fn port_reference_lists_exactly_the_reserved_ports() {
    let page = super::read(&super::root().join("docs/reference/ports.md"));
    let rows = page.lines().filter_map(|line| line.strip_prefix("| "));
    let named: BTreeSet<u16> = rows
        .filter_map(|row| row.split('/').next().and_then(|port| port.parse().ok()))
        .collect();
    let mut used: BTreeSet<u16> = (1..=u16::MAX)
        .filter(|port| super::schema::is_reserved_port(*port))
        .collect();
    assert!(used.contains(&AGENT_PORT), "{used:?}");
    used.insert(API_PORT);
    assert_eq!(named, used);
}

/// Appends the section for a command, or those for its subcommands.
fn describe(command: &Command, parent: &str, page: &mut String) {
    if command.is_hide_set() || command.get_name() == "help" {
        return;
    }
    let name = format!("{parent} {}", command.get_name());
    let about = command
        .get_about()
        .map(ToString::to_string)
        .unwrap_or_default();
    let about = about.trim_end_matches('.');
    if !command.is_subcommand_required_set() {
        describe_usage(command, &name, about, page);
    }
    for subcommand in command.get_subcommands() {
        describe(subcommand, &name, page);
    }
}

fn describe_usage(command: &Command, name: &str, about: &str, page: &mut String) {
    let usage = command.clone().render_usage().to_string();
    let _ = write!(page, "\n## {name}\n\n{about}.\n\n```text\n{usage}\n```\n\n");
    let own: Vec<_> = visible_arguments(command)
        .filter(|arg| !arg.is_global_set())
        .collect();
    if own.is_empty() {
        // Without a table, drop the blank line that would precede it.
        page.pop();
    }
    *page += &table(&own);
}

/// Returns the visible arguments, except clap's built-in ones.
fn visible_arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    let own =
        |arg: &&Arg| !arg.is_hide_set() && !matches!(arg.get_id().as_str(), "help" | "version");
    command.get_arguments().filter(own)
}

fn table(arguments: &[&Arg]) -> String {
    if arguments.is_empty() {
        return String::new();
    }
    let mut table = String::from("| Argument | Description | Default |\n|---|---|---|\n");
    for arg in arguments {
        let value = arg
            .get_value_names()
            .filter(|_| arg.get_action().takes_values());
        let value = value
            .and_then(<[_]>::first)
            .map(|name| format!(" {name}"))
            .unwrap_or_default();
        let names = match (arg.get_short(), arg.get_long()) {
            (Some(short), Some(long)) => format!("-{short}, --{long}{value}"),
            (None, Some(long)) => format!("--{long}{value}"),
            _ => value.trim_start().to_owned(),
        };
        let mut description = arg.get_help().map(ToString::to_string).unwrap_or_default();
        let words: Vec<_> = arg
            .get_possible_values()
            .iter()
            .map(|word| format!("`{}`", word.get_name()))
            .collect();
        if !words.is_empty() && arg.get_action().takes_values() {
            let _ = write!(description, ": {}", words.join(", "));
        }
        if let Some(variable) = arg.get_env() {
            let _ = write!(
                description,
                "; environment variable: `{}`",
                variable.to_string_lossy()
            );
        }
        let default: Vec<_> = arg
            .get_default_values()
            .iter()
            .filter(|_| arg.get_action().takes_values())
            .map(|value| format!("`{}`", value.to_string_lossy()))
            .collect();
        let _ = writeln!(
            table,
            "| `{}` | {} | {} |",
            cell(&names),
            cell(&description),
            default.join(" ")
        );
    }
    table
}

/// Renders the table of a section's fields.
fn fields(section: &SpecField<'_>) -> String {
    let required = &section.schema["required"];
    let mut table = String::from(
        "| Field | Description | Values | Default | Change | Level |\n|---|---|---|---|---|---|\n",
    );
    for field in section.fields() {
        let name = field.path.last().expect("a name");
        let needed = required
            .as_array()
            .is_some_and(|all| all.iter().any(|r| r == name));
        let default = match &field.schema["default"] {
            Value::Null if needed => "required".to_owned(),
            Value::Null => String::new(),
            value => format!("`{}`", plain(value)),
        };
        let (description, level) = split_level(&cell(&text(&field.schema, "description")));
        let _ = writeln!(
            table,
            "| `{name}` | {description} | {} | {default} | {} | {level} |",
            cell(&values(&field)),
            field.schema["x-change"].as_str().unwrap_or_default()
        );
    }
    table
}

/// Separates a description from the feature level that the whole field requires. The level of a single value stays in the text.
fn split_level(description: &str) -> (String, String) {
    if let Some((before, rest)) = description.split_once(" Requires feature level ")
        && let Some((level, after)) = rest.split_once('.')
    {
        return (format!("{before}{after}"), level.to_owned());
    }
    (description.to_owned(), String::new())
}

/// Describes the values that a field accepts.
fn values(field: &SpecField<'_>) -> String {
    if field.is_section() {
        return "object".to_owned();
    }
    let schema = &field.schema;
    match schema["type"].as_str() {
        Some("array") if field.entry().is_some() => "list of objects".to_owned(),
        _ if field.entry().is_some() => "map of name to object".to_owned(),
        Some("array") => format!("list: {}", value(&schema["items"])),
        Some("object") if schema["additionalProperties"] == true => "map".to_owned(),
        Some("object") => format!(
            "map of name to value: {}",
            value(&schema["additionalProperties"])
        ),
        _ => value(schema),
    }
}

fn value(schema: &Value) -> String {
    let quoted = |key: &str| {
        let all = schema[key].as_array().into_iter().flatten();
        all.map(|word| format!("`{}`", plain(word)))
            .collect::<Vec<_>>()
            .join(", ")
    };
    match schema["type"].as_str() {
        _ if schema["enum"].is_array() => quoted("enum"),
        Some("integer") if schema["maximum"].is_null() => format!("{} or more", schema["minimum"]),
        Some("integer") => format!("{} to {}", schema["minimum"], schema["maximum"]),
        Some("object") => "object".to_owned(),
        Some("boolean") => "`true`, `false`".to_owned(),
        _ if schema["examples"].is_array() => format!("such as {}", quoted("examples")),
        Some("string") => "string".to_owned(),
        _ => panic!("the reference cannot describe {schema}"),
    }
}

fn default_probes() -> String {
    let mut table = String::from(
        "| Component | Probe | Request | Period | Timeout | Failure threshold |\n|---|---|---|---|---|---|\n",
    );
    for component in ComponentName::ALL {
        let Probes {
            startup,
            liveness,
            readiness,
        } = Probes::of(component);
        for (name, probe) in [
            ("startup", startup),
            ("liveness", liveness),
            ("readiness", readiness),
        ] {
            let Some(ProbeSpec {
                action: ProbeAction::HttpGet(get),
                period_ms,
                timeout_ms,
                failure_threshold,
                ..
            }) = probe
            else {
                continue;
            };
            let _ = writeln!(
                table,
                "| {component} | `{name}` | `{}`, {} | {period_ms} ms | {timeout_ms} ms | {failure_threshold} |",
                get.path,
                get.scheme.name()
            );
        }
    }
    table
}

fn text(schema: &Value, key: &str) -> String {
    schema[key].as_str().unwrap_or_default().to_owned()
}

/// Formats a value as it is written in YAML.
fn plain(value: &Value) -> String {
    match value {
        Value::String(text) if text.is_empty() => "\"\"".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Escapes text for a table cell, which cannot contain a line break or a bare `|`.
fn cell(text: &str) -> String {
    text.replace('\n', " ").replace('|', "\\|")
}

/// Compares a page with the one in the repository, or writes it.
pub(super) fn check_or_write(name: &str, page: &str) {
    let path = super::root().join("docs/reference").join(name);
    if std::env::var_os(WRITE).is_some() {
        fs::write(&path, page).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    }
    let written = fs::read_to_string(&path).unwrap_or_default();
    if let Some((at, (old, new))) = written
        .lines()
        .zip(page.lines())
        .enumerate()
        .find(|(_, (a, b))| a != b)
    {
        panic!(
            "docs/reference/{name}:{}: run `make fix` to regenerate it\n- {old}\n+ {new}",
            at + 1
        );
    }
    assert_eq!(
        written.len(),
        page.len(),
        "docs/reference/{name}: run `make fix` to regenerate it"
    );
}
