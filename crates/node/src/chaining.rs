//! Chained CNI plug-ins on the built-in network.
//!
//! With `standardPaths`, the network's list is also in `/etc/cni/net.d`, where tools append their plug-ins. khanode owns the rest of
//! that list. It keeps a copy with the appended plug-ins, from which it restores the list.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use khactl_model::nodes::{Desired, NodeConfig};
use serde_json::{Value, json};

use crate::config::Config;
use crate::error::{Context, Result};
use crate::host_ports::NETWORK;
use crate::tool;

const LIST: &str = "10-khactl.conflist";
const STANDARD: &str = "etc/cni/net.d";
/// The directory of the copy.
pub(crate) const COPY: &str = "cni-chained";

/// Where containerd finds the pod network.
pub(crate) struct Directories {
    pub(crate) plugins: PathBuf,
    pub(crate) networks: PathBuf,
    /// The Pods' namespaces are not in /run/netns, where other plug-ins expect them. A sandbox keeps the path that it was started with.
    pub(crate) private_namespaces: bool,
}

impl Directories {
    pub(crate) fn of(config: &Config, desired: &Desired, active: &NodeConfig) -> Self {
        let chained = is_on(desired, active);
        if desired.network.is_some() && !chained {
            return Self {
                plugins: config.data("bin"),
                networks: config.data("cni"),
                private_namespaces: true,
            };
        }
        // containerd uses the first file, which may be that of an earlier installation.
        let networks = if chained && first_foreign(config).is_some() {
            config.data(COPY)
        } else {
            config.host(STANDARD)
        };
        Self {
            plugins: config.host("opt/cni/bin"),
            networks,
            private_namespaces: false,
        }
    }
}

pub(crate) fn is_on(desired: &Desired, active: &NodeConfig) -> bool {
    desired.network.is_some() && active.standard_paths() == Some(true)
}

/// The first file of the standard directory, unless it is the built-in network's or a tool has derived it from that one.
fn first_foreign(config: &Config) -> Option<String> {
    let directory = config.host(STANDARD);
    let is_network = |name: &String| {
        let extension = Path::new(name).extension().unwrap_or_default();
        extension == "conf" || extension == "conflist" || extension == "json"
    };
    let first = tool::names_in(&directory)
        .into_iter()
        .filter(is_network)
        .min()?;
    (first != LIST && !tool::text(directory.join(&first)).contains(NETWORK)).then_some(first)
}

/// The path of a foreign file that stays the first one beside the built-in network's.
pub(crate) fn preceding_file(config: &Config) -> Option<String> {
    let name = first_foreign(config).filter(|name| name.as_str() < LIST)?;
    Some(config.host(STANDARD).join(name).display().to_string())
}

/// The list and its copy, if khanode has written them.
pub(crate) fn written_files(config: &Config) -> Vec<PathBuf> {
    let copy = config.data(COPY).join(LIST);
    if tool::is_missing(&copy) {
        return Vec::new();
    }
    vec![config.host(STANDARD).join(LIST), copy]
}

pub(crate) async fn remove(config: &Config) -> Result<()> {
    for path in written_files(config) {
        khactl_host::files::remove(path)
            .await
            .context("remove the built-in network from /etc/cni/net.d")?;
    }
    Ok(())
}

