//! Reports a Job of a manifest set that has failed. It never runs again by itself.

use khactl_errors::codes;
use khactl_model::manifests::ObjectRef;
use khactl_model::status::Problem;
use serde::Deserialize;

use crate::health::{known_reason, problem};
use crate::node::Condition;

const REASONS: [&str; 5] = [
    "BackoffLimitExceeded",
    "DeadlineExceeded",
    "FailedIndexes",
    "MaxFailedIndexesExceeded",
    "PodFailurePolicy",
];

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Job {
    status: Status,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Status {
    conditions: Vec<Condition>,
}

impl Job {
    pub(super) fn failure(&self, set: &str, object: &ObjectRef) -> Option<Problem> {
        let mut conditions = self.status.conditions.iter();
        let failed = conditions.find(|found| found.r#type == "Failed" && found.status == "True")?;
        let reason = known_reason(&REASONS, &failed.reason).unwrap_or("unknown reason");
        let (namespace, name) = (object.effective_namespace(), &object.name);
        let subject = format!("Job {namespace}/{name}");
        let text = format!("in the manifest set {set}, {subject} has failed ({reason})");
        let advice = format!(
            "`kubectl -n {namespace} logs job/{name}` shows the log; to run the Job again, change it in the manifest and apply that, \
             or to accept the failure, run `kubectl -n {namespace} delete job {name}`"
        );
        Some(Problem {
            subject,
            ..problem(codes::ROLLOUT_FAILING, "", text, advice)
        })
    }
}
