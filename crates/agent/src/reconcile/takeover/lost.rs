//! Clears the Leases of a lost host. Every host watches them while its khavip has no contact with a peer, so that the next agent leader
//! already has the observations that it needs. Only the leader clears a Lease.

use futures::future::join_all;
use khactl_errors::chain;
use khactl_host::leader_lease::{Cleared, ReadLease};
use khactl_model::automation::Action;
use khactl_model::component::ComponentName;
use khactl_model::facts::VipFact;
use khactl_model::leader_lease::ELECTING;
use khactl_model::spec::{Mode, ValidSpec};
use khactl_model::state::{ClusterState, Host, Role};
use khactl_plan::failover::takeover::{
    LostCx, PeerSilence, Refusal, SILENCE_MS, Verdict, evaluate_lost_host,
};
use khactl_proto::v1;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::watched_lease::WatchedLease;
use crate::state::agent::Agent;
use crate::state::cluster::Cluster;
use crate::state::current_spec::{CurrentSpec, older_specs_in_use};
use crate::state::member::Member;
use crate::time;
use crate::vip::client::VipClient;

/// How often the local khavip is polled while it does not respond or a host is suspected.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The poll interval while a decision is pending, and the minimum interval otherwise.
const FAST_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A host that is silent for this long is suspected. That is well before it counts as lost, so that its Lease is observed in time.
const SUSPECT_MS: u64 = 700;
/// The delay before rechecking when no decision is pending.
const RECHECK_MS: u64 = 2_000;
/// Fast polling stops after this long, because Kubernetes' own Lease expiry is then quicker.
const FAST_POLL_MS_MAX: u64 = 20_000;
/// The timeout of one request to another agent.
const PEER_TIMEOUT: Duration = Duration::from_millis(400);

pub(super) fn spawn(agent: &Arc<Agent>, member: &Arc<Member>) {
    let watch = Watch {
        member: Arc::clone(member),
        spec: CurrentSpec::default(),
        vip: VipClient::new(&agent.config.vip_socket()),
        leases: ELECTING.map(Watched::of),
        suspects: BTreeSet::new(),
        suspected_ms: 0,
        recheck_at_ms: 0,
        stopped: Vec::new(),
        killed_at_ms: time::boot_ms(),
    };
    agent
        .tasks
        .spawn_until_stop("lost hosts' Leases", async move {
            watch.run().await;
        });
}

/// One Lease as this host sees it.
struct Watched {
    component: ComponentName,
    lease: WatchedLease,
    /// The last logged holder and reason, to avoid repeating the message.
    logged: Option<(String, Refusal)>,
}

impl Watched {
    fn of(component: ComponentName) -> Self {
        Self {
            component,
            lease: WatchedLease::of(component),
            logged: None,
        }
    }
}

/// The local khavip's status, with the times of the request and the response.
struct VipSample {
    fact: VipFact,
    asked_ms: u64,
    told_ms: u64,
}

/// The inputs to one pass's decisions.
struct Inputs<'a> {
    spec: &'a ValidSpec,
    /// Earlier specs whose arguments some components may still be running with.
    older: &'a [ValidSpec],
    state: &'a ClusterState,
    sample: &'a VipSample,
}

struct Watch {
    member: Arc<Member>,
    /// The active spec, parsed once per revision.
    spec: CurrentSpec,
    vip: VipClient,
    leases: [Watched; ELECTING.len()],
    /// The IDs of the silent hosts that may hold a Lease.
    suspects: BTreeSet<u64>,
    /// When `suspects` last changed.
    suspected_ms: u64,
    recheck_at_ms: u64,
    /// The local components that khavip had stopped at the last poll.
    stopped: Vec<ComponentName>,
    /// khavip's kills up to this time need no further event.
    killed_at_ms: u64,
}

impl Watch {
    async fn run(mut self) {
        loop {
            let pause = self.poll().await;
            time::pause(pause).await;
        }
    }

    /// Records the events of this host's own fence.
    fn record_fencing(&mut self, fact: &VipFact) {
        let member = &self.member;
        let record = |what: &str| {
            let host = &member.cluster.record.host_name;
            let evidence = format!("no majority of the members answered {host} for 1 s");
            let message = format!("khavip on {host} {what}");
            member.monitoring.record(Action::FenceController.event(
                time::wall_ms(),
                host,
                message,
                evidence,
            ));
        };
        for component in &fact.stopped_components {
            if !self.stopped.contains(component) {
                record(&format!("paused {component}"));
                member.wakeups.vip.notify_one();
            }
        }
        self.stopped.clone_from(&fact.stopped_components);
        if fact.fenced_at_ms > self.killed_at_ms {
            self.killed_at_ms = fact.fenced_at_ms;
            record("killed a controller manager or scheduler that may have been leading");
        }
    }

