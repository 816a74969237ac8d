//! Whether another machine has an address: `khavip who-has` asks.

use khactl_proto::v1::Finding;
use std::net::IpAddr;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

use super::blocking;
use crate::config::beside_khad;

/// It asks for a third of a second.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The others' hardware addresses. None where nobody could ask: the address is of no network of this host, or khavip may not, which is told
/// with the gate.
pub(super) async fn has(address: IpAddr) -> Option<Vec<String>> {
    let asked = Command::new(beside_khad("khavip"))
        .args(["who-has", &address.to_string()])
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .output();
    let output = tokio::time::timeout(TIMEOUT, asked).await.ok()?.ok()?;
    let told = String::from_utf8_lossy(&output.stdout);
    output
        .status
        .success()
        .then(|| told.split_whitespace().map(str::to_owned).collect())
}

/// Whether this host shares its own address.
pub(super) async fn finding(own: Option<IpAddr>) -> Option<Finding> {
    let address = own?;
    let others = has(address).await.filter(|others| !others.is_empty())?;
    Some(blocking(
        "address",
        "KHA1138",
        format!(
            "another machine also uses this host's address {address}: {}",
            others.join(", ")
        ),
        "change the address of one of the two machines; look up the MAC address on the switch to find the other machine",
    ))
}
