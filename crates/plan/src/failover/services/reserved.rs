//! The ports of khactl, etcd and Kubernetes that no workload may redirect, and the Services and Pods that do so.

mod policy;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::IpAddr;

use khactl_errors::codes;
use khactl_model::AGENT_PORT;
use khactl_model::nodes::VXLAN_PORT;
use khactl_model::spec::{ClusterSpec, ControlPlaneNodes, PodNetwork};
use khactl_model::status::Problem;

use super::findings::CLAIMS_MAX;
use super::objects::{PROXY_MODE, is_among, parse_address};
use super::{Pod, Service, vips};

pub use policy::PORT_POLICY;

const IF_BLOCKED: &str =
    "if the API does not answer, see docs/recovering/troubleshooting.md, A workload blocks the API";

/// Who uses each port, by `NUMBER/PROTOCOL`.
type Ports = BTreeMap<String, &'static str>;

fn port(number: u16, protocol: &str) -> String {
    format!("{number}/{protocol}")
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReservedPorts {
    members: Vec<IpAddr>,
    vips: Vec<IpAddr>,
    at_members: Ports,
    at_vips: Ports,
    /// The VIP's ports for Services of the type `LoadBalancer`. With `externalIPs`, any Service could take one from its owner.
    for_services: Ports,
    /// A member may run kube-proxy, which opens every node port on its address.
    members_have_node_ports: bool,
}

impl ReservedPorts {
    /// `members` are the members' addresses.
    pub fn new(spec: &ClusterSpec, members: impl IntoIterator<Item = IpAddr>) -> Self {
        let tcp = spec.component_ports().into_iter();
        let mut shared: Ports = tcp.map(|(it, user)| (port(it, "TCP"), user)).collect();
        shared.insert(port(AGENT_PORT, "UDP"), "the VIP's lease");
        let nodes = spec.nodes.as_ref();
        if let Some(nodes) = nodes.filter(|nodes| nodes.network == PodNetwork::Builtin) {
            let number = nodes.vxlan_port.unwrap_or(VXLAN_PORT);
            shared.insert(port(number, "UDP"), "the pod network");
        }
        // The two ports can differ. With the API at the VIP's port 443, that port of a member is still free for an ingress.
        let with_api = |number| {
            let mut ports = shared.clone();
            ports.insert(port(number, "TCP"), "the Kubernetes API");
            ports
        };
        Self {
            members: members.into_iter().collect(),
            vips: vips(spec),
            at_members: with_api(spec.control_plane.api_server.port),
            at_vips: with_api(spec.balancer.port),
            for_services: (spec.vip.service_ports.iter())
                .map(|number| (port(*number, "TCP"), "load balancers"))
                .collect(),
            members_have_node_ports: nodes
                .is_none_or(|nodes| nodes.control_plane != ControlPlaneNodes::None),
        }
    }

    /// The ports that no node port may have. kube-proxy opens one on every local address, and so at the VIP too.
    fn node_ports(&self) -> Ports {
        let all = self
            .at_members
            .clone()
            .into_iter()
            .chain(self.at_vips.clone());
        all.filter(|_| self.members_have_node_ports).collect()
    }

    /// The Services that redirect a port of a member. [`super::claims_on_vip`] has those at the VIP.
    pub fn taken_by_services<'a>(
        &self,
        services: impl IntoIterator<Item = &'a Service>,
    ) -> Vec<Problem> {
        let node_ports = self.node_ports();
        let taken = |service: &Service| {
            let ingress = service.ingress().iter();
            let published = ingress.filter(|entry| entry.ip_mode != PROXY_MODE);
            let mut addresses = (service.spec.external_ips.iter())
                .chain(published.map(|entry| &entry.ip))
                .filter_map(|text| parse_address(text));
            let member = addresses.find(|address| self.members.contains(address));
            service.spec.ports.iter().find_map(|it| {
                let at_member = member.and_then(|address| {
                    let (port, user) = self
                        .at_members
                        .get_key_value(&port(it.port, &it.protocol))?;
                    Some(format!(
                        "port {port} of the member at {address}, which is for {user}"
                    ))
                });
                at_member.or_else(|| {
                    let (port, user) =
                        node_ports.get_key_value(&port(it.node_port, &it.protocol))?;
                    Some(format!("port {port} of every node, which is for {user}"))
                })
            })
        };
        let proxied = services.into_iter().filter(|service| service.is_proxied());
        let problems = proxied.filter_map(|service| {
            let (taken, subject) = (taken(service)?, format!("Service {}", service.key()));
            let text = format!("the {subject} redirects {taken}");
            Some(
                Problem::new(codes::RESERVED_PORT_TAKEN, text)
                    .about(subject)
                    .with_advice(format!(
                        "change its port or its external address, or delete it; {IF_BLOCKED}"
                    )),
            )
        });
        problems.take(CLAIMS_MAX).collect()
    }

    /// Those of a member's Pods that redirect one of its ports. A Pod in the host's network gets no such rule.
    pub fn taken_by_pods<'a>(
        &self,
        (host, address): (&str, IpAddr),
        pods: impl IntoIterator<Item = &'a Pod>,
    ) -> Vec<Problem> {
        let taken = |pod: &Pod| {
            pod.ports().find_map(|it| {
                // The balancer and most components also listen on the loopback address.
                let is_local = parse_address(&it.host_ip)
                    .is_none_or(|found| found.is_unspecified() || found.is_loopback());
                let at = [
                    (&self.at_members, &[address][..]),
                    (&self.at_vips, &self.vips),
                ];
                at.into_iter()
                    .filter(|(_, addresses)| is_local || is_among(&it.host_ip, addresses))
                    .find_map(|(ports, _)| ports.get_key_value(&port(it.host_port, &it.protocol)))
            })
        };
        let redirecting = pods.into_iter().filter(|pod| !pod.spec.host_network);
        let problems = redirecting.filter_map(|pod| {
            let (port, user) = taken(pod)?;
            let subject = format!("Pod {}/{}", pod.metadata.namespace, pod.metadata.name);
            let text = format!("the {subject} has the host port {port}, which is for {user}");
            Some(
                Problem::new(codes::RESERVED_PORT_TAKEN, text)
                    .on(host)
                    .about(subject)
                    .with_advice(format!(
                        "change its hostPort, or move it to a node that is no member; {IF_BLOCKED}"
                    )),
            )
        });
        problems.take(CLAIMS_MAX).collect()
    }
}
