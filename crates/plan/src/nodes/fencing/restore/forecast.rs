//! Names the Pods that a restore or a recovery will delete, before the operator confirms it.

use std::collections::BTreeMap;

use super::{REPORT_WAIT_MS, RestoredPod, StoredPods};

/// A kubelet's default limit of Pods, so that a node's list is whole.
const NAMES_MAX: usize = 110;

/// What is known of a node that khactl runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Prospect {
    /// Its host answers, so it will probably report.
    Answers,
    Silent,
    /// The cluster will not have it.
    Removed,
}

/// One warning for each node that loses its stateful Pods, and one for the Pods that depend on a report.
pub fn warnings(stored: &StoredPods, nodes: &BTreeMap<String, Prospect>) -> Vec<String> {
    let (mut deleted, mut awaited) = (BTreeMap::<String, Vec<&str>>::new(), Vec::new());
    let is_worker = |name: &String| stored.unmarked.contains(name) && !nodes.contains_key(name);
    for (name, pod) in &stored.pods {
        let cause = match pod {
            RestoredPod::Encrypted if stored.unmarked.iter().any(is_worker) => continue,
            RestoredPod::Encrypted => "khactl cannot read encrypted Pods".to_owned(),
            RestoredPod::Readable { node, .. } if node.is_empty() || is_worker(node) => continue,
            RestoredPod::Readable { node, .. } => match nodes.get(node) {
                Some(Prospect::Answers) => {
                    awaited.push(name.as_str());
                    continue;
                }
                Some(Prospect::Silent) => {
                    format!("{node} does not answer (to keep its Pods, bring it back first)")
                }
                Some(Prospect::Removed) | None => format!("{node} will not be in the cluster"),
            },
        };
        deleted.entry(cause).or_default().push(name);
    }
    let deleted = deleted.iter().map(|(cause, pods)| {
        format!(
            "{cause}, so these StatefulSet Pods will be deleted with their ephemeral volumes, and created anew: {}",
            list(pods)
        )
    });
    let awaited = (!awaited.is_empty()).then(|| {
        format!(
            "these StatefulSet Pods keep their ephemeral volumes only if their nodes still have them, and khanode reports that within {} s \
             (one that is not running also needs a khanode newer than 0.4.0, and no newer stateful Pod on its node): {}",
            REPORT_WAIT_MS / 1000,
            list(&awaited)
        )
    });
    deleted.chain(awaited).collect()
}

fn list(pods: &[&str]) -> String {
    match pods.split_at(pods.len().min(NAMES_MAX)) {
        (named, []) => named.join(", "),
        (named, others) => format!("{} and {} more", named.join(", "), others.len()),
    }
}
