//! Asks the API servers by another health check before any balancer goes by it: one that none of them passes would take
//! all of them out, on every host at once.

use khactl_host::probe::{Probe, Readiness};
use khactl_host::tls::{Alpn, TlsMaterial};
use khactl_model::spec::{HealthSpec, Mode, ValidSpec};
use khactl_model::state::{ClusterState, Key, Role};
use std::net::SocketAddr;
use std::time::Duration;

use crate::error::{AgentError, chain};
use crate::pki::health_client;
use crate::preflight::external;
use crate::state::node::Node;
use crate::vip::health_ca;

const TIMEOUT: Duration = Duration::from_secs(2);

/// Refuses another check that no API server passes, where one passes the present check.
///
/// # Errors
/// What each API server answered.
pub(crate) async fn refuse_blind(
    doing: &str,
    node: &Node,
    state: &ClusterState,
    present: &ValidSpec,
    next: &ValidSpec,
) -> Result<(), AgentError> {
    if present.balancer.health == next.balancer.health {
        return Ok(());
    }
    let servers = api_servers(state, next);
    let mut wrong = Vec::new();
    for address in &servers {
        match asked(node, present, &next.balancer.health, *address).await {
            Ok(()) => return Ok(()),
            Err(reason) => wrong.push(format!("{address}: {reason}")),
        }
    }
    for address in servers {
        if asked(node, present, &present.balancer.health, address)
            .await
            .is_ok()
        {
            return Err(AgentError::new(
                "KHA2332",
                doing,
                format!(
                    "no API server passes the new check in spec.balancer.health, but {address} passes the current one\n{}",
                    wrong.join("\n")
                ),
                "correct spec.balancer.health; nothing was changed",
            ));
        }
    }
    Ok(())
}

/// Asks as the balancers would: with their client certificate if the API servers of `present` need it.
async fn asked(
    node: &Node,
    present: &ValidSpec,
    health: &HealthSpec,
    address: SocketAddr,
) -> Result<(), String> {
    let state = node.state();
    let ca = state.trusted_pem(Key::Kubernetes);
    let Some(ca) = ca.filter(|_| present.control_plane.may_reject_anonymous()) else {
        return external::asked(health, address).await;
    };
    let ca_pem = match health.ca_file.as_str() {
        "" => ca,
        path => health_ca::read(path)?,
    };
    let identity = health_client::issue(node).map_err(|refused| refused.wrong)?;
    let material = TlsMaterial {
        ca_pem: ca_pem.into_bytes(),
        identity: Some((identity.as_bytes().to_vec(), identity.as_bytes().to_vec())),
    };
    let tls = material
        .client_config("checking an API server", Alpn::HTTP_1)
        .map_err(|error| chain(&error))?;
    let probe = Probe::https(address, &health.path, tls).without_redirects();
    match probe.run(TIMEOUT).await {
        Readiness::Ready => Ok(()),
        Readiness::NotReady { reason } => Err(reason),
    }
}

fn api_servers(state: &ClusterState, spec: &ValidSpec) -> Vec<SocketAddr> {
    let plane = &spec.control_plane;
    let listed = plane.external.as_ref().map(|external| &external.backends);
    match listed.filter(|backends| plane.mode == Mode::External && !backends.is_empty()) {
        Some(backends) => backends.clone(),
        None => state
            .hosts
            .values()
            .filter(|host| host.role == Role::ControlPlane)
            .map(|host| SocketAddr::new(host.address, plane.api_server.port))
            .collect(),
    }
}
