//! A cluster of released binaries is upgraded host by host under a writer, and can go back until its feature level is raised.

mod backups;
mod defaults;
mod khavip;
mod nodes;

use std::collections::BTreeMap;
use std::time::Duration;

use khactl_lab::measure::now_us;
use khactl_lab::oracle::Oracle;
use khactl_lab::{Signal, VIP};
use khactl_model::state::SUPPORTED_LEVEL;
use khactl_model::status::ClusterStatus;
use khactl_tests::{
    Availability, Cluster, MayFail, MixedCluster, Outcome, SOON, SPEC, Share, Version, Writer,
    until,
};

const HOSTS: usize = 3;
/// Writes that must be acknowledged after each step.
const WRITES: usize = 20;
const ENCRYPTED: &str =
    "    apiServer: {extraArgs: {encryption-provider-config: /etc/khactl/encryption.yaml}}\n";

#[test]
fn a_cluster_of_0_1_is_upgraded_host_by_host_and_downgrades_end_with_the_feature_level() {
    let mixed = MixedCluster::boot("e2eupgrade", HOSTS, Version::V0_1);
    let cluster = &mixed.cluster;
    cluster.form(&cluster.spec());
    let writer = Writer::start(cluster);
    let availability = Availability::start(cluster);
    let steps: [fn(&MixedCluster); 7] = [
        the_first_host_is_upgraded_under_an_old_leader,
        a_new_leader_writes_only_what_old_hosts_read,
        encryption_waits_for_the_old_hosts,
        hosts_of_both_versions_reboot,
        an_upgraded_host_is_downgraded,
        the_level_is_raised_once_every_host_supports_it,
        |mixed| the_released_version_refuses_the_raised_log(mixed, Version::V0_1),
    ];
    for step in steps {
        step(&mixed);
        writer.await_writes(WRITES);
    }
    availability.assert(
        "the upgrade from 0.1.0, which resets no connections",
        MayFail::outage(SOON),
    );
    let (acknowledged, lost) = writer.verify(cluster);
    cluster.step(&format!("{acknowledged} writes were acknowledged"));
    assert_eq!(lost, [""; 0], "acknowledged and lost");
}

#[test]
fn a_cluster_of_0_2_is_upgraded_host_by_host_and_downgraded() {
    let mixed = MixedCluster::boot("e2eupgrade2", HOSTS, Version::V0_2);
    let cluster = &mixed.cluster;
    let share = Share::new(cluster);
    cluster.form_from(&format!(
        "{}  security: {{encryptSecrets: true}}\n{}",
        cluster.spec().yaml(),
        share.spec("")
    ));
    let token = cluster.create_shop();
    let writer = Writer::start(cluster);
    let availability = Availability::start(cluster);
    // The leader is the backup host, so each version writes to the target, and reads what the other has written.
    let exercise = |leader: &str, other: &str| {
        lead(cluster, leader, HOSTS);
        cluster.step(&format!(
            "{other} rotates keys and reads the backups of {leader}"
        ));
        cluster.sh(other, "khactl certs rotate-ca sealing-key lease-key");
        cluster.sh(leader, "khactl backup create");
        writer.await_writes(WRITES);
        cluster.sh(
            other,
            &format!("khactl backup verify {}", share.reading(&share.target())),
        );
        cluster.assert_shop(&token);
    };
    replace(&mixed, "cp1", Version::Current);
    exercise("cp2", "cp1");
    exercise("cp1", "cp2");
    for host in ["cp2", "cp3"] {
        replace(&mixed, host, Version::Current);
    }
    cluster.reboot("cp3", HOSTS);
    replace(&mixed, "cp1", Version::V0_2);
    exercise("cp1", "cp3");
    level_2_waits_for_the_last_host(&mixed);
    availability.assert("the upgrade", MayFail::AT_FAILOVER);
    let (acknowledged, lost) = writer.verify(cluster);
    cluster.step(&format!("{acknowledged} writes were acknowledged"));
    assert_eq!(lost, [""; 0], "acknowledged and lost");
}

