//! Encodes PROXY protocol v2 headers, which precede a client's bytes if the protocol is enabled. Pure.

use std::net::SocketAddr;

const SIGNATURE: [u8; 12] = *b"\r\n\r\n\0\r\nQUIT\n";
/// Version 2; the balancer's own connection, such as a health check.
const LOCAL: u8 = 0x20;
/// Version 2; a relayed connection.
const PROXY: u8 = 0x21;
const UNSPECIFIED: u8 = 0x00;
const TCP_OVER_IPV4: u8 = 0x11;
const TCP_OVER_IPV6: u8 = 0x21;

/// The header for the balancer's own connections.
pub(crate) fn local_header() -> Vec<u8> {
    header(LOCAL, UNSPECIFIED, &[])
}

/// The header with the client's address and the local address that it connected to.
pub(crate) fn header_of(client: SocketAddr, called: SocketAddr) -> Vec<u8> {
    let ports = [client.port().to_be_bytes(), called.port().to_be_bytes()].concat();
    match (client, called) {
        (SocketAddr::V4(client), SocketAddr::V4(called)) => {
            let addresses = [client.ip().octets(), called.ip().octets()].concat();
            header(PROXY, TCP_OVER_IPV4, &[addresses, ports].concat())
        }
        (SocketAddr::V6(client), SocketAddr::V6(called)) => {
            let addresses = [client.ip().octets(), called.ip().octets()].concat();
            header(PROXY, TCP_OVER_IPV6, &[addresses, ports].concat())
        }
        // A listener is of one family, and so are its clients.
        _ => local_header(),
    }
}

fn header(command: u8, family: u8, addresses: &[u8]) -> Vec<u8> {
    let length = u16::try_from(addresses.len()).unwrap_or(u16::MAX);
    let mut header = SIGNATURE.to_vec();
    header.extend([command, family]);
    header.extend(length.to_be_bytes());
    header.extend(addresses);
    header
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> SocketAddr {
        text.parse().expect("an address")
    }

    #[test]
    fn an_ipv4_header_has_28_bytes() {
        let encoded = header_of(address("10.77.0.200:50000"), address("10.77.0.100:6443"));
        assert_eq!(encoded[..12], SIGNATURE);
        assert_eq!(
            encoded[12..],
            [
                0x21, 0x11, 0, 12, 10, 77, 0, 200, 10, 77, 0, 100, 0xc3, 0x50, 0x19, 0x2b
            ]
        );
    }

    #[test]
    fn an_ipv6_header_has_52_bytes() {
        let encoded = header_of(address("[fd77::200]:50000"), address("[fd77::100]:6443"));
        assert_eq!(encoded.len(), 52);
        assert_eq!(encoded[12..16], [0x21, 0x21, 0, 36]);
        assert_eq!(encoded[16..18], [0xfd, 0x77]);
        assert_eq!(encoded[48..], [0xc3, 0x50, 0x19, 0x2b]);
    }

    #[test]
    fn a_check_uses_the_local_command() {
        assert_eq!(local_header()[12..], [0x20, 0x00, 0, 0]);
    }
}
