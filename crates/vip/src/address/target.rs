//! Where the VIP belongs on this host: the interface that the spec names, the one whose network holds it, or the loopback.

use std::cmp::Reverse;
use std::fmt;
use std::fs;
use std::net::IpAddr;
use std::path::Path;

use crate::address::netlink::{Address, Link};
use crate::error::VipError;
use khactl_netlink::frames::Mac;

/// A VIP as the spec has it. The prefix only helps to select the interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Vip {
    pub address: IpAddr,
    /// The prefix length.
    pub prefix: u8,
    pub interface: Selector,
    /// Routers deliver the VIP, so it is neither announced nor checked for conflicts.
    pub routed: bool,
}

/// How the interface is chosen.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Selector {
    /// The one whose network holds the VIP, or the loopback for a routed VIP.
    Auto,
    Named(String),
}

/// A VIP resolved to an interface. Equality compares the address, the mode and the interface index, not the name or MAC address.
#[derive(Debug, Clone)]
pub struct Target {
    pub address: IpAddr,
    /// The interface index, which changes if the interface is recreated.
    pub index: u32,
    pub interface: String,
    /// The interface's MAC address when it was selected.
    pub mac: Mac,
    pub routed: bool,
}

impl PartialEq for Target {
    fn eq(&self, other: &Self) -> bool {
        (self.address, self.index, self.routed) == (other.address, other.index, other.routed)
    }
}

impl Eq for Target {}

impl Target {
    /// Whether this is an IPv6 VIP and IPv6 is disabled on its interface. The sysctl can change at any time.
    pub(crate) fn is_ipv6_off(&self) -> bool {
        let all = Path::new("/proc/sys/net/ipv6");
        let setting = all.join("conf").join(&self.interface);
        let setting = fs::read_to_string(setting.join("disable_ipv6"));
        // Where the kernel was started without IPv6 there is no such directory; an interface that is gone has no setting.
        self.address.is_ipv6() && setting.map_or(!all.exists(), |off| off.trim() != "0")
    }
}

impl fmt::Display for Vip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.prefix)
    }
}

impl Vip {
    /// Selects the VIP's interface.
    pub(crate) fn resolve(
        &self,
        links: &[Link],
        addresses: &[Address],
    ) -> Result<Target, VipError> {
        let link = match &self.interface {
            Selector::Named(name) => {
                links
                    .iter()
                    .find(|link| link.name == *name)
                    .ok_or_else(|| VipError::NoInterface {
                        vip: self.to_string(),
                        interface: name.clone(),
                    })?
            }
            Selector::Auto => self
                .find(links, addresses)
                .ok_or_else(|| VipError::NoNetwork {
                    vip: self.to_string(),
                })?,
        };
        let mac = link.mac.or(self.routed.then_some([0; 6]));
        let mac = mac.ok_or_else(|| VipError::NoEthernet {
            vip: self.to_string(),
            interface: link.name.clone(),
        })?;
        Ok(Target {
            address: self.address,
            index: link.index,
            interface: link.name.clone(),
            mac,
            routed: self.routed,
        })
    }

    /// The interface whose network contains the VIP, by the same rule as `khactl preflight`. Among several, prefers the VIP's own
    /// prefix length, then the longest.
    fn find<'l>(&self, links: &'l [Link], addresses: &[Address]) -> Option<&'l Link> {
        if self.routed {
            return links.iter().find(|link| link.loopback);
        }
        addresses
            .iter()
            .filter(|own| own.address != self.address)
            .filter(|own| same_network(own.address, self.address, own.prefix))
            .filter_map(|own| {
                let mut links = links.iter().filter(|link| !link.loopback);
                Some((own.prefix, links.find(|link| link.index == own.index)?))
            })
            .max_by_key(|(prefix, link)| (*prefix == self.prefix, *prefix, Reverse(link.index)))
            .map(|(_, link)| link)
    }
}

