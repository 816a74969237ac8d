//! Tells a change of a field that removes or turns off something from one that sets another value.

use khactl_proto::v1::ConfigChange;
use serde_json::Value;

/// The values with which a setting is absent or off.
const OFF: [&str; 7] = ["", "null", "false", "[]", "report", "none", "never"];
/// Switches, and sections with switches, that are on while the stored spec omits them.
const ON_UNLESS_SET: [&str; 4] = [
    "spec.backup.builtIn",
    "spec.controlPlane.",
    "spec.failover.",
    "spec.repair.",
];
/// Settings that only fall back to another value if they are absent.
const ALWAYS_IN_EFFECT: [&str; 4] = [
    "spec.security.serviceAccountKey",
    "spec.vip.profile",
    "spec.vip.leaseMs",
    "spec.repair.minInterval",
];
/// The ends of the names of lists that are one value, such as a command line.
const SINGLE_VALUES: [&str; 4] = ["command", "Command", "electionTimeoutMs", "preference"];

/// Whether a change removes a setting or an item of a list, turns a switch off, or keeps fewer
/// backups.
pub(super) fn is_loss(change: &ConfigChange) -> bool {
    let path = change.path.as_str();
    let is_flag = path.contains(".extraArgs.");
    match (change.before.as_str(), change.after.as_str()) {
        _ if ALWAYS_IN_EFFECT.contains(&path) => false,
        (before, _) if path == "spec.security.profiling" => before == "false",
        ("", _) if path == "spec.controlPlane.recommendedFlags" => false,
        // khactl does not know the default of a flag or a variable.
        ("", _) if is_flag || path.contains(".extraEnv.") => false,
        ("", "false") => ON_UNLESS_SET.iter().any(|it| path.starts_with(it)),
        (before, _) if OFF.contains(&before) => false,
        (_, after) if OFF.contains(&after) => true,
        (before, after) if path.starts_with("spec.backup.retention.") => {
            after.parse::<u32>().ok() < before.parse().ok()
        }
        _ if SINGLE_VALUES.iter().any(|it| path.ends_with(it)) => false,
        (before, after) if is_flag => flag_loses(&parts(before), &parts(after)),
        (before, after) => loses(&parsed(before), &parsed(after)),
    }
}

fn parsed(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|_| text.into())
}

/// Whether `after` lacks a field or an item of `before`. An object in a list may get other values.
fn loses(before: &Value, after: &Value) -> bool {
    match (before, after) {
        (Value::Array(old), Value::Array(new)) => {
            let stays = |item: &Value| {
                let is_successor = |it| it == item || (item.is_object() && !loses(item, it));
                new.iter().any(is_successor)
            };
            new.len() < old.len() || !old.iter().all(stays)
        }
        (Value::Object(old), Value::Object(new)) => old
            .iter()
            .any(|(name, value)| new.get(name).is_none_or(|it| loses(value, it))),
        (Value::Array(_) | Value::Object(_), _) => true,
        _ => *before == true && *after == false,
    }
}

/// The values of a flag that may be repeated, each split at its commas.
fn parts(text: &str) -> Vec<String> {
    let values: Vec<String> = serde_json::from_str(text).unwrap_or_else(|_| vec![text.to_owned()]);
    let parts = values.iter().flat_map(|value| value.split(','));
    parts.map(str::to_owned).collect()
}

/// Whether a flag loses an item of its list, or turns off a switch such as `WatchList=true`.
fn flag_loses(before: &[String], after: &[String]) -> bool {
    let is_list = before.len() > 1;
    before.iter().any(|old| match old.split_once('=') {
        _ if after.contains(old) => false,
        Some((name, _)) => !after.iter().any(|new| {
            let pair = new.split_once('=');
            pair.is_some_and(|(other, value)| other == name && value != "false")
        }),
        None => is_list,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_value_is_no_loss_but_a_missing_item_is() {
        let flag = "spec.controlPlane.apiServer.extraArgs.flag";
        let probe = "spec.controlPlane.etcd.probes.liveness.enabled";
        let (oidc, command) = (
            "spec.authentication.oidc",
            "spec.nodes.fencing.checkCommand",
        );
        for (path, before, after, expected) in [
            (flag, "1", "2", false),
            (flag, "", "false", false),
            (flag, "true", "false", true),
            (flag, "A=false,B=1", "A=true,B=2", false),
            (flag, "A=true", "A=false", true),
            (flag, "A,B", "B,C,A", false),
            (flag, "A,B", "A,C", true),
            (flag, r#"["a","b"]"#, "a", true),
            (probe, "", "false", true),
            ("spec.security.profiling", "false", "true", true),
            ("spec.security.profiling", "true", "false", false),
            ("spec.controlPlane.recommendedFlags", "", "false", false),
            ("spec.controlPlane.etcd.compareEvery", "4h", "never", true),
            (command, r#"["/bin/a","-x"]"#, r#"["/bin/b"]"#, false),
            (command, r#"["/bin/a"]"#, "", true),
            ("spec.backup.recipients", r#"["a"]"#, r#"["b"]"#, true),
            ("spec.backup.recipients", r#"["a"]"#, r#"["b","a"]"#, false),
            (oidc, r#"[{"ca":"a"}]"#, r#"[{"ca":"b"}]"#, false),
            (oidc, r#"[{"ca":"a"},{"ca":"b"}]"#, r#"[{"ca":"b"}]"#, true),
            (oidc, r#"[{"ca":"a","x":1}]"#, r#"[{"ca":"a"}]"#, true),
            (oidc, r#"[{"x":["a","b"]}]"#, r#"[{"x":["a"]}]"#, true),
        ] {
            let change = ConfigChange {
                path: path.to_owned(),
                before: before.to_owned(),
                after: after.to_owned(),
                ..ConfigChange::default()
            };
            assert_eq!(is_loss(&change), expected, "{path}: {before} -> {after}");
        }
    }
}
