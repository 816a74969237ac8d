//! Requests and replies about interfaces, addresses, routes and neighbors.
//! Only the needed attributes are parsed, so that an unknown one cannot hide a result.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::channel::Channel;
use crate::frames::Mac;
use crate::message::{ACK, CREATE, DUMP, Message, REPLACE, find, find_u32};

// Each is followed by its `RTM_DEL` and its `RTM_GET`.
pub const RTM_NEWLINK: u16 = 16;
pub const RTM_NEWADDR: u16 = 20;
pub const RTM_NEWROUTE: u16 = 24;
pub const RTM_NEWNEIGH: u16 = 28;

// `linux/rtnetlink.h`, `if_link.h`, `if_addr.h`, `neighbour.h`, `if_arp.h` and `if.h`.
pub const IFF_LOWER_UP: u32 = 0x1_0000;
pub const IFF_UP: u32 = 1;
pub const IFF_LOOPBACK: u32 = 8;
pub const IFF_NOARP: u32 = 0x80;
pub const IFLA_ADDRESS: u16 = 1;
pub const IFLA_IFNAME: u16 = 3;
pub const IFLA_MTU: u16 = 4;
pub const IFLA_LINKINFO: u16 = 18;
pub const IFLA_INFO_KIND: u16 = 1;
pub const IFA_F_NODAD: u8 = 2;
pub const RTA_DST: u16 = 1;
pub const RTA_OIF: u16 = 4;
pub const RTA_GATEWAY: u16 = 5;
pub const NDA_DST: u16 = 1;
pub const NDA_LLADDR: u16 = 2;
pub const NUD_PERMANENT: u16 = 0x80;
pub const AF_BRIDGE: u8 = 7;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const IFA_ADDRESS: u16 = 1;
const IFA_LOCAL: u16 = 2;
const RTM_GETLINK: u16 = 18;
const RTM_GETROUTE: u16 = 26;
pub const ETHERNET: u16 = 1;
pub const LINK_HEADER: usize = 16;
pub const ADDRESS_HEADER: usize = 8;
const ROUTE_HEADER: usize = 12;
const MULTIPATH: u16 = 9;
/// A gateway of the other family, after two bytes that name it.
const VIA: u16 = 18;
const NEXT_HOP_HEADER: usize = 8;
/// Returns the matching route with all its next hops.
const FIB_MATCH: u32 = 0x2000;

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

#[derive(Debug, Clone, Copy)]
pub enum Change {
    Set,
    Delete,
}

/// One address on an interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Address {
    pub index: u32,
    /// The prefix length.
    pub prefix: u8,
    pub address: IpAddr,
}

impl Address {
    pub fn parse(header: &[u8], attributes: &[u8]) -> Option<Self> {
        Some(Self {
            index: word(header, 1)?,
            prefix: *header.get(1)?,
            // On a point-to-point interface, `IFA_ADDRESS` is the peer's address.
            address: find_address(attributes, IFA_LOCAL)
                .or_else(|| find_address(attributes, IFA_ADDRESS))?,
        })
    }
}

/// A request about an address of global scope, without duplicate address detection.
pub fn address_request(change: Change, index: u32, address: IpAddr, prefix: u8) -> Message {
    let header = [
        [family(address), prefix, IFA_F_NODAD, 0],
        index.to_ne_bytes(),
    ];
    let mut request = begin(RTM_NEWADDR, change, &header);
    request.attribute(IFA_LOCAL, &octets(address));
    request.attribute(IFA_ADDRESS, &octets(address));
    request
}

/// Lists the objects of an `RTM_NEW` kind.
/// `parse` gets the fixed header of each reply, which is as long as `header`, and its attributes.
pub fn list<T>(
    channel: &mut Channel,
    kind: u16,
    header: &[u8],
    parse: impl Fn(&[u8], &[u8]) -> Option<T>,
) -> io::Result<Vec<T>> {
    let mut request = Message::default();
    request.begin(kind + 2, DUMP, header);
    let mut found = Vec::new();
    channel.dump(&request, kind, |reply| {
        if let Some((fixed, attributes)) = reply.split_at_checked(header.len()) {
            found.extend(parse(fixed, attributes));
        }
    })?;
    Ok(found)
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
    let mut header = [0_u8; ROUTE_HEADER];
    header[..2].copy_from_slice(&[family(destination), host_prefix(destination)]);
    header[8..].copy_from_slice(&FIB_MATCH.to_ne_bytes());
    let mut request = Message::default();
    request.begin(RTM_GETROUTE, ACK, &header);
    request.attribute(RTA_DST, &octets(destination));
    let mut found = Vec::new();
    // The kernel reports a missing route as an error.
    let _no_route = channel.dump(&request, RTM_NEWROUTE, |payload| {
        let attributes = payload.get(ROUTE_HEADER..).unwrap_or_default();
        found.extend(find_u32(attributes, RTA_OIF).map(|index| next_hop(index, attributes)));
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
    let bytes = find(attributes, RTA_GATEWAY).or_else(|| find(attributes, VIA)?.get(2..));
    let gateway = bytes.and_then(parse_address);
    NextHop { index, gateway }
}

/// The interface with this index. Blocks while the kernel's interface lock is held.
pub fn link(channel: &mut Channel, index: u32) -> io::Result<Link> {
    let mut header = [0_u8; LINK_HEADER];
    header[4..8].copy_from_slice(&index.to_ne_bytes());
    let mut request = Message::default();
    request.begin(RTM_GETLINK, ACK, &header);
    let mut link = Link::default();
    channel.dump(&request, RTM_NEWLINK, |payload| {
        let attributes = payload.get(LINK_HEADER..).unwrap_or_default();
        let resolves = bytes_at(payload, 2).map(u16::from_ne_bytes) == Some(ETHERNET)
            && bytes_at(payload, 8).is_some_and(|flags| u32::from_ne_bytes(flags) & IFF_NOARP == 0);
        link.mtu = find_u32(attributes, IFLA_MTU);
        link.resolving_mac = find_mac(attributes, IFLA_ADDRESS).filter(|_| resolves);
    })?;
    Ok(link)
}

pub fn bytes_at<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

/// Begins a request that sets or deletes an object of an `RTM_NEW` kind.
pub fn begin(kind: u16, change: Change, header: &[[u8; 4]]) -> Message {
    let mut request = Message::default();
    match change {
        Change::Set => request.begin(kind, ACK | CREATE | REPLACE, header.as_flattened()),
        Change::Delete => request.begin(kind + 1, ACK, header.as_flattened()),
    }
    request
}

/// The 32-bit word at `position`, which counts words.
pub fn word(header: &[u8], position: usize) -> Option<u32> {
    bytes_at(header, 4 * position).map(u32::from_ne_bytes)
}

/// The prefix length of a single address.
pub fn host_prefix(address: IpAddr) -> u8 {
    if address.is_ipv4() { 32 } else { 128 }
}

pub fn family(address: IpAddr) -> u8 {
    if address.is_ipv4() { AF_INET } else { AF_INET6 }
}

pub fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

pub fn find_address(attributes: &[u8], kind: u16) -> Option<IpAddr> {
    parse_address(find(attributes, kind)?)
}

fn parse_address(bytes: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(bytes)
        .map(IpAddr::from)
        .or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
        .ok()
}

pub fn find_mac(attributes: &[u8], kind: u16) -> Option<Mac> {
    find(attributes, kind)?.try_into().ok()
}
