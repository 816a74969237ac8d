//! The agent's name for the shared error type, and its conversions.

use khactl_errors::{chain, codes};
use khactl_model::status::Problem;

pub use khactl_proto::Error as AgentError;

/// Converts an error of `khactl_host`.
pub fn host_error(context: &str, error: &khactl_host::HostError) -> AgentError {
    AgentError::new(
        codes::HOST_ACTION_FAILED,
        context,
        chain(error),
        "fix the error above; the agent retries its own work, but you must run a failed command again",
    )
}

/// Converts an error to a problem in a host's status.
pub fn problem(host: &str, error: &AgentError) -> Problem {
    Problem {
        host: host.to_owned(),
        ..error.problem("")
    }
}
