//! A cluster of 0.3.0 with nodes is upgraded while its Pods use a Service and DNS.

use std::collections::BTreeSet;

use khactl_tests::{Cluster, LONG, MayFail, MixedCluster, Version, Writer, until};

use super::{HOSTS, WRITES, lead, replace};

const ALL: [&str; 5] = ["cp1", "cp2", "cp3", "n1", "n2"];

#[test]
fn a_cluster_of_0_3_with_nodes_is_upgraded_host_by_host_and_no_pod_restarts() {
    let mixed = MixedCluster::boot_with_nodes("e2eupnodes", HOSTS, 2, Version::V0_3);
    let cluster = &mixed.cluster;
    cluster
        .form_from(&(cluster.spec().yaml() + &cluster.node_sections("controlPlane: schedulable")));
    cluster.join_nodes();
    cluster.deploy_client_pods();
    cluster.await_client_pods(&ALL);
    for host in ALL {
        await_khanode(cluster, host, Version::V0_3);
    }
    let before = until(
        "each node runs kube-proxy and a client, and CoreDNS has spread",
        LONG,
        || {
            let dns: BTreeSet<_> = cluster.dns_nodes().into_iter().collect();
            let pods = containers(cluster);
            let running = pods.iter().all(|pod| pod.contains("containerd://"));
            (running && dns.len() == 2 && pods.len() == 2 * ALL.len() + 2).then_some(pods)
        },
    );
    let clients = || ALL.map(|host| cluster.client_pod(host));
    let processes = clients();
    let writer = Writer::start(cluster);
    let step = |what: &str, hosts: &[&str], work: &dyn Fn()| {
        cluster.serves_during(what, MayFail::AT_MOVES, || {
            work();
            cluster.await_nodes(&ALL);
            // A kubelet that starts a new Pod has examined the containers that it found.
            for host in hosts {
                cluster.runs_new_pod(host).unwrap();
            }
            writer.await_writes(WRITES);
        });
        assert_eq!(containers(cluster), before, "after {what}");
        assert_eq!(clients(), processes, "after {what}");
    };
    let upgrade = |host: &str| {
        step(&format!("the upgrade of {host}"), &[host], &|| {
            if ALL[..HOSTS].contains(&host) {
                replace(&mixed, host, Version::Current);
            } else {
                mixed.install(host, Version::Current);
            }
            await_khanode(cluster, host, Version::Current);
        });
    };

    // Each version leads node agents of both versions.
    lead(cluster, "cp3", HOSTS);
    upgrade("cp1");
    step("the change to a new leader", &["n1"], &|| {
        lead(cluster, "cp1", HOSTS);
    });
    for host in ["cp2", "cp3", "n1"] {
        upgrade(host);
    }
    // Only members hold the level back.
    step("the change of level beside a node of 0.3.0", &ALL, &|| {
        cluster
            .khactl("cp1", &["upgrade", "features", "--yes"])
            .ok();
        cluster.await_status("the level is 4", |status| status.feature_level == 4);
    });
    upgrade("n2");

    cluster.await_status("no problem and no operation remains", |status| {
        status.problems.is_empty()
            && status
                .operations
                .iter()
                .all(|found| found.state != "running")
    });
    assert_eq!(containers(cluster), before);
    assert_eq!(writer.verify(cluster).1, [""; 0], "acknowledged and lost");
    the_plan_points_to_newer_patch_releases(cluster);
}

fn the_plan_points_to_newer_patch_releases(cluster: &Cluster) {
    let bundle = cluster.lab().bundle_inside().expect("a bundle");
    let plan = cluster.sh(
        "cp1",
        &format!("khactl upgrade plan --bundle {}", bundle.display()),
    );
    assert!(
        plan.contains("create a bundle with `--kubernetes v1."),
        "{plan}"
    );
}

#[track_caller]
fn await_khanode(cluster: &Cluster, host: &str, version: Version) {
    let number = version.number();
    cluster.await_node(host, &format!("runs khanode {number}"), |node| {
        node.agent_version == number
    });
}

/// A line for each Pod of a DaemonSet or a Deployment. It changes when a container stops or restarts, or the Pod is deleted.
#[track_caller]
fn containers(cluster: &Cluster) -> Vec<String> {
    let list = cluster.object(&["pods", "--all-namespaces"]);
    let pods = list["items"].as_array().expect("a list").iter();
    pods.filter(|pod| pod["metadata"]["ownerReferences"].is_array())
        .map(|pod| {
            let (metadata, container) = (&pod["metadata"], &pod["status"]["containerStatuses"][0]);
            format!(
                "{} {} {} {}",
                metadata["name"],
                metadata["deletionTimestamp"],
                container["containerID"],
                container["state"]
            )
        })
        .collect()
}
