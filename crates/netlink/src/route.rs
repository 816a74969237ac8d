//! Looks up routes and interfaces. Only the needed attributes are parsed, so that an unknown one cannot hide a result.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::channel::Channel;
use crate::frames::Mac;
use crate::message::{ACK, Message, find, find_u32};

// `linux/rtnetlink.h`, `if_link.h`, `if_arp.h` and `if.h`.
pub const NEW_LINK: u16 = 16;
pub const GET_LINK: u16 = 18;
const NEW_ROUTE: u16 = 24;
const GET_ROUTE: u16 = 26;
pub const LINK_HEADER: usize = 16;
const LINK_ADDRESS: u16 = 1;
const LINK_MTU: u16 = 4;
pub const ETHERNET: u16 = 1;
const NO_ARP: u32 = 0x80;
const ROUTE_HEADER: usize = 12;
const DESTINATION: u16 = 1;
const OUTPUT_INTERFACE: u16 = 4;
const GATEWAY: u16 = 5;
const MULTIPATH: u16 = 9;
/// A gateway of the other family, after two bytes that name it.
const VIA: u16 = 18;
const NEXT_HOP_HEADER: usize = 8;
/// Returns the matching route with all its next hops.
const FIB_MATCH: u32 = 0x2000;
const INET: u8 = 2;
const INET6: u8 = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NextHop {
    /// The interface's index.
    pub index: u32,
    /// `None` if the destination is on the link.
    pub gateway: Option<IpAddr>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Link {
    pub mtu: Option<u32>,
    /// Its hardware address, if it is an Ethernet interface that uses ARP and neighbor discovery.
    pub resolving_mac: Option<Mac>,
}

/// A documentation address in the family of `like`, which matches only a default route. Looking it up avoids listing a full BGP table.
pub fn elsewhere(like: IpAddr) -> IpAddr {
    match like {
        IpAddr::V4(_) => Ipv4Addr::new(203, 0, 113, 254).into(),
        IpAddr::V6(_) => Ipv6Addr::new(0x2001, 0xdb8, 0xffff, 0xffff, 0, 0, 0, 1).into(),
    }
}

/// The next hops of the route to `destination`; none without a route. Sends no packet.
pub fn next_hops(channel: &mut Channel, destination: IpAddr) -> Vec<NextHop> {
    let (family, bits, destination) = match destination {
        IpAddr::V4(address) => (INET, 32, address.octets().to_vec()),
        IpAddr::V6(address) => (INET6, 128, address.octets().to_vec()),
    };
    let mut header = [0_u8; ROUTE_HEADER];
    header[..2].copy_from_slice(&[family, bits]);
    header[8..].copy_from_slice(&FIB_MATCH.to_ne_bytes());
    let mut request = Message::default();
    request.begin(GET_ROUTE, ACK, &header);
    request.attribute(DESTINATION, &destination);
    let mut found = Vec::new();
    // The kernel reports a missing route as an error.
    let _no_route = channel.dump(&request, NEW_ROUTE, |payload| {
        let attributes = payload.get(ROUTE_HEADER..).unwrap_or_default();
        found.extend(
            find_u32(attributes, OUTPUT_INTERFACE).map(|index| next_hop(index, attributes)),
        );
        let mut hops = find(attributes, MULTIPATH).unwrap_or_default();
        while let (Some(length), Some(index)) = (bytes_at(hops, 0), bytes_at(hops, 4)) {
            let length = usize::from(u16::from_ne_bytes(length)).max(NEXT_HOP_HEADER);
            let attributes = hops.get(NEXT_HOP_HEADER..length).unwrap_or_default();
            found.push(next_hop(u32::from_ne_bytes(index), attributes));
            hops = hops.get(length..).unwrap_or_default();
        }
    });
    found
}

fn next_hop(index: u32, attributes: &[u8]) -> NextHop {
    let bytes = find(attributes, GATEWAY).or_else(|| find(attributes, VIA)?.get(2..));
    let gateway = bytes.and_then(|bytes| {
        let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
        v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
            .ok()
    });
    NextHop { index, gateway }
}

/// The interface with this index. Blocks while the kernel's interface lock is held.
pub fn link(channel: &mut Channel, index: u32) -> io::Result<Link> {
    let mut header = [0_u8; LINK_HEADER];
    header[4..8].copy_from_slice(&index.to_ne_bytes());
    let mut request = Message::default();
    request.begin(GET_LINK, ACK, &header);
    let mut link = Link::default();
    channel.dump(&request, NEW_LINK, |payload| {
        let attributes = payload.get(LINK_HEADER..).unwrap_or_default();
        let resolves = bytes_at(payload, 2).map(u16::from_ne_bytes) == Some(ETHERNET)
            && bytes_at(payload, 8).is_some_and(|flags| u32::from_ne_bytes(flags) & NO_ARP == 0);
        link.mtu = find_u32(attributes, LINK_MTU);
        link.resolving_mac = find(attributes, LINK_ADDRESS)
            .filter(|_| resolves)
            .and_then(|mac| mac.try_into().ok());
    })?;
    Ok(link)
}

pub fn bytes_at<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}
