//! Requests that a node forwards between a Pod and its own network: out to another host of the cluster, and in through a NodePort.

use std::net::{IpAddr, SocketAddr};

use futures::future::join_all;
use khactl_errors::codes;
use khactl_kube::check::pods::{APP, GET, PORT};
use khactl_kube::check::{Fault, Outcome, Pod, Session, retry, shell};
use khactl_model::status::states;
use serde_json::json;

const SERVICE: &str = "web-node-port";

/// Each Pod connects to the API server of a member other than its node. Every Pod must be able to, for the `kubernetes` Service.
pub(super) async fn outward(session: &Session, clients: &[Pod]) -> Outcome {
    let (status, spec) = (&session.cluster.status, session.cluster.spec.as_ref());
    let Some(port) = spec.map(|spec| spec.control_plane.api_server.port) else {
        return Outcome::skipped("the API servers' port is not known");
    };
    let members = status.hosts.iter().filter(|host| {
        host.role != states::WITNESS
            && host.state == states::READY
            && !status.maintenance.contains(&host.name)
    });
    let routes: Vec<(&Pod, SocketAddr)> = clients
        .iter()
        .filter_map(|from| {
            let others = members.clone().filter(|host| host.name != from.node);
            let mut addresses = others.filter_map(|host| host.address.parse().ok());
            let address = addresses.find(|address| has_family_of(from, *address))?;
            Some((from, SocketAddr::new(address, port)))
        })
        .collect();
    if routes.is_empty() {
        return Outcome::skipped("no other host runs an API server");
    }
    let trials = (routes.iter())
        .map(|&(from, to)| retry(session.timeout, move || connect(session, from, to)));
    let nodes: Vec<_> = routes.iter().map(|(from, _)| from.node.as_str()).collect();
    let detail = format!(
        "a Pod reaches another host's address from {}",
        nodes.join(", ")
    );
    Outcome::of(join_all(trials).await, detail)
}

fn has_family_of(pod: &Pod, address: IpAddr) -> bool {
    pod.addresses
        .iter()
        .any(|own| own.is_ipv4() == address.is_ipv4())
}

async fn connect(session: &Session, from: &Pod, server: SocketAddr) -> Result<(), Fault> {
    // An API server answers a request without TLS with status 400.
    let output = shell(session, from, &format!("timeout 3 {GET} http://{server}/")).await?;
    if output.contains("HTTP/1.") {
        return Ok(());
    }
    Err(Fault::new(
        codes::CHECK_UPLINK_FAILED,
        format!(
            "a Pod on {} gets no answer from the host at {server}",
            from.node
        ),
        "see `khactl status`; let that node's firewall forward its Pods' packets, and turn forwarding on for its uplink",
    ))
}

/// The Pods form a ring, in which each of `clients` calls the NodePort of the next one's node. That leads only to the node's own Pod.
pub(super) async fn node_port(session: &Session, clients: &[Pod], pods: &[Pod]) -> Outcome {
    if pods.len() < 2 {
        return Outcome::skipped("Pods run on only one node");
    }
    let spec = json!({
        "type": "NodePort", "externalTrafficPolicy": "Local", "ipFamilyPolicy": "PreferDualStack",
        "selector": {"app": APP}, "ports": [{"port": PORT}],
    });
    let object = json!({"metadata": {"name": SERVICE}, "spec": spec});
    // A quota or a policy may forbid NodePorts.
    if let Err(error) = session.create("services", &object).await {
        return Outcome::skipped(format!("the cluster refuses a NodePort Service: {error}"));
    }
    let routes: Vec<(&Pod, &Pod)> = (pods.iter().zip(pods.iter().cycle().skip(1)))
        .filter(|(from, _)| clients.iter().any(|client| client.name == from.name))
        .collect();
    let trials = (routes.iter())
        .map(|&(from, to)| retry(session.timeout, move || call_node(session, from, to)));
    let nodes: Vec<_> = routes.iter().map(|(_, to)| to.node.as_str()).collect();
    let detail = format!("a NodePort answers another node on {}", nodes.join(", "));
    Outcome::of(join_all(trials).await, detail)
}

async fn call_node(session: &Session, from: &Pod, to: &Pod) -> Result<(), Fault> {
    let fault = |cause: String| {
        let advice = "allow the NodePort range (30000-32767 by default) between the nodes, let that node's firewall forward those \
                      connections to its Pods, and turn forwarding on for its uplink";
        Fault::new(
            codes::CHECK_NODE_PORT_FAILED,
            format!("the NodePort of {} {cause}", to.node),
            advice,
        )
    };
    let read = async |resource: String| {
        let found = session.api.get(&session.path(&resource)).await;
        found.map_err(|error| fault(format!("is not known: {error}")))
    };
    let (service, pod) = (
        read(format!("services/{SERVICE}")).await?,
        read(format!("pods/{}", to.name)).await?,
    );
    let port = service["spec"]["ports"][0]["nodePort"]
        .as_u64()
        .and_then(|port| port.try_into().ok());
    let address: Option<IpAddr> = pod["status"]["hostIP"]
        .as_str()
        .and_then(|text| text.parse().ok());
    let (address, port) = address
        .zip(port)
        .ok_or_else(|| fault("is not known".to_owned()))?;
    let server = SocketAddr::new(address, port);
    let output = shell(
        session,
        from,
        &format!("timeout 3 {GET} http://{server}/name"),
    )
    .await?;
    if output.lines().any(|line| line.starts_with(APP)) {
        return Ok(());
    }
    Err(fault(format!(
        "at {server} does not answer a Pod on {}",
        from.node
    )))
}
