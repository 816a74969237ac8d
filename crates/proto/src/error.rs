//! The error type of khad, khanode and khactl: a code, the attempted action, the cause and a next step.

use std::fmt;

use khactl_errors::codes;
use khactl_model::state::Refused;
use khactl_model::status::Problem;
use serde::{Deserialize, Serialize};
use tonic::{Code, Status};

use crate::refusal::{refusal, status};
use crate::v1;

/// An error that is reported to the caller. Scripts read its JSON form.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{context}: {cause} ({code}); try: {advice}")]
pub struct Error {
    /// The gRPC status code, from which khactl derives its exit code.
    #[serde(skip, default = "default_kind")]
    pub kind: Code,
    /// `KHA…`
    pub code: String,
    /// The attempted action, such as "take a backup".
    #[serde(rename = "doing")]
    pub context: String,
    /// Why it failed, one problem per line.
    #[serde(rename = "wrong")]
    pub cause: String,
    /// The suggested next step.
    pub advice: String,
}

fn default_kind() -> Code {
    Code::FailedPrecondition
}

impl Error {
    /// Creates a `FailedPrecondition` error.
    pub fn new(
        code: &str,
        context: impl Into<String>,
        cause: impl fmt::Display,
        advice: impl Into<String>,
    ) -> Self {
        Self {
            kind: default_kind(),
            code: code.to_owned(),
            context: context.into(),
            cause: cause.to_string(),
            advice: advice.into(),
        }
    }

    /// Marks the error as a timeout.
    #[must_use]
    pub fn timed_out(mut self) -> Self {
        self.kind = Code::DeadlineExceeded;
        self
    }

    /// Replaces the context with that of the enclosing action.
    #[must_use]
    pub fn with_context(mut self, context: impl Into<String>) -> Self {
        self.context = context.into();
        self
    }

    /// Converts a failed call to another agent. A structured error from that agent is passed on unchanged.
    pub fn from_status(context: &str, status: &Status) -> Self {
        let error = match refusal(status) {
            Some(refusal) => Self::from_refusal(refusal),
            None => Self::new(
                codes::PEER_CALL_FAILED,
                context,
                status.message(),
                "check that the other host is up and reachable on port 9443",
            ),
        };
        Self {
            kind: status.code(),
            ..error
        }
    }

    /// Converts the state machine's rejection of a command.
    pub fn refused(context: &str, refused: Refused) -> Self {
        Self::new(refused.code, context, refused.wrong, refused.advice)
    }

    /// Converts the error to a problem that names no host.
    pub fn problem(&self, subject: &str) -> Problem {
        let text = format!("{}: {}", self.context, self.cause);
        Problem::new(&self.code, text)
            .about(subject)
            .with_advice(&self.advice)
    }

    /// The opposite of [`Self::from_refusal`].
    pub fn into_refusal(self) -> v1::Refusal {
        v1::Refusal {
            code: self.code,
            doing: self.context,
            wrong: self.cause,
            advice: self.advice,
        }
    }

    /// Converts the details of a status.
    pub fn from_refusal(refusal: v1::Refusal) -> Self {
        Self::new(&refusal.code, refusal.doing, refusal.wrong, refusal.advice)
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        status(error.kind, &error.into_refusal())
    }
}
