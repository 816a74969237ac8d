//! A running member: Raft, the connections to the other agents, and the leader's in-memory state.
//!
//! Every change to the replicated state goes through [`Node::propose`], which forwards it if another host is the leader.

use khactl_errors::{chain, codes};
use khactl_model::command::{Command, Entry};
use khactl_model::facts::HostReport;
use khactl_model::state::{ClusterState, Host};
use khactl_model::status::Problem;
use khactl_proto::entry;
use khactl_proto::v1::{self, peer_client::PeerClient};
use khactl_raft::{Raft, Replica};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, watch};

use crate::config::Config;
use crate::error::AgentError;
use crate::net::Peers;
use crate::state::addresses::Announced;
use crate::state::backup::BackupView;
use crate::state::features;
use crate::state::fences::Fences;
use crate::state::identities::Identities;
use crate::state::machine::ClusterMachine;
use crate::state::member::Member;
use crate::state::monitoring::Monitoring;
use crate::state::removal::MembershipStatus;
use crate::state::reports::Reports;
use crate::state::sealing::SealingKeys;
use crate::state::unready::Unready;
use crate::state::views::{AgentCertificate, EtcdView, HostView, LeaderView, RaftView, VipView};
use crate::state::workloads::Workloads;
use crate::time;
use khactl_pki::SealingKey;

/// How long a change may wait for a leader.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(15);

/// A running member.
#[derive(Debug)]
pub struct Node {
    /// The agent's configuration.
    pub config: Arc<Config>,
    /// This host's membership record.
    pub member: Member,
    pub raft: Raft,
    /// The local replica of the cluster state.
    pub machine: Arc<Replica<ClusterMachine>>,
    /// Connections to the other agents.
    pub peers: Arc<Peers>,
    /// The keys that unseal the CA keys and other secrets.
    pub sealing_keys: SealingKeys,
    /// The host reports that this leader has received.
    reports: Mutex<Reports>,
    /// The fencing state that the hosts have reported.
    pub fences: Fences,
    /// The hosts whose API server fails its readiness probe, according to the leader.
    pub unready: Unready,
    /// The Lease holder identities of the local processes.
    pub identities: Identities,
    /// The Kubernetes API client, and the latest observations made with it.
    pub workloads: Workloads,
    /// The host loop's latest observation.
    pub host_view: watch::Sender<HostView>,
    /// The leader loop's latest observation.
    pub leader_view: watch::Sender<LeaderView>,
    /// The etcd loop's latest observation.
    pub etcd_view: watch::Sender<EtcdView>,
    /// The VIP loop's latest observation.
    pub vip_view: watch::Sender<VipView>,
    /// The IDs of the hosts from which khavip has received nothing for most of a second.
    pub silent_hosts: watch::Sender<BTreeSet<u64>>,
    /// Why the bundle that the spec names is not on this host yet; none while it is there.
    pub bundle_problem: watch::Sender<Option<Problem>>,
    /// The directory of the bundle of the upgrade in progress, once this host has verified it.
    pub next_bundle: watch::Sender<String>,
    /// The progress of the leader's rotation task; empty if there is none.
    pub rotation_task: watch::Sender<String>,
    /// The steps of this host's own operation that only it can check, each with what it waits for.
    pub own_steps: watch::Sender<BTreeMap<String, Option<String>>>,
    /// Why this host's new address is not recorded yet; `None` while it is not moving.
    pub moving: watch::Sender<Option<Problem>>,
    /// The new addresses of other hosts that are not recorded yet.
    pub announced: Arc<Announced>,
    /// The agent's own certificate.
    pub leaf: watch::Sender<AgentCertificate>,
    /// Wakes the host loop.
    pub changed: Notify,
    /// Wakes the VIP loop.
    pub vip_changed: Notify,
    /// Wakes the leader loop.
    pub cluster_changed: Notify,
    /// A linearizable read has succeeded since this start (docs/lease.md, A8).
    pub confirmed: AtomicBool,
    /// Whether this host is still a member of the cluster.
    pub membership: MembershipStatus,
    /// Held while a removal is validated and started, so that the next validation accounts for it.
    pub removing: tokio::sync::Mutex<()>,
    pub backup: BackupView,
    /// Events, alerts and problems.
    pub monitoring: Monitoring,
    /// When the cluster was restored on a clean host, according to this agent's certificate; 0 if never.
    pub restored_at_ms: i64,
}

