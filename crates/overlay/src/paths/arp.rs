//! The probe: an ARP request through the VXLAN device, padded to the size that is tested.
//!
//! The peer's kernel answers it whichever khanode runs there, and no rule against ICMP applies to it. The reply is small, so a probe
//! tests the size in one direction. The request has no sender address (RFC 5227), so it changes no neighbor entry.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;

use khactl_sys::capture::Instruction;
use rustix::io::Errno;

use crate::instruction;
use crate::netlink::Mac;

const ETHERTYPE: u16 = 0x0806;
const ETHERNET_BYTES: usize = 14;
/// Ethernet, IPv4, the lengths of their addresses, and the operation.
const REQUEST: [u8; 8] = [0, 1, 8, 0, 6, 4, 0, 1];
/// A reply up to the end of its sender's IP address.
const REPLY_BYTES: u8 = 32;
const READS_MAX: usize = 256;

/// Keeps only replies, because the requests of a thousand nodes would fill a member's buffer.
const REPLIES: [Instruction; 4] = [
    // Load the operation, compare it with 2, and return a length.
    instruction(0x28, 0, 20),
    instruction(0x15, 1, 2),
    instruction(0x06, 0, REPLY_BYTES as u32),
    instruction(0x06, 0, 0),
];

#[derive(Debug)]
pub(super) struct Arp {
    socket: OwnedFd,
    pub(super) index: u32,
    mac: Mac,
}

impl Arp {
    pub(super) fn open(index: u32, mac: Mac) -> io::Result<Self> {
        let socket = khactl_sys::packet::listening_socket(index, ETHERTYPE, &REPLIES)?;
        Ok(Self { socket, index, mac })
    }

    /// The frame is as long as one with an IP packet of `bytes`. One that cannot be sent counts as lost.
    pub(super) fn request(&self, peer: Mac, gateway: Ipv4Addr, bytes: u32, copies: usize) {
        let mut frame = [peer, self.mac].concat();
        frame.extend(ETHERTYPE.to_be_bytes());
        frame.extend(REQUEST);
        frame.extend(self.mac);
        // The sender's IP address, and the target's MAC address.
        frame.extend([0; 10]);
        frame.extend(gateway.octets());
        frame.resize(ETHERNET_BYTES + bytes as usize, 0);
        for _ in 0..copies {
            let _lost = rustix::io::write(&self.socket, &frame);
        }
    }

    /// The addresses that have replied since the last call.
    pub(super) fn replies(&self) -> BTreeSet<Ipv4Addr> {
        let mut found = BTreeSet::new();
        for _ in 0..READS_MAX {
            let mut frame = [0; REPLY_BYTES as usize];
            match rustix::io::read(&self.socket, &mut frame[..]) {
                Ok(_) => found.extend(frame.last_chunk::<4>().copied().map(Ipv4Addr::from)),
                // The socket reports once that its device was down.
                Err(Errno::NETDOWN | Errno::INTR) => {}
                Err(_) => break,
            }
        }
        found
    }
}
