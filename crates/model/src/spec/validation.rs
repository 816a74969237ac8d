//! Cross-field validation. Single fields are checked while they are read, and checks against a host are in `host_check`.

use std::net::IpAddr;

use super::cluster::{API_PORT, ClusterSpec, Mode};
use super::fields::Reader;
use super::problem::Code;
use super::{AddressPrefix, HealthScheme, Interface, PodNetwork, VipSpec};
use crate::nodes::overlay_range;

/// Ports reserved for the agent, etcd and the other components.
pub(super) const RESERVED_PORTS: [(u16, &str); 8] = [
    (2379, "etcd client traffic"),
    (crate::ETCD_PEER_PORT, "etcd peer traffic"),
    (2381, "etcd health checks"),
    (9440, "agent metrics"),
    (9443, "the agents"),
    (10250, "the kubelet"),
    (10257, "kube-controller-manager"),
    (10259, "kube-scheduler"),
];

const PODS: &str = "spec.network.podCidr";
const SERVICES: &str = "spec.network.serviceCidr";

pub(crate) fn validate(spec: &ClusterSpec, r: &mut Reader) {
    vip(spec, r);
    super::vip_track::validate(&spec.vip, r);
    super::service_ports::validate(spec, r);
    lease(spec, r);
    ports(spec, r);
    health(spec, r);
    clients(spec, r);
    raft(spec, r);
    if spec.control_plane.mode == Mode::Managed {
        networks(spec, r);
    }
    backends(spec, r);
    super::authentication::validate(spec, r);
    super::security::validate(spec, r);
    super::registries::validate(spec, r);
}

/// Records a problem unless one of the paths involved already has one.
fn problem(r: &mut Reader, paths: [&str; 2], code: Code, message: String, advice: String) {
    if paths.iter().all(|path| !r.is_broken(path)) {
        r.problem(paths[0], code, message, advice);
    }
}

fn vip(spec: &ClusterSpec, r: &mut Reader) {
    const LIST: &str = "spec.vip.addresses";
    let optional = spec.endpoint.is_some() || r.is_broken("spec.endpoint");
    if spec.vip.addresses.is_empty() && !optional && !r.truncated {
        let advice = "Write the virtual IP address, for example [10.77.0.100/24].".to_owned();
        problem(
            r,
            [LIST; 2],
            Code::Missing,
            "the list has no address".to_owned(),
            advice,
        );
    }
    for (index, vip) in spec.vip.addresses.iter().enumerate() {
        let path = r.positions.item(LIST, index);
        if let Some((message, advice)) = unusable(*vip, &spec.vip) {
            problem(
                r,
                [&path, "spec.vip.mode"],
                Code::UnusableVip,
                message,
                advice,
            );
        }
        let earlier = spec.vip.addresses[..index]
            .iter()
            .find(|other| other.address().is_ipv4() == vip.address().is_ipv4());
        if let Some(earlier) = earlier {
            let family = if vip.address().is_ipv4() {
                "IPv4"
            } else {
                "IPv6"
            };
            problem(
                r,
                [&path, &path],
                Code::TwoVipsPerFamily,
                format!("{vip} is a second {family} address in addition to {earlier}"),
                "Keep one address of each family.".to_owned(),
            );
        }
    }
    for (index, host) in spec.vip.preference.iter().enumerate() {
        if spec.vip.preference[..index].contains(host) {
            let path = r.positions.item("spec.vip.preference", index);
            let message = format!("{host} is in the list twice");
            problem(
                r,
                [&path, &path],
                Code::Duplicate,
                message,
                "Keep only the first entry.".to_owned(),
            );
        }
    }
}

/// Why an address cannot be a VIP with any prefix length. The reason follows the address in a sentence.
pub fn unusable_vip_address(address: IpAddr) -> Option<&'static str> {
    let link_local = match address {
        IpAddr::V4(v4) => v4.is_link_local() || v4.is_broadcast(),
        IpAddr::V6(v6) => v6.is_unicast_link_local() || v6.to_ipv4_mapped().is_some(),
    };
    if address.is_loopback() {
        Some("is a loopback address, which no other host can reach")
    } else if address.is_multicast() {
        Some("is a multicast address")
    } else {
        (address.is_unspecified() || link_local).then_some("is not a routable address")
    }
}

