//! The table of automatic actions, and the gate that they pass.
//!
//! ```text
//! probes ──► verdicts ──► wanted action ──► Gate::permit(table, recent actions, pause) ──► effect, event and metric
//! ```

mod gate;
mod overview;
mod pause;
mod table;

use crate::spec::{ImpairedHosts, LostNodes, ValidSpec};

pub use gate::{Gate, HeldBack, Permit, Refusal};
pub use overview::{ActionState, HostState, Overview};
pub use pause::{PAUSE_MAX_MS, Pause};
pub use table::Action;

/// What an action costs, and so what evidence it needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// It needs suspicion, and somewhere better to go.
    Steer,
    /// It needs a fault that affects the role, and a successor without that fault.
    Move,
    /// Its subject makes no progress at all, or is at fault while its peers are ready.
    Interrupt,
    /// It needs two independent signs, a limit and a way back.
    Destroy,
    /// No switch and no pause stops it.
    Safety,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InPause {
    Stops,
    Continues,
}

/// The setting of the spec that turns an action off.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Switch {
    None,
    ImpairedHosts,
    LostNodes,
    Repair,
    Fencing,
    Failback,
    EarlyElection,
}

/// How often one host may take an action on one subject. Times are seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Limit {
    None,
    Every(u64),
    /// The wait doubles from the first time to the second. It starts over after twice the second without an attempt.
    Doubling(u64, u64),
    /// So many attempts within that time.
    AtMost(usize, u64),
    /// The action's planner derives the limit from its own records, such as the journal.
    Own(&'static str),
}

/// One row of the table.
#[derive(Debug, PartialEq, Eq)]
pub struct Rule {
    pub name: &'static str,
    pub class: Class,
    pub in_pause: InPause,
    pub switch: Switch,
    pub limit: Limit,
    /// The kind of its event.
    pub event: Option<&'static str>,
    pub summary: &'static str,
}

/// What the operator has turned off. The default allows everything.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Policy {
    pub is_paused: bool,
    pub off: Vec<Switch>,
}

impl Policy {
    pub fn new(spec: &ValidSpec, is_paused: bool) -> Self {
        let withdraws = spec.failover.lost_nodes == LostNodes::Withdraw;
        let fences = spec
            .nodes
            .as_ref()
            .is_some_and(|nodes| nodes.fencing.is_some());
        let switches = [
            (
                Switch::ImpairedHosts,
                spec.failover.impaired_hosts == ImpairedHosts::Avoid,
            ),
            (Switch::LostNodes, withdraws),
            (Switch::Repair, spec.repair.automatic),
            (Switch::Fencing, withdraws && fences),
            (Switch::Failback, spec.vip.failback),
            (
                Switch::EarlyElection,
                spec.failover.early_election != Some(false),
            ),
        ];
        let off = switches.into_iter().filter(|(_, is_on)| !is_on);
        Self {
            is_paused,
            off: off.map(|(switch, _)| switch).collect(),
        }
    }

    /// Why the action may not be taken, whatever its limit.
    pub fn refusal(&self, action: Action) -> Option<Refusal> {
        let rule = action.rule();
        if self.off.contains(&rule.switch) {
            Some(Refusal::Off)
        } else {
            (self.is_paused && rule.in_pause == InPause::Stops).then_some(Refusal::Paused)
        }
    }
}
