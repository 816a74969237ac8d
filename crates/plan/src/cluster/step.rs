//! The result type that membership stages and operations share.

use khactl_model::automation::Action;
use khactl_model::state::Host;

use crate::effect::Effect;

/// A step that no operator has asked for, and that must therefore pass the gate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Intent {
    pub action: Action,
    /// The host that it concerns; empty: the cluster.
    pub host: String,
    pub evidence: String,
    /// The silence that is its evidence. So much time must also have passed since a pause.
    pub silence_ms: u64,
}

/// The result of evaluating a membership stage or a step of an operation.
pub(crate) enum Step {
    /// Execute this effect, then plan again. The text describes it.
    Do(Effect, String),
    /// The same, if the gate admits it.
    Automatic(Effect, String, Intent),
    /// Nothing can be done yet: the reason, and when to plan again.
    Wait(String, Option<u64>),
    /// The stage or step is complete.
    Passed,
    /// The operation fails for this reason.
    Fail(String),
}

impl Step {
    /// Makes an effect depend on the gate.
    pub(crate) fn automatic(self, action: Action, host: &str, evidence: String) -> Self {
        let intent = Intent {
            action,
            host: host.to_owned(),
            evidence,
            silence_ms: 0,
        };
        match self {
            Self::Do(effect, what) => Self::Automatic(effect, what, intent),
            step => step,
        }
    }

    pub(crate) fn move_etcd_leader(from: &Host, to: &Host) -> Self {
        let effect = Effect::EtcdMoveLeader {
            leader_url: from.etcd_client_url(),
            member_id: to.etcd.member_id,
        };
        Self::Do(effect, format!("etcd's leadership moves to {}", to.name))
    }

    pub(crate) fn move_agents_leader(from: &Host, to: &Host) -> Self {
        let what = format!("{} transfers leadership to {}", from.name, to.name);
        Self::Do(Effect::RaftTransfer { host_id: to.id }, what)
    }

    /// Waits if there is a cause, and passes otherwise.
    pub(crate) fn wait_for(cause: Option<String>) -> Self {
        cause.map_or(Self::Passed, |cause| Self::Wait(cause, None))
    }

    /// This step, or `next` once this one has passed.
    pub(crate) fn then(self, next: impl FnOnce() -> Self) -> Self {
        match self {
            Self::Passed => next(),
            step => step,
        }
    }
}
