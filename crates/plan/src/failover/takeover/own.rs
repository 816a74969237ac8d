//! The Lease of a process that has exited on this host. The exit must have been observed through wait or a pidfd; sending a signal
//! proves nothing.
//!
//! A holder's identity is the machine name plus a random suffix that khad does not know. The holder is dead if it has this machine's
//! name, that name is unique, and it was seen before the next process started: all earlier processes of this host have exited.

use khactl_model::component::ComponentName;
use khactl_model::spec::ValidSpec;
use khactl_model::state::{ClusterState, Host};
use std::collections::BTreeMap;

use super::{Armed, LeaseHistory, Refusal, Verdict, ambiguous_name, forbidden};

/// A component's process that has exited on this host.
#[derive(Debug, Clone, Copy)]
pub struct OwnExit<'a> {
    /// The spec that this host runs with.
    pub spec: &'a ValidSpec,
    pub component: ComponentName,
    pub state: &'a ClusterState,
    /// This host.
    pub host: &'a Host,
    /// The machine's hostname, as the component sees it.
    pub machine: &'a str,
    /// The hosts' reported fencing states and machine names, by host id.
    pub armed: &'a BTreeMap<u64, Armed>,
    /// The Lease, read after the exit.
    pub history: &'a LeaseHistory,
    /// The start time of the current process, determined after that read; `None` if none is running.
    pub next_started_ms: Option<u64>,
}

