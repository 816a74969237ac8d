//! Moves this host to a new address. khad starts on it, and then:
//!
//! ```text
//! stop the components ─ announce until the leader records it ─ start the components ─ update etcd's peer URL ─ save member.json
//! ```
//!
//! Every step can be repeated, and `member.json` is saved last, so a khad that crashes starts over.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use khactl_agent_pki::issue::{missing_from_state, spec_of};
use khactl_agent_state::agent::Agent;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::config::Config;
use khactl_agent_state::error::{AgentError, host_error, problem};
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_agent_state::{etcd_client, features};
use khactl_errors::codes;
use khactl_host::network;
use khactl_model::AGENT_PORT;
use khactl_model::command::Command;
use khactl_model::component::ComponentName;
use khactl_model::spec::AddressPrefix;
use khactl_model::state::{EtcdStage, Host};
use khactl_plan::maintenance::responders::previous_addresses;
use khactl_plan::spec::addresses::{move_fault, next_address};
use khactl_plan::spec::features::requirement;
use khactl_proto::v1;

const CONTEXT: &str = "change a host's address";
const RETRY: Duration = Duration::from_millis(500);
/// For a call that only shows whether an agent is there.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// For two such calls and a log entry.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(5);
/// The components are bound to an address that is gone, so they have no requests to finish.
const STOP_GRACE: Duration = Duration::from_secs(2);

/// The new address of this host, if it has one. `configured` is `advertiseAddress`.
pub fn changed(recorded: IpAddr, configured: Option<IpAddr>) -> Option<IpAddr> {
    let interfaces = network::interfaces().unwrap_or_default();
    let addresses = interfaces.iter().flat_map(|interface| &interface.addresses);
    let assigned: Vec<AddressPrefix> = addresses
        .filter_map(|(address, prefix)| AddressPrefix::new(*address, *prefix).ok())
        .collect();
    let next = next_address(recorded, configured, network::default_address(), &assigned);
    if let Some(ignored) = configured.filter(|address| *address != recorded && next.is_none()) {
        tracing::warn!(%recorded, configured = %ignored, "this host changes its address only when it has the configured address and no longer has the recorded one");
    }
    next
}

/// Completes a move if khad started on a new address, or if an interrupted move has left another address in the cluster state.
pub fn spawn(agent: &Arc<Agent>, member: &Arc<Member>, started_on_new: bool) {
    let is_recorded_elsewhere = member
        .cluster
        .host()
        .is_some_and(|host| host.address != member.cluster.record.address);
    if !started_on_new && !is_recorded_elsewhere {
        return;
    }
    let waiting = AgentError::new(
        codes::NEW_ADDRESS_NOT_RECORDED,
        CONTEXT,
        "the components are stopping",
        "wait",
    );
    report(member, Some(&waiting));
    let (tasks, agent, member) = (&agent.tasks, Arc::clone(agent), Arc::clone(member));
    tasks.spawn_until_stop("change the address", async move {
        complete(&agent, &member).await;
    });
}

async fn complete(agent: &Agent, member: &Member) {
    tracing::info!(address = %member.cluster.record.address, "this host is moving to a new address");
    while let Err(error) = record(agent, &member.cluster).await {
        if member.membership.removed().is_some() {
            return;
        }
        report(member, Some(&error));
        time::pause(RETRY).await;
    }
    report(member, None);
    let mut logged = None;
    while let Err(error) = finish(agent, &member.cluster).await {
        if member.membership.removed().is_some() {
            return;
        }
        if logged.replace(error.cause.clone()).as_ref() != Some(&error.cause) {
            tracing::info!(refused = %error, "the address change is waiting for etcd");
        }
        time::pause(RETRY).await;
    }
    tracing::info!(address = %member.cluster.record.address, "this host has moved to its new address");
}

/// Sets or clears the pending-move problem. The host loop starts no component while it is set.
fn report(member: &Member, error: Option<&AgentError>) {
    let pending = error.map(|error| {
        let mut pending = problem(&member.cluster.record.host_name, error);
        pending.text = format!(
            "the new address {} is not recorded yet: {}",
            member.cluster.record.address, error.cause
        );
        pending
    });
    if member.views.moving.send_replace(pending.clone()) != pending
        && let Some(pending) = pending
    {
        tracing::warn!(
            code = pending.code,
            advice = pending.advice,
            "{}",
            pending.text
        );
    }
    member.wakeups.host.notify_one();
}

