//! The actions that a plan can request. An executor performs them without making decisions. Each one is idempotent.

use khactl_model::automation::{AgentsMove, EtcdMove, Kill, Mandate, Permit, Proposal, kind};
use khactl_model::command::Command;
use khactl_model::component::ComponentName;
use khactl_model::facts::FencedComponent;
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};

/// One thing to do on this host or, by the leader, in the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Create a directory, or fix its mode and owner.
    EnsureDirectory {
        /// Absolute.
        path: String,
        /// Permission bits.
        mode: u32,
        /// A user's name; `None`: root.
        owner: Option<&'static str>,
    },
    /// Write a file with its mode from the moment it exists.
    WriteFile {
        /// Absolute.
        path: String,
        /// Permission bits.
        mode: u32,
        /// A user's name; `None`: root.
        owner: Option<&'static str>,
        content: Content,
    },
    /// Delete a file.
    RemoveFile {
        /// Absolute.
        path: String,
    },
    /// Generate a key on this host, have the leader sign a certificate for it, and write both.
    IssueCertificate {
        /// `khactl_pki::CertKind`'s name.
        leaf: &'static str,
        /// Where the certificate goes (0644).
        cert: String,
        /// Where the key goes (0600).
        key: String,
        /// The user who owns both; `None`: root.
        owner: Option<&'static str>,
    },
    /// Run this process, replacing one that was started with another digest.
    EnsureProcess(ProcessSpec),
    /// Stop a process gracefully: SIGTERM, then SIGKILL to its group after the grace period.
    StopProcess { name: ComponentName, grace_ms: u64 },
    /// Stop a hung process, and count that as an unexpected exit. Does nothing if the component has another PID by now.
    StopHung {
        name: ComponentName,
        pid: u32,
        grace_ms: u64,
        /// Its evidence says why the process is considered hung.
        permit: Permit<Kill>,
    },
    /// Begin or cease to leave the fenced leaders out of this host's reports.
    WithholdFenceReport(bool),
    /// Lift the fence, and stop a khavip of another version gracefully. The next plan starts the installed one.
    ReplaceKhavip {
        grace_ms: u64,
        permit: Permit<kind::ReplaceKhavip>,
    },
    /// Set etcd's data aside and put that of another generation in its place: restored, set aside earlier, or none.
    SwitchEtcdData {
        /// The generation to use.
        generation: u64,
    },
    /// Replace etcd's data with a copy that has one member and a higher revision, or note why that is impossible.
    RecoverEtcdData {
        /// The recovery's id in the journal.
        operation: u64,
    },
    /// Push a configuration to khavip.
    PushVipConfig(Box<VipConfig>),
    /// Append a command to the Raft log.
    Propose(Command),
    /// Leader: append a command that begins something which no operator has asked for.
    ProposeAutomatic(Command, Permit<Proposal>),
    /// Leader: make a host a Raft learner.
    RaftAddLearner { host_id: u64 },
    /// Leader: make a caught-up Raft learner a voter.
    RaftPromote { host_id: u64 },
    /// Leader: take a host out of Raft, voter or learner.
    RaftRemove { host_id: u64 },
    /// Leader: transfer leadership to a voter that has caught up.
    RaftTransfer {
        /// The id of the host that is to lead.
        host_id: u64,
        mandate: Mandate<AgentsMove>,
    },
    /// Leader: take a host's member out of etcd.
    EtcdRemove {
        host_name: String,
        /// etcd's id of the member.
        member_id: u64,
    },
    /// Leader: add a host's member to etcd without a vote.
    EtcdAddLearner {
        host_name: String,
        /// The URL that the other members connect to.
        peer_url: String,
    },
    /// Leader: give a caught-up etcd learner its vote.
    EtcdPromote {
        host_name: String,
        /// etcd's id of the member.
        member_id: u64,
    },
    /// Leader: make another member etcd's leader.
    EtcdMoveLeader {
        /// The client URL of the member that leads.
        leader_url: String,
        /// etcd's id of the member that is to lead.
        member_id: u64,
        mandate: Mandate<EtcdMove>,
    },
    /// Leader: disarm etcd's alarms of one kind.
    EtcdDisarm {
        /// `NOSPACE` or `CORRUPT`.
        kind: &'static str,
        permit: Permit<kind::DisarmAlarm>,
    },
}

impl Effect {
    /// The component whose process the effect starts or stops.
    pub fn process(&self) -> Option<ComponentName> {
        match self {
            Self::EnsureProcess(process) => Some(process.name),
            Self::StopProcess { name, .. } | Self::StopHung { name, .. } => Some(*name),
            Self::ReplaceKhavip { .. } => Some(ComponentName::Khavip),
            _ => None,
        }
    }

    /// The permit, if the effect is an automatic action.
    pub fn permit(&self) -> Option<Permit> {
        match self {
            Self::StopHung { permit, .. } => Some(permit.untyped()),
            Self::ReplaceKhavip { permit, .. } => Some(permit.untyped()),
            Self::ProposeAutomatic(_, permit) => Some(permit.untyped()),
            Self::EtcdDisarm { permit, .. } => Some(permit.untyped()),
            Self::RaftTransfer { mandate, .. } => mandate.permit(),
            Self::EtcdMoveLeader { mandate, .. } => mandate.permit(),
            _ => None,
        }
    }

