//! Probes that another host's kernel answers, whichever of its processes run. khanode and khad use them to detect a lost host.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use khactl_sys::capture::Instruction;
use rustix::net::{RecvFlags, SendFlags, SocketFlags, sockopt};
use tokio::net::TcpSocket;
use tokio::time::{sleep, timeout};

use crate::{echo, instruction};

/// When each attempt starts. The kernel would repeat a lost SYN only after a second.
pub(crate) const CONNECT_DELAYS_MS: [u64; 3] = [0, 200, 400];
const CONNECT_TIMEOUT_MS: u64 = 700;
/// Holds a round's replies, and the requests that wait for the hardware addresses of lost hosts.
const BUFFER_BYTES: usize = 2 << 20;
const READS_MAX: usize = 4_096;

/// Only echo replies pass, because every node sends requests to the members. An IPv4 packet comes with its header.
const IPV4_REPLIES: [Instruction; 5] = [
    // Load the header's length and the type behind it, compare that, and return a length.
    instruction(0xb1, 0, 0),
    instruction(0x50, 0, 0),
    instruction(0x15, 1, 0),
    instruction(0x06, 0, 64),
    instruction(0x06, 0, 0),
];
const IPV6_REPLIES: [Instruction; 4] = [
    instruction(0x30, 0, 0),
    instruction(0x15, 1, 129),
    instruction(0x06, 0, 64),
    instruction(0x06, 0, 0),
];

/// Pings many hosts through one socket for each IP family. The kernel compares each ICMP packet with every raw socket.
#[derive(Debug, Default)]
pub struct Pings {
    sockets: [Option<OwnedFd>; 2],
}

impl Pings {
    /// A request that cannot be sent stays unanswered.
    pub fn send(&mut self, host: IpAddr) {
        let slot = &mut self.sockets[usize::from(host.is_ipv4())];
        if slot.is_none() {
            *slot = open(host.is_ipv4()).ok();
        }
        if let Some(socket) = slot {
            let (request, to) = (echo::request(host.is_ipv4()), SocketAddr::new(host, 0));
            let _unanswered = rustix::net::sendto(&*socket, &request, SendFlags::empty(), &to);
        }
    }

    /// The hosts that have replied since the last call.
    pub fn replies(&self) -> BTreeSet<IpAddr> {
        let mut hosts = BTreeSet::new();
        for socket in self.sockets.iter().flatten() {
            for _ in 0..READS_MAX {
                let mut packet = [0_u8; 1];
                let received = rustix::net::recvfrom(socket, &mut packet[..], RecvFlags::empty());
                let Ok((_, _, sender)) = received else { break };
                let sender = sender.and_then(|sender| SocketAddr::try_from(sender).ok());
                hosts.extend(sender.map(|sender| sender.ip()));
            }
        }
        hosts
    }
}

fn open(ipv4: bool) -> io::Result<OwnedFd> {
    let socket = khactl_netlink::icmp::socket(ipv4, SocketFlags::NONBLOCK)?;
    let filter: &[Instruction] = if ipv4 { &IPV4_REPLIES } else { &IPV6_REPLIES };
    khactl_sys::packet::attach(&socket, filter)?;
    // With smaller buffers some hosts are probed by TCP instead.
    let _optional = sockopt::set_socket_recv_buffer_size_force(&socket, BUFFER_BYTES)
        .and_then(|()| sockopt::set_socket_send_buffer_size_force(&socket, BUFFER_BYTES));
    Ok(socket)
}

/// What attempts to connect have shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The host has accepted or refused a connection.
    Answered,
    Silent,
    /// An error on this host prevented an attempt.
    Untested,
}

/// Tries each port three times within 700 ms, multiplied by `slowdown`, and returns at the first answer.
pub async fn probe_ports(host: IpAddr, ports: &[u16], slowdown: u32) -> Outcome {
    let mut attempts = FuturesUnordered::new();
    for port in ports {
        let server = SocketAddr::new(host, *port);
        attempts.extend(CONNECT_DELAYS_MS.map(|delay_ms| attempt(server, delay_ms, slowdown)));
    }
    let mut result = Outcome::Silent;
    while let Some(outcome) = attempts.next().await {
        match outcome {
            Outcome::Answered => return outcome,
            Outcome::Untested => result = outcome,
            Outcome::Silent => {}
        }
    }
    result
}

/// Tries one port once, after a delay of less than 700 ms. The timeout begins with the attempt, so that a stall of this process cannot use it up.
pub async fn attempt(server: SocketAddr, delay_ms: u64, slowdown: u32) -> Outcome {
    sleep(Duration::from_millis(delay_ms) * slowdown).await;
    let limit = Duration::from_millis(CONNECT_TIMEOUT_MS - delay_ms) * slowdown;
    let result = timeout(limit, connect(server)).await;
    match result.map(|result| result.map_err(|error| error.kind())) {
        Ok(Ok(()) | Err(ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset)) => {
            Outcome::Answered
        }
        Err(_) | Ok(Err(ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable)) => {
            Outcome::Silent
        }
        Ok(Err(_)) => Outcome::Untested,
    }
}

async fn connect(server: SocketAddr) -> io::Result<()> {
    let socket = if server.is_ipv4() {
        TcpSocket::new_v4()?
    } else {
        TcpSocket::new_v6()?
    };
    // A reset takes the place of the handshake's last ACK, so the server sees no connection and logs no failed TLS handshake.
    sockopt::set_tcp_quickack(&socket, false)?;
    sockopt::set_socket_linger(&socket, Some(Duration::ZERO))?;
    socket.connect(server).await.map(drop)
}
