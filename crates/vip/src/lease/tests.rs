//! Lease threads on real sockets and the real clock, with a port that remembers when it was open.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use khactl_sys::clock;

use super::clock::{boottime_ns, slept_ns};
use super::*;

mod gate;

const CLUSTER: [u8; 16] = [5; 16];
const DEADLINE: Duration = Duration::from_secs(20);
/// A named successor has a quarter of the lease time before the others try. With this one, a stalled machine does not use it up.
const LONG_LEASE_MS: u32 = 2000;

/// The recorded calls and injected faults of one host's port.
#[derive(Default)]
struct PortState {
    /// From when to when the gate was open; the end moves until it is closed or passed.
    intervals: Vec<(u64, u64)>,
    address: bool,
    announcements: usize,
    removals: usize,
    /// The port holds the thread up for this long at the next opening, as a stalled process would be.
    stall: Option<Duration>,
    refuse: bool,
    /// The number of close attempts that will fail.
    stuck: usize,
    /// Adding the address never completes.
    add_stalled: bool,
}

#[derive(Clone, Default)]
struct Port(Arc<Mutex<PortState>>);

impl Port {
    fn state(&self) -> MutexGuard<'_, PortState> {
        self.0.lock().expect("not poisoned")
    }
}

impl VipPort for Port {
    fn open(&mut self, until: u64) -> io::Result<()> {
        let stall = self.state().stall.take().filter(|_| until > 0);
        if let Some(stall) = stall {
            std::thread::sleep(stall);
        }
        let mut state = self.state();
        if state.refuse && until > 0 {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        if until == 0 && state.stuck > 0 {
            state.stuck -= 1;
            return Err(io::ErrorKind::ResourceBusy.into());
        }
        let now = boottime_ns();
        match state.intervals.last_mut() {
            Some(last) if last.1 > now => last.1 = if until == 0 { now } else { until },
            _ if until > now => state.intervals.push((now, until)),
            _ => {}
        }
        Ok(())
    }

    fn add_address(&mut self) {
        self.state().address = true;
    }

    fn remove_address(&mut self) {
        let mut state = self.state();
        (state.address, state.removals) = (false, state.removals + 1);
    }

    fn is_add_stalled(&self) -> bool {
        let state = self.state();
        state.add_stalled && state.address
    }

    fn announce(&mut self) {
        self.state().announcements += 1;
    }
}

/// Three hosts at 127.0.0.1 to .3 on one port of this test's own.
struct Cluster {
    directory: tempfile::TempDir,
    port: u16,
    lease_ms: u32,
    ports: Vec<Port>,
    handles: Vec<Option<LeaseHandle>>,
}

impl Cluster {
    fn start(count: u8) -> Self {
        Self::with_lease(count, 250)
    }

    /// Writes records that are past the quiet period, so that tests do not wait for it.
    fn with_lease(count: u8, lease_ms: u32) -> Self {
        let directory = tempfile::tempdir().expect("temporary directory");
        let free = std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let port = free.local_addr().expect("bound").port();
        drop(free);
        let mut cluster = Self {
            directory,
            port,
            lease_ms,
            ports: Vec::new(),
            handles: Vec::new(),
        };
        for host in 1..=count {
            let config = cluster.config(host);
            let binding = khactl_lease::RecordBinding {
                boot_id: config.boot_id,
                cluster: CLUSTER,
                host: u64::from(host),
            };
            let (mut file, _) =
                RecordFile::open(&config.record, binding, slept_ns()).expect("opens");
            let past = khactl_lease::Record {
                ready: true,
                ..khactl_lease::Record::default()
            };
            file.write(&past).expect("writes");
            drop(file);
            cluster.ports.push(Port::default());
            cluster.handles.push(None);
        }
        for host in 1..=count {
            cluster.spawn(host);
        }
        cluster
    }

    fn address(&self, host: u8) -> SocketAddr {
        SocketAddr::new(IpAddr::V4(Ipv4Addr::new(127, 0, 0, host)), self.port)
    }

    fn record(&self, host: u8) -> PathBuf {
        self.directory.path().join(format!("lease-{host}.record"))
    }

    fn config(&self, host: u8) -> LeaseConfig {
        let (bind, record) = (self.address(host), self.record(host));
        LeaseConfig {
            host_id: host.into(),
            bind,
            cluster: CLUSTER,
            record,
            boot_id: [9; 16],
        }
    }

    fn pushed(&self) -> PushedConfig {
        let count = u8::try_from(self.ports.len()).expect("few");
        let members = (1..=count)
            .map(|host| Member {
                id: host.into(),
                address: self.address(host),
                preference: 0,
                proposer: true,
            })
            .collect();
        PushedConfig {
            epoch: 1,
            confirmed: true,
            key: [7; 32],
            second_key: None,
            members,
            lease_ms: self.lease_ms,
        }
    }

