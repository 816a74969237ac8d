//! From `init --nodes` to a Pod, and the same hosts again with a network plug-in of the operator's.

use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;

use khactl_lab::BUSYBOX_IMAGE;
use khactl_tests::{Cluster, LONG, SOON, built_bundle, until};
use serde_json::json;

use super::{khactl, kubectl, metrics_server};

#[test]
fn long_init_leads_to_a_pod_with_either_network() {
    let cluster = Cluster::boot_with_nodes("nodesfirst", 1, 1, &built_bundle());
    let init = format!(
        "init --vip 10.77.0.100 --nodes --no-local-storage --bundle {} --node-bundle {}",
        cluster.lab().bundle_inside().unwrap().display(),
        cluster.lab().node_bundle_inside().unwrap().display()
    );
    khactl(&cluster, &init).ok();
    // The kubelet has not registered yet. Whether or not a Pod starts in time, the check must not skip it.
    let report = khactl(&cluster, "check --timeout 1s").stdout;
    assert!(
        report.contains("no Pod started on cp1") || report.contains("1 of 1"),
        "{report}"
    );
    assert!(first_pod_address(&cluster).starts_with("10.244.0."));
    the_host_is_protected(&cluster);
    the_policy_addon_is_deployed(&cluster);
    metrics_server::blocks_nothing_without_its_image(&cluster);
    metrics_server::is_registered_while_a_pod_is_available(&cluster);
    metrics_server::waits_until_the_operators_own_is_deleted(&cluster);
    a_taken_name_is_refused(&cluster);
    for host in ["n1", "cp1"] {
        cluster.khactl(host, &["reset", "--yes", "--force"]).ok();
    }

    let plugin = json!({"cniVersion": "0.4.0", "name": "own", "plugins": [
        {"type": "bridge", "ipam": {"type": "host-local", "subnet": "10.244.200.0/24"}},
    ]});
    let file = "/etc/cni/net.d/own.conflist";
    cluster.sh(
        "cp1",
        &format!("mkdir -p /etc/cni/net.d; echo '{plugin}' >{file}"),
    );
    let mirror = cluster.inside("client", || {
        TcpListener::bind((cluster.host("client").address(), 0)).unwrap()
    });
    let fields = format!(
        "controlPlane: schedulable, network: none, registryMirrors: {{registry.test: 'http://{}'}}",
        mirror.local_addr().unwrap()
    );
    cluster
        .init_with(
            "cp1",
            &(cluster.spec().yaml() + &cluster.node_sections(&fields)),
        )
        .ok();
    assert!(first_pod_address(&cluster).starts_with("10.244.200."));
    assert!(!cluster.sh("cp1", "ip -o link").contains("kha-"));
    images_come_from(&cluster, &mirror);
    cluster.khactl("cp1", &["reset", "--yes", "--force"]).ok();
    assert_eq!(
        cluster.sh("cp1", &format!("cat {file}")),
        plugin.to_string()
    );
}

fn first_pod_address(cluster: &Cluster) -> String {
    cluster.client_kubeconfig("cp1");
    kubectl(
        cluster,
        &format!("create deployment web --image {BUSYBOX_IMAGE} -- tail -f /dev/null"),
    );
    cluster.kubectl_until(
        &["rollout", "status", "--timeout=10s", "deployment/web"],
        LONG,
    );
    cluster.step("the first Pod runs");
    kubectl(cluster, "get pods -o=jsonpath={..podIP}")
}

fn the_host_is_protected(cluster: &Cluster) {
    let status = &cluster.object(&["node/cp1"])["status"];
    let cpu = |part: &str| status[part]["cpu"].as_str().unwrap();
    let cores: u32 = cpu("capacity").parse().unwrap();
    assert_eq!(cpu("allocatable"), format!("{}m", cores * 1000 - 500));
}

fn the_policy_addon_is_deployed(cluster: &Cluster) {
    until("kube-router has a Pod", LONG, || {
        let pods = "get pods -n kube-system -l k8s-app=khactl-network-policy";
        kubectl(cluster, &format!("{pods} -o=jsonpath={{..image}}")).find("/kube-router:v2.12.1")
    });
}

fn a_taken_name_is_refused(cluster: &Cluster) {
    cluster.create(&json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}}));
    let token = cluster.token("cp1", &["--role", "node"]);
    cluster.join("n1", "cp1", &token).refused_with("KHA2014");
    kubectl(cluster, "delete node/n1");
    cluster.join("n1", "cp1", &token).ok();

    // The node itself may join again, and keeps its containers.
    cluster.deploy_client_pods();
    let pod = until("the client Pod runs", LONG, || cluster.client_pod("n1"));
    cluster.join_node("n1", &cluster.node_join_command());
    assert_eq!(cluster.client_pod("n1"), Some(pod));
}

fn images_come_from(cluster: &Cluster, mirror: &TcpListener) {
    kubectl(cluster, "run pulled --image registry.test/app:1");
    mirror.set_nonblocking(true).unwrap();
    let (stream, _) = until("containerd asks the mirror", SOON, || mirror.accept().ok());
    let request = BufReader::new(stream).lines().next().unwrap().unwrap();
    assert!(request.contains("/v2/app/manifests/1"), "{request}");
}
