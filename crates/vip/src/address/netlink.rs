//! khavip's netlink requests for interfaces, addresses and neighbors. Sending a prepared request does not allocate.

use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd, BorrowedFd};

use khactl_netlink::channel::Channel;
use khactl_netlink::frames::Mac;
use khactl_netlink::message::{Message, Received, find, find_text};
pub(crate) use khactl_netlink::route::Address;
use khactl_netlink::route::{
    ADDRESS_HEADER, AF_BRIDGE, Change, IFA_F_NODAD, IFF_LOOPBACK, IFF_LOWER_UP, IFF_UP,
    IFLA_ADDRESS, IFLA_IFNAME, LINK_HEADER, NDA_DST, NDA_LLADDR, NUD_PERMANENT, RTM_NEWADDR,
    RTM_NEWLINK, RTM_NEWNEIGH, address_request, begin, bytes_at, family, find_address, find_mac,
    host_prefix, list, octets, word,
};

// `linux/rtnetlink.h`, `if_addr.h` and `neighbour.h`.
const RTM_DELLINK: u16 = 17;
const RTM_DELADDR: u16 = 21;
const IFA_CACHEINFO: u16 = 6;
const IFA_FLAGS: u16 = 8;
const IFA_F_NOPREFIXROUTE: u32 = 0x200;
const NDA_PROTOCOL: u16 = 12;

/// Multicast groups for link, IPv4 address and IPv6 address events (`RTMGRP_*` of rtnetlink.h).
const EVENT_GROUPS: u32 = 0x1 | 0x10 | 0x100;

/// The `NDA_PROTOCOL` value that marks khavip's neighbor entries: ASCII "k", which no routing daemon uses.
const MARK: u8 = 107;

/// The address's lifetime in seconds: a backstop if the process dies and nothing cleans up. It is renewed every half second, so the
/// keeper can be delayed by more than a second.
pub(crate) const VALID_S: u32 = 2;

/// A routing socket.
#[derive(Debug)]
pub(crate) struct Netlink(Channel);

/// A request about one address, ready to be sent as often as needed.
#[derive(Debug, Clone)]
pub(crate) struct Request(Message);

/// One interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Link {
    pub(crate) index: u32,
    pub(crate) name: String,
    /// `None` for interfaces without an Ethernet address.
    pub(crate) mac: Option<Mac>,
    pub(crate) loopback: bool,
    /// Administratively up and with carrier.
    pub(crate) running: bool,
}

/// One neighbour on an interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Neighbour {
    pub(crate) index: u32,
    pub(crate) address: IpAddr,
    /// `None` while unresolved.
    pub(crate) mac: Option<Mac>,
    pub(crate) permanent: bool,
    /// The entry has khavip's `MARK`.
    pub(crate) ours: bool,
}

/// A notification from the kernel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Event {
    /// Also when its lifetime is renewed.
    Added(Address),
    Removed(Address),
    Link(Link),
    LinkGone(u32),
}

impl Request {
    /// Puts the address on the interface as /32 or /128 for `valid_s` seconds, or renews that.
    ///
    /// Deprecated from the start (preferred for 0 s), so that it is not chosen as a source
    /// address; without a prefix route, which a host's own address has already; without duplicate
    /// detection, which would cost a second or more on each takeover.
    pub(crate) fn add(index: u32, address: IpAddr, valid_s: u32) -> Self {
        let mut message = address_request(Change::Set, index, address, host_prefix(address));
        // The preferred lifetime, the valid lifetime and two timestamps.
        let lifetimes = [0, valid_s, 0, 0].map(u32::to_ne_bytes);
        message.attribute(IFA_CACHEINFO, lifetimes.as_flattened());
        let flags = u32::from(IFA_F_NODAD) | IFA_F_NOPREFIXROUTE;
        message.attribute(IFA_FLAGS, &flags.to_ne_bytes());
        Self(message)
    }

    pub(crate) fn remove(index: u32, address: IpAddr) -> Self {
        let prefix = host_prefix(address);
        Self(address_request(Change::Delete, index, address, prefix))
    }

    /// Removes an address that may have been added externally. The kernel requires the prefix length to match.
    pub(crate) fn remove_found(found: &Address) -> Self {
        let message = address_request(Change::Delete, found.index, found.address, found.prefix);
        Self(message)
    }

    /// Sets a permanent neighbor entry with khavip's `MARK`.
    pub(crate) fn set_neighbour(index: u32, address: IpAddr, mac: Mac) -> Self {
        let mut message = neighbour_request(Change::Set, index, address, NUD_PERMANENT);
        message.attribute(NDA_LLADDR, &mac);
        message.attribute(NDA_PROTOCOL, &[MARK]);
        Self(message)
    }

