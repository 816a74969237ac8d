//! The TCP segments that make a silent client send a packet, and that reset its connection.

use std::net::{IpAddr, SocketAddr};

const SEGMENT_BYTES: u8 = 20;
const TCP: u8 = 6;
const ACK: u8 = 0x10;
const RST: u8 = 0x04;

type Segment = [u8; SEGMENT_BYTES as usize];

pub fn bare_ack(from: SocketAddr, to: SocketAddr, sequence: u32) -> Segment {
    with_flags(from, to, sequence, ACK)
}

/// The receiver obeys it only if `sequence` is exactly the number that it expects next.
pub fn reset(from: SocketAddr, to: SocketAddr, sequence: u32) -> Segment {
    with_flags(from, to, sequence, RST)
}

/// The header of a TCP segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Received {
    pub from: SocketAddr,
    pub to: SocketAddr,
    /// The sequence number that its sender expects next; `None` if the sender has no established connection.
    pub acknowledged: Option<u32>,
}

impl Received {
    /// `None` unless this is an IP packet without options or extension headers that begins a TCP segment.
    pub fn parse(packet: &[u8]) -> Option<Self> {
        fn bytes<const N: usize>(packet: &[u8], start: usize) -> Option<[u8; N]> {
            packet.get(start..)?.first_chunk().copied()
        }
        let (from, to, header): (IpAddr, IpAddr, _) = match bytes::<10>(packet, 0)? {
            [0x45, .., TCP] => (
                bytes::<4>(packet, 12)?.into(),
                bytes::<4>(packet, 16)?.into(),
                20,
            ),
            [0x60..=0x6f, _, _, _, _, _, TCP, ..] => (
                bytes::<16>(packet, 8)?.into(),
                bytes::<16>(packet, 24)?.into(),
                40,
            ),
            _ => return None,
        };
        let port = |offset: usize| bytes(packet, header + offset).map(u16::from_be_bytes);
        let [flags] = bytes(packet, header + 13)?;
        let number = u32::from_be_bytes(bytes(packet, header + 8)?);
        Some(Self {
            from: SocketAddr::new(from, port(0)?),
            to: SocketAddr::new(to, port(2)?),
            acknowledged: (flags & (ACK | RST) == ACK).then_some(number),
        })
    }
}

fn with_flags(from: SocketAddr, to: SocketAddr, sequence: u32, flags: u8) -> Segment {
    let mut segment = [0; SEGMENT_BYTES as usize];
    segment[..2].copy_from_slice(&from.port().to_be_bytes());
    segment[2..4].copy_from_slice(&to.port().to_be_bytes());
    segment[4..8].copy_from_slice(&sequence.to_be_bytes());
    segment[12..16].copy_from_slice(&[(SEGMENT_BYTES / 4) << 4, flags, 0x04, 0]);
    // The pseudo-headers of IPv4 and IPv6 have the same nonzero words.
    let mut covered = vec![0, TCP, 0, SEGMENT_BYTES];
    for address in [from.ip(), to.ip()] {
        match address {
            IpAddr::V4(address) => covered.extend(address.octets()),
            IpAddr::V6(address) => covered.extend(address.octets()),
        }
    }
    covered.extend(segment);
    segment[16..18].copy_from_slice(&checksum(&covered));
    segment
}

/// The Internet checksum (RFC 1071).
pub fn checksum(bytes: &[u8]) -> [u8; 2] {
    let words = bytes
        .chunks(2)
        .map(|pair| u16::from_be_bytes([pair[0], pair.get(1).copied().unwrap_or(0)]));
    let sum = words.fold(0_u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(word);
        sum + u16::from(carry)
    });
    (!sum).to_be_bytes()
}
