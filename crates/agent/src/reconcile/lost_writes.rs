//! Ends the writes that this host's etcd member has forwarded to a lost leader, as soon as it knows a new one
//! (`khactl_plan::failover::lost_writes`).

use khactl_host::metrics;
use khactl_host::process::peer_connections;
use khactl_model::automation::Action;
use khactl_model::component::ComponentName;
use khactl_model::state::Host;
use khactl_plan::failover::lost_writes::{Election, SETTLE_MS};
use std::net::{IpAddr, Ipv4Addr, Shutdown, TcpStream};
use std::time::Duration;
use tokio::time::timeout;

use crate::state::agent::Agent;
use crate::state::member::Member;
use crate::time;

/// How often etcd is asked for its leader while that is in doubt, and for how long. After that, etcd has failed the writes itself.
const INCIDENT_POLL: Duration = Duration::from_millis(25);
const INCIDENT_MS: u64 = 7_000;
const METRICS_TIMEOUT: Duration = Duration::from_secs(1);
/// With the profile `fast`, an election can end before khad has noticed that the host is silent.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(1);
const ETCD_CLIENT_PORT: u16 = 2379;

pub(super) async fn run(agent: &Agent, member: &Member) {
    let views = &member.views;
    let (mut etcd, mut silent) = (views.etcd.subscribe(), views.silent_hosts.subscribe());
    let (mut known, mut doubted_since_ms) = (None::<Host>, None);
    loop {
        let leader = leader(member, etcd.borrow_and_update().leader);
        if let Some(leader) = &leader
            && let Some(former) = known.replace(leader.clone())
            && former.id != leader.id
        {
            end_lost_writes(agent, member, &former, leader).await;
        }
        let is_in_doubt = known.as_ref().is_some_and(|known| {
            leader.is_none() || silent.borrow_and_update().contains(&known.id)
        });
        let now_ms = time::boot_ms();
        doubted_since_ms = is_in_doubt.then(|| doubted_since_ms.unwrap_or(now_ms));
        if doubted_since_ms.is_some_and(|since_ms| now_ms < since_ms + INCIDENT_MS) {
            time::pause(INCIDENT_POLL).await;
            member.wakeups.etcd.notify_one();
        }
        tokio::select! {
            _ = etcd.changed() => {}
            _ = silent.changed() => {}
        }
    }
}

fn leader(member: &Member, member_id: Option<u64>) -> Option<Host> {
    let state = member.cluster.state();
    let mut hosts = state.hosts.values();
    hosts
        .find(|host| Some(host.etcd.member_id) == member_id)
        .cloned()
}

async fn end_lost_writes(agent: &Agent, member: &Member, former: &Host, leader: &Host) {
    time::pause(Duration::from_millis(SETTLE_MS)).await;
    let mut silent = member.views.silent_hosts.subscribe();
    let silence = timeout(
        SILENCE_TIMEOUT,
        silent.wait_for(|hosts| hosts.contains(&former.id)),
    );
    let is_host_silent = silence.await.is_ok_and(|found| found.is_ok());
    let Some(spec) = member.cluster.state().readable_spec() else {
        return;
    };
    let scrape = timeout(METRICS_TIMEOUT, metrics::scrape(metrics::ETCD_PORT, None));
    let metrics = scrape.await.ok().and_then(Result::ok).unwrap_or_default();
    // The silence is measured last, so that the time between the two scans leaves out no connection.
    let local = Ipv4Addr::LOCALHOST.into();
    let mut to_etcd = connections(agent, ComponentName::KubeApiserver, local).await;
    let to_former = connections(agent, ComponentName::Etcd, former.address).await;
    let silent_ms = to_former
        .into_iter()
        .map(|(_, idle)| idle.received_ms)
        .min();
    let election = Election {
        is_host_silent,
        silent_ms: silent_ms.map(u64::from),
        metrics: &String::from_utf8_lossy(&metrics),
        heartbeat_ms: spec.control_plane.etcd.heartbeat_ms().into(),
    };
    let Some(within_ms) = election.lost_within_ms() else {
        return;
    };
    to_etcd.retain(|(socket, idle)| {
        let is_etcd = socket
            .peer_addr()
            .is_ok_and(|peer| peer.port() == ETCD_CLIENT_PORT);
        is_etcd && u64::from(idle.sent_ms) <= within_ms
    });
    if to_etcd.is_empty() {
        return;
    }
    let own = &member.cluster.record.host_name;
    let evidence = format!(
        "etcd's leader {} has been silent for {} ms, and writes still wait although {} leads",
        former.name,
        silent_ms.unwrap_or_default(),
        leader.name
    );
    let Some(permit) = member.permit(Action::EndLostWrites, own, &evidence) else {
        return;
    };
    let closed = to_etcd
        .into_iter()
        .filter(|(socket, _)| socket.shutdown(Shutdown::Both).is_ok())
        .count();
    let message = format!("{own} closed {closed} connections from its API server to etcd");
    tracing::warn!(evidence, "{message}");
    member.acted(permit, own, message);
}

async fn connections(
    agent: &Agent,
    component: ComponentName,
    peer: IpAddr,
) -> Vec<(TcpStream, khactl_sys::tcp::Idle)> {
    match agent.processes.descriptor(component) {
        Some((pid, process)) => peer_connections(pid, process, peer).await,
        None => Vec::new(),
    }
}
