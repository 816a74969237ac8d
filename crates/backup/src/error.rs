//! Why a backup was not written, read or chosen.

use std::fmt::Display;
use std::io;
use std::time::Duration;

use khactl_errors::codes;

use crate::{History, Range};

/// The result of every fallible function in this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A failure with a stable [code](Error::code) and [advice](Error::advice). The text includes the cause and no secret.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// No key was given, or none of the keys decrypts the object.
    #[error("{object} cannot be decrypted: {cause}")]
    WrongKey {
        /// The archive or segment.
        object: String,
        /// Which of the two applies.
        cause: &'static str,
    },
    /// The object ends early.
    #[error("{object} is truncated")]
    Truncated {
        /// The archive, segment or snapshot.
        object: String,
    },
    /// The object fails an integrity check.
    #[error("{object} is altered or damaged: {cause}")]
    Altered {
        /// The archive, segment or snapshot.
        object: String,
        /// The check that failed.
        cause: String,
    },
    /// The object has a format version that this release cannot read.
    #[error("{object} has a newer format than this khactl supports: {version}")]
    Newer {
        /// The archive or segment.
        object: String,
        /// The version found.
        version: String,
    },
    /// The input is some other kind of file.
    #[error("{object} is not in khactl's backup format: {cause}")]
    NotAnArchive {
        /// What the input was expected to be.
        object: String,
        /// What was found instead.
        cause: &'static str,
    },
    /// The signature is valid, but not the expected signer's.
    #[error("{object} is signed by {found}, not by {expected}")]
    WrongSigner {
        /// The archive or segment.
        object: String,
        /// The pinned fingerprint.
        expected: String,
        /// The fingerprint of the key that signed.
        found: String,
    },
    /// The requested point lies in or after a hole in the segments.
    #[error(
        "a segment is missing after revision {restorable}; `--to-revision {restorable}` restores up to the gap"
    )]
    MissingSegment {
        /// The last revision before the hole.
        restorable: i64,
    },
    /// Changes were pushed to a segment out of order.
    #[error("the change stream is not consecutive: revision {found} follows revision {after}")]
    NotConsecutive {
        /// The last revision accepted.
        after: i64,
        /// The revision that came next.
        found: i64,
    },
    /// The changes of these revisions cannot be stored in a segment, however often they are read.
    #[error("the changes of revisions {first} to {last} cannot be stored in a segment: {cause}")]
    Unsealable {
        /// The segment's first revision.
        first: i64,
        /// Its last revision.
        last: i64,
        /// The limit that it exceeds.
        cause: &'static str,
    },
    /// No backup covers the requested point.
    #[error("{point} is outside the restorable ranges: {}", list(ranges))]
    OutOfRange {
        /// The requested time or revision.
        point: String,
        /// What can be restored.
        ranges: Vec<Range>,
    },
    /// The target holds no full backup.
    #[error("the target holds no full backup")]
    NoBackup,
    /// The target holds backups of more than one cluster, and none was selected.
    #[error("the target holds backups of several clusters: {}", ids.join(", "))]
    SeveralClusters {
        /// Their cluster IDs.
        ids: Vec<String>,
    },
    /// More than one cluster with this ID has written to the target, and none was selected.
    #[error(
        "the target holds several histories of this cluster: {}",
        list(histories)
    )]
    SeveralHistories {
        /// Oldest first.
        histories: Vec<History>,
    },
    /// The selected history is not in the target.
    #[error("the target has no history {id:?}; it has: {}", list(histories))]
    NoSuchHistory {
        /// What was asked for.
        id: String,
        /// Oldest first.
        histories: Vec<History>,
    },
    /// The target's record of a timeline is not the one that its backups repeat.
    #[error("{object} contradicts the target's lineage record of timeline {timeline:016x}")]
    WrongRecord {
        /// The archive or segment.
        object: String,
        /// The timeline of that object.
        timeline: u64,
    },
    /// The snapshot does not fit on the disk.
    #[error("the etcd snapshot needs {needed} bytes of disk space, but only {room} are available")]
    DiskShort {
        /// The snapshot's size in bytes.
        needed: u64,
        /// The bytes available for it.
        room: u64,
    },
    /// A target is misconfigured, unreachable or refused a request.
    #[error("{what}: {cause}")]
    Target {
        /// The operation and its object.
        what: String,
        /// Why it failed.
        cause: String,
    },
    /// A target's directory is not on the file system that it should be on.
    #[error("{cause}")]
    NotMounted {
        /// The path, and the evidence that it is not mounted.
        cause: String,
    },
    /// A backup does not fit into a target.
    #[error("{cause}")]
    TargetFull {
        /// The path, and the sizes if they are known.
        cause: String,
    },
    /// A target has stopped answering.
    #[error("{what} has not responded for {limit:?}")]
    Stalled {
        /// Its path or URL.
        what: String,
        /// The timeout that was exceeded.
        limit: Duration,
    },
    /// Another host cannot be reached, or is not ready to keep a copy.
    #[error("{cause}")]
    HostUnavailable {
        /// The host, and what has failed.
        cause: String,
    },
    /// A recipient, identity file or credentials file is malformed.
    #[error("{what} is not valid: {cause}")]
    BadKey {
        /// Where the key was given, never its text.
        what: String,
        /// What is wrong with it.
        cause: &'static str,
    },
    /// Local input or output failed.
    #[error("{what}: {cause}")]
    Io {
        /// The operation and its object.
        what: String,
        /// The operating system's error.
        cause: io::Error,
    },
}

