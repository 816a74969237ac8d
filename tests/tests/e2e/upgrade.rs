//! A cluster of 0.7.0 is upgraded host by host under a writer, and can go back until its feature
//! level is raised. An older one is upgraded with khad stopped on all members.

mod backups;
mod defaults;
mod first_release;
mod khavip;
mod nodes;
mod released_backups;
mod workloads;

use std::collections::BTreeMap;
use std::time::Duration;

use khactl_lab::measure::now_us;
use khactl_lab::oracle::Oracle;
use khactl_lab::{Signal, VIP};
use khactl_tests::{Cluster, MayFail, MixedCluster, SOON, Share, Version, Writer, until};

const HOSTS: usize = 3;
/// Writes that must be acknowledged after each step.
const WRITES: usize = 20;

#[test]
fn the_vip_never_has_two_holders_beside_0_7() {
    let mixed = MixedCluster::boot("e2emixedvip7", HOSTS, Version::V0_7);
    let cluster = &mixed.cluster;
    cluster.form(&cluster.spec());
    let oracle = Oracle::start(cluster.lab(), &[VIP.into()]).unwrap();
    let from = Duration::from_micros(now_us());
    for upgraded in ["cp1", "cp2"] {
        cluster.serves_during(
            &format!("the upgrade of {upgraded}"),
            MayFail::AT_UNHELD_MOVES,
            || {
                replace(&mixed, upgraded, Version::Current);
            },
        );
        for holder in ["cp1", "cp3"] {
            until(&format!("{holder} holds the VIP"), SOON, || {
                cluster.khactl("cp1", &["vip", "transfer", holder]);
                (cluster.holders() == [holder]).then_some(())
            });
            until("the lease is whole", SOON, || cluster.whole_lease(HOSTS));
            cluster.lab().cut(holder).unwrap();
            until("another host holds the VIP", SOON, || {
                matches!(&cluster.holders()[..], [other] if other != holder).then_some(())
            });
            cluster.lab().heal(holder).unwrap();
            cluster.await_ready(HOSTS);
        }
    }
    let (answers, to) = (oracle.answers().unwrap(), Duration::from_micros(now_us()));
    assert!(answers.between(from, to).count() > 4, "too few holders");
    let overlaps = answers.overlaps(from, to);
    assert!(overlaps.is_empty(), "{overlaps:?}");
}

#[test]
fn operations_cross_versions_in_both_directions() {
    let mixed = MixedCluster::boot("e2ecross", 4, Version::V0_7);
    let cluster = &mixed.cluster;
    let share = Share::new(cluster);
    cluster.form_from(&format!(
        "{}  security: {{encryptSecrets: true}}\n{}",
        cluster.spec().yaml(),
        share.spec("")
    ));
    let token = cluster.create_shop();
    let writer = Writer::start(cluster);
    mixed.install("cp1", Version::Current);
    cluster.await_ready(4);
    // The leader takes the backups, so each version reads what the other has written.
    let verify = format!("khactl backup verify {}", share.reading(&share.target()));
    for (leader, other) in [("cp2", "cp1"), ("cp1", "cp2")] {
        lead(cluster, leader, 4);
        cluster.step(&format!(
            "{other} rotates keys and reads the backups of {leader}"
        ));
        cluster.sh(other, "khactl certs rotate-ca sealing-key lease-key --yes");
        cluster.sh(leader, "khactl backup create");
        writer.await_writes(WRITES);
        cluster.sh(other, &verify);
        cluster.assert_shop(&token);
    }

    cluster.step("an old host leaves under a new leader");
    cluster.khactl("cp4", &["leave", "--yes", "--force"]).ok();
    lead(cluster, "cp2", 3);
    cluster.step("a new host removes one under an old leader");
    let output = cluster
        .khactl("cp1", &["remove", "cp3", "--yes", "--force"])
        .ok();
    assert!(output.contains("remove: record: finished"), "{output}");
    cluster.await_ready(2);
    assert_eq!(writer.verify(cluster).1, [""; 0], "acknowledged and lost");
}

/// Installs a version, and checks that khavip is replaced and no other component restarts.
#[track_caller]
fn replace(mixed: &MixedCluster, host: &str, version: Version) {
    let cluster = &mixed.cluster;
    let others = || {
        let mut pids: BTreeMap<_, _> = cluster.component_pids(host);
        pids.remove("khavip");
        pids
    };
    let khavip = || cluster.component_pids(host).remove("khavip");
    let (before, former_khavip) = (others(), khavip());
    let has_same_number = cluster
        .vip_status(host)
        .is_some_and(|status| status.version == version.number());
    mixed.install(host, version);
    if version != Version::Current || has_same_number {
        // As its package does; the current khad replaces a khavip of another version by itself.
        cluster.host(host).signal("khavip", Signal::TERM);
    }
    // An unreleased build has the version number of the last release.
    until("khavip is replaced", SOON, || {
        khavip().filter(|pids| Some(pids) != former_khavip.as_ref())
    });
    await_version(cluster, host, version);
    until("the lease is whole", SOON, || cluster.whole_lease(HOSTS));
    cluster.await_ready(HOSTS);
    assert_eq!(others(), before, "a component of {host} restarted");
}

/// Waits until both khad and khavip have this version.
#[track_caller]
fn await_version(cluster: &Cluster, host: &str, version: Version) {
    until(&format!("{host} runs {}", version.number()), SOON, || {
        let status = cluster.leaders_status()?;
        let agent = status.hosts.iter().find(|found| found.name == host)?;
        let versions = [&agent.version, &cluster.vip_status(host)?.version];
        (versions == [version.number(); 2]).then_some(())
    });
}

#[track_caller]
fn lead(cluster: &Cluster, host: &str, hosts: usize) {
    until(&format!("{host} leads"), SOON, || {
        cluster
            .khactl(host, &["leader", "transfer", host])
            .is_ok()
            .then_some(())
    });
    cluster.await_ready(hosts);
}
