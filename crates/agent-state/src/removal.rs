//! What this host knows of its own removal from the cluster.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use khactl_errors::codes;
use khactl_model::status::{ClusterStatus, Problem};
use khactl_net as net;
use serde::{Deserialize, Serialize};
use tonic::Status;

use crate::error::AgentError;
use crate::member_record::MemberRecord;

/// Whether this host is still a member, according to its peers' responses.
#[derive(Debug, Default)]
pub struct MembershipStatus {
    /// The leader accepted this host's last report.
    leader_contact: AtomicBool,
    /// The removal message from a peer.
    removed: OnceLock<String>,
}

impl MembershipStatus {
    /// A peer's message about this host's removal. `None` while this host is a member.
    pub fn removed(&self) -> Option<&str> {
        self.removed.get().map(String::as_str)
    }

    /// Records that the leader accepted this host's report, or that this host is the leader.
    pub fn record_contact(&self) {
        self.leader_contact.store(true, Ordering::Relaxed);
    }

    /// Whether the leader accepted this host's last report.
    pub fn has_leader_contact(&self) -> bool {
        self.leader_contact.load(Ordering::Relaxed)
    }

    /// Triggers a membership check with a peer.
    pub fn request_check(&self) {
        self.leader_contact.store(false, Ordering::Relaxed);
    }

    /// Records that a peer rejected a call or did not respond.
    pub fn record_failure(&self, status: &Status) {
        self.leader_contact.store(false, Ordering::Relaxed);
        let Some(refusal) =
            net::refusal(status).filter(|refusal| refusal.code == codes::HOST_REMOVED)
        else {
            return;
        };
        let why = refusal.wrong;
        if self.removed.set(why.clone()).is_ok() {
            tracing::error!(
                code = codes::HOST_REMOVED,
                why,
                "this host was removed from the cluster; cleaning up"
            );
        }
    }
}

/// `state/departed.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RemovalRecord {
    cluster_id: String,
    cluster_name: String,
    host_name: String,
    /// The removal message from a peer.
    why: String,
}

/// Whether this host has left its cluster, and the progress of the cleanup.
#[derive(Debug, Default)]
pub struct PostRemoval(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    removal: Option<RemovalRecord>,
    complete: bool,
    blocker: String,
}

impl RemovalRecord {
    /// `why` is the removal message from a peer.
    pub fn of(record: &MemberRecord, why: &str) -> Self {
        Self {
            cluster_id: record.cluster_id.clone(),
            cluster_name: record.cluster_name.clone(),
            host_name: record.host_name.clone(),
            why: why.to_owned(),
        }
    }

    pub fn cluster_name(&self) -> &str {
        &self.cluster_name
    }

    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    pub fn problem(&self) -> Problem {
        Problem::new(codes::HOST_REMOVED, &self.why).on(&self.host_name)
    }

    /// The status to show on a removed host.
    pub fn status(&self) -> ClusterStatus {
        ClusterStatus {
            cluster: self.cluster_name.clone(),
            cluster_id: self.cluster_id.clone(),
            problems: vec![self.problem()],
            seen_by: self.host_name.clone(),
            ..ClusterStatus::default()
        }
    }
}

impl PostRemoval {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `None` if this host is a member or never was one.
    pub fn known(&self) -> Option<RemovalRecord> {
        self.state().removal.clone()
    }

    /// Records that this host has left. The first record wins.
    pub fn set(&self, removal: RemovalRecord) {
        self.state().removal.get_or_insert(removal);
    }

    /// Whether all components have stopped and the cluster's keys are deleted.
    pub fn is_complete(&self) -> bool {
        self.state().complete
    }

    /// A user-facing description of what blocks the cleanup.
    pub fn blocker(&self) -> String {
        let state = self.state();
        if state.blocker.is_empty() {
            return "the components are stopping".to_owned();
        }
        state.blocker.clone()
    }

    /// Records the outcome of a cleanup attempt. Returns whether it differs from the previous one.
    pub fn record_attempt(&self, outcome: &Result<(), AgentError>) -> bool {
        let mut state = self.state();
        let text = outcome.as_ref().err().map(ToString::to_string);
        let text = text.unwrap_or_default();
        let changed = state.complete != outcome.is_ok() || state.blocker != text;
        state.complete = outcome.is_ok();
        state.blocker = text;
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocker_is_reported_once_and_cleared_by_success() {
        let post_removal = PostRemoval::default();
        assert_eq!(post_removal.blocker(), "the components are stopping");
        let failed = || Err(AgentError::new("KHA3022", "try", "it is stuck", "wait"));
        assert!(post_removal.record_attempt(&failed()));
        assert!(!post_removal.record_attempt(&failed()));
        assert!(post_removal.blocker().contains("it is stuck"));
        assert!(!post_removal.is_complete());
        assert!(post_removal.record_attempt(&Ok(())));
        assert!(post_removal.is_complete());
        assert!(!post_removal.record_attempt(&Ok(())));
    }
}
