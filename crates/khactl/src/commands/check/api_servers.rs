//! A write and a watch through the VIP and through each API server.

use std::net::SocketAddr;

use futures::future::join_all;
use khactl_errors::codes;
use khactl_kube::check::write_and_watch;
use khactl_kube::check::{Cluster, Fault, Outcome, Session, retry};
use khactl_kube::{Api, ApiError};
use khactl_model::status::states;
use serde_json::Value;

/// Names the server in the kubeconfig.
pub(super) fn entrance(cluster: &Cluster) -> String {
    if cluster.is_callers_kubeconfig {
        "the kubeconfig's server".to_owned()
    } else if cluster.status.endpoint.is_empty() {
        "the VIP".to_owned()
    } else {
        format!("the endpoint {}", cluster.status.endpoint)
    }
}

pub(super) fn fault(way: &str, error: &ApiError) -> Fault {
    let advice = if error.code().is_some() {
        "see `khactl status`; the kubeconfig and the admission policies must allow a new namespace and objects in it"
    } else {
        "see `khactl status`; if it shows no problem, check the firewalls between this machine and that address"
    };
    let cause = format!("through {way}: {error}");
    Fault::new(codes::CHECK_API_FAILED, cause, advice)
}

/// Returns one outcome for each way to the API.
pub(super) async fn check(session: &Session) -> Vec<Outcome> {
    let cluster = &session.cluster;
    let status = &cluster.status;
    let mut ways = vec![(entrance(cluster), None)];
    let mut skipped = Vec::new();
    let mut add = |name: &str, to: SocketAddr| ways.push((format!("{name} at {to}"), Some(to)));
    if let Some(spec) = &cluster.spec {
        let has_first = !cluster.is_callers_kubeconfig && status.endpoint.is_empty();
        for vip in spec.vip.addresses.iter().skip(usize::from(has_first)) {
            add(
                "the VIP",
                SocketAddr::new(vip.address(), spec.balancer.port),
            );
        }
        if let Some(external) = &spec.control_plane.external {
            for backend in &external.backends {
                add("the API server", *backend);
            }
        } else {
            for host in status
                .hosts
                .iter()
                .filter(|host| host.role != states::WITNESS)
            {
                let (name, port) = (&host.name, spec.control_plane.api_server.port);
                match host.address.parse() {
                    _ if status.maintenance.contains(name) => {
                        skipped.push(format!("{name} is in maintenance"));
                    }
                    Ok(address) => add(name, SocketAddr::new(address, port)),
                    Err(_) => skipped.push(format!("the address of {name} is unknown")),
                }
            }
        }
    } else {
        skipped.push("the spec, which locates each API server, cannot be read".to_owned());
    }
    let mut outcomes = join_all(ways.iter().map(|(way, to)| through(session, way, *to))).await;
    outcomes.extend(skipped.into_iter().map(Outcome::skipped));
    outcomes
}

async fn through(session: &Session, way: &str, to: Option<SocketAddr>) -> Outcome {
    let attempt = || async {
        let api = match to {
            Some(to) => Api::from_kubeconfig(&redirected(&session.cluster.kubeconfig, to))?,
            None => session.api.clone(),
        };
        write_and_watch(&api, &session.path("configmaps")).await
    };
    let tried = retry(session.timeout, attempt).await;
    Outcome::of(
        [tried.map_err(|error| fault(way, &error))],
        format!("a write and a watch work through {way}"),
    )
}

/// The kubeconfig with another server.
pub(super) fn redirected(kubeconfig: &str, to: SocketAddr) -> String {
    let mut file: Value = serde_saphyr::from_str(kubeconfig).unwrap_or_default();
    let clusters = file.get_mut("clusters").and_then(Value::as_array_mut);
    for entry in clusters.into_iter().flatten() {
        if let Some(server) = entry.pointer_mut("/cluster/server") {
            *server = format!("https://{to}").into();
        }
    }
    file.to_string()
}
