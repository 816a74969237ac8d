//! The wire format of a list of clients.

use std::net::{IpAddr, SocketAddr};

use khactl_proto::v1;

/// So many IPv6 clients fit into one message of the control socket.
pub(super) const CLIENTS_MAX: usize = 50_000;

pub(super) fn encode(host_id: u64, clients: &[SocketAddr]) -> v1::VipClientList {
    let (mut ipv4, mut ipv6) = (Vec::new(), Vec::new());
    for client in clients {
        let port = client.port().to_be_bytes();
        match client.ip() {
            IpAddr::V4(address) => ipv4.extend(address.octets().into_iter().chain(port)),
            IpAddr::V6(address) => ipv6.extend(address.octets().into_iter().chain(port)),
        }
    }
    v1::VipClientList {
        host_id,
        ipv4: ipv4.into(),
        ipv6: ipv6.into(),
    }
}

/// `None` if it is truncated or too long, or has an address that no client of a VIP can have.
pub(super) fn decode(wire: &v1::VipClientList) -> Option<Vec<SocketAddr>> {
    let ((ipv4, []), (ipv6, [])) = (wire.ipv4.as_chunks::<6>(), wire.ipv6.as_chunks::<18>()) else {
        return None;
    };
    if ipv4.len() + ipv6.len() > CLIENTS_MAX {
        return None;
    }
    let ipv4 = ipv4.iter().map(|&[address @ .., high, low]| {
        SocketAddr::from((address, u16::from_be_bytes([high, low])))
    });
    let ipv6 = ipv6.iter().map(|&[address @ .., high, low]| {
        SocketAddr::from((address, u16::from_be_bytes([high, low])))
    });
    let possible =
        |client: &SocketAddr| !client.ip().is_multicast() && !client.ip().is_unspecified();
    ipv4.chain(ipv6)
        .map(|client| possible(&client).then_some(client))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_of_both_families_is_read_back() {
        let clients = ["10.0.0.7:40001", "[fd00::7]:65535"].map(|text| text.parse().unwrap());
        assert_eq!(decode(&encode(3, &clients)).unwrap(), clients);
    }

    #[test]
    fn a_truncated_overlong_or_impossible_list_is_refused() {
        let client: SocketAddr = "10.0.0.7:40001".parse().unwrap();
        let mut truncated = encode(3, &[client]);
        truncated.ipv4.truncate(5);
        assert_eq!(decode(&truncated), None);
        assert!(decode(&encode(3, &vec![client; CLIENTS_MAX])).is_some());
        assert_eq!(decode(&encode(3, &vec![client; CLIENTS_MAX + 1])), None);
        assert_eq!(decode(&encode(3, &["224.0.0.1:80".parse().unwrap()])), None);
    }
}
