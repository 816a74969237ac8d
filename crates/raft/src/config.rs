//! The settings and limits of a Raft member.

use std::path::PathBuf;

/// Settings of one member; times and names must be the same on all of them.
#[derive(Debug, Clone)]
pub struct Config {
    /// This member's id, see [`crate::Peer::id`].
    pub node_id: u64,
    /// Directory of the store, created with mode 0700 if missing. It must contain nothing else.
    pub data_dir: PathBuf,
    /// An earlier start has created the store. If the store is missing now, the member refuses to start, because it has forgotten votes
    /// and writes that the others rely on.
    pub has_store: bool,
    /// Time between a leader's heartbeats, milliseconds.
    pub heartbeat_ms: u64,
    /// How long after the leader's lease expires a follower starts an election, in milliseconds. Chosen at random from `[min, max)`
    /// each time; `max` is also the length of the lease.
    pub election_timeout_ms: (u64, u64),
    /// Name of the cluster; messages and stores of another one are refused.
    pub cluster: String,
    /// The number of entries after which a snapshot is taken and the log is compacted.
    pub snapshot_every: u64,
    /// New entries are rejected while the file system has fewer free bytes than this. RocksDB needs space to flush and compact, and an
    /// agent that can still write is easier to fix.
    pub reserve_bytes: u64,
}

impl Config {
    /// Small enough to replay at startup in much less than a second, and large enough that a member that was down for a few minutes
    /// catches up from the log.
    pub const SNAPSHOT_EVERY: u64 = 2_000;
    /// Two memtables, their flushed copies and a compaction of them, with room to spare.
    pub const RESERVE_BYTES: u64 = 16 * 1024 * 1024;

    /// The given settings with the default snapshot distance and disk reserve.
    pub fn new(
        node_id: u64,
        cluster: impl Into<String>,
        data_dir: impl Into<PathBuf>,
        heartbeat_ms: u64,
        election_timeout_ms: (u64, u64),
    ) -> Self {
        Self {
            node_id,
            data_dir: data_dir.into(),
            has_store: false,
            heartbeat_ms,
            election_timeout_ms,
            cluster: cluster.into(),
            snapshot_every: Self::SNAPSHOT_EVERY,
            reserve_bytes: Self::RESERVE_BYTES,
        }
    }

    /// Length of the lease that a leader holds from its followers, milliseconds.
    pub(crate) fn lease_ms(&self) -> u64 {
        // openraft ties the lease to the longer election timeout.
        self.election_timeout_ms.1
    }

    /// openraft's settings, checked.
    pub(crate) fn raft(&self) -> Result<openraft::Config, openraft::ConfigError> {
        let (min, max) = self.election_timeout_ms;
        openraft::Config {
            cluster_name: self.cluster.clone(),
            heartbeat_interval: self.heartbeat_ms,
            election_timeout_min: min,
            election_timeout_max: max,
            enable_pre_vote: Some(true),
            // The links detect a rolled-back follower. One that they miss must not stop the leader.
            allow_log_reversion: Some(true),
            // Otherwise a restarted leader would resume leading without an election.
            enable_leader_restore: Some(false),
            // Elections are enabled when the hold-off after startup expires.
            enable_elect: false,
            // The minimum that openraft accepts. An isolated leader stops sending after its lease expires, and probes for a quorum at
            // this interval.
            quorum_loss_probe_interval: Some(max.saturating_mul(2)),
            snapshot_policy: openraft::SnapshotPolicy::LogsSinceLast(self.snapshot_every),
            max_in_snapshot_log_to_keep: self.snapshot_every / 4,
            replication_lag_threshold: self.snapshot_every.saturating_mul(2),
            // A snapshot is sent in one call, which must not time out on a slow link.
            install_snapshot_timeout: 60_000,
            max_payload_entries: MAX_ENTRIES_PER_APPEND,
            api_channel_size: Some(1024),
            notification_channel_size: Some(4096),
            backoff: "100ms 200ms ...1s".to_owned(),
            ..openraft::Config::default()
        }
        .validate()
    }
}

/// The maximum number of entries in one append. The log reader's byte limit applies too.
pub(crate) const MAX_ENTRIES_PER_APPEND: u64 = 256;
/// The maximum size of a proposal. For comparison, etcd's limit is 1.5 MiB.
pub(crate) const MAX_COMMAND_BYTES: usize = 1024 * 1024;
/// The log reader stops after so many bytes, so that an append stays well under the message
/// limit: the last entry may exceed it by [`MAX_COMMAND_BYTES`].
pub(crate) const MAX_APPEND_BYTES: usize = 2 * 1024 * 1024;
/// The maximum gRPC message size in both directions. `MAX_APPEND_BYTES` plus one command and framing can exceed tonic's default of 4
/// MiB.
pub(crate) const MAX_MESSAGE_BYTES: usize = 8 * 1024 * 1024;
/// Data in one snapshot chunk, bytes.
pub(crate) const SNAPSHOT_CHUNK_BYTES: usize = 256 * 1024;
/// The maximum size of a snapshot. The cluster state is typically a few hundred KiB.
pub(crate) const MAX_SNAPSHOT_BYTES: u64 = 64 * 1024 * 1024;
