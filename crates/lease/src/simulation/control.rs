//! Negative controls. Each disables one rule of the state machine or of the code that drives it.

use crate::rules::{Rule, Rules};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Control {
    /// All rules are enabled, as in production.
    None,
    /// A rule of the state machine.
    Without(Rule),
    /// No gate: any host that has the address answers (G1).
    NoGate,
    /// The gate takes a duration instead of a deadline, so a stall extends it (G2).
    RelativeGate,
    /// Others see the answer before the record is written (A7).
    RecordAfterAnswer,
    /// A hand-over releases before the gate is closed (P9).
    ReleaseBeforeClose,
    /// A host whose gate did not close answers others as if it had (P9).
    AnswerWhileOpen,
    /// A new process ignores a suspend that happened after its record was written (P7).
    SleepBetweenProcesses,
    /// `khad` releases for a dead process and leaves the gate as it is (K2).
    ReleaseWithoutClose,
    /// `khad` releases for a process that it only believes to be dead (K1).
    UnprovenDeath,
    /// Membership changes do not wait for each other (M2).
    ChangeAtOnce,
    /// A new leader keeps the old leader's reports, and the wait of S is skipped (M2).
    ChangeWithoutSilence,
    /// Several members in one change (M1).
    SeveralVoters,
}

impl Control {
    /// The rules of the state machine under this control.
    pub(super) fn rules(self, present_lease: u64) -> Rules {
        match self {
            Self::Without(rule) => Rules::without(rule, present_lease),
            _ => Rules::all(),
        }
    }
}
