//! A web server on each worker, behind a Service.

use khactl_tests::{Cluster, SOON, until};
use serde_json::Value;

use super::{apply, condition, list};

/// The spread constraint ignores unreachable nodes, so both replicas fit on the worker that survives.
const MANIFEST: &str = "
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: default}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      tolerations: [{key: node.kubernetes.io/unreachable, effect: NoExecute, tolerationSeconds: 1}]
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: DoNotSchedule
        nodeTaintsPolicy: Honor
        labelSelector: {matchLabels: {app: web}}
      containers:
      - name: web
        image: localhost/busybox:lab
        args: [-c, 'echo served by $NODE | tee /tmp/index.html; exec httpd -f -h /tmp']
        env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: default}
spec: {selector: {app: web}, ports: [{port: 80}]}
";

pub(crate) fn deploy(cluster: &Cluster) {
    let untainted = |node: &Value| list(&node["spec"]["taints"]).is_empty();
    for worker in ["w1", "w2"] {
        cluster.await_object("the worker accepts Pods", &["node", worker], untainted);
    }
    apply(cluster, "web", MANIFEST);
}

/// Waits until `count` Pods are ready on a node; returns the name of one.
pub(crate) fn await_pods(cluster: &Cluster, node: &str, count: usize) -> String {
    let on_node = format!("--field-selector=spec.nodeName={node}");
    let what = format!("{count} web Pods are ready on {node}");
    let pods = cluster.await_object(&what, &["pods", "--selector=app=web", &on_node], |pods| {
        let ready = |pod: &&Value| condition(pod, "Ready")["status"] == "True";
        list(&pods["items"]).iter().filter(ready).count() == count
    });
    pods["items"][0]["metadata"]["name"]
        .as_str()
        .expect("a name")
        .to_owned()
}

/// Waits until a Pod, by `kubectl exec`, gets an answer from `node` under the Service's DNS name.
pub(crate) fn await_answer(cluster: &Cluster, pod: &str, node: &str) {
    let get = [
        "exec",
        pod,
        "--",
        "timeout",
        "3",
        "wget",
        "-qO-",
        "http://web",
    ];
    until(&format!("{pod} reaches {node} by DNS"), SOON, || {
        cluster
            .kubectl(&get)
            .stdout
            .contains(&format!("served by {node}"))
            .then_some(())
    });
}

pub(crate) fn is_found_by_dns_across_workers(cluster: &Cluster) {
    for (from, to) in [("w1", "w2"), ("w2", "w1")] {
        await_answer(cluster, &await_pods(cluster, from, 1), to);
    }
    cluster.step("each worker's Pod reaches the other by the Service's DNS name");
}

pub(crate) fn logs_and_port_forward_work(cluster: &Cluster) {
    let pod = await_pods(cluster, "w2", 1);
    assert_eq!(cluster.kubectl_until(&["logs", &pod], SOON), "served by w2");

    let kubeconfig = "--kubeconfig=/etc/khactl/kubeconfig";
    let arguments = [
        kubeconfig,
        "--cache-dir=/run/khactl/kube",
        "port-forward",
        &pod,
        "8080:80",
    ];
    let forward = cluster.start("client", "kubectl", &arguments);
    assert!(forward.shows(SOON, |line| line.starts_with("Forwarding from")));
    let page = cluster.run(
        "client",
        "curl",
        &["-sS", "--noproxy", "*", "http://127.0.0.1:8080"],
    );
    assert_eq!(page.ok(), "served by w2");
    forward.kill();
    cluster.step("logs, exec and port-forward work through the VIP");
}
