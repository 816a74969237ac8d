//! The desired state of the nodes: a large part that they share, and a small one for each.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use khactl_model::AGENT_PORT;
use khactl_model::automation::Switch;
use khactl_model::nodes::{
    Desired, NetworkConfig, NodeConfig, NodeConfigs, Peer, Trust, overlay_address, trash,
};
use khactl_model::releases::Minor;
use khactl_model::spec::{AddressPrefix, ClusterSpec, Endpoint};
use khactl_model::state::{ClusterState, Host, Key, Role};
use serde::Serialize;

use super::{KubeletKeys, has_builtin_network, image_pruning, members_run_kubelets, taints};
use crate::digest::sha256_hex;

/// A node's probes of an API server's host span at least this time. They are extended until they outlast the VIP's lease.
const PROBE_SPAN_MS: u32 = 700;

fn id_of(value: &impl Serialize) -> String {
    let mut id = sha256_hex(&serde_json::to_vec(value).expect("it has only text keys"));
    id.truncate(32);
    id
}

/// What the spec asks of containerd and the kubelet, given the digest and the kubelet version of its node bundle.
pub fn config(spec: &ClusterSpec, bundle_digest: &str, version: &str) -> NodeConfig {
    let (kubelet, nodes) = (spec.addons.kubelet.as_ref(), spec.nodes.as_ref());
    let flags = nodes.and_then(|nodes| nodes.kubelet.as_ref());
    let mut config = NodeConfig {
        id: String::new(),
        bundle_digest: bundle_digest.to_owned(),
        cluster_dns: vec![spec.dns_address()],
        cluster_domain: spec.network.cluster_domain.clone(),
        kubelet: kubelet
            .map(|kubelet| kubelet.config.clone())
            .unwrap_or_default(),
        pause_image: spec.addons.repository().to_owned(),
        protect_host: nodes.and_then(|nodes| nodes.protect_hosts) == Some(true),
        api_keepalive: spec.has_api_keepalive(),
        containerd: nodes.and_then(|nodes| nodes.containerd.clone()),
        kubelet_args: flags
            .iter()
            .flat_map(|flags| flags.extra_args.each())
            .map(|(name, value)| format!("--{name}={value}"))
            .collect(),
    };
    if nodes.and_then(|nodes| nodes.prune_images) == Some(true) {
        image_pruning::apply(&mut config);
    }
    let mut canonical = serde_json::json!(config);
    canonical.sort_all_objects();
    config.id = id_of(&canonical);
    // The tag is not part of the ID, so that a khactl with another table of releases drains no node.
    config.pause_image = Minor::nearest_to(version).pause_image(spec.addons.repository());
    config
}

/// The part of [`Desired`] that is the same for all nodes.
#[derive(Debug, PartialEq, Eq)]
pub struct Common {
    id: String,
    desired: Desired,
    pools: BTreeMap<String, PoolPart>,
}

/// What replaces the common settings for the nodes of one pool.
#[derive(Debug, PartialEq, Eq)]
struct PoolPart {
    id: String,
    config: Option<NodeConfig>,
    taints: Vec<String>,
}

fn pool_parts(spec: &ClusterSpec, configs: &NodeConfigs) -> BTreeMap<String, PoolPart> {
    let part = |pool: &str| {
        let own = spec.for_pool(Some(pool))?;
        let (config, taints) = (configs.pools.get(pool).cloned(), taints(&own, false));
        let id = id_of(&(&config, &taints));
        Some((pool.to_owned(), PoolPart { id, config, taints }))
    };
    spec.pool_names().filter_map(part).collect()
}

