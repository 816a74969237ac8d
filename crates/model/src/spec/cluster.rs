//! The declared cluster: the fields of `cluster.yaml` and their defaults. What may be written in them is in
//! `reading` (one field) and `validation` (fields against each other).

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use serde::{Serialize, Serializer};

use super::{
    AddonsSpec, AddressPrefix, BalancerLimits, Cidrs, Endpoint, EtcdProfile, ExtraArgs, FileSpec,
    HealthScheme, LeaderElection, Probes,
};
use crate::component::ComponentName;

/// The only `apiVersion` there is.
pub const API_VERSION: &str = "khactl.io/v1alpha1";
/// The only `kind` there is.
pub const KIND: &str = "Cluster";
/// The default port of the API server and of the balancer.
pub const API_PORT: u16 = 6443;

/// A cluster as its operator declared it, defaults filled in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterSpec {
    /// `metadata.name`: a DNS label.
    pub name: String,
    /// The floating address.
    pub vip: VipSpec,
    /// The load balancer in front of the API servers.
    pub balancer: BalancerSpec,
    /// The agents' consensus.
    pub raft: RaftSpec,
    /// What runs on the hosts.
    pub control_plane: ControlPlaneSpec,
    /// The cluster's own networks.
    pub network: NetworkSpec,
    /// `None`: only the built-in backup.
    pub backup: Option<super::BackupSpec>,
    /// Automatic repair.
    pub repair: super::RepairSpec,
    /// What happens to impaired hosts.
    pub failover: super::FailoverSpec,
    /// Where clients reach the API, if not at the first VIP.
    pub endpoint: Option<Endpoint>,
    /// What khactl installs in the cluster.
    pub addons: AddonsSpec,
    /// `None`: khactl runs no nodes.
    pub nodes: Option<super::NodesSpec>,
    /// Configuration files for the components, by name.
    pub files: BTreeMap<String, FileSpec>,
    /// How people log in to the API.
    pub authentication: super::AuthenticationSpec,
    /// `None`: no list restricts kubelets' certificates, unless the cluster has a company CA.
    pub serving_certificates: Option<super::ServingCertificatesSpec>,
    /// Hardening.
    pub security: super::SecuritySpec,
    /// Who can scrape the metrics.
    pub metrics: super::MetricsSpec,
    /// Where problems are sent.
    pub alerts: super::AlertsSpec,
}

/// `spec.vip`
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(transform = super::schema::all_optional))]
pub struct VipSpec {
    /// How packets reach the VIP's holder. With `layer2`, the control-plane hosts share the VIP's network. With `routed`, a routing
    /// daemon or a provider delivers them, and the hosts can be on any subnets. `routed` requires feature level 2.
    #[serde(skip_serializing_if = "VipMode::is_default")]
    #[cfg_attr(feature = "schema", schemars(extend("default" = VipMode::default())))]
    pub mode: VipMode,
    /// At most one address per IP family, with the prefix length of the hosts' network. The prefix is used to find the
    /// interface. A routed VIP is a /32 or a /128. Required unless `spec.endpoint` is set.
    #[cfg_attr(feature = "schema", schemars(with = "Vec<String>", extend("items" = super::schema::strings(&["10.77.0.100/24"]))))]
    pub addresses: Vec<AddressPrefix>,
    /// The interface that the VIP is assigned to. `auto` selects the interface whose network contains the VIP, or the loopback
    /// for a routed VIP.
    #[cfg_attr(feature = "schema", schemars(with = "String", default, example = &"eth0"))]
    pub interface: Interface,
    /// A preset lease duration: `fast` (60 ms) for one switch and idle hosts, `lan` (250 ms) for one site, `wan` (2 s)
    /// for several sites. After a host fails, the VIP is unavailable for about this long.
    // `None` if `lease_ms` is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(extend("default" = Profile::default())))]
    pub profile: Option<Profile>,
    /// The lease duration in milliseconds. An alternative to `profile`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(range(min = 40, max = 2000)))]
    pub lease_ms: Option<u32>,
    /// Host names, in order of preference for acquiring the VIP when no host holds it.
    #[cfg_attr(feature = "schema", schemars(default, extend("items" = super::schema::strings(&["cp1"]))))]
    pub preference: Vec<String>,
    /// Whether a preferred host takes the VIP back from another host once it can serve again.
    #[cfg_attr(feature = "schema", schemars(default))]
    pub failback: bool,
    /// A command that the VIP's holder runs and repeats, to move the address through a provider's API.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_acquire: Option<super::OnAcquire>,
    /// Up to 8 addresses on the hosts' own links, which replace the default route's next hops as the evidence that a host reaches
    /// the clients. They are probed with ARP or neighbor discovery, and one reply is enough. Requires feature level 3.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "schema", schemars(length(max = super::vip_track::ADDRESSES_MAX), extend("items" = super::schema::strings(&["10.77.0.1"]))))]
    pub track: Vec<IpAddr>,
    /// Up to 16 TCP ports at the VIP that Services of type `LoadBalancer` can get. The ports of khactl and Kubernetes, including the
    /// node port range, are refused. Requires feature level 3.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "schema", schemars(length(max = super::service_ports::PORTS_MAX), extend("items" = {"type": "integer", "minimum": 1, "maximum": 65535, "examples": [443]})))]
    pub service_ports: Vec<u16>,
}