    /// Whether it concerns khavip, whose own loop carries it out.
    pub fn is_khavips(&self) -> bool {
        matches!(self, Self::PushVipConfig(_) | Self::WithholdFenceReport(_))
            || self.process() == Some(ComponentName::Khavip)
    }
}

/// What a file holds. Secrets stay sealed in a plan; the executor opens them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Content {
    /// This text.
    Text(String),
    /// The private key of a CA, unsealed by the executor.
    CaKey(&'static str),
    /// A sealed secret, unsealed by the executor.
    Secret(&'static str),
    /// The sealed content of an entry of `spec.files`, by the name of its secret.
    SpecFile(String),
    /// khactl's encryption configuration or else the operator's at that path, with the keys of a restored backup added for reading.
    WithReadKeys(Option<String>),
}

/// The desired configuration of a process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessSpec {
    pub name: ComponentName,
    /// The binary's file name in the bundle. khavip is in khad's directory instead.
    pub program: String,
    pub args: Vec<String>,
    /// Its environment; nothing else is passed on.
    pub env: Vec<(String, String)>,
    /// The user it runs as; `None`: root.
    pub user: Option<String>,
    /// The bundle's directory; `None`: beside khad.
    pub bundle: Option<String>,
}

/// khavip's complete desired state, which is pushed again on every change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VipConfig {
    /// 32 hexadecimal digits.
    pub cluster_id: String,
    /// This host's id.
    pub host_id: u64,
    /// This host's own address. The lease protocol uses its port 9443/udp.
    pub address: IpAddr,
    /// The lease's epoch.
    pub epoch: u64,
    /// The epoch comes from a linearizable read made after this boot (A8).
    pub confirmed: bool,
    pub members: Vec<LeaseMember>,
    /// Lease time.
    pub lease_ms: u32,
    /// The addresses, each as in the spec (`10.77.0.100/24`).
    pub vips: Vec<String>,
    /// Routers deliver the addresses.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub routed: bool,
    /// `auto` or a name.
    pub interface: String,
    /// The balancer's port on the VIP and on loopback.
    pub port: u16,
    /// As in the spec: `round-robin`
    pub method: String,
    /// The apiservers.
    pub backends: Vec<Backend>,
    /// Active checks.
    pub health: Health,
    /// Whether the client's address is sent to backends with the PROXY protocol.
    pub proxy_protocol: bool,
    /// Whether an unanswered TLS handshake is sent to another backend.
    pub replay_handshake: bool,
    pub limits: Limits,
    /// Processes of this host that must not outlive its contact with a majority.
    pub fenced: Vec<FencedComponent>,
    #[serde(default, skip_serializing_if = "std::collections::BTreeMap::is_empty")]
    pub fence_orders:
        std::collections::BTreeMap<ComponentName, khactl_model::leader_lease::FenceOrder>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_acquire: Option<khactl_model::spec::OnAcquire>,
    /// [`khactl_model::state::Keys::revision`]: the executor adds the lease's keys, so a change has to show here.
    pub keys_revision: u64,
}

/// A host that takes part in the lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseMember {
    pub host_id: u64,
    pub host: String,
    /// The address for lease messages.
    pub address: SocketAddr,
    /// 0 is preferred most.
    pub preference: u8,
    /// False for a witness, which votes but never acquires the lease.
    pub proposer: bool,
}

/// An apiserver behind the balancer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "independent flags")]
pub struct Backend {
    /// The host's name.
    pub host: String,
    pub address: SocketAddr,
    /// Relative weight, 1 to 100.
    pub weight: u8,
    /// The backend is about to stop: it keeps its connections and gets no new ones.
    pub draining: bool,
    /// It is draining because of a fault, and loses its connections too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub evicted: bool,
    /// Failed checks cost it its connections only if it is gone.
    #[serde(rename = "spared", default, skip_serializing_if = "std::ops::Not::not")]
    pub exempt: bool,
    /// Failed checks return its loopback clients to the local backend.
    #[serde(
        rename = "crowded",
        default,
        skip_serializing_if = "std::ops::Not::not"
    )]
    pub congested: bool,
    /// It loses the clients that it took from a stalled backend.
    #[serde(
        rename = "burdened",
        default,
        skip_serializing_if = "std::ops::Not::not"
    )]
    pub overloaded: bool,
}

/// The balancer's limits on client connections.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Concurrent connections.
    pub connections: u32,
    /// Concurrent connections that have not sent any data yet.
    pub half_open: u32,
    /// The timeout for a client's first bytes.
    pub half_open_ms: u32,
}

/// How backends are checked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// `http` or `https`.
    pub scheme: String,
    /// `/readyz`
    pub path: String,
    /// The CA of the backends' certificates. If it is empty, they are not verified.
    pub ca_pem: String,
    /// Between checks.
    pub period_ms: u32,
    /// Of one check.
    pub timeout_ms: u32,
    /// Successes in a row that make a backend healthy.
    pub rise: u32,
    /// Failures in a row that make it unhealthy.
    pub fall: u32,
    /// The checks present a client certificate, which the executor issues once for each day since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity_day: Option<i64>,
}