/// Whether both are in one network of `prefix` bits.
pub(crate) fn same_network(left: IpAddr, right: IpAddr, prefix: u8) -> bool {
    let (left, right, bits) = match (left, right) {
        (IpAddr::V4(left), IpAddr::V4(right)) => {
            (u128::from(left.to_bits()), u128::from(right.to_bits()), 32)
        }
        (IpAddr::V6(left), IpAddr::V6(right)) => (left.to_bits(), right.to_bits(), 128),
        _ => return false,
    };
    let host_bits = u32::from(bits - prefix.min(bits));
    let differing = left ^ right;
    differing.checked_shr(host_bits).unwrap_or(0) == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link(index: u32, name: &str) -> Link {
        Link {
            index,
            name: name.to_owned(),
            mac: Some([2, 0, 0, 0, 0, 1]),
            loopback: name == "lo",
            running: true,
        }
    }

    fn address(index: u32, text: &str) -> Address {
        Address {
            index,
            prefix: 24,
            address: text.parse().expect("address"),
        }
    }

    fn vip(text: &str, prefix: u8, interface: Selector) -> Vip {
        Vip {
            address: text.parse().expect("address"),
            prefix,
            interface,
            routed: false,
        }
    }

    #[test]
    fn auto_takes_the_interface_with_an_address_in_the_vips_network() {
        let links = [link(1, "lo"), link(2, "eth0"), link(3, "eth1")];
        let addresses = [
            address(1, "127.0.0.1"),
            address(2, "192.168.1.5"),
            address(3, "10.77.0.11"),
            address(3, "fd00:77::11"),
        ];
        let four = vip("10.77.0.100", 24, Selector::Auto);
        assert_eq!(
            four.resolve(&links, &addresses).expect("found").interface,
            "eth1"
        );
        let six = vip("fd00:77::100", 64, Selector::Auto);
        assert_eq!(six.resolve(&links, &addresses).expect("found").index, 3);
    }

    #[test]
    fn the_interface_that_carries_the_network_is_taken_and_not_its_parts() {
        // Parts of a bond or a bridge share its hardware address and have no addresses; a VLAN lies above both.
        let links = [
            link(2, "eth0"),
            link(3, "eth1"),
            link(4, "bond0"),
            link(5, "bond0.10"),
            link(6, "br0"),
        ];
        let addresses = [
            address(4, "192.168.1.5"),
            address(5, "10.77.0.11"),
            address(6, "10.78.0.11"),
        ];
        for (wanted, found) in [
            ("192.168.1.100", "bond0"),
            ("10.77.0.100", "bond0.10"),
            ("10.78.0.100", "br0"),
        ] {
            let target = vip(wanted, 24, Selector::Auto).resolve(&links, &addresses);
            assert_eq!(target.expect("found").interface, found);
        }
        let named = vip("10.77.0.100", 24, Selector::Named("bond0.10".to_owned()));
        assert_eq!(named.resolve(&links, &addresses).expect("found").index, 5);
    }

    #[test]
    fn the_hosts_own_networks_decide_and_the_vips_prefix_between_them() {
        let links = [link(2, "eth0"), link(3, "eth1")];
        let wide = |index, text: &str, prefix| Address {
            prefix,
            ..address(index, text)
        };
        let found = |prefix, addresses: &[Address]| {
            let target = vip("10.77.0.100", prefix, Selector::Auto).resolve(&links, addresses);
            target.map(|target| target.interface).ok()
        };
        // Narrower than the network that it lies in.
        let one = [address(2, "10.77.0.11")];
        assert_eq!(found(28, &one), Some("eth0".to_owned()));
        // Wider, so that another network of the host lies in it too.
        let two = [address(2, "10.77.5.11"), address(3, "10.77.0.11")];
        assert_eq!(found(16, &two), Some("eth1".to_owned()));
        let nested = [address(2, "10.77.0.11"), wide(3, "10.77.9.11", 16)];
        assert_eq!(found(24, &nested), Some("eth0".to_owned()));
        assert_eq!(found(16, &nested), Some("eth1".to_owned()));
        // The host's own address alone is no network.
        assert_eq!(found(24, &[wide(2, "10.77.0.11", 32)]), None);
    }

    #[test]
    fn a_leftover_vip_does_not_select_its_own_interface() {
        let links = [link(2, "eth0")];
        let addresses = [address(2, "10.77.0.100")];
        assert!(matches!(
            vip("10.77.0.100", 24, Selector::Auto).resolve(&links, &addresses),
            Err(VipError::NoNetwork { .. })
        ));
    }

    #[test]
    fn a_named_interface_is_taken_without_looking_at_networks() {
        let links = [link(2, "eth0")];
        let named = vip("10.77.0.100", 24, Selector::Named("eth0".to_owned()));
        assert_eq!(named.resolve(&links, &[]).expect("found").index, 2);
        let missing = vip("10.77.0.100", 24, Selector::Named("eth9".to_owned()));
        assert!(matches!(
            missing.resolve(&links, &[]),
            Err(VipError::NoInterface { .. })
        ));
    }

    #[test]
    fn a_routed_vip_is_on_the_loopback_or_on_a_named_interface_of_any_type() {
        let links = [
            link(1, "lo"),
            link(2, "eth0"),
            Link {
                mac: None,
                ..link(3, "tun0")
            },
        ];
        for (interface, index) in [(Selector::Auto, 1), (Selector::Named("tun0".to_owned()), 3)] {
            let routed = Vip {
                routed: true,
                ..vip("10.77.0.100", 24, interface)
            };
            let target = routed.resolve(&links, &[address(2, "10.77.0.11")]);
            assert_eq!(target.expect("found").index, index);
        }
    }

    #[test]
    fn networks_are_compared_by_the_prefix_alone() {
        let of = |text: &str| text.parse::<IpAddr>().expect("address");
        assert!(same_network(of("10.0.0.1"), of("10.0.0.254"), 24));
        assert!(!same_network(of("10.0.0.1"), of("10.0.1.1"), 24));
        assert!(same_network(of("10.0.0.1"), of("99.0.0.1"), 0));
        assert!(!same_network(of("10.0.0.1"), of("10.0.0.2"), 32));
        assert!(!same_network(of("10.0.0.1"), of("fd00::1"), 0));
    }
}
