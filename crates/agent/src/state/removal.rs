//! What this host knows of its own removal from the cluster.

use khactl_model::status::{ClusterStatus, Problem};
use serde::{Deserialize, Serialize};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use tonic::Status;

use crate::error::AgentError;
use crate::net;
use crate::state::member::Member;

/// The refusal that a removed host gets, and the problem that its status shows.
pub(crate) const REMOVED: &str = "KHA3021";
/// How a removed machine becomes a host again.
pub(crate) const AGAIN: &str = "to add the host again, run `khactl reset` on it, then join it with a new token. If a recovery or a restore removed it, it may \
     have newer data than the cluster: first copy /var/lib/khactl/etcd to a safe place";

/// Whether this host is still one of the cluster, as far as it was told.
#[derive(Debug, Default)]
pub struct MembershipStatus {
    /// The leader took this host's last report.
    in_touch: AtomicBool,
    /// Another host's words.
    removed: OnceLock<String>,
}

impl MembershipStatus {
    /// What another host said of this one's removal; none while it is a host of the cluster.
    pub fn removed(&self) -> Option<&str> {
        self.removed.get().map(String::as_str)
    }

    /// The leader took a report of this host, or this host leads.
    pub fn heard(&self) {
        self.in_touch.store(true, Ordering::Relaxed);
    }

    /// Whether the leader took this host's last report.
    pub fn is_in_touch(&self) -> bool {
        self.in_touch.load(Ordering::Relaxed)
    }

    /// Somebody wants to know: one of the others is asked soon.
    pub fn doubt(&self) {
        self.in_touch.store(false, Ordering::Relaxed);
    }

    /// Another host refused a call, or did not answer.
    pub fn missed(&self, status: &Status) {
        self.in_touch.store(false, Ordering::Relaxed);
        let Some(refusal) = net::refusal(status).filter(|refusal| refusal.code == REMOVED) else {
            return;
        };
        let why = refusal.wrong;
        if self.removed.set(why.clone()).is_ok() {
            tracing::error!(
                code = REMOVED,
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
    /// Another host's words.
    why: String,
}

/// Whether this host has left its cluster, and how far it is with that.
#[derive(Debug, Default)]
pub struct PostRemoval(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    removal: Option<RemovalRecord>,
    concluded: bool,
    hindered: String,
}

impl RemovalRecord {
    /// Of that member, in another host's words.
    pub fn of(member: &Member, why: &str) -> Self {
        Self {
            cluster_id: member.cluster_id.clone(),
            cluster_name: member.cluster_name.clone(),
            host_name: member.host_name.clone(),
            why: why.to_owned(),
        }
    }

    /// The cluster that this host was one of.
    pub fn cluster_name(&self) -> &str {
        &self.cluster_name
    }

    /// The id of that cluster.
    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    /// For the status.
    pub fn problem(&self) -> Problem {
        Problem {
            code: REMOVED.to_owned(),
            host: self.host_name.clone(),
            text: self.why.clone(),
            advice: AGAIN.to_owned(),
        }
    }

    /// The status of a host that is none of its cluster's any more.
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

    /// What is known of it; `None` on a host of a cluster, and on one that never was.
    pub fn known(&self) -> Option<RemovalRecord> {
        self.state().removal.clone()
    }

    /// This host has left.
    pub fn set(&self, removal: RemovalRecord) {
        self.state().removal.get_or_insert(removal);
    }

    /// Nothing of the cluster runs here, and its keys are gone.
    pub fn is_concluded(&self) -> bool {
        self.state().concluded
    }

    /// What keeps it from that, for people.
    pub fn hindered(&self) -> String {
        let state = self.state();
        if state.hindered.is_empty() {
            return "the components are stopping".to_owned();
        }
        state.hindered.clone()
    }

    /// Notes how a try ended; true if that is news.
    pub fn tried(&self, outcome: &Result<(), AgentError>) -> bool {
        let mut state = self.state();
        let text = outcome.as_ref().err().map(ToString::to_string);
        let text = text.unwrap_or_default();
        let news = state.concluded != outcome.is_ok() || state.hindered != text;
        state.concluded = outcome.is_ok();
        state.hindered = text;
        news
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_hinders_is_news_once_and_a_success_ends_it() {
        let post_removal = PostRemoval::default();
        assert_eq!(post_removal.hindered(), "the components are stopping");
        let failed = || Err(AgentError::new("KHA3022", "try", "it is stuck", "wait"));
        assert!(post_removal.tried(&failed()));
        assert!(!post_removal.tried(&failed()));
        assert!(post_removal.hindered().contains("it is stuck"));
        assert!(!post_removal.is_concluded());
        assert!(post_removal.tried(&Ok(())));
        assert!(post_removal.is_concluded());
        assert!(!post_removal.tried(&Ok(())));
    }
}