#[test]
fn a_cluster_of_0_3_is_upgraded_host_by_host_and_downgrades_end_with_level_3() {
    const REPORT: &str = "  failover: {impairedHosts: report}\n";
    let mixed = MixedCluster::boot("e2eupgrade3", HOSTS, Version::V0_3);
    let cluster = &mixed.cluster;
    cluster.form(&cluster.spec());
    let writer = Writer::start(cluster);
    let availability = Availability::start(cluster);
    let raise = |option| cluster.khactl("cp1", &["upgrade", "features", option]);
    for host in ["cp1", "cp2"] {
        replace(&mixed, host, Version::Current);
    }
    for leader in ["cp3", "cp1"] {
        lead(cluster, leader, HOSTS);
        cluster.step(&format!("level 3 waits for cp3 while {leader} leads"));
        let refusal = apply(cluster, "cp1", REPORT).refused_with("KHA2340");
        assert!(refusal.advice.contains("cp3 (khad 0.3.0)"), "{refusal:?}");
        raise("--yes").refused_with("KHA2341");
    }
    cluster.step("an explicit default needs no level, and a downgraded host reads the log");
    let avoid = "    scheduler: {extraArgs: {v: '1'}}\n  failover: {impairedHosts: avoid}\n";
    apply(cluster, "cp1", avoid).ok();
    cluster.await_rollout(HOSTS);
    replace(&mixed, "cp2", Version::V0_3);
    writer.await_writes(WRITES);

    for host in ["cp2", "cp3"] {
        replace(&mixed, host, Version::Current);
    }
    until("every host reports the highest level", SOON, || {
        raise("--dry-run").is_ok().then_some(())
    });
    cluster.step("raising the level announces the moves, and turning them off restarts nothing");
    let before = cluster.component_pids("cp2");
    for option in ["--dry-run", "--yes"] {
        let output = raise(option).ok();
        assert!(output.contains("spec.failover.impairedHosts"), "{output}");
    }
    let report = cluster.spec().yaml() + &avoid.replace("avoid", "report");
    cluster.write("cp1", SPEC, &report);
    cluster.sh("cp1", &format!("khactl config apply --yes -f {SPEC}"));
    the_released_version_refuses_the_raised_log(&mixed, Version::V0_3);
    assert_eq!(cluster.component_pids("cp2"), before);
    writer.await_writes(WRITES);
    availability.assert("the upgrade", MayFail::AT_MOVES);
    let (_, lost) = writer.verify(cluster);
    assert_eq!(lost, [""; 0], "acknowledged and lost");
}

#[test]
fn the_vip_never_has_two_holders_beside_0_1() {
    the_vip_moves_between_versions("e2emixedvip", Version::V0_1);
}

#[test]
fn the_vip_never_has_two_holders_beside_0_2() {
    the_vip_moves_between_versions("e2emixedvip2", Version::V0_2);
}

#[test]
fn the_vip_never_has_two_holders_beside_0_3() {
    the_vip_moves_between_versions("e2emixedvip3", Version::V0_3);
}

#[test]
fn the_vip_never_has_two_holders_beside_0_4() {
    the_vip_moves_between_versions("e2emixedvip4", Version::V0_4);
}

#[test]
fn the_vip_never_has_two_holders_beside_0_5() {
    the_vip_moves_between_versions("e2emixedvip5", Version::V0_5);
}

#[test]
fn the_vip_never_has_two_holders_beside_0_6() {
    the_vip_moves_between_versions("e2emixedvip6", Version::V0_6);
}

#[test]
fn the_vip_never_has_two_holders_beside_0_7() {
    the_vip_moves_between_versions("e2emixedvip7", Version::V0_7);
}

