//! Detects address conflicts with `khavip who-has`, or by connecting to a routed VIP.

use std::net::{IpAddr, SocketAddr};
use std::process::Stdio;
use std::time::Duration;

use khactl_agent_state::config::sibling_binary;
use khactl_errors::codes;
use khactl_host::preflight::accepts;
use khactl_model::spec::ValidSpec;
use khactl_proto::v1::Finding;
use tokio::process::Command;

use super::blocking;

/// The probe itself takes a third of a second.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Describes the other machines that use a VIP of `spec`; `None` if that is unknown. ARP does not cross routers, so a routed VIP
/// shows only by a server on the balancer's port.
pub(super) async fn vip_owners(spec: &ValidSpec, vip: IpAddr) -> Option<Vec<String>> {
    if !spec.vip.is_routed() {
        return other_owners(vip).await;
    }
    let port = spec.balancer.port;
    let taken = accepts(SocketAddr::new(vip, port)).await;
    taken.then(|| vec![format!("a server on port {port}")])
}

/// Returns the MAC addresses of other machines that use `address`. `None` if probing is impossible: the address is outside this host's
/// networks, or khavip lacks the privilege (which the gate check reports).
async fn other_owners(address: IpAddr) -> Option<Vec<String>> {
    let probe = Command::new(sibling_binary("khavip"))
        .args(["who-has", &address.to_string()])
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .output();
    let output = tokio::time::timeout(TIMEOUT, probe).await.ok()?.ok()?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    output
        .status
        .success()
        .then(|| stdout.split_whitespace().map(str::to_owned).collect())
}

/// Checks whether another machine uses this host's address.
pub(super) async fn finding(own: Option<IpAddr>) -> Option<Finding> {
    let address = own?;
    let others = other_owners(address)
        .await
        .filter(|others| !others.is_empty())?;
    Some(blocking(
        super::resources::ADDRESS,
        codes::ADDRESS_CONFLICT,
        format!(
            "another machine also uses this host's address {address}: {}",
            others.join(", ")
        ),
        "change the address of one of the two machines; look up the MAC address on the switch to find the other machine",
    ))
}
