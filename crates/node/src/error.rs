//! khanode's name for the shared error type, and its conversions.

use std::fmt::Display;

use khactl_errors::{chain, codes};
use khactl_net::DialError;
use tonic::Status;

pub(crate) use khactl_proto::Error as NodeError;

pub(crate) type Result<T> = std::result::Result<T, NodeError>;

const CHECK_MEMBERS: &str = "check that the control-plane hosts are up and reachable on port 9443";

/// An action on this host failed.
pub(crate) fn failed(context: &str, cause: impl Display) -> NodeError {
    NodeError::new(
        codes::NODE_HOST_ACTION_FAILED,
        context,
        cause,
        "fix this error; see `journalctl -u khanode` on the node",
    )
}

pub(crate) trait Context<T> {
    /// Names the action that failed.
    fn context(self, action: &str) -> Result<T>;
}

impl<T, E: std::error::Error> Context<T> for std::result::Result<T, E> {
    fn context(self, action: &str) -> Result<T> {
        self.map_err(|error| failed(action, chain(&error)))
    }
}

pub(crate) fn call_failed(status: &Status) -> NodeError {
    match khactl_proto::refusal(status) {
        Some(refusal) => NodeError::from_refusal(refusal),
        None => NodeError::new(
            codes::PEER_CALL_FAILED,
            "call a member",
            format!("{:?}: {}", status.code(), status.message()),
            CHECK_MEMBERS,
        ),
    }
}

pub(crate) fn dial_failed(error: &DialError) -> NodeError {
    let (code, advice) = match error {
        DialError::Endpoint { .. } | DialError::Resolve { .. } => (
            codes::MEMBER_ADDRESS_INVALID,
            "use the address of a control-plane host",
        ),
        DialError::WrongPin { .. } => (
            codes::CA_PIN_MISMATCH,
            "create a new token on the intended cluster",
        ),
        DialError::Dates { .. } | DialError::Handshake { .. } => (
            codes::MEMBER_HANDSHAKE_FAILED,
            "compare the clocks, then run `khactl join` with a new token",
        ),
        _ => (codes::MEMBER_UNREACHABLE, CHECK_MEMBERS),
    };
    NodeError::new(code, "reach a member", chain(error), advice)
}