/// The files that differ from the built-in network's list with the appended plug-ins, by absolute path. A tool's formatting is kept.
pub(crate) fn stale_files(config: &Config) -> BTreeMap<String, String> {
    let parse = |path: &PathBuf| {
        let list: Value = serde_json::from_str(&tool::text(path)).ok()?;
        list["plugins"].is_array().then_some(list)
    };
    let paths = [config.host(STANDARD), config.data(COPY)].map(|directory| directory.join(LIST));
    let found = paths.each_ref().map(parse);
    let (own, latest) = (
        parse(&config.data("cni").join(LIST)),
        found.iter().flatten().next(),
    );
    if own.is_none() && latest.is_none() {
        return BTreeMap::new();
    }
    // The node has no pod range. containerd rejects a list without a name, and the appended plug-ins are kept.
    let mut wanted = own.unwrap_or_else(|| json!({"plugins": []}));
    let present = latest.and_then(|list| list["plugins"].as_array());
    let appended = present.into_iter().flatten().filter(|plugin| {
        let kind = plugin["type"].as_str();
        kind.is_some_and(|kind| !matches!(kind, "bridge" | "portmap"))
    });
    if let Some(plugins) = wanted["plugins"].as_array_mut() {
        plugins.extend(appended.cloned());
    }
    let stale = paths
        .iter()
        .zip(&found)
        .filter(|(_, list)| list.as_ref() != Some(&wanted));
    stale
        .map(|(path, _)| (path.display().to_string(), format!("{wanted:#}\n")))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: &str = "data/cni/10-khactl.conflist";
    const SHARED: &str = "etc/cni/net.d/10-khactl.conflist";

    fn list(mtu: u16, appended: &[&str]) -> Value {
        let mut plugins = vec![
            json!({"type": "bridge", "mtu": mtu}),
            json!({"type": "portmap"}),
        ];
        plugins.extend(appended.iter().map(|kind| json!({"type": kind})));
        json!({"name": "khactl", "plugins": plugins})
    }

    fn repaired(config: &Config) -> Value {
        for (path, text) in stale_files(config) {
            config.put(&path, &text);
        }
        assert!(stale_files(config).is_empty());
        serde_json::from_str(&tool::text(config.host(SHARED))).unwrap_or_default()
    }

    #[test]
    fn appended_plugins_survive_every_repair_until_they_are_removed() {
        let root = tempfile::tempdir().unwrap();
        let config = Config::below(root.path());
        assert_eq!(repaired(&config), Value::Null);
        config.put(OWN, &list(1_450, &[]).to_string());
        assert_eq!(repaired(&config), list(1_450, &[]));

        let chained = list(1_450, &["istio-cni"]);
        config.put(SHARED, &chained.to_string());
        repaired(&config);
        assert_eq!(tool::text(config.host(SHARED)), chained.to_string());
        for damage in ["", "{", &list(9_000, &["istio-cni"]).to_string()] {
            config.put(SHARED, damage);
            assert_eq!(repaired(&config), chained);
        }
        std::fs::remove_file(config.host(OWN)).unwrap();
        assert_eq!(
            repaired(&config),
            json!({"plugins": [{"type": "istio-cni"}]})
        );
        config.put(OWN, &list(1_400, &[]).to_string());
        assert_eq!(repaired(&config), list(1_400, &["istio-cni"]));

        config.put(SHARED, &list(1_400, &[]).to_string());
        assert_eq!(repaired(&config), list(1_400, &[]));
    }

    #[test]
    fn the_network_of_an_earlier_installation_is_never_used() {
        let root = tempfile::tempdir().unwrap();
        let config = Config::below(root.path());
        let mut desired: Desired = serde_json::from_value(json!({"network": {}})).unwrap();
        let on = json!({"containerd": {"standardPaths": true}});
        let (on, off): (NodeConfig, _) =
            (serde_json::from_value(on).unwrap(), NodeConfig::default());
        let networks =
            |desired: &Desired, active| Directories::of(&config, desired, active).networks;
        assert_eq!(networks(&desired, &off), config.data("cni"));
        for (name, text, used, precedes) in [
            ("87-podman.conflist", "podman", config.data(COPY), false),
            (LIST, "", config.host(STANDARD), false),
            ("10-calico.conflist", "calico", config.data(COPY), true),
            ("02-istio.conflist", "khactl", config.host(STANDARD), false),
        ] {
            config.put(&format!("{STANDARD}/{name}"), text);
            assert_eq!(networks(&desired, &on), used, "{name}");
            assert_eq!(preceding_file(&config).is_some(), precedes, "{name}");
        }
        config.put(&format!("{STANDARD}/00-cilium.conflist"), "cilium");
        desired.network = None;
        assert_eq!(networks(&desired, &on), config.host(STANDARD));
        assert_eq!(networks(&desired, &off), config.host(STANDARD));
    }
}
