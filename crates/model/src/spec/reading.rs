//! Reads a `ClusterSpec` from a YAML tree. Defines the fields and their defaults.

use super::cluster::{
    API_VERSION, ApiServerSpec, BalancerSpec, ClusterSpec, ComponentSpec, ControlPlaneSpec,
    ExternalSpec, HealthSpec, Interface, KIND, Mode, NetworkSpec, Profile, RaftSpec, VipMode,
    VipSpec,
};
use super::fields::{Fields, Reader, Refusal, Scalar};
use super::leader_election;
use super::limits::BalancerLimits;
use super::own_arguments;
use super::probe_reading;
use super::problem::Code;
use super::scalars;
use super::tree::{Node, Tree};
use super::{
    AddressPrefix, KnownNetworks, addons, cidrs, endpoint, extra_args, files, vip_address,
};
use crate::component::ComponentName;
use crate::leader_lease;

/// The default of `network.clusterDomain`.
pub(super) const CLUSTER_DOMAIN: &str = "cluster.local";

/// The result of reading. If `reader` has problems, the unreadable fields have their defaults.
pub(crate) struct Reading {
    pub(crate) spec: ClusterSpec,
    pub(crate) reader: Reader,
}

pub(crate) fn read(text: &str, networks: KnownNetworks) -> Reading {
    let tree = Tree::read(text);
    let mut reader = Reader {
        problems: tree.problems,
        truncated: tree.truncated,
        networks,
        ..Reader::default()
    };
    let spec = cluster(&mut reader, tree.root.as_ref());
    Reading { spec, reader }
}

fn cluster(r: &mut Reader, root: Option<&Node>) -> ClusterSpec {
    let top = r.root(root, &["apiVersion", "kind", "metadata", "spec"]);
    let kind_advice =
        format!("Begin the file with \"apiVersion: {API_VERSION}\" and \"kind: {KIND}\".");
    r.required(&top, "apiVersion", &kind_advice, constant(API_VERSION));
    r.required(&top, "kind", &kind_advice, constant(KIND));
    let metadata = r.section(&top, "metadata", &["name", "labels", "annotations"]);
    // Other tools add these to any manifest. khactl does not store them.
    for name in ["labels", "annotations"] {
        r.map(&metadata, name, scalars::text, |_| Ok(()));
    }
    let name = r.required(
        &metadata,
        "name",
        "Name the cluster, for example prod.",
        scalars::cluster_name,
    );
    let spec = r.section(
        &top,
        "spec",
        &[
            "vip",
            "balancer",
            "raft",
            "controlPlane",
            "network",
            "backup",
            "repair",
            "failover",
            "endpoint",
            "addons",
            "nodes",
            "files",
            "authentication",
            "servingCertificates",
            "security",
            "metrics",
            "alerts",
        ],
    );
    let read = ClusterSpec {
        name: name.unwrap_or_default(),
        vip: vip(r, &spec),
        balancer: balancer(r, &spec),
        raft: raft(r, &spec),
        control_plane: control_plane(r, &spec),
        network: network(r, &spec),
        backup: super::backup::read(r, &spec),
        repair: super::repair::read(r, &spec),
        failover: super::failover::read(r, &spec),
        endpoint: r.optional(&spec, "endpoint", endpoint::read),
        addons: addons::read(r, &spec),
        nodes: super::nodes::read(r, &spec),
        files: files::read(r, &spec),
        authentication: super::authentication::read(r, &spec),
        serving_certificates: super::serving::read(r, &spec),
        security: super::security::read(r, &spec),
        metrics: super::monitoring::metrics(r, &spec),
        alerts: super::monitoring::alerts(r, &spec),
    };
    for name in [
        "endpoint",
        "addons",
        "nodes",
        "files",
        "authentication",
        "servingCertificates",
        "security",
    ] {
        if read.control_plane.mode == Mode::External && spec.has(name) {
            r.problem(
                &spec.path(name),
                Code::ModeConflict,
                format!("{name} is set, but mode is external: khactl has no access to this cluster's API or certificates"),
                "Remove it, and set it in the tool that runs the control plane.",
            );
        }
    }
    if read.control_plane.mode == Mode::External && spec.has("backup") {
        r.problem(
            &spec.path("backup"),
            Code::ModeConflict,
            "backup is set, but mode is external: khactl does not run this cluster's etcd",
            "Remove it, and back up etcd with the tool that runs it.",
        );
    }
    if read.control_plane.mode == Mode::External && spec.has("network") {
        r.problem(
            &spec.path("network"),
            Code::ModeConflict,
            "network is set, but mode is external: khactl does not configure the cluster's networks",
            "Remove it: it has no effect in this mode.",
        );
    }
    read
}