/// Why an address cannot be a VIP, with advice; `None` if it can.
fn unusable(vip: AddressPrefix, spec: &VipSpec) -> Option<(String, String)> {
    let address = vip.address();
    let other = "Use a free address in the hosts' network.".to_owned();
    if let Some(reason) = unusable_vip_address(address) {
        return Some((format!("{vip} {reason}"), other));
    }
    if spec.is_routed() {
        return (vip.host_bits() > 0).then(|| {
            (
                format!("{vip} names a network, but a routed VIP is a single address"),
                format!("Write {address}/{}.", vip.prefix() + vip.host_bits()),
            )
        });
    }
    // A shorter prefix must be a typo: no link has more than 16 million hosts.
    let shortest = if address.is_ipv4() { 8 } else { 16 };
    if vip.prefix() < shortest {
        let advice = format!("Write the prefix length of the hosts' network, at least {shortest}.");
        return Some((
            format!("{vip} has a prefix of {} bits", vip.prefix()),
            advice,
        ));
    }
    if vip.host_bits() == 0 {
        let advice =
            "Write the prefix of the hosts' network, or name the interface in spec.vip.interface."
                .to_owned();
        return (spec.interface == Interface::Auto).then(|| {
            (
                format!("{vip} has no network from which to detect the interface"),
                advice,
            )
        });
    }
    // RFC 3021: a network of two addresses has no network address.
    if vip.host_bits() > 1 && address == vip.network() {
        return Some((format!("{vip} is the address of the network itself"), other));
    }
    if vip.host_bits() > 1 && address.is_ipv4() && address == vip.last() {
        return Some((
            format!("{vip} is the broadcast address of its network"),
            other,
        ));
    }
    None
}

fn lease(spec: &ClusterSpec, r: &mut Reader) {
    if let (Some(profile), Some(lease_ms)) = (spec.vip.profile, spec.vip.lease_ms) {
        let time = profile.lease_ms();
        problem(
            r,
            ["spec.vip.leaseMs", "spec.vip.profile"],
            Code::Exclusive,
            format!("leaseMs is {lease_ms}, but spec.vip.profile sets {time}"),
            "Keep one of the two.".to_owned(),
        );
    }
}

fn ports(spec: &ClusterSpec, r: &mut Reader) {
    let managed = spec.control_plane.mode == Mode::Managed;
    for (path, port, asked) in [
        ("spec.balancer.port", spec.balancer.port, true),
        (
            "spec.controlPlane.apiServer.port",
            spec.control_plane.api_server.port,
            managed,
        ),
    ] {
        let owner = RESERVED_PORTS
            .iter()
            .find(|(reserved, _)| *reserved == port);
        if let (true, Some((_, owner))) = (asked, owner) {
            problem(
                r,
                [path; 2],
                Code::PortConflict,
                format!("port {port} is reserved for {owner}"),
                "Use another port, for example 6443.".to_owned(),
            );
        }
    }
}

fn health(spec: &ClusterSpec, r: &mut Reader) {
    /// The longest acceptable time for health checks to detect a failed backend.
    const DETECTION_MS_MAX: u64 = 60_000;
    const CA_FILE: &str = "spec.balancer.health.caFile";
    let health = &spec.balancer.health;
    if health.scheme == HealthScheme::Http && !health.ca_file.is_empty() {
        problem(
            r,
            [CA_FILE, "spec.balancer.health.scheme"],
            Code::Exclusive,
            format!(
                "{} is set, but scheme is http, which uses no certificate",
                health.ca_file
            ),
            "Remove it, or write scheme: https.".to_owned(),
        );
    } else if health.scheme == HealthScheme::Http && spec.control_plane.mode == Mode::Managed {
        problem(
            r,
            ["spec.balancer.health.scheme", "spec.controlPlane.mode"],
            Code::Exclusive,
            "scheme is http, but mode is managed: kube-apiserver serves only https".to_owned(),
            "Remove it.".to_owned(),
        );
    }
    let paths = ["spec.balancer.health.fall", "spec.balancer.health.periodMs"];
    let detection_ms = u64::from(health.fall) * u64::from(health.period_ms.max(health.timeout_ms));
    if detection_ms > DETECTION_MS_MAX {
        problem(
            r,
            paths,
            Code::OutOfRange,
            format!(
                "{} failed probes, one every {} ms, detect a failed backend only after {detection_ms} ms",
                health.fall,
                health.period_ms.max(health.timeout_ms)
            ),
            format!(
                "Lower fall, periodMs or timeoutMs until their product is at most {DETECTION_MS_MAX} ms."
            ),
        );
    }
}

