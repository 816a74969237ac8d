//! Asks a neighbor for its hardware address, with ARP or neighbor discovery. Unlike a ping, no gateway can ignore that and still work.
//! The kernel's own neighbor table is not used, because a failed entry there would drop real traffic.

use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;

use khactl_netlink::channel::Channel;
use khactl_netlink::frames::{self, Mac};
use khactl_netlink::route::{self, elsewhere};
use khactl_sys::capture::Instruction;
use khactl_sys::packet::listening_socket;

const ARP: u16 = 0x0806;
const IPV6: u16 = 0x86dd;

/// The neighbors through which this host reaches `tracked`, or else the next hops of its default routes in the families of `vips`.
/// Sends no packet.
pub fn next_hops(tracked: &[IpAddr], vips: &[IpAddr]) -> io::Result<Vec<(IpAddr, u32)>> {
    let mut channel = Channel::route()?;
    let mut hops = Vec::new();
    for address in tracked {
        let found = route::next_hops(&mut channel, *address).into_iter();
        hops.extend(found.map(|hop| (hop.gateway.unwrap_or(*address), hop.index)));
    }
    for vip in vips.iter().filter(|_| tracked.is_empty()) {
        let found = route::next_hops(&mut channel, elsewhere(*vip)).into_iter();
        hops.extend(found.filter_map(|hop| Some((hop.gateway?, hop.index))));
    }
    hops.sort_unstable();
    hops.dedup();
    Ok(hops)
}

/// Closing it blocks for some milliseconds.
#[derive(Debug)]
pub struct NeighborProbe {
    socket: OwnedFd,
    target: IpAddr,
    sender: (IpAddr, Mac),
    /// Of the last answer. Requests are broadcast only while it is unknown.
    answered_by: Option<Mac>,
}

impl NeighborProbe {
    /// `None` if the interface does not resolve addresses, or has no address of its own apart from `vips`. May block.
    pub fn open(target: IpAddr, index: u32, vips: &[IpAddr]) -> io::Result<Option<Self>> {
        let Some(mac) = route::link(&mut Channel::route()?, index)?.resolving_mac else {
            return Ok(None);
        };
        let interfaces = khactl_sys::interfaces::list()?;
        let interface = interfaces
            .iter()
            .filter(|interface| interface.index == index);
        let own = interface
            .flat_map(|interface| &interface.addresses)
            .map(|(address, _)| *address)
            .filter(|address| address.is_ipv4() == target.is_ipv4() && !vips.contains(address));
        let Some(source) = own.max_by_key(|address| common_bits(*address, target)) else {
            return Ok(None);
        };
        // Only ARP replies, or only neighbor advertisements.
        let (ethertype, filter) = match target {
            IpAddr::V4(_) => (ARP, only([(20, 0), (21, 2)])),
            IpAddr::V6(_) => (IPV6, only([(20, 58), (54, 136)])),
        };
        Ok(Some(Self {
            socket: listening_socket(index, ethertype, &filter)?,
            target,
            sender: (source, mac),
            answered_by: None,
        }))
    }

    /// Sends one request. One that cannot be sent simply gets no answer.
    pub fn ask(&mut self) {
        let (source, mac) = self.sender;
        if let Some(frame) = frames::request(source, mac, self.target, self.answered_by.take()) {
            let _unsent = rustix::io::write(&self.socket, frame.bytes());
        }
    }

    /// Whether the neighbor has answered since the last request. Does not block.
    pub fn has_answer(&mut self) -> bool {
        let mut frame = [0; 128];
        while let Ok(length @ 1..) = rustix::io::read(&self.socket, &mut frame) {
            self.answered_by = frames::answer(&frame[..length], self.target).or(self.answered_by);
        }
        self.answered_by.is_some()
    }
}

fn common_bits(a: IpAddr, b: IpAddr) -> u32 {
    match (a, b) {
        (IpAddr::V4(a), IpAddr::V4(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
        (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
        _ => 0,
    }
}

/// A classic BPF filter for the frames that have both of these bytes, each given as its offset and its value.
fn only([first, second]: [(u32, u32); 2]) -> [Instruction; 6] {
    let instruction = |code, if_false, value| Instruction {
        code,
        if_true: 0,
        if_false,
        value,
    };
    let (load_byte, if_equal, accept) = (0x30, 0x15, 0x06);
    [
        instruction(load_byte, 0, first.0),
        instruction(if_equal, 3, first.1),
        instruction(load_byte, 0, second.0),
        instruction(if_equal, 1, second.1),
        instruction(accept, 0, 128),
        instruction(accept, 0, 0),
    ]
}
