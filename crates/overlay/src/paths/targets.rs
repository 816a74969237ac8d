//! Whom a host probes: the members, and its neighbors on a ring of all hosts, which probe it in turn. Pure.

use std::net::{IpAddr, Ipv4Addr};

use khactl_model::nodes::{PATHS_MAX, Peer};

use crate::netlink::Mac;
use crate::{Network, layout};

/// How many neighbors on each side.
const SIDE: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) address: IpAddr,
    pub(super) mac: Mac,
    /// Its own address in the pod network.
    pub(super) gateway: Ipv4Addr,
}

/// Scatters adjacent addresses, so that the ring crosses racks and subnets. A join changes the targets of only its neighbors.
fn position(address: IpAddr) -> u64 {
    let bits = match address {
        IpAddr::V4(address) => u64::from(address.to_bits()),
        IpAddr::V6(address) => (address.segments().into_iter()).fold(0_u64, |sum, part| {
            sum.wrapping_mul(65_599) ^ u64::from(part)
        }),
    };
    bits.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

fn target((peer, mac): (&Peer, Mac)) -> Option<Target> {
    let gateway = peer
        .ranges
        .iter()
        .find_map(|range| match layout::gateway(*range) {
            IpAddr::V4(gateway) => Some(gateway),
            IpAddr::V6(_) => None,
        })?;
    Some(Target {
        address: peer.address,
        mac,
        gateway,
    })
}

/// At most [`PATHS_MAX`], by address.
pub(super) fn choose(network: &Network) -> Vec<Target> {
    let own = position(network.address);
    let mut ring: Vec<Target> = layout::remote_peers(network).filter_map(target).collect();
    ring.sort_by_cached_key(|target| position(target.address).wrapping_sub(own));
    let is_member = |target: &&Target| {
        let mut servers = network.config.api_servers.iter();
        servers.any(|server| server.ip() == target.address)
    };
    let members = ring.iter().filter(is_member).take(PATHS_MAX - 2 * SIDE);
    let neighbors = ring.iter().take(SIDE).chain(ring.iter().rev().take(SIDE));
    let mut chosen: Vec<Target> = members.chain(neighbors).copied().collect();
    chosen.sort_unstable_by_key(|target| target.address);
    chosen.dedup();
    chosen
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use khactl_model::nodes::NetworkConfig;
    use khactl_model::spec::AddressPrefix;

    use super::*;

    #[test]
    fn every_host_probes_the_members_and_a_few_hosts_that_probe_it_too() {
        for count in [1_u8, 2, 3, 8, 100] {
            let peer = |id: u8| Peer {
                address: [10, 0, 0, id].into(),
                ranges: vec![AddressPrefix::new([10, 244, id, 0].into(), 24).unwrap()],
            };
            let member = peer(1).address;
            let mut pairs = BTreeSet::new();
            for own in (1..=count).map(peer) {
                let targets = choose(&Network {
                    address: own.address,
                    pod_cidrs: vec!["10.244.0.0/16".parse().unwrap()],
                    service_cidrs: Vec::new(),
                    config: NetworkConfig {
                        ranges: own.ranges,
                        api_servers: vec![(member, 6443).into()],
                        ..NetworkConfig::default()
                    },
                    peers: (1..=count).map(peer).collect(),
                    runs_pods: true,
                });
                let least = usize::from(count - 1).min(2 * SIDE);
                assert!((least..=least + 1).contains(&targets.len()));
                pairs.extend(targets.iter().map(|target| (own.address, target.address)));
                assert_eq!(
                    pairs.contains(&(own.address, member)),
                    own.address != member
                );
            }
            for (from, to) in &pairs {
                assert!(*to == member || pairs.contains(&(*to, *from)));
            }
        }
    }
}