/// Validates the PROXY protocol setting and the connection limits.
fn clients(spec: &ClusterSpec, r: &mut Reader) {
    let balancer = &spec.balancer;
    if balancer.proxy_protocol && spec.control_plane.mode == Mode::Managed {
        problem(
            r,
            ["spec.balancer.proxyProtocol", "spec.controlPlane.mode"],
            Code::Exclusive,
            "it is true, but mode is managed: kube-apiserver does not support the PROXY protocol"
                .to_owned(),
            "Remove it.".to_owned(),
        );
    }
    let limits = &balancer.limits;
    if limits.half_open > limits.connections {
        problem(
            r,
            [
                "spec.balancer.limits.halfOpen",
                "spec.balancer.limits.connections",
            ],
            Code::OutOfRange,
            format!(
                "the limit of {} half-open connections exceeds the total limit of {} connections",
                limits.half_open, limits.connections
            ),
            "Lower it, or raise connections.".to_owned(),
        );
    }
}

fn raft(spec: &ClusterSpec, r: &mut Reader) {
    const RANGE: &str = "spec.raft.electionTimeoutMs";
    let heartbeat = spec.raft.heartbeat_ms;
    let [min, max] = spec.raft.election_timeout_ms;
    // A follower waits for the maximum election timeout, which is the leader lease, plus one more election timeout. Three heartbeats
    // may therefore be lost before it starts an election.
    if u64::from(heartbeat) * 2 > u64::from(min) {
        problem(
            r,
            ["spec.raft.heartbeatMs", RANGE],
            Code::TimingOrder,
            format!(
                "heartbeatMs is {heartbeat}, more than half of the minimum election timeout, {min}"
            ),
            format!("Write at most {}, or increase {RANGE}.", min / 2),
        );
    }
    if min >= max {
        problem(
            r,
            [RANGE; 2],
            Code::TimingOrder,
            format!("the minimum timeout, {min}, is not less than the maximum, {max}"),
            "Write the minimum first, and leave a gap between the two, for example [500, 1000]."
                .to_owned(),
        );
    }
}

/// Only for managed mode. In external mode another tool owns the cluster networks, and these fields are rejected.
fn networks(spec: &ClusterSpec, r: &mut Reader) {
    let (pods, services) = (spec.network.pod_cidr, spec.network.service_cidr);
    family(spec, pods.primary, Some(services.primary), r);
    let Some(second) = pods.secondary.or(services.secondary) else {
        return;
    };
    let path = if pods.secondary.is_some() {
        PODS
    } else {
        SERVICES
    };
    let version = spec.control_plane.kubernetes_version;
    if version.is_some_and(|version| version.minor < 21) {
        let message =
            format!("{second} is a second range, and dual-stack needs Kubernetes v1.21 or later");
        let advice = "Keep one range, or use a newer bundle.".to_owned();
        problem(r, [path; 2], Code::NetworkConflict, message, advice);
    } else if pods.secondary.is_some() {
        family(spec, second, services.secondary, r);
    } else {
        let message = format!("{second} is of a family that the pod network {pods} lacks");
        let advice = format!("Add a range of that family to {PODS}.");
        problem(r, [SERVICES, PODS], Code::NetworkConflict, message, advice);
    }
}

/// The ranges of one IP family. Services may lack the second family.
fn family(
    spec: &ClusterSpec,
    pods: AddressPrefix,
    services: Option<AddressPrefix>,
    r: &mut Reader,
) {
    if let Some(services) = services {
        pods_against_services(pods, services, r);
    }
    let ranges = [(PODS, "pod", Some(pods)), (SERVICES, "service", services)];
    vips_against(spec, ranges, r);
    overlay_against(spec, ranges, r);
    if let Some(services) = services {
        service_size(services, r);
    }
    pod_size(pods, r);
}

fn pods_against_services(pods: AddressPrefix, services: AddressPrefix, r: &mut Reader) {
    if pods.address().is_ipv4() != services.address().is_ipv4() {
        problem(
            r,
            [SERVICES, PODS],
            Code::NetworkConflict,
            format!("{services} and the pod network {pods} are of different families"),
            "Write both in IPv4 or both in IPv6; for dual-stack, both in the same order."
                .to_owned(),
        );
    } else if pods.overlaps(services) {
        problem(
            r,
            [SERVICES, PODS],
            Code::NetworkConflict,
            format!("{services} overlaps the pod network {pods}"),
            "Change one of the two.".to_owned(),
        );
    }
}