impl Common {
    /// A node whose configuration is not in `configs` keeps the one that it has.
    pub fn new(spec: &ClusterSpec, state: &ClusterState, configs: impl Into<NodeConfigs>) -> Self {
        let configs: NodeConfigs = configs.into();
        let pools = pool_parts(spec, &configs);
        let vips: Vec<IpAddr> = spec.vip.addresses.iter().map(|vip| vip.address()).collect();
        let port = spec.control_plane.api_server.port;
        let servers = state.control_planes();
        let witnesses = state
            .hosts
            .values()
            .filter(|host| host.role != Role::ControlPlane);
        let slowdown = spec.vip.lease_ms().div_ceil(PROBE_SPAN_MS);
        let desired = Desired {
            trust: trust(spec, state, &vips),
            api_server: format!("https://{}", spec.api_endpoint()),
            vips,
            pod_cidrs: spec.effective_pod_cidr().ranges().collect(),
            service_cidrs: spec.effective_service_cidr().ranges().collect(),
            config: configs.base,
            registry_mirrors: spec
                .nodes
                .iter()
                .flat_map(|nodes| nodes.registry_mirrors.clone())
                .collect(),
            network: has_builtin_network(spec).then(|| NetworkConfig {
                ranges: Vec::new(),
                lost: Vec::new(),
                api_service: Some(SocketAddr::new(spec.kubernetes_service_address(), 443)),
                api_servers: servers
                    .map(|host| SocketAddr::new(host.address, port))
                    .collect(),
                witnesses: witnesses.map(Host::agent_address).collect(),
                slowdown: (slowdown > 1).then_some(slowdown),
                mtu: spec.nodes.as_ref().and_then(|nodes| nodes.mtu),
                vxlan_port: spec.nodes.as_ref().and_then(|nodes| nodes.vxlan_port),
                network_policy: spec.addons.has_network_policy(),
                block_external: spec.nodes.as_ref().and_then(|nodes| nodes.block_external)
                    == Some(true),
                allow_external_from: spec
                    .nodes
                    .iter()
                    .flat_map(|nodes| nodes.allow_external_from.clone())
                    .collect(),
            }),
            last_restore: state.nodes.last_restore,
            unsettled_restore: state.unsettled_restore_name(),
            // Nodes learn only of an operator's pause.
            automatic_repair: Switch::Repair.is_on(spec, state.feature_level)
                && !state.is_below_base_level(),
            trash: spec.addons.has_local_storage() && state.feature_level >= trash::LEVEL,
            ..Desired::default()
        };
        Self {
            id: id_of(&desired),
            desired,
            pools,
        }
    }

    /// Without `pulls`, nodes keep the settings that they have.
    #[must_use]
    pub fn with_pulls(mut self, pulls: Option<khactl_model::nodes::Pulls>) -> Self {
        self.id = id_of(&(&self.id, &pulls));
        self.desired.pulls = pulls.map(Box::new);
        self
    }

    #[must_use]
    pub fn with_pause(mut self, until_ms: Option<i64>) -> Self {
        if until_ms.is_some() {
            self.id = id_of(&(&self.id, until_ms));
            self.desired.paused_until_ms = until_ms;
        }
        self
    }

    /// Names the lost nodes to whose Pods the others reset their connections.
    #[must_use]
    pub fn with_lost(mut self, lost: Vec<Peer>) -> Self {
        if let Some(network) = self.desired.network.as_mut().filter(|_| !lost.is_empty()) {
            self.id = id_of(&(&self.id, &lost));
            network.lost = lost;
        }
        self
    }

    /// Changes whenever [`Self::desired`] does, and is the same on every member.
    pub fn id(&self, own: &Assignment) -> String {
        let part = own.pool.as_ref().and_then(|pool| self.pools.get(pool));
        id_of(&(&self.id, part.map(|part| &part.id), own))
    }

    pub fn desired(&self, own: &Assignment) -> Desired {
        let mut desired = self.desired.clone();
        desired.address = Some(own.address);
        desired.taints.clone_from(&own.taints);
        if let Some(pool) = &own.pool {
            let part = self.pools.get(pool);
            desired.config = part.and_then(|part| part.config.clone());
            desired
                .taints
                .clone_from(part.map_or(&own.taints, |part| &part.taints));
        }
        desired.config = desired.config.filter(|_| own.has_kubelet);
        desired.switch = own.switch && desired.config.is_some();
        desired.reboot_from.clone_from(&own.reboot_from);
        desired.stop = own.stop || own.held;
        desired.held = own.held && !own.stop;
        desired.gate.clone_from(&own.gate);
        desired.hold_kubelet = own.hold_kubelet;
        if let Some(keys) = &own.earlier_keys {
            desired.trust.kubernetes_ca_pem.clone_from(&keys.ca_pem);
            desired.trust.renew_before_ms = keys.renew_before_ms;
            desired.trust.keys_revision = keys.revision;
        }
        if let Some(network) = &mut desired.network {
            network.ranges.clone_from(&own.ranges);
        }
        desired
    }
}

