//! The keys that `khactl certs rotate-ca` was asked to rotate, while some of them are left.
//!
//! The command begins one operation per stage, and its agent can stop between two. It therefore
//! records the request with the first stage, and `status` reports what is left. The record is the
//! public part of a secret: every agent of feature level 1 stores that, and it survives a recovery
//! and a restore.

use khactl_errors::codes;
use khactl_model::command::OperationKind;
use khactl_model::state::{ClusterState, DISCARD, Key, Operation};
use khactl_model::status::{ClusterStatus, Problem};
use serde::{Deserialize, Serialize};

/// The name of the secret that holds the record.
pub const SECRET: &str = "requested-rotation";

/// The command begins its next stage within this time.
const NEXT_STAGE_MS: u64 = 15_000;

#[derive(Serialize, Deserialize)]
struct Request {
    keys: Vec<String>,
    /// Rotations from this id on count toward the request.
    first_operation: u64,
    at_ms: i64,
}

impl Request {
    fn of(state: &ClusterState) -> Option<Self> {
        serde_json::from_str(&state.secrets.get(SECRET)?.public_pem).ok()
    }

    fn rotations<'a>(&self, state: &'a ClusterState) -> impl Iterator<Item = &'a Operation> {
        let since = state.operations.range(self.first_operation..);
        since
            .map(|(_, record)| record)
            .filter(|record| record.kind == OperationKind::Rotate)
    }
}

/// The record of a request for `keys`. It includes what an earlier request has left.
pub fn record(state: &ClusterState, keys: &[Key], now_ms: i64) -> String {
    let left = remaining(state);
    let wanted = Key::ALL
        .into_iter()
        .filter(|key| keys.contains(key) || left.contains(key));
    let request = Request {
        keys: wanted.map(|key| key.name().to_owned()).collect(),
        first_operation: state.next_operation_id,
        at_ms: now_ms,
    };
    serde_json::to_string(&request).unwrap_or_default()
}

/// The requested keys whose rotation has not begun. Aborting the rotation of a requested key withdraws the whole request.
pub fn remaining(state: &ClusterState) -> Vec<Key> {
    let Some(request) = Request::of(state) else {
        return Vec::new();
    };
    let requested = |key: &Key| request.keys.iter().any(|name| name == key.name());
    let mut left: Vec<_> = Key::ALL.into_iter().filter(requested).collect();
    for rotation in request.rotations(state) {
        let keys = rotation.keys();
        if rotation.step_began(DISCARD) && keys.iter().any(requested) {
            return Vec::new();
        }
        left.retain(|key| !keys.contains(key));
    }
    left
}

/// Whether there is a record that can be deleted.
pub fn is_obsolete(state: &ClusterState) -> bool {
    Request::of(state).is_some() && remaining(state).is_empty()
}

/// The command that rotates these keys.
pub fn command(keys: &[Key]) -> String {
    let names: Vec<_> = keys.iter().map(|key| key.name()).collect();
    format!("khactl certs rotate-ca {}", names.join(" "))
}

/// Adds the keys that are left: an advisory while the command may still begin their rotation, and a problem afterwards.
pub fn describe(status: &mut ClusterStatus, state: &ClusterState, now_ms: i64) {
    let left = remaining(state);
    let Some(request) = Request::of(state).filter(|_| !left.is_empty()) else {
        return;
    };
    let last_step = request
        .rotations(state)
        .last()
        .and_then(|rotation| rotation.steps.last());
    let active_ms = last_step.map_or(request.at_ms, |step| step.changed_at_ms);
    let in_progress = state.running(OperationKind::Rotate).is_some()
        || now_ms.abs_diff(active_ms) < NEXT_STAGE_MS;
    let (list, when) = if in_progress {
        (
            &mut status.advisories,
            "if the command was interrupted, wait for the current rotation, then ",
        )
    } else {
        (&mut status.problems, "")
    };
    let names: Vec<_> = left.iter().map(|key| key.name()).collect();
    let text = format!(
        "`khactl certs rotate-ca` has not rotated these keys yet: {}",
        names.join(", ")
    );
    list.push(
        Problem::new(codes::KEYS_NOT_ROTATED, text)
            .with_advice(format!("{when}run `{}`", command(&left))),
    );
}