fn vips_against(
    spec: &ClusterSpec,
    ranges: [(&str, &str, Option<AddressPrefix>); 2],
    r: &mut Reader,
) {
    for (index, vip) in spec.vip.addresses.iter().enumerate() {
        let vip_path = r.positions.item("spec.vip.addresses", index);
        for (path, whose, network) in ranges {
            if let Some(network) = network.filter(|network| vip.overlaps(*network)) {
                problem(
                    r,
                    [&vip_path, path],
                    Code::VipInsideClusterNetwork,
                    format!("the network of {vip} overlaps the {whose} network {network} ({path})"),
                    format!(
                        "Choose a range outside the hosts' network: set {path}, or pass --{whose}-cidr to `khactl init --vip`."
                    ),
                );
            }
        }
    }
}

fn overlay_against(
    spec: &ClusterSpec,
    ranges: [(&str, &str, Option<AddressPrefix>); 2],
    r: &mut Reader,
) {
    let builtin = spec
        .nodes
        .as_ref()
        .is_some_and(|nodes| nodes.network == PodNetwork::Builtin);
    for (path, _, range) in ranges {
        if let Some(range) = range.filter(|range| builtin && range.overlaps(overlay_range(*range)))
        {
            let message = format!(
                "{range} overlaps {}, which the built-in pod network reserves",
                overlay_range(range)
            );
            let advice = "Use another range, or set spec.nodes.network to none.".to_owned();
            problem(
                r,
                [path, "spec.nodes.network"],
                Code::NetworkConflict,
                message,
                advice,
            );
        }
    }
}

/// kube-apiserver takes at most 20 bits of service addresses.
fn service_size(services: AddressPrefix, r: &mut Reader) {
    let width = if services.address().is_ipv4() {
        32
    } else {
        128
    };
    if !(4..=20).contains(&services.host_bits()) {
        problem(
            r,
            ["spec.network.serviceCidr"; 2],
            Code::OutOfRange,
            format!("{services} has a prefix of {} bits", services.prefix()),
            format!(
                "kube-apiserver accepts prefix lengths from {} to {}.",
                width - 20,
                width - 4
            ),
        );
    }
}

/// kube-controller-manager gives each node a /24 or a /64 of the pod network, and allows at most 16 bits for the node index.
fn pod_size(pods: AddressPrefix, r: &mut Reader) {
    let node = if pods.address().is_ipv4() { 24 } else { 64 };
    if !(node - 16..=node).contains(&pods.prefix()) {
        problem(
            r,
            ["spec.network.podCidr"; 2],
            Code::OutOfRange,
            format!(
                "{pods} has a prefix of {} bits, and each node gets a /{node} of it",
                pods.prefix()
            ),
            format!("Write a prefix length from {} to {node}.", node - 16),
        );
    }
}

fn backends(spec: &ClusterSpec, r: &mut Reader) {
    const LIST: &str = "spec.controlPlane.external.backends";
    let Some(external) = &spec.control_plane.external else {
        return;
    };
    for (index, backend) in external.backends.iter().enumerate() {
        let path = r.positions.item(LIST, index);
        if external.backends[..index].contains(backend) {
            let message = format!("{backend} is in the list twice");
            problem(
                r,
                [&path, &path],
                Code::Duplicate,
                message,
                "Remove the duplicate.".to_owned(),
            );
        }
        if let Some(vip) = spec
            .vip
            .addresses
            .iter()
            .find(|vip| vip.address() == backend.ip())
        {
            problem(
                r,
                [&path, &path],
                Code::BackendIsBalancer,
                format!("{backend} is on the VIP {vip}: the balancer would connect to itself"),
                "Write the hosts' own addresses.".to_owned(),
            );
        }
        if backend.ip().is_loopback() && backend.port() == spec.balancer.port {
            problem(
                r,
                [&path, "spec.balancer.port"],
                Code::BackendIsBalancer,
                format!("the balancer listens on {backend}: it would connect to itself"),
                "Write the hosts' own addresses.".to_owned(),
            );
        }
    }
    let port = spec.control_plane.api_server.port;
    if !external.backends.is_empty() && port != API_PORT {
        problem(
            r,
            ["spec.controlPlane.apiServer.port", LIST],
            Code::Exclusive,
            format!("port is {port}, but {LIST} already sets the port of each API server"),
            "Keep one of the two.".to_owned(),
        );
    }
}
