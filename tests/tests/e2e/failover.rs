//! VIP failover with real binaries: after any fault of the holder, the VIP never has two holders, gets one again, and serves the client
//! again.
//!
//! One cluster for all of it, because it takes most of a minute to form. The outages are printed as a table;
//! what is asserted are states and counts.

use std::thread;
use std::time::Duration;

use khactl_tests::failover::{Fault, Trial, Watched, table};
use khactl_tests::{Cluster, Random, SOON, SPEC, by_tier, until};

const HOSTS: usize = 3;

/// Lease expiry, elections and connect timeouts take a fraction of this, even on busy cores. A longer outage means that something does
/// not recover by itself.
const UNSERVED_MAX: Duration = Duration::from_secs(5);

/// All leases and health checks have reacted within this time.
const FULL_RATE_FOR: Duration = Duration::from_secs(4);

/// The lease of profile `wan`, which is the longest.
const LEASE_MAX: Duration = Duration::from_secs(2);

#[test]
fn no_fault_of_the_holder_gives_the_vip_two_holders_or_leaves_it_without_one() {
    let cluster = Cluster::boot("e2efailover", HOSTS);
    survives_every_fault(&cluster, by_tier(1, 3, 20));
}

/// Forms a cluster from idle hosts, and injects each fault `rounds` times.
pub(crate) fn survives_every_fault(cluster: &Cluster, rounds: usize) {
    let mut random = Random::seeded();
    cluster.form(&cluster.spec().both_vips());
    let mut watched = Watched::new(cluster)
        .throttled_after(FULL_RATE_FOR)
        .backing_off();
    let mut trials: Vec<Trial> = Vec::new();
    for fault in Fault::chosen(&Fault::ALL) {
        // Most of a `lan` lease has passed by the time khad has cleaned up after a dead khavip, and started and configured the next.
        // The new process would rarely encounter the lease that it must respect.
        let longer = fault == Fault::VoterRestarted;
        if longer {
            change_lease(cluster, "wan");
        }
        // At least one voter must be back before the lease expires, and not every round achieves that.
        for _ in 0..if longer { rounds.max(3) } else { rounds } {
            trials.push(watched.trial(fault, &mut random));
        }
        if longer {
            change_lease(cluster, "lan");
        }
    }
    cluster.step(&format!("outages in ms\n{}", table(&trials)));
    let twice: Vec<_> = trials
        .iter()
        .filter(|trial| !trial.overlaps.is_empty())
        .map(|trial| format!("{}: {}", trial.fault.name(), trial.overlaps.join("; ")))
        .collect();
    assert!(twice.is_empty(), "held twice:\n{}", twice.join("\n"));
    let unserved: Vec<_> = trials
        .iter()
        .filter(|trial| trial.during.outage.max(trial.after.outage) > UNSERVED_MAX)
        .map(|trial| format!("{}: {trial:#?}", trial.fault.name()))
        .collect();
    assert!(unserved.is_empty(), "unserved:\n{}", unserved.join("\n"));
    let voters: Vec<_> = trials
        .iter()
        .filter_map(|trial| trial.voter_in_time)
        .collect();
    let in_time = voters.iter().filter(|in_time| **in_time).count();
    cluster.step(&format!(
        "of {} voters that died {in_time} took part again while the lease ran",
        voters.len()
    ));
    // A voter that returns after the lease has expired proves nothing.
    assert!(in_time > 0 || voters.is_empty(), "none was back in time");

    // Negative control: without the gate, the same oracle sees two holders.
    let seen = watched.stopped_without_gate();
    cluster.step(&format!("without the gate: {}", seen.join("; ")));
}

/// Switches every khavip to this profile, and waits until all earlier leases have expired.
fn change_lease(cluster: &Cluster, profile: &str) {
    cluster.step(&format!("the lease becomes that of profile {profile}"));
    let names = cluster.names();
    let config_digest = |host: &String| cluster.vip_status(host).map(|status| status.feed_digest);
    let before: Vec<_> = names.iter().map(config_digest).collect();
    cluster.write(
        "cp1",
        SPEC,
        &cluster.spec().both_vips().profile(profile).yaml(),
    );
    cluster.khactl("cp1", &["config", "apply", "-f", SPEC]).ok();
    until("every khavip is told of it", SOON, || {
        let now: Vec<_> = names.iter().map(config_digest).collect();
        let all = now
            .iter()
            .zip(&before)
            .all(|(now, before)| now.is_some() && now != before);
        all.then_some(())
    });
    thread::sleep(LEASE_MAX);
}
