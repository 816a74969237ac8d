//! Whether another machine already has the VIP, before the cluster exists.

use khactl_errors::codes;
use khactl_model::spec::{InterfaceFacts, Mode, VipSpec};
use std::net::IpAddr;

use super::{Finding, Level};

const CHECK: &str = "vip";

/// `owners` describes the machines that answer for each VIP, as seen by a host that is no member and has none of the VIPs. A conflict
/// blocks in managed mode, where the VIP goes into certificates and the other owner is another cluster. In external mode, the existing
/// control plane may use the VIP until the switchover.
pub fn check(owners: &[(IpAddr, Vec<String>)], mode: Mode) -> Vec<Finding> {
    let level = match mode {
        Mode::Managed => Level::Blocking,
        Mode::External => Level::Warning,
    };
    let taken: Vec<Finding> = owners
        .iter()
        .filter(|(_, machines)| !machines.is_empty())
        .map(|(address, machines)| {
            Finding::new(
                level,
                CHECK,
                codes::VIP_IN_USE,
                format!("{} already has the VIP {address}", machines.join(", ")),
                "remove the VIP from that device (the switch's MAC table or the routing table shows where it is), or choose another \
                 VIP; if this host is joining that cluster, pass --join",
            )
        })
        .collect();
    if !taken.is_empty() || owners.is_empty() {
        return taken;
    }
    let free: Vec<String> = owners
        .iter()
        .map(|(address, _)| address.to_string())
        .collect();
    let finding = format!("no host answers for {}", free.join(" and "));
    vec![Finding::fine(CHECK, finding)]
}

/// Warns if nothing seems to announce a routed VIP from this host. It cannot block, because other routing protocols work too.
pub fn announcement(vip: &VipSpec, has_bgp_session: bool) -> Option<Finding> {
    (vip.is_routed() && vip.on_acquire.is_none() && !has_bgp_session).then(|| {
        Finding::new(
            Level::Warning,
            CHECK,
            codes::VIP_NOT_ANNOUNCED,
            "this host has no BGP session and the spec has no vip.onAcquire, so other hosts probably cannot reach the routed VIP here",
            "check that FRR or BIRD runs and reaches its routers (docs/operating/routed.md), unless another protocol announces the VIP",
        )
    })
}

/// Warns of each routed VIP in one of this host's subnets. With `onAcquire`, the provider delivers such an address.
pub fn inside_subnet(vip: &VipSpec, interfaces: &[InterfaceFacts]) -> Vec<Finding> {
    if !vip.is_routed() || vip.on_acquire.is_some() {
        return Vec::new();
    }
    let found = vip.addresses.iter().filter_map(|prefix| {
        let address = prefix.address();
        let subnet = interfaces
            .iter()
            .filter(|interface| interface.up)
            .flat_map(|interface| &interface.addresses)
            .find(|own| own.host_bits() > 0 && own.contains(address))?;
        Some(Finding::new(
            Level::Warning,
            CHECK,
            codes::ROUTED_VIP_IN_SUBNET,
            format!(
                "the routed VIP {address} is in the subnet of this host's address {subnet}, whose machines bypass the routers \
                 and may not reach the holder"
            ),
            "choose a VIP outside the hosts' subnets, or set vip.mode to layer2 if all control-plane hosts share this one",
        ))
    });
    found.collect()
}

#[cfg(test)]
mod tests {
    use super::super::levels_and_codes;
    use super::*;

    #[test]
    fn a_vip_that_another_machine_has_blocks_unless_something_else_runs_the_control_plane() {
        let free = (IpAddr::from([10, 77, 0, 100]), Vec::new());
        let taken = (
            IpAddr::from([10, 77, 0, 101]),
            vec!["02:00:00:00:00:09".to_owned()],
        );
        assert!(check(&[], Mode::Managed).is_empty());
        let found = check(std::slice::from_ref(&free), Mode::Managed);
        assert_eq!(levels_and_codes(&found), [(Level::Fine, "")]);
        for (mode, level) in [
            (Mode::Managed, Level::Blocking),
            (Mode::External, Level::Warning),
        ] {
            let found = check(&[free.clone(), taken.clone()], mode);
            assert_eq!(levels_and_codes(&found), [(level, codes::VIP_IN_USE)]);
            assert!(
                found[0]
                    .finding
                    .contains("02:00:00:00:00:09 already has the VIP 10.77.0.101")
            );
        }
    }
}
