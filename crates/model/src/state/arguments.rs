//! Tracks which spec revision's arguments each host's components run with. A new revision is rolled out one host at a time.
//!
//! ```text
//!  hosts of the last one ──drain (one host at a time)──▶ in turn ──keep──▶ hosts of the newest ──all──▶ none recorded
//!                                                        │     ▲
//!                                                        └─take┘ and again, if a newer revision is there
//! ```
//!
//! The leader decides which host is next and whether it keeps the new arguments. This module guarantees that only one host is updated
//! at a time, even across leader changes.

use khactl_errors::codes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use super::{ClusterState, DRAIN, RESTART, Refused};
use crate::command::Entry;

/// The state of the rollout of component arguments.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Arguments {
    /// The newest spec revision that changed arguments; 0: none has.
    pub revision: u64,
    /// By host id; a host that is not here runs with the newest.
    pub hosts: BTreeMap<u64, HostArguments>,
    /// Set if the newest change was rolled back.
    pub rolled_back: Option<RolledBack>,
}

/// The arguments of one host's components.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostArguments {
    /// The spec revision that they come from.
    pub revision: u64,
    /// Set during this host's turn: the previous revision, which components may still be running with. The API server is drained
    /// meanwhile, because the rollout restarts it.
    pub before: Option<u64>,
}

/// A change of arguments that failed on the first host that applied it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolledBack {
    /// The failed revision.
    pub revision: u64,
    /// The host and the symptom.
    pub why: String,
}

impl Arguments {
    /// The host whose turn it is.
    pub fn in_turn(&self) -> Option<u64> {
        self.hosts
            .iter()
            .find(|(_, host)| host.before.is_some())
            .map(|(id, _)| *id)
    }

    /// A host that joins during a rollout starts with the old arguments and waits for its turn, so that untested arguments run on only
    /// one host.
    pub(super) fn admit(&mut self, host_id: u64) {
        let proven = self.hosts.values().map(|host| {
            let before = host.before.unwrap_or(host.revision);
            before.min(host.revision)
        });
        if let Some(revision) = proven.min() {
            let present = HostArguments {
                revision,
                before: None,
            };
            self.hosts.insert(host_id, present);
        }
    }

    /// Drops a removed host from the rollout, which completes if all other hosts are updated.
    pub(super) fn forget(&mut self, host_id: u64) {
        self.hosts.remove(&host_id);
        self.conclude();
    }

    /// Clears the per-host records once all hosts run with the newest revision.
    fn conclude(&mut self) {
        let newest = self.revision;
        let mut hosts = self.hosts.values();
        if hosts.all(|host| host.revision == newest && host.before.is_none()) {
            self.hosts.clear();
        }
    }

    /// The revisions that a host runs with or may roll back to.
    pub fn revisions(&self) -> impl Iterator<Item = u64> {
        self.hosts
            .values()
            .flat_map(|host| [Some(host.revision), host.before])
            .flatten()
    }
}

impl ClusterState {
    /// The revision whose arguments a host's components run with, where that is not the newest.
    pub fn arguments_of(&self, host_id: u64) -> Option<u64> {
        self.arguments.hosts.get(&host_id).map(|host| host.revision)
    }

    pub(super) fn change_arguments(
        &mut self,
        entry: &Entry,
        based_on: u64,
        yaml: &str,
        why: &str,
    ) -> Result<u64, Refused> {
        let abandoned = self.arguments.revision;
        let revision = self.set_spec(entry, based_on, yaml)?;
        let present = HostArguments {
            revision: based_on,
            before: None,
        };
        for host in self.hosts.values() {
            self.arguments.hosts.entry(host.id).or_insert(present);
        }
        self.arguments.revision = revision;
        self.arguments.rolled_back = (!why.is_empty()).then(|| RolledBack {
            revision: abandoned,
            why: why.to_owned(),
        });
        self.open_rollout(entry);
        Ok(revision)
    }

    pub(super) fn drain_host(
        &mut self,
        host_id: u64,
        revision: u64,
        at_ms: i64,
    ) -> Result<u64, Refused> {
        let host = self.in_turn_with(host_id, revision)?;
        host.before = host.before.or(Some(host.revision));
        self.journal_rollout(host_id, DRAIN, at_ms);
        Ok(host_id)
    }