    fn spawn(&mut self, host: u8) {
        let index = usize::from(host) - 1;
        let handle = spawn(self.config(host), Box::new(self.ports[index].clone())).expect("starts");
        handle.configure(self.pushed());
        handle.fit(Fitness::Able);
        self.handles[index] = Some(handle);
    }

    fn handle(&self, host: u8) -> &LeaseHandle {
        self.handles[usize::from(host) - 1].as_ref().expect("runs")
    }

    fn holder(&self) -> Option<u8> {
        let holding = self
            .handles
            .iter()
            .position(|h| h.as_ref().is_some_and(|h| h.status().holding))?;
        u8::try_from(holding + 1).ok()
    }

    fn await_holder(&self, other_than: Option<u8>) -> u8 {
        let found = || self.holder().filter(|holder| Some(*holder) != other_than);
        let mut holder = None;
        until("a holder", || {
            holder = found();
            holder.is_some()
        });
        holder.expect("there is one")
    }

    /// Waits until every host knows the holder, so that none is still trying to acquire the lease.
    fn await_agreement(&self) -> u8 {
        let holder = self.await_holder(None);
        let knows = |handle: &LeaseHandle| handle.status().holder == Some(holder.into());
        until("all to know the holder", || {
            self.handles.iter().flatten().all(knows)
        });
        holder
    }

    fn assert_never_two(&self) {
        let mut intervals: Vec<(u64, u64, usize)> = Vec::new();
        for (host, port) in self.ports.iter().enumerate() {
            intervals.extend(
                port.state()
                    .intervals
                    .iter()
                    .map(|&(from, to)| (from, to, host + 1)),
            );
        }
        intervals.sort_unstable();
        for pair in intervals.windows(2) {
            assert!(
                pair[0].2 == pair[1].2 || pair[0].1 <= pair[1].0,
                "two gates were open at once: {intervals:?}"
            );
        }
    }
}

fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let end = clock::monotonic() + DEADLINE;
    while !condition() {
        assert!(clock::monotonic() < end, "waited for {what}");
        std::thread::sleep(Duration::from_millis(2));
    }
}

#[test]
fn three_threads_have_one_holder_and_the_others_know_it() {
    let cluster = Cluster::start(3);
    let holder = cluster.await_agreement();
    let state = || cluster.ports[usize::from(holder) - 1].state();
    until("the burst of announcements", || state().announcements >= 4);
    assert!(state().address);
    cluster.assert_never_two();
}

#[test]
fn a_new_holder_repeats_its_announcements_before_the_regular_one_is_due() {
    let cluster = Cluster::start(3);
    let holder = cluster.await_holder(None);
    let began = clock::monotonic();
    let port = &cluster.ports[usize::from(holder) - 1];
    until("four at once and three later", || {
        port.state().announcements >= 7
    });
    assert!(clock::monotonic().saturating_sub(began) < Duration::from_secs(10));
}

#[test]
fn a_returning_peer_makes_the_holder_announce_again() {
    let mut cluster = Cluster::start(3);
    let holder = cluster.await_holder(None);
    let state = cluster.ports[usize::from(holder) - 1].clone();
    until("the announcements of the takeover", || {
        state.state().announcements >= 7
    });
    let peer = holder % 3 + 1;
    let silent = |peers: &[PeerSummary]| {
        let now = boottime_ns();
        let peer = peers.iter().find(|p| p.host == u64::from(peer));
        now - peer.expect("a member").last_seen_boottime_ns
    };
    drop(cluster.handles[usize::from(peer) - 1].take());
    until("the peer to be missed for a lease time", || {
        silent(&cluster.handle(holder).status().summary.peers) > 300_000_000
    });
    let before = state.state().announcements;
    cluster.spawn(peer);
    // The regular one comes every ten seconds; four more are a burst.
    until("another burst", || {
        state.state().announcements >= before + 4
    });
    assert_eq!(cluster.holder(), Some(holder));
    cluster.assert_never_two();
}

#[test]
fn round_trips_and_lateness_show_in_the_status() {
    let cluster = Cluster::start(3);
    let holder = cluster.await_holder(None);
    until("figures of every peer", || {
        let summary = cluster.handle(holder).status().summary;
        let measured = summary.peers.iter().filter(|peer| peer.rtt_us_max > 0);
        measured.count() == 2 && summary.lateness_us_max > 0
    });
    let summary = cluster.handle(holder).status().summary;
    assert!(summary.lateness_us_p99 <= summary.lateness_us_max);
    for peer in summary.peers.iter().filter(|peer| peer.host != 0) {
        assert!(peer.rtt_us_p50 <= peer.rtt_us_max, "{peer:?}");
    }
}