impl Node {
    /// `raft` must already be running.
    pub fn new(
        config: Arc<Config>,
        member: Member,
        raft: Raft,
        machine: Arc<Replica<ClusterMachine>>,
        peers: Arc<Peers>,
        sealing: SealingKey,
        restored_at_ms: i64,
    ) -> Self {
        Self {
            monitoring: Monitoring::load(&config),
            config,
            member,
            raft,
            machine,
            peers,
            sealing_keys: SealingKeys::new(sealing),
            reports: Mutex::default(),
            fences: Fences::default(),
            unready: Unready::default(),
            identities: Identities::default(),
            workloads: Workloads::default(),
            host_view: watch::channel(HostView::default()).0,
            leader_view: watch::channel(LeaderView::default()).0,
            etcd_view: watch::Sender::default(),
            vip_view: watch::channel(VipView::default()).0,
            silent_hosts: watch::Sender::default(),
            bundle_problem: watch::channel(None).0,
            next_bundle: watch::Sender::default(),
            rotation_task: watch::Sender::default(),
            leaf: watch::channel(AgentCertificate::default()).0,
            moving: watch::Sender::default(),
            announced: Arc::default(),
            own_steps: watch::Sender::default(),
            changed: Notify::new(),
            vip_changed: Notify::new(),
            cluster_changed: Notify::new(),
            confirmed: AtomicBool::new(false),
            membership: MembershipStatus::default(),
            removing: tokio::sync::Mutex::default(),
            backup: BackupView::default(),
            restored_at_ms,
        }
    }

    /// The state as of the last entry that this host applied.
    pub fn state(&self) -> Arc<ClusterState> {
        self.machine.read(|machine| Arc::clone(machine.state()))
    }

    /// The sealing keys, with the cluster's current one active.
    pub fn sealing(&self) -> SealingKey {
        self.sealing_keys.of(&self.state())
    }

    /// This host's record, once its admission has been applied here.
    pub fn host(&self) -> Option<Host> {
        self.machine
            .read(|machine| machine.state().host_by_id(self.member.host_id).cloned())
    }

    pub fn reports(&self) -> MutexGuard<'_, Reports> {
        self.reports.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// On the leader, records a report received at boot time `now_ms`. Returns the hosts whose API servers must get no new connections.
    pub fn record_report(&self, report: HostReport, now_ms: u64) -> BTreeSet<u64> {
        let mut reports = self.reports_of_this_term(now_ms);
        if reports.insert(report, now_ms) {
            self.cluster_changed.notify_one();
        }
        reports.unready(now_ms)
    }