/// Parses a field with one allowed value, such as `kind`.
fn constant(only: &'static str) -> impl Fn(Scalar<'_>) -> Result<(), Refusal> {
    move |scalar| {
        if scalar.text == only {
            return Ok(());
        }
        Err(Refusal {
            message: format!("is not {only}"),
            advice: format!("Write {only}, or use a khactl version that supports this document."),
            code: Code::WrongKind,
        })
    }
}

fn vip(r: &mut Reader, spec: &Fields<'_>) -> VipSpec {
    let known = [
        "mode",
        "addresses",
        "interface",
        "profile",
        "leaseMs",
        "preference",
        "failback",
        "onAcquire",
        "track",
        "servicePorts",
    ];
    let vip = r.section_or(spec, "vip", &known, "addresses");
    let modes = [("layer2", VipMode::Layer2), ("routed", VipMode::Routed)];
    let mode = r.value(&vip, "mode", VipMode::default(), |scalar| {
        scalars::word(scalar, &modes, "a VIP mode")
    });
    let addresses = vip_address::read(r, &vip, mode);
    if !vip.has("addresses") && !spec.has("endpoint") {
        r.missing(
            &vip.path("addresses"),
            "Write the virtual IP address, for example [10.77.0.100/24].",
        );
    }
    let profile = r.optional(&vip, "profile", scalars::profile);
    // See docs/internals/lease.md: the minimum T is what a busy host can sustain, and the maximum is T_MAX.
    let lease_ms = r.optional(
        &vip,
        "leaseMs",
        scalars::number("a lease duration in milliseconds", 40_u32..=2000),
    );
    let is_set = vip.has("profile") || vip.has("leaseMs");
    VipSpec {
        mode,
        addresses,
        interface: r.value(&vip, "interface", Interface::Auto, scalars::interface),
        profile: profile.or((!is_set).then_some(Profile::default())),
        lease_ms,
        preference: r
            .list(&vip, "preference", scalars::host_name)
            .unwrap_or_default(),
        failback: r.value(&vip, "failback", false, scalars::flag),
        on_acquire: super::on_acquire::read(r, &vip),
        track: super::vip_track::read(r, &vip),
        service_ports: r
            .list(&vip, "servicePorts", scalars::port)
            .unwrap_or_default(),
    }
}

fn balancer(r: &mut Reader, spec: &Fields<'_>) -> BalancerSpec {
    let default = BalancerSpec::default();
    let known = [
        "port",
        "method",
        "health",
        "weights",
        "proxyProtocol",
        "limits",
        "replayHandshake",
    ];
    let balancer = r.section(spec, "balancer", &known);
    let known = [
        "scheme",
        "path",
        "caFile",
        "periodMs",
        "timeoutMs",
        "rise",
        "fall",
    ];
    let health = r.section(&balancer, "health", &known);
    BalancerSpec {
        port: r.value(&balancer, "port", default.port, scalars::port),
        method: r.value(&balancer, "method", default.method, scalars::method),
        weights: r.map(
            &balancer,
            "weights",
            scalars::host_name,
            scalars::number("a weight", 1_u8..=100),
        ),
        health: health_spec(r, &health, default.health),
        proxy_protocol: r.value(
            &balancer,
            "proxyProtocol",
            default.proxy_protocol,
            scalars::flag,
        ),
        limits: limits(r, &balancer, &default.limits),
        replay_handshake: r.value(
            &balancer,
            "replayHandshake",
            default.replay_handshake,
            scalars::flag,
        ),
    }
}

fn limits(r: &mut Reader, balancer: &Fields<'_>, default: &BalancerLimits) -> BalancerLimits {
    let limits = r.section(
        balancer,
        "limits",
        &["connections", "halfOpen", "halfOpenMs"],
    );
    let count = || scalars::number("a connection count", 16_u32..=100_000);
    let time = scalars::number("a duration in milliseconds", 100_u32..=600_000);
    let connections = r.value(&limits, "connections", default.connections, count());
    BalancerLimits {
        connections,
        half_open: r.value(
            &limits,
            "halfOpen",
            default.half_open.min(connections),
            count(),
        ),
        half_open_ms: r.value(&limits, "halfOpenMs", default.half_open_ms, time),
    }
}

