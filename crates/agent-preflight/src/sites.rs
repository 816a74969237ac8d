//! Checks for hosts that share no network: whether a routed VIP is delivered, and how far a witness is.

use std::net::{IpAddr, SocketAddr};

use khactl_agent_state::agent::Agent;
use khactl_host::network::source_address;
use khactl_host::preflight::{accepts, has_bgp_session};
use khactl_model::preflight::PathFacts;
use khactl_model::spec::ValidSpec;
use khactl_model::state::Role;
use khactl_plan::preflight::{Finding, Level, paths, vip, witness};
use khactl_proto::v1::AdmitResponse;

/// On a member, this covers every witness of the cluster.
pub(super) async fn findings(
    agent: &Agent,
    spec: &ValidSpec,
    is_witness: bool,
    facts: &[PathFacts],
) -> Vec<Finding> {
    let distance = |name: &str| {
        let own = facts
            .iter()
            .filter(|path| path.from == name || path.to == name);
        witness::check(spec, name, own.filter_map(|path| path.round_trip_us).max())
    };
    let mut found = Vec::new();
    if let Some(member) = agent.member() {
        let state = member.cluster.state();
        let witnesses = state.staying().filter(|host| host.role == Role::Witness);
        found.extend(witnesses.map(|host| distance(&host.name)));
    } else if is_witness {
        found.push(distance(&agent.config.host_name));
    }
    if !is_witness {
        found.extend(delivery(spec).await);
    }
    found
}

async fn delivery(spec: &ValidSpec) -> Vec<Finding> {
    if !spec.vip.is_routed() {
        return Vec::new();
    }
    let mut found = vip::inside_subnet(&spec.vip, &super::interface_facts());
    found.extend(vip::announcement(&spec.vip, has_bgp_session().await));
    found
}

fn warning(found: &Finding) -> Option<String> {
    (found.level == Level::Warning)
        .then(|| format!("{} ({}); {}", found.finding, found.code, found.cure))
}

/// For a host that can hold the VIP. The first one has no peer that could test the route.
pub async fn delivery_warnings(spec: &ValidSpec) -> Vec<String> {
    delivery(spec).await.iter().filter_map(warning).collect()
}

/// For a host that is about to be admitted.
pub async fn join_warnings(name: &str, spec: &ValidSpec, dry_run: &AdmitResponse) -> Vec<String> {
    let facts = super::paths::to_members(name, &dry_run.members).await;
    let mut found: Vec<_> = facts.iter().filter_map(paths::full_size).collect();
    if dry_run.witness {
        let longest = facts.iter().filter_map(|path| path.round_trip_us).max();
        found.push(witness::check(spec, name, longest));
    } else {
        found.extend(delivery(spec).await);
    }
    found.iter().filter_map(warning).collect()
}

/// The VIPs to which the host at `own` cannot connect. It needs no route in the other IP family.
pub async fn unreachable_vips(spec: &ValidSpec, own: IpAddr) -> Vec<SocketAddr> {
    let mut failed = Vec::new();
    for vip in &spec.vip.addresses {
        let address = SocketAddr::new(vip.address(), spec.balancer.port);
        let expected = address.is_ipv4() == own.is_ipv4() || source_address(address.ip()).is_some();
        if expected && !accepts(address).await {
            failed.push(address);
        }
    }
    failed
}
