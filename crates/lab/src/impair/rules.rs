//! The nftables rules for the faults of the network. Pure.

use super::{Fault, Impairment};
use crate::layout::{CLIENT, HostLayout};

/// Replaces the switch's table of faults. A frame that is to be delayed gets its delay in microseconds as its mark.
pub(super) fn table(hosts: &[HostLayout], faults: &[Impairment]) -> String {
    let mut rules = Vec::new();
    for impairment in faults {
        for frames in frames_of(hosts, impairment) {
            rules.extend(
                actions(impairment)
                    .iter()
                    .map(|action| format!("{frames} {action}\n")),
            );
        }
    }
    format!(
        "add table bridge impair\ndelete table bridge impair\n\
         table bridge impair {{\nchain wire {{\ntype filter hook forward priority 2;\n\
         iifname \"observer\" accept\noifname \"observer\" accept\n{}}}\n}}\n",
        rules.concat()
    )
}

/// The delay of each affected packet, in microseconds.
pub(super) fn delay_us(impairment: &Impairment) -> Option<u32> {
    let Fault::Delay(ms) = impairment.fault else {
        return None;
    };
    Some(u32::from(ms) * if impairment.one_way { 1000 } else { 500 })
}

fn actions(impairment: &Impairment) -> Vec<String> {
    match impairment.fault {
        Fault::Mtu(bytes) => vec![format!("meta length > {bytes} drop")],
        Fault::Loss(100..) | Fault::LostGateway => vec!["drop".to_owned()],
        Fault::Loss(percent) => vec![format!("numgen random mod 100 < {percent} drop")],
        Fault::BlockedPort(port) => ["sport", "dport"]
            .map(|end| format!("meta l4proto {{ tcp, udp }} th {end} {port} drop"))
            .into(),
        _ => Vec::from_iter(delay_us(impairment).map(|us| format!("meta mark set {us}"))),
    }
}

/// Matches for the affected frames. No packet meets two of them on its way.
fn frames_of(hosts: &[HostLayout], impairment: &Impairment) -> Vec<String> {
    let host = impairment.host.as_str();
    let peer = match impairment.fault {
        Fault::LostGateway => Some(CLIENT),
        _ => impairment.peer.as_deref(),
    };
    let directions = match peer {
        Some(peer) => [between(hosts, host, peer), between(hosts, peer, host)],
        None => ["iifname", "oifname"].map(|side| vec![format!("{side} \"{host}\"")]),
    };
    directions[..if impairment.one_way { 1 } else { 2 }].concat()
}

fn between(hosts: &[HostLayout], from: &str, to: &str) -> Vec<String> {
    let routed = |name: &str| {
        hosts
            .iter()
            .find(|host| host.name == name && host.uplink.is_some())
    };
    let (Some(sender), Some(receiver)) = (routed(from), routed(to)) else {
        return vec![format!("iifname \"{from}\" oifname \"{to}\"")];
    };
    let families = [
        (
            "ip",
            sender.address.to_string(),
            receiver.address.to_string(),
        ),
        (
            "ip6",
            sender.address6.to_string(),
            receiver.address6.to_string(),
        ),
    ];
    // Only the receiver's port shows where a packet for the VIP goes.
    let of_family = |(ip, source, target)| {
        [
            format!("iifname \"{from}\" {ip} daddr {target}"),
            format!("oifname \"{to}\" {ip} saddr {source} {ip} daddr != {target}"),
        ]
    };
    families.into_iter().flat_map(of_family).collect()
}