    /// The reports, without those of an earlier term. A report can arrive before the leader's loop has noticed the new term.
    pub fn reports_of_this_term(&self, now_ms: u64) -> MutexGuard<'_, Reports> {
        let mut reports = self.reports();
        let status = self.raft.status();
        let status = status.borrow();
        reports.lead(status.is_leader.then_some(status.term), now_ms);
        reports
    }

    /// On the leader, selects the host that takes the backups.
    pub fn choose_backup_host(&self, now_ms: u64) -> Option<u64> {
        let reports = self.reports().aged(now_ms);
        let leading = self.raft_view().leading;
        khactl_plan::maintenance::backup::backup_host(&self.state(), &reports, self.member.host_id)
            .filter(|_| leading)
    }

    /// The time up to which changes have reached a backup target. The leader collects it from the reports and distributes it.
    pub fn shipped_until_ms(&self) -> Option<i64> {
        self.reports()
            .shipped_until_ms()
            .max(self.backup.shipped_until_ms())
    }

    /// Records the leader's set of hosts with an unready API server, which is current as of boot time `as_of_ms` or later.
    pub fn learn_unready(&self, hosts: BTreeSet<u64>, as_of_ms: u64) {
        if self.unready.learn(hosts, as_of_ms) {
            self.vip_changed.notify_one();
        }
    }

    /// Raft as this host sees it.
    pub fn raft_view(&self) -> RaftView {
        let status = self.raft.status().borrow().clone();
        // A partitioned leader is not notified, so check when a quorum last acknowledged it.
        let lease = Duration::from_millis(self.member.raft.election_max_ms);
        let leading = status.is_leader
            && self
                .raft
                .last_quorum_acked()
                .is_some_and(|age| age < lease * 2);
        RaftView {
            leader: status
                .leader
                .as_ref()
                .map(|p| p.id)
                .filter(|_| leading || !status.is_leader),
            term: status.term,
            voters: status.voters.iter().map(|p| p.id).collect(),
            learners: status.learners.iter().map(|p| p.id).collect(),
            leading,
        }
    }

    /// The leader's agent address, if another host is the leader.
    pub fn leader_address(&self) -> Option<SocketAddr> {
        let leader = self.raft.leader()?;
        (leader.id != self.member.host_id)
            .then(|| self.announced.resolve(&self.state(), &leader))
            .flatten()
    }

    /// A client of another agent.
    pub fn peer(&self, address: SocketAddr) -> PeerClient<tonic::transport::Channel> {
        PeerClient::new(self.peers.channel(address))
    }

    /// Appends a command to the log and returns the number that applying it produced. Waits for a leader. Retries only if the command
    /// is idempotent or was certainly not accepted.
    ///
    /// # Errors
    /// The state machine rejects the command, or there is no quorum.
    pub async fn propose(&self, actor: &str, command: Command) -> Result<u64, AgentError> {
        let context = "change the cluster's state";
        features::check(self, context, &command).await?;
        // These commands are idempotent, so they can be retried if the response is lost along with the leader.
        let idempotent = matches!(
            command,
            Command::RecordStep { .. }
                | Command::Manifests(_)
                | Command::StartOperation { .. }
                | Command::SetEtcdStage(_)
                | Command::AdmitHost(_)
                | Command::DropToken { .. }
                | Command::StartRemoval { .. }
                | Command::AbortRemoval { .. }
                | Command::RaiseFeatureLevel { .. }
                | Command::PauseOperation { .. }
                | Command::SetSecret(_)
                | Command::AddUser(_)
                | Command::RecordBackup(_)
                | Command::RecordDrill(_)
        );
        let bytes = entry::encode(&Entry {
            actor: actor.to_owned(),
            at_ms: time::wall_ms(),
            command,
        });
        let deadline = khactl_sys::clock::boottime() + PROPOSE_TIMEOUT;
        let answer = loop {
            let late = khactl_sys::clock::boottime() >= deadline;
            let outcome = match self.leader_address() {
                Some(address) => self
                    .peer(address)
                    .propose(time::within(
                        PROPOSE_TIMEOUT,
                        v1::ProposeRequest {
                            entry: bytes.clone().into(),
                        },
                    ))
                    .await
                    .map(|r| r.into_inner().answer.to_vec())
                    .map_err(|s| {
                        // The other agent is not the leader any more, or was not reached at all.
                        let not_accepted = s.code() == tonic::Code::Aborted;
                        (not_accepted, AgentError::from_status(context, &s))
                    }),
                None => self.raft.propose(bytes.clone()).await.map_err(|error| {
                    let not_accepted = matches!(error, khactl_raft::Error::NotLeader { .. });
                    (not_accepted, self.not_proposed(context, &error))
                }),
            };
            match outcome {
                Ok(answer) => break answer,
                Err((not_accepted, _)) if !late && (not_accepted || idempotent) => {
                    time::pause(Duration::from_millis(50)).await;
                }
                Err((_, error)) => return Err(error),
            }
        };
        decode_result(context, &answer)
    }

    /// Like `propose`, but without forwarding or retries.
    ///
    /// # Errors
    /// The state machine rejects the command, this host is not the leader, or there is no quorum.
    pub async fn propose_here(&self, actor: &str, command: Command) -> Result<u64, AgentError> {
        let context = "change the cluster's state";
        features::check(self, context, &command).await?;
        let bytes = entry::encode(&Entry {
            actor: actor.to_owned(),
            at_ms: time::wall_ms(),
            command,
        });
        let answer = self
            .raft
            .propose(bytes)
            .await
            .map_err(|error| self.not_proposed(context, &error))?;
        decode_result(context, &answer)
    }

    /// Converts the error of a proposal that failed on this host.
    pub fn not_proposed(&self, context: &str, error: &khactl_raft::Error) -> AgentError {
        let failure = raft_error(context, error);
        match error {
            // Name this host, or the user would check the disk of the host that forwarded the request.
            khactl_raft::Error::DiskFull { .. } => AgentError {
                cause: format!("on {}: {}", self.member.host_name, failure.cause),
                ..failure
            },
            _ => failure,
        }
    }

    /// Waits until this host has applied every entry that was committed before the call.
    ///
    /// # Errors
    /// No quorum answered.
    pub async fn barrier(&self) -> Result<(), AgentError> {
        let context = "read the cluster's state";
        let index = match self.leader_address() {
            Some(address) => {
                self.peer(address)
                    .barrier(time::within(Duration::from_secs(3), v1::BarrierRequest {}))
                    .await
                    .map_err(|s| AgentError::from_status(context, &s))?
                    .into_inner()
                    .index
            }
            None => self
                .raft
                .linearizable()
                .await
                .map_err(|error| raft_error(context, &error))?,
        };
        let mut applied = self.raft.applied();
        tokio::time::timeout(Duration::from_secs(3), applied.wait_for(|at| *at >= index))
            .await
            .map_err(|_| ())
            .and_then(|r| r.map(drop).map_err(|_| ()))
            .map_err(|()| {
                AgentError::new(
                    codes::HOST_LAGGING,
                    context,
                    "this host is behind the others",
                    "wait until it has caught up",
                )
                .timed_out()
            })
    }
}

