//! Builds khavip's configuration: the lease members, the VIPs and their interface, and the balancer's backends. The executor unseals
//! and adds the lease key.

use khactl_model::facts::FencedComponent;
use khactl_model::health::Avoided;
use khactl_model::leader_lease::ELECTING;
use khactl_model::spec::Mode;
use khactl_model::state::{EtcdStage, Key, Role};
use std::net::SocketAddr;

use crate::effect::{Backend, Health, LeaseMember, Limits, VipConfig};
use crate::host::cx::Cx;
use crate::spec::vip_preference::preference;

/// Sent instead of the CA if the configured file has never been readable. Every backend then fails its check, so this host does not
/// acquire the VIP.
const UNREADABLE_CA: &str = "# the file could not be read\n";

/// The whole desired state of this host's khavip.
pub fn vip_config(cx: &Cx<'_>) -> VipConfig {
    let spec = cx.spec;
    // A witness may be outside the VIP's network.
    let can_hold = cx.host.role != Role::Witness;
    let vips = spec.vip.addresses.iter().filter(|_| can_hold);
    VipConfig {
        cluster_id: cx
            .state
            .cluster
            .as_ref()
            .map_or_else(String::new, |cluster| cluster.id.clone()),
        host_id: cx.host.id,
        address: cx.host.address,
        epoch: cx.state.lease.epoch,
        confirmed: cx.facts.confirmed,
        members: members(cx),
        lease_ms: spec.vip.lease_ms(),
        vips: vips.map(ToString::to_string).collect(),
        routed: can_hold && spec.vip.is_routed(),
        interface: spec.vip.interface.to_string(),
        port: spec.balancer.port,
        method: spec.balancer.method.name().to_owned(),
        backends: backends(cx),
        health: health(cx),
        proxy_protocol: spec.balancer.proxy_protocol,
        replay_handshake: spec.balancer.replay_handshake,
        limits: Limits {
            connections: spec.balancer.limits.connections,
            half_open: spec.balancer.limits.half_open,
            half_open_ms: spec.balancer.limits.half_open_ms,
        },
        fenced: fenced(cx),
        fence_orders: cx.facts.fence_orders.clone(),
        on_acquire: spec.vip.on_acquire.clone(),
        keys_revision: cx.state.keys.revision,
    }
}

/// The running leader-elected components. They need fencing, because a partitioned leader keeps acting for a while.
fn fenced(cx: &Cx<'_>) -> Vec<FencedComponent> {
    ELECTING
        .into_iter()
        .filter_map(|name| Some((name, cx.process(name)?)))
        .filter(|(_, process)| process.running && process.start_ticks > 0)
        .map(|(name, process)| FencedComponent {
            name,
            pid: process.pid,
            start_ticks: process.start_ticks,
            identity: None,
        })
        .collect()
}

fn members(cx: &Cx<'_>) -> Vec<LeaseMember> {
    let mut members: Vec<LeaseMember> = cx
        .state
        .lease
        .members
        .iter()
        .filter_map(|id| cx.state.host_by_id(*id))
        .map(|host| LeaseMember {
            host_id: host.id,
            host: host.name.clone(),
            address: host.agent_address(),
            preference: preference(cx.spec, host),
            proposer: host.role != Role::Witness,
        })
        .collect();
    members.sort_by_key(|member| member.host_id);
    members
}

fn backends(cx: &Cx<'_>) -> Vec<Backend> {
    let control_plane = &cx.spec.control_plane;
    let listed = control_plane
        .external
        .as_ref()
        .map_or(&[][..], |external| &external.backends);
    if !listed.is_empty() {
        return listed
            .iter()
            .map(|address| {
                let mut hosts = cx.state.hosts.values();
                let host = hosts.find(|host| host.address == address.ip());
                let avoided = host.and_then(|host| cx.facts.avoided.get(&host.id));
                Backend {
                    host: address.to_string(),
                    address: *address,
                    weight: host.map_or(1, |host| weight(cx, &host.name)),
                    draining: avoided.is_some(),
                    evicted: avoided == Some(&Avoided::Evicted),
                    exempt: cx.facts.is_paused,
                    congested: false,
                    overloaded: false,
                }
            })
            .collect();
    }
    let external = control_plane.mode == Mode::External;
    cx.state
        .control_planes()
        .filter(|host| external || host.etcd.stage == EtcdStage::Voter)
        .map(|host| Backend {
            host: host.name.clone(),
            address: SocketAddr::new(host.address, control_plane.api_server.port),
            weight: weight(cx, &host.name),
            // Drain hosts that are being removed or restarted, and those that fail a readiness probe, which may be stricter than the
            // balancer's checks. If all are draining, the balancer uses any that pass its checks.
            draining: host.removal.is_some()
                || cx.state.is_drained(host.id)
                || cx.facts.unready.contains(&host.id)
                || cx.facts.avoided.contains_key(&host.id),
            evicted: cx.facts.avoided.get(&host.id) == Some(&Avoided::Evicted),
            exempt: cx.facts.exempt.contains(&host.id),
            congested: cx.facts.congested.contains(&host.id),
            overloaded: cx.facts.overloaded.contains(&host.id),
        })
        .collect()
}

fn weight(cx: &Cx<'_>, host: &str) -> u8 {
    cx.spec.balancer.weights.get(host).copied().unwrap_or(1)
}

fn health(cx: &Cx<'_>) -> Health {
    let health = &cx.spec.balancer.health;
    let ca_pem = if !health.ca_file.is_empty() {
        cx.facts
            .health_ca
            .as_ref()
            .map(|ca| ca.pem.clone())
            .filter(|pem| !pem.is_empty())
            .unwrap_or_else(|| UNREADABLE_CA.to_owned())
    } else if cx.managed() {
        cx.state.trusted_pem(Key::Kubernetes).unwrap_or_default()
    } else {
        // The CA of an external control plane is not in the cluster state. An empty value turns verification off.
        String::new()
    };
    Health {
        scheme: health.scheme.name().to_owned(),
        path: health.path.clone(),
        ca_pem,
        period_ms: health.period_ms,
        timeout_ms: health.timeout_ms,
        rise: u32::from(health.rise),
        fall: u32::from(health.fall),
        identity_day: super::authenticated::identity_day(cx),
    }
}