    /// Returns the delay until the next poll.
    async fn poll(&mut self) -> Duration {
        if self.member.membership.removed().is_some() {
            return POLL_INTERVAL;
        }
        let asked_ms = time::boot_ms();
        let Some(fact) = self.vip.status().await else {
            return POLL_INTERVAL;
        };
        let told_ms = time::boot_ms();
        self.record_fencing(&fact);
        let peers = fact.measured.peers.iter();
        let silent = peers.filter(|peer| u64::from(peer.silent_ms) >= SUSPECT_MS);
        let silent: BTreeSet<u64> = silent.map(|peer| peer.host_id).collect();
        self.member
            .views
            .silent_hosts
            .send_if_modified(|known| std::mem::replace(known, silent.clone()) != silent);
        // A host without a leading component has no Lease to clear, and may be silent legitimately.
        let armed = self.member.fences.armed();
        let leads = |id: u64| {
            armed
                .get(&id)
                .is_some_and(|reported| !reported.components.is_empty())
        };
        let suspects: BTreeSet<u64> = silent.into_iter().filter(|id| leads(*id)).collect();
        if suspects != self.suspects {
            self.suspects = suspects;
            self.suspected_ms = told_ms;
            self.recheck_at_ms = 0;
            for watched in &mut self.leases {
                watched.lease.forget();
                watched.logged = None;
            }
        }
        if self.suspects.is_empty() {
            return until_suspected(fact.measured.peers.iter().map(|peer| peer.silent_ms));
        }
        if told_ms < self.recheck_at_ms {
            return POLL_INTERVAL;
        }
        let state = self.member.cluster.state();
        // With an older revision's election timing, a Lease could be cleared too early.
        let spec = self.spec.active(&state);
        let runs = state
            .host_by_id(self.member.cluster.record.host_id)
            .is_some_and(|host| host.role == Role::ControlPlane);
        let managed = spec.filter(|spec| runs && spec.control_plane.mode == Mode::Managed);
        let Some(spec) = managed else {
            self.recheck_at_ms = told_ms + RECHECK_MS;
            return POLL_INTERVAL;
        };
        let sample = VipSample {
            fact,
            asked_ms,
            told_ms,
        };
        let older: Vec<ValidSpec> = older_specs_in_use(&state).collect();
        let inputs = Inputs {
            spec: &spec,
            older: &older,
            state: &state,
            sample: &sample,
        };
        let deciding =
            self.check_leases(&inputs).await && told_ms < self.suspected_ms + FAST_POLL_MS_MAX;
        if deciding {
            return FAST_POLL_INTERVAL;
        }
        self.recheck_at_ms = time::boot_ms() + RECHECK_MS;
        POLL_INTERVAL
    }

    /// Checks both Leases. Returns whether a decision is pending.
    async fn check_leases(&mut self, inputs: &Inputs<'_>) -> bool {
        let mut deciding = false;
        for watched in &mut self.leases {
            let lease_read_ms = time::boot_ms();
            let port = inputs.spec.balancer.port;
            deciding |= match watched.lease.read(&self.member.cluster, port).await {
                Ok(Some(read)) => {
                    let holder = read.lease.holder_host();
                    let host = holder.and_then(|machine| inputs.state.host_on(machine));
                    match host.filter(|host| self.suspects.contains(&host.id)) {
                        Some(lost) => {
                            try_clear(&self.member, inputs, lost, watched, &read, lease_read_ms)
                                .await
                        }
                        None => false,
                    }
                }
                Ok(None) => false,
                Err(error) => {
                    tracing::debug!(component = %watched.component, error, "the Lease could not be read");
                    true
                }
            };
        }
        deciding
    }
}

/// The earliest time at which a responsive peer could become a suspect. Polling sooner would wake khad and khavip needlessly.
fn until_suspected(silent_ms: impl Iterator<Item = u32>) -> Duration {
    let longest = silent_ms
        .map(u64::from)
        .filter(|silent_ms| *silent_ms < SUSPECT_MS)
        .max();
    Duration::from_millis(SUSPECT_MS - longest.unwrap_or(0)).max(FAST_POLL_INTERVAL)
}