    pub(super) fn step_arguments(
        &mut self,
        host_id: u64,
        revision: u64,
        keep: bool,
        at_ms: i64,
    ) -> Result<u64, Refused> {
        let host = self.in_turn_with(host_id, revision)?;
        if keep {
            if host.before.is_none() || host.revision != revision {
                return Err(refused(format!(
                    "host id {host_id} has not applied the arguments of revision {revision}"
                )));
            }
            host.before = None;
        } else {
            host.before = host.before.or(Some(host.revision));
            host.revision = revision;
        }
        self.arguments.conclude();
        self.journal_rollout(host_id, if keep { "" } else { RESTART }, at_ms);
        Ok(host_id)
    }

    /// Returns a host's record, if the host may be updated to that revision now.
    fn in_turn_with(&mut self, host_id: u64, revision: u64) -> Result<&mut HostArguments, Refused> {
        self.admit_rollout_step()?;
        let known = &self.hosts;
        self.arguments
            .hosts
            .retain(|id, _| known.values().any(|host| host.id == *id));
        let newest = self.arguments.revision;
        let other = self.arguments.in_turn().filter(|id| *id != host_id);
        let Some(host) = self.arguments.hosts.get_mut(&host_id) else {
            return Err(refused(format!(
                "host id {host_id} has no new arguments to apply"
            )));
        };
        if revision != newest {
            return Err(refused(format!(
                "the arguments of revision {revision} are superseded by those of revision {newest}"
            )));
        }
        if let Some(other) = other {
            return Err(refused(format!(
                "the rolling update is still on host id {other}"
            )));
        }
        Ok(host)
    }
}

