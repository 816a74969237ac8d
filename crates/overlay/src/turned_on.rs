//! Where khanode itself has turned forwarding on. Pure.
//!
//! The fact holds for one boot: if forwarding is already on after the next, the site wants it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::sysctls::{IPV4_FORWARDING, IPV6_FORWARDING, forwarding_of};

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TurnedOn {
    boot_id: String,
    /// The forwarding sysctls that khanode has found off.
    sysctls: BTreeSet<String>,
    /// The interfaces that forwarded IPv4 by their own setting before that.
    routers: BTreeSet<String>,
}

impl TurnedOn {
    /// The record for this boot. Without a stored one, the `originals` of the sysctls decide,
    /// although they do not say in which boot they were read.
    pub(crate) fn of_boot(
        stored: Option<Self>,
        originals: &BTreeMap<String, String>,
        boot_id: &str,
    ) -> Self {
        let sysctls = match stored {
            Some(stored) if stored.boot_id == boot_id => return stored,
            Some(_) => BTreeSet::new(),
            None => originals
                .iter()
                .filter(|(name, value)| is_forwarding(name) && *value == "0")
                .map(|(name, _)| name.clone())
                .collect(),
        };
        Self {
            boot_id: boot_id.to_owned(),
            sysctls,
            routers: BTreeSet::new(),
        }
    }

    /// Records that khanode changes a sysctl, while these interfaces forward IPv4.
    pub(crate) fn add(&mut self, name: &str, routers: &BTreeSet<String>) {
        if is_forwarding(name) && self.sysctls.insert(name.to_owned()) && name == IPV4_FORWARDING {
            self.routers.clone_from(routers);
        }
    }

    /// Whether the packets that arrive on an interface are forwarded only because of khanode.
    pub(crate) fn covers(&self, is_ipv4: bool, interface: &str) -> bool {
        if !is_ipv4 {
            return self.sysctls.contains(IPV6_FORWARDING);
        }
        self.sysctls.contains(&forwarding_of(interface))
            || (self.sysctls.contains(IPV4_FORWARDING) && !self.routers.contains(interface))
    }
}

fn is_forwarding(name: &str) -> bool {
    name == IPV4_FORWARDING || name.ends_with("/forwarding")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn covered(record: &TurnedOn) -> [bool; 3] {
        [(true, "eth0"), (true, "eth1"), (false, "eth0")]
            .map(|(is_ipv4, interface)| record.covers(is_ipv4, interface))
    }

    #[test]
    fn the_fact_survives_a_restart_but_not_a_reboot() {
        let originals = [(IPV4_FORWARDING.to_owned(), "0".to_owned())].into();
        let upgraded = TurnedOn::of_boot(None, &originals, "first");
        assert_eq!(covered(&upgraded), [true, true, false]);
        let restarted = TurnedOn::of_boot(Some(upgraded), &originals, "first");
        assert_eq!(covered(&restarted), [true, true, false]);
        let mut rebooted = TurnedOn::of_boot(Some(restarted), &originals, "second");
        assert_eq!(covered(&rebooted), [false; 3]);
        rebooted.add(IPV6_FORWARDING, &BTreeSet::new());
        assert_eq!(covered(&rebooted), [false, false, true]);
    }

    #[test]
    fn interfaces_that_the_site_made_forward_are_not_covered() {
        let routers = ["eth1".to_owned()].into();
        for name in [IPV4_FORWARDING, "ipv4/conf/eth0/forwarding"] {
            let mut record = TurnedOn::default();
            record.add(name, &routers);
            // Writing the global sysctl has erased the interfaces' own settings.
            record.add(name, &BTreeSet::new());
            assert_eq!(covered(&record), [true, false, false], "{name}");
        }
    }
}
