//! Detects the loss of an API server's host without the leader, which may be that host.
//!
//! An ICMP echo costs the host almost nothing. Only a missing reply leads to TCP, which decides.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use khactl_netlink::segment::checksum;
use rustix::net::{AddressFamily, SocketFlags, SocketType, ipproto, sockopt};
use tokio::net::TcpSocket;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

const ECHO_INTERVAL: Duration = Duration::from_millis(400);
/// When each attempt starts. The kernel would repeat a lost SYN only after a second.
const CONNECT_DELAYS_MS: [u64; 3] = [0, 200, 400];
const CONNECT_TIMEOUT: Duration = Duration::from_millis(700);
/// The other hosts are tried between those attempts, so an outage of this node cannot fail all of them and spare this one.
const OTHERS_DELAY_MS: u64 = 100;
/// Bounds the work if the host sends other ICMP messages.
const READS_MAX: usize = 256;

/// Keeps `server` in `lost` while it is lost. Never returns.
pub(super) async fn monitor(
    server: SocketAddr,
    servers: &[SocketAddr],
    lost: &watch::Sender<BTreeSet<SocketAddr>>,
) {
    let mut echo: Option<Echo> = None;
    loop {
        // A socket keeps the source address that it started with, so one that fails is replaced.
        echo = echo
            .or_else(|| Echo::open(server.ip()).ok())
            .filter(Echo::send);
        sleep(ECHO_INTERVAL).await;
        echo = echo.filter(Echo::was_answered);
        if echo.is_some() || !is_lost(server, servers).await {
            lost.send_if_modified(|all| all.remove(&server));
        } else if lost.send_if_modified(|all| all.insert(server)) {
            tracing::info!(%server, "the host of an API server does not answer, so Pods' connections to it are reset");
        }
    }
}

struct Echo {
    socket: OwnedFd,
    ipv4: bool,
}

impl Echo {
    fn open(host: IpAddr) -> io::Result<Self> {
        let ipv4 = host.is_ipv4();
        let (family, protocol) = if ipv4 {
            (AddressFamily::INET, ipproto::ICMP)
        } else {
            (AddressFamily::INET6, ipproto::ICMPV6)
        };
        let socket = rustix::net::socket_with(
            family,
            SocketType::RAW,
            SocketFlags::CLOEXEC | SocketFlags::NONBLOCK,
            Some(protocol),
        )?;
        // It now receives only from that host.
        rustix::net::connect(&socket, &SocketAddr::new(host, 0))?;
        Ok(Self { socket, ipv4 })
    }

    fn send(&self) -> bool {
        let mut request = [if self.ipv4 { 8 } else { 128 }, 0, 0, 0, b'k', b'h', 0, 0];
        // The kernel computes the checksum of ICMPv6.
        if self.ipv4 {
            let sum = checksum(&request);
            request[2..4].copy_from_slice(&sum);
        }
        rustix::io::write(&self.socket, &request).is_ok()
    }

    /// Any message from the host shows that its kernel runs.
    fn was_answered(&self) -> bool {
        let mut buffer = [0_u8; 1];
        (0..READS_MAX)
            .take_while(|_| rustix::io::read(&self.socket, &mut buffer[..]).is_ok())
            .count()
            > 0
    }
}

/// Whether `server` is silent while another host answers. If none does, this node is cut off, and its connections may outlast that.
async fn is_lost(server: SocketAddr, servers: &[SocketAddr]) -> bool {
    let mut attempts = FuturesUnordered::new();
    attempts.extend(CONNECT_DELAYS_MS.map(|delay_ms| attempt(server, delay_ms)));
    attempts.extend(
        servers
            .iter()
            .filter(|other| **other != server)
            .map(|other| attempt(*other, OTHERS_DELAY_MS)),
    );
    let mut another_answers = false;
    while let Some(answered) = attempts.next().await {
        if answered == Some(server) {
            return false;
        }
        another_answers |= answered.is_some();
    }
    another_answers
}

/// Returns `server` if it answers. A refusal is an answer, because that host resets its own connections. A local error is no sign of
/// a loss either.
async fn attempt(server: SocketAddr, delay_ms: u64) -> Option<SocketAddr> {
    let delayed = async {
        sleep(Duration::from_millis(delay_ms)).await;
        connect(server).await
    };
    let failure = timeout(CONNECT_TIMEOUT, delayed)
        .await
        .ok()?
        .err()
        .map(|error| error.kind());
    (!matches!(
        failure,
        Some(ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable)
    ))
    .then_some(server)
}

async fn connect(server: SocketAddr) -> io::Result<()> {
    let socket = if server.is_ipv4() {
        TcpSocket::new_v4()?
    } else {
        TcpSocket::new_v6()?
    };
    // A reset takes the place of the handshake's last ACK, so the API server sees no connection and logs no failed TLS handshake.
    sockopt::set_tcp_quickack(&socket, false)?;
    sockopt::set_socket_linger(&socket, Some(Duration::ZERO))?;
    socket.connect(server).await.map(drop)
}
