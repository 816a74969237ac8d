//! The addresses of Pods on the built-in network. The CNI plug-in host-local hands out every address for which it has no file.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::config::Config;
use crate::host_ports::{NETWORK, running_entries};
use crate::tool;

/// The files that running sandboxes lack, by absolute path, with the contents that let the plug-in release them.
pub(crate) fn lost_reservations(config: &Config) -> BTreeMap<String, String> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let mut files = BTreeMap::new();
    for entry in running_entries(config) {
        let owner = format!(
            "{}\r\n{}",
            text(&entry["containerId"]),
            text(&entry["ifName"])
        );
        for assigned in entry["result"]["ips"].as_array().into_iter().flatten() {
            if let Some((address, _)) = text(&assigned["address"]).split_once('/') {
                let path = config.runtime(&format!("ipam/{NETWORK}/{address}"));
                files.extend(
                    tool::is_missing(&path).then(|| (path.display().to_string(), owner.clone())),
                );
            }
        }
    }
    files
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_running_sandboxs_missing_file_is_restored() {
        let root = tempfile::tempdir().unwrap();
        let config = Config::below(root.path());
        for (id, last) in [("lost", 2), ("reserved", 3), ("stopped", 4)] {
            let ips = json!([{"address": format!("10.244.0.{last}/24")}]);
            let entry = json!({"containerId": id, "ifName": "eth0", "networkName": NETWORK, "result": {"ips": ips}});
            config.put(
                &format!("var/lib/cni/results/{NETWORK}-{id}-eth0"),
                &entry.to_string(),
            );
        }
        for id in ["lost", "reserved"] {
            config.put(&format!("run/khactl-node/runc/k8s.io/{id}/state.json"), "");
        }
        config.put("run/khactl-node/ipam/khactl/10.244.0.3", "another");
        let path = config
            .runtime("ipam/khactl/10.244.0.2")
            .display()
            .to_string();
        assert_eq!(
            lost_reservations(&config),
            [(path, "lost\r\neth0".to_owned())].into()
        );
    }
}
