//! When the leader compares etcd's members without a cause, in place of etcd's periodic corruption check.
//!
//! etcd's check hashes each member from the disk, which stops writes for seconds with much data.

use khactl_model::spec::ClusterSpec;
use khactl_model::state::ClusterState;

use super::comparison::{Comparison, voters};

/// The longest wait after a comparison that lacks a voter.
const RETRY_S: u32 = 1_800;

/// One host's timer. It also runs on a follower, so that a new leader does not compare just after a failover.
#[derive(Debug, Clone, Copy)]
pub struct Timer {
    since_ms: u64,
    is_incomplete: bool,
}

impl Timer {
    pub fn new(now_ms: u64) -> Self {
        Self {
            since_ms: now_ms,
            is_incomplete: false,
        }
    }

    /// Records the result of a comparison that was due, and returns whether it has every voter.
    pub fn finish(&mut self, found: &Comparison) -> bool {
        self.since_ms = found.at_ms;
        self.is_incomplete = found.hashes.len() < found.voters.len();
        !self.is_incomplete
    }

    /// Whether this host compares the members now.
    pub fn is_due(
        &mut self,
        spec: &ClusterSpec,
        state: &ClusterState,
        is_leading: bool,
        now_ms: u64,
    ) -> bool {
        let every_s = spec.control_plane.etcd.comparison_interval_s();
        let every_s = every_s.map(|s| {
            if self.is_incomplete {
                s.min(RETRY_S)
            } else {
                s
            }
        });
        if every_s.is_none_or(|s| now_ms < self.since_ms + u64::from(s) * 1_000) {
            return false;
        }
        *self = Self::new(now_ms);
        is_leading && voters(state).len() > 1 && !state.restore_stops_api()
    }
}
