//! Interface types, and interface removal, renaming and carrier loss. The VIP has its own interface here, so that lease traffic is
//! unaffected.

use std::time::Duration;

use crate::failover::ALL;
use crate::network::{Host, Network, VIP, VIP6, config_for, until};
use crate::sniffer::Sniffer;
use khactl_proto::v1;
use khactl_sys::clock::monotonic;

const OWN: &str = "10.98.0.100";

/// A lone host; `eth1` with 10.98.0.1/24 is one end of a cable whose other end is `far`.
fn with_cable(name: &'static str) -> (Network, v1::VipFeedRequest) {
    let mut network = Network::new(name, 1);
    network.host(1).serve();
    network.host(1).start();
    plug(&mut network);
    let mut config = config_for(1, &[1]);
    config.addresses[0].cidr = format!("{OWN}/24");
    (network, config)
}

fn plug(network: &mut Network) {
    let host = network.host(1);
    host.ip("link add eth1 type veth peer name far");
    host.ip("addr add 10.98.0.1/24 dev eth1");
    host.ip("link set eth1 up");
    host.ip("link set far up");
}

#[test]
fn an_interface_that_goes_away_is_a_reason_and_one_that_comes_back_carries_the_vip_again() {
    let (mut network, config) = with_cable("gone");
    network.host(1).push_config(config);
    until("the VIP stands", || network.host(1).has_address(OWN));
    network.host(1).ip("link del eth1");
    until("it is missed", || {
        let status = network.host(1).status();
        let problems = status.problems.iter();
        let lease = status.lease.expect("lease");
        let named = problems.filter(|problem| problem.code == "KHA3006");
        named.count() == 1
            && !lease.holding
            && lease.reason == "this host has no interface for the VIP"
    });
    plug(&mut network);
    until("the VIP stands again", || network.host(1).has_address(OWN));
    until("nothing hinders any more", || {
        network.host(1).status().problems.is_empty()
    });
}

#[test]
fn an_interface_without_carrier_is_a_reason_not_to_take_the_vip() {
    let (mut network, config) = with_cable("carr");
    network.host(1).ip("link set far down");
    network.host(1).push_config(config);
    until("the reason", || {
        network.host(1).reason() == "eth1 has no carrier"
    });
    let status = network.host(1).status();
    assert!(!status.addresses[0].carrier && !status.addresses[0].present);
    network.host(1).ip("link set far up");
    until("the VIP stands", || network.host(1).has_address(OWN));
    assert_eq!(network.host(1).reason(), "");
}

#[test]
fn a_holder_that_loses_its_client_link_hands_over() {
    let mut network = Network::new("dark", 3);
    network.add_segment();
    for id in ALL {
        let mut config = config_for(id, &ALL);
        config.addresses[0].cidr = format!("{OWN}/24");
        let host = network.host(id);
        host.serve();
        host.start();
        host.push_config(config);
    }
    let holder = |network: &Network| {
        let mut holders = network.hosts.iter().filter(|host| host.has_address(OWN));
        let holder = holders.next().map(|host| host.id);
        holder.filter(|_| holders.next().is_none())
    };
    until("one holds", || holder(&network).is_some());
    until("another could", || {
        let mut hosts = network.hosts.iter();
        hosts.all(|host| host.status().lease.is_some_and(|lease| lease.fit))
    });
    let first = holder(&network).expect("a holder");
    // The lease is still renewed over eth0, so khavip must hand over by itself.
    network.host(first).ip("link set eth1 down");
    until("another holds", || {
        holder(&network).is_some_and(|id| id != first)
    });
}

#[test]
fn a_renamed_interface_keeps_the_vip_under_its_new_name() {
    let (mut network, config) = with_cable("name");
    network.host(1).push_config(config);
    until("the VIP stands", || network.host(1).has_address(OWN));
    network.host(1).ip("link set eth1 down");
    network.host(1).ip("link set eth1 name lan0");
    network.host(1).ip("link set lan0 up");
    until("its new name", || {
        let status = network.host(1).status();
        status.addresses[0].interface == "lan0" && status.addresses[0].present
    });
    assert!(network.host(1).is_holding());
}

#[test]
fn a_bridge_carries_the_vip() {
    carries_the_vip("bridge", "link add over type bridge");
}

