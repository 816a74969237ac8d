//! The approval of kubelet certificates.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use khactl_lab::VIP;
use khactl_tests::{Cluster, SOON};
use serde_json::{Value, json};

use super::{condition, list};

const SERVING: &str = "kubernetes.io/kubelet-serving";
const CLIENT: &str = "kubernetes.io/kube-apiserver-client-kubelet";

pub(crate) fn are_approved_only_for_a_nodes_own_addresses(cluster: &Cluster) {
    cluster.await_object(
        "every kubelet has a serving certificate",
        &["csr"],
        |requests| {
            ["w1", "w2", "cp1", "cp2"].iter().all(|node| {
                list(&requests["items"]).iter().any(|request| {
                    request["spec"]["signerName"] == SERVING
                        && request["spec"]["username"] == format!("system:node:{node}")
                        && is_issued(request)
                })
            })
        },
    );

    // The two requests differ only in the address. Once the later one is issued, the approver has seen the earlier one.
    for (node, address) in [
        ("forged", VIP.to_string()),
        ("honest", "10.77.0.99".to_owned()),
    ] {
        cluster.create(&json!({
            "apiVersion": "v1",
            "kind": "Node",
            "metadata": {"name": node},
            "status": {"addresses": [{"type": "InternalIP", "address": address}, {"type": "Hostname", "address": node}]},
        }));
        let names = format!("subjectAltName=DNS:{node},IP:{address}");
        request(cluster, node, SERVING, "server auth", &["-addext", &names]);
    }
    cluster.await_object(
        "the honest request is issued",
        &["csr", "honest"],
        is_issued,
    );
    let forged = cluster.object(&["csr", "forged"]);
    assert!(condition(&forged, "Approved").is_null(), "{forged}");
    cluster
        .kubectl(&["delete", "node/forged", "node/honest", "csr/forged"])
        .ok();
    cluster.step("serving certificates are approved, but not for the VIP");
}

pub(crate) fn of_clients_are_renewed(cluster: &Cluster) {
    request(cluster, "w1", CLIENT, "client auth", &[]);
    cluster.await_object("the renewal is issued", &["csr", "w1"], is_issued);
    cluster.step("a kubelet's client certificate is renewed");
}

pub(crate) fn a_self_signed_one_is_refused_and_reported(cluster: &Cluster, worker: &str) {
    let requests_certificate = |value: bool| {
        let edit = format!("s/^serverTLSBootstrap: .*/serverTLSBootstrap: {value}/");
        let script =
            format!("sed -i '{edit}' /var/lib/kubelet/config.yaml; systemctl restart kubelet");
        cluster.sh(worker, &script);
    };
    let path = format!("/api/v1/nodes/{worker}/proxy/healthz");
    requests_certificate(false);
    cluster.await_problem_about("KHA3218", worker);
    let refused = cluster.kubectl(&["get", "--raw", &path]);
    assert!(refused.stderr.contains("x509"), "{refused}");
    requests_certificate(true);
    cluster.kubectl_until(&["get", "--raw", &path], SOON);
    cluster.await_no_problem("KHA3218");
    cluster.step("a self-signed kubelet is reported until it has a certificate of the cluster CA");
}

fn is_issued(request: &Value) -> bool {
    request["status"]["certificate"].is_string()
}

/// Submits a request, named after the node, as that node's kubelet.
fn request(cluster: &Cluster, node: &str, signer: &str, usage: &str, extensions: &[&str]) {
    let subject = format!("/O=system:nodes/CN=system:node:{node}");
    let new =
        "req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout /run/khactl/key -subj";
    let arguments: Vec<_> = new
        .split(' ')
        .chain([subject.as_str()])
        .chain(extensions.iter().copied())
        .collect();
    let pem = cluster.run("client", "openssl", &arguments).ok();
    let request = json!({
        "apiVersion": "certificates.k8s.io/v1",
        "kind": "CertificateSigningRequest",
        "metadata": {"name": node},
        "spec": {"request": STANDARD.encode(pem), "signerName": signer, "usages": ["digital signature", usage]},
    });
    let file = "/etc/khactl/request.json";
    cluster.write("client", file, &request.to_string());
    let user = format!("--as=system:node:{node}");
    cluster
        .kubectl(&[
            "create",
            "--validate=false",
            "-f",
            file,
            &user,
            "--as-group=system:nodes",
        ])
        .ok();
}
