//! The round in which a lagging host recovers the cluster, and new hosts replace the lost ones.

use std::thread;

use anyhow::{Context, Result, ensure};
use khactl_tests::{Cluster, SOON, until};

use crate::disk::Disk;
use crate::schedule::Recovery;

/// Returns the survivor's revision: the later writes that its log lacks are lost.
pub(crate) fn lose_majority(cluster: &Cluster, recovery: Recovery) -> Result<i64> {
    let (survivor, others) = roles(cluster, recovery);
    cluster.step(&format!(
        "  {survivor} is cut off, and the others are then lost: {recovery:?}"
    ));
    cluster.lab().cut(&survivor)?;
    thread::sleep(recovery.lag);
    // The target then has a full backup of writes that the recovery discards.
    until("the others take a backup", SOON, || {
        cluster
            .khactl(&others[0], &["backup", "create"])
            .is_ok()
            .then_some(())
    });
    for host in &others {
        cluster.host(host).kill()?;
    }
    cluster.lab().heal(&survivor)?;
    let status = cluster.sh(&survivor, "etcdctl endpoint status -w json");
    let status: serde_json::Value = serde_json::from_str(&status)?;
    let revision = status[0]["Status"]["header"]["revision"].as_i64();
    revision.context("etcd reports no revision")
}

/// Does what docs/recovering/disaster-recovery.md tells the operator to.
pub(crate) fn recover(cluster: &Cluster, recovery: Recovery) -> Result<()> {
    let (survivor, others) = roles(cluster, recovery);
    let disk = Disk(cluster.host(&survivor));
    if recovery.in_place {
        disk.fill_nearly()?;
    }
    let printed = cluster.sh(&survivor, "khactl recover --yes 2>&1");
    let was_in_place = printed.contains("revision could not be raised");
    ensure!(was_in_place == recovery.in_place, "{printed}");
    if recovery.in_place {
        disk.empty()?;
    }
    // A copy from before would be that of another cluster.
    disk.drop_copy()?;
    for host in &others {
        Disk(cluster.host(host)).create()?;
    }
    let token = cluster.token(&survivor, &["--uses", &others.len().to_string()]);
    cluster.join_at_once(&others, &survivor, &token);
    cluster.await_ready(others.len() + 1);
    cluster.sh(
        &survivor,
        "khactl certs rotate-ca sealing-key lease-key --yes",
    );
    Ok(())
}

fn roles(cluster: &Cluster, recovery: Recovery) -> (String, Vec<String>) {
    let mut others = cluster.names();
    (others.remove(recovery.survivor), others)
}
