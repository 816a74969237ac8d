//! Notices within a few heartbeats that the leader of etcd or of the agents is silent. The survivors then elect a new one early, and
//! end the writes that wait for the old one.

mod election;
mod own_stall;
mod writes;

use khactl_host::process::PeerSockets;
use khactl_model::component::ComponentName;
use khactl_model::state::Host;
use khactl_plan::failover::early_election::Timing;
use khactl_plan::health::Traffic;
use std::sync::Arc;
use std::time::Duration;

use self::election::Election;
use crate::state::agent::Agent;
use crate::state::member::Member;
use crate::state::views::EtcdView;
use crate::time;

/// How often the leader is measured during an incident, and for how long. After that, etcd has failed the lost writes itself.
const INCIDENT_POLL: Duration = Duration::from_millis(20);
const INCIDENT_MS: u64 = 7_000;
/// How often a leader that has not been heard yet is measured.
const IDLE_POLL: Duration = Duration::from_secs(1);

pub(crate) fn spawn(agent: &Arc<Agent>, member: &Arc<Member>) {
    let (tasks, etcd_agent, etcd_member) = (&agent.tasks, Arc::clone(agent), Arc::clone(member));
    tasks.spawn_until_stop("follow etcd's leader", async move {
        follow_etcd(&etcd_agent, &etcd_member).await;
    });
    let member = Arc::clone(member);
    tasks.spawn_until_stop("follow the agents' leader", async move {
        follow_agents(&member).await;
    });
}

/// The timing of etcd or of the agents.
fn timing(member: &Member, traffic: Traffic) -> Option<Timing> {
    let spec = member.cluster.state().readable_spec()?;
    let heartbeat_ms = match traffic {
        Traffic::Etcd => spec.control_plane.etcd.heartbeat_ms().into(),
        _ => member.cluster.record.raft.heartbeat_ms,
    };
    let lease_ms = spec.vip.lease_ms().into();
    Some(Timing {
        heartbeat_ms,
        lease_ms,
    })
}

/// Sleeps until a silence of this length could become an incident.
async fn sleep_until_suspect(timing: Timing, silent_ms: u64) {
    time::pause(Duration::from_millis(
        timing.suspect_ms().saturating_sub(silent_ms),
    ))
    .await;
}

fn etcd_pid(agent: &Agent) -> Option<u32> {
    agent
        .processes
        .descriptor(ComponentName::Etcd)
        .map(|(pid, _)| pid)
}

async fn follow_etcd(agent: &Agent, member: &Member) {
    let mut views = member.views.etcd.subscribe();
    loop {
        let named = views.borrow_and_update().leader();
        let state = member.cluster.state();
        let own = member.cluster.host();
        if let Some(own) = own.filter(|own| Some(own.etcd.member_id) == named)
            && let Some(timing) = timing(member, Traffic::Etcd)
        {
            own_stall::follow(agent, member, &own, timing).await;
            continue;
        }
        let mut others = state
            .hosts
            .values()
            .filter(|it| it.id != member.cluster.record.host_id);
        let leader = others.find(|host| Some(host.etcd.member_id) == named);
        let found = leader.and_then(|leader| Some((leader, timing(member, Traffic::Etcd)?)));
        let Some((host, timing)) = found else {
            let _open = views.changed().await;
            continue;
        };
        let mut leader = EtcdLeader {
            agent,
            member,
            host,
            timing,
            pid: None,
            sockets: None,
            heard_ms: None,
        };
        // A leader that is heard again stays known, or its loss right after a stall would go unnoticed.
        loop {
            tokio::select! {
                () = leader.await_silence() => {}
                () = async { drop(views.wait_for(|view| view.leader() != named).await) } => {}
            }
            if leader.handle_incident().await != Outcome::HeardAgain {
                break;
            }
        }
    }
}

/// How an incident has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    HeardAgain,
    /// This host's member names another leader, or the same one in a later term. `seen_lost` says whether the former one was seen lost before that.
    Replaced {
        seen_lost: bool,
    },
    /// The time is up, or this host's member has restarted.
    Unknown,
}

/// Another host, which this host's etcd member names as its leader.
struct EtcdLeader<'a> {
    agent: &'a Agent,
    member: &'a Member,
    host: &'a Host,
    timing: Timing,
    /// That of this host's member. Once it has exited, its closed connections say nothing about the leader.
    pid: Option<u32>,
    sockets: Option<PeerSockets>,
    /// When data from that host last arrived, in milliseconds of CLOCK_BOOTTIME.
    heard_ms: Option<u64>,
}

