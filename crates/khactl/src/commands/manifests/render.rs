//! The tables of `khactl manifests`.

use khactl_kube::manifest::SkippedHook;
use khactl_model::manifests::SetStatus;

use crate::failure::Failure;
use crate::output::table;

pub(super) fn sets(sets: &[SetStatus]) -> String {
    if sets.is_empty() {
        return "no manifest sets".to_owned();
    }
    let rows = sets.iter().map(|set| {
        vec![
            set.name.clone(),
            set.revision.to_string(),
            state(set).to_owned(),
            format!("{}/{}", set.applied, set.desired),
            format!("{} KiB", set.bytes.div_ceil(1024)),
        ]
    });
    table(&["NAME", "REVISION", "STATE", "APPLIED", "SIZE"], rows)
}

/// Leaves out what `failure`, which is printed next, says too.
pub(super) fn set(set: &SetStatus, failure: Option<&Failure>) -> String {
    let rows = set.objects.iter().map(|status| {
        let object = &status.object;
        let namespace = match status.effective_namespace.as_str() {
            // The leader has not looked up its kind yet.
            "" => object.namespace.as_str(),
            known => known,
        };
        [
            object.kind.as_str(),
            namespace,
            object.name.as_str(),
            status.state.as_str(),
            unless_in(failure, &status.detail),
        ]
    });
    format!(
        "{}{}: {}, revision {}\n{}",
        objects("STATE", rows),
        set.name,
        state(set),
        set.revision,
        unless_in(failure, &set.blocked)
    )
}

fn state(set: &SetStatus) -> &str {
    if set.paused { "paused" } else { &set.state }
}

pub(super) fn unless_in<'a>(failure: Option<&Failure>, text: &'a str) -> &'a str {
    if failure.is_some_and(|failure| failure.cause.contains(text)) {
        ""
    } else {
        text
    }
}

/// Each row has the kind, the namespace, the name, `column` and a detail. The table ends with a newline, unless it is empty.
pub(super) fn objects<'a>(
    column: &str,
    rows: impl ExactSizeIterator<Item = [&'a str; 5]>,
) -> String {
    if rows.len() == 0 {
        return String::new();
    }
    let rows = rows.map(|mut row| {
        if row[1].is_empty() {
            row[1] = "-";
        }
        Vec::from(row.map(str::to_owned))
    });
    table(&["KIND", "NAMESPACE", "NAME", column, ""], rows) + "\n"
}

/// `text`, after a line for each hook.
pub(super) fn with_hooks(hooks: &[SkippedHook], text: String) -> String {
    let lines = hooks.iter().map(|SkippedHook { kind, name, hook }| {
        format!("{kind} {name} is left out: it is a Helm {hook} hook\n")
    });
    lines.chain([text]).collect()
}