fn health_spec(r: &mut Reader, health: &Fields<'_>, default: HealthSpec) -> HealthSpec {
    let time = || scalars::number("a duration in milliseconds", 10_u32..=60_000);
    let count = || scalars::number("a probe count", 1_u8..=20);
    HealthSpec {
        scheme: r.value(health, "scheme", default.scheme, scalars::scheme),
        path: r.value(health, "path", default.path, scalars::request_path),
        ca_file: r.value(
            health,
            "caFile",
            default.ca_file,
            scalars::absolute_path_or_empty,
        ),
        period_ms: r.value(health, "periodMs", default.period_ms, time()),
        timeout_ms: r.value(health, "timeoutMs", default.timeout_ms, time()),
        rise: r.value(health, "rise", default.rise, count()),
        fall: r.value(health, "fall", default.fall, count()),
    }
}

fn raft(r: &mut Reader, spec: &Fields<'_>) -> RaftSpec {
    let default = RaftSpec::default();
    let raft = r.section(spec, "raft", &["heartbeatMs", "electionTimeoutMs"]);
    let time = || scalars::number("a duration in milliseconds", 10_u32..=60_000);
    let heartbeat_ms = r.value(&raft, "heartbeatMs", default.heartbeat_ms, time());
    let range = r.sequence(&raft, "electionTimeoutMs", time());
    let path = raft.path("electionTimeoutMs");
    let election_timeout_ms = match range.as_deref() {
        None => default.election_timeout_ms,
        Some(&[min, max]) => [min, max],
        Some(other) => {
            if !r.is_broken(&path) {
                r.problem(
                    &path,
                    Code::Malformed,
                    format!(
                        "found {}, expected two",
                        khactl_errors::counted(other.len(), "number", "numbers")
                    ),
                    "Write the minimum and the maximum timeout, for example [500, 1000].",
                );
            }
            default.election_timeout_ms
        }
    };
    RaftSpec {
        heartbeat_ms,
        election_timeout_ms,
    }
}

fn control_plane(r: &mut Reader, spec: &Fields<'_>) -> ControlPlaneSpec {
    let known = [
        "mode",
        "external",
        "kubernetesVersion",
        "bundle",
        "recommendedFlags",
        "apiServer",
        "controllerManager",
        "scheduler",
        "etcd",
    ];
    let plane = r.section(spec, "controlPlane", &known);
    let mode = r.value(&plane, "mode", Mode::Managed, scalars::mode);
    let mode_is_known = !r.is_broken(&plane.path("mode"));
    let external = r.section(&plane, "external", &["backends"]);
    let backends = r
        .list(&external, "backends", scalars::socket_address)
        .unwrap_or_default();
    let kubernetes_version = r.optional(&plane, "kubernetesVersion", scalars::kubernetes_version);
    let bundle = r.optional(&plane, "bundle", scalars::absolute_path);
    if mode == Mode::Managed && mode_is_known {
        if !plane.has("kubernetesVersion") {
            r.missing(
                &plane.path("kubernetesVersion"),
                "Write the version in the bundle, for example v1.34.3.",
            );
        }
        if !plane.has("bundle") {
            r.missing(
                &plane.path("bundle"),
                "Write the bundle's path on every host, for example /opt/khactl/bundles/v1.34.3.",
            );
        }
    }
    let api_server = api_server(r, &plane);
    let control_plane = ControlPlaneSpec {
        mode,
        external: (mode == Mode::External || plane.has("external"))
            .then_some(ExternalSpec { backends }),
        kubernetes_version,
        bundle,
        recommended_flags: r.optional(&plane, "recommendedFlags", scalars::flag),
        api_server,
        controller_manager: component(
            r,
            &plane,
            "controllerManager",
            ComponentName::KubeControllerManager,
        ),
        scheduler: component(r, &plane, "scheduler", ComponentName::KubeScheduler),
        etcd: component(r, &plane, "etcd", ComponentName::Etcd),
    };
    if mode_is_known {
        refuse_fields_of_the_other_mode(r, &plane, &control_plane);
    }
    control_plane
}

