//! The lease thread must not allocate once it is configured, because allocation can block.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use khactl_sys::allocations::{Counting, of_this_thread};
use khactl_sys::clock::monotonic;
use khactl_vip::lease::{Fitness, LeaseConfig, LeaseHandle, Member, PushedConfig, VipPort, spawn};

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// What a host's port saw on the lease thread.
#[derive(Default)]
struct Seen {
    openings: AtomicU64,
    /// The thread's count at its first opening, and at its latest.
    first: AtomicU64,
    latest: AtomicU64,
}

struct Port(Arc<Seen>);

impl VipPort for Port {
    fn open(&mut self, until_boottime_ns: u64) -> io::Result<()> {
        if until_boottime_ns > 0 {
            let count = of_this_thread();
            if self.0.openings.fetch_add(1, Ordering::SeqCst) == 0 {
                self.0.first.store(count, Ordering::SeqCst);
            }
            self.0.latest.store(count, Ordering::SeqCst);
        }
        Ok(())
    }

    fn add_address(&mut self) {}

    fn remove_address(&mut self) {}

    fn announce(&mut self) {}
}

fn until(what: &str, condition: impl Fn() -> bool) {
    let end = monotonic() + Duration::from_secs(30);
    while !condition() {
        assert!(monotonic() < end, "waited for {what}");
        std::thread::sleep(Duration::from_millis(2));
    }
}

#[test]
fn holding_following_and_handing_over_allocate_nothing() {
    let before = of_this_thread();
    drop(Box::new(0_u8));
    assert!(of_this_thread() > before, "the count itself works");

    let directory = tempfile::tempdir().expect("temporary directory");
    let free = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
    let port = free.local_addr().expect("bound").port();
    drop(free);
    let address = |host: u8| SocketAddr::from(([127, 0, 0, host], port));
    let members: Vec<Member> = (1..=3)
        .map(|host| Member {
            id: host.into(),
            address: address(host),
            preference: 0,
            proposer: true,
        })
        .collect();
    let mut hosts: Vec<(LeaseHandle, Arc<Seen>)> = Vec::new();
    for host in 1..=3 {
        let seen = Arc::new(Seen::default());
        let config = LeaseConfig {
            host_id: host.into(),
            bind: address(host),
            cluster: [5; 16],
            record: directory.path().join(host.to_string()),
            boot_id: [9; 16],
        };
        let handle = spawn(config, Box::new(Port(seen.clone()))).expect("starts");
        handle.configure(PushedConfig {
            epoch: 1,
            confirmed: true,
            key: [7; 32],
            second_key: None,
            members: members.clone(),
            lease_ms: 100,
        });
        handle.fit(Fitness::Able);
        hosts.push((handle, seen));
    }
    let holder = || hosts.iter().position(|(handle, _)| handle.status().holding);
    // Twice round: every host holds, follows, and holds again.
    for next in (0..3).cycle().take(6) {
        let openings = || hosts[next].1.openings.load(Ordering::SeqCst);
        let before = openings();
        until("the successor to renew its lease", || {
            // After a stall of the machine, the third host may hold it instead.
            if let Some(other) = holder().filter(|holder| *holder != next) {
                hosts[other].0.hand_over(u64::try_from(next + 1).ok());
            }
            openings() > before + 10
        });
    }
    for (handle, seen) in &hosts {
        let counters = handle.status().counters;
        assert!(
            counters.acquired >= 2 && counters.received > 100,
            "{counters:?}"
        );
        assert!(seen.openings.load(Ordering::SeqCst) > 20);
        let first = seen.first.load(Ordering::SeqCst);
        assert_eq!(seen.latest.load(Ordering::SeqCst), first);
    }
}
