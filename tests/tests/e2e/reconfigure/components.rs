//! Repeated flags, environment variables, groups, files and `anonymous-auth=false`.

use std::fs;

use khactl_tests::{Cluster, LONG, SOON, SPEC, until};
use serde_json::{Value, json};

use super::Spec;

const FILES: &str = "/var/lib/khactl/pki/kube-apiserver/files";
const AUDIT_LOG: &str = "/var/log/khactl/audit/audit.log";
const TOKENS: &str = "/etc/khactl/tokens.csv";
const SECRET: &str = "MDEyMzQ1Njc4OTAxMjM0NTY3ODkwMTIzNDU2Nzg5MDE=";
const ISSUER: &str = "https://issuer.example.org";

/// A spec that audits requests for ConfigMaps.
pub(crate) fn audited() -> Spec {
    let policy = json!({"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [
        {"level": "Metadata", "resources": [{"group": "", "resources": ["configmaps"]}]},
    ]});
    Spec {
        arguments: format!("audit-policy-file: {FILES}/audit.yaml, audit-log-path: {AUDIT_LOG}"),
        files: format!("audit.yaml: {{content: '{policy}'}}"),
        ..Spec::default()
    }
}

#[track_caller]
pub(crate) fn assert_audited(cluster: &Cluster, host: &str) {
    let found = cluster.run(
        host,
        "stat",
        &["-c", "%U %a", &format!("{FILES}/audit.yaml")],
    );
    assert_eq!(found.ok().trim(), "khactl-apiserver 600");
    cluster
        .run(host, "grep", &["-q", "configmaps", AUDIT_LOG])
        .ok();
}

pub(crate) fn invalid_changes_restart_nothing(cluster: &Cluster) {
    cluster.step("invalid changes are refused");
    let pids = || {
        cluster
            .names()
            .iter()
            .map(|host| cluster.component_pids(host))
            .collect::<Vec<_>>()
    };
    let before = pids();
    let refused = |spec: Spec, code: &str, part: &str| {
        let wrong = spec.config(cluster, &["apply"]).refused_with(code).wrong;
        assert!(wrong.contains(part), "{part} in {wrong}");
    };
    let with = |arguments: &str| Spec {
        arguments: arguments.to_owned(),
        ..Spec::default()
    };
    refused(
        Spec {
            files: audited().files.replace("Metadata", "All"),
            ..audited()
        },
        "KHA2361",
        "levels",
    );
    refused(with(&audited().arguments), "KHA2361", "no audit.yaml");
    refused(
        with("authorization-mode: Node"),
        "KHA2360",
        "--authorization-mode",
    );
    refused(
        with("client-ca-file: /etc/passwd"),
        "KHA2360",
        "--client-ca-file",
    );
    refused(with("v: ['2', many]"), "KHA2331", "many");
    for (vip, part) in [("10.77.0.13", "host cp3"), ("10.78.0.100", "cp1: ")] {
        refused(
            Spec {
                vip,
                ..Spec::default()
            },
            "KHA2311",
            part,
        );
    }
    cluster
        .run(
            "client",
            "ip",
            &["address", "add", "10.77.0.102/24", "dev", "eth0"],
        )
        .ok();
    refused(
        Spec {
            vip: "10.77.0.102",
            ..Spec::default()
        },
        "KHA2311",
        "in use",
    );
    assert_eq!((pids(), cluster.active_spec("cp1").0), (before, 1));
}

