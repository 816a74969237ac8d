//! A cluster of 0.7.0 with nodes is upgraded while its Pods use a Service and DNS.

use std::collections::BTreeSet;
use std::time::Duration;

use khactl_model::state::SUPPORTED_LEVEL;
use khactl_tests::{
    Cluster, Fencing, LONG, MayFail, MixedCluster, NO_POLICIES, NodeLoss, SPEC, StatefulWriter,
    Version, Writer, until, with_service_ports,
};

use super::{HOSTS, WRITES, lead, replace};

const ALL: [&str; 5] = ["cp1", "cp2", "cp3", "n1", "n2"];
/// The Pods web-n1, web-n2 and db-0.
const APPLICATIONS: usize = 3;
/// The longest time for which the Service at the VIP may not answer. It leaves room for a loaded machine.
const SERVICE_OUTAGE: Duration = Duration::from_secs(5);

#[test]
fn a_cluster_of_0_7_with_fencing_and_a_service_at_the_vip_is_upgraded_and_no_pod_restarts() {
    let mixed = MixedCluster::boot_with_nodes("e2eupnodes7", HOSTS, 2, Version::V0_7);
    let cluster = &mixed.cluster;
    let fencing = Fencing::start(cluster).unwrap();
    // The taint keeps the StatefulSet on the nodes, which have BMCs.
    let fields = format!(
        "controlPlane: tainted, {}",
        Fencing::field(Duration::from_mins(1))
    );
    let spec = with_service_ports(&cluster.spec().yaml(), &[80]) + &cluster.node_sections(&fields);
    // The cluster gets these fields after the upgrade.
    cluster.form_from(
        &spec
            .replace("startupGrace: 1m, ", "")
            .replace(NO_POLICIES, ""),
    );
    cluster.join_nodes();
    cluster.deploy_shop();
    let database = StatefulWriter::deploy(cluster).unwrap();
    let instance = database.await_write().unwrap();
    cluster
        .khactl("cp1", &["node", "check-fencing", &instance.node])
        .ok();

    let traffic = cluster.shop_traffic_during(|| upgrade_without_restarts(&mixed));
    cluster.step(&format!(
        "the Service at the VIP during the upgrade: {traffic:.2?}"
    ));
    // A request that is in flight when the VIP moves is reset.
    assert!(
        traffic.outage <= SERVICE_OUTAGE && traffic.failed <= traffic.succeeded / 100,
        "{traffic:?}"
    );
    cluster.await_shop();
    the_plan_points_to_newer_patch_releases(cluster);

    // Every khad has just restarted, so the default grace would delay the fence by minutes.
    cluster.step("a fencing setting is accepted, and no node was fenced so far");
    cluster.write("cp1", SPEC, &spec);
    cluster.khactl("cp1", &["config", "apply", "-f", SPEC]).ok();
    cluster.await_nodes(&ALL);
    assert_eq!(database.await_write().unwrap(), instance);
    for node in &ALL[HOSTS..] {
        assert_eq!(fencing.bmc(node).requests().unwrap(), [""; 0], "{node}");
    }
    cluster.step("the upgraded cluster fences a lost node");
    fencing.survive(&database, NodeLoss::Partition).unwrap();
}

/// Upgrades every host and raises the feature level.
fn upgrade_without_restarts(mixed: &MixedCluster) {
    let cluster = &mixed.cluster;
    cluster.await_client_pods(&ALL);
    for host in ALL {
        await_khanode(cluster, host, Version::V0_7);
    }
    let before = until(
        "each node runs kube-proxy and a client, and CoreDNS has spread",
        LONG,
        || {
            let dns: BTreeSet<_> = cluster.dns_nodes().into_iter().collect();
            let pods = containers(cluster);
            let running = pods.iter().all(|pod| pod.contains("containerd://"));
            (running && dns.len() == 2 && pods.len() == 2 * ALL.len() + 2 + APPLICATIONS)
                .then_some(pods)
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
                replace(mixed, host, Version::Current);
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
    step("the change of level beside an old node", &ALL, &|| {
        cluster
            .khactl("cp1", &["upgrade", "features", "--yes"])
            .ok();
        cluster.await_status("the level is raised", |status| {
            status.feature_level == SUPPORTED_LEVEL
        });
    });
    upgrade("n2");

    // The operator has yet to decide on the new defaults.
    cluster.await_status("no other problem and no operation remains", |status| {
        status
            .problems
            .iter()
            .all(|it| it.code == khactl_errors::codes::DEFAULTS_LACKING)
            && status
                .operations
                .iter()
                .all(|found| found.state != "running")
    });
    assert_eq!(containers(cluster), before);
    assert_eq!(writer.verify(cluster).1, [""; 0], "acknowledged and lost");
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

/// A line for each Pod that has a controller or serves `shop`. It changes when a container stops or restarts, or the Pod is deleted.
#[track_caller]
fn containers(cluster: &Cluster) -> Vec<String> {
    let list = cluster.object(&["pods", "--all-namespaces"]);
    let pods = list["items"].as_array().expect("a list").iter();
    pods.filter(|pod| {
        pod["metadata"]["ownerReferences"].is_array() || pod["metadata"]["labels"]["app"] == "web"
    })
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
