//! The addresses of Pods. On the built-in network, the CNI plug-in host-local hands out every address for which it has no file.

use std::collections::BTreeMap;
use std::net::IpAddr;

use khactl_model::spec::AddressPrefix;
use serde_json::Value;

use crate::config::Config;
use crate::host_ports::{NETWORK, running_entries};
use crate::{containers, tool};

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

/// The lowest address that any plug-in has given to the primary interface of a running sandbox, and that is in none of the ranges.
pub(crate) fn first_outside(config: &Config, ranges: &[AddressPrefix]) -> Option<IpAddr> {
    let (directory, ids) = (config.host("var/lib/cni/results"), containers::ids(config));
    let runs = |name: &String| {
        let id = name
            .strip_suffix("-eth0")
            .and_then(|rest| rest.rsplit('-').next());
        ids.iter().any(|one| Some(one.as_str()) == id)
    };
    let mut addresses = Vec::<IpAddr>::new();
    for name in tool::names_in(&directory).into_iter().filter(runs) {
        let entry: Value =
            serde_json::from_str(&tool::text(directory.join(name))).unwrap_or_default();
        let assigned = entry["result"]["ips"].as_array().into_iter().flatten();
        addresses.extend(assigned.filter_map(|one| {
            one["address"]
                .as_str()?
                .split('/')
                .next()?
                .parse::<IpAddr>()
                .ok()
        }));
    }
    let is_outside = |address: &IpAddr| !ranges.iter().any(|range| range.contains(*address));
    addresses.into_iter().filter(is_outside).min()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_primary_address_of_a_running_sandbox_must_be_in_the_range() {
        let root = tempfile::tempdir().unwrap();
        let config = Config::below(root.path());
        config.put("run/khactl-node/runc/k8s.io/a/state.json", "");
        let ranges = ["10.244.0.0/16".parse().unwrap()];
        for (file, address, outside) in [
            ("k8s-pod-network-a-eth0", "10.244.1.2", false),
            ("k8s-pod-network-stopped-eth0", "192.168.0.2", false),
            ("cni-loopback-a-lo", "127.0.0.1", false),
            ("k8s-pod-network-a-eth0", "192.168.0.3", true),
        ] {
            let entry = json!({"result": {"ips": [{"address": format!("{address}/32")}]}});
            config.put(&format!("var/lib/cni/results/{file}"), &entry.to_string());
            let expected = outside.then(|| address.parse::<IpAddr>().unwrap());
            assert_eq!(first_outside(&config, &ranges), expected);
        }
    }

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
