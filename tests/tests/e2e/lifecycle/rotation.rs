//! A running cluster of three hosts and a worker gets the secure settings, and then each key is rotated under traffic.

use khactl_lab::{ADDONS, VIP};
use khactl_tests::{Cluster, SOON, until};
use serde_json::json;

use super::traffic::Traffic;
use super::{
    ROLLING, a_new_secret_is_nowhere_on_disk, assert_all_encrypted, assert_canary, encryption,
    khactl, kubectl,
};

/// A copy of cp3's keys from before the rotations.
const STOLEN: &str = "/etc/khactl/stolen";

#[test]
fn long_every_key_is_rotated_under_traffic_and_the_old_ones_are_refused() {
    let cluster = Cluster::boot_with_workers("rotate", 3, 1);
    let plain = "  security: {encryptSecrets: false}\n";
    cluster.form_from(&format!("{}{ADDONS}{plain}", cluster.spec().yaml()));
    let traffic = Traffic::prepare(&cluster);
    let token = cluster.create_shop();
    cluster.sh("cp3", &format!("cp -rL /var/lib/khactl/pki {STOLEN}"));
    let rotate = |names: &str| khactl(&cluster, "cp2", &format!("certs rotate-ca {names}")).ok();
    let resume = || khactl(&cluster, "cp1", "certs continue --drop").ok();

    traffic.during("encryption", || {
        khactl(&cluster, "cp1", "config defaults encryptSecrets --yes").ok();
        until("encryption is on", ROLLING, || {
            let status = cluster.leaders_status()?;
            (status.operations.iter().all(|known| known.state == "done")
                && status.keys.iter().any(|key| key.name == "encryption"))
            .then_some(())
        });
    });
    let first_key = assert_all_encrypted(&cluster);
    a_new_secret_is_nowhere_on_disk(&cluster);
    assert_eq!(
        accepted(&cluster, &token),
        ["khad", "etcd", "front-proxy", "token", "kubernetes"]
    );

    traffic.during("khad's keys", || rotate("sealing-key khactl-ca lease-key"));
    assert_eq!(
        accepted(&cluster, &token),
        ["etcd", "front-proxy", "token", "kubernetes"]
    );
    traffic.during("etcd", || rotate("etcd"));
    traffic.during("front-proxy", || rotate("front-proxy"));
    assert_eq!(accepted(&cluster, &token), ["token", "kubernetes"]);

    cluster.create(&json!({
        "apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/service-account-token",
        "metadata": {"name": "legacy", "namespace": "shop", "annotations": {"kubernetes.io/service-account.name": "clerk"}},
    }));
    traffic.during("service-account", || {
        assert!(rotate("service-account").contains("shop/legacy"));
        cluster.assert_shop(&token);
        resume();
    });
    assert_eq!(accepted(&cluster, &token), ["kubernetes"]);
    let fresh = kubectl(&cluster, "-n shop create token clerk");
    assert!(
        fresh.starts_with("eyJhbGciOiJSUzI1NiI"),
        "not RS256: {fresh}"
    );

    traffic.during("kubernetes: trust", || rotate("kubernetes"));
    cluster.client_kubeconfig("cp1");
    kubelet_trusts_both(&cluster);
    traffic.during("kubernetes: switch", resume);
    traffic.assert_logs();
    cluster.client_kubeconfig("cp1");
    kubelet_gets_new_certificates(&cluster);
    traffic.during("kubernetes: drop", resume);
    assert_eq!(accepted(&cluster, &token), [""; 0]);
    traffic.assert_logs();

    traffic.during("encryption", || {
        a_webhook_pauses_the_rotation(&cluster, &first_key);
    });
    assert_ne!(assert_all_encrypted(&cluster), first_key);
    assert_canary(&cluster);
    cluster.assert_shop(&fresh);
    kubectl(&cluster, "wait node/w1 --for=condition=Ready");

    cluster.step("a host restarts with the new keys, and another one is removed");
    cluster.restart_agent("cp2");
    cluster.await_ready(3);
    khactl(&cluster, "cp1", "remove cp3 --force --yes").ok();
    khactl(&cluster, "cp1", "certs rotate-ca lease-key").refused_with("KHA2712");
    khactl(&cluster, "cp1", "certs rotate-ca sealing-key lease-key").ok();
}

