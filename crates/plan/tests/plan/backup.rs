//! When backups are due, who takes them, and the revision after a restore.

use khactl_model::spec::{ClusterSpec, ValidSpec};
use khactl_model::state::{BackupRecord, Role};
use khactl_plan::maintenance::backup::{backup_host, full_is_due, revision_bump};
use khactl_plan::spec::features::spec_requirement;

use crate::fake::FakeCluster;

const HOUR_MS: i64 = 3_600_000;
/// A full hour.
const LAST_MS: i64 = 500_000 * HOUR_MS;

pub(crate) fn hourly(cluster: &FakeCluster) -> ValidSpec {
    let mut tree = serde_json::to_value(&cluster.spec).unwrap();
    tree["spec"]["backup"] = serde_json::json!({
        "recipients": ["age1gpvcd93nejcaet4a84s5s7w2smrpmg67qkngxjjhjya22zan0djsnt094t"],
        "schedule": "0 * * * *",
        "targets": {"local": {"directory": "/backups"}},
    });
    ClusterSpec::parse(&tree.to_string()).unwrap()
}

#[test]
fn a_full_backup_is_due_at_first_on_schedule_after_missed_runs_and_when_its_keys_change() {
    let mut cluster = FakeCluster::of(1);
    let spec = hourly(&cluster).backup.clone().unwrap();
    assert!(full_is_due(&spec, &cluster.state, "keys", LAST_MS));
    cluster.state.backups.last_full = Some(BackupRecord {
        created_at_ms: LAST_MS,
        host_name: "cp1".to_owned(),
        revision: 5,
        inputs: "keys".to_owned(),
    });
    let due = |inputs, after_ms| full_is_due(&spec, &cluster.state, inputs, LAST_MS + after_ms);
    assert!(!due("keys", HOUR_MS - 1));
    assert!(due("keys", HOUR_MS));
    assert!(due("keys", 30 * HOUR_MS + 1), "missed runs");
    assert!(due("other keys", 1));
    assert!(due("keys", -HOUR_MS), "the clock was wrong");
}

#[test]
fn the_leader_takes_the_backups_unless_it_is_a_witness() {
    let mut cluster = FakeCluster::of(3);
    let chosen = |cluster: &FakeCluster| backup_host(&cluster.state, &cluster.reports(), 2);
    assert_eq!(chosen(&cluster), Some(2));
    cluster.state.hosts.get_mut("cp2").unwrap().role = Role::Witness;
    assert_eq!(chosen(&cluster), Some(1));
    cluster.silent.insert(1);
    assert_eq!(chosen(&cluster), Some(3));
}

#[test]
fn restoring_the_same_backup_again_passes_the_revisions_served_meanwhile() {
    let restored = |highest, now_ms| 100 + revision_bump(100, highest, now_ms);
    let first = restored(5_000, LAST_MS);
    assert!(restored(5_000, LAST_MS + 1_000) > first + 100_000);
    assert!(
        restored(first + 7, 0) > first + 7,
        "with a clock that is behind"
    );
}

#[test]
fn the_built_in_backup_begins_at_level_7_unless_the_spec_declines_it() {
    let built_in = |cluster: &FakeCluster, spec: &ClusterSpec| {
        let backups = cluster.state.backups_under(spec);
        backups.map(|backups| backups.built_in)
    };
    let (old, new) = (FakeCluster::at_level(6, 1), FakeCluster::at_level(7, 1));
    assert_eq!(built_in(&old, &old.spec), None);
    assert_eq!(built_in(&old, &hourly(&old)), Some(false));
    assert_eq!(built_in(&new, &new.spec), Some(true));
    assert_eq!(built_in(&new, &hourly(&new)), Some(true));
    for (section, expected) in [
        (serde_json::json!({"builtIn": false}), None),
        (serde_json::json!({"drillSchedule": "@daily"}), Some(true)),
    ] {
        let mut tree = serde_json::to_value(&new.spec).unwrap();
        tree["spec"]["backup"] = section;
        let spec = ClusterSpec::parse(&tree.to_string()).unwrap();
        assert_eq!(built_in(&new, &spec), expected);
        assert_eq!(spec_requirement(&spec.to_yaml()).level, 7);
    }
}
