//! Brings the VXLAN device, the bridge and their entries to the desired state. It changes only what differs, so that a restart of
//! khanode loses no packet.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::path::Path;

use khactl_model::spec::AddressPrefix;
use khactl_netlink::route::Change;

use crate::layout::{self, BRIDGE, VXLAN};
use crate::netlink::{Link, Mac, Netlink, Route, Table};
use crate::tools::context;
use crate::{Network, pod_links};

/// Assumed if the host's address is on the loopback interface, whose MTU says nothing of the network.
const ETHERNET_MTU: u32 = 1_500;

pub(crate) struct Devices {
    /// The name of the interface with the host's address.
    pub(crate) underlay: String,
    /// The index of the VXLAN device.
    pub(crate) vxlan: u32,
    /// The Pods' MTU.
    pub(crate) mtu: u32,
}

pub(crate) fn ensure(network: &Network, mac: Mac) -> io::Result<Devices> {
    let mut netlink = Netlink::open()?;
    let (links, addresses) = (netlink.links()?, netlink.addresses()?);
    let addresses_of = |link: &Link| -> BTreeSet<AddressPrefix> {
        addresses
            .iter()
            .filter(|(index, _)| *index == link.index)
            .map(|(_, address)| *address)
            .collect()
    };
    let underlay = links
        .iter()
        .find(|link| {
            addresses_of(link)
                .iter()
                .any(|own| own.address() == network.address)
        })
        .ok_or_else(|| {
            io::Error::other(format!(
                "no interface has the host's recorded address {}",
                network.address
            ))
        })?;
    let mtu = layout::mtu(
        if underlay.loopback {
            ETHERNET_MTU
        } else {
            underlay.mtu
        },
        network,
    );

    let mut ensure_device = |name: &str, mac: Mac, source: Option<SocketAddr>| -> io::Result<u32> {
        let link = match links.iter().find(|link| link.name == name) {
            // The bridge is never replaced, because Pods are attached to it.
            Some(link)
                if source.is_none()
                    || (link.source == source
                        && link.mac == Some(mac)
                        && link.master.is_none()) =>
            {
                link.clone()
            }
            outdated => {
                if let Some(link) = outdated {
                    netlink.delete_link(link.index)?;
                }
                netlink.create_link(name, mac, source)?
            }
        };
        if !link.up || link.mtu != mtu {
            netlink.bring_up(link.index, mtu)?;
        }
        // Both have the gateway's address, but only the bridge leads to the rest of the range.
        let wanted: BTreeSet<AddressPrefix> = network
            .config
            .ranges
            .iter()
            .filter_map(|range| {
                let extra = if source.is_some() {
                    range.host_bits()
                } else {
                    0
                };
                AddressPrefix::new(layout::gateway(*range), range.prefix() + extra).ok()
            })
            .collect();
        converge(&addresses_of(&link), &wanted, |change, address| {
            netlink.change_address(change, link.index, address)
        })?;
        Ok(link.index)
    };
    let source = SocketAddr::new(network.address, network.config.port());
    let index = ensure_device(VXLAN, mac, Some(source)).map_err(context(VXLAN))?;
    // Without an address of its own, a bridge takes that of a Pod, and changes it when the Pod ends.
    let mut own = mac;
    own[0] = 0x6e;
    let bridge = network.runs_pods.then(|| ensure_device(BRIDGE, own, None));
    let bridge = bridge.transpose().map_err(context(BRIDGE))?;
    let routes = netlink.routes(|route| route.index == index || Some(route.index) == bridge)?;
    ensure_entries(&mut netlink, network, index, &routes)
        .map_err(context("routes to other nodes"))?;
    if let Err(error) = ensure_service_routes(&mut netlink, network, index, &routes) {
        tracing::warn!(%error, "cannot add the route to Services, which a host without a default route needs");
    }
    if let Some(bridge) = bridge {
        ensure_own_routes(&mut netlink, network, bridge, &routes).map_err(context(BRIDGE))?;
        attach_pods(&mut netlink, &links, bridge);
    }
    Ok(Devices {
        underlay: underlay.name.clone(),
        vxlan: index,
        mtu,
    })
}

/// kube-proxy translates a Service's address only after the kernel has found a route to it, and a host may have no default route.
fn ensure_service_routes(
    netlink: &mut Netlink,
    network: &Network,
    index: u32,
    present: &BTreeSet<Route>,
) -> io::Result<()> {
    let routes = network.service_cidrs.iter().map(|range| Route {
        destination: *range,
        gateway: None,
        index,
    });
    // IPv6 has no table for fallbacks, so the route would take precedence over a default route.
    let has_ipv6_default = netlink.has_ipv6_default_route()?;
    routes
        .filter(|route| route.destination.address().is_ipv4() || !has_ipv6_default)
        .filter(|route| !present.contains(route))
        .try_for_each(|route| netlink.add_fallback_route(route, network.address))
}

/// The kernel adds these routes with the bridge's addresses, but does not restore one that is deleted.
fn ensure_own_routes(
    netlink: &mut Netlink,
    network: &Network,
    bridge: u32,
    present: &BTreeSet<Route>,
) -> io::Result<()> {
    let ranges = network
        .config
        .ranges
        .iter()
        .filter(|range| range.host_bits() > 0);
    ranges
        .map(|range| Route {
            destination: *range,
            gateway: None,
            index: bridge,
        })
        .filter(|route| !present.contains(route))
        .try_for_each(|route| netlink.change_route(Change::Set, route))
}

/// A failure is only logged, because the Pod may have ended meanwhile.
fn attach_pods(netlink: &mut Netlink, links: &[Link], bridge: u32) {
    let is_loose =
        |link: &&Link| link.name.starts_with("veth") && !(link.master.is_some() && link.up);
    let mut names = None;
    for link in links.iter().filter(is_loose) {
        let names =
            names.get_or_insert_with(|| pod_links::names(Path::new(pod_links::RESULTS_DIR)));
        if names.contains(&link.name)
            && let Err(error) = netlink.attach(link.index, bridge)
        {
            tracing::warn!(interface = link.name, %error, "cannot attach a Pod to the bridge again");
        }
    }
}

fn ensure_entries(
    netlink: &mut Netlink,
    network: &Network,
    index: u32,
    routes: &BTreeSet<Route>,
) -> io::Result<()> {
    let entries = layout::entries(network, index);
    let mut result = Ok(());
    for (table, wanted) in [
        (Table::Tunnels, &entries.tunnels),
        (Table::Neighbors, &entries.neighbors),
    ] {
        let present = netlink.neighbors(table, index)?;
        result = result.and(converge(&present, wanted, |change, entry| {
            netlink.change_neighbor(change, table, index, entry)
        }));
    }
    let tunneled = routes
        .iter()
        .filter(|route| route.index == index && route.gateway.is_some());
    let present = tunneled.copied().collect();
    result.and(converge(&present, &entries.routes, |change, route| {
        netlink.change_route(change, route)
    }))
}

/// Tries every change and returns the first error, so that one bad entry does not cut off the other peers.
fn converge<T: Ord + Copy>(
    present: &BTreeSet<T>,
    wanted: &BTreeSet<T>,
    mut apply: impl FnMut(Change, T) -> io::Result<()>,
) -> io::Result<()> {
    let mut result = Ok(());
    for item in present.difference(wanted) {
        result = result.and(apply(Change::Delete, *item));
    }
    for item in wanted.difference(present) {
        result = result.and(apply(Change::Set, *item));
    }
    result
}