#[test]
fn a_bond_carries_the_vip() {
    carries_the_vip(
        "bond",
        "link add over type bond mode active-backup miimon 50",
    );
}

#[test]
fn a_macvlan_carries_the_vip() {
    carries_the_vip("macvlan", "link add link eth1 name over type macvlan");
}

#[test]
fn a_vlan_carries_the_vip() {
    carries_the_vip("vlan", "link add link eth1 name over type vlan id 10");
}

fn carries_the_vip(kind: &str, how: &str) {
    let (mut network, config) = with_cable("kind");
    let host = network.host(1);
    host.ip("addr flush dev eth1");
    host.ip(how);
    assert!(
        !host.ip("-o link show dev over").is_empty(),
        "this kernel has no {kind}: scripts/test skips this test here"
    );
    if ["bridge", "bond"].contains(&kind) {
        // An interface must be down to join a bond.
        host.ip("link set eth1 down");
        host.ip("link set eth1 master over");
        host.ip("link set eth1 up");
    }
    host.ip("addr add 10.98.0.1/24 dev over");
    host.ip("link set over up");
    host.push_config(config);
    until(kind, || network.host(1).has_address(OWN));
    let status = network.host(1).status();
    assert_eq!(status.addresses[0].interface, "over");
    assert_eq!(status.problems, []);
    network.host(1).ip("link del over");
    until("it is gone", || !network.host(1).is_holding());
}

#[test]
fn a_host_whose_interface_takes_no_ipv6_is_not_fit_for_a_vip_of_both_families() {
    let mut network = Network::new("off6", 1);
    network.host(1).ip("addr add fd00:99::11/64 dev eth0 nodad");
    network.host(1).serve();
    network.host(1).start();
    let mut config = config_for(1, &[1]);
    config.addresses.push(v1::VipAddress {
        cidr: format!("{VIP6}/64"),
        interface: "auto".to_owned(),
    });
    network.host(1).push_config(config.clone());
    until("both VIPs stand", || {
        network.host(1).has_vip() && network.host(1).has_address(VIP6)
    });
    let setting = "/proc/sys/net/ipv6/conf/eth0/disable_ipv6";
    network
        .host(1)
        .inside(move || std::fs::write(setting, "1").expect("set"));
    until("the address that is missing is named", || {
        let status = network.host(1).status();
        let missing = status.problems.iter().find(|p| p.code == "KHA3009");
        missing.is_some_and(|problem| problem.text.contains(VIP6))
            && !status.lease.expect("lease").fit
    });
    // The VIPs no longer both resolve to an interface, but there is no successor, so the host keeps holding.
    config.confirmed = false;
    network.host(1).push_config(config);
    let until = monotonic() + Duration::from_secs(1);
    while monotonic() < until {
        assert!(network.host(1).is_holding() && network.host(1).has_vip());
    }
}

#[test]
fn a_khavip_without_its_capabilities_is_unfit_and_reports_why() {
    for (right, code) in [("-net_admin", "KHA3009"), ("-net_raw", "KHA3018")] {
        let mut network = Network::new("cap", 1);
        network.host(1).serve();
        network
            .host(1)
            .start_under(&["setpriv", "--bounding-set", right]);
        network.host(1).push_config(config_for(1, &[1]));
        until(code, || {
            let status = network.host(1).status();
            let reported = status.problems.iter().any(|problem| problem.code == code);
            reported && !status.lease.is_some_and(|lease| lease.fit)
        });
    }
}

#[test]
fn no_other_interface_answers_for_the_vip_whatever_the_hosts_settings_become() {
    let mut network = Network::new("arp", 1);
    network.host(1).start();
    network.host(1).push_config(config_for(1, &[1]));
    let ignored = "/proc/sys/net/ipv4/conf/all/arp_ignore";
    for _ in 0..2 {
        until("the others are kept quiet", || {
            let setting = network
                .host(1)
                .inside(move || std::fs::read_to_string(ignored));
            setting.expect("read").trim() == "1"
        });
        let reset = move || std::fs::write(ignored, "0");
        network.host(1).inside(reset).expect("set");
    }
}

