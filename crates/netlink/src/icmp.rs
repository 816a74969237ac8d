//! ICMP echo requests and replies on raw sockets (RFC 792, RFC 4443).

use std::io;
use std::os::fd::OwnedFd;

use rustix::net::{AddressFamily, SocketFlags, SocketType, ipproto, socket_with};

use crate::segment::checksum;

/// Type, code, checksum, identifier and sequence number.
const ICMP_HEADER_BYTES: usize = 8;

/// Needs `CAP_NET_RAW`.
pub fn socket(ipv4: bool, flags: SocketFlags) -> io::Result<OwnedFd> {
    let (family, protocol) = if ipv4 {
        (AddressFamily::INET, ipproto::ICMP)
    } else {
        (AddressFamily::INET6, ipproto::ICMPV6)
    };
    let flags = flags | SocketFlags::CLOEXEC;
    Ok(socket_with(family, SocketType::RAW, flags, Some(protocol))?)
}

/// An echo request, padded so that its IP packet has at least `packet_bytes`.
pub fn request(ipv4: bool, identifier: [u8; 2], number: u16, packet_bytes: u32) -> Vec<u8> {
    let (ip_header_bytes, echo_request) = if ipv4 { (20, 8) } else { (40, 128) };
    let length = packet_bytes.saturating_sub(ip_header_bytes) as usize;
    let mut message = vec![0_u8; length.max(ICMP_HEADER_BYTES)];
    message[0] = echo_request;
    message[4..6].copy_from_slice(&identifier);
    message[6..8].copy_from_slice(&number.to_be_bytes());
    // The kernel computes the ICMPv6 checksum, which covers the addresses.
    if ipv4 {
        let sum = checksum(&message);
        message[2..4].copy_from_slice(&sum);
    }
    message
}

/// The ICMP message of a received packet, if it is an echo reply.
pub fn reply(ipv4: bool, packet: &[u8]) -> Option<&[u8]> {
    // Only an IPv4 packet comes with its header, whose length in 32-bit words is in the first byte.
    let (start, echo_reply) = if ipv4 {
        (usize::from(*packet.first()? & 0x0f) * 4, 0)
    } else {
        (0, 129)
    };
    let message = packet.get(start..)?;
    (message.first() == Some(&echo_reply)).then_some(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_has_the_right_size_and_checksum() {
        for (ipv4, bytes, length) in [
            (true, 1_500, 1_480),
            (true, 1_501, 1_481),
            (false, 1_500, 1_460),
            (true, 0, ICMP_HEADER_BYTES),
        ] {
            let message = request(ipv4, [0xab, 0xcd], 7, bytes);
            assert_eq!(message.len(), length);
            assert_eq!(message[4..8], [0xab, 0xcd, 0, 7]);
            if ipv4 {
                // A message that includes its checksum sums to zero.
                assert_eq!(checksum(&message), [0, 0]);
            }
        }
    }

    #[test]
    fn the_sum_is_that_of_the_rfc() {
        // RFC 1071, 3: the sum of these is ddf2.
        let bytes = [0x00, 0x01, 0xf2, 0x03, 0xf4, 0xf5, 0xf6, 0xf7];
        assert_eq!(checksum(&bytes), [!0xdd, !0xf2]);
        assert_eq!(checksum(&[0xff]), [!0xff, !0x00]);
    }
}
