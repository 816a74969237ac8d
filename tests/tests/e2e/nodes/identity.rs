//! What a removed node can still do, and who may take its name and address.

use std::process::Command;

use khactl_lab::VIP;
use khactl_tests::{Cluster, LONG, Outcome, SOON, WebPod, until};
use serde_json::{Value, json};

use super::{khactl, kubectl};

pub(super) const POLICY: &str = "khactl-removed-nodes";
const KUBELET_CLIENT: &str = "kubernetes.io/kube-apiserver-client-kubelet";
const KUBELET_SERVING: &str = "kubernetes.io/kubelet-serving";
const ANY_CLIENT: &str = "kubernetes.io/kube-apiserver-client";

/// A copy of a kubelet's certificate, on the lab's client.
struct OldKubelet<'a> {
    cluster: &'a Cluster,
    node: &'a str,
    /// A certificate request in its name, in base64.
    request: String,
}

impl<'a> OldKubelet<'a> {
    fn of(cluster: &'a Cluster, node: &'a str) -> Self {
        for file in ["kubelet.pem", "ca.crt"] {
            let pem = cluster.sh(node, &format!("cat /var/lib/khactl-node/pki/{file}"));
            cluster.write("client", file, &pem);
        }
        let request = cluster.sh(
            "client",
            &format!("openssl req -new -key /etc/khactl/kubelet.pem -subj /O=system:nodes/CN=system:node:{node} | base64 -w0"),
        );
        Self {
            cluster,
            node,
            request,
        }
    }

    /// A dry run passes authorization and admission as any request does.
    fn create(&self, object: &Value) -> Outcome {
        self.cluster
            .write("client", "object.json", &object.to_string());
        let line = format!(
            "--kubeconfig=/dev/null --cache-dir=/run/khactl/kube --request-timeout=10s --server=https://{VIP}:6443 \
             --certificate-authority=/etc/khactl/ca.crt --client-certificate=/etc/khactl/kubelet.pem \
             --client-key=/etc/khactl/kubelet.pem create --dry-run=server --validate=false -f /etc/khactl/object.json"
        );
        self.cluster
            .run("client", "kubectl", &line.split(' ').collect::<Vec<_>>())
    }

