//! Compares the cluster's ranges with the host's networks, routes and name servers. These functions block briefly.

use std::io;
use std::net::IpAddr;

use khactl_errors::codes;
use khactl_model::spec::AddressPrefix;
use khactl_model::status::Problem;

use crate::layout::{BRIDGE, VXLAN, routed_ranges};
use crate::netlink::{Netlink, Route};

/// A message names at most this many routes.
const NAMED_MAX: usize = 8;
/// The second has the upstream servers if the first names the stub of systemd-resolved.
const RESOLVER_FILES: [&str; 2] = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];

/// The routes that are in the way of the built-in network.
pub fn with_pod_network(pod_cidrs: &[AddressPrefix]) -> io::Result<Vec<Problem>> {
    with_pod_ranges(routed_ranges(pod_cidrs))
}

/// The routes that are in the way of a pod network that uses these ranges.
pub fn with_pod_ranges(
    ranges: impl IntoIterator<Item = AddressPrefix>,
) -> io::Result<Vec<Problem>> {
    let mut problems = Vec::new();
    for range in ranges {
        problems.extend(routes(|route| is_conflict(route, range))?.map(|found| {
            let text = format!("the host's {found} {range}, which the pod network uses");
            Problem::new(codes::OVERLAY_RANGE_OVERLAPS, text).about(range)
        }));
    }
    Ok(problems)
}

/// The networks in the Service range, and the name servers in either range.
pub fn with_cluster(
    pod_cidrs: &[AddressPrefix],
    service_cidrs: &[AddressPrefix],
) -> io::Result<Vec<Problem>> {
    let mut problems = Vec::new();
    for range in service_cidrs {
        // Operators and network plug-ins make Services reachable with a route to the range itself, or to single addresses.
        let is_for_services = |to: AddressPrefix| {
            to == *range || to.prefix() == if to.address().is_ipv4() { 32 } else { 128 }
        };
        let found =
            routes(|route| !is_for_services(route.destination) && is_conflict(route, *range))?;
        problems.extend(found.map(|found| {
            let text = format!("the host's {found} the Service range {range}");
            Problem::new(codes::SERVICE_RANGE_OVERLAPS, text).about(range)
        }));
    }
    let servers = name_servers();
    for (whose, ranges) in [("pod", pod_cidrs), ("service", service_cidrs)] {
        for range in ranges {
            problems.extend(
                servers
                    .iter()
                    .filter(|server| range.contains(**server))
                    .map(|server| {
                        let text = format!(
                            "the host's name server {server} is in the {whose} range {range}"
                        );
                        Problem::new(codes::NAME_SERVER_IN_CLUSTER_RANGE, text)
                            .about(server)
                            .with_advice(format!(
                                "for a new cluster, choose another spec.network.{whose}Cidr, or \
                                 pass --{whose}-cidr to `khactl init --vip`; otherwise use another \
                                 name server"
                            ))
                    }),
            );
        }
    }
    Ok(problems)
}

/// Whether these problems of [`with_cluster`] leave the host without any name server.
pub fn hide_every_name_server(problems: &[Problem]) -> bool {
    let is_hidden = |server: &IpAddr| {
        problems
            .iter()
            .any(|found| found.subject == server.to_string())
    };
    let servers = name_servers();
    !servers.is_empty() && servers.iter().all(is_hidden)
}

/// The addresses in the text of a resolv.conf.
pub fn listed_name_servers(text: &str) -> impl Iterator<Item = IpAddr> {
    text.lines().filter_map(|line| {
        line.strip_prefix("nameserver")?
            .split_whitespace()
            .next()?
            .parse()
            .ok()
    })
}

fn name_servers() -> Vec<IpAddr> {
    let text = RESOLVER_FILES
        .map(|path| std::fs::read_to_string(path).unwrap_or_default())
        .join("\n");
    let mut servers: Vec<IpAddr> = listed_name_servers(&text)
        .filter(|server| !server.is_loopback())
        .collect();
    servers.sort_unstable();
    servers.dedup();
    servers
}

/// Describes the selected routes, except those of khactl's own devices, as the subject and the verb of a sentence.
fn routes(select: impl Fn(&Route) -> bool) -> io::Result<Option<String>> {
    let mut netlink = Netlink::open()?;
    let links = netlink.links()?;
    let device = |route: &Route| {
        links
            .iter()
            .find(|link| link.index == route.index)
            .map(|link| link.name.as_str())
    };
    let found =
        netlink.routes(|route| select(route) && !matches!(device(route), Some(VXLAN | BRIDGE)))?;
    let describe = |route: &Route| match device(route) {
        Some(name) => format!("{} on {name}", route.destination),
        None => route.destination.to_string(),
    };
    let mut named: Vec<String> = found.iter().take(NAMED_MAX).map(describe).collect();
    named.extend((found.len() > NAMED_MAX).then(|| format!("{} others", found.len() - NAMED_MAX)));
    Ok(match named.as_slice() {
        [] => None,
        [only] => Some(format!("route to {only} overlaps")),
        [first @ .., last] => Some(format!("routes to {} and {last} overlap", first.join(", "))),
    })
}

/// A wider route through a router is a summary, like the default route, and does not show that the range is in use. Nor do the
/// halves of the address space that VPN clients route to their device.
fn is_conflict(route: &Route, range: AddressPrefix) -> bool {
    let prefix = route.destination.prefix();
    let attached = route.gateway.is_none() && route.index != 0 && prefix >= 8;
    route.destination.overlaps(range) && (prefix >= range.prefix() || attached)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attached_networks_and_specific_routes_conflict_but_summaries_do_not() {
        for (destination, gateway, expected) in [
            ("10.244.3.0/24", "10.0.0.1", true),
            ("10.244.0.0/16", "10.0.0.1", true),
            ("10.0.0.0/8", "", true),
            ("10.0.0.0/8", "10.0.0.1", false),
            ("0.0.0.0/1", "", false),
            ("10.245.0.0/24", "", false),
        ] {
            let route = Route {
                destination: destination.parse().unwrap(),
                gateway: gateway.parse().ok(),
                index: 2,
            };
            assert_eq!(
                is_conflict(&route, "10.244.0.0/16".parse().unwrap()),
                expected,
                "{route:?}"
            );
        }
    }
}
