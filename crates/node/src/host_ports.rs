//! The host ports of Pods on the built-in network. The CNI plug-in portmap adds their rules only when a sandbox starts, so khanode
//! repeats that call, from the CNI cache, after a firewall reload.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde_json::{Value, json};
use tokio::process::Command;

use crate::config::Config;
use crate::error::Result;
use crate::{containers, tool};

pub(crate) const NETWORK: &str = "khactl";
const CHAIN: &str = "CNI-HOSTPORT-DNAT";

/// An entry of the CNI cache that has port mappings.
struct Sandbox {
    id: String,
    entry: Value,
}

impl Sandbox {
    fn parse(text: &str) -> Option<Self> {
        Self::of(serde_json::from_str(text).ok()?)
    }

    fn of(entry: Value) -> Option<Self> {
        entry["capabilityArgs"]["portMappings"].get(0)?;
        let id = entry["containerId"].as_str()?.to_owned();
        (entry["networkName"] == NETWORK).then_some(Self { id, entry })
    }

    fn list(&self, name: &str) -> impl Iterator<Item = &Value> {
        self.entry["result"][name].as_array().into_iter().flatten()
    }

    /// The command that shows the rules of each of its addresses.
    fn commands(&self) -> impl Iterator<Item = &'static str> {
        let addresses = self.list("ips").filter_map(|ip| ip["address"].as_str());
        addresses.map(|address| {
            if address.contains(':') {
                "ip6tables"
            } else {
                "iptables"
            }
        })
    }

    async fn portmap(&self, config: &Config, search_path: &str, verb: &str) -> Result<()> {
        let input = json!({
            "cniVersion": self.entry["result"]["cniVersion"],
            "name": NETWORK,
            "type": "portmap",
            "runtimeConfig": {"portMappings": self.entry["capabilityArgs"]["portMappings"]},
            "prevResult": self.entry["result"],
        });
        let namespace = self
            .list("interfaces")
            .find_map(|interface| interface["sandbox"].as_str());
        let mut command = Command::new(config.data("bin/portmap"));
        command.env("CNI_PATH", config.data("bin")).envs([
            ("PATH", search_path),
            ("CNI_COMMAND", verb),
            ("CNI_CONTAINERID", self.id.as_str()),
            ("CNI_NETNS", namespace.unwrap_or_default()),
            (
                "CNI_IFNAME",
                self.entry["ifName"].as_str().unwrap_or_default(),
            ),
        ]);
        tool::run_with(command, &input.to_string()).await?;
        Ok(())
    }
}

pub(crate) fn cache_files(config: &Config) -> Vec<PathBuf> {
    let directory = config.host("var/lib/cni/results");
    let names = tool::names_in(&directory).into_iter();
    let own = names.filter(|name| name.starts_with(&format!("{NETWORK}-")));
    own.map(|name| directory.join(name)).collect()
}

/// The cache outlives a reboot, so only the runtime shows which sandboxes exist.
pub(crate) fn running_entries(config: &Config) -> Vec<Value> {
    let ids = containers::ids(config);
    let files = cache_files(config).into_iter();
    let entries = files.filter_map(|file| serde_json::from_str::<Value>(&tool::text(file)).ok());
    let runs = |entry: &Value| ids.iter().any(|id| entry["containerId"] == id.as_str());
    entries
        .filter(|entry| entry["networkName"] == NETWORK && runs(entry))
        .collect()
}

fn running(config: &Config) -> Vec<Sandbox> {
    running_entries(config)
        .into_iter()
        .filter_map(Sandbox::of)
        .collect()
}

/// The sandboxes whose rules the kernel lacks.
pub(crate) async fn unmapped(config: &Config, search_path: &str) -> Vec<String> {
    let mut rules = BTreeMap::new();
    for name in running(config).iter().flat_map(Sandbox::commands) {
        rules.insert(name, String::new());
    }
    if rules.is_empty() {
        return Vec::new();
    }
    for (name, text) in &mut rules {
        // Listing the whole table is costly with many Services.
        if list(name, search_path, "PREROUTING").await.contains(CHAIN) {
            *text = list(name, search_path, CHAIN).await;
        }
    }
    let lacks_rules = |sandbox: &Sandbox| {
        let mut listed = sandbox.commands().filter_map(|name| rules.get(name));
        listed.any(|text| !text.contains(&sandbox.id))
    };
    // Read again, because a sandbox that has stopped meanwhile has no rules either.
    let sandboxes = running(config).into_iter().filter(lacks_rules);
    sandboxes.map(|sandbox| sandbox.id).collect()
}

/// Empty if the chain is missing.
async fn list(binary: &str, search_path: &str, chain: &str) -> String {
    let mut command = Command::new(binary);
    command
        .env("PATH", search_path)
        .args(["-w", "5", "-t", "nat", "-S", chain]);
    tool::run_with(command, "").await.unwrap_or_default()
}

/// portmap adds only the rules that are missing.
pub(crate) async fn restore(config: &Config, search_path: &str, ids: &[String]) -> Result<()> {
    let mut result = Ok(());
    let mut sandboxes = running(config);
    sandboxes.retain(|one| ids.contains(&one.id));
    for sandbox in sandboxes {
        result = result.and(sandbox.portmap(config, search_path, "ADD").await);
        // The rules of a sandbox that has stopped meanwhile would take the port from its successor.
        if !containers::ids(config).contains(&sandbox.id) {
            result = result.and(sandbox.portmap(config, search_path, "DEL").await);
        }
    }
    result
}

/// Removes the rules and cache entries of sandboxes that containerd will not tear down, because it no longer knows them.
pub(crate) async fn forget_all(config: &Config, search_path: &str) {
    for file in cache_files(config) {
        if let Some(sandbox) = Sandbox::parse(&tool::text(&file)) {
            // A failure is logged, and must not keep the other Pods from starting.
            let _ = sandbox.portmap(config, search_path, "DEL").await;
        }
        let _ = std::fs::remove_file(file);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_running_sandboxes_of_the_built_in_network_with_host_ports_count() {
        let root = tempfile::tempdir().unwrap();
        let config = Config::below(root.path());
        let ports = json!([{"HostPort": 80}]);
        for (id, network, ports, runs) in [
            ("mapped", NETWORK, &ports, true),
            ("stopped", NETWORK, &ports, false),
            ("plain", NETWORK, &Value::Null, true),
            ("foreign", "khactl-other", &ports, true),
        ] {
            let entry = json!({
                "containerId": id, "networkName": network, "capabilityArgs": {"portMappings": ports},
                "result": {"ips": [{"address": "10.244.0.2/24"}, {"address": "fd00::2/64"}]},
            });
            let file = format!("var/lib/cni/results/{network}-{id}-eth0");
            config.put(&file, &entry.to_string());
            if runs {
                config.put(&format!("run/khactl-node/runc/k8s.io/{id}/state.json"), "");
            }
        }
        let found = running(&config);
        assert_eq!((found.len(), found[0].id.as_str()), (1, "mapped"));
        assert!(found[0].commands().eq(["iptables", "ip6tables"]));
    }
}