impl EtcdLeader<'_> {
    /// For how long the member's connections to the leader have been silent; `None` if it has none. With `search`, a silence
    /// is confirmed on all of etcd's sockets, because it may have new connections.
    async fn silent_ms(&mut self, search: bool) -> Option<u64> {
        let (recent_ms, suspect_ms) = (self.timing.heartbeat_ms, self.timing.suspect_ms());
        let mut silent_ms = self.sockets.as_ref().and_then(|it| it.silent_ms(recent_ms));
        if search && silent_ms.is_none_or(|ms| ms >= suspect_ms) {
            let (pid, process) = self.agent.processes.descriptor(ComponentName::Etcd)?;
            self.pid = self.pid.filter(|_| self.heard_ms.is_some()).or(Some(pid));
            let found =
                PeerSockets::find(pid, process, self.host.address, |idle| idle.received_ms).await;
            silent_ms = self.sockets.insert(found).silent_ms(recent_ms);
        }
        silent_ms
    }

    /// Returns when the leader has been heard, and has then fallen silent.
    async fn await_silence(&mut self) {
        loop {
            let silent_ms = self.silent_ms(true).await;
            match silent_ms.filter(|ms| *ms < self.timing.suspect_ms()) {
                Some(silent_ms) => {
                    self.heard_ms = Some(time::boot_ms().saturating_sub(silent_ms));
                    sleep_until_suspect(self.timing, silent_ms).await;
                }
                None if self.heard_ms.is_some() => return,
                None => time::tick(IDLE_POLL).await,
            }
        }
    }

    async fn handle_incident(&mut self) -> Outcome {
        let Some(heard_ms) = self.heard_ms else {
            return Outcome::Unknown;
        };
        let election = Election::begin(self.member, Traffic::Etcd, self.host, self.timing);
        let outcome = tokio::select! {
            outcome = self.await_successor(&election, heard_ms) => outcome,
            never = election.run() => match never {},
        };
        drop(election);
        if let Outcome::Replaced { seen_lost } = outcome {
            writes::end(
                self.agent,
                self.member,
                self.host,
                self.timing,
                heard_ms,
                seen_lost,
            )
            .await;
        }
        outcome
    }

    async fn await_successor(&mut self, election: &Election<'_>, heard_ms: u64) -> Outcome {
        let mut views = self.member.views.etcd.subscribe();
        let term = |view: &EtcdView| view.status.as_ref().map(|status| status.term);
        let former_term = term(&views.borrow());
        let (mut seen_lost, mut was_disconnected) = (false, false);
        while time::boot_ms() < heard_ms + INCIDENT_MS {
            // The silence is measured first, so that it counts only if the member had no new leader afterward.
            let silent_ms = self.silent_ms(false).await;
            views.mark_unchanged();
            self.member.wakeups.etcd.notify_one();
            if views.changed().await.is_err() || etcd_pid(self.agent) != self.pid {
                return Outcome::Unknown;
            }
            let named = views.borrow().leader();
            // A member that has restarted can be its own successor, and has lost the same writes.
            let is_new_term = former_term.is_some() && term(&views.borrow()) > former_term;
            if named.is_some_and(|id| id != self.host.etcd.member_id || is_new_term) {
                return Outcome::Replaced { seen_lost };
            }
            // A member that has restarted sends data again, but no longer leads.
            was_disconnected |= silent_ms.is_none();
            seen_lost |= silent_ms.is_none_or(|ms| ms >= self.timing.lost_ms());
            let silent_ms = self.silent_ms(false).await;
            let recent_ms = silent_ms.filter(|ms| *ms < self.timing.suspect_ms());
            if let Some(ms) = recent_ms.filter(|_| named.is_some() && !was_disconnected) {
                self.heard_ms = Some(time::boot_ms().saturating_sub(ms));
                return Outcome::HeardAgain;
            }
            election.note_silence(silent_ms.unwrap_or_default());
            time::pause(INCIDENT_POLL).await;
        }
        Outcome::Unknown
    }
}

async fn follow_agents(member: &Member) {
    let (cluster, mut etcd_incidents) = (
        &member.cluster,
        member.incidents.of(Traffic::Etcd).subscribe(),
    );
    let mut status = cluster.raft.status();
    let silent_ms = || {
        let silence = cluster.raft.leader_silence().unwrap_or(Duration::MAX);
        u64::try_from(silence.as_millis()).unwrap_or(u64::MAX)
    };
    loop {
        let state = cluster.state();
        let leader = cluster
            .other_leader()
            .and_then(|peer| state.host_by_id(peer.id));
        let found = leader.and_then(|leader| Some((leader, timing(member, Traffic::Agents)?)));
        let Some((leader, own)) = found.filter(|(_, own)| silent_ms() < own.suspect_ms()) else {
            time::tick(IDLE_POLL).await;
            continue;
        };
        let await_silence = async {
            while silent_ms() < own.suspect_ms() {
                sleep_until_suspect(own, silent_ms()).await;
            }
        };
        // etcd's heartbeats are more frequent, so they show the loss of a host with both roles sooner.
        let await_etcd = async {
            let is_about_leader =
                |open: &Option<(u64, _)>| open.as_ref().is_some_and(|(id, _)| *id == leader.id);
            drop(etcd_incidents.wait_for(is_about_leader).await);
        };
        let await_other = async {
            drop(
                status
                    .wait_for(|it| it.leader.as_ref().is_none_or(|peer| peer.id != leader.id))
                    .await,
            );
        };
        let leads_etcd = tokio::select! {
            () = await_silence => member.views.etcd.borrow().leader() == Some(leader.etcd.member_id),
            () = await_etcd => true,
            () = await_other => { time::pause(INCIDENT_POLL).await; continue; }
        };
        let timing = timing(member, Traffic::Etcd)
            .filter(|_| leads_etcd)
            .unwrap_or(own);
        let (election, began_ms) = (
            Election::begin(member, Traffic::Agents, leader, timing),
            time::boot_ms(),
        );
        let await_heartbeat = async {
            loop {
                time::pause(INCIDENT_POLL).await;
                let waited_ms = time::boot_ms() - began_ms;
                if silent_ms() < waited_ms || waited_ms > INCIDENT_MS {
                    return;
                }
                election.note_silence(silent_ms());
            }
        };
        tokio::select! {
            () = await_heartbeat => {}
            never = election.run() => match never {},
        }
    }
}
