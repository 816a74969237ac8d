//! Selects the nodes to which khavip forwards a Service's connections.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::{IpAddr, SocketAddr};

use khactl_model::spec::{AddressPrefix, unusable_vip_address};

use super::{Assignment, EndpointSlice, Node, Service};

/// The most nodes with a ready endpoint. Every member checks each of them.
const PREFERRED_MAX: usize = 32;
/// The most other nodes. They take over if the Pods move while this host cannot read the API.
const OTHERS_MAX: usize = 4;

/// One port at the VIP, as khavip serves it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Forward {
    pub port: u16,
    /// `NAMESPACE/NAME`
    pub service: String,
    /// Nodes with a ready endpoint.
    pub preferred: Vec<Backend>,
    pub others: Vec<Backend>,
    /// `healthCheckNodePort`; 0 unless `externalTrafficPolicy` is `Local`.
    pub health_port: u16,
    pub proxy_protocol: bool,
    /// `sessionAffinity` is `ClientIP`.
    pub source_hash: bool,
    /// Empty if every client is allowed.
    pub source_ranges: Vec<AddressPrefix>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backend {
    pub node: String,
    /// With the Service's node port.
    pub address: SocketAddr,
}

/// What the khavip of the host with the address `own` serves.
pub fn forwards(
    assignment: &Assignment<'_>,
    nodes: &[&Node],
    slices: &[&EndpointSlice],
    own: IpAddr,
) -> Vec<Forward> {
    let claims = assignment.owners.values();
    claims
        .map(|claim| {
            let service = claim.service;
            let of_service = slices.iter().filter(|slice| slice.is_of(service));
            let with_endpoint: BTreeSet<&str> =
                of_service.flat_map(|slice| slice.ready_nodes()).collect();
            let (mut preferred, mut others) = (Vec::new(), Vec::new());
            let (ipv4, mut seen) = (uses_ipv4(service, own), BTreeSet::new());
            for node in ranked(service, nodes) {
                let (list, max) = if with_endpoint.contains(node.name()) {
                    (&mut preferred, PREFERRED_MAX)
                } else {
                    (&mut others, OTHERS_MAX)
                };
                if list.len() < max
                    && let Some(address) = address_of(node, ipv4, &assignment.vips)
                    && seen.insert(address)
                {
                    list.push(Backend {
                        node: node.name().to_owned(),
                        address: SocketAddr::new(address, claim.port.node_port),
                    });
                }
            }
            Forward {
                port: claim.port.port,
                service: service.key(),
                preferred,
                others,
                health_port: service.spec.health_check_node_port,
                proxy_protocol: claim.options.proxy_protocol,
                source_hash: service.spec.session_affinity == "ClientIP",
                source_ranges: claim.options.source_ranges.clone(),
            }
        })
        .collect()
}

/// Ready nodes first. The others stay candidates, because an outage of the API can make every Node unready. Within each group, the
/// order is arbitrary but stable, so that a new node replaces at most one backend.
fn ranked<'n>(service: &Service, nodes: &[&'n Node]) -> Vec<&'n Node> {
    let mut ranked = nodes.to_vec();
    ranked.retain(|node| node.metadata.labels.excluded.is_none());
    ranked.sort_by_cached_key(|node| {
        let mut hasher = DefaultHasher::new();
        (&service.metadata.uid, node.name()).hash(&mut hasher);
        (!node.status.ready, hasher.finish())
    });
    ranked
}

/// A node port exists only in the Service's IP families. Of those, this host is sure to have its own.
fn uses_ipv4(service: &Service, own: IpAddr) -> bool {
    match service.spec.ip_families.as_slice() {
        [only] => only == "IPv4",
        _ => own.is_ipv4(),
    }
}

/// The kubelet reports these addresses, so one that would lead back to this host is ignored.
fn address_of(node: &Node, ipv4: bool, vips: &[IpAddr]) -> Option<IpAddr> {
    ["InternalIP", "ExternalIP"].into_iter().find_map(|kind| {
        let entries = node.status.addresses.iter();
        entries
            .filter(|entry| entry.r#type == kind)
            .filter_map(|entry| entry.address.parse::<IpAddr>().ok())
            .find(|address| {
                address.is_ipv4() == ipv4
                    && !vips.contains(address)
                    && unusable_vip_address(*address).is_none()
            })
    })
}
