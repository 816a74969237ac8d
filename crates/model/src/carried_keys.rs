//! Carries the keys of a backup, and the rotation that it was taken in, into a cluster that is restored on a clean host.
//!
//! `CreateCluster` stores each secret under the name that the secret itself has, and a second key has the name of its active key.
//! A previous key is therefore renamed to its slot. A next key must keep its name, because the switch stores it under that name, so
//! it enters with `KeyCommand::Begin`. All of the rotation's entries precede `CreateCluster`: no component starts without a key, and
//! an interrupted restore leaves no cluster with half of them.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use crate::command::{Command, KeyCommand, OperationKind, SealedSecret, StepState};
use crate::state::{ClusterState, Key, RESTART, SWITCH, TRUST};

/// A rotation that was not complete when a backup was taken.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InterruptedRotation {
    /// The names of its keys, separated by commas.
    pub keys: String,
    /// An operator had paused it. A pause for confirmation is not recorded here, because the rotation reaches that again.
    pub paused: bool,
    phase: String,
    params: BTreeMap<String, String>,
}

impl InterruptedRotation {
    /// The rotation in the state of a backup. After a recovery it has second keys, but no operation yet.
    pub fn of(backup: &ClusterState) -> Option<Self> {
        let running = backup.running(OperationKind::Rotate);
        let record = running.map(|(_, record)| record);
        let mut keys = backup.rotating();
        let phase = match keys.first() {
            Some(key) if backup.next_key(*key).is_some() => TRUST,
            Some(_) => SWITCH,
            None => {
                keys = record?.keys();
                record?.phase().filter(|_| !keys.is_empty())?.1
            }
        };
        let names: Vec<_> = keys.into_iter().map(Key::name).collect();
        let mut params = record
            .map(|record| record.params.clone())
            .unwrap_or_default();
        params.insert("keys".to_owned(), names.join(","));
        Some(Self {
            keys: names.join(", "),
            paused: record.is_some_and(|record| record.paused && record.note.is_empty()),
            phase: phase.to_owned(),
            params,
        })
    }

    /// The entries that put it into `state`, which may have some of them already. `host_name` is the restored cluster's only host.
    pub fn entries(
        &self,
        state: &ClusterState,
        next_keys: &[SealedSecret],
        host_name: &str,
    ) -> Vec<Command> {
        let running = state.running(OperationKind::Rotate).map(|(id, _)| id);
        let operation = running.unwrap_or(state.next_operation_id.max(1));
        let begin = if next_keys.is_empty() {
            Command::BeginOperation {
                kind: OperationKind::Rotate,
                host_name: String::new(),
                params: self.params.clone(),
            }
        } else {
            let next = next_keys.to_vec();
            Command::Keys(KeyCommand::Begin { next })
        };
        let finished = |step: &str, text: &str| Command::RecordStep {
            operation,
            step: step.to_owned(),
            state: StepState::Finished,
            text: text.to_owned(),
        };
        let entries = [
            running.is_none().then_some(begin),
            Some(finished(&self.phase, "")),
            // The host's components start with the keys of this phase, so they need no restart in it.
            Some(finished(RESTART, host_name)),
            self.paused.then_some(Command::PauseOperation {
                operation,
                paused: true,
            }),
        ];
        entries.into_iter().flatten().collect()
    }
}

/// Divides the secrets of a state into those for `CreateCluster`, each named after its slot, and the next keys.
pub fn split_secrets(
    mut secrets: BTreeMap<String, SealedSecret>,
) -> (Vec<SealedSecret>, Vec<SealedSecret>) {
    let next_keys = Key::ALL
        .into_iter()
        .filter_map(|key| secrets.remove(&key.slots()[0]))
        .collect();
    let named = secrets
        .into_iter()
        .map(|(name, secret)| SealedSecret { name, ..secret });
    (named.collect(), next_keys)
}
