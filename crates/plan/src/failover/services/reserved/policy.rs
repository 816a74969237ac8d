//! The admission policy that refuses a Service which newly redirects a reserved port.

use std::net::IpAddr;

use serde_json::{Value, json};

use super::{Ports, ReservedPorts};

/// The name of the policy and of its binding.
pub const PORT_POLICY: &str = "khactl-reserved-ports";

impl ReservedPorts {
    /// The policy's spec. It compares with the stored Service, so that one which already redirects a port can be changed and deleted.
    pub fn policy(&self) -> Value {
        let mut variables = redirections("new", "object", "true");
        variables.extend(redirections("old", "oldObject", "oldObject != null"));
        let mut validations = Vec::new();
        let mut refuse = |name: &str, ports: &Ports, from: &str, is_new: &str, place: &str| {
            let reserved = json!(ports.keys().collect::<Vec<_>>());
            let taken = format!("variables.{from}.filter(p, p in {reserved} && {is_new})");
            variables.push(json!({"name": name, "expression": taken}));
            validations.push(json!({
                "expression": format!("size(variables.{name}) == 0"),
                "reason": "Forbidden",
                "messageExpression": format!("'the control plane needs port ' + variables.{name}[0] + ' {place}; use another port'"),
            }));
        };
        for (name, addresses, ports, place) in [
            (
                "atMembers",
                &self.members,
                &self.at_members,
                "on the addresses of its hosts",
            ),
            ("atVips", &self.vips, &self.at_vips, "at its VIP"),
            (
                "forServices",
                &self.vips,
                &self.for_services,
                "at its VIP for Services of the type LoadBalancer",
            ),
        ] {
            if !addresses.is_empty() && !ports.is_empty() {
                let is_new = format!(
                    "variables.newAddresses.exists(a, a.matches('{}') && !(p in variables.oldPorts && a in variables.oldAddresses))",
                    pattern(addresses)
                );
                refuse(name, ports, "newPorts", &is_new, place);
            }
        }
        if self.members_have_node_ports {
            let (is_new, place) = (
                "!(p in variables.oldNodePorts)",
                "on its hosts, so it cannot be a node port",
            );
            refuse("atNodes", &self.node_ports(), "newNodePorts", is_new, place);
        }
        let rule = json!({
            "apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE", "UPDATE"], "resources": ["services", "services/status"],
        });
        json!({
            "failurePolicy": "Ignore",
            "matchConstraints": {"resourceRules": [rule]},
            "variables": variables,
            "validations": validations,
        })
    }
}

/// The variables with the addresses, ports and node ports that kube-proxy redirects for one version of a Service.
fn redirections(prefix: &str, service: &str, exists: &str) -> Vec<Value> {
    let (spec, status) = (format!("{service}.spec"), format!("{service}.status"));
    let is_proxied = format!(
        "{exists} && has({spec}.ports) && {spec}.type != 'ExternalName' && !(has({spec}.clusterIP) && {spec}.clusterIP == 'None')"
    );
    let addresses = format!(
        "(has({spec}.externalIPs) ? {spec}.externalIPs : []) + \
         (has({status}) && has({status}.loadBalancer) && has({status}.loadBalancer.ingress) ? \
         {status}.loadBalancer.ingress.filter(i, has(i.ip) && !(has(i.ipMode) && i.ipMode == 'Proxy')).map(i, i.ip) : [])"
    );
    let ports = |field: &str| {
        format!(
            "{spec}.ports.filter(p, has(p.{field})).map(p, string(p.{field}) + '/' + p.protocol)"
        )
    };
    let lists = [
        ("Addresses", addresses),
        ("Ports", ports("port")),
        ("NodePorts", ports("nodePort")),
    ];
    let variable = |(name, list)| json!({"name": format!("{prefix}{name}"), "expression": format!("{is_proxied} ? {list} : []")});
    lists.map(variable).into()
}

/// A regular expression for every notation of these addresses that kube-proxy accepts: with leading zeros, in any case, with or without
/// `::`, and with an IPv4 ending. CEL's own address functions reject some of them. The API has checked that the text is an address.
pub(super) fn pattern(addresses: &[IpAddr]) -> String {
    let mut notations = Vec::new();
    for address in addresses {
        let long = match address {
            IpAddr::V4(address) => address.to_ipv6_mapped(),
            IpAddr::V6(address) => *address,
        };
        let octets = long.octets().map(|octet| format!("0*{octet}"));
        let dotted = octets[12..].join("[.]");
        let segments = long.segments();
        let groups = segments.map(|group| (group != 0).then(|| format!("0*{group:x}")));
        notations.push(join_groups(&groups));
        notations.push(join_groups(
            &[&groups[..6], &[Some(dotted.clone())]].concat(),
        ));
        notations.extend(address.is_ipv4().then_some(dotted));
    }
    format!("(?i)^({})$", notations.join("|"))
}

/// `None` is a group of zeros. A run of them may be written out or left out.
fn join_groups(groups: &[Option<String>]) -> String {
    let mut text = String::new();
    for (at, group) in groups.iter().enumerate() {
        let follows_zeros = at > 0 && groups[at - 1].is_none();
        if group.is_some() || !follows_zeros {
            text.push_str(if at > 0 { ":" } else { "" });
            text.push_str(group.as_deref().unwrap_or("[0:]*"));
        }
    }
    text
}
