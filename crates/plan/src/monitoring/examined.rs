//! What the leader has examined so far. A new leader's status lacks the problems that only its predecessor's memory held, so their
//! absence proves nothing until it has run the same checks.

use std::collections::BTreeSet;

use khactl_errors::problem::{Known, PROBES_MS, REPORTS_MS};
use khactl_model::status::Problem;

/// The time for which the previous leader would have reported a field conflict that does not recur.
const CONFLICT_MS: u64 = 300_000;

/// How far the leader's checks are.
#[derive(Debug, Default)]
pub struct Examined {
    /// The time since the leader or the backup host changed.
    pub leading_ms: u64,
    /// The workload loops that have a result.
    pub loops: BTreeSet<&'static str>,
    /// All manifest sets.
    pub sets: BTreeSet<String>,
    /// The sets with an object that is still to be applied or pruned.
    pub pending_sets: BTreeSet<String>,
    /// The backup checks without a result, as code and target; `None` if they do not run on this host.
    pub pending_backups: Option<Vec<(&'static str, String)>>,
    /// etcd has several voters, and not all of their hashes are known.
    pub pending_hashes: bool,
}

impl Examined {
    /// Whether the leader's status would show this problem if it still existed.
    pub fn covers(&self, problem: &Problem) -> bool {
        let is_about = |name: &String| problem.subject.is_empty() || problem.subject == *name;
        let after = |needed_ms: u64| self.leading_ms >= needed_ms;
        match problem.declared().known {
            Known::After(needed_ms) => after(needed_ms),
            Known::Loop(name) => self.loops.contains(name),
            Known::SetApplied => !self.pending_sets.iter().any(is_about),
            Known::SetSettled => {
                !self.pending_sets.iter().any(is_about)
                    && (after(CONFLICT_MS) || !self.sets.iter().any(is_about))
            }
            Known::Hashes => !self.pending_hashes,
            Known::Backups => match &self.pending_backups {
                Some(pending) => !pending
                    .iter()
                    .any(|(check, target)| *check == problem.code && is_about(target)),
                None => after(PROBES_MS),
            },
            // The coverage of the nodes decides the rest.
            Known::Paths | Known::NodeObjects => after(REPORTS_MS),
        }
    }
}

#[cfg(test)]
mod tests {
    use khactl_errors::codes;

    use super::*;

    #[test]
    fn a_problem_is_covered_as_soon_as_its_own_check_has_run() {
        let early = Examined {
            leading_ms: REPORTS_MS,
            loops: ["survey"].into(),
            sets: ["app".to_owned(), "dns".to_owned()].into(),
            pending_sets: ["app".to_owned()].into(),
            pending_backups: Some(vec![(codes::TARGET_FAILING, "s3".to_owned())]),
            pending_hashes: true,
        };
        let late = Examined {
            leading_ms: CONFLICT_MS,
            loops: ["survey", "rollouts"].into(),
            sets: early.sets.clone(),
            ..Examined::default()
        };
        for (code, subject, covered) in [
            (codes::OBJECT_NOT_APPLIED, "app", false),
            (codes::OBJECT_NOT_APPLIED, "", false),
            (codes::OBJECT_NOT_APPLIED, "dns", true),
            (codes::FIELD_CONFLICT, "dns", false),
            (codes::FIELD_CONFLICT, "deleted", true),
            (codes::WEBHOOK_WITHOUT_ENDPOINT, "policy", true),
            (codes::ROLLOUT_FAILING, "coredns", false),
            (codes::TARGET_FAILING, "s3", false),
            (codes::TARGET_FAILING, "nfs", true),
            (codes::PRUNING_FAILED, "s3", true),
            (codes::ETCD_OUTVOTED, "", false),
            (codes::REPLICATION_STUCK, "", false),
            (codes::CRASH_LOOP, "etcd", true),
        ] {
            let problem = Problem::new(code, "").about(subject);
            assert_eq!(early.covers(&problem), covered, "{problem:?}");
            assert!(late.covers(&problem), "{problem:?}");
        }
    }
}
