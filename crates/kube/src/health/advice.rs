//! Advisories about workloads: nothing has failed yet.

use khactl_errors::codes;
use khactl_model::spec::{ClusterSpec, ControlPlaneNodes, Mode, PodNetwork};
use khactl_model::state::{Host, Role};
use khactl_model::status::Problem;

use crate::node::Node;

/// Whether the API servers call a Service's Pods directly instead of its cluster IP.
pub fn routes_to_endpoints(spec: &ClusterSpec) -> bool {
    let arguments = spec.api_server_args();
    let flag = arguments.get(ClusterSpec::AGGREGATOR_ROUTING);
    flag.is_some_and(|value| matches!(value.as_str(), "1" | "t" | "T" | "true" | "True" | "TRUE"))
}

/// Advisories for control-plane hosts that are not Ready Nodes, once the cluster has Nodes.
pub fn hosts_without_node<'a>(
    spec: &ClusterSpec,
    hosts: impl Iterator<Item = &'a Host>,
    nodes: &[Node],
) -> Vec<Problem> {
    // The node agents of such hosts have problems of their own.
    let managed = spec.nodes.as_ref().is_some_and(|own| {
        own.control_plane != ControlPlaneNodes::None || own.network == PodNetwork::Builtin
    });
    if managed || nodes.is_empty() || routes_to_endpoints(spec) {
        return Vec::new();
    }
    let is_node = |host: &Host| {
        let address = host.address.to_string();
        let mut ready = nodes.iter().filter(|node| node.is_ready());
        ready.any(|node| {
            node.claims()
                .any(|claim| claim == host.name || claim == address)
        })
    };
    hosts
        .filter(|host| host.role == Role::ControlPlane && host.removal.is_none() && !is_node(host))
        .map(|host| {
            let text = "it is not a Ready node, so its API server may not reach webhooks and \
                aggregated APIs in Pods";
            Problem::new(codes::HOST_NOT_A_NODE, text).on(&host.name)
        })
        .collect()
}

/// The step that turns on an add-on.
pub(crate) fn how_to_add(addon: &str) -> String {
    format!("set `{addon}: {{}}` under spec.addons with `khactl config edit`")
}

/// Without `security.nodeRestriction`, the list of admission plug-ins in `extraArgs` replaces
/// khactl's.
pub fn node_restriction_dropped(spec: &ClusterSpec) -> Option<Problem> {
    let arguments = &spec.control_plane.api_server.extra_args;
    let plugins = arguments.get("enable-admission-plugins")?;
    let kept = plugins
        .split(',')
        .any(|plugin| plugin.trim() == "NodeRestriction");
    (!kept && spec.security.node_restriction.is_none()).then(|| {
        let text = "enable-admission-plugins in apiServer.extraArgs drops NodeRestriction, so any \
            kubelet can modify other Nodes and their Pods";
        Problem::new(codes::NODE_RESTRICTION_DROPPED, text)
    })
}

/// The advisory for a spec without an `addons` section.
pub fn no_addons(spec: &ClusterSpec) -> Option<Problem> {
    (spec.control_plane.mode == Mode::Managed && spec.addons.is_unset()).then(|| {
        let text = "the spec has no addons, so khactl installs neither CoreDNS nor kube-proxy";
        Problem::new(codes::NO_ADDONS, text)
    })
}
