//! Compares two specs, and decides which changes a running cluster accepts. Callers check this before they apply a spec.

mod arguments;
mod fields;
mod rules;

use khactl_model::spec::ValidSpec;

use fields::fields;
use rules::{INCOMPATIBLE_DURATIONS, NO_HOST, WEIGHTS, incompatible_durations, refusal};

pub use arguments::{
    encryption_differs, restarted_components, storage_flag_changed, with_arguments_of,
};
pub use khactl_model::spec::ChangeRefusal;

/// One field that differs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SpecChange {
    /// `spec.vip.profile`
    pub path: String,
    /// The active value; empty if the field is absent.
    pub before: String,
    /// The new value; empty if the field is absent.
    pub after: String,
    /// `None` if the change is allowed.
    pub refusal: Option<ChangeRefusal>,
}

/// Every field that differs, by path.
pub fn spec_changes(present: &ValidSpec, next: &ValidSpec) -> Vec<SpecChange> {
    let (before, after) = (fields(present), fields(next));
    let incompatible = incompatible_durations(present, next);
    let mut paths: Vec<&String> = before.keys().chain(after.keys()).collect();
    paths.sort();
    paths.dedup();
    paths
        .into_iter()
        .filter(|path| before.get(*path) != after.get(*path))
        .map(|path| SpecChange {
            path: path.clone(),
            before: before.get(path).cloned().unwrap_or_default(),
            after: after.get(path).cloned().unwrap_or_default(),
            refusal: if incompatible.contains(path) {
                Some(INCOMPATIBLE_DURATIONS)
            } else {
                rules::nodes_refusal(path, present, next).or_else(|| refusal(path))
            },
        })
        .collect()
}

/// The changes that would allow two leaders while a host still runs with the spec `running`.
pub fn refuse_two_leaders(running: &ValidSpec, next: &ValidSpec) -> Vec<SpecChange> {
    let mut changes = spec_changes(running, next);
    changes.retain(|change| change.refusal == Some(INCOMPATIBLE_DURATIONS));
    changes
}

/// Whether a change restarts components.
pub fn changes_arguments(changes: &[SpecChange]) -> bool {
    changes
        .iter()
        .any(|change| arguments::rolled_out().any(|path| change.path.starts_with(path)))
}

/// Allows every change of `spec.nodes`, for a cluster in which no host depends on it.
pub fn allow_node_changes(changes: &mut [SpecChange]) {
    for change in changes {
        if change.path.starts_with("spec.nodes.") {
            change.refusal = refusal(&change.path);
        }
    }
}

/// Refuses new weights for unknown hosts. The existing weight of a removed host may stay.
pub fn refuse_weights_of_unknown_hosts(changes: &mut [SpecChange], is_host: impl Fn(&str) -> bool) {
    for change in changes {
        let host = change.path.strip_prefix(WEIGHTS);
        if !change.after.is_empty() && host.is_some_and(|host| !is_host(host)) {
            change.refusal = Some(NO_HOST);
        }
    }
}

#[cfg(test)]
mod nodes_tests;
#[cfg(test)]
mod tests;
