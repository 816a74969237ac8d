//! Host removal, and the record of removed hosts. A removed host never rejoins automatically.

use khactl_errors::codes;
use serde::{Deserialize, Serialize};

use super::{ABORTED, ClusterState, Host, OperationState, Refused, Removal};
use crate::command::{Entry, OperationKind, StepState};

/// Removed hosts that are remembered in order to reject their certificates. A certificate is valid for a year, so this covers nearly
/// three removals a day.
pub const REMOVED_MAX: usize = 1_000;
/// The step after which a removal cannot be aborted: the host loses its etcd member's data and its Raft vote.
pub const IRREVOCABLE: &str = "irrevocable";

/// A removed host. Its certificate is still valid, so the other hosts need this record to reject it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedHost {
    /// Its name; another host may have it by now.
    pub name: String,
    /// SHA-256 of its agent's public key, in hexadecimal.
    pub key_pin: String,
    /// When, in milliseconds since the Unix epoch.
    pub at_ms: i64,
}

impl ClusterState {
    /// The hosts that are not being removed, ordered by name.
    pub fn staying(&self) -> impl Iterator<Item = &Host> {
        self.hosts.values().filter(|host| host.removal.is_none())
    }

    /// The removed host that has this key.
    pub fn removed_by_key(&self, key_pin: &str) -> Option<&RemovedHost> {
        self.removed.values().find(|host| host.key_pin == key_pin)
    }

    pub(super) fn start_removal(
        &mut self,
        entry: &Entry,
        host_name: &str,
        forced: bool,
        leaves: bool,
    ) -> Result<u64, Refused> {
        let host = self.hosts.get(host_name).ok_or_else(|| {
            Refused::new(
                codes::HOST_NOT_FOUND,
                format!("there is no host {host_name}"),
                "`khactl status` lists the hosts",
            )
        })?;
        if let Some(removal) = &host.removal {
            // A repeated request gets the removal in progress.
            return Ok(removal.operation);
        }
        if self.staying().all(|other| other.name == host_name) {
            return Err(Refused::new(
                codes::LAST_HOST,
                format!("{host_name} is the last host of the cluster"),
                "join another host first; `khactl reset` on the last host deletes the cluster",
            ));
        }
        let kind = if leaves {
            OperationKind::Leave
        } else {
            OperationKind::Remove
        };
        let operation = self.start_operation(entry, kind, host_name);
        self.journal(operation, "check", entry.at_ms);
        let host = self.hosts.get_mut(host_name).expect("looked up above");
        host.removal = Some(Removal { operation, forced });
        Ok(operation)
    }

    /// Whether the removal can still be aborted. It cannot once its operation has been evicted from the journal.
    pub fn is_revocable(&self, removal: &Removal) -> bool {
        self.operations
            .get(&removal.operation)
            .is_some_and(|operation| !operation.finished(IRREVOCABLE))
    }

    /// Each step of a removal is journaled by the entry that performs it, so the journal is accurate after any crash.
    pub(super) fn journal_removal_of(&mut self, host_id: u64, step: &str, at_ms: i64) {
        let removal = self.host_by_id(host_id).and_then(|h| h.removal.clone());
        if let Some(removal) = removal {
            self.journal(removal.operation, step, at_ms);
        }
    }

    /// Deletes a host's record, and remembers its key so that the other hosts reject it.
    pub(super) fn forget_host(&mut self, name: &str, at_ms: i64) {
        let Some(host) = self.hosts.remove(name) else {
            return;
        };
        self.arguments.forget(host.id);
        self.nodes.forget_member(name);
        self.note_irreversible_step();
        if let Some(upgrade) = &mut self.upgrades.current {
            upgrade.hosts.remove(&host.id);
        }
        while self.removed.len() >= REMOVED_MAX {
            self.removed.pop_first();
        }
        self.removed.insert(
            host.id,
            RemovedHost {
                name: host.name,
                key_pin: host.key_pin,
                at_ms,
            },
        );
    }

    pub(super) fn journal(&mut self, operation: u64, step: &str, at_ms: i64) {
        if let Some(operation) = self.operations.get_mut(&operation)
            && !operation.finished(step)
        {
            operation.record(step, StepState::Finished, "", at_ms);
        }
    }

    pub(super) fn abort_removal(&mut self, entry: &Entry, id: u64) -> Result<u64, Refused> {
        let refused = |code, wrong: String| {
            let advice = "`khactl operation show` shows its progress";
            Err(Refused::new(code, wrong, advice))
        };
        let Some(operation) = self.operations.get(&id) else {
            return refused(
                codes::OPERATION_NOT_FOUND,
                format!("operation {id} is not in the journal"),
            );
        };
        let name = &operation.host_name;
        let what = format!("{} of {name}", operation.kind.as_str());
        match operation.state {
            // A retry after a lost response.
            OperationState::Failed if operation.step_began(ABORTED) => return Ok(id),
            OperationState::Done | OperationState::Failed => {
                return refused(
                    codes::OPERATION_FINISHED,
                    format!("the {what} is no longer running"),
                );
            }
            OperationState::Running => {}
        }
        if operation.kind == OperationKind::Restore {
            let wrong = format!("operation {id} has committed: the restored data is being served");
            return refused(codes::OPERATION_IRREVERSIBLE, wrong);
        }
        let Some(removal) = self.hosts.get(name).and_then(|host| host.removal.clone()) else {
            return refused(
                codes::OPERATION_NOT_ABORTABLE,
                format!(
                    "operation {id} ({}) cannot be aborted, only a removal, a restart, a defragmentation, a restore, an upgrade or a rotation can; `khactl config rollback` replaces a rollout, and `khactl remove` undoes a join",
                    operation.kind.as_str()
                ),
            );
        };
        if removal.operation != id || !self.is_revocable(&removal) {
            return refused(
                codes::OPERATION_IRREVERSIBLE,
                format!(
                    "the {what} is past the point of no return: its etcd member or its Raft vote is being removed"
                ),
            );
        }
        if let Some(host) = self.hosts.get_mut(&operation.host_name) {
            host.removal = None;
        }
        if let Some(operation) = self.operations.get_mut(&id) {
            let text = format!("by {}", entry.actor);
            operation.record(ABORTED, StepState::Failed, &text, entry.at_ms);
        }
        Ok(id)
    }

    pub(super) fn finish_removal(&mut self, host_id: u64, at_ms: i64) -> Result<u64, Refused> {
        if self.removed.contains_key(&host_id) {
            return Ok(host_id);
        }
        let too_early = |wrong: String| {
            Refused::new(
                codes::HOST_STILL_IN_GROUPS,
                wrong,
                "no action is needed: the leader plans again",
            )
        };
        let Some(host) = self.host_by_id(host_id) else {
            return Err(too_early(format!("there is no host with id {host_id}")));
        };
        let Some(removal) = host.removal.clone() else {
            return Err(too_early(format!("{} is not being removed", host.name)));
        };
        if self.lease.members.contains(&host_id) {
            return Err(too_early(format!(
                "{} is still a member of the VIP lease",
                host.name
            )));
        }
        let name = host.name.clone();
        self.journal(removal.operation, "consensus", at_ms);
        self.forget_host(&name, at_ms);
        if let Some(operation) = self.operations.get_mut(&removal.operation)
            && operation.state == OperationState::Running
        {
            operation.record("done", StepState::Done, "", at_ms);
        }
        Ok(host_id)
    }
}
