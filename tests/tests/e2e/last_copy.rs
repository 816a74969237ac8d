//! A recovery leaves the survivor's files as they are, and a restore does not pass over newer backups in silence.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use khactl_tests::{Cluster, SOON, Share, now_ms, until};

const NEWER: &str = "KHA3286";
const FIRST_LOG: &str = "wal/0000000000000000-0000000000000000.wal";

#[test]
fn long_a_database_that_is_ahead_of_its_log_is_recovered() -> Result<()> {
    recover_with_log("e2eahead", |earlier, _| earlier)
}

#[test]
fn long_a_database_beside_a_damaged_log_is_recovered() -> Result<()> {
    recover_with_log("e2etorn", |_, mut last| {
        last[8192..16384].fill(1);
        last
    })
}

/// etcd is frozen right after its answer, before it has stored that the write is committed.
#[test]
fn long_the_last_acknowledged_write_is_recovered() -> Result<()> {
    let cluster = Cluster::up("e2etail", 2);
    cluster.sh(
        "cp1",
        "etcd=$(pidof -s etcd); etcdctl put /last acknowledged && kill -STOP $etcd",
    );
    for host in ["cp2", "cp1"] {
        cluster.host(host).kill()?;
    }
    cluster.host("cp1").start()?;
    until("cp1 answers", SOON, || cluster.status("cp1"));
    let printed = cluster.sh("cp1", "khactl recover --yes 2>&1");
    for warning in ["may be lost", "the recovery drops"] {
        assert!(!printed.contains(warning), "{printed}");
    }
    let value = cluster.sh("cp1", "etcdctl get /last --print-value-only");
    assert_eq!(value.trim(), "acknowledged");
    Ok(())
}

/// `damage` makes the survivor's log from an earlier copy and the last one.
fn recover_with_log(name: &str, damage: fn(Vec<u8>, Vec<u8>) -> Vec<u8>) -> Result<()> {
    let cluster = Cluster::up(name, 2);
    let root = cluster.host("cp1").data_dir().join("etcd");
    let log = root.join("member").join(FIRST_LOG);
    let earlier = fs::read(&log)?;
    cluster.put("only-in-the-database");
    // The read waits until this member has the write, and the defragmentation commits the database.
    cluster.sh("cp1", "etcdctl get any; etcdctl defrag");
    for host in ["cp2", "cp1"] {
        cluster.host(host).kill()?;
    }
    let damaged = damage(earlier, fs::read(&log)?);
    fs::write(&log, &damaged)?;
    cluster.host("cp1").start()?;
    until("cp1 answers", SOON, || cluster.status("cp1"));

    let prompt = cluster.khactl("cp1", &["recover"]);
    assert!(
        !prompt.is_ok() && prompt.stdout.contains("may be lost"),
        "{prompt}"
    );
    cluster.khactl("cp1", &["recover", "--yes"]).ok();
    cluster.assert_there(&["only-in-the-database"]);
    cluster.await_status("it tells of the lost log", |status| {
        status
            .advisories
            .iter()
            .any(|found| found.code == "KHA3263")
    });
    assert!(
        fs::read(replaced(&root).join(FIRST_LOG))? == damaged,
        "the original log has changed"
    );
    Ok(())
}

fn replaced(root: &Path) -> PathBuf {
    let mut entries = root.read_dir().expect("etcd's directory").flatten();
    let found = entries.find(|entry| entry.file_name().to_string_lossy().starts_with("replaced-"));
    found.expect("the original is kept").path()
}

#[test]
fn long_newer_backups_are_named_before_a_restore_and_kept_until_the_operator_decides() {
    let cluster = Cluster::boot("e2estale", 1);
    let share = Share::new(&cluster);
    let (target, stale) = (share.target(), format!("{}-stale", share.target()));
    cluster.form_from(&(cluster.spec().yaml() + &share.spec("")));
    cluster.await_restorable("cp1", now_ms());
    cluster.sh("cp1", &format!("rsync -a --exclude '.*' {target}/ {stale}"));
    // A later full backup could hold the newest data.
    let archive = share
        .files("full")
        .pop_last()
        .expect("a backup")
        .display()
        .to_string();
    cluster.put("write-newer");
    cluster.await_restorable("cp1", now_ms());
    cluster.lose_all_hosts("cp1");
    let restore = |source: &str, options: &str| {
        let line = format!("backup restore {} {options}", share.reading(source));
        cluster.khactl("cp1", &line.split_whitespace().collect::<Vec<_>>())
    };
    for (source, warns) in [(&stale, true), (&archive, true), (&target, false)] {
        let prompt = restore(source, "");
        prompt.refused_with("KHA2520");
        assert_eq!(
            prompt.stdout.contains(&format!("{target} has newer data")),
            warns,
            "{prompt}"
        );
    }
    let advised = |command: &str| {
        let advice = cluster.await_problem(NEWER).advice;
        let found = advice.split('`').find(|part| part.contains(command));
        cluster.sh("cp1", &format!("{} --yes", found.expect("a command")));
        cluster.await_no_problem(NEWER);
    };

    cluster
        .step("the newer data turns up after the restore, and is restored as the status advises");
    cluster.sh("cp1", &format!("mv {target} {target}-away; touch {target}"));
    let printed = restore(&stale, "--yes").ok();
    assert!(printed.contains("were not compared"), "{printed}");
    assert_eq!(cluster.config_maps("write-"), [""; 0]);
    cluster.sh(
        "cp1",
        &format!("rm {target}; mv -T {target}-away {target}; khactl backup create"),
    );
    advised("backup restore");
    assert_eq!(cluster.config_maps("write-"), ["write-newer"]);

    cluster.step("a restore in place passes over newer data, which the operator deletes");
    cluster.await_restorable("cp1", now_ms());
    cluster.sh("cp1", &format!("rsync -a --exclude '.*' {target}/ {stale}"));
    cluster.await_restorable("cp1", now_ms() + 40_000);
    let printed = restore(&stale, "--yes").ok();
    assert!(printed.contains("has newer data, up to"), "{printed}");
    cluster.await_restorable("cp1", now_ms());
    advised("delete-history");
    cluster.sh(
        "cp1",
        &format!("khactl backup verify {}", share.reading(&target)),
    );
}
