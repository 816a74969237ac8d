//! The VIP on real programs: whatever befalls its holder, it is never held twice, it is held again, and
//! the client is served again.
//!
//! One cluster for all of it, because it takes most of a minute to form. The outages are printed as a table;
//! what is asserted are states and counts.

use std::thread;
use std::time::Duration;

use khactl_lab::{VIP, VIP6};
use khactl_tests::failover::{Fault, Trial, Watched, table};
use khactl_tests::{Cluster, Random, SOON, SPEC, SpecText, by_tier, until};

const HOSTS: usize = 3;

/// Leases, elections and connects that are given up come to a fraction of it, also on busy cores: a client that waits
/// for longer waits for something that does not come by itself.
const UNSERVED_MAX: Duration = Duration::from_secs(5);

/// Every host's lease and every balancer's check are over by then.
const INTEREST: Duration = Duration::from_secs(4);

/// Of profile `wan`: the longest that there is.
const LEASE_MAX: Duration = Duration::from_secs(2);

#[test]
fn no_fault_of_the_holder_gives_the_vip_two_holders_or_leaves_it_without_one() {
    let rounds = by_tier(1, 3, 20);
    let mut random = Random::seeded();
    let cluster = Cluster::boot("e2efailover", HOSTS);
    cluster.form(&spec(&cluster));
    let mut watched = Watched::new(&cluster).sparing(INTEREST);
    let mut trials: Vec<Trial> = Vec::new();
    for fault in Fault::chosen(&Fault::ALL) {
        // Until khad has released for a dead khavip, started the next one and fed it, most of a lease of profile `lan` is
        // over: the new one would hardly ever meet what it is to respect.
        let longer = fault == Fault::VoterRestarted;
        if longer {
            change_lease(&cluster, "wan");
        }
        // Not every voter is back while the lease runs, and one has to be.
        for _ in 0..if longer { rounds.max(3) } else { rounds } {
            trials.push(watched.trial(fault, &mut random));
        }
        if longer {
            change_lease(&cluster, "lan");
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
        .map(|trial| format!("{}: {trial:?}", trial.fault.name()))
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
    // Of one that comes later nothing is shown: nobody else holds any more what it could grant.
    assert!(in_time > 0 || voters.is_empty(), "none was back in time");

    // The control of it all: without the gate the same oracle sees what the gate prevents.
    let seen = watched.stopped_without_gate();
    cluster.step(&format!("without the gate: {}", seen.join("; ")));
}

/// With a VIP of each family.
fn spec(cluster: &Cluster) -> SpecText {
    cluster.spec().vip(&format!("{VIP}/24, '{VIP6}/64'"))
}

/// Has every khavip work with the lease of this profile; returns when none runs that was granted for longer.
fn change_lease(cluster: &Cluster, profile: &str) {
    cluster.step(&format!("the lease becomes that of profile {profile}"));
    let names = cluster.names();
    let fed = |host: &String| cluster.vip_status(host).map(|status| status.feed_digest);
    let before: Vec<_> = names.iter().map(fed).collect();
    cluster.write("cp1", SPEC, &spec(cluster).profile(profile).yaml());
    cluster.khactl("cp1", &["config", "apply", "-f", SPEC]).ok();
    until("every khavip is told of it", SOON, || {
        let now: Vec<_> = names.iter().map(fed).collect();
        let all = now
            .iter()
            .zip(&before)
            .all(|(now, before)| now.is_some() && now != before);
        all.then_some(())
    });
    thread::sleep(LEASE_MAX);
}
