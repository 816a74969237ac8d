//! The latest observations of the reconcile loops, published for reporting and for tasks that wait on them.

use khactl_model::component::ComponentName;
use khactl_model::etcd::{Defragmented, EtcdHealth};
use khactl_model::facts::{EtcdMemberFact, FenceReport, HealthCaFact, HostReport, VipFact};
use khactl_model::status::Problem;
use khactl_plan::HostPlan;
use khactl_plan::cluster::agreement::Comparison;
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::watch;

/// The channels on which the loops publish.
#[derive(Debug, Default)]
pub struct Views {
    /// The host loop's latest observation.
    pub host: watch::Sender<HostView>,
    /// The leader loop's latest observation.
    pub leader: watch::Sender<LeaderView>,
    /// The etcd loop's latest observation.
    pub etcd: watch::Sender<EtcdView>,
    /// The VIP loop's latest observation.
    pub vip: watch::Sender<VipView>,
    /// The VIPs that this host cannot reach.
    pub unreachable_vips: watch::Sender<Vec<Problem>>,
    /// For how long khavip has received nothing from each member. Only `reconcile::silence` writes this and the next view.
    pub contacts: watch::Sender<khactl_plan::failover::silence::Contacts>,
    /// The IDs of the hosts from which khavip has received nothing for most of a second.
    pub silent_hosts: watch::Sender<BTreeSet<u64>>,
    /// Why the bundle that the spec names is not on this host yet; none while it is there.
    pub bundle_problem: watch::Sender<Option<Problem>>,
    /// The progress of its downloads of bundles.
    pub transfers: watch::Sender<khactl_bundle::Transfers>,
    /// Why this host cannot serve a node bundle.
    pub node_bundle_advisory: watch::Sender<Option<Problem>>,
    /// The directory of the bundle of the upgrade in progress, once this host has verified it.
    pub next_bundle: watch::Sender<String>,
    /// The progress of the leader's rotation task; empty if there is none.
    pub rotation_task: watch::Sender<String>,
    /// The steps of this host's own operation that only it can check, each with what it waits for.
    pub own_steps: watch::Sender<BTreeMap<String, Option<String>>>,
    /// Why this host's new address is not recorded yet; `None` while it is not moving.
    pub moving: watch::Sender<Option<Problem>>,
    /// Why the reboot command has failed in this host's current turn.
    pub reboot_failure: watch::Sender<Option<Problem>>,
    /// The agent's own certificate.
    pub certificate: watch::Sender<AgentCertificate>,
}

/// The host loop's latest observation and plan.
#[derive(Debug, Clone, Default)]
pub struct HostView {
    /// The plan, with each component's status.
    pub plan: HostPlan,
    /// The report as it goes to the leader.
    pub report: Option<HostReport>,
    /// The effects that failed.
    pub failures: Vec<Problem>,
}

impl HostView {
    /// The components that have a process now.
    pub fn running(&self) -> BTreeSet<ComponentName> {
        let components = self.report.iter().flat_map(|report| &report.components);
        components
            .filter(|component| component.pid.is_some())
            .map(|component| component.name)
            .collect()
    }
}

/// The leader loop's latest observation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeaderView {
    /// etcd's members as they were last listed.
    pub etcd_members: Option<Vec<EtcdMemberFact>>,
    /// What the next change of membership waits for; empty if none is due.
    pub waiting: String,
    /// What each running operation waits for, by its id.
    pub operations: BTreeMap<u64, String>,
    /// Problems from planning or from executing effects.
    pub problems: Vec<Problem>,
}

/// The VIP loop's latest observation.
#[derive(Debug, Clone, Default)]
pub struct VipView {
    /// khavip's own status; `None`: it does not answer.
    pub fact: Option<VipFact>,
    /// Whether other hosts may rely on this host's fence.
    pub fence_report: FenceReport,
    /// The CAs for verifying backends, if the spec names a CA file.
    pub health_ca: Option<HealthCaFact>,
    /// The key revision that khavip uses; 0 until it has accepted the current configuration.
    pub keys_revision: u64,
    /// The effects that failed.
    pub failures: Vec<Problem>,
}

/// The etcd loop's latest observation.
#[derive(Debug, Clone, Default)]
pub struct EtcdView {
    /// The process that was asked.
    pub pid: Option<u32>,
    /// The time between the leader's heartbeats, according to the spec.
    pub heartbeat_ms: u64,
    /// The member's status; `None`: it does not answer.
    pub health: Option<EtcdHealth>,
    /// The answer from which `health` was read.
    pub status: Option<khactl_host::etcd::EtcdStatus>,
    /// When `health` was read, in milliseconds of CLOCK_BOOTTIME.
    pub answered_ms: u64,
    /// The process that has not answered reads from its own database for ten minutes.
    pub stalled: Option<u32>,
    /// The result of this host's last defragmentation.
    pub defragmented: Option<Defragmented>,
    /// The last comparison of all members' hashes, while it is needed or shows a difference.
    pub comparison: Option<Comparison>,
}

impl EtcdView {
    /// The member ID of etcd's leader, according to the local member.
    pub fn leader(&self) -> Option<u64> {
        Some(self.status.as_ref()?.leader).filter(|id| *id != 0)
    }
}

/// The state of the agent's own certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AgentCertificate {
    /// The expiry, in seconds since the Unix epoch.
    pub not_after_s: Option<i64>,
    /// Why a due renewal has failed.
    pub problem: Option<Problem>,
    /// The revision of the keys that the certificate, the trusted CAs and the sealing keys follow.
    pub keys_revision: u64,
}

/// Raft as one host sees it.
#[derive(Debug, Clone, Default)]
pub struct RaftView {
    /// The leader's id.
    pub leader: Option<u64>,
    pub term: u64,
    pub voters: BTreeSet<u64>,
    pub learners: BTreeSet<u64>,
    /// This host is the leader, and a quorum has acknowledged it recently.
    pub leading: bool,
}
