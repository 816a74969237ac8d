//! The right to take an automatic action. Its type names the action, so the permit of another action does not compile.

use super::{Action, Gatekeeper};
use crate::event::Event;

/// What a permit allows: one action of [`super::kind`], or one of a group of actions that have the same effect.
pub trait Kind: Copy + 'static {
    fn action(self) -> Action;

    fn ask(self, gate: &dyn Gatekeeper, subject: &str, evidence: &str) -> Option<Permit<Self>> {
        gate.permit(self.action(), subject, evidence)?.of(self)
    }
}

/// A `Permit<Action>` only serves to record an action. No effect accepts it.
impl Kind for Action {
    fn action(self) -> Action {
        self
    }
}

macro_rules! groups {
    ($($(#[$doc:meta])* $group:ident: $($action:ident),*;)*) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum $group { $($action),* }

        impl Kind for $group {
            fn action(self) -> Action {
                match self { $(Self::$action => Action::$action),* }
            }
        }
    )*};
}

groups! {
    VipMove: MoveVip, FailBackVip, VacateHost;
    EtcdMove: MoveEtcdLeader, DeposeOutvotedEtcd, VacateHost;
    AgentsMove: MoveAgentsLeader, LeaveFullDisk, VacateHost;
    /// Stops a component, and counts that as an unexpected exit.
    Kill: RestartHung, StopStaleController;
    /// Writes a log entry, which usually begins an operation.
    Proposal: RollingRestart, RollBackArguments, Defragment, DiscardHistory, RepairMember,
        RemoveJoiner, RaiseFeatureLevel;
}

/// The right to one attempt. Only [`super::ActionGate::permit`] makes it, and the function that takes the action requires it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct Permit<K = Action> {
    kind: K,
    subject: String,
    evidence: String,
}

impl<K: Kind> Permit<K> {
    pub(super) fn new(kind: K, subject: String, evidence: String) -> Self {
        Self {
            kind,
            subject,
            evidence,
        }
    }

    /// The same permit with the type of `kind`; `None` if that is another action.
    pub fn of<O: Kind>(self, kind: O) -> Option<Permit<O>> {
        (kind.action() == self.action()).then(|| Permit::new(kind, self.subject, self.evidence))
    }

    /// A copy for the record of the action.
    pub fn untyped(&self) -> Permit {
        Permit::new(self.action(), self.subject.clone(), self.evidence.clone())
    }

    pub fn action(&self) -> Action {
        self.kind.action()
    }

    pub fn subject(&self) -> &str {
        &self.subject
    }

    pub fn evidence(&self) -> &str {
        &self.evidence
    }

    /// The event of the completed action.
    pub fn into_event(self, at_ms: i64, host: &str, message: impl Into<String>) -> Event {
        self.action()
            .event(at_ms, host, message.into(), self.evidence)
    }
}

/// On whose authority an effect is taken, if it can be both a step of an operator's command and an automatic action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Mandate<K> {
    /// An operator has asked for it, or another agent that has a mandate of its own.
    Operator,
    Gate(Permit<K>),
}

impl<K: Kind> Mandate<K> {
    pub fn permit(&self) -> Option<Permit> {
        match self {
            Self::Operator => None,
            Self::Gate(permit) => Some(permit.untyped()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::automation::kind;

    #[test]
    fn a_permit_takes_only_the_type_of_its_own_action() {
        let permit = || Permit::new(Action::VacateHost, "cp1".to_owned(), String::new());
        assert!(permit().of(VipMove::VacateHost).is_some());
        assert!(permit().of(VipMove::MoveVip).is_none());
        assert!(permit().of(kind::PauseEtcd).is_none());
    }
}