#[test]
fn a_stopping_holder_hands_over_without_overlap() {
    let mut cluster = Cluster::start(3);
    let first = cluster.await_holder(None);
    let index = usize::from(first) - 1;
    let handle = cluster.handles[index].take().expect("runs");
    assert!(handle.shutdown(DEADLINE), "ends in time");
    assert!(!cluster.ports[index].state().address);
    let second = cluster.await_holder(Some(first));
    cluster.spawn(first);
    until("the first to take part again", || {
        cluster.handle(first).status().holder == Some(second.into())
    });
    assert_eq!(
        cluster.holder(),
        Some(second),
        "nobody takes the lease back"
    );
    cluster.assert_never_two();
}

#[test]
fn a_stalled_holder_is_replaced_and_its_late_opening_opens_nothing() {
    let cluster = Cluster::start(3);
    let first = cluster.await_holder(None);
    let port = &cluster.ports[usize::from(first) - 1];
    port.state().stall = Some(Duration::from_secs(1));
    let second = cluster.await_holder(Some(first));
    until("the first to go on", || {
        port.state().stall.is_none() && !port.state().address
    });
    until("the first to know", || {
        cluster.handle(first).status().holder == Some(second.into())
    });
    cluster.assert_never_two();
}

#[test]
fn a_hand_over_goes_to_the_named_successor() {
    let cluster = Cluster::with_lease(3, LONG_LEASE_MS);
    for _ in 0..3 {
        let holder = cluster.await_agreement();
        let successor = holder % 3 + 1;
        cluster.handle(holder).hand_over(Some(successor.into()));
        assert_eq!(cluster.await_holder(Some(holder)), successor);
    }
    cluster.assert_never_two();
}

#[test]
fn a_hand_over_takes_place_when_the_clients_are_gone_or_when_that_takes_too_long() {
    let cluster = Cluster::with_lease(3, LONG_LEASE_MS);
    let first = cluster.await_agreement();
    let second = first % 3 + 1;
    let endless = cluster.handle(first).client_reset();
    cluster.handle(first).hand_over(Some(second.into()));
    assert_eq!(cluster.await_holder(Some(first)), second);
    cluster.await_agreement();
    let client_reset = cluster.handle(second).client_reset();
    cluster.handle(second).hand_over(Some(first.into()));
    drop(client_reset);
    assert_eq!(cluster.await_holder(Some(second)), first);
    drop(endless);
    assert_eq!(cluster.holder(), Some(first), "a late word ends nothing");
    cluster.assert_never_two();
}

#[test]
fn an_unfit_host_never_tries_but_stays_the_holder() {
    let cluster = Cluster::with_lease(3, LONG_LEASE_MS);
    let first = cluster.await_agreement();
    let successor = || cluster.handle(first).status().successor;
    until("a possible successor", || successor().is_some());
    cluster.handle(first).fit(Fitness::Unable);
    let renewals = || cluster.handle(first).status().deadline_boottime_ns;
    let before = renewals();
    until("two renewals", || renewals() > before + 100_000_000);
    for host in (1..=3).filter(|host| *host != first) {
        cluster.handle(host).fit(Fitness::Unable);
    }
    // `fit` returns before the thread has seen it, and a release that arrives first would start an attempt.
    until("no possible successor", || successor().is_none());
    assert_eq!(cluster.holder(), Some(first));
    cluster.handle(first).hand_over(None);
    until("the end of the lease", || cluster.holder().is_none());
    let next = first % 3 + 1;
    cluster.handle(next).fit(Fitness::Able);
    assert_eq!(cluster.await_holder(None), next);
    cluster.assert_never_two();
}

#[test]
fn a_host_without_a_record_holds_only_after_the_quiet_period() {
    let cluster = Cluster::start(1);
    cluster.await_holder(None);
    let alone = cluster.handle(1).status();
    assert!(alone.ready && alone.past_quiet_period);
    drop(cluster);

    let directory = tempfile::tempdir().expect("temporary directory");
    let other = Cluster {
        directory,
        port: 0,
        lease_ms: 250,
        ports: vec![Port::default()],
        handles: vec![],
    };
    let config = LeaseConfig {
        bind: SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 0),
        ..other.config(1)
    };
    let handle = spawn(config, Box::new(other.ports[0].clone())).expect("starts");
    handle.configure(other.pushed());
    handle.fit(Fitness::Able);
    until("readiness", || handle.status().ready);
    let status = handle.status();
    assert!(!status.past_quiet_period && !status.holding);
    until("a holder after the silence", || handle.status().holding);
}

