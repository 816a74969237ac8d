//! A host of the cluster and how far it has joined.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;

use super::Removal;
use crate::component::ComponentName;

/// What a host does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// Everything.
    ControlPlane,
    /// An agent and an etcd member without apiserver: it only votes.
    Witness,
}

impl Role {
    /// Its name on the command line and in the log.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::ControlPlane => "control-plane",
            Self::Witness => "witness",
        }
    }

    /// The role of that name.
    pub fn parse(name: &str) -> Option<Self> {
        [Self::ControlPlane, Self::Witness]
            .into_iter()
            .find(|r| r.as_str() == name)
    }
}

/// How far a host's etcd member is. The order of joining: Raft learner and voter, etcd
/// learner and voter, lease member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EtcdStage {
    /// Not a member yet.
    Absent,
    /// Added to etcd's membership without a vote.
    Learner,
    /// A full member: its apiserver may start.
    Voter,
}

impl EtcdStage {
    /// Its name in the log.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Absent => "absent",
            Self::Learner => "learner",
            Self::Voter => "voter",
        }
    }

    /// The stage of that name.
    pub fn parse(name: &str) -> Option<Self> {
        [Self::Absent, Self::Learner, Self::Voter]
            .into_iter()
            .find(|s| s.as_str() == name)
    }
}

/// A host's etcd member, as recorded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcdMember {
    /// How far it is.
    pub stage: EtcdStage,
    /// etcd's id; 0 while it is not known.
    pub member_id: u64,
    /// `name=url,…` for the first start.
    pub initial_cluster: String,
    /// Its data directory has been in service: from now on an empty one is a loss.
    pub started: bool,
    /// It is to go on as the only member, whoever else its data names.
    #[serde(default)]
    pub alone: bool,
    /// Which data directory it uses. When this changes, the host sets its data aside and takes that of the new generation.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub generation: u64,
}

impl EtcdMember {
    /// A host that is not a member yet.
    pub fn absent(generation: u64) -> Self {
        Self {
            stage: EtcdStage::Absent,
            member_id: 0,
            initial_cluster: String::new(),
            started: false,
            alone: false,
            generation,
        }
    }
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde passes a reference"
)]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// A host of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    /// Never used twice; also its Raft node id and its lease host id.
    pub id: u64,
    /// Its name.
    pub name: String,
    /// Its own address, never a VIP.
    pub address: IpAddr,
    /// What it does.
    pub role: Role,
    /// SHA-256 of its agent's public key, in hexadecimal.
    pub key_pin: String,
    /// Its etcd member.
    pub etcd: EtcdMember,
    /// Milliseconds since the Unix epoch.
    pub admitted_at_ms: i64,
    /// It is being removed; `None`: it is to stay.
    #[serde(default)]
    pub removal: Option<Removal>,
    /// For each component, the last request to restart it: see [`Host::restarted_by`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub restarts: BTreeMap<ComponentName, u64>,
}

impl Host {
    /// What the host on a machine of that name is called by default: the same without the domain, which some machines have in
    /// theirs, and in lower case.
    pub fn name_on(machine: &str) -> String {
        let first = machine.split('.').next().unwrap_or_default();
        first.to_ascii_lowercase()
    }

    /// The id of the last operation that told this host to restart a component. An operation may do that more than once, so the
    /// upper half of a request tells its step.
    pub fn restarted_by(&self, component: ComponentName) -> Option<u64> {
        Some(self.restarts.get(&component)? & u64::from(u32::MAX))
    }

    /// The components that it runs from a bundle.
    pub fn bundled_components(&self) -> impl Iterator<Item = ComponentName> + use<> {
        let serves_api = self.role == Role::ControlPlane;
        ComponentName::ALL
            .into_iter()
            .filter(move |component| match component {
                ComponentName::Khavip => false,
                ComponentName::Etcd => true,
                _ => serves_api,
            })
    }

    /// Where its agent listens.
    pub fn agent_address(&self) -> std::net::SocketAddr {
        std::net::SocketAddr::new(self.address, crate::AGENT_PORT)
    }

    /// Where its etcd member meets the others.
    pub fn etcd_peer_url(&self) -> String {
        format!("https://{}", std::net::SocketAddr::new(self.address, 2380))
    }

    /// Where its etcd member serves clients.
    pub fn etcd_client_url(&self) -> String {
        format!("https://{}", std::net::SocketAddr::new(self.address, 2379))
    }
}
