//! Which hosts are drained of their Pods: for a turn in an operation, or for maintenance.

use serde::{Deserialize, Serialize};

use super::{NodeCommand, not_found};
use crate::command::Command;
use crate::state::journal::outdated;
use crate::state::{ClusterState, OperationState, Refused};

/// A host's turn. Several nodes may have one at a time, so it is not the operation's cursor.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeTurn {
    pub operation: u64,
    /// When it began or last advanced, in milliseconds since the Unix epoch.
    pub since_ms: i64,
    /// The host is drained, and has been told to start.
    pub started: bool,
    /// The boot that the host must end. Without one, its work is to switch to the spec's configuration.
    pub reboot_from: Option<String>,
    pub finished: bool,
}

/// Each of these is idempotent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum TurnCommand {
    /// Begins a host's turn, unless `limit` hosts have one.
    Begin {
        operation: u64,
        name: String,
        limit: u16,
    },
    /// Tells a drained host to start.
    Start {
        operation: u64,
        name: String,
        reboot_from: Option<String>,
    },
    Finish {
        operation: u64,
        name: String,
    },
    SetMaintenance {
        name: String,
        active: bool,
    },
    /// See [`super::Nodes::next_bundle`].
    SetNextBundle {
        directory: Option<String>,
    },
}

impl From<TurnCommand> for Command {
    fn from(command: TurnCommand) -> Self {
        Self::Nodes(NodeCommand::Turn(command))
    }
}

impl TurnCommand {
    pub(super) fn audit_text(&self) -> Option<String> {
        match self {
            Self::SetMaintenance { name, active } => {
                let verb = if *active { "begin" } else { "end" };
                Some(format!("{verb} the maintenance of {name}"))
            }
            Self::SetNextBundle { directory } => directory
                .as_ref()
                .map(|path| format!("upgrade the nodes to {path}")),
            // The turns of a large cluster would push everything else out.
            Self::Begin { .. } | Self::Start { .. } | Self::Finish { .. } => None,
        }
    }
}

impl ClusterState {
    /// The host's current turn. It ends with its operation, however that ends.
    pub fn node_turn(&self, name: &str) -> Option<&NodeTurn> {
        let turn = self.nodes.turns.get(name)?;
        let running = self.operations.get(&turn.operation)?.state == OperationState::Running;
        (running && !turn.finished).then_some(turn)
    }

    /// Whether the node may switch to the spec's configuration now.
    pub fn node_switches(&self, name: &str) -> bool {
        self.node_turn(name)
            .is_some_and(|turn| turn.started && turn.reboot_from.is_none())
    }

    /// The boot that a member or a node must end now.
    pub fn reboot_from(&self, name: &str) -> Option<&str> {
        self.node_turn(name)?.reboot_from.as_deref()
    }

    pub(super) fn change_node_turn(
        &mut self,
        command: &TurnCommand,
        at_ms: i64,
    ) -> Result<(), Refused> {
        match command {
            TurnCommand::Begin {
                operation,
                name,
                limit,
            } => {
                self.require_host_or_node(name)?;
                self.require_unpaused(*operation)?;
                if self.turn_mut(*operation, name).is_ok() {
                    return Ok(());
                }
                let current = self
                    .nodes
                    .turns
                    .keys()
                    .filter(|other| self.node_turn(other).is_some())
                    .count();
                if self.node_turn(name).is_some() || current >= usize::from(*limit) {
                    return Err(outdated(format!(
                        "{name} must wait for another turn to end"
                    )));
                }
                let turn = NodeTurn {
                    operation: *operation,
                    since_ms: at_ms,
                    ..NodeTurn::default()
                };
                self.nodes.turns.insert(name.clone(), turn);
            }
            TurnCommand::Start {
                operation,
                name,
                reboot_from,
            } => {
                self.require_unpaused(*operation)?;
                let turn = self.turn_mut(*operation, name)?;
                if !turn.started {
                    (turn.started, turn.since_ms) = (true, at_ms);
                    turn.reboot_from.clone_from(reboot_from);
                }
            }
            TurnCommand::Finish { operation, name } => {
                self.turn_mut(*operation, name)?.finished = true
            }
            TurnCommand::SetMaintenance { name, active } => {
                self.require_host_or_node(name)?;
                if *active {
                    self.nodes.maintenance.entry(name.clone()).or_insert(at_ms);
                } else {
                    self.nodes.maintenance.remove(name);
                }
            }
            TurnCommand::SetNextBundle { directory } => {
                self.nodes.next_bundle.clone_from(directory)
            }
        }
        Ok(())
    }

    fn require_host_or_node(&self, name: &str) -> Result<(), Refused> {
        let known = self.hosts.contains_key(name) || self.nodes.records.contains_key(name);
        known.then_some(()).ok_or_else(|| not_found(name))
    }

    fn require_unpaused(&self, operation: u64) -> Result<(), Refused> {
        let active = self
            .running_operations()
            .any(|(id, known)| id == operation && !known.paused);
        active
            .then_some(())
            .ok_or_else(|| outdated(format!("operation {operation} is paused or has ended")))
    }

    fn turn_mut(&mut self, operation: u64, name: &str) -> Result<&mut NodeTurn, Refused> {
        let turn = self
            .nodes
            .turns
            .get_mut(name)
            .filter(|turn| turn.operation == operation);
        turn.ok_or_else(|| outdated(format!("{name} has no turn in operation {operation}")))
    }
}