impl VipSpec {
    /// Whether there is a VIP, and routers deliver it.
    pub fn is_routed(&self) -> bool {
        self.mode == VipMode::Routed && !self.addresses.is_empty()
    }

    /// The lease time in milliseconds.
    pub fn lease_ms(&self) -> u32 {
        self.lease_ms
            .unwrap_or_else(|| self.profile.unwrap_or_default().lease_ms())
    }
}

/// `spec.vip.mode`
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub enum VipMode {
    /// The holder announces the VIP with ARP and NDP.
    #[default]
    Layer2,
    /// A routing daemon or a provider delivers the VIP.
    Routed,
}

impl VipMode {
    #[expect(
        clippy::trivially_copy_pass_by_ref,
        reason = "serde passes a reference"
    )]
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// `spec.vip.interface`
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Interface {
    /// The interface whose network holds the VIP.
    #[default]
    Auto,
    /// The interface of this name.
    Named(String),
}

impl fmt::Display for Interface {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Auto => "auto",
            Self::Named(name) => name,
        })
    }
}

impl Serialize for Interface {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// `spec.vip.profile`: the trade-off between the speed of a failover and the delay that the lease tolerates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub enum Profile {
    /// One switch, idle hosts.
    Fast,
    /// One site.
    #[default]
    Lan,
    /// Several sites.
    Wan,
}

impl Profile {
    /// The name in the spec.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Fast => "fast",
            Self::Lan => "lan",
            Self::Wan => "wan",
        }
    }

    /// The lease time in milliseconds (docs/internals/lease.md, T).
    pub const fn lease_ms(self) -> u32 {
        match self {
            Self::Fast => 60,
            Self::Lan => 250,
            Self::Wan => 2000,
        }
    }
}

/// `spec.balancer`
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(default))]
pub struct BalancerSpec {
    /// The port that the balancer listens on, on the VIP and on 127.0.0.1.
    #[cfg_attr(feature = "schema", schemars(range(min = 1, max = 65_535)))]
    pub port: u16,
    /// How the balancer selects an API server for a connection.
    pub method: BalanceMethod,
    /// Health checks of the API servers.
    pub health: HealthSpec,
    /// Weights by host name, for the methods that use weights. A host that is not listed has weight 1.
    #[cfg_attr(feature = "schema", schemars(extend("additionalProperties" = {"type": "integer", "minimum": 1, "maximum": 100})))]
    pub weights: BTreeMap<String, u8>,
    /// Whether to send the client address to backends in a PROXY protocol version 2 header. Only in `external` mode.
    pub proxy_protocol: bool,
    /// Limits on client connections.
    pub limits: BalancerLimits,
    /// Whether the balancer sends an unanswered TLS handshake to another API server. `false` requires feature level 1.
    #[serde(skip_serializing_if = "Clone::clone")]
    #[cfg_attr(feature = "schema", schemars(extend("default" = true)))]
    pub replay_handshake: bool,
}

/// `spec.balancer.method`
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub enum BalanceMethod {
    /// Each in turn.
    #[default]
    RoundRobin,
    /// Each in turn, as often as its weight says.
    WeightedRoundRobin,
    /// The one with the fewest open connections.
    LeastConnections,
    /// The same one for the same client address.
    SourceHash,
}

