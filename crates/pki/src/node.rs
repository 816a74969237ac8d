//! The certificates of a node. They are not in [`crate::CertKind`], which lists what members may request.

use crate::{CaName, CertProfile};

/// The organization of a node agent's certificate.
pub const NODE_AGENTS: &str = "khactl:nodes";
/// Precedes the node's name in that certificate's common name.
pub const NODE_AGENT_PREFIX: &str = "khactl:node:";

/// A node agent's certificate. It is for clients only, so a node cannot pose as a member.
pub fn node_agent_profile(name: &str) -> CertProfile {
    client(
        CaName::Agents,
        format!("{NODE_AGENT_PREFIX}{name}"),
        NODE_AGENTS,
    )
}

/// A kubelet's client certificate.
pub fn kubelet_profile(name: &str) -> CertProfile {
    client(
        CaName::Kubernetes,
        format!("system:node:{name}"),
        "system:nodes",
    )
}

fn client(issuer: CaName, common_name: String, organization: &str) -> CertProfile {
    CertProfile {
        issuer,
        common_name,
        organization: Some(organization.to_owned()),
        sans: Vec::new(),
        server: false,
        client: true,
    }
}
