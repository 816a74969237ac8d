//! A Deployment behind a Service, on the built-in network.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use khactl_lab::Signal;
use khactl_tests::{Cluster, LONG, MayFail, SOON, until};
use serde_json::json;

use super::{ALL, NODES, await_no_operation, kubectl};
use crate::workers::extensions;

/// Each Pod serves its node's name, and a megabyte that needs packets of the full MTU.
const WEB: &str = "
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: DoNotSchedule
        nodeTaintsPolicy: Honor
        labelSelector: {matchLabels: {app: web}}
      containers:
      - name: web
        image: localhost/busybox:lab
        args: [-c, 'cd /tmp; echo $NODE >index.html; { yes | head -c 1000000; echo $NODE; } >large; exec httpd -f']
        env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
        readinessProbe: {tcpSocket: {port: 80}, periodSeconds: 1}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 80, nodePort: 30080}]}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: web-budget}
spec: {minAvailable: 1, selector: {matchLabels: {app: web}}}
";

/// Less than the 45 s after which a client notices a lost server by itself, or Kubernetes a lost node.
const OUTAGE_MAX: Duration = Duration::from_secs(35);

pub(super) fn deploy(cluster: &Cluster) {
    for node in NODES {
        cluster.await_object("the node accepts Pods", &["node", node], |found| {
            found["spec"]["taints"].is_null()
        });
    }
    cluster.deploy_client_pods();
    cluster.write("client", "/etc/khactl/web.yaml", WEB);
    kubectl(cluster, "apply -f /etc/khactl/web.yaml");
}

/// Needs one replica on each node, which a drain changes.
pub(super) fn await_both_directions(cluster: &Cluster, url: &str) {
    for (from, to) in [("n1", "n2"), ("n2", "n1")] {
        until(
            &format!("a Pod on {from} gets {url} from {to}"),
            LONG,
            || {
                cluster
                    .get_from_pod(from, url)
                    .filter(|page| page.ends_with(to))
            },
        );
    }
}

/// Waits until the Service answers a Pod on each of these nodes, and at least one of them from another node.
pub(super) fn await_answers(cluster: &Cluster, nodes: &[&str]) {
    for node in nodes {
        until(&format!("the Service answers on {node}"), LONG, || {
            cluster.get_from_pod(node, "http://web")
        });
    }
    until("another node answers", SOON, || {
        nodes
            .iter()
            .find(|node| another_node_answers(cluster, node))
    });
}

fn another_node_answers(cluster: &Cluster, node: &str) -> bool {
    cluster
        .get_from_pod(node, "http://web")
        .is_some_and(|page| page != node)
}

pub(super) fn carries_traffic(cluster: &Cluster) {
    await_both_directions(cluster, "http://web/large");
    let url = format!("http://{}:30080", cluster.host("n1").address());
    until("the NodePort of n1 leads to n2", SOON, || {
        let page = cluster.run("client", "curl", &["-sm3", "--noproxy", "*", &url]);
        page.stdout.find("n2")
    });
    is_closed_to_other_machines(cluster);
    // VXLAN takes 50 of the lab's 1500 bytes.
    assert_eq!(
        kubectl(
            cluster,
            "exec deployment/web -- cat /sys/class/net/eth0/mtu"
        ),
        "1450"
    );
    cluster.step("Pod, Service, NodePort and DNS traffic crosses the nodes");
}

/// The client's host has routes through n1, to the Pods and to a ClusterIP.
fn is_closed_to_other_machines(cluster: &Cluster) {
    /// curl's exit code.
    const TIMED_OUT: i32 = 28;
    let pods = kubectl(cluster, "get pods -l=app=web -o=jsonpath={..podIP}");
    let service = kubectl(cluster, "get service web -o=jsonpath={.spec.clusterIP}");
    let node = cluster.host("n1").address();
    for address in pods.split(' ').chain([service.as_str()]) {
        cluster.sh("client", &format!("ip route add {address} via {node}"));
        let page = cluster.run("client", "curl", &["-sm1", "--noproxy", "*", address]);
        assert_eq!(page.code, Some(TIMED_OUT), "{page}");
        cluster.sh("client", &format!("ip route del {address}"));
    }
}

