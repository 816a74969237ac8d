//! Detects a local component that still acts as the leader after it has been replaced.
//!
//! This happens when the process and its clock were paused for longer than the Lease's duration, as in a suspended virtual machine. It
//! then keeps leading for up to `renewDeadline` while it tries to renew. Self-fencing uses the same clock, and does not kill it.

use khactl_model::leader_lease::LeaderLease;

/// The observed renewals that prove leadership. The first value may be from a previous process, and a lagging API server cache can
/// return two such values.
const RENEWALS: u32 = 2;

/// The Lease's renewals during the life of one process, which `P` identifies.
#[derive(Debug, Default)]
pub struct StaleLeaderCheck<P> {
    process: Option<P>,
    renewed: String,
    renewals: u32,
}

impl<P: PartialEq> StaleLeaderCheck<P> {
    /// The Lease was read while `process` ran on `machine`. True if that process has led and another machine's does now.
    pub fn is_stale(&mut self, process: P, lease: &LeaderLease, machine: &str) -> bool {
        if self.process.as_ref() != Some(&process) {
            *self = Self {
                process: Some(process),
                renewed: String::new(),
                renewals: 0,
            };
        }
        match lease.holder_host() {
            Some(host) if host == machine => {
                if !self.renewed.is_empty() && self.renewed != lease.renewed {
                    self.renewals = self.renewals.saturating_add(1);
                }
                self.renewed.clone_from(&lease.renewed);
                false
            }
            Some(_) => self.renewals >= RENEWALS,
            None => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failover::takeover::tests::lease;

    fn verdicts(seen: &[(u32, LeaderLease)]) -> Vec<bool> {
        let mut check = StaleLeaderCheck::default();
        let over = |(process, lease): &(u32, LeaderLease)| check.is_stale(*process, lease, "cp1");
        seen.iter().map(over).collect()
    }

    #[test]
    fn a_leader_is_stale_once_another_machine_holds_the_lease() {
        let seen = [
            (7, lease("1", "cp1_a")),
            (7, lease("2", "cp1_a")),
            (7, lease("3", "cp1_a")),
            (7, lease("4", "")),
            (7, lease("5", "cp2_b")),
        ];
        assert_eq!(verdicts(&seen), [false, false, false, false, true]);
    }

    #[test]
    fn renewals_of_a_previous_process_do_not_count() {
        let seen = [
            (7, lease("1", "cp1_a")),
            (7, lease("2", "cp1_a")),
            (7, lease("3", "cp1_a")),
            (8, lease("2", "cp1_a")),
            (8, lease("3", "cp1_a")),
            (8, lease("4", "cp2_b")),
        ];
        assert_eq!(verdicts(&seen), [false; 6]);
    }
}
