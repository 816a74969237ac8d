//! Asks the API servers by another health check before any balancer goes by it: one that none of them passes would take
//! all of them out, on every host at once.

use khactl_model::spec::{Mode, ValidSpec};
use khactl_model::state::{ClusterState, Role};
use std::net::SocketAddr;

use crate::preflight::external;
use crate::refused::Refused;

/// Refuses another check that no API server passes, where one passes the present check.
///
/// # Errors
/// What each API server answered.
pub(crate) async fn refuse_blind(
    doing: &str,
    state: &ClusterState,
    present: &ValidSpec,
    next: &ValidSpec,
) -> Result<(), Refused> {
    if present.balancer.health == next.balancer.health {
        return Ok(());
    }
    let servers = api_servers(state, next);
    let mut wrong = Vec::new();
    for address in &servers {
        match external::asked(&next.balancer.health, *address).await {
            Ok(()) => return Ok(()),
            Err(reason) => wrong.push(format!("{address}: {reason}")),
        }
    }
    for address in servers {
        if external::asked(&present.balancer.health, address)
            .await
            .is_ok()
        {
            return Err(Refused::new(
                "KHA2332",
                doing,
                format!(
                    "no API server passes the new check of spec.balancer.health, and {address} passes the present one\n{}",
                    wrong.join("\n")
                ),
                "correct spec.balancer.health; nothing was changed",
            ));
        }
    }
    Ok(())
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
