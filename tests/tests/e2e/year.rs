//! A year of routine work in one cluster. What grows with it has reached its bound after nine months.

use std::collections::BTreeMap;
use std::fs;

use khactl_tests::{COMPONENTS, Cluster, SOON, Share, now_ms, process, until};

const HOSTS: usize = 3;
const WEEKS: usize = 52;
const SETTLED_WEEKS: usize = 40;
/// Far more than needed, so that the journal is full after nine months.
const RENEWALS_PER_WEEK: usize = 5;

/// What is measured, and by how much it may differ between two moments without having grown.
const FIGURES: [(&str, u64); 9] = [
    ("operations", 0),
    ("spec revisions", 0),
    ("writes in the audit trail", 0),
    // An expired token is dropped when the next one is created.
    ("tokens", 7),
    ("full backups", 2),
    // They rise and fall with the connections to restarted components.
    ("descriptors", 20),
    ("threads", 6),
    ("anonymous memory in MiB", 4),
    // The Raft log is cut after every 2,000 entries, and RocksDB reclaims its files later.
    ("disk space in MiB without etcd, bundles and backups", 10),
];

#[test]
fn long_a_year_of_backups_renewals_restarts_and_spec_changes_levels_off() {
    let cluster = Cluster::up("e2eyear", HOSTS);
    let share = Share::new(&cluster);
    let mut settled = BTreeMap::new();
    for week in 1..=WEEKS {
        work_for_a_week(&cluster, &share, week);
        if week % 4 == 0 {
            let figures = measure(&cluster, &share);
            cluster.step(&format!("week {week}: {figures:?}"));
            settled.insert(week, figures);
        }
    }
    let (before, after) = (&settled[&SETTLED_WEEKS], &settled[&WEEKS]);
    for (index, (name, noise)) in FIGURES.into_iter().enumerate() {
        let (before, after) = (before[index], after[index]);
        assert!(after <= before + noise, "{name}: {before}, then {after}");
    }
    assert_eq!(after[..3], [200, 50, 500], "the bounds in the manual");
    cluster.await_restorable("cp1", now_ms());
    for host in cluster.names() {
        until("no temporary file is left", SOON, || {
            cluster.backup_work(&host).is_empty().then_some(())
        });
    }
}

fn work_for_a_week(cluster: &Cluster, share: &Share, week: usize) {
    let hosts = cluster.names();
    let host = |turn: usize| hosts[(week + turn) % HOSTS].as_str();
    let khactl = |turn, arguments: &str| {
        let arguments: Vec<_> = arguments.split(' ').collect();
        cluster.khactl(host(turn), &arguments).ok()
    };
    for change in 0..2 {
        let minutes = 2 * week + change;
        let lines = format!("  repair: {{minInterval: {minutes}m}}\n{}", share.spec(""));
        cluster.apply_with(&lines);
    }
    for day in 0..7 {
        cluster.token(host(day), &["--ttl", "1s"]);
        khactl(day, "backup create");
    }
    let component = COMPONENTS[week % COMPONENTS.len()];
    khactl(0, &format!("restart {component} --host {}", host(1)));
    for turn in 0..RENEWALS_PER_WEEK {
        khactl(turn, "certs renew");
    }
}

/// In the order of [`FIGURES`]. Those of a host are the highest of all hosts.
fn measure(cluster: &Cluster, share: &Share) -> [u64; FIGURES.len()] {
    let count = |arguments: &[&str], pointer| {
        let printed = cluster.khactl_json("cp1", arguments);
        printed
            .pointer(pointer)
            .and_then(|list| list.as_array())
            .expect("a list")
            .len() as u64
    };
    let of_agents = |figure: &dyn Fn(u32) -> u64| {
        let hosts = cluster.lab().hosts().iter();
        let agents = hosts.flat_map(|host| host.processes_named("khad"));
        agents.map(|agent| figure(agent.pid)).max().expect("khad")
    };
    let entries = |pid, name| {
        let entries = fs::read_dir(format!("/proc/{pid}/{name}"));
        entries.map_or(0, |entries| entries.count() as u64)
    };
    let disk_mib = |host: &String| {
        let du = "du -sm --exclude={etcd,bundles,built-in-backup} /var/lib/khactl 2>/dev/null | cut -f1 || true";
        cluster.sh(host, du).trim().parse().expect("a number")
    };
    [
        count(&["operation", "list"], ""),
        count(&["config", "history"], "/revisions"),
        count(&["events", "--kind=write", "--limit=0"], "/events"),
        count(&["token", "list"], "/tokens"),
        share.files("full").len() as u64,
        of_agents(&|pid| entries(pid, "fd")),
        of_agents(&|pid| entries(pid, "task")),
        of_agents(&|pid| process::anonymous_kib(pid).map_or(0, |kib| u64::from(kib) >> 10)),
        cluster.names().iter().map(disk_mib).max().expect("a host"),
    ]
}
