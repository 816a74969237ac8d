//! Raising the cluster's feature level.

use khactl_errors::codes;

use super::{ClusterState, Refused};
use crate::command::Entry;

/// The highest feature level that this agent supports.
pub const SUPPORTED_LEVEL: u32 = 7;

/// The feature level of khactl 0.7.0. The leader raises an older cluster to it.
pub const BASE_LEVEL: u32 = 6;

/// The feature level at which an existing cluster gets the built-in backup and the trash.
pub const SAFE_DEFAULTS_LEVEL: u32 = 7;

impl ClusterState {
    /// Whether the cluster is still below [`BASE_LEVEL`]. Its automation is paused meanwhile.
    pub fn is_below_base_level(&self) -> bool {
        self.cluster.is_some() && self.feature_level < BASE_LEVEL
    }

    /// `host_ids` are the hosts that the proposer found to support the level: a host admitted since then was not asked.
    pub(super) fn raise_feature_level(
        &mut self,
        entry: &Entry,
        level: u32,
        host_ids: &[u64],
    ) -> Result<u64, Refused> {
        if level > self.feature_level {
            if let Some(host) = self.hosts.values().find(|h| !host_ids.contains(&h.id)) {
                return Err(Refused::new(
                    codes::FEATURE_LEVEL_HOSTS_CHANGED,
                    format!("{} joined while the hosts were being checked", host.name),
                    "run `khactl upgrade features` again",
                ));
            }
            let was_journaled = self.feature_level > 0;
            self.feature_level = level;
            if !was_journaled {
                self.open_rollout(entry);
            }
        }
        Ok(self.feature_level.into())
    }
}
