//! Whether somebody has the VIP already, before there is a cluster whose it could be.

use khactl_model::spec::Mode;
use std::net::IpAddr;

use super::{Finding, Level};

const CHECK: &str = "vip";
/// Somebody answers there.
const TAKEN: &str = "KHA1136";

/// What follows from who answers for each VIP, by hardware address, when a host asks that has none of them and is no member. It blocks where
/// khactl runs the control plane: the VIP stands in certificates then, and another one is another cluster. Where something else runs it,
/// that may serve there until the switch.
pub fn judge(told: &[(IpAddr, Vec<String>)], mode: Mode) -> Vec<Finding> {
    let level = match mode {
        Mode::Managed => Level::Blocking,
        Mode::External => Level::Warning,
    };
    let taken: Vec<Finding> = told
        .iter()
        .filter(|(_, machines)| !machines.is_empty())
        .map(|(address, machines)| {
            Finding::new(
                level,
                CHECK,
                TAKEN,
                format!("{} already has the VIP {address}", machines.join(", ")),
                "remove the VIP from that device (the switch's MAC table shows its port), or choose another \
                 VIP; if this host is joining that cluster, pass --join",
            )
        })
        .collect();
    if !taken.is_empty() || told.is_empty() {
        return taken;
    }
    let free: Vec<String> = told
        .iter()
        .map(|(address, _)| address.to_string())
        .collect();
    let finding = format!("no host answers for {}", free.join(" and "));
    vec![Finding::fine(CHECK, finding)]
}

#[cfg(test)]
mod tests {
    use super::super::weighed;
    use super::*;

    #[test]
    fn a_vip_that_another_machine_has_blocks_unless_something_else_runs_the_control_plane() {
        let free = (IpAddr::from([10, 77, 0, 100]), Vec::new());
        let taken = (
            IpAddr::from([10, 77, 0, 101]),
            vec!["02:00:00:00:00:09".to_owned()],
        );
        assert!(judge(&[], Mode::Managed).is_empty());
        let found = judge(std::slice::from_ref(&free), Mode::Managed);
        assert_eq!(weighed(&found), [(Level::Fine, "")]);
        for (mode, level) in [
            (Mode::Managed, Level::Blocking),
            (Mode::External, Level::Warning),
        ] {
            let found = judge(&[free.clone(), taken.clone()], mode);
            assert_eq!(weighed(&found), [(level, TAKEN)]);
            assert!(
                found[0]
                    .finding
                    .contains("02:00:00:00:00:09 already has the VIP 10.77.0.101")
            );
        }
    }
}
