//! This host's membership record, a small file that is written once and read at every start.

use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};

/// This host's membership, `state/member.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberRecord {
    /// 32 hexadecimal digits.
    pub cluster_id: String,
    pub cluster_name: String,
    pub host_id: u64,
    /// This host's name when it became a member.
    pub host_name: String,
    /// This host's own address.
    pub address: IpAddr,
    /// The Raft timing from the spec at the time this host became a member.
    pub raft: RaftTiming,
    /// Members to contact until the Raft log has reached this host.
    pub contacts: Vec<Contact>,
}

impl MemberRecord {
    /// Whether this host bootstrapped its cluster, and therefore has no contacts.
    pub fn is_bootstrap_host(&self) -> bool {
        self.host_id == 1 && self.contacts.is_empty()
    }
}

/// Raft timing in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RaftTiming {
    /// The leader's heartbeat interval.
    pub heartbeat_ms: u64,
    /// The minimum election timeout.
    pub election_min_ms: u64,
    /// The maximum election timeout, which is also Raft's leader lease.
    pub election_max_ms: u64,
}

/// Another member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Contact {
    pub id: u64,
    pub name: String,
    /// Where its agent listens.
    pub address: SocketAddr,
}

impl RaftTiming {
    pub fn of(spec: &khactl_model::spec::ClusterSpec) -> Self {
        Self {
            heartbeat_ms: spec.raft.heartbeat_ms.into(),
            election_min_ms: spec.raft.election_timeout_ms[0].into(),
            election_max_ms: spec.raft.election_timeout_ms[1].into(),
        }
    }
}
