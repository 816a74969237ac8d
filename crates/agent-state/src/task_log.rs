//! Where khad's loops record their results, so that one which keeps failing becomes a problem in this host's report.

use khactl_kube::ApiError;
use khactl_model::status::Problem;
use khactl_plan::monitoring::tasks::{Cause, TaskResults};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::error::AgentError;
use crate::time;

/// A task's name completes "khad keeps failing to". Only one loop may use a name, because a success ends its failure.
#[derive(Debug, Default)]
pub struct TaskLog(Mutex<TaskResults>);

impl TaskLog {
    /// Records the outcome of a task's calls to the Kubernetes API, and returns its value.
    pub fn note<T>(&self, task: &str, outcome: Result<T, ApiError>) -> Option<T> {
        let cause = outcome.as_ref().err().map(|error| Cause {
            summary: error.summary(),
            message: error.code().map(|_| error.to_string()),
            is_of_api: true,
        });
        self.results().record(task, cause, time::boot_ms());
        outcome.ok()
    }

    /// Records the outcome of a task that does not depend on the Kubernetes API. `None` is a success.
    pub fn note_own(&self, task: &str, error: Option<&AgentError>) {
        let cause = error.map(|error| Cause {
            summary: error.cause.clone(),
            message: None,
            is_of_api: false,
        });
        self.results().record(task, cause, time::boot_ms());
    }

    pub fn problems(&self, host: &str) -> Vec<Problem> {
        self.results().problems(host, time::boot_ms())
    }

    pub fn results(&self) -> MutexGuard<'_, TaskResults> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
