//! Names the Pods that a restore or a recovery will delete or cannot protect, before the operator
//! confirms it.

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

/// One warning for each node that loses its stateful Pods, one for the Pods that depend on a report,
/// and one for those that are [`unprotected`].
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
            "these StatefulSet Pods keep their ephemeral volumes only if their nodes still have \
             them, and khanode reports that within {} s (one that is not running also needs no \
             newer stateful Pod on its node): {}",
            REPORT_WAIT_MS / 1000,
            list(&awaited)
        )
    });
    let is_protected = |name: &str| match stored.pods.get(name) {
        Some(RestoredPod::Readable { node, .. }) => !is_worker(node),
        Some(RestoredPod::Encrypted) | None => false,
    };
    let unprotected = unprotected(stored, is_protected);
    deleted.chain(awaited).chain(unprotected).collect()
}

/// The warning for the Pods that could write to one volume together with their successors.
pub fn unprotected(stored: &StoredPods, is_protected: impl Fn(&str) -> bool) -> Option<String> {
    let names = stored.movable.iter().map(String::as_str);
    let pods: Vec<_> = names.filter(|name| !is_protected(name)).collect();
    (!pods.is_empty()).then(|| {
        format!(
            "khactl cannot keep these Pods from running twice, and their volumes can move between \
             nodes. If one has been replaced since this data was written, stop its successor first: {}",
            list(&pods)
        )
    })
}

fn list(pods: &[&str]) -> String {
    match pods.split_at(pods.len().min(NAMES_MAX)) {
        (named, []) => named.join(", "),
        (named, others) => format!("{} and {} more", named.join(", "), others.len()),
    }
}
