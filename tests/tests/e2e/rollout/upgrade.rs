//! Agents are upgraded only by their own playbook, one host at a time, and only while the cluster is healthy.

use std::path::Path;

use khactl_tests::{Hosts, LONG, Running, Version};

use super::recap::changed_nothing;
use super::writer::Writer;
use super::{CURRENT, HOSTS, KHAVIP_LOG, await_silence, khavip_log_since};

/// The host that is upgraded last.
const LAST: &str = "cp3";

/// Running `site` again changes nothing, even with a newer package, and explains how to upgrade members.
pub(crate) fn is_left_to_its_own_playbook(hosts: &Hosts, newer: &Path) {
    let agents = || HOSTS.map(|host| hosts.pid(host, "khad"));
    let before = agents();
    let again = hosts.playbook("site", newer, &[]).ok();
    assert!(
        changed_nothing(&again),
        "the second run changed something: {again}"
    );
    assert!(
        again.contains("cp1 is a member and keeps khactl 0.7.0"),
        "{again}"
    );
    assert_eq!(agents(), before, "an agent was replaced");
}

/// A stopped agent blocks the upgrade of the other hosts. Its own host can still get a package, which starts it again.
pub(crate) fn waits_for_a_healthy_cluster(hosts: &Hosts, present: &Path, newer: &Path) {
    hosts.sh(LAST, "systemctl stop khad").ok();
    await_silence(hosts, LAST);
    let soon = ["-e", "khactl_timeout_seconds=5"];
    let refused = hosts.playbook("upgrade_agent", newer, &soon);
    assert!(
        !refused.is_ok() && refused.stdout.contains("the upgrade of cp1 failed"),
        "{refused}"
    );
    assert_installed(hosts, "cp1", Version::V0_7);
    let alone = ["--limit", LAST];
    hosts.playbook("upgrade_agent", present, &alone).ok();
    hosts.await_ready("cp1", HOSTS.len());
}

/// A host that is not a member is skipped, and the next host is asked for the cluster's health.
pub(crate) fn leaves_a_host_aside_that_is_no_member(hosts: &Hosts, newer: &Path, other: &str) {
    let checked = hosts.playbook("upgrade_agent", newer, &["--check"]).ok();
    let expected = format!("{other} is not a cluster member");
    assert!(checked.contains(&expected), "{checked}");
}

/// No component but khavip restarts, the VIP is handed over, and no acknowledged write is lost.
pub(crate) fn loses_no_write(hosts: &Hosts, newer: &Path) {
    let running = |binary: &str| HOSTS.map(|host| hosts.pid(host, binary));
    let stay = [
        "etcd",
        "kube-apiserver",
        "kube-controller-manager",
        "kube-scheduler",
    ];
    let stayed = stay.map(running);
    let replaced = ["khad", "khavip"].map(running);
    let status = hosts.status("cp1").expect("a status");
    let holder = status["vip"]["holder"].as_str().expect("a holder");
    let logged = hosts.sh(holder, &format!("wc -l < {KHAVIP_LOG}")).ok();

    let writer = Writer::start(hosts);
    let run = hosts.start_playbook("admin", "upgrade_agent", newer, &[]);
    the_run_refreshes_its_lock(hosts, &run);
    run.wait(LONG * 2).ok();
    let (acknowledged, lost) = writer.verify(hosts);
    hosts.step(&format!("{acknowledged} writes through the upgrades"));
    assert!(
        acknowledged > 0 && lost == 0,
        "{lost} of {acknowledged} lost"
    );

    assert_eq!(stay.map(running), stayed, "a component was started anew");
    for (before, after) in replaced.iter().zip(["khad", "khavip"].map(running)) {
        for (before, after) in before.iter().zip(after) {
            assert_ne!(before, &after, "it is still the old one");
        }
    }
    let khavip = khavip_log_since(hosts, holder, &logged);
    assert!(
        khavip.contains("shutting down: handing over the VIP")
            && !khavip.contains("the VIP is still configured"),
        "{khavip}"
    );
    let kept = hosts.sh("cp1", "ls /opt/khactl/release").ok();
    assert!(
        kept.starts_with(&format!("khactl_{CURRENT}_")) && kept.lines().count() == 1,
        "{kept}"
    );
}

/// A faulty agent version is fixed by installing the previous package.
pub(crate) fn can_be_rolled_back(hosts: &Hosts, older: &Path, newer: &Path) {
    for (inventory, version) in [(older, Version::V0_7), (newer, Version::Current)] {
        let alone = ["--limit", LAST];
        hosts.playbook("upgrade_agent", inventory, &alone).ok();
        assert_installed(hosts, LAST, version);
        for check in [
            "pgrep -x khanode",
            "test -L /etc/systemd/system/multi-user.target.wants/khanode.service",
            "zcat /usr/share/man/man8/khanode.8.gz | grep -q '^.TH'",
        ] {
            hosts.sh(LAST, check).ok();
        }
        hosts.await_ready("cp1", HOSTS.len());
    }
}

/// The run refreshes its lock, so that the lock never counts as abandoned.
fn the_run_refreshes_its_lock(hosts: &Hosts, run: &Running) {
    assert!(run.shows(LONG, |line| line == "changed: [cp1]"));
    let age = "touch -d '1 hour ago' /run/khactl-turn";
    hosts.sh(LAST, age).ok();
    assert!(run.shows(LONG, |line| line == "changed: [cp2]"));
    let young = hosts.sh(LAST, "find /run/khactl-turn -mmin -30").ok();
    assert!(!young.is_empty(), "anybody may take the turn");
}

/// The released khad would not start any more.
pub(crate) fn cannot_be_rolled_back_after_the_feature_level_is_raised(hosts: &Hosts, older: &Path) {
    hosts.sh("cp1", "khactl upgrade features --yes").ok();
    let refused = hosts.playbook("upgrade_agent", older, &["--limit", LAST]);
    assert!(
        !refused.is_ok() && refused.stdout.contains("its feature level has been raised"),
        "{refused}"
    );
    assert_installed(hosts, LAST, Version::Current);
}

#[track_caller]
fn assert_installed(hosts: &Hosts, host: &str, version: Version) {
    let installed = hosts.sh(host, "dpkg-query --show --showformat '${Version}' khactl");
    assert_eq!(installed.ok().trim(), version.package());
}
