//! Nodes whose kubelets evict or refuse Pods for lack of a resource.

use khactl_errors::codes;
use khactl_model::status::Problem;

use crate::node::Node;

const RESOURCES: [(&str, &str); 3] = [
    ("DiskPressure", "disk space"),
    ("MemoryPressure", "memory"),
    ("PIDPressure", "process IDs"),
];

/// A problem for each resource that a Node is out of.
pub fn exhausted_nodes(nodes: &[Node]) -> Vec<Problem> {
    let mut problems = Vec::new();
    for node in nodes {
        let name = node.name();
        for (condition, resource) in RESOURCES {
            if node.has_condition(condition) {
                let text = format!(
                    "{name} is out of {resource} ({condition}), so its kubelet evicts Pods and may \
                     refuse new ones"
                );
                problems.push(
                    Problem::new(codes::NODE_UNDER_PRESSURE, text)
                        .on(name)
                        .about(condition)
                        .fact("RESOURCE", resource),
                );
            }
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_true_condition_is_a_problem() {
        let conditions = json!([{"type": "DiskPressure", "status": "True"}, {"type": "MemoryPressure", "status": "Unknown"}]);
        let node = json!({"metadata": {"name": "n1"}, "status": {"conditions": conditions}});
        let found = exhausted_nodes(&[serde_json::from_value(node).unwrap()]);
        assert_eq!(found.len(), 1);
        assert!(found[0].text.starts_with("n1 is out of disk space"));
    }
}
