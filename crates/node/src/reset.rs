//! Removes what khanode created on this host, and nothing else. An interrupted reset leaves the node stopped, and can be repeated.

use std::path::{Path, PathBuf};

use khactl_errors::codes;
use khactl_host::process::ProcessName;
use khactl_plan::node_host::REBUILD_REQUEST;

use crate::config::Config;
use crate::consent::CONSENT;
use crate::credentials::{AGENT_CA, AGENT_CERT, AGENT_KEY};
use crate::error::{Context, NodeError, Result};
use crate::state::{MEMBERSHIP, Membership, Node, PEERS, RESETTING};
use crate::{chaining, crictl, namespaces, runtime, settings, standard_socket, tool, volumes};

const CONTEXT: &str = "reset this node";
/// The kubelet's directory may be a disk or a link that holds other files too, so only these are removed.
const KUBELET_ENTRIES: [&str; 16] = [
    "pods",
    "plugins",
    "plugins_registry",
    "pki",
    "device-plugins",
    "pod-resources",
    "checkpoints",
    "volume-plugins",
    "image_manager",
    "cpu_manager_state",
    "memory_manager_state",
    "dra_manager_state",
    "allocated_pods_state",
    "actuated_pods_state",
    "pod_status_manager_state",
    "graceful_node_shutdown_state",
];
const DATA_ENTRIES: [&str; 20] = [
    crate::trash::AGES,
    crate::automation::FILE,
    CONSENT,
    crate::saved_images::INDEX,
    "containerd",
    "containerd.toml",
    "registries",
    "cni",
    chaining::COPY,
    REBUILD_REQUEST,
    "bin",
    "bin.new",
    "bundles",
    "kubelet.conf",
    "kubelet.yaml",
    "processes",
    "pki",
    runtime::ACTIVE,
    settings::UNDO,
    PEERS,
];

/// Returns descriptions of what remains.
pub(crate) async fn run(node: &Node, force: bool, logs: bool) -> Result<Vec<String>> {
    let config = &node.config;
    let mut tasks = node.tasks.lock().await;
    let resumed = config.data(RESETTING).exists();
    if !resumed && !config.data(MEMBERSHIP).exists() && !config.owns_kubelet() {
        // A join that failed may have left a key. Any kubelet or network here is another's.
        let mut paths = vec![
            config.data(AGENT_KEY),
            config.data(AGENT_CERT),
            config.data(AGENT_CA),
            config.data(CONSENT),
            config.marker(),
        ];
        if logs {
            paths.extend(own_logs(config));
        }
        volumes::remove(&paths).await?;
        remove_if_empty(&config.data("pki"));
        return Ok(remove_if_empty(&config.data_dir));
    }
    if !force && !resumed {
        check(&node.current(), config.is_member()?)?;
    }
    node.write(RESETTING, "").await?;
    node.halt(&mut tasks).await;

    let processes = node.processes().await?;
    runtime::stop(node, &processes).await?;
    processes
        .kill_descendants(ProcessName::Containerd)
        .await
        .context(CONTEXT)?;
    let paths = owned_paths(config, logs);
    // Volumes may need the network and their mount helpers to write their last data.
    volumes::unmount(&paths).await?;
    // A mount command that the kubelet left behind must not complete during the removal.
    processes
        .kill_descendants(ProcessName::Kubelet)
        .await
        .context(CONTEXT)?;

    let had_kubelet = config.owns_kubelet();
    namespaces::release(config);
    let mut kept = Box::pin(khactl_overlay::remove(&config.overlay(), had_kubelet)).await;
    kept.extend(settings::undo(node).await);
    kept.extend(crate::trash::close(config));
    let other_network = node.current().desired.network.is_none();
    volumes::remove(&paths).await?;
    node.membership.send_replace(Membership::default());
    node.peers.send_replace(Vec::new());
    kept.extend(remove_if_empty(&config.data_dir));
    if had_kubelet {
        kept.extend(remove_if_empty(&config.host("var/lib/kubelet")));
        kept.push(
            "the data of persistent and hostPath volumes, and the CNI cache in /var/lib/cni"
                .to_owned(),
        );
        kept.push("the Pods' empty cgroups, until the next reboot".to_owned());
        if other_network {
            kept.push("your network plug-in's files, and its devices and namespaces until the next reboot".to_owned());
        }
        if !logs {
            kept.push("/var/log/pods and /var/log/containers: the Pods' logs".to_owned());
        }
    }
    tracing::info!("this node has been reset");
    Ok(kept)
}

