//! Checks that the VIP is not already in use. This applies only before a cluster exists.

use futures::future::join_all;
use khactl_agent_state::agent::Agent;
use khactl_host::network;
use khactl_model::spec::ValidSpec;
use khactl_plan::preflight::vip::check as check_facts;
use khactl_proto::v1::Finding;

use super::{address_conflict, to_proto};

/// Skipped on a joining host, whose cluster holds the VIP. If this host has the address itself, the spec check reports that.
pub(super) async fn findings(agent: &Agent, spec: Option<&ValidSpec>, joins: bool) -> Vec<Finding> {
    let Some(spec) = spec.filter(|_| !joins && agent.member().is_none()) else {
        return Vec::new();
    };
    let interfaces = network::interfaces().unwrap_or_default();
    let probes = spec
        .vip
        .addresses
        .iter()
        .map(|vip| vip.address())
        .filter(|vip| network::interface_of(&interfaces, *vip).is_none())
        .map(async |vip| Some((vip, address_conflict::vip_owners(spec, vip).await?)));
    let owners: Vec<_> = join_all(probes).await.into_iter().flatten().collect();
    let mode = spec.control_plane.mode;
    check_facts(&owners, mode)
        .into_iter()
        .map(to_proto)
        .collect()
}