    /// Deletes the entry, so that the kernel resolves the neighbor again.
    pub(crate) fn remove_neighbour(index: u32, address: IpAddr) -> Self {
        Self(neighbour_request(Change::Delete, index, address, 0))
    }
}

fn neighbour_request(change: Change, index: u32, address: IpAddr, state: u16) -> Message {
    let state = state.to_ne_bytes();
    let header = [
        [family(address), 0, 0, 0],
        index.to_ne_bytes(),
        [state[0], state[1], 0, 0],
    ];
    let mut message = begin(RTM_NEWNEIGH, change, &header);
    message.attribute(NDA_DST, &octets(address));
    message
}

impl Netlink {
    /// A socket for requests.
    pub(crate) fn open() -> io::Result<Self> {
        Channel::route().map(Self)
    }

    /// A socket subscribed to link and address events.
    pub(crate) fn subscribe() -> io::Result<Self> {
        Channel::route_events(EVENT_GROUPS).map(Self)
    }

    pub(crate) fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }

    /// Sends a prepared request and takes its answer. Does not allocate unless it fails.
    pub(crate) fn apply(&mut self, request: &Request) -> io::Result<()> {
        self.0.execute(&request.0)
    }

    /// Every interface.
    pub(crate) fn links(&mut self) -> io::Result<Vec<Link>> {
        list(&mut self.0, RTM_NEWLINK, &[0; LINK_HEADER], link_of)
    }

    /// Every address of both families.
    pub(crate) fn addresses(&mut self) -> io::Result<Vec<Address>> {
        let header = [0; ADDRESS_HEADER];
        list(&mut self.0, RTM_NEWADDR, &header, Address::parse)
    }

    /// Every neighbour of both families on every interface.
    pub(crate) fn neighbours(&mut self) -> io::Result<Vec<Neighbour>> {
        list(&mut self.0, RTM_NEWNEIGH, &[0; 12], |header, attributes| {
            Some(Neighbour {
                index: word(header, 1)?,
                address: find_address(attributes, NDA_DST)?,
                mac: find_mac(attributes, NDA_LLADDR),
                permanent: u16::from_ne_bytes(bytes_at(header, 8)?) == NUD_PERMANENT,
                ours: matches!(find(attributes, NDA_PROTOCOL), Some(&[MARK])),
            })
        })
    }

    /// Drains pending events. `None` means that some were lost, and the caller must list everything again.
    pub(crate) fn events(&mut self) -> io::Result<Option<Vec<Event>>> {
        let mut events = Vec::new();
        loop {
            match self.0.receive() {
                Ok(messages) => events.extend(messages.filter_map(event_of)),
                Err(rustix::io::Errno::AGAIN) => return Ok(Some(events)),
                Err(rustix::io::Errno::NOBUFS) => return Ok(None),
                Err(error) => return Err(error.into()),
            }
        }
    }
}

fn event_of(Received { kind, payload }: Received<'_>) -> Option<Event> {
    let address = || Address::parse(payload, payload.get(ADDRESS_HEADER..)?);
    match kind {
        RTM_NEWADDR => address().map(Event::Added),
        RTM_DELADDR => address().map(Event::Removed),
        // A bridge also sends `RTM_DELLINK` when a port merely leaves it.
        RTM_NEWLINK | RTM_DELLINK if payload.first() == Some(&AF_BRIDGE) => None,
        RTM_NEWLINK => link_of(payload, payload.get(LINK_HEADER..)?).map(Event::Link),
        RTM_DELLINK => word(payload, 1).map(Event::LinkGone),
        _ => None,
    }
}

fn link_of(header: &[u8], attributes: &[u8]) -> Option<Link> {
    let flags = word(header, 2)?;
    Some(Link {
        index: word(header, 1)?,
        name: find_text(attributes, IFLA_IFNAME)?.to_owned(),
        mac: find_mac(attributes, IFLA_ADDRESS),
        loopback: flags & IFF_LOOPBACK != 0,
        running: flags & IFF_UP != 0 && flags & IFF_LOWER_UP != 0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_and_its_address_are_found() {
        let mut netlink = Netlink::open().expect("socket");
        let links = netlink.links().expect("links");
        let lo = links.iter().find(|link| link.loopback).expect("loopback");
        assert_eq!(lo.name, "lo");
        if lo.running {
            let addresses = netlink.addresses().expect("addresses");
            assert!(addresses.contains(&Address {
                index: lo.index,
                prefix: 8,
                address: IpAddr::from([127, 0, 0, 1])
            }));
        }
    }
}
