//! Finds the host's ends of the Pods' interfaces, to attach them again after the bridge was deleted.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use serde_json::Value;

/// Where containerd's CNI library keeps the result for each sandbox, in a file whose name begins with the network's.
pub(crate) const RESULTS_DIR: &str = "/var/lib/cni/results";

/// A file appears only when its sandbox is set up, so this never names an interface that the plug-in is working on.
pub(crate) fn names(results: &Path) -> BTreeSet<String> {
    let files = fs::read_dir(results).into_iter().flatten().flatten();
    let mut names = BTreeSet::new();
    for file in files.filter(|file| file.file_name().to_string_lossy().starts_with("khactl-")) {
        let bytes = fs::read(file.path()).unwrap_or_default();
        let cached: Value = serde_json::from_slice(&bytes).unwrap_or_default();
        let interfaces = cached["result"]["interfaces"]
            .as_array()
            .into_iter()
            .flatten();
        let on_host = interfaces.filter(|interface| interface["sandbox"].is_null());
        names.extend(on_host.filter_map(|interface| interface["name"].as_str().map(str::to_owned)));
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_host_interfaces_of_this_network_are_named() {
        let directory = tempfile::tempdir().unwrap();
        for (file, name) in [("khactl-1-eth0", "veth1"), ("podman-2-eth0", "veth2")] {
            let interfaces =
                serde_json::json!([{"name": name}, {"name": "eth0", "sandbox": "/run/netns/a"}]);
            let text = serde_json::json!({"result": {"interfaces": interfaces}}).to_string();
            fs::write(directory.path().join(file), text).unwrap();
        }
        fs::write(directory.path().join("khactl-3-eth0"), "{").unwrap();
        assert_eq!(names(directory.path()), ["veth1".to_owned()].into());
    }
}