#[test]
fn a_link_that_comes_up_again_is_announced_on_and_has_both_vips() {
    let mut network = Network::new("lnk", 1);
    network.host(1).ip("addr add fd00:99::11/64 dev eth0 nodad");
    network.host(1).serve();
    network.host(1).start();
    let mut config = config_for(1, &[1]);
    config.addresses.push(v1::VipAddress {
        cidr: format!("{VIP6}/64"),
        interface: "auto".to_owned(),
    });
    let mut sniffer = Sniffer::of_client(&network);
    let mac = network.host(1).mac();
    network.host(1).push_config(config);
    until("the bursts of the takeover", || {
        sniffer.announcements(VIP, &mac) >= 4 && sniffer.announcements(VIP6, &mac) >= 4
    });
    network.cable(1, false);
    until("the carrier is missed", || {
        let problems = network.host(1).status().problems;
        problems.iter().any(|problem| problem.code == "KHA3008")
    });
    network.cable(1, true);
    until("another burst of both", || {
        sniffer.announcements(VIP, &mac) >= 8 && sniffer.announcements(VIP6, &mac) >= 8
    });
    assert!(network.host(1).has_vip() && network.host(1).has_address(VIP6));
    assert!(network.host(1).is_holding(), "a lone holder stays it");
    // An externally removed IPv6 VIP is also added again immediately.
    network.host(1).ip(&format!("addr del {VIP6}/128 dev eth0"));
    until("the IPv6 VIP is back", || network.host(1).has_address(VIP6));
}

#[test]
fn the_vip_is_never_chosen_as_a_source_address() {
    let mut network = Network::new("src", 1);
    network.host(1).ip("addr add fd00:99::11/64 dev eth0 nodad");
    network.host(1).serve();
    network.host(1).start();
    let mut config = config_for(1, &[1]);
    config.addresses.push(v1::VipAddress {
        cidr: format!("{VIP6}/64"),
        interface: "auto".to_owned(),
    });
    network.host(1).push_config(config);
    until("both VIPs stand", || {
        network.host(1).has_vip() && network.host(1).has_address(VIP6)
    });
    for (to, own) in [
        ("10.99.0.200", "10.99.0.11"),
        ("fd00:99::200", "fd00:99::11"),
    ] {
        let route = network.host(1).ip(&format!("route get {to}"));
        assert!(route.contains(&format!("src {own} ")), "{route}");
    }
}

#[test]
fn a_holder_whose_hardware_address_changes_announces_the_new_one() {
    let mut network = Network::new("mac", 1);
    network.host(1).serve();
    network.host(1).start();
    let mut sniffer = Sniffer::of_client(&network);
    network.host(1).push_config(config_for(1, &[1]));
    until("a client is served", || {
        network.ask_vip().as_deref() == Some("h1")
    });
    let fresh = "02:00:00:00:00:44";
    network
        .host(1)
        .ip(&format!("link set eth0 address {fresh}"));
    until("a burst with the new one", || {
        sniffer.announcements(VIP, fresh) >= 4
    });
    until("a client is served at the new one", || {
        network.ask_vip().as_deref() == Some("h1")
    });
    assert!(
        network
            .client_ip(&format!("neigh show {VIP}"))
            .contains(fresh)
    );
    assert!(network.host(1).is_holding());
}

#[test]
fn after_a_heal_the_new_holder_announces_again() {
    let mut network = Network::new("heal", 3);
    for id in 1..=3 {
        network.host(id).serve();
        network.host(id).start();
        network.host(id).push_config(config_for(id, &[1, 2, 3]));
    }
    let mut first = 0;
    until("a holder", || {
        let found = network.hosts.iter().find(|host| host.is_holding());
        first = found.map_or(0, |host| host.id);
        first != 0
    });
    let mut sniffer = Sniffer::of_client(&network);
    network.cable(first, false);
    let mut mac = String::new();
    until("another holder", || {
        let mut others = network.hosts.iter().filter(|host| host.id != first);
        let found = others.find(|host| host.is_holding());
        mac = found.map(Host::mac).unwrap_or_default();
        found.is_some()
    });
    until("the burst of its takeover", || {
        sniffer.announcements(VIP, &mac) >= 4
    });
    let before = sniffer.announcements(VIP, &mac);
    network.cable(first, true);
    // The regular one comes every ten seconds; four more are a burst.
    until("another burst", || {
        sniffer.announcements(VIP, &mac) >= before + 4
    });
    assert!(!network.host(first).has_vip());
}
