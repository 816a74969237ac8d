//! Checks that every host could hold the new VIPs before any host releases the current ones.

use std::time::Duration;

use futures::future::join_all;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::time;
use khactl_errors::codes;
use khactl_model::spec::{HostFactsForSpec, ValidSpec};
use khactl_model::state::{ClusterState, Host};
use khactl_plan::spec::addresses::{vip_faults, vips_only_in};
use khactl_proto::v1;

use super::{address_conflict, interface_facts};

const HOST_TIMEOUT: Duration = Duration::from_secs(5);

/// Refuses VIPs that are in use, or that a host cannot hold.
///
/// Every host that can hold the VIP has to answer. A khavip without its khad would keep the lease for the previous address.
///
/// # Errors
/// Every such host and address.
pub async fn check(
    context: &str,
    cluster: &Cluster,
    state: &ClusterState,
    present: &ValidSpec,
    next: &ValidSpec,
) -> Result<(), AgentError> {
    if present.vip.addresses == next.vip.addresses && present.vip.mode == next.vip.mode {
        return Ok(());
    }
    let holders = state.control_planes();
    let answers = join_all(holders.map(async |host| {
        let faults = faults_on(cluster, host, next).await.into_iter();
        faults
            .map(|fault| format!("{}: {fault}", host.name))
            .collect::<Vec<_>>()
    }));
    let mut lines = answers.await.concat();
    for vip in vips_only_in(next, present) {
        if let Some(host) = state.hosts.values().find(|host| host.address == vip) {
            lines.push(format!("{vip} is the address of host {}", host.name));
        } else if let Some(others) = address_conflict::vip_owners(next, vip)
            .await
            .filter(|others| !others.is_empty())
        {
            lines.push(format!("{vip} is in use by {}", others.join(", ")));
        }
    }
    if lines.is_empty() {
        return Ok(());
    }
    let advice = "choose a free address, in the hosts' network unless it is routed, and start, upgrade or remove hosts that do not respond; nothing was \
     changed";
    Err(AgentError::new(
        codes::NEW_VIP_UNUSABLE,
        context,
        lines.join("\n"),
        advice,
    ))
}

async fn faults_on(cluster: &Cluster, host: &Host, next: &ValidSpec) -> Vec<String> {
    if host.id == cluster.record.host_id {
        return faults_here(cluster, next);
    }
    let spec_yaml = next.to_yaml();
    let request = time::within(HOST_TIMEOUT, v1::CheckVipsRequest { spec_yaml });
    match cluster.peer(host.agent_address()).check_vips(request).await {
        Ok(answer) => answer.into_inner().faults,
        Err(_) => vec!["its khad does not respond".to_owned()],
    }
}

/// Why this host could not hold the VIPs of `next`.
pub fn faults_here(cluster: &Cluster, next: &ValidSpec) -> Vec<String> {
    let Some(active) = cluster.state().readable_spec() else {
        return vec!["it has not received the cluster state yet".to_owned()];
    };
    let facts = HostFactsForSpec {
        interfaces: interface_facts(),
        own_address: Some(cluster.record.address),
        listeners: Vec::new(),
    };
    vip_faults(&active, next, facts)
}
