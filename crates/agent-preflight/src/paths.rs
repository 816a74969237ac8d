//! Probes the network paths between hosts. On a member, every host of the cluster probes its own outgoing paths. Before a cluster
//! exists, this host probes the peers in the request.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::future::join_all;
use khactl_agent_state::agent::Agent;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_agent_state::views::Views;
use khactl_host::preflight::{PathTarget, path};
use khactl_model::preflight::{FullSize, PathFacts};
use khactl_model::spec::{API_PORT, Mode, ValidSpec};
use khactl_model::state::{ClusterState, Host, Role};
use khactl_model::{AGENT_PORT, ETCD_PEER_PORT};
use khactl_plan::majority_round_trip;
use khactl_plan::preflight::paths::{check as check_facts, full_size, query_failed};
use khactl_proto::v1::{self, Finding, TryPathsRequest};

use super::to_proto;

/// etcd's client and peer ports.
const ETCD_PORTS: [u16; 2] = [khactl_host::etcd::CLIENT_PORT, ETCD_PEER_PORT];
/// The remote host probes all its paths concurrently, each within five seconds.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(8);
/// An upper bound on the number of hosts in a cluster.
const PATHS_MAX: usize = 16;

pub(super) struct Paths {
    pub(super) findings: Vec<Finding>,
    pub(super) facts: Vec<PathFacts>,
    /// The round trip to a majority of the given peers plus this host. `None` if too few responded, or on a member, whose khavip
    /// measures it more accurately.
    pub(super) round_trip_us: Option<u32>,
}

/// Probes every path that can be probed from this host.
pub(super) async fn probe_all(agent: &Agent, spec: Option<&ValidSpec>, peers: &[IpAddr]) -> Paths {
    let (found, round_trip_us, facts) = if let Some(member) = agent.member() {
        let (found, paths) = of_cluster(&member).await;
        (found, None, paths)
    } else {
        let paths = to_peers(agent, spec, peers).await;
        (check_facts(&paths, false), round_trip_us(&paths), paths)
    };
    Paths {
        findings: found.into_iter().map(to_proto).collect(),
        facts,
        round_trip_us,
    }
}

/// Also `None` if there are no peers, because nothing was measured.
fn round_trip_us(paths: &[PathFacts]) -> Option<u32> {
    let answered = paths.iter().filter_map(|path| path.round_trip_us);
    majority_round_trip(paths.len(), answered).filter(|us| *us > 0)
}

/// Probes the paths from this member to all the others.
pub async fn probe_from_here(member: &Member) -> Vec<PathFacts> {
    let state = member.cluster.state();
    let own_id = member.cluster.record.host_id;
    let target = others(&state, own_id).into_iter().map(|host| {
        let target = PathTarget {
            from: member.cluster.record.host_name.clone(),
            to: host.name.clone(),
            address: host.address,
            ports: ports(&state, host),
            // A member's khavip holds the UDP port and ignores unknown senders.
            datagrams: None,
        };
        let lease_silent_ms = lease_silent_ms(&member.views, host.id);
        async move {
            PathFacts {
                lease_silent_ms,
                ..path(target).await
            }
        }
    });
    join_all(target).await
}

async fn of_cluster(member: &Member) -> (Vec<khactl_plan::preflight::Finding>, Vec<PathFacts>) {
    let state = member.cluster.state();
    let request = others(&state, member.cluster.record.host_id)
        .into_iter()
        .map(|host| async move {
            (
                host.name.as_str(),
                probe_from_peer(&member.cluster, host).await,
            )
        });
    let (mut paths, response) = tokio::join!(probe_from_here(member), join_all(request));
    let mut unchecked = Vec::new();
    for (name, response) in response {
        match response {
            Ok(more) => paths.extend(more),
            Err(why) => unchecked.push(query_failed(name, &why)),
        }
    }
    let mut found = check_facts(&paths, true);
    found.extend(unchecked);
    (found, paths)
}

/// Has another member probe its own paths.
async fn probe_from_peer(cluster: &Cluster, host: &Host) -> Result<Vec<PathFacts>, String> {
    let request = time::within(RESPONSE_TIMEOUT, TryPathsRequest {});
    let answer = cluster.peer(host.agent_address()).try_paths(request).await;
    let json = answer
        .map_err(|status| {
            AgentError::from_status("check network paths from another host", &status).cause
        })?
        .into_inner()
        .json;
    let mut paths: Vec<PathFacts> =
        serde_json::from_str(&json).map_err(|error| error.to_string())?;
    paths.truncate(PATHS_MAX);
    for path in &mut paths {
        // A host may report only its own paths.
        path.from.clone_from(&host.name);
    }
    Ok(paths)
}

async fn to_peers(agent: &Agent, spec: Option<&ValidSpec>, peers: &[IpAddr]) -> Vec<PathFacts> {
    let own = agent.config.advertise_address;
    let mut ports = vec![AGENT_PORT];
    if let Some(spec) = spec
        && spec.control_plane.mode == Mode::Managed
    {
        ports.push(spec.control_plane.api_server.port);
        ports.extend(ETCD_PORTS);
    }
    let target = peers
        .iter()
        .filter(|peer| Some(**peer) != own)
        .map(|peer| PathTarget {
            from: agent.config.host_name.clone(),
            to: peer.to_string(),
            address: *peer,
            ports: ports.clone(),
            datagrams: Some(AGENT_PORT),
        });
    join_all(target.map(path)).await
}

