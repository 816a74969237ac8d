//! Flattens a spec into paths and values, for comparison.

use khactl_model::spec::{Mode, ValidSpec};
use serde_json::Value;
use std::collections::BTreeMap;

/// Every value by its path; a list is one value, as its order counts.
pub(super) fn fields(spec: &ValidSpec) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    let mut tree =
        serde_json::to_value(spec).expect("a spec has only text keys and finite numbers");
    // The stored text omits these while they have their defaults, which would make all of their fields differ.
    tree["spec"]["vip"]["mode"] = serde_json::json!(spec.vip.mode);
    tree["spec"]["failover"] = serde_json::json!(spec.failover);
    tree["spec"]["repair"] = serde_json::json!(spec.repair);
    tree["spec"]["metrics"] = serde_json::json!(spec.metrics);
    tree["spec"]["alerts"] = serde_json::json!(spec.alerts);
    tree["spec"]["balancer"]["replayHandshake"] = spec.balancer.replay_handshake.into();
    if spec.control_plane.mode == Mode::Managed {
        tree["spec"]["controlPlane"]["etcd"]["profile"] =
            serde_json::json!(spec.control_plane.etcd.profile);
        // A flag that `spec.nodes` implies is shown and rolled out like any other.
        tree["spec"]["controlPlane"]["apiServer"]["extraArgs"] =
            serde_json::json!(spec.api_server_args());
    }
    collect("", &tree, &mut found);
    // A pool need not have any field.
    for pool in spec.pool_names() {
        found.insert(format!("spec.nodes.pools.{pool}"), "defined".to_owned());
    }
    found
}

fn collect(path: &str, value: &Value, found: &mut BTreeMap<String, String>) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                let below = if path.is_empty() {
                    name.clone()
                } else {
                    format!("{path}.{name}")
                };
                collect(&below, value, found);
            }
        }
        Value::String(text) => {
            found.insert(path.to_owned(), text.clone());
        }
        other => {
            found.insert(path.to_owned(), other.to_string());
        }
    }
}
