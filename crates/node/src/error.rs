//! khanode's error type: a code, the attempted action, the cause and a next step.

use std::fmt::Display;

use khactl_errors::{chain, codes};
use khactl_model::facts::Problem;
use khactl_net::DialError;
use khactl_proto::v1::Refusal;
use tonic::{Code, Status};

pub(crate) type Result<T> = std::result::Result<T, NodeError>;

const CHECK_MEMBERS: &str = "check that the control-plane hosts are up and reachable on port 9443";

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{context}: {cause} ({code}); try: {advice}")]
pub struct NodeError {
    pub code: String,
    pub context: String,
    pub cause: String,
    pub advice: String,
}

impl NodeError {
    pub(crate) fn new(code: &str, context: &str, cause: impl Display, advice: &str) -> Self {
        Self {
            code: code.to_owned(),
            context: context.to_owned(),
            cause: cause.to_string(),
            advice: advice.to_owned(),
        }
    }

    pub(crate) fn failed(context: &str, cause: impl Display) -> Self {
        Self::new(
            codes::NODE_HOST_ACTION_FAILED,
            context,
            cause,
            "fix this error; see `journalctl -u khanode` on the node",
        )
    }

    pub(crate) fn problem(self, subject: &str) -> Problem {
        Problem {
            code: self.code,
            host: String::new(),
            subject: subject.to_owned(),
            text: format!("{}: {}", self.context, self.cause),
            advice: self.advice,
        }
    }
}

pub(crate) trait Context<T> {
    /// Names the action that failed.
    fn context(self, action: &str) -> Result<T>;
}

impl<T, E: std::error::Error> Context<T> for std::result::Result<T, E> {
    fn context(self, action: &str) -> Result<T> {
        self.map_err(|error| NodeError::failed(action, chain(&error)))
    }
}

impl From<Status> for NodeError {
    fn from(status: Status) -> Self {
        match khactl_net::refusal(&status) {
            Some(refusal) => Self::new(
                &refusal.code,
                &refusal.doing,
                &refusal.wrong,
                &refusal.advice,
            ),
            None => Self::new(
                codes::PEER_CALL_FAILED,
                "call a member",
                format!("{:?}: {}", status.code(), status.message()),
                CHECK_MEMBERS,
            ),
        }
    }
}

impl From<DialError> for NodeError {
    fn from(error: DialError) -> Self {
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
        Self::new(code, "reach a member", chain(&error), advice)
    }
}

impl From<NodeError> for Status {
    fn from(error: NodeError) -> Self {
        let refusal = Refusal {
            code: error.code,
            doing: error.context,
            wrong: error.cause,
            advice: error.advice,
        };
        khactl_net::status(Code::FailedPrecondition, &refusal)
    }
}
