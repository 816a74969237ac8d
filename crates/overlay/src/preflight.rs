//! Finds what is in the way of the built-in network.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use khactl_errors::codes;
use khactl_model::spec::AddressPrefix;
use khactl_model::status::Problem;

use crate::layout::{BRIDGE, VXLAN, routed_ranges};
use crate::netlink::{Netlink, Route};
use crate::{Options, problem, tools};

/// Reports overlapping routes of the host, a taken VXLAN port and missing tools. It ignores its own devices, and changes nothing.
pub async fn preflight(options: &Options, pod_cidrs: &[AddressPrefix], port: u16) -> Vec<Problem> {
    let ranges = routed_ranges(pod_cidrs);
    let mut problems = tools::blocking(move || conflicts(&ranges, port))
        .await
        .unwrap_or_else(|error| {
            vec![problem(
                codes::OVERLAY_SETUP_FAILED,
                "",
                format!("cannot read the host's routes: {error}"),
                "run khanode as root, without a sandbox",
            )]
        });
    // Only host ports need iptables, and a nested host can do without them.
    for (binary, package, needed) in [
        ("nft", "nftables", true),
        ("iptables", "iptables", !options.nested),
    ] {
        if needed && tools::locate(binary).is_none() {
            let text = format!("the pod network needs `{binary}`, which is not installed");
            problems.push(problem(
                codes::OVERLAY_TOOL_MISSING,
                binary,
                text,
                &format!("install the package {package}"),
            ));
        }
    }
    problems
}

fn conflicts(ranges: &[AddressPrefix], port: u16) -> io::Result<Vec<Problem>> {
    let mut netlink = Netlink::open()?;
    let links = netlink.links()?;
    let device = |route: &Route| {
        links
            .iter()
            .find(|link| link.index == route.index)
            .map(|link| link.name.clone())
    };
    let mut problems = Vec::new();
    for range in ranges {
        let found = netlink.routes(|route| {
            is_conflict(route, *range) && !matches!(device(route).as_deref(), Some(VXLAN | BRIDGE))
        })?;
        if let Some(route) = found.first() {
            let place = device(route).map_or_else(String::new, |name| format!(" on {name}"));
            problems.push(problem(
                codes::OVERLAY_RANGE_OVERLAPS,
                &range.to_string(),
                format!("the host's route to {}{place} overlaps {range}, which the pod network uses", route.destination),
                "remove that route or its interface; for a new cluster, you can choose another spec.network.podCidr",
            ));
        }
    }
    let is_taken = |any: IpAddr| {
        UdpSocket::bind((any, port)).is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
    };
    let is_own = links.iter().any(|link| link.name == VXLAN && link.up);
    if !is_own && (is_taken(Ipv4Addr::UNSPECIFIED.into()) || is_taken(Ipv6Addr::UNSPECIFIED.into()))
    {
        problems.push(problem(
            codes::OVERLAY_PORT_TAKEN,
            "",
            format!("port {port}/udp, which the pod network needs, is in use"),
            "remove the other overlay network, or set spec.nodes.vxlanPort; `ip -d link show type vxlan` and `ss -ulpn` show what uses the port",
        ));
    }
    Ok(problems)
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
