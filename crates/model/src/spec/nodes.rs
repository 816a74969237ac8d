//! `spec.nodes`: the nodes that khactl runs, and their pod network.

use std::collections::BTreeMap;

use serde::Serialize;

use super::fields::{Fields, Reader, Refusal, Scalar};
use super::pod_settings::{label_key, label_value};
use super::{AddressPrefix, ClusterSpec, ExtraArgs, MaxUnavailable, scalars};

const OWN_FILTER: &str = "Remove it, and let your network plug-in filter the traffic.";

/// `spec.nodes`
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(extend("required" = ["bundle"])))]
pub struct NodesSpec {
    /// The directory of the node bundle on the control-plane hosts. `bundle create --nodes` makes such a bundle. Another
    /// bundle drains and updates the nodes.
    #[cfg_attr(feature = "schema", schemars(example = &"/var/lib/khactl/bundles/nodes"))]
    pub bundle: String,
    /// Whether the control-plane hosts are nodes too.
    #[cfg_attr(feature = "schema", schemars(extend("default" = "tainted")))]
    pub control_plane: ControlPlaneNodes,
    /// The pod network. It cannot be changed later.
    #[cfg_attr(feature = "schema", schemars(extend("default" = "builtin")))]
    pub network: PodNetwork,
    /// An upper limit for the MTU of Pods on the built-in network, from 1000 to 65000. Without it, the MTU is that of the host's
    /// interface minus 50 bytes, or 70 between IPv6 hosts. A limit below 1280 counts as 1280 if Pods have IPv6 addresses.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(range(min = 1000, max = 65000)))]
    pub mtu: Option<u16>,
    /// The UDP port of the built-in network, from 1024 to 29999. Unset, it is 8472. A change interrupts the traffic between nodes until
    /// they have all switched. Requires feature level 4.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(range(min = 1024, max = 29999)))]
    pub vxlan_port: Option<u16>,
    /// How many nodes an upgrade, a configuration change or a reboot drains at the same time: 1 to 1000, or a percentage of the nodes
    /// that are not members, rounded down to at least one. A percentage requires feature level 4.
    #[cfg_attr(feature = "schema", schemars(schema_with = "super::schema::max_unavailable", extend("default" = 1)))]
    pub max_unavailable: MaxUnavailable,
    /// Whether each node reserves memory and CPU for its system and the control plane, and stops its Pods before a shutdown. A change
    /// drains and updates the nodes. A new cluster gets `true`. Requires feature level 3.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protect_hosts: Option<bool>,
    /// Whether the kubelets and kube-proxy leave an API server that has stopped answering after 10 s instead of 45 s. They need that
    /// behind an external load balancer. A change drains and updates the nodes. A new cluster gets `true`. Requires feature level 6.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub api_keepalive: Option<bool>,
    /// Whether the kubelets delete unused images early enough to leave space for the built-in
    /// backup and the trash. A change drains and updates the nodes. A new cluster gets `true`.
    /// Requires feature level 7.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prune_images: Option<bool>,
    /// Whether the hosts of the built-in network drop other machines' connections to the Pod and
    /// Service ranges. A new cluster gets `true`. Requires feature level 7.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub block_external: Option<bool>,
    /// The networks that may reach the Pod and Service ranges despite `blockExternal`. Requires
    /// feature level 7.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "schema", schemars(with = "Vec<String>", extend("items" = super::schema::strings(&["10.77.0.0/24"]))))]
    pub allow_external_from: Vec<AddressPrefix>,
    /// Drop-ins, runtime handlers, chained CNI plug-ins and SELinux. A change drains and updates the nodes. Requires feature level 3.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub containerd: Option<super::ContainerdSpec>,
    /// Flags for the kubelets; `addons.kubelet.config` has their configuration. A change drains and updates the nodes. Requires feature
    /// level 3.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kubelet: Option<super::NodeKubeletSpec>,
    /// Up to 64 groups of nodes with settings of their own, by name. A change can drain and update a pool's nodes. Requires feature level 3.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub pools: BTreeMap<String, super::PoolSpec>,
    /// Powers off a node that is lost, so that its Pods can start elsewhere. Requires feature level 3.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fencing: Option<super::FencingSpec>,
    /// Labels of every node that khactl runs.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Taints of every node that khactl runs, each as `KEY:EFFECT`, `KEY=VALUE:EFFECT`, or a mapping with `key`, `value` and `effect`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "schema", schemars(extend("items" = super::schema::taint())))]
    pub taints: Vec<String>,
    /// For a registry such as `docker.io`, the URL of a mirror that containerd tries first.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[cfg_attr(feature = "schema", schemars(extend("additionalProperties" = super::schema::strings(&["https://mirror.example.org"]))))]
    pub registry_mirrors: BTreeMap<String, String>,
    /// For a registry's `HOST` or `HOST:PORT`, its mirrors, certificates and login. `init` and `config apply` read the files on the
    /// member that runs them. A change drains no node. Requires feature level 3. From level 4, the entry `"*"` has the mirrors of
    /// all other registries.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub registries: BTreeMap<String, super::RegistrySpec>,
    /// The proxy for image pulls. Without it, khanode's environment applies. A change drains no node. Requires feature level 3.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proxy: Option<Box<super::ProxySpec>>,
    /// khactl sets this field. It changes with the content of the files that `registries` and `proxy` name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub files_id: Option<String>,
}