/// Pings the members from a host that is about to join. Their kernels answer, so their version does not matter.
pub(super) async fn to_members(from: &str, members: &[v1::Member]) -> Vec<PathFacts> {
    let probes = members.iter().filter_map(|member| {
        let address = member.address.parse::<SocketAddr>().ok()?;
        Some(ping(from, member.name.clone(), address.ip()))
    });
    join_all(probes).await
}

async fn ping(from: &str, to: String, address: IpAddr) -> PathFacts {
    path(PathTarget {
        from: from.to_owned(),
        to,
        address,
        ports: Vec::new(),
        datagrams: None,
    })
    .await
}

/// Completes the error of a connection to `endpoint` that has stalled. A TLS handshake needs full-size packets, so a path that
/// drops them looks like a host that does not answer.
pub async fn explain_stall(from: &str, endpoint: &str, error: AgentError) -> AgentError {
    let addresses = tokio::net::lookup_host(endpoint).await;
    // A join reports the error of the name's last address.
    let Some(address) = addresses.ok().and_then(Iterator::last) else {
        return error;
    };
    let facts = ping(from, address.ip().to_string(), address.ip()).await;
    with_path(error, &facts)
}

fn with_path(mut error: AgentError, facts: &PathFacts) -> AgentError {
    match (&facts.full_size, full_size(facts)) {
        (FullSize::Lost { .. }, Some(found)) => {
            error.cause = format!("{}\n{} ({})", error.cause, found.finding, found.code);
            error.advice = found.cure;
        }
        (FullSize::Silent | FullSize::Untried(_), _) => error.advice.push_str(
            "\nif the port is open, the path may drop full-size packets: compare the MTUs of both hosts and of the network \
             between them",
        ),
        _ => {}
    }
    error
}

fn others(state: &ClusterState, own_id: u64) -> Vec<&Host> {
    let hosts = state.hosts.values();
    hosts.filter(|host| host.id != own_id).collect()
}

/// The ports on `host` that the other hosts connect to.
fn ports(state: &ClusterState, host: &Host) -> Vec<u16> {
    let mut ports = vec![AGENT_PORT];
    if state.runs_etcd() {
        ports.extend(ETCD_PORTS);
        if host.role == Role::ControlPlane {
            ports.push(api_port(state));
        }
    }
    ports
}

fn api_port(state: &ClusterState) -> u16 {
    let spec = state.readable_spec();
    spec.map_or(API_PORT, |spec| spec.control_plane.api_server.port)
}

/// How long the local khavip has received nothing from that host's khavip. `None` if the local khavip has no status, or if that host
/// does not take part in the lease.
pub fn lease_silent_ms(views: &Views, host_id: u64) -> Option<u32> {
    let view = views.vip.borrow();
    let peers = &view.fact.as_ref()?.measured.peers;
    let peer = peers.iter().find(|peer| peer.host_id == host_id)?;
    Some(peer.silent_ms)
}

#[cfg(test)]
mod tests {
    use super::*;
    use khactl_model::command::SealedCa;
    use khactl_model::state::{EtcdMember, EtcdStage};

    fn host(role: Role) -> Host {
        Host {
            id: 2,
            name: "cp2".to_owned(),
            address: [10, 77, 0, 12].into(),
            role,
            key_pin: String::new(),
            etcd: EtcdMember {
                generation: 0,
                stage: EtcdStage::Voter,
                member_id: 7,
                initial_cluster: String::new(),
                started: true,
                alone: false,
            },
            admitted_at_ms: 0,
            removal: None,
            restarts: std::collections::BTreeMap::new(),
        }
    }

    #[test]
    fn a_stalled_connection_names_the_mtu_unless_full_size_packets_pass() {
        let explained = |full_size: &str| {
            let json = format!(
                r#"{{"from":"cp2","to":"cp1","address":"10.77.0.11","ports":{{}},"full_size":{full_size}}}"#
            );
            let error = AgentError::new("KHA2069", "join", "no response", "check");
            with_path(error, &serde_json::from_str(&json).unwrap())
        };
        let lost = explained(r#"{"lost":{"mtu":1500,"passes":1450}}"#);
        assert!(lost.cause.contains("had 1450 bytes"), "{lost}");
        // No size that passes is known.
        let lost = explained(r#"{"lost":{"mtu":1500}}"#);
        assert!(lost.cause.ends_with("(KHA1132)"), "{lost}");
        assert!(explained(r#""silent""#).advice.contains("MTU"));
        assert_eq!(explained(r#"{"passes":{"mtu":1500}}"#).advice, "check");
    }

    #[test]
    fn only_ports_at_which_a_host_serves_the_others_are_tried() {
        let mut state = ClusterState::default();
        assert_eq!(ports(&state, &host(Role::ControlPlane)), [9443]);
        let etcd = SealedCa {
            name: "etcd".to_owned(),
            certificate_pem: String::new(),
            sealed_key: Vec::new(),
        };
        state.authorities.insert("etcd".to_owned(), etcd);
        assert_eq!(
            ports(&state, &host(Role::ControlPlane)),
            [9443, 2379, 2380, 6443]
        );
        assert_eq!(ports(&state, &host(Role::Witness)), [9443, 2379, 2380]);
    }
}
