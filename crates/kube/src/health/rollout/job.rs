//! Reports a Job of a manifest set that has failed. It never runs again by itself. Also reports a
//! Job, or the running Job of a CronJob, whose Pods are refused.

use khactl_errors::codes;
use khactl_model::manifests::ObjectRef;
use khactl_model::status::Problem;
use serde::Deserialize;
use serde_json::Value;

use super::refusal;
use crate::api::escape;
use crate::health::known_reason;
use crate::node::Condition;
use crate::{Api, ApiError};

const REASONS: [&str; 5] = [
    "BackoffLimitExceeded",
    "DeadlineExceeded",
    "FailedIndexes",
    "MaxFailedIndexesExceeded",
    "PodFailurePolicy",
];

#[derive(Default, Deserialize)]
#[serde(default)]
struct Job {
    spec: Value,
    status: Status,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Status {
    active: u32,
    conditions: Vec<Condition>,
}

/// The problem of the Job or the CronJob at `path`.
pub(super) async fn examine(
    api: &Api,
    path: &str,
    set: &str,
    object: &ObjectRef,
) -> Result<Option<Problem>, ApiError> {
    let job: Option<Job> = if object.kind == "CronJob" {
        let owner: Value = api.find(path).await?.unwrap_or_default();
        let newest = owner["status"]["active"]
            .as_array()
            .and_then(|it| it.last());
        let name = newest
            .and_then(|it| it["name"].as_str())
            .unwrap_or_default();
        let namespace = escape(object.effective_namespace());
        let jobs = format!("/apis/batch/v1/namespaces/{namespace}/jobs");
        api.find_named(&jobs, name).await?
    } else {
        api.find(path).await?
    };
    Ok(match job {
        Some(job) if job.is_idle() => refusal(api, set, object, &job.spec["template"]).await,
        Some(job) if object.kind == "Job" => job.failure(set, object),
        _ => None,
    })
}

impl Job {
    /// Whether it has no Pod, although it has neither ended nor been suspended.
    fn is_idle(&self) -> bool {
        self.status.active == 0 && self.status.conditions.iter().all(|it| it.status != "True")
    }

    fn failure(&self, set: &str, object: &ObjectRef) -> Option<Problem> {
        let mut conditions = self.status.conditions.iter();
        let failed = conditions.find(|found| found.r#type == "Failed" && found.status == "True")?;
        let reason = known_reason(&REASONS, &failed.reason).unwrap_or("unknown reason");
        let (namespace, name) = (object.effective_namespace(), &object.name);
        let subject = format!("Job {namespace}/{name}");
        let text = format!("in the manifest set {set}, {subject} has failed ({reason})");
        let advice = format!(
            "`kubectl -n {namespace} logs job/{name}` shows the log; to run the Job again, change \
             it in the manifest and apply that, or to accept the failure, run \
             `kubectl -n {namespace} delete job {name}`"
        );
        Some(
            Problem::new(codes::ROLLOUT_FAILING, text)
                .about(subject)
                .with_advice(advice),
        )
    }
}
