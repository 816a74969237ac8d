//! Finds what is in the way of the built-in network.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use khactl_errors::codes;
use khactl_model::spec::AddressPrefix;
use khactl_model::status::Problem;

use crate::layout::VXLAN;
use crate::netlink::Netlink;
use crate::{Options, overlaps, tools};

/// Reports overlapping routes of the host and a taken VXLAN port. It ignores its own devices, and changes nothing.
pub async fn preflight(pod_cidrs: &[AddressPrefix], port: u16) -> Vec<Problem> {
    let pod_cidrs = pod_cidrs.to_vec();
    tools::blocking(move || conflicts(&pod_cidrs, port))
        .await
        .unwrap_or_else(|error| {
            let text = format!("cannot read the host's routes: {error}");
            vec![
                Problem::new(codes::OVERLAY_SETUP_FAILED, text)
                    .with_advice("run khanode as root, without a sandbox"),
            ]
        })
}

/// Reports the commands that the network needs, and that are not installed.
pub fn missing_tools(options: &Options) -> Vec<Problem> {
    let mut problems = Vec::new();
    // Only host ports need iptables, and a nested host can do without them.
    for (binary, package, needed) in [
        ("nft", "nftables", true),
        ("iptables", "iptables", !options.nested),
    ] {
        if needed && tools::locate(binary).is_none() {
            let text = format!("the pod network needs `{binary}`, which is not installed");
            problems.push(
                Problem::new(codes::OVERLAY_TOOL_MISSING, text)
                    .about(binary)
                    .fact("PACKAGE", package),
            );
        }
    }
    problems
}

fn conflicts(pod_cidrs: &[AddressPrefix], port: u16) -> io::Result<Vec<Problem>> {
    let links = Netlink::open()?.links()?;
    let mut problems = overlaps::with_pod_network(pod_cidrs)?;
    let is_taken = |any: IpAddr| {
        UdpSocket::bind((any, port)).is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
    };
    let is_own = links.iter().any(|link| link.name == VXLAN && link.up);
    if !is_own && (is_taken(Ipv4Addr::UNSPECIFIED.into()) || is_taken(Ipv6Addr::UNSPECIFIED.into()))
    {
        let text = format!("port {port}/udp, which the pod network needs, is in use");
        problems.push(Problem::new(codes::OVERLAY_PORT_TAKEN, text));
    }
    Ok(problems)
}