impl Error {
    /// The operation `what` failed on a target.
    pub fn target(what: impl Display, cause: impl Display) -> Self {
        Self::Target {
            what: what.to_string(),
            cause: cause.to_string(),
        }
    }

    /// The local operation `what` failed.
    pub fn io(what: impl Display, cause: io::Error) -> Self {
        Self::Io {
            what: what.to_string(),
            cause,
        }
    }

    pub(crate) fn altered(object: &str, cause: impl Display) -> Self {
        Self::Altered {
            object: object.to_owned(),
            cause: cause.to_string(),
        }
    }

    pub(crate) fn truncated(object: &str) -> Self {
        Self::Truncated {
            object: object.to_owned(),
        }
    }

    /// The code in docs/errors.md.
    pub fn code(&self) -> &'static str {
        match self {
            Self::WrongKey { .. } => codes::BACKUP_KEY_MISSING,
            Self::Truncated { .. } => codes::BACKUP_TRUNCATED,
            Self::Altered { .. } => codes::BACKUP_CORRUPT,
            Self::Newer { .. } => codes::BACKUP_TOO_NEW,
            Self::NotAnArchive { .. } => codes::NOT_A_BACKUP,
            Self::WrongSigner { .. } => codes::BACKUP_SIGNER_MISMATCH,
            Self::MissingSegment { .. } | Self::NotConsecutive { .. } | Self::Unsealable { .. } => {
                codes::SEGMENT_MISSING
            }
            Self::OutOfRange { .. } => codes::POINT_NOT_RESTORABLE,
            Self::NoBackup => codes::NO_FULL_BACKUP,
            Self::SeveralClusters { .. } => codes::SEVERAL_CLUSTERS,
            Self::DiskShort { .. } => codes::INSUFFICIENT_DISK_SPACE,
            Self::Target { .. } => codes::TARGET_ERROR,
            Self::NotMounted { .. } => codes::TARGET_NOT_MOUNTED,
            Self::TargetFull { .. } => codes::TARGET_FULL,
            Self::Stalled { .. } | Self::HostUnavailable { .. } => codes::TARGET_UNRESPONSIVE,
            Self::BadKey { .. } => codes::BACKUP_KEY_MALFORMED,
            Self::Io { .. } => codes::BACKUP_IO,
            Self::WrongRecord { .. } => codes::LINEAGE_CONTRADICTED,
            Self::SeveralHistories { .. } | Self::NoSuchHistory { .. } => codes::SEVERAL_HISTORIES,
        }
    }

    /// What the operator should do next.
    pub fn advice(&self) -> &'static str {
        match self {
            Self::WrongKey { .. } => {
                "Pass --key with the age identity file of one of the backup's recipients, or with the file from `khactl backup key`."
            }
            Self::Truncated { .. } => {
                "Copy the file again, or use another copy or an older backup."
            }
            Self::Altered { .. } => "Do not use this copy. Use another copy or an older backup.",
            Self::Newer { .. } => "Use the khactl version that wrote the backup, or a later one.",
            Self::NotAnArchive { .. } => "Name a file that `khactl backup create` wrote.",
            Self::WrongSigner { .. } => {
                "Check the fingerprint. If it is correct, do not restore: this cluster did not write the backup."
            }
            Self::MissingSegment { .. } => {
                "Restore from another target, or pass --to-revision with the revision before the gap."
            }
            Self::NotConsecutive { .. } => "Take a full backup to start a new chain.",
            Self::Unsealable { .. } => {
                "Run `khactl backup create`. Until that backup exists, nothing after these changes can be restored."
            }
            Self::OutOfRange { .. } => "Choose a time or revision that `khactl backup list` shows.",
            Self::NoBackup => "Check the directory, or the bucket and prefix.",
            Self::SeveralClusters { .. } => {
                "Append one of the cluster IDs to the directory or URL."
            }
            Self::SeveralHistories { .. } | Self::NoSuchHistory { .. } => {
                "Choose one with `--history ID`. A rehearsal is a history that was restored while the older one continued."
            }
            Self::WrongRecord { .. } => {
                "Move the files that begin with that timeline out of the target's `lineage` directory, so that the record is \
                 rebuilt from the backups. Or restore from another target, or from a single archive."
            }
            Self::DiskShort { .. } => "Free disk space, then rerun the command.",
            Self::Target { .. } => {
                "Check the target's address, credentials, permissions and free space."
            }
            Self::NotMounted { .. } => {
                "Mount the share on every control-plane host. If the target is meant to start empty, create the missing \
                 directory with `mkdir -p`; if the mount is obsolete, remove it from /etc/fstab."
            }
            Self::TargetFull { .. } => {
                "Lower `spec.backup.retention`, which deletes older backups, or add space to the target."
            }
            Self::Stalled { .. } => {
                "Check the target's server and the network. If you have mounted a share again and this persists, restart khad."
            }
            Self::HostUnavailable { .. } => "Check that the host is up, and that khad runs there.",
            Self::BadKey { .. } => {
                "Use keys from `age-keygen`, and S3 credentials in the format of an AWS credentials file."
            }
            Self::Io { .. } => "Check the path, its permissions and the free disk space.",
        }
    }
}

fn list(items: &[impl ToString]) -> String {
    const SHOWN: usize = 10;
    let omitted = items.len().saturating_sub(SHOWN);
    let mut parts: Vec<_> = items[omitted..].iter().map(ToString::to_string).collect();
    if omitted > 0 {
        parts.push(format!("and {omitted} older ones"));
    }
    parts.join("; ")
}