/// Clears the Lease if the exited process holds it.
pub fn evaluate_own_exit(exit: &OwnExit<'_>) -> Verdict {
    if let Some(refusal) = forbidden(exit.spec, exit.component) {
        return Verdict::Leave(refusal);
    }
    let Some(lease) = exit.history.newest() else {
        return Verdict::Leave(Refusal::Free);
    };
    if lease.coordinated {
        return Verdict::Leave(Refusal::Coordinated);
    }
    if lease.holder.is_empty() {
        return Verdict::Leave(Refusal::Free);
    }
    let holder = lease.holder.clone();
    if lease.holder_host() != Some(exit.machine) {
        return Verdict::Leave(Refusal::HeldByAnother { holder });
    }
    match ambiguous_name(exit.host, exit.machine, exit.state, exit.armed) {
        // A live host reports its name within a second.
        Some(refusal @ Refusal::MachineUnknown(_)) => return Verdict::Wait(refusal),
        Some(refusal) => return Verdict::Leave(refusal),
        None => {}
    }
    let before_the_next = exit
        .next_started_ms
        .is_none_or(|started_ms| exit.history.held_since_ms() < started_ms);
    if !before_the_next {
        return Verdict::Leave(Refusal::MayLive { holder });
    }
    Verdict::Clear {
        resource_version: lease.resource_version.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failover::takeover::tests::{host, lease, spec};
    use khactl_model::leader_lease::LeaderLease;

    /// Evaluates on cp1. `others` are the machine names that the other hosts have reported.
    fn evaluate_with_peers(
        others: &[(u64, &str)],
        control_plane: &str,
        machine: &str,
        seen: &[(LeaderLease, u64)],
        next: Option<u64>,
    ) -> Verdict {
        let mut history = LeaseHistory::default();
        for (lease, at_ms) in seen {
            history.note(lease.clone(), *at_ms);
        }
        let armed = |(id, machine): &(u64, &str)| {
            let armed = Armed {
                machine: (*machine).to_owned(),
                ..Armed::default()
            };
            (*id, armed)
        };
        let armed: BTreeMap<u64, Armed> = others.iter().map(armed).collect();
        let hosts = [host(1), host(2), host(3)];
        evaluate_own_exit(&OwnExit {
            spec: &spec(control_plane),
            component: ComponentName::KubeScheduler,
            state: &ClusterState {
                hosts: hosts.map(|host| (host.name.clone(), host)).into(),
                ..ClusterState::default()
            },
            host: &host(1),
            machine,
            armed: &armed,
            history: &history,
            next_started_ms: next,
        })
    }

    fn evaluate(
        control_plane: &str,
        machine: &str,
        seen: &[(LeaderLease, u64)],
        next: Option<u64>,
    ) -> Verdict {
        let others = [(2, "cp2"), (3, "cp3")];
        evaluate_with_peers(&others, control_plane, machine, seen, next)
    }

    fn cleared(version: &str) -> Verdict {
        Verdict::Clear {
            resource_version: version.to_owned(),
        }
    }

    #[test]
    fn the_lease_of_a_dead_process_is_cleared_while_none_runs() {
        let seen = [(lease("7", "cp1_a"), 100)];
        assert_eq!(evaluate("", "cp1", &seen, None), cleared("7"));
    }

    #[test]
    fn a_holder_that_was_seen_before_the_next_start_is_the_dead_one() {
        let seen = [(lease("7", "cp1_a"), 100), (lease("9", "cp1_a"), 300)];
        assert_eq!(evaluate("", "cp1", &seen, Some(200)), cleared("9"));
    }

    #[test]
    fn a_holder_that_may_be_the_next_process_keeps_its_lease() {
        for seen in [
            vec![(lease("7", "cp1_b"), 200)],
            // The dead process held it first, and then another one acquired it.
            vec![(lease("6", "cp1_a"), 100), (lease("7", "cp1_b"), 250)],
        ] {
            let verdict = evaluate("", "cp1", &seen, Some(200));
            let holder = "cp1_b".to_owned();
            assert_eq!(verdict, Verdict::Leave(Refusal::MayLive { holder }));
        }
    }

    #[test]
    fn a_free_lease_or_that_of_another_host_is_left_alone() {
        for holder in ["cp2_a", "cp11_a", "cp1"] {
            let verdict = evaluate("", "cp1", &[(lease("7", holder), 1)], None);
            let holder = holder.to_owned();
            assert_eq!(verdict, Verdict::Leave(Refusal::HeldByAnother { holder }));
        }
        let free = Verdict::Leave(Refusal::Free);
        assert_eq!(evaluate("", "cp1", &[(lease("7", ""), 1)], None), free);
        assert_eq!(evaluate("", "cp1", &[], None), free);
    }

    #[test]
    fn a_machines_domain_and_capitals_make_its_host_no_other_one() {
        let seen = [(lease("7", "CP1.example.org_a"), 100)];
        assert_eq!(evaluate("", "CP1.example.org", &seen, None), cleared("7"));
    }

    #[test]
    fn a_machine_that_is_not_called_like_its_host_proves_nothing() {
        let verdict = evaluate("", "debian", &[(lease("7", "debian_a"), 1)], None);
        assert_eq!(
            verdict,
            Verdict::Leave(Refusal::NameUnproven {
                machine: "debian".to_owned(),
                host: "cp1".to_owned(),
            })
        );
    }

    #[test]
    fn a_holder_that_may_be_another_hosts_keeps_its_lease() {
        let seen = [(lease("7", "cp1_y"), 100)];
        let beside = |others: &[(u64, &str)]| evaluate_with_peers(others, "", "cp1", &seen, None);
        // The machine of cp2 is a clone of this one, and its host has another name.
        let same = Refusal::SameName("cp1".to_owned(), "cp2".to_owned());
        assert_eq!(beside(&[(2, "cp1"), (3, "cp3")]), Verdict::Leave(same));
        let unknown = Verdict::Wait(Refusal::MachineUnknown("cp3".to_owned()));
        assert_eq!(beside(&[(2, "cp2")]), unknown);
        assert_eq!(beside(&[(2, "cp2"), (3, "")]), unknown);
        assert_eq!(beside(&[(2, "cp2"), (3, "cp3")]), cleared("7"));
    }

    #[test]
    fn where_the_api_server_elects_no_lease_is_touched() {
        let mut coordinated = lease("7", "cp1_a");
        coordinated.coordinated = true;
        let leave = Verdict::Leave(Refusal::Coordinated);
        assert_eq!(evaluate("", "cp1", &[(coordinated, 1)], None), leave);
        let gate =
            "apiServer: {extraArgs: {feature-gates: 'A=true,CoordinatedLeaderElection=true'}}";
        assert_eq!(
            evaluate(gate, "cp1", &[(lease("7", "cp1_a"), 1)], None),
            leave
        );
    }

    #[test]
    fn where_the_component_elects_otherwise_no_lease_is_touched() {
        let other = "scheduler: {extraArgs: {leader-elect-resource-lock: endpointsleases}}";
        assert_eq!(
            evaluate(other, "cp1", &[(lease("7", "cp1_a"), 1)], None),
            Verdict::Leave(Refusal::OtherLease("leader-elect-resource-lock"))
        );
    }
}
