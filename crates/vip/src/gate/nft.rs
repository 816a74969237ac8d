//! The fallback gate, made of nftables rules. The `nft` binary installs them once per start; opening, renewing and closing use netlink
//! directly.

use std::io::{self, Write};
use std::net::IpAddr;
use std::process::{Command, Stdio};

use khactl_errors::{Phrase, Quoted};

use crate::error::VipError;
use crate::gate::ruleset::{routed_ruleset, ruleset};

/// Replaces the table with a closed gate on these interfaces.
pub(crate) fn set_up(interfaces: &[(u32, String)], vips: &[IpAddr]) -> Result<(), VipError> {
    run(&["-f", "-"], &ruleset(interfaces, vips))
}

/// Replaces the table of a routed VIP with a closed gate.
pub(crate) fn set_up_routed(vips: &[IpAddr]) -> Result<(), VipError> {
    run(&["-f", "-"], &routed_ruleset(vips))
}

/// A dry run of `set_up`.
pub(crate) fn check(interfaces: &[(u32, String)], vips: &[IpAddr]) -> Result<(), VipError> {
    run(&["-c", "-f", "-"], &ruleset(interfaces, vips))
}

fn run(arguments: &[&str], ruleset: &str) -> Result<(), VipError> {
    let failed = |cause: io::Error| match cause.kind() {
        io::ErrorKind::NotFound => VipError::NftMissing,
        _ => VipError::Nft { cause },
    };
    let mut child = Command::new("nft")
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(failed)?;
    let written = child
        .stdin
        .take()
        .map_or(Ok(()), |mut input| input.write_all(ruleset.as_bytes()));
    let output = child.wait_with_output().map_err(failed)?;
    if output.status.success() {
        return written.map_err(failed);
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    let line = stderr.lines().next().unwrap_or_default().trim();
    let reason = Quoted::new(Phrase::Exit(output.status), line);
    if stderr.contains("Operation not permitted") {
        return Err(VipError::NftNotPermitted { reason });
    }
    Err(VipError::NftRefused { reason })
}
