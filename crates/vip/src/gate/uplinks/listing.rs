//! Reads the interfaces from the kernel. Only the needed attributes are parsed, so that an unknown one cannot hide an uplink.

use std::io;
use std::net::IpAddr;

use khactl_netlink::channel::Channel;
use khactl_netlink::message::{DUMP, Message, find, find_text};
use khactl_netlink::route::{
    ETHERNET, GET_LINK, LINK_HEADER, NEW_LINK, bytes_at, elsewhere, next_hops,
};

use super::Interface;
use crate::address::Netlink;

// `linux/if_link.h` and `if.h`.
const LINK_NAME: u16 = 3;
const LINK_INFO: u16 = 18;
const INFO_KIND: u16 = 1;
const INFO_MASTER_KIND: u16 = 4;
const LOOPBACK: u32 = 0x8;
const LOWER_UP: u32 = 0x1_0000;

/// Every interface except the loopback. Only the default routes of the VIPs' families count.
pub(super) fn interfaces(vips: &[IpAddr]) -> io::Result<Vec<Interface>> {
    let mut channel = Channel::route()?;
    let mut request = Message::default();
    request.begin(GET_LINK, DUMP, &[0; LINK_HEADER]);
    let mut interfaces: Vec<Interface> = Vec::new();
    channel.dump(&request, NEW_LINK, |payload| {
        interfaces.extend(parse_link(payload));
    })?;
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

fn parse_link(payload: &[u8]) -> Option<Interface> {
    let attributes = payload.get(LINK_HEADER..)?;
    let flags = u32::from_ne_bytes(bytes_at(payload, 8)?);
    if flags & LOOPBACK != 0 {
        return None;
    }
    let is_ethernet = u16::from_ne_bytes(bytes_at(payload, 2)?) == ETHERNET;
    let info = find(attributes, LINK_INFO).unwrap_or_default();
    let kind = match find_text(info, INFO_KIND).unwrap_or_default() {
        "tun" if is_ethernet => "tap",
        kind => kind,
    };
    Some(Interface {
        index: u32::from_ne_bytes(bytes_at(payload, 4)?),
        name: find_text(attributes, LINK_NAME)
            .unwrap_or_default()
            .to_owned(),
        kind: kind.to_owned(),
        is_port: find_text(info, INFO_MASTER_KIND).is_some_and(|master| master != "vrf"),
        carrier: flags & LOWER_UP != 0,
        ..Interface::default()
    })
}