fn refuse_fields_of_the_other_mode(r: &mut Reader, plane: &Fields<'_>, read: &ControlPlaneSpec) {
    if read.mode == Mode::Managed {
        if plane.has("external") {
            r.problem(
                &plane.path("external"),
                Code::ModeConflict,
                "external is set, but mode is managed",
                "Remove it, or write mode: external.",
            );
        }
        return;
    }
    let mut refused = vec![
        "kubernetesVersion",
        "bundle",
        "recommendedFlags",
        "etcd",
        "controllerManager",
        "scheduler",
    ];
    refused.retain(|name| plane.has(name));
    for name in refused {
        r.problem(
            &plane.path(name),
            Code::ModeConflict,
            format!("{name} is set, but mode is external: khactl does not run the control plane"),
            "Remove it, or write mode: managed.",
        );
    }
    for (name, given) in [
        (
            "apiServer.extraSans",
            !read.api_server.extra_sans.is_empty(),
        ),
        (
            "apiServer.extraArgs",
            !read.api_server.extra_args.is_empty(),
        ),
        ("apiServer.extraEnv", !read.api_server.extra_env.is_empty()),
        ("apiServer.probes", read.api_server.probes.is_some()),
    ] {
        if given {
            r.problem(
                &plane.path(name),
                Code::ModeConflict,
                format!("{name} is set, but mode is external: khactl does not run the API server"),
                "Remove it, and set it in the tool that runs the API server.",
            );
        }
    }
}

fn api_server(r: &mut Reader, plane: &Fields<'_>) -> ApiServerSpec {
    let default = ApiServerSpec::default();
    let known = ["port", "extraSans", "extraArgs", "extraEnv", "probes"];
    let server = r.section(plane, "apiServer", &known);
    let extra_args = extra_args::arguments(r, &server);
    let probes = probe_reading::probes(r, &server, ComponentName::KubeApiserver);
    own_arguments::refuse(r, &server, ComponentName::KubeApiserver, &extra_args);
    ApiServerSpec {
        port: r.value(&server, "port", default.port, scalars::port),
        extra_sans: r
            .list(&server, "extraSans", scalars::alternative_name)
            .unwrap_or_default(),
        extra_args,
        extra_env: extra_args::environment(r, &server, ComponentName::KubeApiserver),
        probes,
    }
}

fn component(
    r: &mut Reader,
    plane: &Fields<'_>,
    name: &str,
    component: ComponentName,
) -> ComponentSpec {
    let elects = leader_lease::ELECTING.contains(&component);
    let known: &[&str] = if elects {
        &["extraArgs", "extraEnv", "probes", "leaderElection"]
    } else {
        &["extraArgs", "extraEnv", "probes", "profile", "compareEvery"]
    };
    let section = r.section(plane, name, known);
    let extra_args = extra_args::arguments(r, &section);
    own_arguments::refuse(r, &section, component, &extra_args);
    let mut election = None;
    if elects {
        election = leader_election::leader_election(r, &section);
        leader_election::check_arguments(r, &section, |name| extra_args.get(name).cloned());
    }
    ComponentSpec {
        profile: super::etcd_profile::read(r, &section, &extra_args),
        compare_every_s: r.optional(&section, "compareEvery", |scalar| match scalar.text {
            "never" => Ok(0),
            _ => super::repair::interval(scalar),
        }),
        extra_args,
        extra_env: extra_args::environment(r, &section, component),
        probes: probe_reading::probes(r, &section, component),
        leader_election: election,
    }
}

fn network(r: &mut Reader, spec: &Fields<'_>) -> NetworkSpec {
    let network = r.section(
        spec,
        "network",
        &["podCidr", "serviceCidr", "clusterDomain"],
    );
    let [pods, services] = default_networks();
    NetworkSpec {
        pod_cidr: cidrs::read(r, &network, "podCidr", pods, "10.244.0.0/16"),
        service_cidr: cidrs::read(r, &network, "serviceCidr", services, "10.96.0.0/12"),
        cluster_domain: r.value(
            &network,
            "clusterDomain",
            CLUSTER_DOMAIN.to_owned(),
            scalars::dns_domain,
        ),
    }
}

/// The customary pod and service networks of kubeadm and flannel.
pub(super) fn default_networks() -> [AddressPrefix; 2] {
    [([10, 244, 0, 0], 16), ([10, 96, 0, 0], 12)].map(|(address, prefix)| {
        AddressPrefix::new(address.into(), prefix).expect("a prefix shorter than 32")
    })
}
