//! A small ICMP echo request to one host.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;

use khactl_netlink::icmp;
use rustix::net::SocketFlags;

/// Bounds the work if the host sends other ICMP messages.
const READS_MAX: usize = 256;

pub(crate) struct Echo {
    socket: OwnedFd,
    ipv4: bool,
}

pub(crate) fn request(ipv4: bool) -> Vec<u8> {
    icmp::request(ipv4, *b"kh", 0, 0)
}

impl Echo {
    pub(crate) fn open(host: IpAddr) -> io::Result<Self> {
        let ipv4 = host.is_ipv4();
        let socket = icmp::socket(ipv4, SocketFlags::NONBLOCK)?;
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
            if icmp::reply(self.ipv4, &packet).is_some() {
                return true;
            }
        }
        false
    }
}
