//! Measures the round-trip time to a host and checks the path MTU, using ICMP echoes that may not be fragmented. Blocks for up to about
//! two seconds, or five on a path that drops large packets, and needs CAP_NET_RAW.

use khactl_model::preflight::FullSize;
use khactl_netlink::icmp;
use khactl_sys::{clock, entropy};
use rustix::io::Errno;
use rustix::net::sockopt::{
    Ipv4PathMtuDiscovery, Ipv6PathMtuDiscovery, Timeout, ip_mtu, ipv6_mtu, set_ip_mtu_discover,
    set_ipv6_mtu_discover, set_socket_timeout,
};
use rustix::net::{RecvFlags, SendFlags, SocketFlags, connect, recv, send};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::time::Duration;

/// A round trip takes under 1 ms within a site and under 300 ms between continents.
const REPLY_TIMEOUT: Duration = Duration::from_millis(400);
/// One packet may be lost for another reason than its size.
const TRIES: u8 = 3;
/// Enough samples to catch occasional spikes. On a slow path, the time limit is reached first.
const ROUND_TRIPS: u8 = 50;
/// The time limit for measuring round trips.
const TIME_LIMIT: Duration = Duration::from_secs(1);
/// The time limit for finding the largest size that passes.
const SEARCH_TIME_LIMIT: Duration = Duration::from_millis(1_500);
/// Half of that search's packets are lost, so it waits only this much longer than two round trips.
const SEARCH_REPLY_MARGIN: Duration = Duration::from_millis(15);
/// What ping(8) sends, with its headers.
const SMALL_BYTES: u32 = 84;
/// The maximum IPv4 packet length. The loopback MTU is one byte larger.
const PACKET_BYTES_MAX: u32 = 65_535;
/// Enough of a reply to identify it.
const HEAD_BYTES: usize = 128;

/// The results of pinging a host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Echoes {
    /// The result for MTU-sized packets.
    pub(super) full_size: FullSize,
    /// The slowest round trip of a small packet; `None` if there was no reply.
    pub(super) round_trip_us: Option<u32>,
}

/// Pings a host with small packets, then with MTU-sized ones.
pub(super) fn ping(to: IpAddr) -> Echoes {
    try_ping(to).unwrap_or_else(|error| Echoes {
        full_size: FullSize::Untried(error.to_string()),
        round_trip_us: None,
    })
}

fn try_ping(to: IpAddr) -> io::Result<Echoes> {
    let mut echo = Echo::open(to)?;
    let mtu = echo.mtu()?;
    if echo.ping_with_retries(SMALL_BYTES)? != Reply::Received {
        return Ok(Echoes {
            full_size: FullSize::Silent,
            round_trip_us: None,
        });
    }
    let round_trip_us = echo.round_trip_us()?;
    let full_size = echo.full_size(mtu, round_trip_us)?;
    Ok(Echoes {
        full_size,
        round_trip_us,
    })
}

