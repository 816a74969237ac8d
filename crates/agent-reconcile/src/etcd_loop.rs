//! Asks this host's etcd member for its status, and defragments it when it is this host's turn.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use khactl_agent_state::agent::Agent;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::current_spec::CurrentSpec;
use khactl_agent_state::error::{AgentError, host_error};
use khactl_agent_state::etcd_client;
use khactl_agent_state::etcd_hashes::hash_timeout;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_host::HostError;
use khactl_host::etcd::{EtcdClient, EtcdFailure, EtcdStatus};
use khactl_host::metrics;
use khactl_model::component::ComponentName;
use khactl_model::etcd::{CORRUPT, Defragmented, EtcdAlarm, EtcdHealth};
use khactl_model::state::COMPACT;
use khactl_plan::preflight::etcd_timing::Syncs;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// Ample for the largest database that etcd supports.
const DEFRAGMENT_TIMEOUT: Duration = Duration::from_mins(9);
const READ_INTERVAL_MS: u64 = 10_000;
/// Longer than a defragmentation, which blocks reads too.
const STALLED_MS: u64 = 600_000;
/// Members can differ for a moment after the alarm, until all have applied it.
const HASH_AFTER_MS: u64 = 2_000;
/// How often etcd's fsync metrics are read. The percentile covers the last `FSYNC_SAMPLES` readings.
const FSYNC_INTERVAL_MS: u64 = 30_000;
const FSYNC_SAMPLES: usize = 20;

pub async fn run(agent: Arc<Agent>, member: Arc<Member>) {
    tokio::select! {
        () = Poller::default().run(&agent, &member) => {}
        () = defragment_loop(&agent, &member) => {}
        () = super::comparison_loop::run(&member) => {}
    }
}

pub(super) fn pid_of(agent: &Agent, name: ComponentName) -> Option<u32> {
    let processes = agent.processes.facts();
    processes.get(&name).filter(|p| p.running).map(|p| p.pid)
}

fn own_member(cluster: &Cluster, timeout: Duration) -> Result<EtcdClient, AgentError> {
    etcd_client::own(cluster, "query etcd", timeout)
}

/// The polling state for one etcd process.
#[derive(Default)]
struct Poller {
    pid: Option<u32>,
    client: Option<EtcdClient>,
    spec: CurrentSpec,
    status: Option<EtcdStatus>,
    heartbeat_ms: u64,
    read_at_ms: u64,
    stalled_since_ms: Option<u64>,
    corrupt_since_ms: Option<u64>,
    hash: Option<(i64, i64, u32)>,
    /// Oldest first.
    syncs: VecDeque<Syncs>,
    syncs_due_ms: u64,
}

impl Poller {
    async fn run(mut self, agent: &Agent, member: &Member) {
        loop {
            let pid = pid_of(agent, ComponentName::Etcd);
            if pid != self.pid {
                self = Self {
                    pid,
                    ..Self::default()
                };
            }
            let health = match pid {
                Some(_) => self.health(member).await,
                None => None,
            };
            let stalled = self.stalled_since_ms;
            let stalled = stalled.is_some_and(|since| time::boot_ms() - since >= STALLED_MS);
            member.views.etcd.send_modify(|view| {
                (view.pid, view.heartbeat_ms) = (pid, self.heartbeat_ms);
                view.status = health.as_ref().and(self.status.take());
                view.health = health;
                view.answered_ms = time::boot_ms();
                view.stalled = pid.filter(|_| stalled);
            });
            tokio::select! {
                () = time::tick(POLL_INTERVAL) => {}
                () = member.wakeups.etcd.notified() => {}
            }
        }
    }

    async fn fsync_p99_us(&mut self, now_ms: u64) -> Option<u32> {
        if now_ms >= self.syncs_due_ms {
            self.syncs_due_ms = now_ms + FSYNC_INTERVAL_MS;
            let scrape =
                tokio::time::timeout(POLL_INTERVAL, metrics::scrape(metrics::ETCD_PORT, None));
            if let Ok(Ok(text)) = scrape.await {
                self.syncs
                    .push_back(Syncs::parse(&String::from_utf8_lossy(&text)));
            }
            if self.syncs.len() > FSYNC_SAMPLES {
                self.syncs.pop_front();
            }
        }
        self.syncs.back()?.p99_us_since(self.syncs.front()?)
    }

