//! The status of a host's etcd member.

use serde::{Deserialize, Serialize};

/// The alarm of a database that has reached its quota. etcd then accepts only reads and deletions.
pub const NOSPACE: &str = "NOSPACE";
/// The alarm of members whose data differs. etcd then accepts neither reads nor writes.
pub const CORRUPT: &str = "CORRUPT";

/// A member's status. Member IDs are hexadecimal, as etcdctl prints them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EtcdHealth {
    pub version: String,
    /// The member is etcd's leader.
    pub is_leader: bool,
    /// The member knows a leader.
    pub has_leader: bool,
    /// etcd's Raft term.
    pub term: u64,
    /// The last index of the member's log.
    pub index: u64,
    /// The size of the database file, which the quota limits.
    pub db_bytes: u64,
    /// The part of it that a defragmentation keeps.
    pub used_bytes: u64,
    pub quota_bytes: u64,
    /// The free space of the file system.
    pub free_bytes: u64,
    /// The alarms of the whole cluster.
    pub alarms: Vec<EtcdAlarm>,
    /// Under [`CORRUPT`]: the revision, the compacted revision and the hash of the member's keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hash: Option<(i64, i64, u32)>,
    /// 99 % of the member's recent log syncs took at most this long, in microseconds; absent until enough were measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fsync_p99_us: Option<u32>,
}

impl EtcdHealth {
    /// Whether the cluster has an alarm of that kind.
    pub fn has_alarm(&self, kind: &str) -> bool {
        self.alarms.iter().any(|alarm| alarm.kind == kind)
    }
}

/// An active alarm.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EtcdAlarm {
    /// [`NOSPACE`] or [`CORRUPT`].
    pub kind: String,
    /// The member that it names; `0` if it names none.
    pub member_id: String,
}

impl EtcdAlarm {
    /// Reads one of the errors in etcd's status, such as `memberID:42 alarm:NOSPACE`.
    pub fn parse(error: &str) -> Option<Self> {
        let field = |name: &str| {
            let mut words = error.split_whitespace();
            words.find_map(|word| word.strip_prefix(name))
        };
        let member_id: u64 = field("memberID:").map_or(Ok(0), str::parse).ok()?;
        Some(Self {
            kind: field("alarm:")?.to_owned(),
            member_id: format!("{member_id:x}"),
        })
    }
}

/// The result of defragmenting one member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Defragmented {
    /// The operation's id.
    pub operation: u64,
    /// Why it failed.
    pub error: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarms_are_read_from_the_errors_of_a_status() {
        let read = |text| EtcdAlarm::parse(text).map(|alarm| (alarm.kind, alarm.member_id));
        let alarm = |kind: &str, id: &str| Some((kind.to_owned(), id.to_owned()));
        assert_eq!(read("memberID:255 alarm:NOSPACE "), alarm(NOSPACE, "ff"));
        assert_eq!(read("memberID:1  alarm:CORRUPT"), alarm(CORRUPT, "1"));
        assert_eq!(read("alarm:CORRUPT "), alarm(CORRUPT, "0"));
        assert_eq!(read("etcdserver: no leader"), None);
    }
}
