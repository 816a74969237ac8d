//! What the loops last saw, published for whoever reports it or waits on it.

use khactl_model::component::ComponentName;
use khactl_model::etcd::{Defragmented, EtcdHealth};
use khactl_model::facts::{EtcdMemberFact, HealthCaFact, HostReport, VipFact};
use khactl_model::status::Problem;
use khactl_plan::HostPlan;
use khactl_plan::agreement::Comparison;
use std::collections::{BTreeMap, BTreeSet};

/// What the host loop last saw and planned.
#[derive(Debug, Clone, Default)]
pub struct HostView {
    /// The plan, with each component's status.
    pub plan: HostPlan,
    /// The report as it goes to the leader.
    pub report: Option<HostReport>,
    /// What went wrong in carrying effects out.
    pub failures: Vec<Problem>,
}

impl HostView {
    /// The components that have a process now.
    pub(crate) fn running(&self) -> BTreeSet<ComponentName> {
        let components = self.report.iter().flat_map(|report| &report.components);
        components
            .filter(|component| component.pid.is_some())
            .map(|component| component.name)
            .collect()
    }
}

/// What the cluster loop of a leader last saw.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeaderView {
    /// etcd's members as they were last listed.
    pub etcd_members: Option<Vec<EtcdMemberFact>>,
    /// What the next change of membership waits for; empty if none is due.
    pub waiting: String,
    /// What each running operation waits for, by its id.
    pub operations: BTreeMap<u64, String>,
    /// What the plan, or carrying it out, found wrong.
    pub problems: Vec<Problem>,
}

/// What khavip's loop last saw.
#[derive(Debug, Clone, Default)]
pub struct VipView {
    /// khavip's own status; `None`: it does not answer.
    pub fact: Option<VipFact>,
    /// The authorities that backends are judged by, where the spec names a file of them.
    pub health_ca: Option<HealthCaFact>,
    /// The revision of the keys that khavip works with; 0 while it has not taken its feed.
    pub keys_revision: u64,
    /// What went wrong in carrying effects out.
    pub failures: Vec<Problem>,
}

/// What etcd's loop last saw.
#[derive(Debug, Clone, Default)]
pub struct EtcdView {
    /// The member's status; `None`: it does not answer.
    pub health: Option<EtcdHealth>,
    /// The process that has not answered reads from its own database for ten minutes.
    pub stalled: Option<u32>,
    /// How this host's last turn in a defragmentation ended.
    pub defragmented: Option<Defragmented>,
    /// The last comparison of all members' hashes, while it is needed or shows a difference.
    pub comparison: Option<Comparison>,
}

/// What is known of the agent's own certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AgentCertificate {
    /// When it ends, in seconds since the Unix epoch.
    pub not_after_s: Option<i64>,
    /// Why it was not renewed, although it should be.
    pub problem: Option<Problem>,
    /// The revision of the keys that the certificate, the trusted CAs and the sealing keys follow.
    pub keys_revision: u64,
}

/// Raft as one host sees it.
#[derive(Debug, Clone, Default)]
pub struct RaftView {
    /// The leader's id.
    pub leader: Option<u64>,
    /// The term.
    pub term: u64,
    /// Ids with a vote.
    pub voters: BTreeSet<u64>,
    /// Ids without one.
    pub learners: BTreeSet<u64>,
    /// This host leads and a quorum has answered lately.
    pub leading: bool,
}