impl BalanceMethod {
    /// The name in the spec.
    pub const fn name(self) -> &'static str {
        match self {
            Self::RoundRobin => "round-robin",
            Self::WeightedRoundRobin => "weighted-round-robin",
            Self::LeastConnections => "least-connections",
            Self::SourceHash => "source-hash",
        }
    }
}

/// `spec.balancer.health`
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(default))]
pub struct HealthSpec {
    /// Whether the check uses TLS.
    pub scheme: HealthScheme,
    /// The request path. Only status 200 counts as healthy.
    #[cfg_attr(feature = "schema", schemars(example = &"/healthz"))]
    pub path: String,
    /// The CA that verifies the API servers' certificates, as an absolute path on every host. If empty, `managed` mode
    /// uses the cluster CA and `external` mode does not verify certificates.
    #[cfg_attr(feature = "schema", schemars(example = &"/etc/kubernetes/pki/ca.crt"))]
    pub ca_file: String,
    /// The interval between checks, in milliseconds.
    #[cfg_attr(feature = "schema", schemars(range(min = 10, max = 60_000)))]
    pub period_ms: u32,
    /// The time after which an unanswered check fails, in milliseconds.
    #[cfg_attr(feature = "schema", schemars(range(min = 10, max = 60_000)))]
    pub timeout_ms: u32,
    /// Consecutive successful checks that mark an API server healthy.
    #[cfg_attr(feature = "schema", schemars(range(min = 1, max = 20)))]
    pub rise: u8,
    /// Consecutive failed checks that mark an API server unhealthy.
    #[cfg_attr(feature = "schema", schemars(range(min = 1, max = 20)))]
    pub fall: u8,
}

/// `spec.raft`
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(default))]
pub struct RaftSpec {
    /// The interval between the leader's heartbeats, in milliseconds. At most half of the minimum election timeout.
    #[cfg_attr(feature = "schema", schemars(range(min = 10, max = 60_000)))]
    pub heartbeat_ms: u32,
    /// The minimum and maximum time without a message from the leader before a follower starts an election, in
    /// milliseconds.
    #[cfg_attr(feature = "schema", schemars(inner(range(min = 10, max = 60_000))))]
    pub election_timeout_ms: [u32; 2],
}

/// `spec.controlPlane`
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(transform = super::schema::all_optional))]
pub struct ControlPlaneSpec {
    /// Who runs the control plane. In `managed` mode, khactl does. In `external` mode, another tool does, and khactl
    /// provides only the VIP and the balancer.
    #[cfg_attr(feature = "schema", schemars(default))]
    pub mode: Mode,
    /// The control plane that another tool runs. Only in `external` mode.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub external: Option<ExternalSpec>,
    /// The Kubernetes version in the bundle, v1.20.0 or later. Required in `managed` mode, and allowed only there.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(with = "String", example = &"v1.34.3"))]
    pub kubernetes_version: Option<KubernetesVersion>,
    /// The absolute path of the bundle directory, the same on every host. Required in `managed` mode, and allowed only
    /// there.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(example = &"/opt/khactl/bundles/v1.34.3"))]
    pub bundle: Option<String>,
    /// Whether the API servers get `goaway-chance=0.001`, and the controller managers
    /// `kube-api-qps=200` and `kube-api-burst=300`, unless `extraArgs` has other values. A new
    /// cluster gets `true`. Only in `managed` mode. Requires feature level 7.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recommended_flags: Option<bool>,
    /// Settings for kube-apiserver.
    pub api_server: ApiServerSpec,
    /// Settings for kube-controller-manager.
    #[serde(skip_serializing_if = "ComponentSpec::is_default")]
    pub controller_manager: ComponentSpec,
    /// Settings for kube-scheduler.
    #[serde(skip_serializing_if = "ComponentSpec::is_default")]
    pub scheduler: ComponentSpec,
    /// Settings for etcd.
    #[serde(skip_serializing_if = "ComponentSpec::is_default")]
    #[cfg_attr(feature = "schema", schemars(with = "super::schema::EtcdSpec"))]
    pub etcd: ComponentSpec,
}