#[test]
fn a_holder_whose_address_add_stalls_hands_over_if_there_is_a_successor() {
    let cluster = Cluster::start(3);
    let first = cluster.await_holder(None);
    cluster.ports[usize::from(first) - 1].state().add_stalled = true;
    cluster.await_holder(Some(first));
    cluster.assert_never_two();

    let alone = Cluster::start(1);
    alone.ports[0].state().add_stalled = true;
    until("it holds for longer than a lease", || {
        let state = alone.ports[0].state();
        let mut intervals = state.intervals.iter();
        intervals.any(|(from, to)| to - from > 500_000_000)
    });
}

#[test]
fn a_second_thread_on_the_same_record_is_refused() {
    let cluster = Cluster::start(1);
    let second = spawn(cluster.config(1), Box::new(Port::default()))
        .err()
        .map(|error| error.kind());
    assert_eq!(second, Some(io::ErrorKind::WouldBlock));
}

/// A port that panics on the thread's first call.
struct Broken;

impl VipPort for Broken {
    fn open(&mut self, _until_boottime_ns: u64) -> io::Result<()> {
        panic!("on purpose")
    }
    fn add_address(&mut self) {}
    fn remove_address(&mut self) {}
    fn announce(&mut self) {}
}

#[test]
fn a_thread_panic_is_reported() {
    let cluster = Cluster::start(1);
    let config = LeaseConfig {
        bind: SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 0),
        record: cluster.directory.path().join("broken.record"),
        ..cluster.config(1)
    };
    let handle = spawn(config, Box::new(Broken)).expect("starts");
    until("its end is told", || handle.status().failure.is_some());
}

#[test]
fn reading_a_stale_status_makes_an_idle_thread_publish() {
    let cluster = Cluster::start(1);
    let config = LeaseConfig {
        bind: SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 0),
        record: cluster.directory.path().join("idle.record"),
        ..cluster.config(1)
    };
    // The thread gets no configuration, so it stays idle.
    let handle = spawn(config, Box::new(Port::default())).expect("starts");
    until("its first word", || {
        handle.status().published_boottime_ns > 0
    });
    let before = handle.status().published_boottime_ns;
    until("it tells anew", || {
        let status = handle.status();
        assert!(status.published_boottime_ns <= status.read_boottime_ns);
        status.published_boottime_ns > before
    });
}

#[test]
fn invalid_and_replayed_datagrams_are_counted_and_rejected() {
    let cluster = Cluster::start(1);
    cluster.await_holder(None);
    let socket = std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).expect("binds");
    let message = khactl_lease::Message::Query { seq: 1 };
    let datagram = khactl_lease::Datagram {
        cluster: CLUSTER,
        sender: 2,
        incarnation: 3,
        counter: 4,
        message,
    };
    let mut signed = khactl_lease::encode(&datagram);
    let mut forged = signed;
    authentication::Authentication::new(&[7; 32]).sign(&mut signed);
    authentication::Authentication::new(&[8; 32]).sign(&mut forged);
    let lengths = [
        &signed[..],
        &signed[..],
        &forged[..],
        &signed[..100],
        &[signed.as_slice(), &[0]].concat(),
    ];
    for bytes in lengths {
        socket.send_to(bytes, cluster.address(1)).expect("sends");
    }
    until("all to be counted", || {
        let counters = cluster.handle(1).status().counters;
        (counters.received, counters.replayed, counters.refused) == (1, 1, 3)
    });
}

#[test]
fn an_invalid_config_is_rejected_with_its_reason() {
    let cluster = Cluster::start(1);
    let handle = cluster.handle(1);
    handle.configure(PushedConfig {
        lease_ms: 5,
        ..cluster.pushed()
    });
    let reason = handle.status().config_error.expect("refused");
    assert!(reason.contains("5 ms"), "{reason}");
    handle.configure(cluster.pushed());
    assert_eq!(handle.status().config_error, None);
}

#[test]
fn a_dead_process_lease_is_released_for_it_and_taken_at_once() {
    let mut cluster = Cluster::start(3);
    let first = cluster.await_holder(None);
    let index = usize::from(first) - 1;
    // What SIGKILL leaves: the record as it was while the process held.
    let kept = std::fs::read(cluster.record(first)).expect("readable");
    drop(cluster.handles[index].take());
    until("the thread's end", || !cluster.ports[index].state().address);
    let config = LeaseConfig {
        record: cluster.directory.path().join("dead.record"),
        ..cluster.config(first)
    };
    std::fs::write(&config.record, kept).expect("writable");
    let mut port = Port::default();
    let released = release_dead(&config, &cluster.pushed(), &mut port).expect("released");
    assert!(matches!(released, DeadRelease::Released(ballot) if ballot.host == u64::from(first)));
    assert_eq!(port.state().removals, 1);
    let again = release_dead(&config, &cluster.pushed(), &mut port).expect("nothing to do");
    assert_eq!(again, DeadRelease::NothingInUse);
    cluster.await_holder(Some(first));
    cluster.assert_never_two();
}
