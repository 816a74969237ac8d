//! The shortest lease profile under load.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use khactl_sys::clock::monotonic;

use crate::network::{Host, Network, config_for, ip, until};

const ALL: [u64; 3] = [1, 2, 3];

/// Twice the processors of the smallest machine that the tests run on.
const LOOPS: usize = 4;

/// Bringing this many interfaces down at once takes several of the shortest leases.
const INTERFACES: usize = 48;

/// While this is 1, the kernel waits a normal RCU grace period of several milliseconds per interface, holding the RTNL lock.
const RCU_NORMAL: &str = "/sys/kernel/rcu_normal";

/// Processor time of each of the process's threads by name, in kernel ticks.
fn ticks(host: &Host) -> Vec<(String, u64)> {
    let threads = host.threads().into_iter();
    threads.map(|stat| (stat.name, stat.spent_ticks)).collect()
}

#[test]
fn the_shortest_profile_keeps_its_holder_while_the_processors_are_busy() {
    let soak = std::env::var_os("KHACTL_SOAK").is_some();
    let span = Duration::from_secs(if soak { 600 } else { 8 });
    let mut network = Network::new("load", 3);
    for id in ALL {
        let mut config = config_for(id, &ALL);
        config.lease_ms = 60;
        network.host(id).serve();
        network.host(id).start();
        network.host(id).push_config(config);
    }
    let mut holder = 0;
    until("a holder", || {
        let found = network.hosts.iter().find(|host| host.is_holding());
        holder = found.map_or(0, |host| host.id);
        holder != 0
    });
    let busy = Arc::new(AtomicBool::new(true));
    let loops: Vec<_> = (0..LOOPS)
        .map(|_| {
            let busy = busy.clone();
            std::thread::spawn(move || {
                while busy.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            })
        })
        .collect();
    let before: Vec<_> = network.hosts.iter().map(ticks).collect();
    let end = monotonic() + span;
    while monotonic() < end {
        assert!(network.host(holder).is_holding());
        std::thread::sleep(Duration::from_millis(100));
    }
    for (host, before) in network.hosts.iter().zip(&before) {
        let lease = host.status().lease.expect("lease");
        println!(
            "host {}: woke late by {} µs in 99 of 100 times, {} µs at most; peers {:?}; ticks before {before:?}, after {:?}",
            host.id,
            lease.lateness_us_p99,
            lease.lateness_us_max,
            lease.peers,
            ticks(host)
        );
        assert_eq!((lease.holder_id, lease.ended), (holder, 0), "{lease:?}");
        assert!(lease.realtime && lease.locked, "{lease:?}");
    }
    busy.store(false, Ordering::Relaxed);
    for thread in loops {
        thread.join().expect("no panic");
    }
}

/// Holds the RTNL lock, which adding the VIP also needs, and returns for how long.
fn switch_off() -> Duration {
    let begun = monotonic();
    std::fs::write(RCU_NORMAL, "1").expect("set");
    let switched = ip("link set group 9 down");
    std::fs::write(RCU_NORMAL, "0").expect("set");
    assert!(switched.status.success(), "{switched:?}");
    monotonic().saturating_sub(begun)
}

#[test]
fn the_shortest_profile_keeps_a_holder_whose_address_has_to_wait_for_the_kernel() {
    let mut network = Network::new("rtnl", 1);
    let host = network.host(1);
    for number in 0..INTERFACES {
        host.ip(&format!(
            "link add a{number} group 9 type veth peer name b{number}"
        ));
    }
    let mut config = config_for(1, &[1]);
    config.lease_ms = 60;
    host.serve();
    host.start();
    host.push_config(config);
    let host = &network.hosts[0];
    let counted = || {
        let lease = host.status().lease.expect("lease");
        (lease.acquired, lease.ended)
    };
    // Repeat, because if the test machine stalls, the VIP is back before the lock is taken.
    for _ in 0..3 {
        until("the VIP stands", || host.is_holding() && host.has_vip());
        host.ip("link set group 9 up");
        let (acquired, ended) = counted();
        assert!(host.hand_over(0));
        // Alone, it takes the VIP again after a lease time.
        let locked = host.inside(switch_off);
        assert!(locked > Duration::from_millis(150), "only {locked:?}");
        until("the VIP is back", || host.is_holding() && host.has_vip());
        assert_eq!(counted(), (acquired + 1, ended + 1));
    }
}
