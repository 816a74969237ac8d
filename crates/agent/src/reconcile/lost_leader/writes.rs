//! Ends the writes that this host's etcd member has forwarded to a lost leader, or has accepted as that leader, as soon as it knows a
//! new one (`khactl_plan::failover::lost_writes`).

use khactl_host::metrics;
use khactl_host::process::peer_connections;
use khactl_model::automation::Action;
use khactl_model::component::ComponentName;
use khactl_model::state::Host;
use khactl_plan::failover::early_election::Timing;
use khactl_plan::failover::lost_writes::{Election, SETTLE_MS};
use std::net::{Ipv4Addr, Shutdown};
use std::time::Duration;
use tokio::time::timeout;

use super::election::{ETCD_CLIENT_PORT, answers};
use crate::state::agent::Agent;
use crate::state::member::Member;
use crate::time;

const METRICS_TIMEOUT: Duration = Duration::from_secs(1);

/// `heard_ms` is when the member last heard from `former`, or last sent as `former`, before the election, on CLOCK_BOOTTIME.
pub(super) async fn end(
    agent: &Agent,
    member: &Member,
    former: &Host,
    timing: Timing,
    heard_ms: u64,
    seen_lost: bool,
) {
    // The election can end before this member has measured the whole silence.
    let probe = timeout(Duration::from_millis(timing.lost_ms() / 2), answers(former));
    let is_lost = async { seen_lost || probe.await != Ok(true) };
    let (was_lost, ()) = tokio::join!(is_lost, time::pause(Duration::from_millis(SETTLE_MS)));
    let Some((pid, process)) = agent
        .processes
        .descriptor(ComponentName::KubeApiserver)
        .filter(|_| was_lost)
    else {
        return;
    };
    let scrape = timeout(METRICS_TIMEOUT, metrics::scrape(metrics::ETCD_PORT, None));
    let metrics = scrape.await.ok().and_then(Result::ok).unwrap_or_default();
    let mut to_etcd = peer_connections(pid, process, Ipv4Addr::LOCALHOST.into()).await;
    let election = Election {
        was_lost,
        silent_ms: time::boot_ms() - heard_ms,
        metrics: &String::from_utf8_lossy(&metrics),
        heartbeat_ms: timing.heartbeat_ms,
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
        "etcd's leader {} fell silent {} ms ago, and writes still wait although another member leads",
        former.name, election.silent_ms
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
