//! Asks khanode whether a host that is no member yet could be a node too. That needs no bundle.

use std::net::IpAddr;
use std::time::Duration;

use khactl_agent_bundle::nodes::Found;
use khactl_agent_nodes::{self as nodes, local};
use khactl_agent_state::agent::Agent;
use khactl_agent_state::time;
use khactl_errors::codes;
use khactl_kube::builtin::network_policy;
use khactl_model::nodes::{Desired, NetworkConfig, NodeConfig};
use khactl_model::spec::{ControlPlaneNodes, PodNetwork, ValidSpec};
use khactl_proto::v1::{Finding, NodePreflightRequest, finding::Level};

/// The name of the finding that says that khanode did not answer.
pub(super) const UNANSWERED: &str = "node";
const TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn findings(agent: &Agent, spec: &ValidSpec, witness: bool) -> Vec<Finding> {
    let request = request(spec, agent.config.advertise_address);
    let Some(request) = request.filter(|_| !witness && agent.member().is_none()) else {
        return Vec::new();
    };
    let mut khanode = local::client(&agent.config);
    match Box::pin(khanode.preflight(time::within(TIMEOUT, request))).await {
        Ok(answer) => {
            let mut findings = answer.into_inner().findings;
            for found in &mut findings {
                found.check.insert_str(0, "node ");
            }
            findings.extend(policy_image(spec).await);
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

/// Only a warning, because the nodes may reach a registry although their bundle has images.
async fn policy_image(spec: &ValidSpec) -> Option<Finding> {
    let found = Found::of(spec).await;
    let unbundled = |images: &Vec<&str>| network_policy::unbundled_image(spec, images);
    found.images().iter().find_map(unbundled).map(|image| {
        let text = format!(
            "the node bundle has images of add-ons, but not {image}, which enforces NetworkPolicies"
        );
        let advice = "unless the nodes can pull it, create the node bundle with every image of \
            `khactl bundle images`; to do without NetworkPolicies, pass --no-network-policy to \
            `khactl init`, or set spec.addons.networkPolicy.enabled to false";
        Finding {
            level: Level::Warning.into(),
            ..super::blocking("node bundle", codes::POLICY_IMAGE_NOT_BUNDLED, text, advice)
        }
    })
}

/// Whether a member gets a kubelet or the built-in network from khanode.
pub fn serves_members(spec: &ValidSpec) -> bool {
    request(spec, None).is_some()
}

/// The settings that the checks depend on; `None` if a member gets neither a kubelet nor the built-in network.
fn request(spec: &ValidSpec, address: Option<IpAddr>) -> Option<NodePreflightRequest> {
    let section = spec.nodes.as_ref()?;
    let kubelet = spec.addons.kubelet.as_ref();
    let desired = Desired {
        address,
        pod_cidrs: spec.effective_pod_cidr().ranges().collect(),
        config: (section.control_plane != ControlPlaneNodes::None).then(|| NodeConfig {
            kubelet: kubelet
                .map(|kubelet| kubelet.config.clone())
                .unwrap_or_default(),
            ..NodeConfig::default()
        }),
        network: (section.network == PodNetwork::Builtin).then(|| NetworkConfig {
            vxlan_port: section.vxlan_port,
            network_policy: spec.addons.has_network_policy(),
            ..NetworkConfig::default()
        }),
        ..Desired::default()
    };
    (desired.config.is_some() || desired.network.is_some()).then(|| NodePreflightRequest {
        desired_json: nodes::json(&desired),
    })
}
