//! Backups of 0.7.0, and of a cluster that is upgraded from it, restore to a chosen second.

use khactl_tests::{Cluster, MixedCluster, SOON, Share, Version, now_ms, until};
use serde_json::Value;

use super::await_version;

const COPIES: &str = "/var/log/khactl/copies";

#[test]
fn backups_of_0_7_restore_and_that_version_opens_the_restored_cluster() {
    let mixed = MixedCluster::boot("e2eoldbak7", 2, Version::V0_7);
    let cluster = &mixed.cluster;
    let share = Share::new(cluster);
    let copies = format!("with-copies: {{directory: {COPIES}, allHosts: true}}");
    cluster.form_from(&(cluster.spec().yaml() + &share.spec(&copies)));
    let first = write(cluster, 1);
    write(cluster, 2);
    let source = share.reading(&share.target());
    let restore = || {
        cluster.sh(
            "cp2",
            &format!("khactl backup restore {source} --to-time {first} --yes"),
        );
        assert_eq!(cluster.config_maps("write-"), ["write-1"]);
    };
    let install = |version| {
        for host in ["cp1", "cp2"] {
            mixed.install(host, version);
            await_version(cluster, host, version);
            cluster.await_ready(2);
        }
    };
    // Only a restore in place keeps the feature level, and so the way back.
    install(Version::Current);
    restore();

    cluster.step("the released version seals the restore's note again, and continues the backups");
    install(Version::V0_7);
    cluster.sh("cp2", "khactl certs rotate-ca sealing-key --yes");
    cluster.await_restorable("cp2", now_ms());
    cluster.sh("cp2", &format!("khactl backup verify {source}"));

    cluster.step("a clean host restores the backup of the released version");
    mixed.install("cp2", Version::Current);
    cluster.lose_all_hosts("cp2");
    restore();
}

/// Creates a ConfigMap, and returns a whole second at which it is the newest, once every target can restore that.
fn write(cluster: &Cluster, number: u32) -> jiff::Timestamp {
    await_range(cluster, now_ms());
    cluster.put(&format!("write-{number}"));
    let second = now_ms() / 1000 + 2;
    // A full backup ends a range too, but only a segment has the marks that map this second to a revision.
    let newest_mark =
        format!("ls {COPIES}/*/segments | sed 's/.*-//; s/[.]age$//' | sort -n | tail -n 1");
    until("a segment reaches that second", SOON, || {
        let to_ms: i64 = cluster
            .run("cp2", "sh", &["-c", &newest_mark])
            .stdout
            .trim()
            .parse()
            .ok()?;
        (to_ms >= second * 1000).then_some(())
    });
    await_range(cluster, second * 1000);
    jiff::Timestamp::from_second(second).expect("a time")
}

/// Waits until every target's newest range reaches that time. The released versions leave gaps before it when hosts join.
fn await_range(cluster: &Cluster, at_ms: i64) {
    until(
        "every target's newest range reaches that time",
        SOON,
        || {
            let listings = cluster.khactl_json("cp1", &["backup", "list"]);
            let reaches = |listing: &Value| listing["ranges"].as_array()?.last()?["to_ms"].as_i64();
            listings
                .as_array()?
                .iter()
                .all(|listing| reaches(listing) >= Some(at_ms))
                .then_some(())
        },
    );
}