/// Bisects between a small packet, which passes, and `lost`. If `is_answered` returns `None`, the result is the largest size so far.
fn largest_passing(mut lost: u32, mut is_answered: impl FnMut(u32) -> Option<bool>) -> u32 {
    let mut passed = SMALL_BYTES;
    while passed + 1 < lost {
        let size = passed.midpoint(lost);
        match is_answered(size) {
            Some(true) => passed = size,
            Some(false) => lost = size,
            None => break,
        }
    }
    passed
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reply {
    Received,
    /// A hop reported that the packet exceeds its MTU.
    TooLarge,
    Nothing,
}

/// An ICMP socket connected to one host.
struct Echo {
    socket: OwnedFd,
    ipv4: bool,
    identifier: [u8; 2],
    number: u16,
    reply_timeout: Duration,
}

impl Echo {
    fn open(to: IpAddr) -> io::Result<Self> {
        let ipv4 = to.is_ipv4();
        let socket = icmp::socket(ipv4, SocketFlags::empty())?;
        // Ignore the kernel's cached path MTU, since that is what is being measured.
        if ipv4 {
            set_ip_mtu_discover(&socket, Ipv4PathMtuDiscovery::PROBE)?;
        } else {
            set_ipv6_mtu_discover(&socket, Ipv6PathMtuDiscovery::PROBE)?;
        }
        // A connected socket receives only that host's packets, and errors for packets sent to it.
        connect(&socket, &SocketAddr::new(to, 0))?;
        Ok(Self {
            socket,
            ipv4,
            identifier: entropy::bytes()?,
            number: 0,
            reply_timeout: REPLY_TIMEOUT,
        })
    }

    /// The kernel's current path MTU estimate, in bytes.
    fn mtu(&self) -> io::Result<u32> {
        let mtu = if self.ipv4 {
            ip_mtu(&self.socket)?
        } else {
            ipv6_mtu(&self.socket)?
        };
        Ok(mtu.min(PACKET_BYTES_MAX))
    }

    /// Follows the routers' reports of a smaller MTU, because a hop behind such a router may still drop packets silently.
    fn full_size(&mut self, mtu: u32, round_trip_us: Option<u32>) -> io::Result<FullSize> {
        let mut size = mtu;
        loop {
            return Ok(match self.ping_with_retries(size)? {
                Reply::Received if size == mtu => FullSize::Passes { mtu },
                Reply::TooLarge if self.mtu()? < size => {
                    size = self.mtu()?;
                    continue;
                }
                Reply::Received | Reply::TooLarge => FullSize::Smaller { mtu, passes: size },
                Reply::Nothing => FullSize::Lost {
                    mtu: size,
                    passes: Some(self.search_below(size, round_trip_us)),
                },
            });
        }
    }

    /// The largest size below `lost` that is answered.
    fn search_below(&mut self, lost: u32, round_trip_us: Option<u32>) -> u32 {
        if let Some(us) = round_trip_us {
            let round_trip = Duration::from_micros(us.into());
            self.reply_timeout = (2 * round_trip + SEARCH_REPLY_MARGIN).min(REPLY_TIMEOUT);
        }
        let deadline = clock::monotonic() + SEARCH_TIME_LIMIT;
        largest_passing(lost, |size| {
            if clock::monotonic() >= deadline {
                return None;
            }
            Some(self.ping_with_retries(size).ok()? == Reply::Received)
        })
    }

    fn ping_with_retries(&mut self, packet_bytes: u32) -> io::Result<Reply> {
        for _ in 0..TRIES {
            match self.ping(packet_bytes)? {
                Reply::Nothing => {}
                answer => return Ok(answer),
            }
        }
        Ok(Reply::Nothing)
    }

    /// Returns the slowest round trip. Call it after a first reply, so that neighbor resolution is not included.
    fn round_trip_us(&mut self) -> io::Result<Option<u32>> {
        let began = clock::monotonic();
        let mut slowest = None;
        for _ in 0..ROUND_TRIPS {
            let sent_at = clock::monotonic();
            if sent_at.saturating_sub(began) >= TIME_LIMIT {
                break;
            }
            if self.ping(SMALL_BYTES)? == Reply::Received {
                let took = clock::monotonic().saturating_sub(sent_at);
                slowest = slowest.max(Some(u32::try_from(took.as_micros()).unwrap_or(u32::MAX)));
            }
        }
        Ok(slowest)
    }

    fn ping(&mut self, packet_bytes: u32) -> io::Result<Reply> {
        self.number = self.number.wrapping_add(1);
        let request = icmp::request(self.ipv4, self.identifier, self.number, packet_bytes);
        if let Err(error) = send(&self.socket, &request, SendFlags::empty()) {
            return answer_of(error);
        }
        let deadline = clock::monotonic() + self.reply_timeout;
        loop {
            let left = deadline.saturating_sub(clock::monotonic());
            if left.is_zero() {
                return Ok(Reply::Nothing);
            }
            set_socket_timeout(&self.socket, Timeout::Recv, Some(left))?;
            let mut head = [0; HEAD_BYTES];
            match recv(&self.socket, &mut head[..], RecvFlags::empty()) {
                Ok((read, _)) if self.is_answer(&head[..read]) => return Ok(Reply::Received),
                Ok(_) | Err(Errno::INTR) => {}
                Err(error) => return answer_of(error),
            }
        }
    }

    fn is_answer(&self, packet: &[u8]) -> bool {
        let message = icmp::reply(self.ipv4, packet).unwrap_or_default();
        let number = self.number.to_be_bytes();
        message.get(4..6) == Some(&self.identifier[..]) && message.get(6..8) == Some(&number[..])
    }
}

/// Maps errors that describe the path to a result, and propagates the others.
fn answer_of(error: Errno) -> io::Result<Reply> {
    match error {
        Errno::MSGSIZE => Ok(Reply::TooLarge),
        Errno::AGAIN
        | Errno::TIMEDOUT
        | Errno::HOSTUNREACH
        | Errno::NETUNREACH
        | Errno::HOSTDOWN
        | Errno::CONNREFUSED
        | Errno::ACCESS
        // The host's own packet filter.
        | Errno::PERM => Ok(Reply::Nothing),
        other => Err(other.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_finds_the_exact_limit_or_stops_at_a_size_that_passes() {
        for (lost, limit) in [(1_500, 1_450), (1_500, 1_499), (9_000, 1_500), (1_500, 84)] {
            assert_eq!(largest_passing(lost, |size| Some(size <= limit)), limit);
        }
        let interrupted = |size| (size < 1_000).then_some(true);
        assert_eq!(largest_passing(1_500, interrupted), 792);
    }
}
