//! Sends bare TCP ACKs from the VIP through a raw socket.

use std::net::SocketAddr;
use std::os::fd::OwnedFd;

use khactl_balancer::Flow;
use khactl_netlink::segment::bare_ack;
use rustix::net::{AddressFamily, SendFlags, SocketFlags, SocketType, ipproto, sockopt};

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
    pub(super) fn send(&self, Flow { client, port }: Flow, round: u32) -> bool {
        client.is_ipv4() == self.listener.is_ipv4() && {
            // A client ignores a probe that happens to fall into its receive window, so each round uses another number.
            let from = SocketAddr::new(self.listener.ip(), port);
            let segment = bare_ack(from, client, round.wrapping_mul(1 << 30));
            let to = SocketAddr::new(client.ip(), 0);
            rustix::net::sendto(&self.socket, &segment, SendFlags::empty(), &to).is_ok()
        }
    }
}