/// Clears the Lease if the lost host's self-fencing has stopped the holder. Returns whether a decision is pending.
async fn try_clear(
    member: &Member,
    inputs: &Inputs<'_>,
    lost: &Host,
    watched: &mut Watched,
    read: &ReadLease,
    lease_read_ms: u64,
) -> bool {
    let component = watched.component;
    // A partitioned leader is not notified that it lost the leadership, and its epoch may be stale.
    let leads = member.cluster.raft_view().leading;
    let peer_silences = if leads {
        collect_silences(&member.cluster, inputs, lost).await
    } else {
        BTreeMap::new()
    };
    let verdict = evaluate_lost_host(&LostCx {
        spec: inputs.spec,
        older: inputs.older,
        state: inputs.state,
        component,
        history: watched.lease.history(),
        armed: &member.fences.armed(),
        peer_silences: &peer_silences,
        lease_read_ms,
    });
    let (host, holder) = (&lost.name, &read.lease.holder);
    let expected_version = match verdict {
        Verdict::Clear { resource_version } => resource_version,
        Verdict::Wait(refusal) => {
            tracing::debug!(%component, host, holder, reason = %refusal, "watching a lost host's Lease");
            return true;
        }
        Verdict::Leave(refusal) => {
            let logged = Some((holder.clone(), refusal.clone()));
            if leads && watched.logged != logged {
                tracing::info!(%component, host, holder, reason = %refusal, "a lost host's Lease is left to expire");
            }
            watched.logged = logged;
            return false;
        }
    };
    if let Err(error) = confirm(&member.cluster, inputs).await {
        tracing::debug!(%component, host, holder, error, "a lost host's Lease was not cleared yet");
        return true;
    }
    let evidence = format!("{host} has been without a majority for at least {SILENCE_MS} ms");
    match watched
        .lease
        .clear(member, read, &expected_version, &evidence)
        .await
    {
        Ok(Cleared::Done) => {
            tracing::info!(%component, host, holder, "a lost host's Lease was cleared: self-fencing has stopped the holder");
            false
        }
        Ok(Cleared::Conflict) => true,
        Err(error) => {
            tracing::debug!(%component, error, "a lost host's Lease was not cleared yet");
            true
        }
    }
}

/// Confirms with a linearizable read that the decision used the current lease membership, not that of a deposed leader.
async fn confirm(cluster: &Cluster, inputs: &Inputs<'_>) -> Result<(), String> {
    let confirmed = tokio::time::timeout(PEER_TIMEOUT, cluster.raft.linearizable()).await;
    match confirmed {
        Ok(Ok(_)) if cluster.state().lease == inputs.state.lease => Ok(()),
        Ok(Ok(_)) => Err("the lease's members have changed".to_owned()),
        Ok(Err(error)) => Err(chain(&error)),
        Err(_) => Err("a majority of the agents did not respond in time".to_owned()),
    }
}

/// Collects how long each member has had no contact with `lost`. The other members are queried only once the local khavip's value
/// reaches `SILENCE_MS`.
async fn collect_silences(
    cluster: &Cluster,
    inputs: &Inputs<'_>,
    lost: &Host,
) -> BTreeMap<u64, PeerSilence> {
    let own_id = cluster.record.host_id;
    let mut peer_silences = BTreeMap::new();
    let VipSample {
        fact,
        asked_ms,
        told_ms,
    } = inputs.sample;
    let Some(own) = silence(fact, lost.id, *asked_ms, *told_ms) else {
        return peer_silences;
    };
    peer_silences.insert(own_id, own);
    if own.silent_ms < SILENCE_MS {
        return peer_silences;
    }
    let members = &inputs.state.lease.members;
    let others: Vec<&Host> = inputs
        .state
        .hosts
        .values()
        .filter(|host| ![own_id, lost.id].contains(&host.id) && members.contains(&host.id))
        .collect();
    let queries = others
        .into_iter()
        .map(|host| async move { (host.id, query_silence(cluster, host, lost.id).await) });
    let answers = join_all(queries).await;
    peer_silences.extend(
        answers
            .into_iter()
            .filter_map(|(id, silence)| Some((id, silence?))),
    );
    peer_silences
}

/// Queries how long `host` has had no contact with the suspected host.
async fn query_silence(cluster: &Cluster, host: &Host, lost: u64) -> Option<PeerSilence> {
    let asked_ms = time::boot_ms();
    let answer = cluster
        .peer(host.agent_address())
        .vip_view(time::within(PEER_TIMEOUT, v1::VipViewRequest {}))
        .await
        .ok()?;
    let told_ms = time::boot_ms();
    let fact: VipFact = serde_json::from_str(&answer.into_inner().json).ok()?;
    silence(&fact, lost, asked_ms, told_ms)
}

fn silence(fact: &VipFact, lost: u64, asked_ms: u64, told_ms: u64) -> Option<PeerSilence> {
    let peers = &fact.measured.peers;
    let peer = peers.iter().find(|peer| peer.host_id == lost)?;
    // A khavip that never had contact may have just restarted, and its predecessor may have answered that host.
    if peer.silent_ms == u32::MAX {
        return None;
    }
    Some(PeerSilence {
        asked_ms,
        told_ms,
        silent_ms: u64::from(peer.silent_ms),
        epoch: fact.epoch,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_poll_is_when_a_host_could_first_become_a_suspect() {
        let pause = |silent_ms: &[u32]| until_suspected(silent_ms.iter().copied()).as_millis();
        assert_eq!(pause(&[]), 700);
        assert_eq!(pause(&[20, 60]), 640);
        // Peers that are already silent are ignored, and the interval has a lower bound.
        assert_eq!(pause(&[u32::MAX, 9_000, 30]), 670);
        assert_eq!(pause(&[699]), 100);
    }
}
