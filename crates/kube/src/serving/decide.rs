//! Whether a kubelet may have the certificate that it asks for.

use std::collections::BTreeMap;
use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use khactl_model::spec::{Cidrs, ClusterSpec, ServingCertificatesSpec};
use khactl_model::state::ClusterState;
use khactl_pki::{RequestedIdentity, San};
use serde_json::Value;

use super::SIGNER;
use crate::node::{Node, SECOND_ADDRESS, address_label};

const USAGES: [&str; 3] = ["server auth", "digital signature", "key encipherment"];

/// The names and addresses with which a kubelet could impersonate the API, a Service or a control-plane host.
#[derive(Debug, Clone)]
pub struct Reserved {
    /// VIPs and endpoints.
    api: Vec<San>,
    extra_sans: Vec<San>,
    hosts: Vec<(String, IpAddr)>,
    /// The recorded names and addresses of the nodes that khactl runs.
    nodes: BTreeMap<String, IpAddr>,
    services: [Cidrs; 2],
    domain: String,
    /// If set, everything else is reserved too.
    allowed: Option<ServingCertificatesSpec>,
}

impl Reserved {
    pub fn new(spec: &ClusterSpec, state: &ClusterState) -> Self {
        let vips = spec
            .vip
            .addresses
            .iter()
            .map(|vip| vip.address().to_string());
        let api = vips
            .chain(spec.endpoint.iter().map(|endpoint| endpoint.host.clone()))
            .chain(state.former_endpoints());
        let extra_sans = spec.control_plane.api_server.extra_sans.iter();
        Self {
            api: api.map(|text| canonical(&text)).collect(),
            extra_sans: extra_sans.map(|text| canonical(text)).collect(),
            hosts: state
                .hosts
                .values()
                .map(|host| (host.name.clone(), host.address))
                .collect(),
            nodes: state
                .nodes
                .records
                .iter()
                .map(|(name, node)| (name.clone(), node.address))
                .collect(),
            services: [spec.network.service_cidr, spec.effective_service_cidr()],
            domain: spec.network.cluster_domain.clone(),
            // A node chooses its own name, also one that khactl runs, and the whole company trusts what its CA signs.
            allowed: spec.serving_certificates.clone().or_else(|| {
                state
                    .has_intermediate_ca()
                    .then(ServingCertificatesSpec::default)
            }),
        }
    }

    /// Why the operator's lists rule out the name or address.
    fn unlisted(&self, san: &San) -> Option<String> {
        let allowed = self.allowed.as_ref()?;
        let (listed, field) = match san {
            San::Dns(name) => (allowed.allows_name(name), "names"),
            San::Ip(address) => (allowed.allows_address(*address), "addresses"),
        };
        (!listed).then(|| format!("is not allowed by spec.servingCertificates.{field}"))
    }

    /// Why the nodes' records rule out the name or address. A label has the address of the other IP family.
    fn contradicts(&self, san: &San, object: &Node) -> Option<String> {
        let node = object.name();
        let owner = self.nodes.iter().find(|(name, address)| match san {
            San::Dns(asked) => asked == *name,
            San::Ip(asked) => asked == *address,
        });
        if let Some((owner, _)) = owner {
            return (owner != node).then(|| format!("belongs to the node {owner}"));
        }
        let own = self.nodes.get(node)?;
        match san {
            San::Ip(asked) if asked.is_ipv4() != own.is_ipv4() => (object.label(SECOND_ADDRESS) != Some(&address_label(*asked)))
                .then(|| format!("is not the second address in the Node's label {SECOND_ADDRESS}; delete that label if the address has changed")),
            _ => Some("is not the name or address that the node joined with".to_owned()),
        }
    }

    /// Why that Node may never have the name or address.
    fn forbids(&self, san: &San, node: &str) -> Option<String> {
        let host = self
            .hosts
            .iter()
            .find(|(name, address)| canonical(name) == *san || San::Ip(*address) == *san);
        if let Some((host, _)) = host.filter(|(host, _)| host != node) {
            return Some(format!(
                "belongs to the control-plane host {host}, whose Node must have that name"
            ));
        }
        // An extra SAN may repeat a host's own name or address.
        let extra_sans = self.extra_sans.iter().filter(|_| host.is_none());
        let is_api = self
            .api
            .iter()
            .chain(extra_sans)
            .any(|api| covers(api, san));
        let why = match san {
            _ if is_api => "is a name or address of the API",
            San::Ip(address)
                if address.is_loopback() || address.is_unspecified() || address.is_multicast() =>
            {
                "is not the address of one host"
            }
            San::Ip(address) if self.services.iter().any(|range| range.contains(*address)) => {
                "is in the service network"
            }
            San::Ip(_) => return None,
            San::Dns(name) => {
                let labels: Vec<&str> = name.split('.').collect();
                let in_domain = format!(".{name}").ends_with(&format!(".{}", self.domain));
                if name.contains('*') {
                    "is a wildcard"
                } else if labels[0] == "kubernetes" || labels.last() == Some(&"localhost") {
                    "is a name of the API"
                } else if labels[1..].contains(&"svc") || (in_domain && labels.contains(&"pod")) {
                    "is a name of the cluster DNS"
                } else {
                    return None;
                }
            }
        };
        Some(why.to_owned())
    }
}

