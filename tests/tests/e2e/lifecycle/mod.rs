//! Upgrades of Kubernetes, rotations of keys and the secure settings.

mod etcd_minor;
mod interrupted;
mod one_host;
mod phases;
mod pod_security;
pub(crate) mod rotation;
mod traffic;
mod upgrade;

use std::time::Duration;

use khactl_tests::{Cluster, Outcome, SOON, until};
use serde_json::Value;

/// The release that is upgraded to the bundle under test.
const OLD: &str = "v1.33.4";
const ENCRYPTED: &str = "  security: {encryptSecrets: true}\n";

/// The longest that a command with several rolling restarts may take.
const ROLLING: Duration = Duration::from_mins(12);

/// Runs `khactl -o json` with the words of a line.
fn khactl(cluster: &Cluster, host: &str, line: &str) -> Outcome {
    let words: Vec<_> = ["-o", "json"].into_iter().chain(line.split(' ')).collect();
    cluster.start(host, "khactl", &words).wait(ROLLING)
}

fn kubectl(cluster: &Cluster, line: &str) -> String {
    cluster.kubectl_until(&line.split(' ').collect::<Vec<_>>(), SOON)
}

/// The command line of a host's component.
fn arguments(cluster: &Cluster, host: &str, component: &str) -> String {
    let pid = cluster.await_components(host)[component][0];
    let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap();
    line.replace('\0', " ")
}

fn encryption(cluster: &Cluster) -> Value {
    cluster.khactl_json("cp1", &["encryption", "status"])
}

/// Gives the active key, which has encrypted every Secret.
fn assert_all_encrypted(cluster: &Cluster) -> String {
    let status = encryption(cluster);
    let key = status["active_key"].as_str().unwrap();
    let keys: Vec<_> = status["secrets"].as_object().unwrap().keys().collect();
    assert_eq!(
        (&status["state"], keys),
        (&"on".into(), vec![&key.to_owned()]),
        "{status}"
    );
    key.to_owned()
}

/// A ConfigMap shows that the search finds what etcd stores in plaintext.
fn a_new_secret_is_nowhere_on_disk(cluster: &Cluster) {
    kubectl(
        cluster,
        "create secret generic canary --from-literal=text=secret-canary",
    );
    kubectl(
        cluster,
        "create configmap canary --from-literal=text=public-canary",
    );
    for host in cluster.names() {
        let files = |text: &str| {
            let search = format!(
                "grep -rlas -D skip {text} /var/lib/khactl /var/log/khactl /run/khactl || true"
            );
            cluster.sh(&host, &search)
        };
        until("etcd has stored the ConfigMap", SOON, || {
            (!files("public-canary").is_empty()).then_some(())
        });
        assert_eq!(files("secret-canary"), "", "on {host}");
    }
}

fn assert_canary(cluster: &Cluster) {
    assert_eq!(
        kubectl(cluster, "get secret canary -o=jsonpath={.data.text}"),
        "c2VjcmV0LWNhbmFyeQ=="
    );
}
