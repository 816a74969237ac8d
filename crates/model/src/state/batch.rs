//! Changes that consist of several commands, of which a refused one must leave nothing behind.

use super::{ClusterState, Refused};
use crate::command::{Command, Entry};

/// The feature level of [`Command::Batch`].
pub const BATCH_LEVEL: u32 = 7;

impl ClusterState {
    /// The log entries for `commands`. The caller proposes them in order, until one is refused.
    ///
    /// Below [`BATCH_LEVEL`], each command is an entry of its own. So the command that decides
    /// between competing requests must precede everything that only the winner may write.
    ///
    /// # Errors
    /// This state refuses one of the commands.
    pub fn entries_for(&self, commands: Vec<Command>) -> Result<Vec<Command>, Refused> {
        let batch = Command::Batch(commands.clone());
        self.would_accept(batch.clone())?;
        Ok(if self.feature_level >= BATCH_LEVEL && commands.len() > 1 {
            vec![batch]
        } else {
            commands
        })
    }

    /// Tries a command on a copy. The command must not depend on its actor or on the time.
    ///
    /// # Errors
    /// Why this state refuses it.
    pub fn would_accept(&self, command: Command) -> Result<(), Refused> {
        let entry = Entry {
            actor: String::new(),
            at_ms: 0,
            command,
        };
        self.clone().execute(&entry).map(drop)
    }

    pub(super) fn execute_batch(
        &mut self,
        entry: &Entry,
        commands: &[Command],
    ) -> Result<u64, Refused> {
        let (mut next, mut number) = (self.clone(), 0);
        for command in commands {
            let part = Entry {
                actor: entry.actor.clone(),
                at_ms: entry.at_ms,
                command: command.clone(),
            };
            match next.execute(&part)? {
                0 => {}
                returned => number = returned,
            }
        }
        *self = next;
        Ok(number)
    }
}