    fn register(&self) -> Outcome {
        self.create(&json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": self.node}}))
    }

    fn request(&self, signer: &str) -> Outcome {
        let usage = if signer == KUBELET_SERVING {
            "server auth"
        } else {
            "client auth"
        };
        self.create(&json!({
            "apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest", "metadata": {"name": "renewal"},
            "spec": {"signerName": signer, "request": self.request, "usages": ["digital signature", usage]},
        }))
    }
}

#[track_caller]
fn assert_refused(outcome: &Outcome) {
    assert!(
        !outcome.is_ok() && outcome.stderr.contains(POLICY),
        "{outcome}"
    );
}

/// `node` dies, is removed, boots, is reset and joins again. In between, its machine is a copy of `other`.
pub(super) fn a_removed_node_stays_out_until_it_joins_again(
    cluster: &Cluster,
    node: &str,
    other: &str,
) {
    let old = OldKubelet::of(cluster, node);
    // Admission comes before this conflict.
    let registered = old.register();
    assert!(registered.stderr.contains("AlreadyExists"), "{registered}");
    for signer in [KUBELET_CLIENT, KUBELET_SERVING, ANY_CLIENT] {
        old.request(signer).ok();
    }

    a_dead_node_is_not_drained_but_removed(cluster, node);
    until("the old kubelet cannot register", SOON, || {
        old.register().stderr.find(POLICY)
    });
    for signer in [KUBELET_CLIENT, KUBELET_SERVING, ANY_CLIENT] {
        assert_refused(&old.request(signer));
    }
    cluster.host(node).start().expect("a boot");
    until(
        "the booted node is refused, and starts no kubelet",
        LONG,
        || {
            let status = cluster.run(node, "khactl", &["status"]).stderr;
            status.find("KHA4101").and(status.find("KHA4629"))
        },
    );
    assert_eq!(
        kubectl(cluster, "get nodes -o name"),
        format!("node/{other}")
    );
    cluster.khactl(node, &["reset", "--yes", "--force"]).ok();
    cluster.step(&format!("{node} has stayed out, and is reset"));

    a_copy_is_reported(cluster, node, other);
    let token = cluster.token("cp1", &["--role", "node"]);
    false_addresses_are_refused(cluster, node, &token);
    cluster.join(node, "cp1", &token).ok();
    cluster.await_nodes(&[node, other]);
    cluster.runs_new_pod(node).unwrap();
    let proxy = kubectl(
        cluster,
        &format!(
            "-n kube-system get pods -o name -l k8s-app=kube-proxy --field-selector=spec.nodeName={node}"
        ),
    );
    until("`kubectl logs` works", SOON, || {
        let log = cluster.kubectl(&["-n", "kube-system", "logs", &proxy]);
        (log.is_ok() && !log.stdout.is_empty()).then_some(())
    });
    old.request(KUBELET_SERVING).ok();
    for signer in [KUBELET_CLIENT, ANY_CLIENT] {
        assert_refused(&old.request(signer));
    }
    cluster.step(&format!(
        "{node} has joined again, and its old kubelet gets no client certificate"
    ));
}

fn a_dead_node_is_not_drained_but_removed(cluster: &Cluster, node: &str) {
    let pod = WebPod::plain(cluster, node);
    pod.await_answer().unwrap();
    cluster.host(node).kill().expect("a power cut");
    kubectl(
        cluster,
        &format!("wait node/{node} --for=condition=Ready=Unknown"),
    );
    let drain = khactl(cluster, &format!("maintenance begin {node}"));
    assert!(
        drain.refused_with("KHA4407").wrong.contains(pod.name()),
        "{drain}"
    );
    let removal = cluster.run("cp1", "khactl", &["remove", node, "--yes"]);
    let printed = removal.stderr.clone() + &removal.ok();
    assert!(printed.contains("has not stopped these Pods"), "{printed}");
    until("the Node object is deleted", SOON, || {
        cluster
            .kubectl(&["get", "node", node])
            .stderr
            .find("NotFound")
    });
    cluster.step(&format!(
        "the dead {node} was not reported as drained, and is removed"
    ));
}

/// `machine` is not a node.
fn a_copy_is_reported(cluster: &Cluster, machine: &str, original: &str) {
    let [from, to] = [original, machine].map(|host| cluster.node_disk(host).join("khactl-node"));
    cluster.host(machine).kill().expect("a power cut");
    std::fs::create_dir_all(&to).unwrap();
    let copied = Command::new("cp")
        .arg("-a")
        .args([from.join("node.json"), from.join("pki"), to])
        .status();
    assert!(copied.unwrap().success());
    cluster.host(machine).start().expect("a boot");
    cluster.await_problem_about("KHA4105", &cluster.host(machine).address().to_string());
    cluster.khactl(machine, &["reset", "--yes", "--force"]).ok();
    cluster.await_no_problem("KHA4105");
    cluster.await_nodes(&[original]);
    cluster.step(&format!(
        "a copy of {original} was reported until its reset"
    ));
}

fn false_addresses_are_refused(cluster: &Cluster, node: &str, token: &str) {
    const TRANSLATED: &str = "10.77.0.119";
    let address = cluster.host(node).address().to_string();
    cluster.create(&json!({
        "apiVersion": "v1", "kind": "Node", "metadata": {"name": "foreign"},
        "status": {"addresses": [{"type": "InternalIP", "address": address}]},
    }));
    let refusal = cluster.join(node, "cp1", token).refused_with("KHA2015");
    assert!(refusal.wrong.contains("foreign"), "{refusal:?}");
    kubectl(cluster, "delete node/foreign --ignore-not-found");

    let rule =
        format!("type nat hook postrouting priority 90; tcp dport 9443 snat to {TRANSLATED};");
    cluster.sh(node, &format!("ip address add {TRANSLATED}/24 dev eth0; nft 'table ip site {{ chain out {{ {rule} }}; }}'"));
    let translated = cluster.join(node, "cp1", token).refused_with("KHA2030");
    assert!(translated.wrong.contains(TRANSLATED), "{translated:?}");
    cluster.sh(
        node,
        &format!("nft delete table ip site; ip address delete {TRANSLATED}/24 dev eth0"),
    );
    cluster.step("joins with a taken and with a translated address are refused");
}