fn refused(wrong: String) -> Refused {
    Refused::new(
        codes::ROLLOUT_STEP_REJECTED,
        wrong,
        "no action is needed: the leader plans again",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Command, CreateCluster};

    fn apply(state: &mut ClusterState, command: Command) -> Result<u64, &'static str> {
        let entry = Entry {
            actor: "test".to_owned(),
            at_ms: 0,
            command,
        };
        state.apply(&entry).map_err(|refused| refused.code)
    }

    /// A cluster with the hosts 1, 2 and 3.
    fn three() -> ClusterState {
        let mut state = ClusterState::default();
        let create = Command::CreateCluster(CreateCluster {
            id: "00".to_owned(),
            name: "prod".to_owned(),
            spec_yaml: "one".to_owned(),
            host_name: "cp1".to_owned(),
            address: "10.77.0.11".parse().unwrap(),
            key_pin: String::new(),
            authorities: Vec::new(),
            secrets: Vec::new(),
        });
        apply(&mut state, create).unwrap();
        for id in [2_u64, 3] {
            let mut host = state.hosts["cp1"].clone();
            host.id = id;
            host.name = format!("cp{id}");
            state.hosts.insert(host.name.clone(), host);
        }
        state
    }

    fn change(based_on: u64, why: &str) -> Command {
        Command::ChangeArguments {
            based_on,
            yaml: "next".to_owned(),
            why: why.to_owned(),
        }
    }

    fn step(host_id: u64, revision: u64, keep: bool) -> Command {
        Command::StepArguments {
            host_id,
            revision,
            keep,
        }
    }

    fn drain(host_id: u64, revision: u64) -> Command {
        Command::DrainHost { host_id, revision }
    }

    fn seen(state: &ClusterState) -> [Option<u64>; 3] {
        [1, 2, 3].map(|id| state.arguments_of(id))
    }

    #[test]
    fn a_new_revision_is_rolled_out_host_by_host() {
        let mut state = three();
        assert_eq!(seen(&state), [None; 3]);
        assert_eq!(apply(&mut state, change(1, "")), Ok(2));
        assert_eq!(seen(&state), [Some(1); 3]);
        apply(&mut state, step(1, 2, false)).unwrap();
        assert_eq!(seen(&state), [Some(2), Some(1), Some(1)]);
        assert_eq!(
            apply(&mut state, step(2, 2, false)),
            Err("KHA2330"),
            "two at once"
        );
        apply(&mut state, step(1, 2, true)).unwrap();
        for id in [2, 3] {
            apply(&mut state, step(id, 2, false)).unwrap();
            apply(&mut state, step(id, 2, true)).unwrap();
        }
        assert_eq!(seen(&state), [None; 3]);
        assert_eq!(state.arguments.revision, 2);
    }

    #[test]
    fn a_host_that_joins_meanwhile_takes_its_turn_like_the_others() {
        let mut state = three();
        state.arguments.admit(4);
        assert_eq!(state.arguments_of(4), None);
        apply(&mut state, change(1, "")).unwrap();
        apply(&mut state, step(1, 2, false)).unwrap();
        state.arguments.admit(4);
        assert_eq!(state.arguments_of(4), Some(1));
    }

    #[test]
    fn removing_the_last_pending_host_completes_the_rollout() {
        let mut state = three();
        apply(&mut state, change(1, "")).unwrap();
        for id in [1, 2] {
            apply(&mut state, step(id, 2, false)).unwrap();
            apply(&mut state, step(id, 2, true)).unwrap();
        }
        state.forget_host("cp3", 0);
        assert_eq!(state.arguments.hosts.len(), 0);
        state.arguments.admit(4);
        assert_eq!(state.arguments_of(4), None);
    }

    #[test]
    fn draining_a_host_does_not_change_its_arguments() {
        let mut state = three();
        assert_eq!(apply(&mut state, drain(1, 0)), Err("KHA2330"));
        apply(&mut state, change(1, "")).unwrap();
        assert_eq!(apply(&mut state, drain(1, 1)), Err("KHA2330"));
        apply(&mut state, drain(1, 2)).unwrap();
        apply(&mut state, drain(1, 2)).unwrap();
        assert_eq!(seen(&state), [Some(1); 3]);
        assert_eq!(state.arguments.in_turn(), Some(1));
        assert_eq!(apply(&mut state, drain(2, 2)), Err("KHA2330"));
        assert_eq!(apply(&mut state, step(2, 2, false)), Err("KHA2330"));
        assert_eq!(apply(&mut state, step(1, 2, true)), Err("KHA2330"));
        apply(&mut state, step(1, 2, false)).unwrap();
        assert_eq!(
            state.arguments.hosts[&1],
            HostArguments {
                revision: 2,
                before: Some(1)
            }
        );
        apply(&mut state, step(1, 2, true)).unwrap();
        assert_eq!(state.arguments.in_turn(), None);
    }

    #[test]
    fn steps_out_of_order_or_for_an_old_revision_are_rejected() {
        let mut state = three();
        assert_eq!(apply(&mut state, step(1, 0, false)), Err("KHA2330"));
        apply(&mut state, change(1, "")).unwrap();
        assert_eq!(apply(&mut state, step(1, 2, true)), Err("KHA2330"));
        assert_eq!(apply(&mut state, step(1, 1, false)), Err("KHA2330"));
        assert_eq!(apply(&mut state, change(1, "")), Err("KHA2302"));
    }

    #[test]
    fn a_rollback_starts_on_the_current_host_and_keeps_its_last_good_revision() {
        let mut state = three();
        apply(&mut state, change(1, "")).unwrap();
        apply(&mut state, step(1, 2, false)).unwrap();
        assert_eq!(apply(&mut state, change(2, "cp1: it ended")), Ok(3));
        let back = state.arguments.rolled_back.clone().unwrap();
        assert_eq!((back.revision, back.why.as_str()), (2, "cp1: it ended"));
        assert_eq!(apply(&mut state, step(2, 3, false)), Err("KHA2330"));
        apply(&mut state, step(1, 3, false)).unwrap();
        assert_eq!(
            state.arguments.hosts[&1],
            HostArguments {
                revision: 3,
                before: Some(1)
            }
        );
    }

    #[test]
    fn the_spec_that_a_host_runs_with_is_kept_however_many_follow() {
        let mut state = three();
        apply(&mut state, change(1, "")).unwrap();
        apply(&mut state, step(1, 2, false)).unwrap();
        apply(&mut state, step(1, 2, true)).unwrap();
        for based_on in 2..100 {
            let yaml = "next".to_owned();
            apply(&mut state, Command::SetSpec { based_on, yaml }).unwrap();
        }
        let kept: Vec<u64> = state.specs.iter().map(|spec| spec.revision).collect();
        assert_eq!(kept[..3], [1, 2, 51]);
        assert_eq!(kept.last(), Some(&100));
    }

    #[test]
    fn a_removed_host_loses_its_turn() {
        let mut state = three();
        apply(&mut state, change(1, "")).unwrap();
        apply(&mut state, step(1, 2, false)).unwrap();
        state.hosts.remove("cp1");
        apply(&mut state, step(2, 2, false)).unwrap();
        assert_eq!(state.arguments.in_turn(), Some(2));
    }
}