impl ControlPlaneSpec {
    /// The operator's arguments for a component; khavip takes none.
    pub fn extra_args(&self, component: ComponentName) -> Option<&ExtraArgs> {
        match component {
            ComponentName::Khavip => None,
            ComponentName::Etcd => Some(&self.etcd.extra_args),
            ComponentName::KubeApiserver => Some(&self.api_server.extra_args),
            ComponentName::KubeControllerManager => Some(&self.controller_manager.extra_args),
            ComponentName::KubeScheduler => Some(&self.scheduler.extra_args),
        }
    }

    /// A component's configured probes, or its defaults.
    pub fn probes(&self, component: ComponentName) -> Probes {
        let own = match component {
            ComponentName::Khavip => None,
            ComponentName::Etcd => self.etcd.probes.clone(),
            ComponentName::KubeApiserver => self.api_server.probes.clone(),
            ComponentName::KubeControllerManager => self.controller_manager.probes.clone(),
            ComponentName::KubeScheduler => self.scheduler.probes.clone(),
        };
        own.unwrap_or_else(|| Probes::of(component))
    }

    /// A component's leader election settings; meaningful only if it elects a leader.
    pub fn leader_election(&self, component: ComponentName) -> LeaderElection {
        let own = match component {
            ComponentName::KubeControllerManager => self.controller_manager.leader_election,
            ComponentName::KubeScheduler => self.scheduler.leader_election,
            _ => None,
        };
        own.unwrap_or_default()
    }
}

/// `spec.controlPlane.mode`
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub enum Mode {
    /// khactl runs etcd and the control plane.
    #[default]
    Managed,
    /// Something else does; khactl gives it the VIP and the balancer.
    External,
}

/// `spec.controlPlane.external`
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ExternalSpec {
    /// The API server addresses. If empty, the balancer uses each control plane host's address with `apiServer.port`.
    #[cfg_attr(feature = "schema", schemars(default, extend("items" = super::schema::strings(&["10.77.0.11:6443", "[fd00::12]:6443"]))))]
    pub backends: Vec<SocketAddr>,
}

/// `spec.controlPlane.apiServer`
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(default))]
pub struct ApiServerSpec {
    /// The port that kube-apiserver listens on, on its host's address.
    #[cfg_attr(feature = "schema", schemars(range(min = 1, max = 65_535)))]
    pub port: u16,
    /// Additional DNS names and IP addresses for the serving certificate.
    #[cfg_attr(feature = "schema", schemars(extend("items" = super::schema::strings(&["api.example.org", "192.0.2.10"]))))]
    pub extra_sans: Vec<String>,
    /// Additional arguments, without the leading dashes. They override the arguments that khactl sets. A list repeats
    /// the flag.
    #[cfg_attr(feature = "schema", schemars(with = "BTreeMap<String, String>", extend("additionalProperties" = super::schema::flag_values())))]
    pub extra_args: ExtraArgs,
    /// Additional environment variables. They are stored unencrypted.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[cfg_attr(feature = "schema", schemars(extend("additionalProperties" = super::schema::strings(&["2GiB"]))))]
    pub extra_env: BTreeMap<String, String>,
    /// The startup, liveness and readiness probes.
    // `None` stands for `Probes::of`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub probes: Option<Probes>,
}

/// The settings of a component that has no others.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(default))]
pub struct ComponentSpec {
    /// Additional arguments, without the leading dashes. They override the arguments that khactl sets. A list repeats
    /// the flag.
    #[cfg_attr(feature = "schema", schemars(with = "BTreeMap<String, String>", extend("additionalProperties" = super::schema::flag_values())))]
    pub extra_args: ExtraArgs,
    /// Additional environment variables. They are stored unencrypted.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[cfg_attr(feature = "schema", schemars(extend("additionalProperties" = super::schema::strings(&["2GiB"]))))]
    pub extra_env: BTreeMap<String, String>,
    /// The startup, liveness and readiness probes.
    // `None` stands for `Probes::of`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub probes: Option<Probes>,
    /// Leader election timing: how long a leader holds its Lease and how soon another instance takes over. Durations
    /// have a unit, `s` or `ms`.
    // `None` stands for the default, and for etcd, which has no such setting.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leader_election: Option<LeaderElection>,
    /// Only etcd has a profile.
    #[serde(skip_serializing_if = "EtcdProfile::is_default")]
    #[cfg_attr(feature = "schema", schemars(skip))]
    pub profile: EtcdProfile,
    /// Only for etcd: the time between khad's comparisons of the members. `None` leaves them to etcd,
    /// and so does 0, which is written as `never`.
    #[serde(
        rename = "compareEvery",
        skip_serializing_if = "Option::is_none",
        serialize_with = "super::repair::optional_with_unit"
    )]
    #[cfg_attr(feature = "schema", schemars(skip))]
    pub compare_every_s: Option<u32>,
}