fn the_vip_moves_between_versions(name: &str, released: Version) {
    let mixed = MixedCluster::boot(name, HOSTS, released);
    let cluster = &mixed.cluster;
    cluster.form(&cluster.spec());
    let oracle = Oracle::start(cluster.lab(), &[VIP.into()]).unwrap();
    let from = Duration::from_micros(now_us());
    // 0.1.0 resets no connections.
    let may_fail = if released == Version::V0_1 {
        MayFail::outage(SOON)
    } else {
        MayFail::AT_MOVES
    };
    for upgraded in ["cp1", "cp2"] {
        cluster.serves_during(&format!("the upgrade of {upgraded}"), may_fail, || {
            replace(&mixed, upgraded, Version::Current);
        });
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
    if released == Version::V0_4 {
        let raise = || cluster.khactl("cp1", &["upgrade", "features", "--yes"]);
        raise().refused_with("KHA2341");
        replace(&mixed, "cp3", Version::Current);
        until("the level is raised", SOON, || {
            raise().is_ok().then_some(())
        });
        the_released_version_refuses_the_raised_log(&mixed, released);
    }
}

#[test]
fn operations_cross_versions_in_both_directions() {
    let mixed = MixedCluster::boot("e2ecross", 4, Version::V0_1);
    let cluster = &mixed.cluster;
    cluster.init("cp1").ok();
    let token = cluster.token("cp1", &["--uses", "3"]);
    cluster.join_at_once(&cluster.names()[1..3], "cp1", &token);
    cluster.step("the released khad crashes in a join, which it never finishes by itself");
    let join = cluster.start(
        "cp4",
        "khactl",
        &["join", &cluster.endpoint("cp1"), "--token", &token],
    );
    assert!(
        join.shows(SOON, |line| line == "join: etcd: started"),
        "{:?}",
        join.lines()
    );
    cluster.restart_agent("cp4");
    cluster.await_ready(4);
    let states = |kind: &str, host: &str| -> Vec<String> {
        let all = cluster
            .leaders_status()
            .into_iter()
            .flat_map(|status| status.operations);
        all.filter(|known| known.kind == kind && known.host == host)
            .map(|known| known.state)
            .collect()
    };
    assert_eq!(states("join", "cp4"), ["running"]);

    mixed.install("cp1", Version::Current);
    lead(cluster, "cp1", 4);
    until("the new leader finishes it", SOON, || {
        (states("join", "cp4") == ["done"]).then_some(())
    });
    cluster.step("an old host leaves under a new leader");
    cluster.khactl("cp4", &["leave", "--yes", "--force"]).ok();
    lead(cluster, "cp2", 3);
    cluster.step("a new host removes one under an old leader");
    let output = cluster
        .khactl("cp1", &["remove", "cp3", "--yes", "--force"])
        .ok();
    assert!(output.contains("remove: record: finished"), "{output}");
    cluster.await_ready(2);
}

fn the_first_host_is_upgraded_under_an_old_leader(mixed: &MixedCluster) {
    let cluster = &mixed.cluster;
    replace(mixed, "cp1", Version::Current);
    lead(cluster, "cp2", HOSTS);
    assert_mixed(cluster);
    let refusal = cluster
        .khactl("cp1", &["restart", "kube-scheduler"])
        .refused_with("KHA2340");
    assert!(
        refusal.advice.contains("cp2 (khad 0.1.0)")
            && refusal.advice.contains("khactl upgrade features"),
        "{refusal:?}"
    );
    cluster.step("a change through the new host, under an old leader");
    apply(cluster, "cp1", "    scheduler: {extraArgs: {v: '1'}}\n").ok();
    cluster.await_rollout(HOSTS);
}

fn a_new_leader_writes_only_what_old_hosts_read(mixed: &MixedCluster) {
    let cluster = &mixed.cluster;
    lead(cluster, "cp1", HOSTS);
    assert_mixed(cluster);
    cluster.step("a change through an old host, under a new leader");
    apply(cluster, "cp3", "    scheduler: {extraArgs: {v: '2'}}\n").ok();
    cluster.await_rollout(HOSTS);

    cluster.step("a field above the cluster's level is refused");
    let before = cluster.active_spec("cp3");
    let answer = format!("{:?}", cluster.propose_newer_spec("cp1"));
    for part in [
        &format!("spec.vip.newField requires feature level {SUPPORTED_LEVEL}"),
        "cp2 (khad 0.1.0)",
        "khactl upgrade features",
    ] {
        assert!(answer.contains(part), "{part} in {answer}");
    }
    assert_eq!(cluster.active_spec("cp3"), before);
}

fn encryption_waits_for_the_old_hosts(mixed: &MixedCluster) {
    let cluster = &mixed.cluster;
    cluster.step("old hosts cannot be checked: a warning, and no change to encryption");
    let config = "resources: [{resources: [secrets], providers: [{identity: {}}]}]";
    for host in cluster.names() {
        cluster.write(&host, "encryption.yaml", config);
    }
    for host in ["cp1", "cp3"] {
        let refusal = apply(cluster, host, ENCRYPTED).refused_with("KHA2334");
        assert!(
            refusal.wrong.contains("cp3 (its khad is older"),
            "{refusal:?}"
        );
    }
    let other = ENCRYPTED.replace("encryption-provider-config", "audit-policy-file");
    cluster.write("cp1", SPEC, &(cluster.spec().yaml() + &other));
    let output = cluster
        .khactl("cp1", &["config", "apply", "--dry-run", "-f", SPEC])
        .ok();
    assert!(output.contains("could not be checked on cp2"), "{output}");
}

fn hosts_of_both_versions_reboot(mixed: &MixedCluster) {
    replace(mixed, "cp2", Version::Current);
    for host in ["cp2", "cp3"] {
        mixed.cluster.reboot(host, HOSTS);
    }
}

fn an_upgraded_host_is_downgraded(mixed: &MixedCluster) {
    let cluster = &mixed.cluster;
    replace(mixed, "cp1", Version::V0_1);
    lead(cluster, "cp1", HOSTS);
    cluster.step("the downgraded host leads, and changes the spec");
    apply(cluster, "cp1", "").ok();
    cluster.await_rollout(HOSTS);
}

fn the_level_is_raised_once_every_host_supports_it(mixed: &MixedCluster) {
    let cluster = &mixed.cluster;
    for host in ["cp1", "cp3"] {
        replace(mixed, host, Version::Current);
    }
    let status = once_calm(|| cluster.leaders_status());
    assert_eq!((status.feature_level, codes(&status)), (0, vec!["KHA3143"]));

    cluster.step("a host that does not report holds the level back");
    cluster.kill_agent("cp3");
    cluster.await_silent("cp3");
    let refusal = cluster
        .khactl("cp1", &["upgrade", "features"])
        .refused_with("KHA2341");
    assert!(refusal.wrong.contains("cp3 (not reporting)"), "{refusal:?}");
    cluster.start_agent("cp3");
    cluster.await_ready(HOSTS);

    cluster.step("the level is raised");
    lead(cluster, "cp1", HOSTS);
    let unconfirmed = cluster.khactl("cp2", &["upgrade", "features"]);
    unconfirmed.refused_with("KHA0914");
    for (option, applied, level) in [
        ("--dry-run", false, 0),
        ("--yes", true, SUPPORTED_LEVEL),
        ("--yes", false, SUPPORTED_LEVEL),
    ] {
        let output = cluster.khactl("cp2", &["upgrade", "features", option]).ok();
        assert!(
            output.contains(&format!("\"applied\": {applied}")),
            "{output}"
        );
        assert_eq!(
            cluster.leaders_status().expect("a status").feature_level,
            level
        );
    }
    cluster.step("etcd restarts with the arguments of level 1");
    until("every etcd has them", khactl_tests::LONG, || {
        for host in &cluster.names()[..HOSTS] {
            let pid = *cluster.component_pids(host).get("etcd")?.first()?;
            let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
            line.find("watch-progress-notify-interval")?;
        }
        cluster.leaders_status()?.waiting.is_empty().then_some(())
    });
    cluster.await_ready(HOSTS);
    // An existing spec keeps its meaning: it has no add-ons.
    assert_eq!(codes(&once_calm(|| cluster.leaders_status())), ["KHA3212"]);
    cluster
        .khactl("cp2", &["restart", "kube-apiserver", "--host", "cp3"])
        .ok();
}

/// cp1 leads, and runs 0.2.0.
fn level_2_waits_for_the_last_host(mixed: &MixedCluster) {
    let cluster = &mixed.cluster;
    cluster
        .step("a set is applied under an old leader, and can be paused once the level is raised");
    cluster.sh("cp2", "echo '{apiVersion: v1, kind: ConfigMap, metadata: {name: a}}' | khactl manifests apply a -f -");
    let (pause, raise) = (
        ["manifests", "pause", "a"],
        ["upgrade", "features", "--yes"],
    );
    let refusal = cluster.khactl("cp2", &pause).refused_with("KHA2340");
    assert!(refusal.advice.contains("cp1 (khad 0.2.0)"), "{refusal:?}");
    cluster.khactl("cp2", &raise).refused_with("KHA2341");
    replace(mixed, "cp1", Version::Current);
    cluster.khactl("cp2", &raise).ok();
    the_released_version_refuses_the_raised_log(mixed, Version::V0_2);
    cluster.khactl("cp2", &pause).ok();
}

fn the_released_version_refuses_the_raised_log(mixed: &MixedCluster, released: Version) {
    let cluster = &mixed.cluster;
    cluster.step("the released khad no longer starts, and harms nothing");
    // A read through the quorum: cp3 has the entry.
    cluster.active_spec("cp3");
    cluster.stop_agent("cp3", Signal::TERM);
    let released = released.binaries().join("khad");
    let started = cluster.run("cp3", &released.to_string_lossy(), &[]);
    assert!(
        !started.is_ok() && started.stderr.contains("upgrade khad"),
        "{started}"
    );
    cluster.await_silent("cp3");
    cluster.start_agent("cp3");
    cluster.await_ready(HOSTS);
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

/// Checks cp1's status while it is the only upgraded host, regardless of the leader.
#[track_caller]
fn assert_mixed(cluster: &Cluster) {
    let status = once_calm(|| cluster.status("cp1"));
    assert_eq!(
        (status.feature_level, codes(&status)),
        (0, vec!["KHA3142", "KHA3143"])
    );
    let refusal = cluster
        .khactl("cp1", &["upgrade", "features"])
        .refused_with("KHA2341");
    assert!(
        refusal
            .wrong
            .ends_with(": cp2 (khad 0.1.0), cp3 (khad 0.1.0)"),
        "{refusal:?}"
    );
}

/// Returns the first status without a shared fault. Components that start can take all of the machine's CPU time, but that must end.
#[track_caller]
fn once_calm(read: impl Fn() -> Option<ClusterStatus>) -> ClusterStatus {
    until("the hosts share no fault", SOON, || {
        let status = read().expect("a status");
        (!codes(&status).contains(&"KHA4751")).then_some(status)
    })
}

/// The codes of the advisories, except those about the end of life, missing backups and recommended settings, which hold throughout.
fn codes(status: &ClusterStatus) -> Vec<&str> {
    status
        .advisories
        .iter()
        .map(|found| found.code.as_str())
        // These depend on the machine's cgroups and swap.
        .filter(|code| !["KHA1120", "KHA1122"].contains(code))
        .filter(|code| !["KHA1173", "KHA3255", "KHA3264", "KHA3305", "KHA4769"].contains(code))
        .collect()
}

#[track_caller]
fn apply(cluster: &Cluster, host: &str, components: &str) -> Outcome {
    cluster.write(host, SPEC, &(cluster.spec().yaml() + components));
    cluster.khactl(host, &["config", "apply", "-f", SPEC])
}