    async fn health(&mut self, member: &Member) -> Option<EtcdHealth> {
        // After an error a new client reads the certificate again.
        let client = self.client.take();
        let client = client.or_else(|| own_member(&member.cluster, STATUS_TIMEOUT).ok())?;
        let now_ms = time::boot_ms();
        if now_ms >= self.read_at_ms + READ_INTERVAL_MS {
            self.read_at_ms = now_ms;
            // A member that waits for a quorum after its start accepts connections without serving them.
            let served =
                member.views.etcd.borrow().health.is_some() || self.stalled_since_ms.is_some();
            let timed_out = matches!(
                client.read_locally().await,
                Err(HostError::Etcd {
                    failure: EtcdFailure::TimedOut,
                    ..
                })
            );
            let since_ms = self.stalled_since_ms.unwrap_or(now_ms);
            self.stalled_since_ms = (served && timed_out).then_some(since_ms);
        }
        let status = client.status().await.ok()?;
        self.client = Some(client);
        self.status = Some(status.clone());
        let (_, spec) = self
            .spec
            .on_host(&member.cluster.state(), member.cluster.record.host_id)?;
        self.heartbeat_ms = spec.control_plane.etcd.heartbeat_ms().into();
        let space = khactl_host::network::disk_space(&member.cluster.config.data("etcd"));
        let alarms = status.errors.iter().filter_map(|e| EtcdAlarm::parse(e));
        let mut health = EtcdHealth {
            version: status.version,
            is_leader: status.leader == status.member_id,
            has_leader: status.leader != 0,
            term: status.term,
            index: status.index,
            db_bytes: status.db_size,
            used_bytes: status.db_size_in_use,
            quota_bytes: khactl_plan::etcd_quota_bytes(&spec),
            free_bytes: space.map_or(0, |space| space.free),
            alarms: alarms.collect(),
            hash: None,
            fsync_p99_us: self.fsync_p99_us(now_ms).await,
        };
        health.alarms.sort();
        let since_ms = self.corrupt_since_ms.unwrap_or(now_ms);
        self.corrupt_since_ms = health.has_alarm(CORRUPT).then_some(since_ms);
        // The alarm blocks all writes, so the hash stays valid until the alarm is cleared.
        match self.corrupt_since_ms {
            None => self.hash = None,
            Some(since_ms) if self.hash.is_none() && now_ms >= since_ms + HASH_AFTER_MS => {
                self.hash = own_member(&member.cluster, hash_timeout(member))
                    .ok()?
                    .hash(0)
                    .await
                    .ok();
            }
            Some(_) => {}
        }
        health.hash = self.hash;
        Some(health)
    }
}

/// Defragments the local member when it is this host's turn. If khad crashes meanwhile, this is repeated, which is harmless.
async fn defragment_loop(agent: &Agent, member: &Member) {
    let (mut applied, mut processes) = (member.cluster.raft.applied(), agent.processes.changes());
    let mut done = None;
    loop {
        let state = member.cluster.state();
        let turn = state.defragments(member.cluster.record.host_id);
        let turn = turn.filter(|(id, defrag)| {
            let serves = pid_of(agent, ComponentName::KubeApiserver).is_some();
            done != Some(*id) && !(serves && state.stops_api_server(defrag))
        });
        if let Some((operation, defrag)) = turn {
            let outcome = defragment(&member.cluster, defrag.params.contains_key(COMPACT)).await;
            let error = outcome.as_ref().err().map(|failure| failure.cause.clone());
            tracing::info!(operation, ?error, "etcd's defragmentation has finished");
            done = Some(operation);
            member.views.etcd.send_modify(|view| {
                view.defragmented = Some(Defragmented { operation, error });
                // The leader reads the result from the sizes in the same report.
                if let (Some(health), Ok(Some(status))) = (&mut view.health, outcome) {
                    (health.db_bytes, health.used_bytes) = (status.db_size, status.db_size_in_use);
                }
            });
            member.wakeups.host.notify_one();
        }
        let changed = tokio::select! {
            changed = applied.changed() => changed,
            changed = processes.changed() => changed,
        };
        if changed.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Returns the member's status afterwards, if it answers.
async fn defragment(cluster: &Cluster, compact: bool) -> Result<Option<EtcdStatus>, AgentError> {
    let client = own_member(cluster, DEFRAGMENT_TIMEOUT)?;
    let work = async {
        // The API servers cannot compact under NOSPACE, because they record each compaction with a write.
        if compact {
            client
                .compact(client.linearizable_read().await?, true)
                .await?;
        }
        client.defragment().await
    };
    work.await
        .map_err(|error| host_error("defragment etcd", &error))?;
    Ok(own_member(cluster, STATUS_TIMEOUT)?.status().await.ok())
}