pub(crate) fn one_rollout_configures_the_api_servers(cluster: &Cluster, spec: &mut Spec) {
    cluster.step(
        "two issuers, a variable, a group, two files and anonymous-auth=false are rolled out",
    );
    cluster.kubectl_until(&["create", "serviceaccount", "workload"], SOON);
    let token = service_account_token(cluster);
    *spec = audited();
    spec.environment = "GOMEMLIMIT: 2GiB";
    spec.files = format!("{}, {}", spec.files, encryption(SECRET));
    spec.arguments = format!(
        "{}, anonymous-auth: 'false', token-auth-file: {TOKENS}, encryption-provider-config: {FILES}/keys.yaml, \
         service-account-issuer: ['{ISSUER}', 'https://kubernetes.default.svc.cluster.local']",
        spec.arguments
    );
    let on_all = |script: &str| {
        for host in cluster.names() {
            cluster.run(&host, "sh", &["-ec", script]).ok();
        }
    };
    on_all(&format!(
        "groupadd readers; echo abc,someone,1 >{TOKENS}; chgrp readers {TOKENS}; chmod 640 {TOKENS}"
    ));
    spec.config(cluster, &["apply"]).refused_with("KHA2333");
    on_all("usermod -aG readers khactl-apiserver");
    spec.config(cluster, &["apply"]).ok();
    until("every API server has the variable", LONG, || {
        let has_it = |host: &String| {
            let pid = *cluster
                .component_pids(host)
                .get("kube-apiserver")?
                .first()?;
            fs::read_to_string(format!("/proc/{pid}/environ"))
                .ok()?
                .find("GOMEMLIMIT=2GiB")
        };
        cluster
            .names()
            .iter()
            .all(|host| has_it(host).is_some())
            .then_some(())
    });
    cluster.await_rollout(3);

    let discovery =
        cluster.kubectl_until(&["get", "--raw", "/.well-known/openid-configuration"], SOON);
    assert!(discovery.contains(ISSUER), "{discovery}");
    let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token}});
    let reviewed = post(
        cluster,
        "/apis/authentication.k8s.io/v1/tokenreviews",
        &review,
    );
    assert_eq!(reviewed["status"]["authenticated"], true, "{reviewed}");
    let anonymous = cluster.run(
        "client",
        "curl",
        &[
            "-sk",
            "-o",
            "/dev/null",
            "-w",
            "%{http_code}",
            "https://10.77.0.100:6443/readyz",
        ],
    );
    assert_eq!(anonymous.ok(), "401");
    for host in cluster.names() {
        assert_audited(cluster, &host);
    }
    let status = cluster.leaders_status().expect("a status");
    let api_servers = status
        .components
        .iter()
        .filter(|found| found.name == "kube-apiserver");
    assert_eq!(
        api_servers
            .map(|found| found.unexpected_exits.ends)
            .sum::<u32>(),
        0
    );
    let blind = spec.yaml(cluster) + "  balancer: {health: {path: /nothing}}\n";
    cluster.write("cp1", SPEC, &blind);
    cluster
        .khactl("cp1", &["config", "apply", "-f", SPEC])
        .refused_with("KHA2332");
    let stored = cluster.run("cp3", "grep", &["-rlF", SECRET, "/var/lib/khactl/raft"]);
    assert!(
        !stored.is_ok() && !cluster.active_spec("cp3").1.contains(SECRET),
        "the key is not sealed"
    );
}

pub(crate) fn a_file_cannot_drop_a_key_in_use(cluster: &Cluster, spec: &Spec) {
    cluster.step("a file that replaces the key of a stored Secret is refused");
    cluster.kubectl_until(
        &["create", "secret", "generic", "kept", "--from-literal=a=b"],
        SOON,
    );
    let files = spec
        .files
        .replace(SECRET, "OTg3NjU0MzIxMDk4NzY1NDMyMTA5ODc2NTQzMjEwOTg=");
    let replaced = Spec {
        files,
        ..spec.clone()
    };
    replaced.config(cluster, &["apply"]).refused_with("KHA2335");
    cluster
        .khactl("cp3", &["config", "rollback", "1"])
        .refused_with("KHA2335");
}

fn encryption(secret: &str) -> String {
    let config = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": [{
        "resources": ["secrets"],
        "providers": [{"secretbox": {"keys": [{"name": "first", "secret": secret}]}}, {"identity": {}}],
    }]});
    format!("keys.yaml: {{content: '{config}'}}")
}

fn service_account_token(cluster: &Cluster) -> Value {
    let request =
        json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}});
    post(
        cluster,
        "/api/v1/namespaces/default/serviceaccounts/workload/token",
        &request,
    )["status"]["token"]
        .take()
}

fn post(cluster: &Cluster, path: &str, body: &Value) -> Value {
    let file = "/etc/khactl/request.json";
    cluster.write("client", file, &body.to_string());
    let answer = cluster.kubectl_until(&["create", "--raw", path, "-f", file], SOON);
    serde_json::from_str(&answer).expect("a JSON answer")
}