/// Normalizes spellings that TLS clients treat as equal.
fn canonical(text: &str) -> San {
    match San::of(&text.trim_end_matches('.').to_ascii_lowercase()) {
        San::Ip(address) => San::Ip(address.to_canonical()),
        name @ San::Dns(_) => name,
    }
}

fn covers(api: &San, san: &San) -> bool {
    match (api, san) {
        (San::Dns(pattern), San::Dns(name)) if pattern.starts_with("*.") => name
            .split_once('.')
            .is_some_and(|(_, parent)| parent == &pattern[2..]),
        _ => api == san,
    }
}

/// The Node whose credentials made the request.
pub(super) fn requester(request: &Value) -> Option<&str> {
    let spec = &request["spec"];
    let is_node = spec["groups"]
        .as_array()?
        .iter()
        .any(|group| group == "system:nodes");
    spec["username"]
        .as_str()?
        .strip_prefix("system:node:")
        .filter(|_| is_node)
}

/// The error says why the request is not approved.
pub(super) fn validate(request: &Value, nodes: &[Node], reserved: &Reserved) -> Result<(), String> {
    let spec = &request["spec"];
    let name = requester(request).ok_or("the requester is not a node")?;
    let usages = spec["usages"].as_array().map_or(&[][..], Vec::as_slice);
    let allowed = |usage: &Value| USAGES.iter().any(|known| usage == known);
    if spec["signerName"] != SIGNER
        || !usages.iter().all(allowed)
        || !usages.contains(&USAGES[0].into())
    {
        return Err("it is not a request for a serving certificate only".to_owned());
    }
    let pem = STANDARD
        .decode(spec["request"].as_str().unwrap_or_default())
        .unwrap_or_default();
    let identity = RequestedIdentity::from_pem(&pem).map_err(|error| error.to_string())?;
    validate_identity(name, &identity, nodes, reserved)
}

pub(super) fn validate_identity(
    name: &str,
    identity: &RequestedIdentity,
    nodes: &[Node],
    reserved: &Reserved,
) -> Result<(), String> {
    if identity.common_names != [format!("system:node:{name}")]
        || identity.organizations != ["system:nodes"]
    {
        return Err("its subject is not the requester".to_owned());
    }
    let node = nodes
        .iter()
        .find(|node| node.name() == name)
        .ok_or("there is no such Node")?;
    let claims = |node: &Node, san: &San| node.claims().any(|claim| canonical(claim) == *san);
    let host = reserved.hosts.iter().find(|(host, _)| host == name);
    if let Some((_, address)) = host.filter(|(_, address)| !claims(node, &San::Ip(*address))) {
        return Err(format!(
            "the Node has the name of a control-plane host, but not its address {address}"
        ));
    }
    if identity.sans.is_empty() {
        return Err("it asks for no name and no address".to_owned());
    }
    for asked in &identity.sans {
        let text = asked.to_string();
        let san = canonical(&text);
        let shown = text.escape_debug();
        if let Some(why) = reserved
            .forbids(&san, name)
            .or_else(|| reserved.contradicts(&san, node))
            .or_else(|| reserved.unlisted(&san))
        {
            return Err(format!("{shown} {why}"));
        }
        if !claims(node, &san) {
            return Err(format!("{shown} is not among the Node's addresses"));
        }
        // Another Node's claim is ignored if the cluster state or this Node's name proves ownership.
        let proven = (matches!(san, San::Dns(_)) && san == canonical(name))
            || reserved
                .nodes
                .get(name)
                .is_some_and(|address| san == San::Ip(*address))
            || host.is_some_and(|(_, address)| san == San::Ip(*address));
        let rival = nodes
            .iter()
            .find(|other| other.name() != name && claims(other, &san));
        if let Some(rival) = rival.filter(|_| !proven) {
            return Err(format!(
                "{shown} is also claimed by the Node {}",
                rival.name()
            ));
        }
    }
    Ok(())
}
