//! Converts a rejected or failed gRPC call into a `Failure`.

use khactl_errors::codes;
use tonic::{Code, Status};

use crate::connection::Agent;
use crate::failure::Failure;

/// `context` is used if the error has none from the agent.
pub(crate) fn failure(agent: &Agent, context: &str, status: &Status) -> Failure {
    if let Some(refusal) = khactl_proto::refusal(status) {
        // Of the agent's status codes, only a timeout changes the exit code.
        let failure = Failure::from_refusal(refusal);
        return match status.code() {
            Code::DeadlineExceeded => failure.timed_out(),
            _ => failure,
        };
    }
    match status.code() {
        Code::Unavailable | Code::Cancelled | Code::Unknown => Failure::new(
            codes::AGENT_DISCONNECTED,
            context,
            format!("the connection to the agent at {agent} was closed"),
            "check that khad is running (systemctl status khad), then rerun the command",
        ),
        Code::Unimplemented => Failure::new(
            codes::CLIENT_VERSION_MISMATCH,
            context,
            format!("the agent at {agent} does not support this command"),
            "install the same version of khactl and khad",
        ),
        code => Failure::new(
            codes::UNSPECIFIED_AGENT_ERROR,
            context,
            format!(
                "the agent at {agent} returned {code:?}: {}",
                status.message()
            ),
            "check the agent's log (journalctl -u khad)",
        ),
    }
}

/// The JSON in an agent's answer.
pub(crate) fn parse<T: serde::de::DeserializeOwned>(
    context: &str,
    json: &str,
) -> Result<T, Failure> {
    serde_json::from_str(json).map_err(|error| {
        Failure::new(
            codes::UNSPECIFIED_AGENT_ERROR,
            context,
            format!("the agent's answer cannot be read: {error}"),
            "install the same version of khactl and khad",
        )
    })
}