impl NodesSpec {
    pub const MTU_MIN: u16 = 1_000;
}

/// `spec.nodes.controlPlane`
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub enum ControlPlaneNodes {
    /// They run any Pod.
    Schedulable,
    /// They run only Pods that tolerate the control-plane taint.
    Tainted,
    /// They run no kubelet.
    None,
}

/// `spec.nodes.network`
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub enum PodNetwork {
    /// A VXLAN overlay. `addons.networkPolicy` enforces its NetworkPolicies.
    Builtin,
    /// You install a network plug-in.
    None,
}

impl ClusterSpec {
    /// The flag with which an API server calls a Service's Pods instead of its cluster IP.
    pub const AGGREGATOR_ROUTING: &str = "enable-aggregator-routing";

    /// Whether `spec.nodes.apiKeepalive` is on.
    pub fn has_api_keepalive(&self) -> bool {
        self.nodes.as_ref().and_then(|nodes| nodes.api_keepalive) == Some(true)
    }

    /// `apiServer.extraArgs`, with what `spec.nodes` implies: a host of the built-in network without a kubelet has no kube-proxy, so
    /// it needs aggregator routing.
    pub fn api_server_args(&self) -> ExtraArgs {
        let mut arguments = self.control_plane.api_server.extra_args.clone();
        if self.nodes.as_ref().is_some_and(|nodes| {
            nodes.control_plane == ControlPlaneNodes::None && nodes.network == PodNetwork::Builtin
        }) {
            if arguments.is_false(Self::AGGREGATOR_ROUTING) {
                // A host that waits for its turn in a rollout must keep the command line that it had without `spec.nodes`.
                arguments.unset(Self::AGGREGATOR_ROUTING);
            } else if !arguments.contains_key(Self::AGGREGATOR_ROUTING) {
                arguments.set(Self::AGGREGATOR_ROUTING, vec!["true".to_owned()]);
            }
        }
        arguments
    }
}

pub(super) fn read(r: &mut Reader, spec: &Fields<'_>) -> Option<NodesSpec> {
    if !spec.has("nodes") {
        return None;
    }
    let known = [
        "bundle",
        "controlPlane",
        "network",
        "mtu",
        "vxlanPort",
        "maxUnavailable",
        "protectHosts",
        "apiKeepalive",
        "pruneImages",
        "blockExternal",
        "allowExternalFrom",
        "fencing",
        "containerd",
        "kubelet",
        "pools",
        "labels",
        "taints",
        "registryMirrors",
        "registries",
        "proxy",
        "filesId",
    ];
    let nodes = r.section(spec, "nodes", &known);
    let advice = "Write the directory that `khactl bundle import` prints for a bundle from `khactl bundle create --nodes`.";
    let network = r.value(&nodes, "network", PodNetwork::Builtin, network);
    Some(NodesSpec {
        bundle: r
            .required(&nodes, "bundle", advice, scalars::absolute_path)
            .unwrap_or_default(),
        control_plane: r.value(
            &nodes,
            "controlPlane",
            ControlPlaneNodes::Tainted,
            control_plane,
        ),
        network,
        mtu: r.optional(&nodes, "mtu", |scalar| mtu(scalar, network)),
        vxlan_port: r.optional(&nodes, "vxlanPort", |scalar| vxlan_port(scalar, network)),
        max_unavailable: r.value(
            &nodes,
            "maxUnavailable",
            MaxUnavailable::Count(1),
            MaxUnavailable::read,
        ),
        containerd: super::containerd::read(r, &nodes),
        fencing: super::fencing::read(r, &nodes),
        protect_hosts: r.optional(&nodes, "protectHosts", scalars::flag),
        api_keepalive: r.optional(&nodes, "apiKeepalive", scalars::flag),
        prune_images: r.optional(&nodes, "pruneImages", scalars::flag),
        block_external: r.optional(&nodes, "blockExternal", |scalar| {
            require_builtin(network, OWN_FILTER)?;
            scalars::flag(scalar)
        }),
        allow_external_from: r
            .list(&nodes, "allowExternalFrom", |scalar| {
                require_builtin(network, OWN_FILTER)?;
                scalars::network("10.77.0.0/24")(scalar)
            })
            .unwrap_or_default(),
        kubelet: super::kubelet_args::read(r, &nodes),
        pools: super::pools::read(r, &nodes),
        labels: r.map(&nodes, "labels", label_key, label_value),
        taints: super::taints::read(r, &nodes),
        registry_mirrors: r.map(&nodes, "registryMirrors", registry, mirror),
        registries: super::registries::read(r, &nodes),
        proxy: super::proxy::read(r, &nodes),
        files_id: r.optional(&nodes, "filesId", scalars::text),
    })
}

