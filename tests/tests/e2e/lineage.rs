//! The restorable range through key changes, restarts and a recovery that discards writes.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use khactl_tests::{Cluster, SOON, Share, SmallDisk, now_ms, until};
use serde_json::Value;

#[test]
fn long_a_range_stays_whole_while_etcd_has_the_changes_and_a_gap_is_reported() {
    let cluster = Cluster::boot("e2ewhole", 1);
    let share = Share::new(&cluster);
    cluster.form_from(&(cluster.spec().yaml() + &share.spec_alone()));
    cluster.await_restorable("cp1", now_ms());
    let began_ms = cluster.await_single_range("cp1");

    cluster.step("two keys change, and the agent dies before it has shipped a segment since");
    let shipped = share.files("segments");
    cluster.put("between-the-keys");
    cluster.sh(
        "cp1",
        "khactl certs rotate-ca sealing-key lease-key --yes; khactl backup create",
    );
    kill_agent_and_lose_segments(&cluster, &share, &shipped);
    cluster.start_agent("cp1");
    cluster.await_restorable("cp1", now_ms());
    assert_eq!(cluster.await_single_range("cp1"), began_ms);
    assert_eq!(gap_events(&cluster), "");

    cluster.step("the target loses one record, and another is damaged");
    // A timeline that lasted only for a step of the rotation may be unknown to the cluster.
    let (mut records, fulls) = (share.files("lineage"), format!("{:?}", share.files("full")));
    records.retain(|record| {
        let name = record.file_name().expect("a file").to_string_lossy();
        fulls.contains(&name[..16])
    });
    assert!(records.len() >= 2, "{records:?}");
    let signed =
        |file| fs::read_to_string(file).is_ok_and(|text| text.starts_with("khactl-lineage 1"));
    fs::remove_file(records.first().expect("a record")).expect("it exists");
    fs::write(records.last().expect("a record"), "damaged").expect("it exists");
    let shipped = share.files("segments");
    cluster.sh(
        "cp1",
        "etcdctl put /unshipped 1; etcdctl put /unshipped 2; khactl backup create",
    );
    until("both are replaced", SOON, || {
        records.iter().all(signed).then_some(())
    });

    cluster
        .step("etcd is compacted while the agent is down, and no segment has reached that backup");
    kill_agent_and_lose_segments(&cluster, &share, &shipped);
    cluster.sh(
        "cp1",
        "etcdctl put /lost 1; etcdctl put /lost 2
         etcdctl compact $(etcdctl put /lost 3 -w fields | awk '/Revision/ {print $3}')",
    );
    cluster.start_agent("cp1");
    until("the backup lies between two gaps", SOON, || {
        let listing = listing(&cluster);
        (listing["gaps"].as_array()?.len() == 2 && listing["ranges"].as_array()?.len() == 3)
            .then_some(())
    });
    let events = gap_events(&cluster);
    for text in ["target share have a gap after", "etcd has compacted"] {
        assert_eq!(events.matches(text).count(), 2, "{events}");
    }
    assert!(cluster.sh("cp1", "khactl backup list").contains("\nGAP "));
}

#[test]
fn long_a_restore_after_a_recovery_in_place_has_no_discarded_write() {
    let cluster = Cluster::boot("e2elagging", 3);
    let disk = SmallDisk::put_under(&cluster, "cp1", 2048);
    let share = Share::new(&cluster);
    cluster.form_from(&(cluster.spec().yaml() + &share.spec_alone()));
    // The survivor has room for segments, but not for a full backup of this.
    cluster.sh("cp1", "for n in $(seq 30); do head -c 750000 /dev/urandom | base64 -w0 | etcdctl put /bulk/$n; done");
    cluster.put("write-kept");
    cluster.await_restorable("cp1", now_ms());

    cluster.step("cp1 is cut off, and the others back up writes that it lacks");
    cluster.lab().cut("cp1").expect("a cut");
    cluster.put("write-discarded");
    cluster.sh(
        "cp2",
        "for n in $(seq 100); do etcdctl put /filler $n; done; khactl backup create",
    );
    cluster.await_restorable("cp2", now_ms());
    let discarded = cluster.revision();
    for host in ["cp2", "cp3"] {
        cluster.host(host).kill().expect("a power cut");
    }
    cluster.lab().heal("cp1").expect("a link");

    cluster.step("cp1 recovers in place, and uses the same revisions again");
    disk.fill(275 << 10);
    let (printed, fulls) = (
        cluster.sh("cp1", "khactl recover --yes 2>&1"),
        share.files("full"),
    );
    assert!(
        printed.contains("revision could not be raised"),
        "{printed}"
    );
    cluster.put("write-early");
    cluster.sh(
        "cp1",
        "for n in $(seq 200); do etcdctl put /filler $n; done",
    );
    cluster.put("write-late");
    cluster.await_restorable("cp1", now_ms());
    let listed = listing(&cluster);
    let fork = &listed["forks"][0];
    assert_eq!(fork["cause"], "recovery_in_place", "{listed}");
    assert!(
        fork["revision"]
            .as_i64()
            .is_some_and(|fork| fork < discarded - 100),
        "{listed}"
    );
    assert_eq!(
        (&listed["histories"], share.files("full")),
        (&Value::Array(Vec::new()), fulls)
    );

    cluster.step("a clean host restores the latest state, from a target that has lost the records");
    cluster.lose_all_hosts("cp2");
    for record in share.files("lineage") {
        if record.extension().is_some_and(|kind| kind == "timeline") {
            fs::remove_file(record).expect("a record");
        }
    }
    let source = share.reading(&share.target());
    cluster.sh("cp2", &format!("khactl backup verify {source}"));
    let printed = cluster.sh("cp2", &format!("khactl backup restore {source} --yes 2>&1"));
    assert!(
        printed.contains("those in the backups are used"),
        "{printed}"
    );
    assert_eq!(
        cluster.config_maps("write-"),
        ["write-early", "write-kept", "write-late"]
    );
    cluster.await_restorable("cp2", now_ms());
    let printed = cluster.sh("cp2", "khactl backup list");
    assert!(
        printed.contains(": restore on a clean host") && !printed.contains("foreign"),
        "{printed}"
    );
}

/// Leaves the target as if the agent had died when it had `shipped` these segments.
fn kill_agent_and_lose_segments(cluster: &Cluster, share: &Share, shipped: &BTreeSet<PathBuf>) {
    cluster.kill_agent("cp1");
    for file in share.files("segments").difference(shipped) {
        fs::remove_file(file).expect("a segment");
    }
    cluster.sh("cp1", "rm -rf /var/lib/khactl/backup-spool");
}

fn listing(cluster: &Cluster) -> Value {
    cluster.khactl_json("cp1", &["backup", "list"])[0].take()
}

fn gap_events(cluster: &Cluster) -> String {
    cluster.sh("cp1", "khactl events | grep backup-gap || true")
}
