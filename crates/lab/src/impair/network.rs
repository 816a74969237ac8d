//! Applies the faults of the network to the switch.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::process::Command;
use std::time::Duration;

use khactl_sys::detach::detach;
use rustix::process::Signal;

use super::{Fault, Impairment, rules};
use crate::error::{LabError, Result};
use crate::layout::HostLayout;
use crate::processes::{all_in, identity};
use crate::switch::Switch;
use crate::{deadline, tool};

/// The name of the process that holds delayed frames back.
const RELAY: &str = "lab-delay";
/// The kernel's default for `gso_max_segs`.
const OFFLOADED_SEGMENTS: &str = "65535";
const KILL: Duration = Duration::from_secs(10);

/// Replaces all faults of the network with these.
pub(super) fn apply(switch: &Switch, hosts: &[HostLayout], faults: &[Impairment]) -> Result<()> {
    let ports = switch.ports()?;
    // With segmentation offload, the switch would see one large packet where a wire carries many.
    let per_packet = |found: &Impairment| matches!(found.fault, Fault::Mtu(_) | Fault::Loss(_));
    let segments = if faults.iter().any(per_packet) {
        "1"
    } else {
        OFFLOADED_SEGMENTS
    };
    for host in hosts.iter().filter(|host| ports.contains(&host.name)) {
        tool::run(
            "ip",
            &[
                "-n",
                &host.netns,
                "link",
                "set",
                "eth0",
                "gso_max_segs",
                segments,
            ],
        )?;
    }
    stop_relay(switch)?;
    let delays: BTreeSet<u32> = faults.iter().filter_map(rules::delay_us).collect();
    if !delays.is_empty() {
        start_relay(switch, &ports, &delays)?;
    }
    switch.nft(&rules::table(hosts, faults)).map(drop)
}

/// Diverts the marked frames that leave a port to a TAP device, from which the relay sends them on. Not every kernel has netem.
fn start_relay(switch: &Switch, ports: &[String], delays: &BTreeSet<u32>) -> Result<()> {
    let mut relay = Command::new("nsenter");
    relay
        .arg(format!("--net={}", switch.netns_file().display()))
        .args(["--", "nice", "-n", "-20", "bash", "-c"])
        // Python finds its library through its first argument, so the name is a suffix of a path beside it.
        .arg(r#"python=$(python3 -c 'import sys; print(sys.executable)') && exec -a "${python%/*}/$0" "$python" -c "$@""#)
        .args([RELAY, include_str!("delay.py")])
        .current_dir("/");
    let mut table = String::from("table netdev delay {\n");
    for (number, port) in ports.iter().enumerate() {
        // Writing into a string does not fail.
        let _ = writeln!(
            table,
            "chain port{number} {{\ntype filter hook egress device \"{port}\" priority 0;"
        );
        for (index, delay_us) in delays.iter().enumerate() {
            let tap = format!("delay{number}-{index}");
            let _ = writeln!(table, "meta mark {delay_us} fwd to \"{tap}\"");
            relay.arg(format!("{tap},{port},{delay_us}"));
        }
        table.push_str("}\n");
    }
    table.push_str("}\n");
    detach(&mut relay, None);
    tool::run_script(relay, |output| LabError::Tool {
        command: "the relay for delays, which needs python3 and /dev/net/tun".to_owned(),
        output,
    })?;
    switch.nft(&table).map(drop)
}

fn stop_relay(switch: &Switch) -> Result<()> {
    let Some(netns) = identity(&switch.netns_file()) else {
        return Ok(());
    };
    let mut relays = all_in("net", netns);
    relays.retain(|process| process.name == RELAY);
    if relays.is_empty() {
        return Ok(());
    }
    switch.nft("add table netdev delay\ndelete table netdev delay\n")?;
    for relay in &relays {
        relay.signal(Signal::KILL);
    }
    deadline::until("the relay's devices are gone", KILL, || {
        Ok((!switch
            .links(&[])?
            .iter()
            .any(|link| link.starts_with("delay")))
        .then_some(()))
    })
}
