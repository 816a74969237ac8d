//! A cluster of 0.1.0 is upgraded with khad stopped on all members, while its API serves.

use khactl_lab::Signal;
use khactl_lab::measure::now_us;
use khactl_tests::{Cluster, LONG, MayFail, MixedCluster, SOON, Version, Writer, until};

use super::{HOSTS, WRITES, await_version};

const MEMBERS: [&str; HOSTS] = ["cp1", "cp2", "cp3"];
/// The level of 0.7.0, to which khad raises an older cluster by itself.
const LEVEL: u32 = 6;
/// The components that get new arguments at level 1.
const RESTARTED: [&str; 2] = ["etcd", "kube-apiserver"];

#[test]
fn a_cluster_of_0_1_is_upgraded_with_khad_stopped_and_reaches_level_6_by_itself() {
    let mixed = MixedCluster::boot("e2eupgrade1", HOSTS, Version::V0_1);
    let cluster = &mixed.cluster;
    cluster.form(&cluster.spec());
    cluster.await_whole_lease(HOSTS);
    let token = cluster.create_shop();
    let cluster_id = cluster.await_leaders_status().cluster_id;
    let before = MEMBERS.map(|host| cluster.await_components(host));
    let writer = Writer::start(cluster);

    cluster.serves_during("the time without khad", MayFail::NOTHING, || {
        for host in MEMBERS {
            cluster.stop_agent(host, Signal::TERM);
        }
        for host in MEMBERS {
            mixed.replace_binaries(host, &Version::Current.binaries());
        }
        writer.await_writes(WRITES);
    });
    assert_eq!(MEMBERS.map(|host| cluster.component_pids(host)), before);

    // The khavip of 0.1.0 resets no connections when it hands over the VIP, and its API servers
    // do not end their watches. A client that keeps its connection has to notice that by itself.
    let from_us = now_us();
    cluster.serves_during("the first start", MayFail::outage(SOON), || {
        for host in MEMBERS {
            cluster.start_agent(host);
        }
        cluster.await_status("khad raises the feature level", |status| {
            status.feature_level == LEVEL
        });
        for (host, before) in MEMBERS.into_iter().zip(&before) {
            for name in RESTARTED {
                until(&format!("{name} of {host} restarts"), LONG, || {
                    let pids = cluster.component_pids(host).remove(name)?;
                    pids.iter()
                        .all(|pid| !before[name].contains(pid))
                        .then_some(())
                });
            }
        }
        for host in MEMBERS {
            await_version(cluster, host, Version::Current);
        }
        await_health(cluster);
        writer.await_writes(WRITES);
    });
    let silence = writer.silence(from_us, now_us());
    cluster.step(&format!(
        "the longest time without a write was {silence:.1?}"
    ));
    assert!(silence <= MayFail::AT_FAILOVER.api_outage, "{silence:?}");

    let status = cluster.await_leaders_status();
    assert_eq!(
        (status.cluster_id, status.feature_level),
        (cluster_id, LEVEL)
    );
    cluster.assert_shop(&token);
    assert_eq!(writer.verify(cluster).1, [""; 0], "acknowledged and lost");
}

/// Waits until every host is ready, no restart is due, and the status has no problem.
#[track_caller]
fn await_health(cluster: &Cluster) {
    cluster.await_ready(HOSTS);
    until("no problem and no restart remains", LONG, || {
        let status = cluster.leaders_status()?;
        let is_running = status.operations.iter().any(|it| it.state == "running");
        (status.problems.is_empty() && status.waiting.is_empty() && !is_running).then_some(())
    });
    cluster.await_whole_lease(HOSTS);
    cluster.await_ready(HOSTS);
}
