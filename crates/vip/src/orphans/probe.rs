//! Sends bare TCP ACKs from the VIP through a raw socket.

use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;

use rustix::net::{AddressFamily, SendFlags, SocketFlags, SocketType, ipproto, sockopt};

const SEGMENT_BYTES: u8 = 20;
const TCP: u8 = 6;
const ACK: u8 = 0x10;
/// Probes to clients that are gone wait for ARP, and must leave room for the others.
const SEND_BUFFER_BYTES: usize = 4 << 20;

pub(super) struct Prober {
    socket: OwnedFd,
    listener: SocketAddr,
}

impl Prober {
    /// Fails with `ADDRNOTAVAIL` while this host does not have the address.
    pub(super) fn bind(listener: SocketAddr) -> rustix::io::Result<Self> {
        let family = if listener.is_ipv4() {
            AddressFamily::INET
        } else {
            AddressFamily::INET6
        };
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = rustix::net::socket_with(family, SocketType::RAW, flags, Some(ipproto::TCP))?;
        // It receives a copy of every segment for the VIP, and never reads one.
        sockopt::set_socket_recv_buffer_size(&socket, 0)?;
        sockopt::set_socket_send_buffer_size_force(&socket, SEND_BUFFER_BYTES)
            .or_else(|_| sockopt::set_socket_send_buffer_size(&socket, SEND_BUFFER_BYTES))?;
        rustix::net::bind(&socket, &SocketAddr::new(listener.ip(), 0))?;
        Ok(Self { socket, listener })
    }

    /// False if the client is of the other IP family, or the kernel did not take the probe.
    pub(super) fn send(&self, client: SocketAddr, round: u32) -> bool {
        client.is_ipv4() == self.listener.is_ipv4() && {
            // A client ignores a probe that happens to fall into its receive window, so each round uses another number.
            let segment = segment(self.listener, client, round.wrapping_mul(1 << 30));
            let to = SocketAddr::new(client.ip(), 0);
            rustix::net::sendto(&self.socket, &segment, SendFlags::empty(), &to).is_ok()
        }
    }
}

fn segment(from: SocketAddr, to: SocketAddr, sequence: u32) -> [u8; SEGMENT_BYTES as usize] {
    let mut segment = [0; SEGMENT_BYTES as usize];
    segment[..2].copy_from_slice(&from.port().to_be_bytes());
    segment[2..4].copy_from_slice(&to.port().to_be_bytes());
    segment[4..8].copy_from_slice(&sequence.to_be_bytes());
    segment[12..16].copy_from_slice(&[(SEGMENT_BYTES / 4) << 4, ACK, 0x04, 0]);
    // The pseudo-headers of IPv4 and IPv6 have the same nonzero words.
    let mut covered = vec![0, TCP, 0, SEGMENT_BYTES];
    for address in [from.ip(), to.ip()] {
        match address {
            IpAddr::V4(address) => covered.extend(address.octets()),
            IpAddr::V6(address) => covered.extend(address.octets()),
        }
    }
    covered.extend(segment);
    let words = covered
        .as_chunks()
        .0
        .iter()
        .map(|word| u16::from_be_bytes(*word));
    let sum = words.fold(0_u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(word);
        sum + u16::from(carry)
    });
    segment[16..18].copy_from_slice(&(!sum).to_be_bytes());
    segment
}
