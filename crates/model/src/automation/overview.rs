//! What `khactl automation` shows. Scripts depend on these fields: they are extended, never changed.

use serde::{Deserialize, Serialize};

use super::{Action, Class, HeldBack, Policy, Refusal, Switch};
use crate::event::Event;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Overview {
    /// When the pause ends on the answering host, in milliseconds since the Unix epoch.
    pub paused_until_ms: Option<i64>,
    /// The automation is paused until khad has raised the cluster to the base feature level.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub awaits_feature_level: bool,
    /// Who last paused or resumed the automation.
    pub actor: String,
    /// Whether the cluster state has that command.
    pub replicated: bool,
    pub actions: Vec<ActionState>,
    pub members: Vec<HostState>,
    pub nodes: Vec<HostState>,
    /// The events of the latest actions, oldest first. `pause` and `resume` leave it empty.
    pub recent: Vec<Event>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ActionState {
    pub name: String,
    pub class: String,
    /// `on`, `off` or `paused`.
    pub state: String,
    /// The setting that turns it off, if there is one.
    pub switch: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostState {
    pub name: String,
    /// One of this type's constants.
    pub state: String,
    /// A member has not written the last command to its disk.
    pub unsaved: bool,
    pub held_back: Vec<HeldBack>,
}

impl HostState {
    pub const ACTIVE: &str = "active";
    pub const PAUSED: &str = "paused";
    pub const UNREACHABLE: &str = "unreachable";
    /// A node has not confirmed the pause, or no leader knows its state.
    pub const UNCONFIRMED: &str = "unconfirmed";

    pub fn new(name: &str, state: &str, held_back: Vec<HeldBack>) -> Self {
        Self {
            name: name.to_owned(),
            state: state.to_owned(),
            unsaved: false,
            held_back,
        }
    }
}

impl ActionState {
    pub fn all(policy: &Policy) -> Vec<Self> {
        let describe = |action: &Action| Self {
            name: action.rule().name.to_owned(),
            class: action.rule().class.name().to_owned(),
            state: policy
                .refusal(*action)
                .map_or("on", Refusal::name)
                .to_owned(),
            switch: action.rule().switch.setting().to_owned(),
        };
        Action::ALL.iter().map(describe).collect()
    }
}

impl Class {
    pub fn name(self) -> &'static str {
        match self {
            Self::Steer => "steer",
            Self::Move => "move",
            Self::Interrupt => "interrupt",
            Self::Destroy => "destroy",
            Self::Safety => "safety",
        }
    }
}

impl Switch {
    /// Its fields in the spec.
    pub fn setting(self) -> &'static str {
        match self {
            Self::None => "",
            Self::ImpairedHosts => "failover.impairedHosts",
            Self::LostNodes => "failover.lostNodes",
            Self::Repair => "repair.automatic",
            Self::Fencing => "nodes.fencing, failover.lostNodes",
            Self::Failback => "vip.failback",
            Self::EarlyElection => "failover.earlyElection",
        }
    }
}
