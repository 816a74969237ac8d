//! Deletes a namespace by mistake, and checks what `khactl undo` brings back.

use anyhow::{Result, ensure};
use khactl_sys::clock::boottime;
use khactl_tests::{Cluster, SOON, until};
use serde_json::{Value, json};

const SECRETS: usize = 30;
const MANIFEST: &str = "/etc/khactl/deleted.json";
/// One line for each Secret, with what an undo must preserve.
const CONTENTS: &str =
    r#"jsonpath={range .items[*]}{.metadata.name} {.metadata.uid} {.data}{"\n"}{end}"#;

/// A deleted namespace.
pub(crate) struct Deleted {
    name: String,
    contents: String,
}

impl Deleted {
    /// Creates a namespace with Secrets, and deletes it.
    pub(crate) fn namespace(cluster: &Cluster) -> Self {
        let name = format!("deleted-{}", boottime().as_secs());
        let secrets = (0..SECRETS).map(|number| {
            json!({"apiVersion": "v1", "kind": "Secret", "stringData": {"key": format!("{name}-{number}")},
                   "metadata": {"namespace": name, "name": format!("secret-{number}")}})
        });
        let namespace =
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
        let items: Vec<Value> = [namespace].into_iter().chain(secrets).collect();
        let list = json!({"apiVersion": "v1", "kind": "List", "items": items});
        cluster.write("client", MANIFEST, &list.to_string());
        cluster.kubectl_until(&["apply", "-f", MANIFEST], SOON);
        let contents = contents(cluster, &name);

        let object = format!("namespace/{name}");
        cluster.kubectl_until(
            &["delete", &object, "--ignore-not-found", "--wait=false"],
            SOON,
        );
        until(&format!("{object} is gone"), 2 * SOON, || {
            let found = cluster.kubectl_until(&["get", &object, "--ignore-not-found"], SOON);
            found.is_empty().then_some(())
        });
        Self { name, contents }
    }

    /// The arguments of `khactl undo`.
    pub(crate) fn arguments(&self) -> String {
        format!("namespace/{} --yes --timeout 5m", self.name)
    }

    /// Call it on a healthy cluster. An undo that a fault has refused is run again. One that has begun must have finished by itself.
    pub(crate) fn check(&self, cluster: &Cluster, succeeded: bool) -> Result<()> {
        if !succeeded && contents(cluster, &self.name).is_empty() {
            let line = format!("undo {}", self.arguments());
            cluster.step(&format!("  cp1: khactl {line}"));
            let again = cluster.khactl("cp1", &line.split(' ').collect::<Vec<_>>());
            ensure!(again.is_ok(), "{again}");
        }
        let found = contents(cluster, &self.name);
        ensure!(
            found == self.contents && found.lines().count() == SECRETS,
            "{} had:\n{}\nand has after the undo:\n{found}",
            self.name,
            self.contents
        );
        Ok(())
    }
}

fn contents(cluster: &Cluster, namespace: &str) -> String {
    cluster.kubectl_until(&["-n", namespace, "get", "secrets", "-o", CONTENTS], SOON)
}
