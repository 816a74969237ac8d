//! Backups of a released version, and of a cluster that is upgraded from it, restore to a chosen second.

use khactl_tests::{Cluster, MayFail, MixedCluster, SOON, Share, Version, now_ms, until};
use serde_json::Value;

use super::{HOSTS, await_version, lead, replace};

const COPIES: &str = "/var/log/khactl/copies";

#[test]
fn backups_of_0_2_restore_to_a_chosen_second_across_the_upgrade() {
    restore_across_the_upgrade("e2eoldbak2", Version::V0_2);
}

#[test]
fn backups_of_0_3_restore_to_a_chosen_second_across_the_upgrade() {
    restore_across_the_upgrade("e2eoldbak3", Version::V0_3);
}

#[test]
fn backups_of_0_4_restore_and_that_version_opens_the_restored_cluster() {
    restore_and_return("e2eoldbak4", Version::V0_4);
}

#[test]
fn backups_of_0_5_restore_and_that_version_opens_the_restored_cluster() {
    restore_and_return("e2eoldbak5", Version::V0_5);
}

#[test]
fn backups_of_0_6_restore_and_that_version_opens_the_restored_cluster() {
    restore_and_return("e2eoldbak6", Version::V0_6);
}

#[test]
fn backups_of_0_7_restore_and_that_version_opens_the_restored_cluster() {
    restore_and_return("e2eoldbak7", Version::V0_7);
}

fn restore_and_return(name: &str, released: Version) {
    let mixed = MixedCluster::boot(name, 2, released);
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
    install(released);
    cluster.sh("cp2", "khactl certs rotate-ca sealing-key --yes");
    cluster.await_restorable("cp2", now_ms());
    cluster.sh("cp2", &format!("khactl backup verify {source}"));

    cluster.step("a clean host restores the backup of the released version");
    mixed.install("cp2", Version::Current);
    cluster.lose_all_hosts("cp2");
    restore();
}

fn restore_across_the_upgrade(name: &str, released: Version) {
    let mixed = MixedCluster::boot(name, HOSTS, released);
    let cluster = &mixed.cluster;
    let share = Share::new(cluster);
    let copies = format!("with-copies: {{directory: {COPIES}, allHosts: true}}");
    // 0.2.0 counts every full backup, and one rotation takes several. With the default count it would prune the first seconds.
    let backup = share.spec(&copies);
    let spec = format!(
        "{}  security: {{encryptSecrets: true}}\n{}",
        cluster.spec().yaml(),
        backup.replace("backup: {", "backup: {retention: {count: 50}, ")
    );
    cluster.form_from(&spec);
    let token = cluster.create_shop();
    lead(cluster, "cp2", HOSTS);
    let verify = |host: &str, source: &str| {
        cluster.sh(
            host,
            &format!("khactl backup verify {}", share.reading(source)),
        );
    };
    let mut seconds = vec![write(cluster, 1)];
    assert_eq!(share.files("lineage").len(), 0);

    cluster.step("the new version takes over, and sends copies to hosts that keep no lineage");
    let began_ms = newest_range_start(cluster);
    cluster.serves_during("the upgrade of cp1", MayFail::AT_MOVES, || {
        replace(&mixed, "cp1", Version::Current);
        lead(cluster, "cp1", HOSTS);
    });
    seconds.push(write(cluster, 2));
    rotate(cluster, "cp1");
    seconds.push(write(cluster, 3));
    assert!(
        newest_range_start(cluster) <= began_ms,
        "the range is split"
    );
    assert!(share.files("lineage").len() > 1);
    for code in ["KHA3250", "KHA3285"] {
        assert_eq!(cluster.problem(code), None);
    }
    verify("cp2", &share.target());
    verify("cp2", COPIES);

    cluster.step("the released version takes the backups again, and changes keys without a record");
    lead(cluster, "cp2", HOSTS);
    rotate(cluster, "cp2");
    seconds.push(write(cluster, 4));
    lead(cluster, "cp1", HOSTS);
    seconds.push(write(cluster, 5));
    cluster.sh("cp1", "khactl backup create");
    let listings = cluster.khactl_json("cp1", &["backup", "list"]);
    for listing in listings.as_array().expect("a list") {
        assert_eq!(listing["histories"], serde_json::json!([]), "{listing}");
    }
    if released == Version::V0_3 {
        assert!(
            newest_range_start(cluster) <= began_ms,
            "the range is split"
        );
    }

    // The last one comes from cp2's copy, which has no records.
    mixed.install("cp2", Version::Current);
    cluster.sh(
        "cp2",
        &format!("cp -a {COPIES} {COPIES}-kept; rm -rf {COPIES}-kept/*/lineage"),
    );
    let kept = format!("{COPIES}-kept");
    for (count, source) in [(1, &share.target()), (2, &share.target()), (4, &kept)] {
        let at = &seconds[count - 1];
        cluster.step(&format!("a clean host restores {source} to {at}"));
        cluster.lose_all_hosts("cp2");
        let restore = format!(
            "khactl backup restore {} --to-time {at} --yes",
            share.reading(source)
        );
        cluster.sh("cp2", &restore);
        let expected: Vec<_> = (1..=count)
            .map(|number| format!("write-{number}"))
            .collect();
        assert_eq!(cluster.config_maps("write-"), expected);
        cluster.assert_shop(&token);
    }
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

/// 0.2.0 reads a timeline only once it has a full backup.
fn rotate(cluster: &Cluster, host: &str) {
    cluster.sh(
        host,
        "khactl certs rotate-ca sealing-key lease-key; khactl backup create",
    );
}

/// Waits until that range has segments: a new full backup is a range of its own at first.
fn newest_range_start(cluster: &Cluster) -> i64 {
    until("segments follow the newest full backup", SOON, || {
        let listing = cluster.khactl_json("cp1", &["backup", "list"])[0].take();
        let range = listing["ranges"].as_array()?.last()?;
        range["from_ms"]
            .as_i64()
            .filter(|_| range["from_ms"] != range["to_ms"])
    })
}
