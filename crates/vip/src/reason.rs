//! Explains to the operator, in one line, why this host does not hold the VIP. It only summarizes the status of khavip's parts.

use crate::config::WantedLease;
use crate::lease::LeaseStatus;

/// A member that is silent for this long counts as unreachable. Non-holders query their peers once a second.
const PEER_TIMEOUT_NS: u64 = 2_500_000_000;

pub(crate) struct Situation<'a> {
    pub(crate) configured: bool,
    pub(crate) wanted: Option<&'a WantedLease>,
    pub(crate) lease: Option<&'a LeaseStatus>,
    /// What keeps this host from serving; empty if it is fit.
    pub(crate) unfit: &'a [String],
}

impl Situation<'_> {
    /// Empty if this host holds.
    pub(crate) fn reason(&self) -> String {
        if !self.configured {
            return "khavip has not received a configuration from khad since it started".to_owned();
        }
        let Some(wanted) = self.wanted else {
            return "the lease has no members yet".to_owned();
        };
        let Some(lease) = self.lease else {
            return "the lease does not run on this host".to_owned();
        };
        if let Some(failure) = &lease.failure {
            return failure.clone();
        }
        if lease.holding {
            return String::new();
        }
        let members = &wanted.pushed.members;
        match members.iter().find(|member| member.id == wanted.host_id) {
            None => return "this host is not a member of the lease".to_owned(),
            Some(member) if !member.proposer => {
                return "this host is a witness, which never holds the VIP".to_owned();
            }
            Some(_) => {}
        }
        let unfit = self.unfit.join("; ");
        if let Some(holder) = lease.holder.filter(|holder| *holder != wanted.host_id) {
            let name = wanted.names.get(&holder);
            let name = name.map_or_else(|| format!("host {holder}"), Clone::clone);
            return if unfit.is_empty() {
                format!("{name} holds it")
            } else {
                format!("{name} holds it, and this host is not eligible: {unfit}")
            };
        }
        if !unfit.is_empty() {
            return unfit;
        }
        if !lease.ready {
            return "the lease has no confirmed members: khad has not reached a majority since the host started".to_owned();
        }
        if !lease.past_quiet_period {
            let after = match lease.counters.jumps {
                0 => "startup".to_owned(),
                jumps => format!(
                    "a clock jump, {jumps} since khavip started: the host was suspended, or its \
                     clock is slewed too fast"
                ),
            };
            let tenths = lease.quiet_left_ns.div_ceil(100_000_000);
            return format!(
                "waiting for earlier leases to expire after {after} ({}.{} s left)",
                tenths / 10,
                tenths % 10
            );
        }
        let now = lease.read_boottime_ns;
        let responsive = lease.summary.peers.iter().filter(|peer| {
            let at = peer.last_seen_boottime_ns;
            peer.host != 0 && at != 0 && now.saturating_sub(at) < PEER_TIMEOUT_NS
        });
        let reachable = responsive.count() + 1;
        if reachable <= members.len() / 2 {
            return format!(
                "no majority of the lease members is reachable: {reachable} of {}, including this host",
                members.len()
            );
        }
        "no host holds the VIP: this host is waiting to request the lease".to_owned()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::lease::{Member, PushedConfig};

    fn wanted() -> WantedLease {
        let members = (1..=3).map(|id| Member {
            id,
            address: format!("10.0.0.{id}:9443").parse().expect("address"),
            preference: 0,
            proposer: id != 3,
        });
        WantedLease {
            cluster: [1; 16],
            host_id: 1,
            bind: "10.0.0.1:9443".parse().expect("address"),
            pushed: PushedConfig {
                epoch: 1,
                confirmed: true,
                key: [2; 32],
                second_key: None,
                members: members.collect(),
                lease_ms: 250,
            },
            names: BTreeMap::from([(1, "cp1".to_owned()), (2, "cp2".to_owned())]),
            fenced: BTreeMap::new(),
            fence_orders: BTreeMap::new(),
        }
    }

    fn idle() -> LeaseStatus {
        let mut lease = LeaseStatus {
            ready: true,
            past_quiet_period: true,
            read_boottime_ns: 10_000_000_000,
            ..LeaseStatus::default()
        };
        for (index, host) in [(0, 2), (1, 3)] {
            lease.summary.peers[index].host = host;
            lease.summary.peers[index].last_seen_boottime_ns = 9_900_000_000;
        }
        lease
    }

    fn of(wanted: &WantedLease, lease: &LeaseStatus, unfit: &[&str]) -> String {
        let unfit: Vec<String> = unfit.iter().map(ToString::to_string).collect();
        Situation {
            configured: true,
            wanted: Some(wanted),
            lease: Some(lease),
            unfit: &unfit,
        }
        .reason()
    }

    #[test]
    fn the_holder_needs_no_reason_and_others_name_the_holder() {
        let holding = LeaseStatus {
            holding: true,
            ..idle()
        };
        assert_eq!(of(&wanted(), &holding, &["no healthy backend"]), "");
        let other = LeaseStatus {
            holder: Some(2),
            ..idle()
        };
        assert_eq!(of(&wanted(), &other, &[]), "cp2 holds it");
        assert_eq!(
            of(
                &wanted(),
                &other,
                &["no healthy backend", "eth0 has no carrier"]
            ),
            "cp2 holds it, and this host is not eligible: no healthy backend; eth0 has no carrier"
        );
    }

    #[test]
    fn without_a_holder_the_first_blocker_is_reported() {
        assert_eq!(
            of(&wanted(), &idle(), &["no healthy backend"]),
            "no healthy backend"
        );
        let unconfirmed = LeaseStatus {
            ready: false,
            ..idle()
        };
        assert!(of(&wanted(), &unconfirmed, &[]).starts_with("the lease has no confirmed members"));
        let silent = LeaseStatus {
            past_quiet_period: false,
            quiet_left_ns: 1_150_000_000,
            ..idle()
        };
        assert_eq!(
            of(&wanted(), &silent, &[]),
            "waiting for earlier leases to expire after startup (1.2 s left)"
        );
        let mut jumped = silent;
        jumped.counters.jumps = 3;
        assert!(of(&wanted(), &jumped, &[]).contains("after a clock jump, 3 since"));
        let mut alone = idle();
        alone.read_boottime_ns = 20_000_000_000;
        assert!(of(&wanted(), &alone, &[]).contains("1 of 3"));
        assert!(of(&wanted(), &idle(), &[]).starts_with("no host holds the VIP"));
    }

    #[test]
    fn a_host_that_can_never_hold_reports_why() {
        let mut witness = wanted();
        witness.host_id = 3;
        assert!(of(&witness, &idle(), &[]).contains("witness"));
        let mut non_member = wanted();
        non_member.host_id = 9;
        assert!(of(&non_member, &idle(), &[]).contains("not a member"));
        let nothing = Situation {
            configured: false,
            wanted: None,
            lease: None,
            unfit: &[],
        };
        assert!(nothing.reason().contains("not received a configuration"));
        let no_members = Situation {
            configured: true,
            ..nothing
        };
        assert!(no_members.reason().contains("no members"));
    }
}
