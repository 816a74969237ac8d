//! The rules of `spec.nodes.blockExternal`: other machines reach only what is published. Pure.

use std::net::IpAddr;

use khactl_model::spec::AddressPrefix;

use crate::Network;
use crate::firewall::{TABLE, hosts, keyword};
use crate::layout::{BRIDGE, VXLAN, routed_ranges};
use crate::netlink::Link;
use crate::turned_on::TurnedOn;

/// The kinds of devices that lead to a physical network. A network card has no kind.
const PHYSICAL_KINDS: [&str; 8] = [
    "", "bond", "team", "vlan", "macvlan", "ipvlan", "dsa", "ipoib",
];

/// The facts about the host that the rules depend on.
pub(crate) struct Host {
    pub(crate) links: Vec<Link>,
    /// Each with the index of its interface.
    pub(crate) addresses: Vec<(u32, AddressPrefix)>,
    pub(crate) turned_on: TurnedOn,
}

impl Host {
    /// A bridge is physical if one of its ports is.
    fn physical(&self) -> Vec<&Link> {
        let is_wired = |link: &Link| {
            // In a container, the host's own interfaces are ends of virtual pairs.
            let is_uplink = link.kind == "veth" && link.name.starts_with("eth");
            is_uplink || (!link.loopback && PHYSICAL_KINDS.contains(&link.kind.as_str()))
        };
        let has_wired_port = |bridge: &Link| {
            let mut links = self.links.iter();
            links.any(|port| port.master == Some(bridge.index) && is_wired(port))
        };
        let links = self.links.iter();
        links
            .filter(|link| is_wired(link) || (link.kind == "bridge" && has_wired_port(link)))
            .collect()
    }

    /// The host's addresses in the site's networks. kube-proxy's IPVS mode and a DNS cache put
    /// Services' addresses on dummy devices.
    fn site_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let is_of_site = |index: u32| {
            self.links.iter().any(|link| {
                link.index == index
                    && link.kind != "dummy"
                    && ![BRIDGE, VXLAN].contains(&link.name.as_str())
            })
        };
        let addresses = self.addresses.iter();
        addresses.filter_map(move |(index, own)| is_of_site(*index).then_some(own.address()))
    }
}

pub(crate) fn ruleset(network: &Network, host: &Host) -> String {
    let (to_ranges, routed) = (to_ranges(network, host), routed(network, host));
    let (to_ranges, routed) = (to_ranges.join("\n    "), routed.join("\n    "));
    let own = format!("{{ \"lo\", \"{BRIDGE}\", \"{VXLAN}\" }}");
    // A ClusterIP can lead to the host itself, so the input hook needs the rules too. A forwarded
    // packet that is neither translated nor sent into the pod network is the site's own.
    format!(
        "table inet {TABLE} {{
  chain external {{
    iifname {own} return
    ct state established,related return
    {to_ranges}
  }}
  chain external-input {{
    type filter hook input priority -10;
    jump external
  }}
  chain external-forward {{
    type filter hook forward priority -10;
    ct status dnat goto external
    oifname {own} goto external
  }}
  chain external-routing {{
    type filter hook postrouting priority 120;
    {routed}
  }}
}}
"
    )
}

/// Drops by the destination before any translation, so that whatever is published still passes.
fn to_ranges(network: &Network, host: &Host) -> Vec<String> {
    let mut ranges = routed_ranges(&network.pod_cidrs);
    ranges.extend(&network.service_cidrs);
    let (ip, hosts) = (keyword(network.address), hosts(network));
    let mut rules = vec![format!("{ip} saddr {{ {hosts} }} return")];
    for allowed in &network.config.allow_external_from {
        let (first, prefix) = (allowed.network(), allowed.prefix());
        rules.push(format!("{} saddr {first}/{prefix} return", keyword(first)));
    }
    // A range may overlap one of the site's networks, and the host must stay reachable there.
    let overlapping = host
        .site_addresses()
        .filter(|own| ranges.iter().any(|range| range.contains(*own)));
    rules.extend(overlapping.map(|own| format!("ct original {} daddr {own} return", keyword(own))));
    for range in ranges {
        let destination = format!("{} daddr {range}", keyword(range.address()));
        rules.push(format!("ct original {destination} drop"));
        rules.push(format!("ct state invalid,untracked {destination} drop"));
    }
    rules
}

/// Drops what the host would not route between physical interfaces without khanode. The rules run
/// after the source NAT, so that they can tell whether the site translates a connection. At that
/// hook, a bridged packet has no input interface. Indexes need no quoting, unlike names.
fn routed(network: &Network, host: &Host) -> Vec<String> {
    let physical = host.physical();
    let (mut translated, mut drops) = (Vec::new(), Vec::new());
    for pods in &network.pod_cidrs {
        let (ip, is_ipv4) = (keyword(pods.address()), pods.address().is_ipv4());
        // khanode's own masquerading also translates a packet with a forged source.
        translated.push(format!(
            "ct status snat ct original {ip} saddr != {pods} accept"
        ));
        let family = if is_ipv4 { "ipv4" } else { "ipv6" };
        for Link { index, name, .. } in &physical {
            if host.turned_on.covers(is_ipv4, name) {
                drops.push(format!(
                    "meta nfproto {family} iif {index} oif != {index} drop"
                ));
            }
        }
    }
    if drops.is_empty() {
        return drops;
    }
    let indexes: Vec<String> = physical.iter().map(|link| link.index.to_string()).collect();
    let passed = vec![
        "ct state established,related accept".to_owned(),
        format!("oif != {{ {} }} accept", indexes.join(", ")),
        "ct status dnat accept".to_owned(),
    ];
    [passed, translated, drops].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The index of each link is its position.
    fn host(links: &[(&str, &str, Option<u32>)]) -> Host {
        let links = links.iter().zip(0..);
        let links = links.map(|(&(name, kind, master), index)| Link {
            index,
            name: name.to_owned(),
            kind: kind.to_owned(),
            mac: None,
            mtu: 1_500,
            up: true,
            master,
            loopback: name == "lo",
            source: None,
        });
        Host {
            links: links.collect(),
            addresses: Vec::new(),
            turned_on: TurnedOn::default(),
        }
    }

    #[test]
    fn tunnels_and_the_bridges_of_guests_are_not_physical() {
        let host = host(&[
            ("lo", "", None),
            ("br0", "bridge", None),
            ("bond0", "bond", Some(1)),
            ("eno1", "", Some(2)),
            ("eno2.7", "vlan", None),
            ("virbr0", "bridge", None),
            ("vnet0", "tun", Some(5)),
            (BRIDGE, "bridge", None),
            ("veth1", "veth", Some(7)),
            (VXLAN, "vxlan", None),
            ("wg0", "wireguard", None),
        ]);
        let names: Vec<&str> = host.physical().iter().map(|it| it.name.as_str()).collect();
        assert_eq!(names, ["br0", "bond0", "eno1", "eno2.7"]);
    }

    #[test]
    fn the_addresses_of_services_and_of_the_pod_network_are_not_the_sites() {
        let mut host = host(&[
            ("wg0", "wireguard", None),
            ("kube-ipvs0", "dummy", None),
            (BRIDGE, "bridge", None),
        ]);
        let addresses = ["10.100.0.1/24", "10.96.0.10/32", "10.244.1.1/24"];
        host.addresses = (0..).zip(addresses.map(|it| it.parse().unwrap())).collect();
        let found: Vec<IpAddr> = host.site_addresses().collect();
        assert_eq!(found, [IpAddr::from([10, 100, 0, 1])]);
    }
}
