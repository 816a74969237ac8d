//! The copy that `khactl backup restore --rehearsal` makes. It shares its ID, keys and data with a cluster that may be running.
//!
//! Its stored spec has no VIP, nodes, backup target or alert receiver (`ValidSpec::for_rehearsal`), so no loop needs to know about
//! rehearsals. The marker keeps later specs that way, and keeps other hosts out.

use khactl_errors::codes;

use crate::state::ClusterState;
use crate::status::Problem;

/// The secret that marks a rehearsal copy. Unlike the parameters of an operation, a secret never leaves the state.
pub const MARKER: &str = "rehearsal";
/// What sets a rehearsal copy apart, for messages.
pub const LIMITS: &str =
    "writes to no backup target, sends no alerts, claims no VIP and accepts no joins";

/// Whether the cluster is a rehearsal copy.
pub fn is_rehearsal(state: &ClusterState) -> bool {
    state.secrets.contains_key(MARKER)
}

/// The advisory that the status shows for a rehearsal copy.
pub fn advisory() -> Problem {
    let text = format!("this is a rehearsal copy, restored from a backup: it {LIMITS}");
    Problem::new(codes::REHEARSAL_COPY, text)
}
