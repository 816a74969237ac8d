//! Measures the round-trip time to a host and checks the path MTU, using ICMP echoes that may not be fragmented. Blocks for up to about
//! two seconds, or five on a path that drops large packets, and needs CAP_NET_RAW.

use khactl_model::preflight::FullSize;
use khactl_sys::{clock, entropy};
use rustix::io::Errno;
use rustix::net::sockopt::{
    Ipv4PathMtuDiscovery, Ipv6PathMtuDiscovery, Timeout, ip_mtu, ipv6_mtu, set_ip_mtu_discover,
    set_ipv6_mtu_discover, set_socket_timeout,
};
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, connect, ipproto, recv, send,
    socket_with,
};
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
/// Type, code, checksum, identifier and sequence number.
const ICMP_HEADER_BYTES: usize = 8;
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
    protocol: Protocol,
    identifier: [u8; 2],
    number: u16,
    reply_timeout: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Protocol {
    V4,
    V6,
}

impl Echo {
    fn open(to: IpAddr) -> io::Result<Self> {
        let (family, icmp, protocol) = match to {
            IpAddr::V4(_) => (AddressFamily::INET, ipproto::ICMP, Protocol::V4),
            IpAddr::V6(_) => (AddressFamily::INET6, ipproto::ICMPV6, Protocol::V6),
        };
        let socket = socket_with(family, SocketType::RAW, SocketFlags::CLOEXEC, Some(icmp))?;
        // Ignore the kernel's cached path MTU, since that is what is being measured.
        match protocol {
            Protocol::V4 => set_ip_mtu_discover(&socket, Ipv4PathMtuDiscovery::PROBE)?,
            Protocol::V6 => set_ipv6_mtu_discover(&socket, Ipv6PathMtuDiscovery::PROBE)?,
        }
        // A connected socket receives only that host's packets, and errors for packets sent to it.
        connect(&socket, &SocketAddr::new(to, 0))?;
        Ok(Self {
            socket,
            protocol,
            identifier: entropy::bytes()?,
            number: 0,
            reply_timeout: REPLY_TIMEOUT,
        })
    }

    /// The kernel's current path MTU estimate, in bytes.
    fn mtu(&self) -> io::Result<u32> {
        let mtu = match self.protocol {
            Protocol::V4 => ip_mtu(&self.socket)?,
            Protocol::V6 => ipv6_mtu(&self.socket)?,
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
        let build_request =
            build_request(self.protocol, self.identifier, self.number, packet_bytes);
        if let Err(error) = send(&self.socket, &build_request, SendFlags::empty()) {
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
        let (message, echo_reply) = match self.protocol {
            // The first byte holds the header length in 32-bit words.
            Protocol::V4 => {
                let header = packet
                    .first()
                    .map_or(0, |first| usize::from(first & 0x0f) * 4);
                (packet.get(header..).unwrap_or_default(), 0)
            }
            Protocol::V6 => (packet, 129),
        };
        let number = self.number.to_be_bytes();
        message.first() == Some(&echo_reply)
            && message.get(4..6) == Some(&self.identifier[..])
            && message.get(6..8) == Some(&number[..])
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

/// Builds an echo request for an IP packet of `packet_bytes` (RFC 792, RFC 4443).
fn build_request(
    protocol: Protocol,
    identifier: [u8; 2],
    number: u16,
    packet_bytes: u32,
) -> Vec<u8> {
    let (ip_header_bytes, echo_request) = match protocol {
        Protocol::V4 => (20, 8),
        Protocol::V6 => (40, 128),
    };
    let bytes = usize::try_from(packet_bytes).unwrap_or(usize::MAX);
    let length = bytes.saturating_sub(ip_header_bytes).max(ICMP_HEADER_BYTES);
    let mut message = vec![0; length];
    message[0] = echo_request;
    message[4..6].copy_from_slice(&identifier);
    message[6..8].copy_from_slice(&number.to_be_bytes());
    // The kernel computes the ICMPv6 checksum, which covers the addresses.
    if protocol == Protocol::V4 {
        let sum = checksum(&message).to_be_bytes();
        message[2..4].copy_from_slice(&sum);
    }
    message
}

/// The internet's checksum (RFC 1071).
fn checksum(message: &[u8]) -> u16 {
    let sum: u32 = message
        .chunks(2)
        .map(|pair| {
            let low = pair.get(1).copied().unwrap_or(0);
            u32::from(u16::from_be_bytes([pair[0], low]))
        })
        .sum();
    let folded = (sum & 0xffff) + (sum >> 16);
    let folded = (folded & 0xffff) + (folded >> 16);
    !u16::try_from(folded).unwrap_or(u16::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_has_the_right_size_and_checksum() {
        for (protocol, bytes, length) in [
            (Protocol::V4, 1_500, 1_480),
            (Protocol::V4, 1_501, 1_481),
            (Protocol::V6, 1_500, 1_460),
            (Protocol::V4, 0, ICMP_HEADER_BYTES),
        ] {
            let build_request = build_request(protocol, [0xab, 0xcd], 7, bytes);
            assert_eq!(build_request.len(), length);
            assert_eq!(build_request[4..8], [0xab, 0xcd, 0, 7]);
            if protocol == Protocol::V4 {
                // A message that includes its checksum sums to zero.
                assert_eq!(checksum(&build_request), 0);
            }
        }
    }

    #[test]
    fn the_search_finds_the_exact_limit_or_stops_at_a_size_that_passes() {
        for (lost, limit) in [(1_500, 1_450), (1_500, 1_499), (9_000, 1_500), (1_500, 84)] {
            assert_eq!(largest_passing(lost, |size| Some(size <= limit)), limit);
        }
        let interrupted = |size| (size < 1_000).then_some(true);
        assert_eq!(largest_passing(1_500, interrupted), 792);
    }

    #[test]
    fn the_sum_is_that_of_the_rfc() {
        // RFC 1071, 3: the sum of these is ddf2.
        let bytes = [0x00, 0x01, 0xf2, 0x03, 0xf4, 0xf5, 0xf6, 0xf7];
        assert_eq!(checksum(&bytes), !0xddf2);
        assert_eq!(checksum(&[0xff]), !0xff00);
    }
}
