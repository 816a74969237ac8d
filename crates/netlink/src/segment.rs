//! The TCP segment that makes a silent client send a packet.

use std::net::{IpAddr, SocketAddr};

const SEGMENT_BYTES: u8 = 20;
const TCP: u8 = 6;
const ACK: u8 = 0x10;

pub fn bare_ack(from: SocketAddr, to: SocketAddr, sequence: u32) -> [u8; SEGMENT_BYTES as usize] {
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
    segment[16..18].copy_from_slice(&checksum(&covered));
    segment
}

/// The Internet checksum of an even number of bytes.
pub fn checksum(bytes: &[u8]) -> [u8; 2] {
    let words = bytes
        .as_chunks()
        .0
        .iter()
        .map(|word| u16::from_be_bytes(*word));
    let sum = words.fold(0_u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(word);
        sum + u16::from(carry)
    });
    (!sum).to_be_bytes()
}
