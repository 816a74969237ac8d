//! Asks khanode whether a host that is no member yet could be a node too. That needs no bundle.

use khactl_model::nodes::{Desired, NetworkConfig, NodeConfig};
use khactl_model::spec::{ControlPlaneNodes, PodNetwork, ValidSpec};
use khactl_proto::v1::{Finding, NodePreflightRequest, finding::Level};
use std::time::Duration;

use crate::nodes::{self, local};
use crate::state::agent::Agent;
use crate::time;

/// The name of the finding that says that khanode did not answer.
pub(super) const UNANSWERED: &str = "node";
const TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn findings(agent: &Agent, spec: &ValidSpec, witness: bool) -> Vec<Finding> {
    let Some(request) = request(spec).filter(|_| !witness && agent.member().is_none()) else {
        return Vec::new();
    };
    let mut khanode = local::client(&agent.config);
    match Box::pin(khanode.preflight(time::within(TIMEOUT, request))).await {
        Ok(answer) => {
            let mut findings = answer.into_inner().findings;
            for found in &mut findings {
                found.check.insert_str(0, "node ");
            }
            findings
        }
        Err(status) => {
            let error = local::error("check this host", &status);
            // khanode may still be starting.
            vec![Finding {
                level: Level::Warning.into(),
                ..super::blocking(UNANSWERED, &error.code, error.cause, &error.advice)
            }]
        }
    }
}

/// Whether a member gets a kubelet or the built-in network from khanode.
pub(crate) fn serves_members(spec: &ValidSpec) -> bool {
    request(spec).is_some()
}

/// The settings that the checks depend on; `None` if a member gets neither a kubelet nor the built-in network.
fn request(spec: &ValidSpec) -> Option<NodePreflightRequest> {
    let section = spec.nodes.as_ref()?;
    let kubelet = spec.addons.kubelet.as_ref();
    let desired = Desired {
        pod_cidrs: spec.effective_pod_cidr().ranges().collect(),
        config: (section.control_plane != ControlPlaneNodes::None).then(|| NodeConfig {
            kubelet: kubelet
                .map(|kubelet| kubelet.config.clone())
                .unwrap_or_default(),
            ..NodeConfig::default()
        }),
        network: (section.network == PodNetwork::Builtin).then(|| NetworkConfig {
            vxlan_port: section.vxlan_port,
            ..NetworkConfig::default()
        }),
        ..Desired::default()
    };
    (desired.config.is_some() || desired.network.is_some()).then(|| NodePreflightRequest {
        desired_json: nodes::json(&desired),
    })
}
