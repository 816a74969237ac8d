//! The problems of Services at the VIP that `status` reports.

use std::net::IpAddr;

use khactl_errors::codes;
use khactl_model::AGENT_PORT;
use khactl_model::spec::ClusterSpec;
use khactl_model::status::Problem;

use super::objects::{PROXY_MODE, is_among};
use super::{Forward, Node, Pod, Service, TCP, vips};

/// The first minor version that has `ipMode` without a feature gate.
const PROXY_MODE_MINOR: u16 = 30;
/// Anyone who can create Services can cause these problems.
pub(super) const CLAIMS_MAX: usize = 10;

/// Whether the API servers keep `ipMode` and kube-proxy obeys it. A node's kube-proxy is assumed to have the version of its kubelet.
pub fn supports_proxy_mode(spec: &ClusterSpec, nodes: &[&Node]) -> bool {
    let minor = |node: &Node| {
        let version = &node.status.node_info.kubelet_version;
        version.split('.').nth(1)?.parse::<u16>().ok()
    };
    let version = spec.control_plane.kubernetes_version;
    let mut kubelets = nodes.iter().filter_map(|node| minor(node));
    version.is_some_and(|version| version.minor >= PROXY_MODE_MINOR)
        && kubelets.all(|minor| minor >= PROXY_MODE_MINOR)
}

/// Why a Service that is served has no address in its status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unpublished {
    NoProxyMode,
    /// With the HTTP status.
    Rejected(u16),
}

impl Unpublished {
    pub fn problem(self, service: &Service) -> Problem {
        let (cause, advice) = match self {
            Self::NoProxyMode => (
                "without `ipMode: Proxy`, kube-proxy would take the VIP over".to_owned(),
                "upgrade the control plane and the nodes to Kubernetes 1.30 or later, and leave the feature gate LoadBalancerIPMode on",
            ),
            Self::Rejected(status) => (
                format!("the API rejects the change with HTTP status {status}"),
                "check the admission webhooks and policies for services/status",
            ),
        };
        let name = service.key();
        let text = format!("the address in the status of the Service {name} is not set: {cause}");
        Problem::new(codes::SERVICE_ADDRESS_NOT_PUBLISHED, text)
            .about(name)
            .with_advice(advice)
    }
}

/// The Services that make kube-proxy take over a port at the VIP: problems if khactl uses that port, and otherwise advisories.
pub fn claims_on_vip<'a>(
    spec: &ClusterSpec,
    services: impl IntoIterator<Item = &'a Service>,
) -> (Vec<Problem>, Vec<Problem>) {
    let vips = vips(spec);
    let (mut problems, mut advisories) = (Vec::new(), Vec::new());
    for service in services {
        let (mut external, mut published) =
            (service.spec.external_ips.iter(), service.ingress().iter());
        let field = if external.any(|address| is_among(address, &vips)) {
            "spec.externalIPs"
        } else if published.any(|entry| is_among(&entry.ip, &vips) && entry.ip_mode != PROXY_MODE) {
            "status.loadBalancer.ingress"
        } else {
            continue;
        };
        let is_used = |port: u16| {
            [spec.balancer.port, AGENT_PORT].contains(&port)
                || spec.vip.service_ports.contains(&port)
        };
        let mut ports = service.spec.ports.iter();
        let used = ports.find(|port| port.protocol == TCP && is_used(port.port));
        let (list, taken) = match used {
            Some(port) => (
                &mut problems,
                format!("port {}, which khactl serves", port.port),
            ),
            None => (
                &mut advisories,
                "its ports, or the whole address in IPVS mode".to_owned(),
            ),
        };
        let name = service.key();
        if list.len() < CLAIMS_MAX {
            let text = format!(
                "the Service {name} has the VIP in {field}, so kube-proxy takes over {taken}"
            );
            list.push(Problem::new(codes::SERVICE_CLAIMS_VIP, text).about(name));
        }
    }
    (problems, advisories)
}

/// The served ports that one of `pods`, which run on `host`, has as a `hostPort`. The rule for a host port without an address matches
/// every local address, so it redirects the VIP's clients before they reach khavip.
pub fn captured_ports(
    spec: &ClusterSpec,
    host: &str,
    forwards: &[Forward],
    pods: &[&Pod],
) -> Vec<Problem> {
    let mut addresses = vips(spec);
    addresses.extend([IpAddr::from([0_u8; 4]), IpAddr::from([0_u8; 16])]);
    let captures = |pod: &Pod, number: u16| {
        pod.ports().any(|port| {
            port.host_port == number
                && port.protocol == TCP
                && (port.host_ip.is_empty() || is_among(&port.host_ip, &addresses))
        })
    };
    let problem = |forward: &Forward| {
        let pod = &pods
            .iter()
            .find(|pod| captures(pod, forward.port))?
            .metadata;
        let text = format!(
            "the Pod {}/{} has the host port {}, so it gets the clients of the Service {} while \
             this host holds the VIP",
            pod.namespace, pod.name, forward.port, forward.service
        );
        Some(
            Problem::new(codes::SERVICE_PORT_CAPTURED, text)
                .on(host)
                .about(&forward.service),
        )
    };
    forwards.iter().filter_map(problem).collect()
}
