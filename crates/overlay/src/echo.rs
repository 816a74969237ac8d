//! A small ICMP echo request to one host.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;

use khactl_netlink::segment::checksum;
use rustix::net::{AddressFamily, SocketFlags, SocketType, ipproto};

/// Bounds the work if the host sends other ICMP messages.
const READS_MAX: usize = 256;

pub(crate) struct Echo {
    socket: OwnedFd,
    ipv4: bool,
}

pub(crate) fn socket(ipv4: bool) -> io::Result<OwnedFd> {
    let (family, protocol) = if ipv4 {
        (AddressFamily::INET, ipproto::ICMP)
    } else {
        (AddressFamily::INET6, ipproto::ICMPV6)
    };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    Ok(rustix::net::socket_with(
        family,
        SocketType::RAW,
        flags,
        Some(protocol),
    )?)
}

pub(crate) fn request(ipv4: bool) -> [u8; 8] {
    let mut request = [if ipv4 { 8 } else { 128 }, 0, 0, 0, b'k', b'h', 0, 0];
    // The kernel computes the checksum of ICMPv6.
    if ipv4 {
        let sum = checksum(&request);
        request[2..4].copy_from_slice(&sum);
    }
    request
}

impl Echo {
    pub(crate) fn open(host: IpAddr) -> io::Result<Self> {
        let ipv4 = host.is_ipv4();
        let socket = socket(ipv4)?;
        // It now receives only from that host.
        rustix::net::connect(&socket, &SocketAddr::new(host, 0))?;
        Ok(Self { socket, ipv4 })
    }

    pub(crate) fn send(&self) -> bool {
        rustix::io::write(&self.socket, &request(self.ipv4)).is_ok()
    }

    /// Any message from the host shows that its kernel runs.
    pub(crate) fn was_answered(&self) -> bool {
        let mut buffer = [0_u8; 1];
        (0..READS_MAX)
            .take_while(|_| rustix::io::read(&self.socket, &mut buffer[..]).is_ok())
            .count()
            > 0
    }

    /// Only an echo reply counts. A host with a wrong address can still send requests.
    pub(crate) fn was_replied_to(&self) -> bool {
        let mut packet = [0_u8; 64];
        for _ in 0..READS_MAX {
            if rustix::io::read(&self.socket, &mut packet[..]).is_err() {
                break;
            }
            // Only an IPv4 packet comes with its header, whose length is in the first byte.
            let (start, reply) = if self.ipv4 {
                (usize::from(packet[0] & 0x0f) * 4, 0)
            } else {
                (0, 129)
            };
            if packet[start] == reply {
                return true;
            }
        }
        false
    }
}