/// A member's refusal does not show a removal: a cluster that was restored from an older backup refuses nodes that are in use.
fn check(membership: &Membership, is_member: bool) -> Result<()> {
    let readable = !membership.name.is_empty();
    // khad has made its own checks before it gave up its state.
    let former_member = readable && membership.token_id.is_none() && !is_member;
    if membership.desired.is_removed() || former_member {
        return Ok(());
    }
    Err(NodeError::new(
        codes::NODE_HOST_IN_USE,
        CONTEXT,
        "this host may still be a node of its cluster, and run Pods",
        format!(
            "run `khactl remove {}` on a control-plane host first; if it is already removed, use `--force`",
            if readable {
                membership.name.as_str()
            } else {
                "NAME"
            }
        ),
    ))
}

/// In the order of removal: the files that show what is khanode's follow what they describe.
fn owned_paths(config: &Config, logs: bool) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    if config.owns_kubelet() {
        if standard_socket::is_own(config) {
            paths.push(config.standard_socket());
        }
        // Containers' root file systems come first, because they refer to the other directories.
        paths.push(config.host("run/khactl-node"));
        paths.extend(KUBELET_ENTRIES.map(|name| config.kubelet(name)));
        // The kubelet writes it for a graceful shutdown.
        paths.push(config.host("etc/systemd/logind.conf.d/99-kubelet.conf"));
        paths.extend(chaining::written_files(config));
        paths.extend(crictl::written_file(config));
        if logs {
            paths.extend([
                config.host("var/log/pods"),
                config.host("var/log/containers"),
            ]);
        }
    }
    if logs {
        paths.extend(own_logs(config));
    }
    paths.extend(DATA_ENTRIES.map(|name| config.data(name)));
    paths.extend([
        config.data(MEMBERSHIP),
        config.data(RESETTING),
        config.marker(),
    ]);
    paths
}

fn own_logs(config: &Config) -> Vec<PathBuf> {
    let names = tool::names_in(config.log_dir()).into_iter();
    names
        .filter(|name| name.starts_with("kubelet.log") || name.starts_with("containerd.log"))
        .map(|name| config.log_dir().join(name))
        .collect()
}

/// Returns the directory's remaining entries.
fn remove_if_empty(directory: &Path) -> Vec<String> {
    // Fails harmlessly for a mount point, a link, or a directory with entries.
    let _ = std::fs::remove_dir(directory);
    tool::names_in(directory)
        .iter()
        .map(|name| directory.join(name).display().to_string())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_in_use_needs_force() {
        let mut membership = Membership::default();
        assert!(check(&membership, false).is_err(), "unreadable state");
        membership.name = "n1".into();
        assert!(check(&membership, true).is_err(), "a member");
        assert!(check(&membership, false).is_ok(), "a former member");
        membership.token_id = Some("abcdef".into());
        assert!(check(&membership, false).is_err(), "a node");
        (membership.desired.stop, membership.desired.held) = (true, true);
        assert!(check(&membership, true).is_err());
        membership.desired.held = false;
        assert!(check(&membership, false).is_ok(), "a stopped node");
    }

    #[tokio::test]
    async fn the_files_of_another_kubelet_are_kept() {
        let root = tempfile::tempdir().unwrap();
        let config = Config::below(root.path());
        config.put("var/lib/kubelet/pods/a", "");
        config.put("var/lib/kubelet/notes", "");
        volumes::remove(&owned_paths(&config, true)).await.unwrap();
        assert!(config.kubelet("pods/a").exists());
        config.put("data/kubelet.yaml", "");
        volumes::remove(&owned_paths(&config, true)).await.unwrap();
        assert_eq!(tool::names_in(config.kubelet("")), ["notes"]);
    }

    #[tokio::test]
    async fn only_a_crictl_configuration_of_khanode_is_removed() {
        let root = tempfile::tempdir().unwrap();
        let config = Config::below(root.path());
        let (path, own) = crictl::missing_file(&config).unwrap();
        for (text, is_kept) in [("timeout: 5\n", true), (own.as_str(), false)] {
            config.put("data/kubelet.yaml", "");
            config.put(&path, text);
            volumes::remove(&owned_paths(&config, false)).await.unwrap();
            assert_eq!(crictl::missing_file(&config).is_none(), is_kept);
        }
    }

    #[tokio::test]
    async fn the_socket_of_another_containerd_is_kept() {
        let root = tempfile::tempdir().unwrap();
        let config = Config::below(root.path());
        let drop_in = "etc/systemd/logind.conf.d/99-kubelet.conf";
        config.put("data/kubelet.yaml", "");
        config.put(drop_in, "");
        config.put("run/khactl-node/containerd.sock", "");
        standard_socket::link(&config).unwrap();
        volumes::remove(&owned_paths(&config, false)).await.unwrap();
        assert!(tool::is_missing(config.standard_socket()) && !config.host(drop_in).exists());
        config.put("data/kubelet.yaml", "");
        config.put("run/containerd/containerd.sock", "");
        volumes::remove(&owned_paths(&config, false)).await.unwrap();
        assert!(config.standard_socket().exists());
    }
}
