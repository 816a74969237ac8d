//! Failover among three khavip processes that the test configures directly.

use std::time::Duration;

use crate::network::{Host, Network, VIP6, config_for, until};
use khactl_proto::v1;
use khactl_sys::clock::monotonic;
use prost::Message;
use rustix::process::Signal;

pub(crate) const ALL: [u64; 3] = [1, 2, 3];

pub(crate) fn three(name: &'static str) -> Network {
    let mut network = Network::new(name, 3);
    for id in ALL {
        let config = config_for(id, &ALL);
        let host = network.host(id);
        host.serve();
        host.start();
        assert_eq!(host.push_config(config), Vec::<String>::new());
    }
    network
}

/// The one host that holds the VIP and has its address; checks that no other has it.
pub(crate) fn holder(network: &Network) -> u64 {
    let mut holder = 0;
    until("exactly one holder", || {
        let with_address = network.with_address();
        assert!(with_address.len() <= 1, "two hosts: {with_address:?}");
        let holding = network.hosts.iter().find(|host| host.is_holding());
        match (holding, with_address.as_slice()) {
            (Some(host), [id]) if host.id == *id => {
                holder = *id;
                true
            }
            _ => false,
        }
    });
    holder
}

#[test]
fn one_of_three_holds_and_clients_reach_every_backend_through_it() {
    let network = three("3h");
    let first = holder(&network);
    let mut seen = std::collections::BTreeSet::new();
    until("every backend has answered", || {
        seen.extend(network.ask_vip());
        seen.len() == 3
    });
    assert_eq!(holder(&network), first, "a quiet cluster keeps its holder");
    for host in &network.hosts {
        let lease = host.status().lease.expect("lease");
        assert_eq!(lease.holding, host.id == first);
    }
    until("all know the holder", || {
        network
            .hosts
            .iter()
            .all(|host| host.status().lease.expect("lease").holder_id == first)
    });
}

#[test]
fn when_the_holders_cable_is_pulled_another_takes_the_vip_and_the_old_one_drops_it() {
    let mut network = three("cut");
    let first = holder(&network);
    network.cable(first, false);
    until("another holds", || {
        network
            .hosts
            .iter()
            .any(|host| host.id != first && host.is_holding())
    });
    // The old one let go before: its deadline is earlier than any successor's first claim.
    assert!(!network.host(first).has_vip());
    let second = holder(&network);
    until("clients are served again", || {
        network
            .ask_vip()
            .is_some_and(|name| name != format!("h{first}"))
    });
    network.cable(first, true);
    until("the old one sees the new holder", || {
        network.host(first).status().lease.expect("lease").holder_id == second
    });
    assert_eq!(holder(&network), second, "it stays where it is");
}

#[test]
fn sigterm_hands_the_vip_over() {
    let mut network = three("term");
    let first = holder(&network);
    assert_eq!(network.host(first).terminate(), Some(0));
    assert!(!network.host(first).has_vip());
    assert_ne!(holder(&network), first);
    until("clients are served again", || network.ask_vip().is_some());
}

#[test]
fn a_hand_over_goes_to_the_named_successor() {
    let mut network = three("over");
    let first = holder(&network);
    let successor = first % 3 + 1;
    assert!(
        !network.host(successor).hand_over(first),
        "it has nothing to give"
    );
    assert!(network.host(first).hand_over(successor));
    assert!(!network.host(first).has_vip());
    until("the successor holds", || {
        network.host(successor).is_holding()
    });
    assert_eq!(holder(&network), successor);
}

#[test]
fn a_killed_holder_released_by_the_one_shot_makes_way_at_once() {
    let mut network = three("dead");
    let first = holder(&network);
    let config = config_for(first, &ALL).encode_to_vec();
    network.host(first).kill();
    assert!(network.host(first).release(&config));
    assert_ne!(holder(&network), first);
    let config = config_for(first, &ALL);
    network.host(first).start();
    network.host(first).push_config(config);
    until("the restarted one takes part", || {
        network.host(first).status().lease.expect("lease").ready
    });
}