fn control_plane(scalar: Scalar<'_>) -> Result<ControlPlaneNodes, Refusal> {
    let words = [
        ("schedulable", ControlPlaneNodes::Schedulable),
        ("tainted", ControlPlaneNodes::Tainted),
        ("none", ControlPlaneNodes::None),
    ];
    scalars::word(scalar, &words, "a mode for control-plane hosts")
}

fn network(scalar: Scalar<'_>) -> Result<PodNetwork, Refusal> {
    let words = [("builtin", PodNetwork::Builtin), ("none", PodNetwork::None)];
    scalars::word(scalar, &words, "a pod network")
}

fn require_builtin(network: PodNetwork, advice: &'static str) -> Result<(), Refusal> {
    match network {
        PodNetwork::Builtin => Ok(()),
        PodNetwork::None => Err(Refusal::malformed(
            "applies only to the built-in network",
            advice,
        )),
    }
}

/// The hosts drop other traffic to this port, so it is below the node ports and the ephemeral ports.
fn vxlan_port(scalar: Scalar<'_>, network: PodNetwork) -> Result<u16, Refusal> {
    require_builtin(network, "Remove it.")?;
    match scalars::number("a UDP port", 1_024_u16..=29_999)(scalar)? {
        crate::AGENT_PORT => Err(Refusal::malformed(
            "is the port of the VIP's lease",
            "Choose another port, for example 8473.",
        )),
        port => Ok(port),
    }
}

fn mtu(scalar: Scalar<'_>, network: PodNetwork) -> Result<u16, Refusal> {
    require_builtin(
        network,
        "Remove it, and set the MTU in your network plug-in.",
    )?;
    scalars::number("an MTU in bytes", NodesSpec::MTU_MIN..=65_000)(scalar)
}

/// It becomes a directory name on the nodes.
fn registry(scalar: Scalar<'_>) -> Result<String, Refusal> {
    let (host, port) = scalar.text.split_once(':').unwrap_or((scalar.text, "443"));
    if host.split('.').all(scalars::is_dns_label) && port.parse::<u16>().is_ok() {
        return Ok(scalar.text.to_owned());
    }
    Err(Refusal::malformed(
        "is not a registry",
        "Write HOST or HOST:PORT, for example docker.io. A mirror for all registries belongs in the entry \"*\" of spec.nodes.registries.",
    ))
}

/// It needs no escaping in containerd's configuration, and has no credentials.
fn mirror(scalar: Scalar<'_>) -> Result<String, Refusal> {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-/:[]".contains(&byte);
    match scalar.text.split_once("://") {
        Some(("http" | "https", rest)) if !rest.is_empty() && rest.bytes().all(allowed) => {
            Ok(scalar.text.to_owned())
        }
        _ => Err(Refusal::secret(
            "is not the URL of a mirror",
            "Write it without credentials, for example https://mirror.example.org.",
        )),
    }
}

#[cfg(test)]
mod tests {
    use crate::spec::{ClusterSpec, ValidSpec};

    fn parse(nodes: &str) -> Option<ValidSpec> {
        let text = format!(
            "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: prod}}\nspec:\n  vip: {{addresses: [10.77.0.100/24]}}\n  \
             controlPlane: {{kubernetesVersion: v1.34.3, bundle: /b}}\n  nodes: {{{nodes}}}\n"
        );
        ClusterSpec::parse(&text).ok()
    }

    #[test]
    fn nodes_round_trip_through_the_stored_text() {
        let nodes = "bundle: /n, network: none, labels: {a: '1'}, taints: ['a=b:NoExecute'], registryMirrors: {docker.io: 'http://m.test'}";
        let spec = parse(nodes).unwrap();
        assert_eq!(spec.nodes.as_ref().unwrap().taints, ["a=b:NoExecute"]);
        assert_eq!(ClusterSpec::parse_stored(&spec.to_yaml()).unwrap(), spec);
    }

    #[test]
    fn the_mtu_is_stored_only_if_it_is_set() {
        assert!(!parse("bundle: /n").unwrap().to_yaml().contains("mtu"));
        let stored = parse("bundle: /n, mtu: 1400").unwrap().to_yaml();
        let spec = ClusterSpec::parse_stored(&stored).unwrap();
        assert_eq!(spec.nodes.as_ref().unwrap().mtu, Some(1_400));
    }

    #[test]
    fn invalid_node_settings_are_refused() {
        assert!(parse("network: none").is_none());
        for field in [
            "maxUnavailable: 0",
            "mtu: 999",
            "vxlanPort: 53",
            "vxlanPort: 9443",
            "vxlanPort: 8473, network: none",
            "mtu: 1400, network: none",
            "taints: ['a:Never']",
            "registryMirrors: {'..': 'http://m.test'}",
            "registryMirrors: {docker.io: 'https://a:b@m.test'}",
        ] {
            assert!(parse(&format!("bundle: /n, {field}")).is_none(), "{field}");
        }
    }
}
