//! Which hosts are drained of their Pods: for a turn in an operation, or for maintenance.

use serde::{Deserialize, Serialize};

use super::{NodeCommand, not_found};
use crate::command::{Command, OperationKind};
use crate::state::journal::outdated;
use crate::state::{ClusterState, Operation, OperationState, Refused, Role};

/// A host's turn. Several nodes may have one at a time, so it is not the operation's cursor.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeTurn {
    pub operation: u64,
    /// When it began or last advanced, in milliseconds since the Unix epoch.
    pub since_ms: i64,
    /// It has no Pod left to evict.
    pub drained: bool,
    /// The host is drained, and has been told to start.
    pub started: bool,
    /// The boot that the host must end. Without one, its work is to switch to the spec's configuration.
    pub reboot_from: Option<String>,
    pub finished: bool,
}

impl NodeTurn {
    /// Whether the turn has ended after the node was told to switch its configuration.
    pub fn is_finished_update(&self) -> bool {
        self.started && self.finished && self.reboot_from.is_none()
    }
}

impl super::Nodes {
    /// Lets a node that has been updated have another turn.
    pub(super) fn forget_update(&mut self, name: &str) {
        if self
            .turns
            .get(name)
            .is_some_and(NodeTurn::is_finished_update)
        {
            self.turns.remove(name);
        }
    }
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
    /// The host has no Pod left to evict.
    Drained {
        operation: u64,
        name: String,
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
            Self::Begin { .. }
            | Self::Drained { .. }
            | Self::Start { .. }
            | Self::Finish { .. } => None,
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

    /// The turns of an operation, including those that have finished.
    pub fn turns_in(&self, operation: u64) -> impl Iterator<Item = (&str, &NodeTurn)> {
        let turns = self.nodes.turns.iter();
        turns
            .filter(move |(_, turn)| turn.operation == operation)
            .map(|(name, turn)| (name.as_str(), turn))
    }

    /// Whether a host must get no new Pods.
    pub fn is_cordoned(&self, name: &str) -> bool {
        self.nodes.maintenance.contains_key(name) || self.node_turn(name).is_some()
    }

    /// Whether a member leaves the VIP, the leaderships and new API connections to the others, for its reboot or its maintenance.
    pub fn gives_up_roles(&self, host_id: u64) -> bool {
        let is_marked = |name: &String| self.nodes.maintenance.contains_key(name);
        let reboots = self
            .running(OperationKind::Reboot)
            .is_some_and(|(_, record)| record.cursor == Some(host_id));
        (reboots
            || self
                .host_by_id(host_id)
                .is_some_and(|host| is_marked(&host.name)))
            && self.staying().any(|other| {
                other.id != host_id && other.role == Role::ControlPlane && !is_marked(&other.name)
            })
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
            TurnCommand::Drained { operation, name } => {
                let turn = self.turn_mut(*operation, name)?;
                if !turn.drained {
                    (turn.drained, turn.since_ms) = (true, at_ms);
                }
            }
            TurnCommand::Start {
                operation,
                name,
                reboot_from,
            } => {
                self.require_unpaused(*operation)?;
                if self.turn_mut(*operation, name)?.started {
                    return Ok(());
                }
                if let Some(record) = self.with_cursor_at(*operation, name) {
                    record.next_step("reboot", name, at_ms);
                } else if reboot_from.is_some() && self.hosts.contains_key(name) {
                    return Err(outdated(format!("{name} is not the member in turn")));
                }
                let turn = self.turn_mut(*operation, name)?;
                (turn.started, turn.since_ms) = (true, at_ms);
                turn.reboot_from.clone_from(reboot_from);
            }
            TurnCommand::Finish { operation, name } => {
                let turn = self.turn_mut(*operation, name)?;
                (turn.finished, turn.since_ms) = (true, at_ms);
                if let Some(record) = self.with_cursor_at(*operation, name) {
                    record.cursor = None;
                    record.next_step("", "", at_ms);
                }
            }
            TurnCommand::SetMaintenance { name, active } => {
                self.require_host_or_node(name)?;
                if *active {
                    self.nodes.maintenance.entry(name.clone()).or_insert(at_ms);
                } else if self.nodes.maintenance.remove(name).is_some() {
                    // The maintenance may have interrupted or undone the update, so the node may need another.
                    self.nodes.forget_update(name);
                }
            }
            TurnCommand::SetNextBundle { directory } => {
                self.nodes.next_bundle.clone_from(directory);
            }
        }
        Ok(())
    }

    fn with_cursor_at(&mut self, operation: u64, name: &str) -> Option<&mut Operation> {
        let host_id = self.hosts.get(name)?.id;
        self.operations.get_mut(&operation).filter(|record| {
            record.state == OperationState::Running && record.cursor == Some(host_id)
        })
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