/// Decodes the result of applying an entry.
fn decode_result(context: &str, answer: &[u8]) -> Result<u64, AgentError> {
    match entry::decode_answer(answer) {
        Ok(Ok(number)) => Ok(number),
        Ok(Err(rejected)) => Err(AgentError::new(
            &rejected.code,
            context,
            rejected.wrong,
            rejected.advice,
        )),
        Err(error) => Err(AgentError::new(
            codes::ENTRY_UNDECODABLE,
            context,
            chain(&error),
            "run the same version of khad on all hosts",
        )),
    }
}

/// Maps a Raft error to an error code and a gRPC status code.
pub(crate) fn raft_error(context: &str, error: &khactl_raft::Error) -> AgentError {
    use khactl_raft::Error;
    let (kind, code) = match error {
        Error::NotLeader { .. } => (tonic::Code::Aborted, codes::LEADER_NOT_FOUND),
        Error::NoQuorum { .. } => (tonic::Code::Unavailable, codes::NO_QUORUM),
        Error::OutcomeUnknown => (tonic::Code::Unknown, codes::LEADER_CHANGED),
        Error::DiskFull { .. } => (tonic::Code::ResourceExhausted, codes::RAFT_DISK_FULL),
        _ => (tonic::Code::Internal, codes::RAFT_ERROR),
    };
    let mut failure = AgentError::new(
        code,
        context,
        chain(error),
        "run `khactl status` to check the agents",
    );
    failure.kind = kind;
    failure
}
