//! The errors of this crate, with messages for operators.

use std::path::PathBuf;
use std::time::Duration;

use crate::Peer;

/// A failed Raft operation.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The settings contradict each other.
    #[error("cannot start Raft: {reason}; correct spec.raft")]
    Config {
        /// Which setting and why.
        reason: String,
    },
    /// The store does not open.
    #[error(
        "cannot open the Raft store {}; check that the disk has free space, that no other khad is running, and that the \
         directory is owned by root", path.display()
    )]
    Open {
        path: PathBuf,
        /// RocksDB's or the system's reason.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// A store that existed before is missing.
    #[error("the Raft store {} is missing or empty", path.display())]
    Lost { path: PathBuf },
    /// A leader has found that the store lacks entries which this member had acknowledged.
    #[error("the Raft store {} was rolled back to an older copy", path.display())]
    RolledBack { path: PathBuf },
    /// The store belongs to another member or cluster.
    #[error("the Raft store {} belongs to {found}, and this agent is {expected}", path.display())]
    Foreign {
        path: PathBuf,
        /// Cluster and node that the store names.
        found: String,
        /// Cluster and node that were to be started.
        expected: String,
    },
    /// A newer agent wrote what is on disk.
    #[error(
        "the Raft store {} contains {what} written by a newer agent: {reason}; upgrade khad on this host",
        path.display()
    )]
    Newer {
        path: PathBuf,
        /// Which record.
        what: String,
        /// The version found and the one known.
        reason: String,
    },
    /// The stored data is corrupt.
    #[error("the Raft store {} is damaged: {what}: {reason}", path.display())]
    Damaged {
        path: PathBuf,
        /// Which record.
        what: String,
        /// What is wrong with it.
        reason: String,
    },
    /// openraft did not start on what the store holds.
    #[error("cannot start Raft with the store {}", path.display())]
    Start {
        path: PathBuf,
        /// openraft's reason.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// Only the leader can do this.
    #[error("this host is not the Raft leader; {}", ask(leader.as_ref()))]
    NotLeader {
        /// The leader, if known.
        leader: Option<Peer>,
    },
    /// No majority answered in time.
    #[error(
        "a majority of the agents did not respond within {} ms; the change may still take effect later; check the other \
         hosts and the network between them", waited.as_millis()
    )]
    NoQuorum { waited: Duration },
    /// Leadership was lost between proposal and answer.
    #[error(
        "the leader changed while a change was in progress: it may or may not have taken effect; check the cluster state \
         before you retry"
    )]
    OutcomeUnknown,
    /// Too little free space to write safely.
    #[error(
        "the disk of {} is full: {free} bytes are free, {need} are needed; nothing was changed; \
         free space, then try again", path.display()
    )]
    DiskFull {
        path: PathBuf,
        /// Free bytes.
        free: u64,
        /// Bytes that must stay free, with those of the proposal.
        need: u64,
    },
    /// The free space could not be read.
    #[error("cannot read the free space of {}", path.display())]
    Headroom {
        path: PathBuf,
        /// The system's reason.
        source: std::io::Error,
    },
    /// A proposal exceeds the size limit of a log entry.
    #[error("a proposal of {size} bytes is too large: the limit is {limit}")]
    TooLarge {
        /// Its length, bytes.
        size: usize,
        /// The limit, bytes.
        limit: usize,
    },
    /// The state machine cannot apply the proposal.
    #[error("the proposal was rejected: {reason}")]
    Refused {
        /// The machine's reason.
        reason: String,
    },
    /// A change of members is under way.
    #[error("another Raft membership change is in progress; wait for it, then try again")]
    ChangeInProgress,
    /// Members cannot be changed this way.
    #[error("the Raft membership was not changed: {reason}")]
    Change { reason: String },
    /// The id is not a member.
    #[error("host {id} is not a Raft member")]
    UnknownMember { id: u64 },
    /// A member has not copied the log yet.
    #[error(
        "host {id} has not caught up within {} ms: it lacks {behind} entries; check that it is running and reachable", waited.as_millis()
    )]
    Behind {
        id: u64,
        /// Entries it lacks.
        behind: u64,
        waited: Duration,
    },
    /// A leadership transfer timed out.
    #[error(
        "leadership was not transferred to host {id} within {} ms; a leader is elected automatically, see `khactl status`", waited.as_millis()
    )]
    Transfer {
        /// The intended leader.
        id: u64,
        waited: Duration,
    },
    /// The group is already initialized with other members.
    #[error(
        "the Raft group already exists, with {members}; join it instead of bootstrapping a new one"
    )]
    AlreadyInitialized { members: String },
    /// Consensus has stopped on this host and starts again only with the agent.
    #[error(
        "Raft has stopped on this host: {reason}; no acknowledged change is lost; fix the cause and restart khad"
    )]
    Stopped {
        /// The storage error, or that it was shut down.
        reason: String,
    },
    /// The store is still in use after shutdown.
    #[error("the Raft store {} did not close within {} ms", path.display(), waited.as_millis())]
    Close { path: PathBuf, waited: Duration },
}

impl Error {
    /// Whether the store's content is at fault, so that only [`crate::set_aside`] or the right copy helps.
    pub fn is_damage(&self) -> bool {
        matches!(
            self,
            Self::Lost { .. }
                | Self::RolledBack { .. }
                | Self::Foreign { .. }
                | Self::Damaged { .. }
        )
    }
}

fn ask(leader: Option<&Peer>) -> String {
    match leader {
        Some(peer) => format!("ask the leader, {peer}"),
        None => "no leader is known yet, try again in a moment".to_owned(),
    }
}
