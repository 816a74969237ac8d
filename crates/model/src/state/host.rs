//! A host of the cluster and its membership state.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::ETCD_PEER_PORT;
use crate::component::ComponentName;
use crate::restart::RestartId;

/// What a host does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// Runs all components.
    ControlPlane,
    /// An agent and an etcd member without apiserver: it only votes.
    Witness,
    /// Runs Pods, and is not a member. Only tokens have this role.
    Node,
}

impl Role {
    /// Its name on the command line and in the log.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::ControlPlane => "control-plane",
            Self::Witness => "witness",
            Self::Node => "node",
        }
    }

    pub fn parse(name: &str) -> Option<Self> {
        [Self::ControlPlane, Self::Witness, Self::Node]
            .into_iter()
            .find(|r| r.as_str() == name)
    }
}

/// The membership stage of a host's etcd member. A joining host becomes, in order: Raft learner and voter, etcd learner and voter,
/// lease member.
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

    pub fn parse(name: &str) -> Option<Self> {
        [Self::Absent, Self::Learner, Self::Voter]
            .into_iter()
            .find(|s| s.as_str() == name)
    }
}

/// A host's etcd member, as recorded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcdMember {
    pub stage: EtcdStage,
    /// etcd's id; 0 while it is not known.
    pub member_id: u64,
    /// `name=url,…` for the first start.
    pub initial_cluster: String,
    /// The member has run with its data directory, so an empty directory now means data loss.
    pub started: bool,
    /// After a recovery: the member must restart as the only one, regardless of the members in its data.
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

/// A removal in progress, stored in the host's record. The host gets no new memberships or duties.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removal {
    /// Its operation in the journal.
    pub operation: u64,
    /// The requester has accepted that the removal reduces fault tolerance.
    pub forced: bool,
}

/// A host of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    /// Never used twice; also its Raft node id and its lease host id.
    pub id: u64,
    pub name: String,
    /// Its own address, never a VIP.
    pub address: IpAddr,
    pub role: Role,
    /// SHA-256 of its agent's public key, in hexadecimal.
    pub key_pin: String,
    pub etcd: EtcdMember,
    /// Milliseconds since the Unix epoch.
    pub admitted_at_ms: i64,
    /// Set while the host is being removed.
    #[serde(default)]
    pub removal: Option<Removal>,
    /// For each component, the last request to restart it: see [`Host::restarted_by`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub restarts: BTreeMap<ComponentName, RestartId>,
}

impl Host {
    /// The default host name for a machine: its hostname in lower case, without any domain.
    pub fn name_on(machine: &str) -> String {
        let first = machine.split('.').next().unwrap_or_default();
        first.to_ascii_lowercase()
    }

    /// The id of the last operation that requested a restart of the component on this host.
    pub fn restarted_by(&self, component: ComponentName) -> Option<u64> {
        Some(self.restarts.get(&component)?.operation())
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

    pub fn etcd_peer_url(&self) -> String {
        format!(
            "https://{}",
            std::net::SocketAddr::new(self.address, ETCD_PEER_PORT)
        )
    }

    pub fn etcd_client_url(&self) -> String {
        format!("https://{}", std::net::SocketAddr::new(self.address, 2379))
    }
}
