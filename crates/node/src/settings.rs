//! The changes to the host outside khanode's directories, other than the network's. Each is recorded before it is made.

use std::collections::{BTreeMap, BTreeSet};

use khactl_bundle::node::CNI_PLUGINS;
use khactl_bundle::{Manifest, digest};
use khactl_model::nodes::Desired;
use serde::{Deserialize, Serialize};

use crate::config::Config;
use crate::error::{Context, Result};
use crate::state::Node;
use crate::tool;

pub(crate) const UNDO: &str = "host.json";
/// The kubelet sets these when it starts.
const KUBELET_SYSCTLS: [&str; 6] = [
    "vm/overcommit_memory",
    "vm/panic_on_oom",
    "kernel/panic",
    "kernel/panic_on_oops",
    "kernel/keys/root_maxkeys",
    "kernel/keys/root_maxbytes",
];

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Undo {
    modules: BTreeSet<String>,
    /// The original values.
    sysctls: BTreeMap<String, String>,
    /// The digests of the plug-ins that were added.
    plugins: BTreeMap<String, String>,
}

/// The modules that khanode needs and may load.
pub(crate) fn unloaded_modules(config: &Config, pods: bool, builtin: bool) -> Vec<&'static str> {
    [
        ("overlay", pods),
        ("br_netfilter", pods),
        ("vxlan", builtin),
    ]
    .into_iter()
    .filter(|(name, needed)| *needed && is_unloaded(config, name))
    .map(|(name, _)| name)
    .collect()
}

/// Whether the host loads modules, and has not loaded this one.
pub(crate) fn is_unloaded(config: &Config, module: &str) -> bool {
    let loadable = !config.nested && config.host("proc/modules").exists();
    loadable && !config.host("sys/module").join(module).exists()
}

/// What [`prepare_kernel`] would change. The built-in network keeps forwarding on by itself.
pub(crate) fn kernel_gaps(config: &Config, pods: bool, desired: &Desired) -> Vec<String> {
    let builtin = desired.network.is_some();
    let mut gaps = unloaded_modules(config, pods, builtin);
    for range in desired.pod_cidrs.iter().filter(|_| pods && !builtin) {
        let name = if range.address().is_ipv4() {
            "ipv4/ip_forward"
        } else {
            "ipv6/conf/all/forwarding"
        };
        if tool::text(config.host("proc/sys/net").join(name)).trim() != "1" {
            gaps.push(name);
        }
    }
    gaps.into_iter().map(str::to_owned).collect()
}

/// A damaged record must not keep the node from running. A reset then leaves the settings that it held.
fn load_undo(node: &Node) -> Undo {
    node.load(UNDO).unwrap_or_else(|error| {
        tracing::warn!(%error, "the host's original settings are lost");
        Undo::default()
    })
}

pub(crate) async fn prepare_kernel(node: &Node, pods: bool, desired: &Desired) -> Result<()> {
    let builtin = desired.network.is_some();
    let modules = unloaded_modules(&node.config, pods, builtin);
    let mut undo = load_undo(node);
    undo.modules
        .extend(modules.iter().copied().map(str::to_owned));
    if pods && !node.config.nested {
        for name in KUBELET_SYSCTLS {
            undo.sysctls
                .entry(name.to_owned())
                .or_insert_with(|| tool::text(node.config.host("proc/sys").join(name)));
        }
    }
    node.store(UNDO, &undo).await?;
    for module in modules {
        tool::run("modprobe", &[module]).await?;
    }
    if pods && !builtin {
        khactl_overlay::enable_forwarding(&node.config.overlay(), &desired.pod_cidrs)
            .context("enable IP forwarding")?;
    }
    Ok(())
}

/// Whether [`add_plugins`] has something to do for the bundle with this manifest.
pub(crate) fn lacks_plugins(node: &Node, manifest: &Manifest) -> bool {
    let added = node.load::<Undo>(UNDO).unwrap_or_default().plugins;
    CNI_PLUGINS.into_iter().any(|name| {
        let digests = added.get(name).zip(manifest.programs.get(name));
        tool::is_missing(node.config.host("opt/cni/bin").join(name))
            || digests.is_some_and(|(own, bundled)| *own != bundled.sha256)
    })
}

