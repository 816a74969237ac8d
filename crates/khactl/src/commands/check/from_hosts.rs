//! Requests from the hosts' own network: to a Service, and from each API server to the Pods. Webhooks and aggregated APIs need both.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use futures::future::join_all;
use khactl_errors::codes;
use khactl_kube::check::pods::{PORT, cluster_ip, nodes_of};
use khactl_kube::check::{Fault, Outcome, Pod, Session, retry};
use khactl_kube::{Api, check};
use khactl_model::spec::{ControlPlaneNodes, PodNetwork};
use khactl_model::status::states;
use tokio::net::TcpStream;

use super::api_servers::redirected;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// A restricted Pod cannot use its host's network, so the command connects by itself if it runs on a member with a kubelet.
pub(super) async fn service(session: &Session, pods: &[Pod]) -> Outcome {
    let nodes = (session.cluster.spec.as_ref()).and_then(|spec| spec.nodes.as_ref());
    let has_kubelets = nodes.is_some_and(|it| it.control_plane != ControlPlaneNodes::None);
    let is_local = |address: IpAddr| UdpSocket::bind((address, 0)).is_ok();
    let own = session.cluster.status.hosts.iter().find(|host| {
        let is_node = (has_kubelets && host.role != states::WITNESS)
            || pods.iter().any(|pod| pod.node == host.name);
        is_node && host.address.parse().is_ok_and(is_local)
    });
    let Some(own) = own else {
        return Outcome::skipped("the command does not run on a member with a kubelet");
    };
    let attempt = || async {
        let server = SocketAddr::new(cluster_ip(session).await?, PORT);
        let cause = match tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(server)).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "no answer".to_owned(),
        };
        Err(Fault::new(
            codes::CHECK_HOST_SERVICE_FAILED,
            format!(
                "{} cannot connect to a Service at {server}: {cause}",
                own.name
            ),
            "give each host a default route, or a permanent route to the Service range (to try it, run `ip route add RANGE dev INTERFACE`); then check its firewall",
        ))
    };
    let detail = format!("a cluster IP answers the host network of {}", own.name);
    Outcome::of([retry(session.timeout, attempt).await], detail)
}

/// Each API server fetches every Pod's name through the Pod's proxy subresource.
pub(super) async fn api_servers(session: &Session, pods: &[Pod]) -> Outcome {
    let cluster = &session.cluster;
    let in_network = cluster.spec.as_ref().filter(|spec| {
        let nodes = spec.nodes.as_ref();
        nodes.is_some_and(|it| {
            it.network == PodNetwork::Builtin || it.control_plane != ControlPlaneNodes::None
        })
    });
    let Some(spec) = in_network else {
        return Outcome::skipped("the control-plane hosts are not known to be in the pod network");
    };
    let servers = (cluster.status.hosts.iter())
        .filter(|host| {
            host.role != states::WITNESS && !cluster.status.maintenance.contains(&host.name)
        })
        .filter_map(|host| Some((&host.name, host.address.parse().ok()?)));
    let trials = servers.map(|(name, address)| {
        let to = SocketAddr::new(address, spec.control_plane.api_server.port);
        retry(session.timeout, move || call_pods(session, name, to, pods))
    });
    let detail = format!("each API server reaches a Pod on {}", nodes_of(pods));
    Outcome::of(join_all(trials).await, detail)
}

async fn call_pods(
    session: &Session,
    host: &str,
    server: SocketAddr,
    pods: &[Pod],
) -> Result<(), Fault> {
    let fault = |cause: String| {
        let advice = "let the pod network's traffic pass between that host and the nodes; see `khactl network`, or the logs of your network plug-in";
        Fault::new(
            codes::CHECK_API_TO_POD_FAILED,
            format!("the API server on {host} {cause}"),
            advice,
        )
    };
    let api = Api::from_kubeconfig(&redirected(&session.cluster.kubeconfig, server));
    let api = api.map_err(|error| fault(format!("cannot be used: {error}")))?;
    for pod in pods {
        let path = session.path(&format!("pods/{}:{PORT}/proxy/name", pod.name));
        let cause = match check::log(&api, &path).await {
            Ok(answer) if answer.trim() == pod.name => continue,
            Ok(_) => "another server answers".to_owned(),
            Err(error) => error.to_string(),
        };
        return Err(fault(format!(
            "does not reach a Pod on {}: {cause}",
            pod.node
        )));
    }
    Ok(())
}
