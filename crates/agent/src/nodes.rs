//! What the node service and the loops for nodes share.

pub(crate) mod fence_command;
pub(crate) mod hub;
pub(crate) mod local;

use khactl_errors::codes;

use crate::error::AgentError;

pub(crate) fn disabled(context: &str) -> AgentError {
    AgentError::new(
        codes::NODE_SERVICE_DISABLED,
        context,
        "the cluster's spec has no `nodes` section",
        "add spec.nodes with `khactl config apply` (docs/getting-started/nodes.md), or use `--role worker` for a node that joins with kubeadm",
    )
}

pub(crate) fn unavailable(context: &str, cause: &str) -> AgentError {
    let advice = "check `khactl status` on a member, then try again";
    AgentError {
        kind: tonic::Code::Unavailable,
        ..AgentError::new(codes::NODE_SERVICE_UNAVAILABLE, context, cause, advice)
    }
}

pub(crate) fn json(value: &impl serde::Serialize) -> prost::bytes::Bytes {
    serde_json::to_vec(value)
        .expect("it has only text keys")
        .into()
}
