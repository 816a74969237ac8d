//! Finds and stops the containers of khanode's runtime.

use std::collections::BTreeSet;
use std::time::Duration;

use khactl_model::nodes::{Desired, StatefulPods};
use khactl_plan::node_host::Process;
use khactl_plan::nodes::fencing::restore::set_of;
use khactl_sys::clock::monotonic;
use serde_json::Value;

use crate::config::Config;
use crate::error::{self, Result};
use crate::{handlers, tool};

/// A drain has already given the evictable Pods their own grace periods.
const GRACE: Duration = Duration::from_secs(5);
/// So many UIDs fit into a report beside those of the running Pods.
const ON_DISK_MAX: usize = 750;

/// The containers and sandboxes of all runtime handlers.
pub(crate) fn ids(config: &Config) -> Vec<String> {
    let mut ids = tool::names_in(config.runtime("runc/k8s.io"));
    ids.extend(handlers::ids(config));
    ids.sort();
    ids.dedup();
    ids
}

/// The report during an unsettled restore. It reads the containers' OCI configurations, so it works while containerd does not.
pub(crate) fn stateful_pods(
    config: &Config,
    desired: &Desired,
    kubelet: &Process,
) -> Option<StatefulPods> {
    let mut pods = StatefulPods {
        restore: desired.unsettled_restore.clone()?,
        complete: !kubelet.is_outdated(),
        ..StatefulPods::default()
    };
    if desired.holds_kubelet() {
        pods.complete = !kubelet.is_running();
        if pods.complete {
            pods.on_disk = pods_on_disk(config);
        }
    }
    for id in ids(config) {
        let text = tool::text(handlers::task(config, &id).join("config.json"));
        let Ok(container) = serde_json::from_str::<Value>(&text) else {
            pods.complete = false;
            continue;
        };
        pods.uids.extend(stateful_uid(&container));
    }
    Some(pods)
}

/// The kubelet creates these entries with a Pod's first container, so a Pod without them has written nothing. If there are too many
/// directories, the oldest are left out, because they are likely to be orphans.
fn pods_on_disk(config: &Config) -> BTreeSet<String> {
    let root = config.kubelet("pods");
    let started = |uid: String| {
        let files = ["etc-hosts", "containers"].map(|name| root.join(&uid).join(name));
        let at = files
            .iter()
            .find_map(|file| file.metadata().ok()?.modified().ok())?;
        Some((at, uid))
    };
    let by_age: BTreeSet<_> = tool::names_in(&root)
        .into_iter()
        .filter_map(started)
        .collect();
    let newest = by_age.into_iter().rev().take(ON_DISK_MAX);
    newest.map(|(_, uid)| uid).collect()
}

/// The UID of the container's Pod, if a StatefulSet may own that. A static Pod's is a hash without hyphens, which the API never has.
fn stateful_uid(container: &Value) -> Option<String> {
    let annotations = &container["annotations"];
    set_of(annotations["io.kubernetes.cri.sandbox-name"].as_str()?)?;
    let uid = annotations["io.kubernetes.cri.sandbox-uid"].as_str()?;
    uid.contains('-').then(|| uid.to_owned())
}

/// Stops every container and sandbox. It asks runc and the shims, so it works while containerd does not.
pub(crate) async fn stop_all(config: &Config) -> Result<()> {
    if ids(config).is_empty() {
        return Ok(());
    }
    // A container may exit at any moment, so only the final state counts.
    for id in running(config).await {
        let _ = runc(config, &["kill", &id, "TERM"]).await;
    }
    let deadline = monotonic() + GRACE;
    while monotonic() < deadline && !running(config).await.is_empty() {
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    for id in ids(config) {
        // runc would remove the record of another handler's container, and leave it running.
        if handlers::delete(config, &id).await.is_err() {
            continue;
        }
        let _ = runc(config, &["delete", "--force", &id]).await;
    }
    match ids(config).first() {
        Some(id) => Err(error::failed(
            "stop the containers",
            format!("the container {id} cannot be deleted; if that persists, reboot this host"),
        )),
        None => Ok(()),
    }
}

/// The running containers, without the sandboxes.
async fn running(config: &Config) -> Vec<String> {
    let json = runc(config, &["list", "--format", "json"])
        .await
        .unwrap_or_default();
    let all: Vec<Value> = serde_json::from_str(&json).unwrap_or_default();
    all.iter()
        .filter(|found| {
            found["status"] == "running"
                && found["annotations"]["io.kubernetes.cri.container-type"] != "sandbox"
        })
        .filter_map(|found| found["id"].as_str().map(str::to_owned))
        .collect()
}

async fn runc(config: &Config, args: &[&str]) -> Result<String> {
    let root = config.runtime("runc/k8s.io").display().to_string();
    let mut all = vec!["--root", &root];
    all.extend_from_slice(args);
    tool::run(config.data("bin/runc"), &all).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_held_node_reports_the_started_pods_on_its_disk() {
        let root = tempfile::tempdir().unwrap();
        let config = Config::below(root.path());
        for path in ["a/etc-hosts", "b/containers/app/1", "c/volumes/token"] {
            config.put(&format!("var/lib/kubelet/pods/{path}"), "");
        }
        for (hold_kubelet, expected) in [(Some(true), "ab"), (Some(false), ""), (None, "")] {
            let desired = Desired {
                unsettled_restore: Some("1".to_owned()),
                hold_kubelet,
                ..Desired::default()
            };
            let pods = stateful_pods(&config, &desired, &Process::default()).unwrap();
            assert_eq!(String::from_iter(pods.on_disk), expected);
        }
    }

    #[test]
    fn only_pods_of_the_api_with_an_ordinal_may_be_stateful() {
        for (name, uid, counts) in [
            ("db-0", "a-b", true),
            ("my-db-12", "a-b", true),
            ("web-5d9c-x7k2q", "a-b", false),
            ("static-node-1", "ab", false),
        ] {
            let annotations = serde_json::json!({"io.kubernetes.cri.sandbox-name": name, "io.kubernetes.cri.sandbox-uid": uid});
            let found = stateful_uid(&serde_json::json!({"annotations": annotations}));
            assert_eq!(found.as_deref(), counts.then_some(uid), "{name}");
        }
    }
}
