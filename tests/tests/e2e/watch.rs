//! A watch and a busy writer through the VIP, during every fault of the holder: the watch eventually delivers every acknowledged write.
//!
//! Two watches run: one with kubectl's defaults, and one with the connection health checks that khactl sets for controllers. Their gaps
//! are printed; only states and counts are asserted.

use std::fmt::Write as _;
use std::time::Duration;

use khactl_lab::measure::now_us;
use khactl_tests::failover::Fault;
use khactl_tests::{CHECKED, Cluster, LONG, SOON, Watch, Writer, soak, until};

const HOSTS: usize = 3;
/// The number of writes and events that must follow a fault, both before and after it is undone.
const EVENTS: usize = 20;

const FAULTS: [Fault; 8] = [
    Fault::KhadKilled,
    Fault::KhavipKilled,
    Fault::KhavipEnded,
    Fault::Transferred,
    Fault::CutOff,
    Fault::ApiserverHung,
    Fault::ApiserverKilled,
    Fault::HostLost,
];

/// These stall a watch without health checks for most of a minute, just like the faults above, so only a soak run waits for that watch
/// here.
const MORE_FAULTS: [Fault; 7] = [
    Fault::AddressDeleted,
    Fault::ReceivingOnly,
    Fault::SendingOnly,
    Fault::VoterRestarted,
    Fault::BothStopped,
    Fault::BothKilled,
    Fault::HostShutDown,
];

/// The watches that the test waits for.
struct Watches {
    /// With kubectl's defaults.
    plain: Option<Watch>,
    /// With the health checks of khactl's controllers.
    checked: Watch,
}

impl Watches {
    fn all(&self) -> impl Iterator<Item = &Watch> {
        self.plain.iter().chain([&self.checked])
    }
}

#[test]
fn long_a_watch_delivers_every_acknowledged_write_through_every_fault_of_the_holder() {
    let rounds = if soak() { 10 } else { 1 };
    let [faults, more_faults] = [&FAULTS[..], &MORE_FAULTS[..]].map(Fault::chosen);
    let cluster = Cluster::up("e2ewatch", HOSTS);
    let writer = Writer::start(&cluster);
    let mut watches = Watches {
        plain: Some(Watch::start(&cluster, &[])),
        checked: Watch::start(&cluster, &CHECKED),
    };
    let mut table = format!(
        "{:28} {:>10} {:>10} {:>10}  {}\n",
        "fault (s)", "writer", "watch", "checked", "streams that ended"
    );
    await_progress(&cluster, &writer, &watches, now_us());
    for fault in &faults {
        for _ in 0..rounds {
            table += &trial(&cluster, &writer, &watches, *fault);
        }
    }
    if !soak()
        && let Some(plain) = watches.plain.take()
    {
        assert_delivered_all(&writer, &plain);
    }
    for fault in &more_faults {
        for _ in 0..rounds {
            table += &trial(&cluster, &writer, &watches, *fault);
        }
    }
    cluster.step(&format!("the longest silences\n{table}"));
    for watch in watches.all() {
        assert_delivered_all(&writer, watch);
    }
    let (acknowledged, lost) = writer.verify(&cluster);
    assert_eq!(lost, [""; 0], "acknowledged and not there");
    assert!(acknowledged >= (faults.len() + more_faults.len()) * EVENTS);
    cluster.step(&format!("{acknowledged} writes were acknowledged"));
}

/// Panics unless the watch delivers every write acknowledged so far, without a relist.
#[track_caller]
fn assert_delivered_all(writer: &Writer, watch: &Watch) {
    let samples = writer.samples();
    let names: Vec<_> = samples
        .iter()
        .filter(|sample| sample.ok)
        .map(|sample| sample.name.as_str())
        .collect();
    assert!(!names.is_empty(), "nothing was written");
    until("the watch has told everything", SOON, || {
        watch.missing(&names).is_empty().then_some(())
    });
    assert_eq!(watch.relists(), 0, "a watch had to begin anew");
}

/// Injects a fault on the holder, waits until the writer and the watches resume, undoes it, and waits again. Returns a table row.
#[track_caller]
fn trial(cluster: &Cluster, writer: &Writer, watches: &Watches, fault: Fault) -> String {
    cluster.await_ready(HOSTS);
    // Query the khavips directly, because a report may predate the previous fault.
    let holder = until("the lease is whole", LONG, || cluster.whole_lease(HOSTS));
    cluster.step(&format!("{}: {holder}", fault.name()));
    let injected = cluster.inject(fault, &holder);
    let from_us = injected.at_us();
    await_progress(cluster, writer, watches, now_us());
    cluster.undo(injected);
    cluster.await_ready(HOSTS);
    await_progress(cluster, writer, watches, now_us());
    let to_us = now_us();
    let mut line = format!(
        "{:28} {}",
        fault.name(),
        seconds(writer.silence(from_us, to_us))
    );
    let mut ends = String::new();
    for watch in [watches.plain.as_ref(), Some(&watches.checked)] {
        let Some(watch) = watch else {
            line += &" ".repeat(11);
            continue;
        };
        let silence = watch.silence(from_us, to_us);
        // Writing into a string does not fail.
        let _ = write!(line, " {}", seconds(silence.longest));
        let _ = write!(ends, " {:?}", silence.ends);
    }
    line + " " + &ends + "\n"
}

/// Waits for new writes and for their events. A client with infrequent health checks needs a minute to detect a dead connection.
#[track_caller]
fn await_progress(cluster: &Cluster, writer: &Writer, watches: &Watches, from_us: u64) {
    writer.await_writes(EVENTS);
    until("the watches tell what happens", LONG, || {
        watches
            .all()
            .all(|watch| watch.events_since(from_us) >= EVENTS)
            .then_some(())
    });
    cluster.step("the watches go on");
}

fn seconds(time: Duration) -> String {
    format!("{:>10.2}", time.as_secs_f64())
}