#[test]
fn the_release_for_a_killed_holder_spares_the_others_the_rest_of_its_lease() {
    let mut network = three("spar");
    let config = |id| {
        let mut config = config_for(id, &ALL);
        config.lease_ms = 2_000;
        config
    };
    for host in &network.hosts {
        host.push_config(config(host.id));
    }
    // The lease was renewed at most half a lease duration before the kill. Several attempts allow for a stall of the test machine.
    let is_quick = (0..5).any(|_| {
        let first = holder(&network);
        network.host(first).kill();
        let killed = monotonic();
        assert!(network.host(first).release(&config(first).encode_to_vec()));
        until("another holds", || {
            let mut others = network.hosts.iter().filter(|host| host.id != first);
            others.any(Host::is_holding)
        });
        let taken = monotonic().saturating_sub(killed);
        network.host(first).start();
        network.host(first).push_config(config(first));
        taken < Duration::from_secs(1)
    });
    assert!(is_quick, "it always took as long as the lease");
}

/// The holder, when both VIPs are there and on no other host, and a client is served at each.
fn holder_of_both(network: &Network) -> u64 {
    let mut found = 0;
    until("one host serves at both VIPs", || {
        found = holder(network);
        let mut with_ipv6 = network.hosts.iter().filter(|host| host.has_address(VIP6));
        with_ipv6.next().is_some_and(|host| host.id == found)
            && with_ipv6.next().is_none()
            && network.ask_vip().is_some()
            && network.ask_vip6().is_some()
    });
    found
}

#[test]
fn the_vips_of_both_families_move_together_and_a_client_finds_them_again() {
    let mut network = Network::new("both", 3);
    network.client_ip("addr add fd00:99::200/64 dev eth0 nodad");
    let config = |id| {
        let mut config = config_for(id, &ALL);
        config.addresses.push(v1::VipAddress {
            cidr: format!("{VIP6}/64"),
            interface: "auto".to_owned(),
        });
        config
    };
    for id in ALL {
        let host = network.host(id);
        host.ip(&format!("addr add fd00:99::1{id}/64 dev eth0 nodad"));
        host.serve();
        host.start();
        assert_eq!(host.push_config(config(id)), Vec::<String>::new());
    }
    let first = holder_of_both(&network);
    until("any other could hold them", || {
        network.hosts.iter().all(|host| {
            let lease = host.status().lease.expect("lease");
            lease.ready && lease.fit
        })
    });
    assert!(network.host(first).hand_over(first % 3 + 1));
    let second = holder_of_both(&network);
    assert_ne!(second, first, "after a hand-over");
    network.host(second).kill();
    assert!(
        network
            .host(second)
            .release(&config(second).encode_to_vec())
    );
    assert_ne!(holder_of_both(&network), second, "after a kill");
}

#[test]
fn a_host_on_its_way_down_is_not_made_fit_again_by_another_hand_over() {
    let mut network = three("rest");
    let first = holder(&network);
    let host = network.host(first);
    let is_fit = || host.status().lease.expect("lease").fit;
    assert!(host.hand_over_and_rest(0, Some(600_000)));
    assert!(!host.hand_over(0));
    assert!(!is_fit());
    host.hand_over_and_rest(0, Some(0));
    until("its rest is over", is_fit);
}

#[test]
fn the_vip_is_held_even_if_no_host_has_a_healthy_backend() {
    let mut network = three("unfit");
    let first = holder(&network);
    // Point all backends at a closed port.
    for host in &network.hosts {
        let mut config = config_for(host.id, &ALL);
        for backend in &mut config.balancer.as_mut().expect("there").backends {
            backend.address = backend.address.replace(":6443", ":7");
        }
        host.push_config(config);
    }
    until("only the holder stays fit", || {
        network
            .hosts
            .iter()
            .all(|host| host.status().lease.expect("lease").fit == (host.id == first))
    });
    assert_eq!(holder(&network), first);
    // All health checks may be wrong while the API servers work, so the VIP must still fail over.
    network.host(first).kill();
    until("another holds", || {
        let mut others = network.hosts.iter().filter(|host| host.id != first);
        others.any(Host::is_holding)
    });
}

#[test]
fn a_paused_holder_finds_another_holder_when_it_resumes() {
    let mut network = three("stop");
    let first = holder(&network);
    network.host(first).signal(Signal::STOP);
    until("another holds", || {
        network.hosts.iter().any(|host| {
            // The stopped one answers nothing.
            host.id != first && host.is_holding()
        })
    });
    network.host(first).signal(Signal::CONT);
    until("the stopped one lets go", || !network.host(first).has_vip());
    until("it knows that it does not hold", || {
        !network.host(first).is_holding()
    });
    assert_ne!(holder(&network), first);
}