async fn record(agent: &Agent, cluster: &Cluster) -> Result<(), AgentError> {
    // The API server first, because it is slow to exit without etcd.
    for name in [ComponentName::KubeApiserver, ComponentName::Etcd] {
        let stopped = agent.processes.stop(name, STOP_GRACE).await;
        stopped.map_err(|error| host_error(CONTEXT, &error))?;
    }
    let address = cluster.record.address;
    let is_recorded = || cluster.host().is_some_and(|host| host.address == address);
    if is_recorded() {
        return Ok(());
    }
    // A leader that has handed over sends nothing, and cannot hear from its successor at the old address. It remains the leader in
    // its own Raft state, so only a quorum's recent answer counts.
    if cluster.raft_view().leading {
        return accept(cluster, &cluster.record.host_name, address).await;
    }
    // The leader cannot reach this host yet, so this host does not know who leads.
    let state = cluster.state();
    let others = state.hosts_except(cluster.record.host_id);
    let answers = join_all(others.map(async |host| {
        let address = address.to_string();
        let request = time::within(ANNOUNCE_TIMEOUT, v1::AnnounceAddressRequest { address });
        let answer = cluster
            .peer(host.agent_address())
            .announce_address(request)
            .await;
        answer.err().as_ref().and_then(khactl_net::refusal)
    }));
    let refusal = answers.await.into_iter().flatten().next();
    match refusal {
        _ if is_recorded() => Ok(()),
        Some(refusal) => Err(AgentError::from_refusal(refusal)),
        None => Err(AgentError::new(
            codes::NEW_ADDRESS_NOT_RECORDED,
            CONTEXT,
            "no leader has confirmed it",
            format!(
                "{}. A new address is recorded only while a majority of the hosts has kept its \
                 addresses. If the other hosts are permanently lost, run `khactl recover` on this \
                 host",
                previous_addresses(&state)
            ),
        )),
    }
}

async fn finish(agent: &Agent, cluster: &Cluster) -> Result<(), AgentError> {
    if let Some(host) = cluster
        .host()
        .filter(|host| host.etcd.stage != EtcdStage::Absent)
    {
        update_peer_url(&cluster.config, &host).await?;
    }
    agent.store.save_member_record(&cluster.record).await
}

async fn update_peer_url(config: &Config, host: &Host) -> Result<(), AgentError> {
    // This host's own member, because a recovery may still be replacing the data that the others had.
    let etcd = etcd_client::connect(config, &[host.etcd_client_url()], CONTEXT)?;
    let failed = |error| host_error(CONTEXT, &error);
    let members = etcd.member_list(true).await.map_err(failed)?;
    let url = host.etcd_peer_url();
    match members.iter().find(|member| member.name == host.name) {
        Some(member) if !member.peer_urls.contains(&url) => {
            etcd.member_update(member.id, &url).await.map_err(failed)
        }
        _ => Ok(()),
    }
}

/// Validates a host's announcement. The leader records it; any other host only starts to use the address for Raft.
///
/// # Errors
/// The address is unusable, the host cannot be reached there, or it still answers at its previous address.
pub async fn accept(cluster: &Cluster, host_name: &str, address: IpAddr) -> Result<(), AgentError> {
    let state = cluster.state();
    let spec = spec_of(&state)?;
    let host = state
        .hosts
        .get(host_name)
        .ok_or_else(|| missing_from_state("host"))?;
    if host.address == address {
        return Ok(());
    }
    let command = Command::MoveHost {
        host_id: host.id,
        address,
    };
    features::require(cluster, CONTEXT, requirement(&command)).await?;
    let to_error = |cause: String, advice: &str| {
        Err(AgentError::new(
            codes::ADDRESS_CHANGE_REFUSED,
            CONTEXT,
            cause,
            advice,
        ))
    };
    if let Some(fault) = move_fault(&state, &spec, host, address) {
        return to_error(
            fault,
            &format!(
                "give the host its previous address {} or an unused one, set advertiseAddress in /etc/khactl/khad.yaml, and restart khad",
                host.address
            ),
        );
    }
    if host.id != cluster.record.host_id {
        let (old, new) = (host.agent_address(), SocketAddr::new(address, AGENT_PORT));
        let answers = async |at| {
            let request = time::within(PROBE_TIMEOUT, v1::VipViewRequest {});
            cluster.peer(at).vip_view(request).await.is_ok()
        };
        match tokio::join!(answers(old), answers(new)) {
            (true, _) => {
                let cause = format!("{host_name} still responds at {old}");
                return to_error(
                    cause,
                    "if this machine is a copy of that host, run `khactl reset --force` on the copy",
                );
            }
            (_, false) => {
                let cause = format!(
                    "{} cannot reach {host_name} at {new}",
                    cluster.record.host_name
                );
                return to_error(cause, "check the routes and firewalls for the new address");
            }
            _ => cluster.announced.insert(host.id, new),
        }
    }
    if cluster.raft.is_leader() {
        cluster
            .propose_here(&format!("host:{host_name}"), command)
            .await?;
    }
    Ok(())
}
