//! The wire format of a list of clients.

use std::net::{IpAddr, SocketAddr};

use khactl_balancer::Flow;
use khactl_proto::v1;

/// So many IPv6 clients fit into one message of the control socket.
pub(super) const CLIENTS_MAX: usize = 50_000;

/// Stands for the port of the API's clients, which their list does not name.
pub(super) const API_PORT: u16 = 0;

pub(super) fn encode(host_id: u64, flows: &[Flow], of_services: bool) -> v1::VipClientList {
    let (mut ipv4, mut ipv6) = (Vec::new(), Vec::new());
    for Flow { client, .. } in flows {
        let port = client.port().to_be_bytes();
        match client.ip() {
            IpAddr::V4(address) => ipv4.extend(address.octets().into_iter().chain(port)),
            IpAddr::V6(address) => ipv6.extend(address.octets().into_iter().chain(port)),
        }
    }
    let of_family = |ipv4: bool| {
        flows
            .iter()
            .filter(move |flow| of_services && flow.client.is_ipv4() == ipv4)
    };
    let in_order = of_family(true).chain(of_family(false));
    let ports: Vec<u8> = in_order.flat_map(|flow| flow.port.to_be_bytes()).collect();
    v1::VipClientList {
        host_id,
        ipv4: ipv4.into(),
        ipv6: ipv6.into(),
        of_services,
        ports: ports.into(),
    }
}

/// `None` if it is truncated or too long, or has an address that no client of a VIP can have.
pub(super) fn decode(wire: &v1::VipClientList) -> Option<Vec<Flow>> {
    let ((ipv4, []), (ipv6, [])) = (wire.ipv4.as_chunks::<6>(), wire.ipv6.as_chunks::<18>()) else {
        return None;
    };
    let count = ipv4.len() + ipv6.len();
    if count > CLIENTS_MAX || wire.ports.len() != usize::from(wire.of_services) * 2 * count {
        return None;
    }
    let ipv4 = ipv4.iter().map(|&[address @ .., high, low]| {
        SocketAddr::from((address, u16::from_be_bytes([high, low])))
    });
    let ipv6 = ipv6.iter().map(|&[address @ .., high, low]| {
        SocketAddr::from((address, u16::from_be_bytes([high, low])))
    });
    let named = wire.ports.as_chunks::<2>().0.iter().copied();
    let ports = named
        .map(u16::from_be_bytes)
        .chain(std::iter::repeat(API_PORT));
    let possible =
        |client: &SocketAddr| !client.ip().is_multicast() && !client.ip().is_unspecified();
    ipv4.chain(ipv6)
        .zip(ports)
        .map(|(client, port)| possible(&client).then_some(Flow { client, port }))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flow(client: &str, port: u16) -> Flow {
        let client = client.parse().unwrap();
        Flow { client, port }
    }

    #[test]
    fn a_list_of_both_families_is_read_back() {
        let flows = [flow("[fd00::7]:65535", 443), flow("10.0.0.7:40001", 80)];
        assert_eq!(
            decode(&encode(3, &flows, true)).unwrap(),
            [flows[1], flows[0]]
        );
        let of_api = [
            flow("10.0.0.7:40001", API_PORT),
            flow("[fd00::7]:65535", API_PORT),
        ];
        assert_eq!(decode(&encode(3, &flows, false)).unwrap(), of_api);
    }

    #[test]
    fn a_truncated_overlong_or_impossible_list_is_refused() {
        let client = flow("10.0.0.7:40001", 80);
        let (mut addresses, mut ports) = (encode(3, &[client], false), encode(3, &[client], true));
        addresses.ipv4.truncate(5);
        ports.ports.truncate(1);
        assert_eq!((decode(&addresses), decode(&ports)), (None, None));
        assert!(decode(&encode(3, &vec![client; CLIENTS_MAX], true)).is_some());
        assert_eq!(
            decode(&encode(3, &vec![client; CLIENTS_MAX + 1], true)),
            None
        );
        assert_eq!(decode(&encode(3, &[flow("224.0.0.1:80", 80)], false)), None);
    }
}
