//! The table of automatic actions, and the gate that they pass.
//!
//! ```text
//! probes ──► verdicts ──► wanted action ──► Gate::permit(table, recent actions, pause) ──► effect, event and metric
//! ```

mod gate;
mod overview;
mod pause;
mod permit;
mod table;

use crate::spec::{ClusterSpec, ImpairedHosts, LostNodes};
use crate::state::BASE_LEVEL;

pub use gate::{ActionGate, Gatekeeper, HeldBack, Refusal};
pub use overview::{ActionState, HostState, Overview};
pub use pause::{PAUSE_MAX_MS, Pause};
pub use permit::{AgentsMove, EtcdMove, Kill, Kind, Mandate, Permit, Proposal, VipMove};
pub use table::{Action, kind};

/// The feature level from which khactl acts on lost nodes. A pause does not stop those actions,
/// so this keeps them from beginning in an older cluster before its level is raised.
pub const FAILOVER_LEVEL: u32 = 3;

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

/// Whether an action asks the gate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    Permit,
    /// It runs where there is no gate, such as in khavip, or nothing may hold it back. It continues in a pause.
    NoPermit,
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

impl Switch {
    const ALL: [Self; 6] = [
        Self::ImpairedHosts,
        Self::LostNodes,
        Self::Repair,
        Self::Fencing,
        Self::Failback,
        Self::EarlyElection,
    ];

    /// Whether the spec and the cluster's feature level allow the actions of this switch.
    pub fn is_on(self, spec: &ClusterSpec, level: u32) -> bool {
        let failover = &spec.failover;
        match self {
            Self::None => true,
            Self::ImpairedHosts => failover.impaired_hosts == ImpairedHosts::Avoid,
            Self::LostNodes => {
                level >= FAILOVER_LEVEL && failover.lost_nodes == LostNodes::Withdraw
            }
            Self::Repair => spec.repair.automatic,
            Self::Fencing => {
                let nodes = spec.nodes.as_ref();
                Self::LostNodes.is_on(spec, level) && nodes.is_some_and(|it| it.fencing.is_some())
            }
            Self::Failback => spec.vip.failback,
            Self::EarlyElection => failover.early_election != Some(false),
        }
    }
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
    pub needs: Needs,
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
    /// A cluster below [`BASE_LEVEL`] counts as paused.
    pub fn new(spec: &ClusterSpec, level: u32, is_paused: bool) -> Self {
        let switches = Switch::ALL.into_iter();
        Self {
            is_paused: is_paused || level < BASE_LEVEL,
            off: switches.filter(|one| !one.is_on(spec, level)).collect(),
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