pub(super) fn carries_ipv6(cluster: &Cluster) {
    cluster.create(&json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": "web6"},
        "spec": {"ipFamilies": ["IPv6"], "selector": {"app": "web"}, "ports": [{"port": 80}]},
    }));
    await_both_directions(cluster, "http://web6/large");
}

/// The new agent also finds the network as a network restart and a firewall reload leave it.
pub(super) fn a_killed_agent_restarts_no_container(cluster: &Cluster) {
    let host = cluster.host("n1");
    let running = || {
        let ids = "get pods --field-selector=spec.nodeName=n1 -o=jsonpath={..containerID}";
        let pid_of = |name: &str| host.processes_named(name).first().map(|found| found.pid);
        (
            ["kubelet", "containerd", "tail"].map(pid_of),
            kubectl(cluster, ids),
        )
    };
    kubectl(cluster, "wait pods --all --for=condition=Ready");
    let before = running();
    assert!(host.signal("khanode", Signal::KILL) > 0);
    // The second time, the agent is running.
    for _ in 0..2 {
        cluster.sh(
            "n1",
            "nft delete table inet khactl-pods; ip link delete kha-vxlan",
        );
        await_both_directions(cluster, "http://web");
        until("the rules are back", SOON, || {
            cluster.sh("n1", "nft list tables").find("khactl-pods")
        });
    }
    cluster.await_nodes(&["n1"]);
    assert_eq!(running(), before);
    cluster.step("a new khanode has kept the containers and repaired the network");
}

/// Returns the host, which stays off.
pub(super) fn watches_notice_the_lost_holder(cluster: &Cluster) -> String {
    let holder = cluster.await_whole_lease(3);
    let silence = cluster.pod_watch_silence("n1", &holder);
    cluster.step(&format!(
        "{holder} is lost, and a Pod's watches were silent for {silence:.1?}"
    ));
    assert!(silence < OUTAGE_MAX, "{silence:?}");
    holder
}

/// Runs the availability check on every node, until `action` has returned and every host is ready again.
pub(super) fn answers_during(
    cluster: &Cluster,
    what: &str,
    may_fail: MayFail,
    action: impl FnOnce(),
) {
    until("CoreDNS is ready on two nodes", LONG, || {
        let nodes =
            "-n kube-system get endpoints/kube-dns -o=jsonpath={.subsets[*].addresses[*].nodeName}";
        let count = kubectl(cluster, nodes)
            .split(' ')
            .collect::<BTreeSet<_>>()
            .len();
        (count > 1).then_some(())
    });
    cluster.await_client_pods(&ALL);
    cluster.serves_during(what, may_fail, || {
        action();
        await_no_operation(cluster);
        cluster.await_ready(3);
        cluster.await_nodes(&ALL);
    });
    await_answers(cluster, &ALL);
}

pub(super) fn await_aggregator_routing(cluster: &Cluster, member: &str) {
    until("the API server routes to endpoints", LONG, || {
        let pid = cluster
            .host(member)
            .processes_named("kube-apiserver")
            .first()?
            .pid;
        fs::read_to_string(format!("/proc/{pid}/cmdline"))
            .ok()?
            .find("--enable-aggregator-routing=true")
    });
    kubectl(cluster, "get --raw /readyz");
    await_no_operation(cluster);
}

pub(super) fn api_servers_reach_extensions(cluster: &Cluster, members: &[&str]) {
    extensions::deploy(cluster, "n1");
    for member in members {
        await_webhook(cluster, member);
    }
    extensions::autoscaler_scales_from_the_metrics_api(cluster);
}

pub(super) fn await_webhook(cluster: &Cluster, member: &str) {
    let server = format!("--server=https://{}:6443", cluster.host(member).address());
    until(&format!("{member} calls the webhook"), LONG, || {
        let create = [&server, "create", "quota", "probe", "--dry-run=server"];
        cluster.kubectl(&create).stderr.find("called from")
    });
}

pub(super) fn status_reports_its_limits(cluster: &Cluster) {
    cluster.create(&json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "foreign"}}));
    until("status reports the Node", LONG, || {
        let status = cluster.status_json("cp1")?;
        status["problems"].to_string().find("foreign")
    });
    kubectl(cluster, "delete --ignore-not-found node/foreign");
}
