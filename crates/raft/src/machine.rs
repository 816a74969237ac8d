//! The replicated state, as this crate sees it: opaque, pure, in memory.

use tokio::sync::watch;

use crate::types::{Entry, LogId, Snapshot, SnapshotMeta, StoredMembership};

/// A deterministic state machine that applies committed commands.
///
/// It is pure: the same commands in the same order give the same state on every host. It reads no clock, does no IO and never panics.
/// An invalid command gets an ordinary answer.
pub trait Machine: Send + Sync + 'static {
    /// Applies the command at log position `index` and returns the answer for its proposer.
    fn apply(&mut self, index: u64, command: &[u8]) -> Vec<u8>;

    /// The whole state, for [`Machine::restore`] on this or another host.
    fn snapshot(&self) -> Vec<u8>;

    /// Replaces the whole state. An error describes what is wrong with the bytes, and leaves the state unchanged.
    fn restore(&mut self, bytes: &[u8]) -> Result<(), String>;

    /// Whether this build can apply the command. Called before a command is proposed, accepted from a leader, or read from disk at
    /// startup, so that an older agent rejects a newer command instead of applying it wrongly. The error names the version that was
    /// found.
    fn check_command(command: &[u8]) -> Result<(), String> {
        let _ = command;
        Ok(())
    }

    /// Whether this build can restore these bytes. Called before a snapshot from the leader is accepted.
    fn check_snapshot(bytes: &[u8]) -> Result<(), String> {
        let _ = bytes;
        Ok(())
    }
}

/// A type-erased [`crate::Replica`].
pub(crate) trait DynReplica: Send + Sync + 'static {
    /// The index applied last; 0 before the first.
    fn applied(&self) -> watch::Receiver<u64>;
    /// The last applied entry and the membership at that point.
    fn position(&self) -> (Option<LogId>, StoredMembership);
    fn apply(&self, entry: Entry) -> Vec<u8>;
    fn view(&self) -> Snapshot;
    fn install(&self, meta: &SnapshotMeta, bytes: &[u8]) -> Result<(), String>;
    fn check_command(&self, command: &[u8]) -> Result<(), String>;
    fn check_snapshot(&self, bytes: &[u8]) -> Result<(), String>;
}