/// Which of the old credentials still work.
fn accepted(cluster: &Cluster, token: &str) -> Vec<&'static str> {
    let address = cluster.host("cp1").address();
    let with = |name: &str| format!("--cert {STOLEN}/{name}.crt --key {STOLEN}/{name}.key");
    let api = format!("https://{address}:6443/api");
    let attempts = [
        (
            "khad",
            format!(
                "{} --http2 -H content-type:application/grpc -d '' https://{address}:9443/khactl.v1.Peer/Status",
                with("khad/tls")
            ),
        ),
        (
            "etcd",
            format!(
                "{} https://{address}:2379/version",
                with("khad/etcd-client")
            ),
        ),
        (
            "front-proxy",
            format!(
                "{} -H X-Remote-User:thief {api}",
                with("kube-apiserver/front-proxy-client")
            ),
        ),
        ("token", format!("--oauth2-bearer {token} {api}")),
        ("kubernetes", format!("{} {api}", with("khad/admin"))),
    ];
    let works = |arguments: &str| {
        cluster
            .run(
                "cp3",
                "sh",
                &["-c", &format!("curl -fsk -m 20 --noproxy '*' {arguments}")],
            )
            .is_ok()
    };
    attempts
        .into_iter()
        .filter(|(_, arguments)| works(arguments))
        .map(|(name, _)| name)
        .collect()
}

pub(crate) fn kubelet_trusts_both(cluster: &Cluster) {
    let bundle = cluster.sh("cp1", "cat /var/lib/khactl/pki/khad/kubernetes-ca.crt");
    assert_eq!(bundle.matches("BEGIN CERTIFICATE").count(), 2);
    cluster.write("w1", "/etc/khactl/ca.crt", &bundle);
    cluster.sh(
        "w1",
        r#"install -m 644 /etc/khactl/ca.crt /etc/kubernetes/pki/ca.crt
        sed -i "s|certificate-authority-data:.*|certificate-authority-data: $(base64 -w0 /etc/kubernetes/pki/ca.crt)|" /etc/kubernetes/kubelet.conf
        systemctl restart kubelet"#,
    );
}

pub(crate) fn kubelet_gets_new_certificates(cluster: &Cluster) {
    let token = cluster.token("cp1", &["--role", "worker"]);
    let script = format!(
        "systemctl stop kubelet
        export KUBECONFIG=/etc/kubernetes/bootstrap-kubelet.conf
        kubectl config set-cluster default --server https://{VIP}:6443 --certificate-authority /etc/kubernetes/pki/ca.crt --embed-certs
        kubectl config set-credentials default --token {token}
        kubectl config set-context default --cluster default --user default
        kubectl config use-context default
        rm /etc/kubernetes/kubelet.conf /var/lib/kubelet/pki/kubelet-*
        systemctl start kubelet"
    );
    cluster.sh("w1", &script);
    until("the kubelet has both certificates", SOON, || {
        let files = ["client", "server"]
            .map(|kind| format!("/var/lib/kubelet/pki/kubelet-{kind}-current.pem"));
        cluster
            .run("w1", "ls", &[&files[0], &files[1]])
            .is_ok()
            .then_some(())
    });
}

/// The API returns this date in the year 10000, and cannot parse that. The Secret must be rewritten all the same.
fn create_secret_with_odd_date(cluster: &Cluster) {
    let entry = json!({"manager": "odd", "operation": "Update", "apiVersion": "v1", "time": "9999-12-31T23:59:59-10:00",
        "fieldsType": "FieldsV1", "fieldsV1": {"f:metadata": {"f:labels": {"f:a": {}}}}});
    let metadata = json!({"name": "odd", "labels": {"a": "b"}});
    cluster.create(&json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata}));
    let changes = json!({"metadata": {"managedFields": [entry]}}).to_string();
    let words = ["patch", "secret/odd", "--type=merge", "-p", &changes];
    cluster.kubectl(&words).ok();
    assert!(has_odd_date(cluster));
}

fn has_odd_date(cluster: &Cluster) -> bool {
    kubectl(cluster, "get --raw /api/v1/namespaces/default/secrets/odd").contains("10000-01-01")
}

fn a_webhook_pauses_the_rotation(cluster: &Cluster, old_key: &str) {
    create_secret_with_odd_date(cluster);
    cluster.create(&json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration", "metadata": {"name": "guard"},
        "webhooks": [{
            "name": "guard.example.com", "admissionReviewVersions": ["v1"], "sideEffects": "None", "failurePolicy": "Fail",
            "clientConfig": {"url": "https://127.0.0.1:9/"},
            "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["UPDATE"], "resources": ["secrets"]}],
        }],
    }));
    let paused = khactl(cluster, "cp1", "encryption rotate");
    paused.refused_with("KHA2705");
    assert!(paused.stderr.contains("guard.example.com"), "{paused}");
    cluster.await_problem("KHA3300");
    assert!(encryption(cluster)["secrets"][old_key].is_number());
    assert_canary(cluster);
    kubectl(cluster, "delete validatingwebhookconfiguration guard");
    khactl(cluster, "cp3", "certs continue").ok();
    assert!(has_odd_date(cluster), "the managed fields were changed");
}