/// Adds the bundle's plug-ins that the standard directory lacks, and updates those that khanode has added.
pub(crate) async fn add_plugins(node: &Node) -> Result<()> {
    for name in CNI_PLUGINS {
        let target = node.config.host("opt/cni/bin").join(name);
        let contents = std::fs::read(node.config.data("bin").join(name))
            .context("read a CNI plug-in of the bundle")?;
        let bundled = digest::of_bytes(&contents);
        let mut undo = load_undo(node);
        let outdated = undo.plugins.remove(name).filter(|own| *own != bundled);
        if let Some(own) = &outdated
            && std::fs::read(&target).is_ok_and(|found| digest::of_bytes(&found) == *own)
        {
            std::fs::remove_file(&target).context("remove an outdated CNI plug-in")?;
        }
        if target.symlink_metadata().is_err() {
            undo.plugins.insert(name.to_owned(), bundled);
            node.store(UNDO, &undo).await?;
            node.write_at(target, &contents, 0o755).await?;
        } else if outdated.is_some() {
            // Another installer has replaced it.
            node.store(UNDO, &undo).await?;
        }
    }
    Ok(())
}

/// Undoes the changes, and returns what remains.
pub(crate) async fn undo(node: &Node) -> Vec<String> {
    let config = &node.config;
    let Ok(undo) = node.load::<Undo>(UNDO) else {
        return vec!["kernel settings and CNI plug-ins: their record is unreadable".to_owned()];
    };
    let mut kept = Vec::new();
    for (name, added) in undo.plugins {
        let path = config.host("opt/cni/bin").join(name);
        if let Ok(contents) = std::fs::read(&path)
            && (digest::of_bytes(&contents) != added || std::fs::remove_file(&path).is_err())
        {
            kept.push(path.display().to_string());
        }
    }
    if config.nested {
        return kept;
    }
    for (name, value) in undo.sysctls {
        if std::fs::write(config.host("proc/sys").join(&name), value).is_err() {
            kept.push(format!("the sysctl {name}, until the next reboot"));
        }
    }
    for module in undo.modules {
        if has_devices(config, &module) || tool::run("modprobe", &["-r", &module]).await.is_err() {
            kept.push(format!("the kernel module {module}, which is in use"));
        }
    }
    kept
}

/// The kernel would unload a network module even while another application's devices depend on it.
fn has_devices(config: &Config, module: &str) -> bool {
    let kind = format!(
        "DEVTYPE={}",
        if module == "br_netfilter" {
            "bridge"
        } else {
            module
        }
    );
    let devices = config.host("sys/class/net");
    tool::names_in(&devices)
        .iter()
        .any(|name| tool::text(devices.join(name).join("uevent")).contains(&kind))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_plugins_of_others_are_neither_replaced_nor_removed() {
        let root = tempfile::tempdir().unwrap();
        let node = Node::new(Config::below(root.path()));
        for name in CNI_PLUGINS {
            node.config.put(&format!("data/bin/{name}"), "ours");
        }
        node.config.put("opt/cni/bin/bridge", "earlier");
        add_plugins(&node).await.unwrap();
        let contents = || {
            ["bridge", "portmap", "loopback"]
                .map(|name| tool::text(node.config.host("opt/cni/bin").join(name)))
        };
        assert_eq!(contents(), ["earlier", "ours", "ours"]);
        node.config.put("opt/cni/bin/portmap", "later");
        for name in CNI_PLUGINS {
            node.config.put(&format!("data/bin/{name}"), "newer");
        }
        add_plugins(&node).await.unwrap();
        assert_eq!(contents(), ["earlier", "later", "newer"]);
        node.config.put("opt/cni/bin/host-local", "later");
        assert_eq!(undo(&node).await.len(), 1);
        assert_eq!(contents(), ["earlier", "later", ""]);
    }
}
