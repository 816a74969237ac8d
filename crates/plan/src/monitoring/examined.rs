//! What the leader has examined so far. A new leader's status lacks the problems that only its predecessor's memory held, so their
//! absence proves nothing until it has run the same checks.

use std::collections::BTreeSet;

use khactl_errors::codes;
use khactl_model::status::Problem;

use super::alerts::is_of_backup_host;

/// The problems that only a comparison of etcd's hashes shows.
pub const HASH_CODES: [&str; 2] = [codes::ETCD_OUTVOTED, codes::ETCD_NO_MAJORITY];

/// The time for every host to report, and for the leader to plan with those reports.
const REPORTS_MS: u64 = 5_000;
/// The time to list etcd's members, and to see that a follower makes no progress.
const MEMBERS_MS: u64 = 15_000;
/// The time for a second comparison to confirm that a member is damaged.
const DAMAGE_MS: u64 = 45_000;
/// The time for a restarted agent, such as the previous leader, to try each Service and the VIP twice.
const SERVICES_MS: u64 = 45_000;
/// The same for each OIDC issuer.
const ISSUERS_MS: u64 = 60_000;
/// The time for a loop to fail for long enough to be reported.
const TASKS_MS: u64 = 60_000;
/// The time for two probes of a backup target that hangs.
const PROBES_MS: u64 = 120_000;
/// The time for a drain to be refused for long enough to be reported.
const DRAIN_MS: u64 = 150_000;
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
        match problem.code.as_str() {
            codes::NO_LEADER | codes::AGENT_NOT_REPORTING => true,
            codes::OBJECT_NOT_APPLIED => !self.pending_sets.iter().any(is_about),
            codes::FIELD_CONFLICT => {
                !self.pending_sets.iter().any(is_about)
                    && (after(CONFLICT_MS) || !self.sets.iter().any(is_about))
            }
            codes::API_SERVICE_UNAVAILABLE | codes::WEBHOOK_WITHOUT_ENDPOINT => {
                self.loops.contains("survey")
            }
            codes::SERVING_CERTIFICATE_NOT_APPROVED => self.loops.contains("serving"),
            codes::KUBELET_NOT_VERIFIED => self.loops.contains("kubelets"),
            codes::SERVICE_ADDRESS_NOT_PUBLISHED => self.loops.contains("services"),
            codes::SERVICE_CLAIMS_VIP | codes::RESERVED_PORT_TAKEN => self.loops.contains("ports"),
            codes::TASK_FAILING | codes::OBJECT_UNREADABLE => after(TASKS_MS),
            codes::STATEFUL_VOLUME_STRANDED => self.loops.contains("stateful-sets"),
            codes::POD_AWAITS_VOLUME => self.loops.contains("volumes"),
            codes::NODE_UNDER_PRESSURE => self.loops.contains("pressure"),
            codes::ROLLOUT_FAILING => self.loops.contains("rollouts"),
            codes::JOIN_OBJECT_OUTDATED => self.loops.contains("imported"),
            codes::ADDON_NOT_STORED => self.loops.contains("builtin"),
            codes::REPLICATION_STUCK
            | codes::STORE_DAMAGED
            | codes::ETCD_MEMBER_UNKNOWN
            | codes::ETCD_MEMBER_FOREIGN => after(MEMBERS_MS),
            codes::SERVICE_UNREACHABLE | codes::VIP_UNREACHABLE => after(SERVICES_MS),
            codes::OIDC_ISSUER_UNREACHABLE => after(ISSUERS_MS),
            codes::DRAIN_BLOCKED | codes::DRAIN_POD_TERMINATING => after(DRAIN_MS),
            codes::NODE_FENCE_PODS_STUCK
            | codes::NODE_FENCE_COMMAND_FAILED
            | codes::NODE_FENCE_AT_LIMIT => after(PROBES_MS),
            codes::NODE_FENCE_ACTIVE => self.loops.contains("fences"),
            codes::REMOVED_UNFENCED => self.loops.contains("unfenced"),
            codes::HOST_NOT_REPAIRED => after(DAMAGE_MS),
            code if HASH_CODES.contains(&code) => !self.pending_hashes,
            code if is_of_backup_host(code) => match &self.pending_backups {
                Some(pending) => !pending
                    .iter()
                    .any(|(check, target)| *check == code && is_about(target)),
                None => after(PROBES_MS),
            },
            _ => after(REPORTS_MS),
        }
    }
}

#[cfg(test)]
mod tests {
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
            let problem = Problem {
                code: code.into(),
                host: String::new(),
                subject: subject.into(),
                text: String::new(),
                advice: String::new(),
            };
            assert_eq!(early.covers(&problem), covered, "{problem:?}");
            assert!(late.covers(&problem), "{problem:?}");
        }
    }
}