impl ComponentSpec {
    /// How often khad compares etcd's members, if it does.
    pub fn comparison_interval_s(&self) -> Option<u32> {
        self.compare_every_s.filter(|seconds| *seconds > 0)
    }

    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// `spec.network`
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(transform = super::schema::all_optional))]
pub struct NetworkSpec {
    /// The pod network. For dual-stack, one range of each IP family, separated by a comma or as a list.
    #[cfg_attr(feature = "schema", schemars(schema_with = "super::schema::cidrs", example = &"10.244.0.0/16", extend("default" = super::reading::default_networks()[0])))]
    pub pod_cidr: Cidrs,
    /// The service network, in the same form. The first range of both networks must be of the hosts' IP family.
    #[cfg_attr(feature = "schema", schemars(schema_with = "super::schema::cidrs", example = &"10.96.0.0/12", extend("default" = super::reading::default_networks()[1])))]
    pub service_cidr: Cidrs,
    /// The DNS domain of services.
    #[cfg_attr(feature = "schema", schemars(example = &"cluster.local", extend("default" = super::reading::CLUSTER_DOMAIN)))]
    pub cluster_domain: String,
}

impl NetworkSpec {
    /// The address of the `kubernetes` Service: the first in the service network.
    pub fn first_service_address(&self) -> IpAddr {
        // Validation rejects a service network of one address, and the fallback would be harmless.
        let range = self.service_cidr.primary;
        range.nth(1).unwrap_or_else(|| range.network())
    }
}

/// A released version of Kubernetes, as `v1.20.2`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KubernetesVersion {
    pub major: u16,
    /// The release line.
    pub minor: u16,
    /// The patch release.
    pub patch: u16,
}

impl KubernetesVersion {
    /// Reads `vMAJOR.MINOR.PATCH`; none for anything else, pre-releases included.
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.strip_prefix('v')?.split('.').map(|part| {
            let plain = part.bytes().all(|byte| byte.is_ascii_digit())
                && (part == "0" || !part.starts_with('0'));
            plain.then(|| part.parse::<u16>().ok()).flatten()
        });
        let version = Self {
            major: parts.next()??,
            minor: parts.next()??,
            patch: parts.next()??,
        };
        parts.next().is_none().then_some(version)
    }
}

impl fmt::Display for KubernetesVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "v{}.{}.{}", self.major, self.minor, self.patch)
    }
}

impl Serialize for KubernetesVersion {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl Default for BalancerSpec {
    fn default() -> Self {
        Self {
            port: API_PORT,
            method: BalanceMethod::default(),
            health: HealthSpec::default(),
            weights: BTreeMap::new(),
            proxy_protocol: false,
            limits: BalancerLimits::default(),
            replay_handshake: true,
        }
    }
}

impl Default for HealthSpec {
    fn default() -> Self {
        Self {
            scheme: HealthScheme::default(),
            path: "/readyz".to_owned(),
            ca_file: String::new(),
            period_ms: 500,
            timeout_ms: 500,
            rise: 2,
            fall: 2,
        }
    }
}

impl Default for RaftSpec {
    fn default() -> Self {
        Self {
            // Each heartbeat costs every host five iterations of the Raft loop. At 100 ms, that was most of an idle agent's work.
            heartbeat_ms: 250,
            election_timeout_ms: [500, 1000],
        }
    }
}

impl Default for ApiServerSpec {
    fn default() -> Self {
        Self {
            port: API_PORT,
            extra_sans: Vec::new(),
            extra_args: ExtraArgs::default(),
            extra_env: BTreeMap::new(),
            probes: None,
        }
    }
}
