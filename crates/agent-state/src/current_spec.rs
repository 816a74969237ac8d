//! The spec that a loop works with. It stays the same `Arc` until the revision changes.
//!
//! An agent that cannot parse the active spec uses the newest revision that it can parse.

use khactl_errors::codes;
use khactl_model::spec::ValidSpec;
use khactl_model::state::ClusterState;
use khactl_model::status::Problem;
use khactl_plan::with_arguments_of;
use std::sync::Arc;

#[derive(Debug, Default)]
pub struct CurrentSpec {
    /// The active revision; 0 before the first.
    active: u64,
    /// The newest readable spec.
    readable: Option<Revision>,
    /// The result of `on_host`, keyed by the active revision and the host's assigned argument revision.
    on_host: Option<((u64, u64), Revision)>,
}

/// A revision number and its spec.
type Revision = (u64, Arc<ValidSpec>);

/// Every spec whose arguments a host runs with or is about to: the active one and those of a rollout in progress.
pub fn running_specs(state: &ClusterState) -> Vec<ValidSpec> {
    state
        .older_specs_in_use()
        .chain(state.readable_spec())
        .collect()
}

impl CurrentSpec {
    /// The newest spec that this agent can read; none before the first.
    pub fn of(&mut self, state: &ClusterState) -> Option<Arc<ValidSpec>> {
        let active = state.specs.last()?.revision;
        if active != self.active {
            self.active = active;
            // The state keeps a limited number of revisions; the last readable one may have left it.
            if let Some((revision, spec)) = state.readable_up_to(active) {
                self.readable = Some((revision, Arc::new(spec)));
            }
        }
        self.readable.as_ref().map(|(_, spec)| Arc::clone(spec))
    }

    /// The active spec itself, for decisions that an older revision would make unsafe.
    pub fn active(&mut self, state: &ClusterState) -> Option<Arc<ValidSpec>> {
        self.of(state).filter(|_| self.fallback().is_none())
    }

    /// The older revision that [`Self::of`] last returned instead of an unreadable active one.
    fn fallback(&self) -> Option<u64> {
        let (revision, _) = self.readable.as_ref()?;
        (*revision != self.active).then_some(*revision)
    }

    /// The problem to report if this host has fallen back to an older revision.
    pub fn problem(&self, host: &str) -> Option<Problem> {
        let text = format!(
            "khad {} cannot read spec revision {}, and keeps using revision {} on this host",
            env!("CARGO_PKG_VERSION"),
            self.active,
            self.fallback()?
        );
        Some(Problem::new(codes::SPEC_UNREADABLE, text).on(host))
    }

    /// A host's effective spec: the newest one, but with the host's current component arguments until the rollout reaches it. The
    /// number is the revision of those arguments, or 0 if no rollout is in progress.
    pub fn on_host(&mut self, state: &ClusterState, host_id: u64) -> Option<Revision> {
        let newest = self.of(state)?;
        let Some(assigned) = state.arguments_of(host_id) else {
            return Some((0, newest));
        };
        let key = (self.active, assigned);
        if let Some((known, merged)) = &self.on_host
            && *known == key
        {
            return Some(merged.clone());
        }
        let merged = match state.readable_up_to(assigned) {
            // If the two cannot be merged, keep the host's spec. Using the newest would update all such hosts at once.
            Some((revision, own)) => (
                revision,
                Arc::new(with_arguments_of(&newest, &own).unwrap_or(own)),
            ),
            None => (0, newest),
        };
        self.on_host = Some((key, merged.clone()));
        Some(merged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use khactl_model::state::{HostArguments, SpecRevision};

    fn state_with(revisions: &[&str]) -> ClusterState {
        let specs = revisions.iter().zip(1..).map(|(extra, revision)| {
            let yaml = format!(
                "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: prod}}\nspec:\n  \
                 vip: {{addresses: [10.77.0.100/24]}}\n  \
                 controlPlane: {{kubernetesVersion: v1.34.3, bundle: /b, {extra}}}\n"
            );
            SpecRevision {
                revision,
                yaml: yaml.into(),
                actor: String::new(),
                at_ms: 0,
            }
        });
        ClusterState {
            specs: specs.collect(),
            ..ClusterState::default()
        }
    }

    const READABLE: &str = "scheduler: {extraArgs: {v: '2'}}";
    const NEWER: &str = "scheduler: {extraArgs: {v: '3'}}, newField: 1";

    #[test]
    fn an_unreadable_spec_is_reported_and_the_last_readable_one_is_used() {
        let mut current = CurrentSpec::default();
        let state = state_with(&["", READABLE, NEWER]);
        let spec = current.of(&state).unwrap();
        assert_eq!(spec.control_plane.scheduler.extra_args["v"], "2");
        assert!(current.active(&state).is_none());
        let text = current.problem("cp1").unwrap().text;
        assert!(text.contains("revision 3") && text.contains("keeps using revision 2"));

        assert!(
            current
                .active(&state_with(&["", READABLE, NEWER, ""]))
                .is_some()
        );
        assert_eq!(current.problem("cp1"), None);
    }

    #[test]
    fn a_host_does_not_claim_arguments_that_it_cannot_read() {
        let mut state = state_with(&["", READABLE, NEWER]);
        let in_turn = HostArguments {
            revision: 3,
            before: Some(2),
        };
        state.arguments.hosts.insert(1, in_turn);
        let (revision, spec) = CurrentSpec::default().on_host(&state, 1).unwrap();
        assert_eq!(revision, 2);
        assert_eq!(spec.control_plane.scheduler.extra_args["v"], "2");
    }
}
