//! Reads the interfaces from the kernel. Only the needed attributes are parsed, so that an unknown one cannot hide an uplink.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use khactl_netlink::channel::Channel;
use khactl_netlink::message::{ACK, DUMP, Message, find, find_text, find_u32};

use super::Interface;
use crate::address::Netlink;

// `linux/rtnetlink.h`, `if_link.h`, `if_arp.h` and `if.h`.
const NEW_LINK: u16 = 16;
const GET_LINK: u16 = 18;
const NEW_ROUTE: u16 = 24;
const GET_ROUTE: u16 = 26;
const LINK_HEADER: usize = 16;
const LINK_NAME: u16 = 3;
const LINK_INFO: u16 = 18;
const INFO_KIND: u16 = 1;
const INFO_MASTER_KIND: u16 = 4;
const ETHERNET: u16 = 1;
const LOOPBACK: u32 = 0x8;
const LOWER_UP: u32 = 0x1_0000;
const ROUTE_HEADER: usize = 12;
const DESTINATION: u16 = 1;
const OUTPUT_INTERFACE: u16 = 4;
const MULTIPATH: u16 = 9;
const NEXT_HOP_HEADER: usize = 8;
/// Returns the matching route with all its next hops.
const FIB_MATCH: u32 = 0x2000;
const INET: u8 = 2;
const INET6: u8 = 10;

/// Documentation addresses, which match only a default route. A lookup sends no packet, and avoids listing a full BGP table.
const ELSEWHERE_4: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 254);
const ELSEWHERE_6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0xffff, 0xffff, 0, 0, 0, 1);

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
        hops.extend(default_route(&mut channel, *vip));
    }
    for interface in &mut interfaces {
        interface.has_subnet = subnets.iter().any(|own| own.index == interface.index);
        interface.has_default_route = hops.contains(&interface.index);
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

/// The interface indices of the default route in this VIP's family.
fn default_route(channel: &mut Channel, vip: IpAddr) -> Vec<u32> {
    let (family, bits, destination) = match vip {
        IpAddr::V4(_) => (INET, 32, ELSEWHERE_4.octets().to_vec()),
        IpAddr::V6(_) => (INET6, 128, ELSEWHERE_6.octets().to_vec()),
    };
    let mut header = [0_u8; ROUTE_HEADER];
    header[..2].copy_from_slice(&[family, bits]);
    header[8..].copy_from_slice(&FIB_MATCH.to_ne_bytes());
    let mut request = Message::default();
    request.begin(GET_ROUTE, ACK, &header);
    request.attribute(DESTINATION, &destination);
    let mut indices = Vec::new();
    // The kernel reports a missing route as an error.
    let _no_route = channel.dump(&request, NEW_ROUTE, |payload| {
        let attributes = payload.get(ROUTE_HEADER..).unwrap_or_default();
        indices.extend(find_u32(attributes, OUTPUT_INTERFACE));
        let mut hops = find(attributes, MULTIPATH).unwrap_or_default();
        while let (Some(length), Some(index)) = (bytes_at(hops, 0), bytes_at(hops, 4)) {
            indices.push(u32::from_ne_bytes(index));
            let length = usize::from(u16::from_ne_bytes(length)).max(NEXT_HOP_HEADER);
            hops = hops.get(length..).unwrap_or_default();
        }
    });
    indices
}

fn bytes_at<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}
