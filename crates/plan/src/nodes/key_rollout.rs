//! Gives new Kubernetes CAs, and requests to renew, to a few nodes at a time.
//!
//! Both restart the kubelet, which can report its Pods as not ready until it has probed them again. If all kubelets restarted together,
//! Services would lose all their endpoints. A rotation waits for a node that is behind.

use std::collections::BTreeMap;

use khactl_model::nodes::NodeFacts;
use khactl_model::state::{ClusterState, Key};
use serde::Serialize;

/// The time for a kubelet to start, and for a readiness probe with the default period.
const INTERVAL_MS: u64 = 15_000;
const BATCHES_MAX: usize = 10;

/// The part of a node's trust that restarts its kubelet, and the revision that the node reports for it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct KubeletKeys {
    pub(super) ca_pem: String,
    pub(super) renew_before_ms: i64,
    pub(super) revision: u64,
}

impl KubeletKeys {
    pub fn of(state: &ClusterState) -> Self {
        Self {
            ca_pem: state.trusted_pem(Key::Kubernetes).unwrap_or_default(),
            renew_before_ms: state.keys.renew_before_ms,
            revision: state.keys.revision,
        }
    }

    /// Whether `next` would restart a kubelet that can also go on with these keys.
    fn can_postpone(&self, next: &Self) -> bool {
        (self.ca_pem != next.ca_pem || self.renew_before_ms != next.renew_before_ms)
            && self.trusts_signer_of(next)
            && next.trusts_signer_of(self)
    }

    fn trusts_signer_of(&self, other: &Self) -> bool {
        let first = other.ca_pem.split_once("-----END");
        first.is_some_and(|(signer, _)| self.ca_pem.contains(signer))
    }
}

/// One leader's progress. A new leader gives the current keys to all remaining nodes.
#[derive(Debug, Default)]
pub struct KeyRollout {
    current: KubeletKeys,
    waiting: BTreeMap<String, KubeletKeys>,
    next_batch_ms: u64,
}

impl KeyRollout {
    pub fn advance(
        &mut self,
        keys: KubeletKeys,
        kubelets: &[&str],
        facts: &NodeFacts,
        now_ms: u64,
    ) {
        if self.current.can_postpone(&keys) {
            for name in kubelets {
                let entry = self.waiting.entry((*name).to_owned());
                entry.or_insert_with(|| self.current.clone());
            }
        }
        // A node that has joined again got the current keys with its admission.
        self.waiting.retain(|name, earlier| {
            let report = facts.report(name, now_ms);
            earlier.can_postpone(&keys) && report.is_none_or(|it| it.keys_revision != keys.revision)
        });
        self.current = keys;
        if !self.waiting.is_empty() && now_ms >= self.next_batch_ms {
            for _ in 0..kubelets.len().div_ceil(BATCHES_MAX) {
                self.waiting.pop_first();
            }
            self.next_batch_ms = now_ms + INTERVAL_MS;
        }
    }

    /// The keys that a node keeps until its turn.
    pub fn earlier_keys(&self, name: &str) -> Option<KubeletKeys> {
        self.waiting.get(name).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each step is a time in seconds and the trusted CAs, one letter each. Returns how many nodes wait after each step.
    fn waiting(nodes: usize, steps: &[(u64, &str)]) -> Vec<usize> {
        let names: Vec<String> = (0..nodes).map(|number| format!("n{number}")).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let mut rollout = KeyRollout::default();
        let step = |&(second, cas): &(u64, &str)| {
            let keys = KubeletKeys {
                ca_pem: cas
                    .split_inclusive(|_| true)
                    .flat_map(|ca| [ca, "-----END"])
                    .collect(),
                renew_before_ms: 0,
                revision: second,
            };
            rollout.advance(keys, &names, &NodeFacts::default(), second * 1_000);
            names
                .iter()
                .filter_map(|name| rollout.earlier_keys(name))
                .count()
        };
        steps.iter().map(step).collect()
    }

    #[test]
    fn each_phase_of_a_rotation_reaches_a_tenth_of_the_nodes_at_a_time() {
        for (old, new) in [("a", "ab"), ("ab", "ba"), ("ba", "b")] {
            let steps = [(0, old), (1, new), (15, new), (16, new), (31, new)];
            assert_eq!(waiting(1, &steps), [0; 5]);
            assert_eq!(waiting(3, &steps), [0, 2, 2, 1, 0]);
            assert_eq!(waiting(100, &steps), [0, 90, 90, 80, 70]);
        }
    }

    #[test]
    fn no_node_keeps_keys_that_have_stopped_working() {
        assert_eq!(waiting(3, &[(0, "a"), (1, "b")]), [0, 0]);
        assert_eq!(waiting(3, &[(0, "a"), (1, "ab"), (2, "b")]), [0, 2, 0]);
        assert_eq!(waiting(3, &[(0, "a"), (1, "ba")]), [0, 0]);
    }

    #[test]
    fn an_abort_restarts_only_the_kubelets_that_had_the_new_ca() {
        assert_eq!(
            waiting(3, &[(0, "a"), (1, "ab"), (2, "a"), (16, "a")]),
            [0, 2, 1, 0]
        );
    }
}
