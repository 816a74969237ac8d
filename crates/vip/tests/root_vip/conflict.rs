//! Address conflicts: detection before the first claim, and defense while the VIP is held.

use std::time::Duration;

use crate::network::{Network, VIP, VIP6, config_for, until};
use crate::sniffer::{Sniffer, claim};
use khactl_proto::v1;
use khactl_sys::clock::monotonic;

/// A host and a configuration with both VIPs.
fn with_both(name: &'static str, hosts: u64) -> (Network, v1::VipFeedRequest) {
    let mut network = Network::new(name, hosts);
    network.host(1).ip("addr add fd00:99::11/64 dev eth0 nodad");
    network.host(1).serve();
    network.host(1).start();
    let mut config = config_for(1, &[1]);
    config.addresses.push(v1::VipAddress {
        cidr: format!("{VIP6}/64"),
        interface: "auto".to_owned(),
    });
    (network, config)
}

#[test]
fn a_vip_that_another_machine_has_is_not_taken_until_that_is_gone() {
    for (name, address, length) in [("use4", VIP, 32), ("use6", VIP6, 128)] {
        let (mut network, config) = with_both(name, 2);
        network.host(2).ip("addr add fd00:99::12/64 dev eth0 nodad");
        network
            .host(2)
            .ip(&format!("addr add {address}/{length} dev eth0 nodad"));
        let expected = format!("the VIP {address} is in use by {}", network.host(2).mac());
        network.host(1).push_config(config);
        until("the other machine is named", || {
            network.host(1).reason() == expected
        });
        let status = network.host(1).status();
        let lease = status.lease.expect("lease");
        assert!(!lease.fit && !lease.holding, "{lease:?}");
        assert!(!network.host(1).has_vip() && !network.host(1).has_address(VIP6));
        assert!(
            status
                .problems
                .iter()
                .any(|p| p.code == "KHA3007" && p.text.starts_with(&expected)),
            "{:?}",
            status.problems
        );
        network
            .host(2)
            .ip(&format!("addr del {address}/{length} dev eth0"));
        until("both VIPs stand", || {
            network.host(1).has_vip() && network.host(1).has_address(VIP6)
        });
        assert_eq!(network.host(1).status().problems, []);
    }
}

#[test]
fn a_holder_defends_the_vip_against_a_conflicting_claim() {
    let (mut network, config) = with_both("clm", 2);
    let mut sniffer = Sniffer::of_client(&network);
    network.host(1).push_config(config);
    let (own, other) = (network.host(1).mac(), network.host(2).mac());
    until("the bursts of the takeover", || {
        sniffer.announcements(VIP, &own) >= 4 && sniffer.announcements(VIP6, &own) >= 4
    });
    for address in [VIP, VIP6] {
        let before = sniffer.announcements(address, &own);
        claim(network.host(2), address);
        // The regular one comes every ten seconds; four more are an answer.
        until("an answering burst", || {
            sniffer.announcements(address, &own) >= before + 4
        });
        let expected = format!("the VIP {address} is in use by {other}");
        until("it is told", || {
            let problems = network.host(1).status().problems;
            problems
                .iter()
                .any(|problem| problem.text.starts_with(&expected))
        });
        assert!(network.host(1).is_holding());
        until("it is found to be gone", || {
            network.host(1).status().problems.is_empty()
        });
    }
    assert!(network.host(1).has_vip() && network.host(1).has_address(VIP6));
}

#[test]
fn an_unannounced_conflict_is_detected_and_reported() {
    let (mut network, config) = with_both("slnt", 2);
    network.host(1).push_config(config);
    until("both VIPs stand", || {
        network.host(1).has_vip() && network.host(1).has_address(VIP6)
    });
    // Linux announces no address by itself.
    network.host(2).ip(&format!("addr add {VIP}/24 dev eth0"));
    let expected = format!("the VIP {VIP} is in use by {}", network.host(2).mac());
    until("it is told", || {
        let problems = network.host(1).status().problems;
        problems
            .iter()
            .any(|problem| problem.text.starts_with(&expected))
    });
    assert!(network.host(1).is_holding());
    network.host(2).ip(&format!("addr del {VIP}/24 dev eth0"));
    until("it is found to be gone", || {
        network.host(1).status().problems.is_empty()
    });
}

#[test]
fn a_handover_is_not_a_conflict() {
    take_turns("turn", VIP);
}

/// On that network, the peers' MAC addresses differ from those of their lease datagrams.
#[test]
fn a_handover_is_not_a_conflict_when_the_vip_and_the_lease_use_different_networks() {
    take_turns("seg", "10.98.0.100");
}

fn take_turns(name: &'static str, vip: &str) {
    let mut network = Network::new(name, 3);
    network.add_segment();
    for id in 1..=3 {
        network.host(id).serve();
        network.host(id).start();
        let mut config = config_for(id, &[1, 2, 3]);
        config.addresses[0].cidr = format!("{vip}/24");
        network.host(id).push_config(config);
    }
    let mut holder = 0;
    for _ in 0..3 {
        until("another holder", || {
            let now = network.hosts.iter().find(|host| host.is_holding());
            let changed = now.map(|host| host.id).filter(|id| *id != holder);
            holder = changed.unwrap_or(holder);
            changed.is_some()
        });
        until("the others are fit", || {
            network
                .hosts
                .iter()
                .all(|host| host.status().lease.expect("lease").fit)
        });
        // A claimant that is still unknown after 150 ms would be reported as a conflict.
        let deadline = monotonic() + Duration::from_millis(500);
        while monotonic() < deadline {
            for host in &network.hosts {
                assert_eq!(host.status().problems, []);
            }
        }
        network.host(holder).hand_over(0);
    }
}
