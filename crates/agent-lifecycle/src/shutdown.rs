//! Stops this host's components at host shutdown, each before its dependencies.
//!
//! ```text
//! drained ──▶ scheduler, controller-manager ──▶ API server ──▶ etcd ──▶ khavip
//! ```
//!
//! First the load balancers stop sending new connections to the API server. The controllers' Leases are released while the API is still
//! available. The API server needs etcd to deregister itself and finish its requests. khavip stops last, because local components reach
//! the API through it and it counts towards the VIP lease's quorum. `khavip hand-over` has already moved the VIP.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use khactl_agent_state::agent::Agent;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::{AgentError, host_error};
use khactl_agent_state::etcd_move;
use khactl_agent_state::member::Member;
use khactl_agent_state::time::pause;
use khactl_agent_vip::transfer;
use khactl_host::process::Processes;
use khactl_model::component::ComponentName;
use khactl_model::facts::VipFact;
use khactl_model::state::Host;

/// How long to wait for the load balancers. Hosts get updates from the leader once a second, and an unreachable one must not delay the
/// shutdown for long.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The groups that stop together, with their grace periods. The total is below `TimeoutStopSec` of `khactl-shutdown.service`.
const STOP_ORDER: [(&[ComponentName], Duration); 4] = [
    (
        &[
            ComponentName::KubeScheduler,
            ComponentName::KubeControllerManager,
        ],
        Duration::from_secs(5),
    ),
    // The API server accepts requests for another 1.5 s (`--shutdown-delay-duration`), then finishes those in flight.
    (&[ComponentName::KubeApiserver], Duration::from_secs(20)),
    // An etcd leader transfers its leadership first.
    (&[ComponentName::Etcd], Duration::from_secs(10)),
    // It drains for 2 s.
    (&[ComponentName::Khavip], Duration::from_secs(5)),
];

/// Drains this host's API server, then stops all components.
///
/// # Errors
/// Those of [`stop_components`].
pub async fn shut_down(agent: &Agent) -> Result<(), AgentError> {
    let serves = agent
        .processes
        .facts()
        .get(&ComponentName::KubeApiserver)
        .is_some_and(|process| process.running);
    if let Some(member) = agent.member().filter(|_| serves) {
        agent.shutting_down.store(true, Ordering::Relaxed);
        member.wakeups.host.notify_one();
        let drained = tokio::time::timeout(DRAIN_TIMEOUT, drain(&member.cluster))
            .await
            .is_ok();
        tracing::info!(
            drained,
            "this host's API server receives no new connections"
        );
    }
    stop_components(&agent.processes, agent.member().as_deref()).await
}

/// Waits until every load balancer drains this host's API server. The host loop reports the shutdown to the leader.
async fn drain(cluster: &Cluster) {
    loop {
        let hosts: Vec<Host> = cluster.state().hosts.values().cloned().collect();
        let views = transfer::views(cluster, &hosts).await;
        if is_drained(&views, &cluster.record.host_name) {
            return;
        }
        pause(POLL_INTERVAL).await;
    }
}

/// Ignores unreachable khavip instances, which could not receive the update anyway.
fn is_drained(views: &BTreeMap<u64, VipFact>, host: &str) -> bool {
    let drains = |view: &VipFact| view.draining.iter().any(|drained| drained == host);
    views.values().all(drains)
}

/// Stops all components, kills those that exceed their grace period, and prevents further starts.
///
/// # Errors
/// A component could not be killed. The others are still stopped.
pub async fn stop_components(
    processes: &Processes,
    member: Option<&Member>,
) -> Result<(), AgentError> {
    processes.close();
    let mut outcome = Ok(());
    for (names, grace) in STOP_ORDER {
        if let Some(member) = member.filter(|_| names.contains(&ComponentName::Etcd)) {
            etcd_move::before_stop(member).await;
        }
        let stops = names
            .iter()
            .copied()
            .map(|name| processes.stop(name, grace));
        for stopped in join_all(stops).await {
            if let Err(error) = stopped {
                let error = host_error("stop this host's components", &error);
                tracing::warn!(code = error.code, "{error}");
                outcome = Err(error);
            }
        }
    }
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_drained_when_every_reachable_khavip_reports_it() {
        let view = |draining: &[&str]| VipFact {
            draining: draining.iter().map(|&host| host.to_owned()).collect(),
            ..VipFact::default()
        };
        let mut views = BTreeMap::from([(1, view(&["cp2"])), (2, view(&[]))]);
        assert!(!is_drained(&views, "cp2"));
        views.insert(2, view(&["cp1", "cp2"]));
        assert!(is_drained(&views, "cp2") && !is_drained(&views, "cp1"));
        assert!(is_drained(&BTreeMap::new(), "cp2"), "nobody balances");
    }

    #[test]
    fn all_components_stop_within_the_unit_timeout() {
        let mut named: Vec<_> = STOP_ORDER
            .iter()
            .flat_map(|(names, _)| names.to_vec())
            .collect();
        named.sort_unstable();
        let mut all = ComponentName::ALL.to_vec();
        all.sort_unstable();
        assert_eq!(named, all);
        let unit = include_str!("../../../packaging/units/khactl-shutdown.service");
        let limit = unit
            .lines()
            .find_map(|line| line.strip_prefix("TimeoutStopSec="))
            .and_then(|seconds| seconds.parse().ok())
            .map(Duration::from_secs)
            .unwrap();
        let graces: Duration = STOP_ORDER.iter().map(|(_, grace)| *grace).sum();
        // `khavip hand-over` takes 7 s at the most.
        let handovers = Duration::from_secs(7) + etcd_move::BEFORE_STOP_MAX;
        assert!(graces + DRAIN_TIMEOUT + handovers < limit);
    }
}
