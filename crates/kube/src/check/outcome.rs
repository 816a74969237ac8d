//! The result of one check.

use serde::Serialize;

/// Why a check failed, and what to do.
#[derive(Debug, Serialize)]
pub struct Fault {
    pub code: &'static str,
    pub detail: String,
    pub advice: String,
}

impl Fault {
    pub fn new(code: &'static str, detail: impl Into<String>, advice: &str) -> Self {
        Self {
            code,
            detail: detail.into(),
            advice: advice.to_owned(),
        }
    }
}

#[derive(Debug, Serialize)]
#[serde(tag = "result", rename_all = "lowercase")]
pub enum Outcome {
    Passed { detail: String },
    Skipped { detail: String },
    Failed(Fault),
}

impl From<Fault> for Outcome {
    fn from(fault: Fault) -> Self {
        Self::Failed(fault)
    }
}

impl Outcome {
    pub fn skipped(reason: impl Into<String>) -> Self {
        Self::Skipped {
            detail: reason.into(),
        }
    }

    /// Passes with `detail` if there were trials and all succeeded. A failure has every fault's
    /// cause, and the first one's code.
    pub fn of(trials: impl IntoIterator<Item = Result<(), Fault>>, detail: String) -> Self {
        let mut trials = trials.into_iter().peekable();
        if trials.peek().is_none() {
            return Self::skipped("there is nothing to try");
        }
        let merged = trials.filter_map(Result::err).reduce(|first, next| Fault {
            detail: format!("{}; {}", first.detail, next.detail),
            ..first
        });
        merged.map_or(Self::Passed { detail }, Self::Failed)
    }
}