fn trust(spec: &ClusterSpec, state: &ClusterState, vips: &[IpAddr]) -> Trust {
    let members = state.hosts.values().map(Host::agent_address);
    let addresses = members.chain(vips.iter().map(|vip| SocketAddr::new(*vip, AGENT_PORT)));
    let mut endpoints: Vec<String> = addresses.map(|address| address.to_string()).collect();
    if let Some(endpoint) = &spec.endpoint {
        let (host, port) = (endpoint.host.clone(), Some(AGENT_PORT));
        endpoints.push(Endpoint { host, port }.to_string());
    }
    Trust {
        cluster_id: state
            .cluster
            .as_ref()
            .map(|cluster| cluster.id.clone())
            .unwrap_or_default(),
        restored_at_ms: state
            .backups
            .origin
            .as_ref()
            .map_or(0, |origin| origin.restored_at_ms),
        endpoints,
        agent_ca_pem: state.trusted_pem(Key::Agents).unwrap_or_default(),
        kubernetes_ca_pem: state.trusted_pem(Key::Kubernetes).unwrap_or_default(),
        keys_revision: state.keys.revision,
        renew_before_ms: state.keys.renew_before_ms,
    }
}

/// The part of [`Desired`] that is one node's own.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Assignment {
    address: IpAddr,
    ranges: Vec<AddressPrefix>,
    has_kubelet: bool,
    pool: Option<String>,
    taints: Vec<String>,
    switch: bool,
    reboot_from: Option<String>,
    stop: bool,
    held: bool,
    gate: Option<khactl_model::nodes::BootConsent>,
    #[serde(skip_serializing_if = "Option::is_none")]
    hold_kubelet: Option<bool>,
    /// See [`super::KeyRollout`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub earlier_keys: Option<KubeletKeys>,
}

impl Assignment {
    /// For a host that is joining, whose pool is not recorded yet.
    #[must_use]
    pub fn in_pool(mut self, pool: Option<&str>) -> Self {
        self.pool = pool.map(str::to_owned);
        self
    }

    /// The host needs no record yet, so that it can check itself before it is admitted.
    pub fn new(spec: &ClusterSpec, state: &ClusterState, name: &str, address: IpAddr) -> Self {
        let (member, record) = (state.hosts.get(name), state.nodes.records.get(name));
        let without_kubelet = member.filter(|_| !members_run_kubelets(spec));
        Self {
            address,
            ranges: match without_kubelet {
                Some(host) => spec
                    .effective_pod_cidr()
                    .ranges()
                    .map(|range| overlay_address(host.id, range))
                    .collect(),
                None => record
                    .map(|node| node.pod_cidrs.clone())
                    .unwrap_or_default(),
            },
            has_kubelet: without_kubelet.is_none(),
            pool: state.pool_of(name).map(str::to_owned),
            taints: taints(spec, member.is_some()),
            switch: state.node_switches(name),
            // khad reboots a member.
            reboot_from: state
                .reboot_from(name)
                .filter(|_| member.is_none())
                .map(str::to_owned),
            stop: record.is_some_and(|node| node.stopping),
            held: state.holds_node(name),
            hold_kubelet: super::fencing::restore::holds_kubelet(state, name),
            earlier_keys: None,
            gate: super::fencing::gate::of(spec, state, name).filter(|_| without_kubelet.is_none()),
        }
    }
}

/// The hosts of the built-in network.
pub fn peers<'a>(spec: &ClusterSpec, nodes: impl Iterator<Item = &'a Assignment>) -> Vec<Peer> {
    let routed = nodes.filter(|node| has_builtin_network(spec) && !node.ranges.is_empty());
    routed
        .map(|node| Peer {
            address: node.address,
            ranges: node.ranges.clone(),
        })
        .collect()
}
