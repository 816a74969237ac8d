//! Closes this host's connections that can get no answer any more, and that no reset from another host can reach.
//!
//! Another program's socket is closed only under the rules in docs/internals/client-failover.md#a-hosts-own-connections.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use khactl_agent_state::agent::Agent;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_host::process::open_sockets;
use khactl_model::automation::kind;
use khactl_model::component::ComponentName;
use khactl_overlay::host_sockets::close_leading_to;

const ROUND: Duration = Duration::from_millis(200);
/// The time that the controller manager and kube-proxy get to take a withdrawn Pod out of its Services.
const WITHDRAWAL_MS: u64 = 30_000;

pub async fn run(agent: Arc<Agent>, member: Arc<Member>) {
    tokio::join!(from_the_vip(&member), to_withdrawn_pods(&agent, &member));
}

/// An API server keeps its connections to webhooks and aggregated APIs. After the first round, only a new connection can lead to
/// a withdrawn Pod.
async fn to_withdrawn_pods(agent: &Agent, member: &Member) {
    let (withdrawn, own) = (&member.incidents.withdrawn, &member.cluster.record);
    let (mut changes, mut is_swept) = (withdrawn.subscribe(), false);
    loop {
        let is_new = tokio::time::timeout(ROUND, changes.changed()).await.is_ok();
        let (state, health) = (member.cluster.state(), member.health.current());
        let probes = health
            .observation(own.host_id)
            .and_then(|seen| seen.nodes.as_ref());
        let (mut nodes, mut servers) = (Vec::new(), BTreeSet::<SocketAddr>::new());
        withdrawn.send_if_modified(|all| {
            all.retain(|_, (at_ms, _)| time::boot_ms() < *at_ms + WITHDRAWAL_MS);
            for (name, (_, endpoints)) in all.iter() {
                // A node that this member reaches has returned, or was lost only for the others.
                let found = probes.zip(state.nodes.records.get(name));
                if found.is_some_and(|(probes, node)| !probes.reaches(node.address)) {
                    nodes.push(name.clone());
                    servers.extend(endpoints);
                }
            }
            false
        });
        is_swept &= !is_new;
        if withdrawn.borrow().is_empty() {
            let _open = changes.changed().await;
            changes.mark_changed();
            continue;
        }
        let evidence = format!("the leader has withdrawn the Pods of {}", nodes.join(", "));
        let server = agent.processes.descriptor(ComponentName::KubeApiserver);
        let Some((pid, _)) = server.filter(|_| !servers.is_empty()) else {
            continue;
        };
        let Some(permit) =
            member.permit(kind::CloseWithdrawnConnections, &own.host_name, &evidence)
        else {
            continue;
        };
        let only_opening = std::mem::replace(&mut is_swept, true);
        let held = permit.clone();
        let closed = tokio::task::spawn_blocking(move || {
            let inodes = || {
                let sockets = open_sockets(format!("/proc/{pid}").as_ref());
                sockets.into_iter().map(|(inode, _)| inode).collect()
            };
            close_leading_to(&servers, only_opening, inodes, &held)
        });
        match closed.await {
            Ok(Ok(closed @ 1..)) if !only_opening => {
                let message = format!(
                    "{} closed {closed} connections from its API server to withdrawn Pods",
                    own.host_name
                );
                member.acted(permit, &own.host_name, message);
            }
            Ok(Err(error)) if !only_opening => {
                tracing::warn!(%error, "cannot close the API server's connections to withdrawn Pods");
            }
            _ => {}
        }
    }
}

/// A client on the holder connects from the VIP to the VIP. Once another host holds the VIP, the balancer has closed its end, but its
/// reset may not have arrived. Until then the connections stay open, because they work again if the VIP returns.
async fn from_the_vip(member: &Member) {
    let mut views = member.views.vip.subscribe();
    // The VIP may have moved while khad was down.
    let mut may_have_connections = true;
    while views.changed().await.is_ok() {
        let fact = views
            .borrow()
            .fact
            .as_ref()
            .map(|it| (it.holding, it.holder));
        match fact {
            Some((true, _)) => may_have_connections = true,
            Some((false, Some(holder))) if may_have_connections => {
                may_have_connections = !close_all(member, holder).await;
            }
            _ => {}
        }
    }
}

/// Returns false if it is too early, because this host still has one of the addresses.
async fn close_all(member: &Member, holder_id: u64) -> bool {
    let (state, own) = (member.cluster.state(), &member.cluster.record);
    let holder = state
        .host_by_id(holder_id)
        .filter(|it| it.id != own.host_id);
    let (Some(holder), Some(spec)) = (holder, state.readable_spec()) else {
        return false;
    };
    let evidence = format!("{} holds the VIP", holder.name);
    let ports = [&spec.vip.service_ports[..], &[spec.balancer.port]].concat();
    for vip in &spec.vip.addresses {
        let vip = vip.address();
        let Some(permit) = member.permit(kind::CloseVipConnections, &own.host_name, &evidence)
        else {
            return false;
        };
        match khactl_host::network::close_orphans_of(vip, ports.clone(), &permit).await {
            Ok(None) => return false,
            Ok(Some(0)) => {}
            Ok(Some(closed)) => {
                let message = format!("{} closed {closed} connections from {vip}", own.host_name);
                member.acted(permit, &own.host_name, message);
            }
            Err(error) => {
                tracing::warn!(%vip, %error, "cannot close this host's connections from the VIP; their programs wait for their own timeouts");
            }
        }
    }
    true
}
