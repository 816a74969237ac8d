//! Reads the interfaces from the kernel. Only the needed attributes are parsed, so that an unknown one cannot hide an uplink.

use std::io;
use std::net::IpAddr;

use khactl_netlink::channel::Channel;
use khactl_netlink::message::{find, find_text};
use khactl_netlink::route::{
    ETHERNET, IFF_LOOPBACK, IFF_LOWER_UP, IFLA_IFNAME, IFLA_INFO_KIND, IFLA_LINKINFO, LINK_HEADER,
    RTM_NEWLINK, bytes_at, elsewhere, list, next_hops, word,
};

use super::Interface;
use crate::address::Netlink;

// `linux/if_link.h`.
const INFO_MASTER_KIND: u16 = 4;

/// Every interface except the loopback. Only the default routes of the VIPs' families count.
pub(super) fn interfaces(vips: &[IpAddr]) -> io::Result<Vec<Interface>> {
    let mut channel = Channel::route()?;
    let mut interfaces = list(&mut channel, RTM_NEWLINK, &[0; LINK_HEADER], parse_link)?;
    let mut subnets = Netlink::open()?.addresses()?;
    subnets.retain(|own| match own.address {
        IpAddr::V4(address) => own.prefix < 32 && !address.is_link_local(),
        IpAddr::V6(address) => own.prefix < 128 && !address.is_unicast_link_local(),
    });
    let mut hops = Vec::new();
    for vip in vips {
        hops.extend(next_hops(&mut channel, elsewhere(*vip)));
    }
    for interface in &mut interfaces {
        interface.has_subnet = subnets.iter().any(|own| own.index == interface.index);
        interface.has_default_route = hops.iter().any(|hop| hop.index == interface.index);
    }
    Ok(interfaces)
}

fn parse_link(header: &[u8], attributes: &[u8]) -> Option<Interface> {
    let flags = word(header, 2)?;
    if flags & IFF_LOOPBACK != 0 {
        return None;
    }
    let is_ethernet = u16::from_ne_bytes(bytes_at(header, 2)?) == ETHERNET;
    let info = find(attributes, IFLA_LINKINFO).unwrap_or_default();
    let kind = match find_text(info, IFLA_INFO_KIND).unwrap_or_default() {
        "tun" if is_ethernet => "tap",
        kind => kind,
    };
    Some(Interface {
        index: word(header, 1)?,
        name: find_text(attributes, IFLA_IFNAME)
            .unwrap_or_default()
            .to_owned(),
        kind: kind.to_owned(),
        is_port: find_text(info, INFO_MASTER_KIND).is_some_and(|master| master != "vrf"),
        carrier: flags & IFF_LOWER_UP != 0,
        ..Interface::default()
    })
}
