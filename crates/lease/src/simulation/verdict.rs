//! Drives and checks one run. After the fault phase, a holder must emerge within a bound and keep the lease when another host restarts.

use super::trace::Milliseconds;
use super::violation::Violation;
use super::world::World;
use crate::timing::{GRACE, MS, QUIET_PERIOD};

impl World {
    /// The time after the last fault within which a healthy majority must have a holder. It covers the quiet period, the minimum
    /// epoch's grace period, the expiry of all locks, and a few attempts.
    pub(super) fn bound(&self) -> u64 {
        QUIET_PERIOD + GRACE + 8 * self.timing.lease() + 300 * MS
    }

    pub(super) fn run(&mut self) -> Result<(), Violation> {
        self.begin();
        let (shortest, longest) = self.scenario.span_ms;
        let fault_span = (shortest + self.random.below(longest - shortest + 1)) * MS;
        self.run_until(self.leader.stretch(fault_span))?;
        let all_repaired = self.end_faults();
        let lease = self.timing.lease();
        let bound = self.now + self.bound();
        if self.random.percent(75) {
            while self.holders().next().is_none() && self.now < bound {
                self.run_until(self.now + lease)?;
            }
            return self.require_holder().map(|_| ());
        }
        self.run_until(bound)?;
        let holder = self.require_holder()?;
        let takeovers = self.takeovers;
        self.run_until(self.now + 10 * lease)?;
        if all_repaired {
            self.replace_a_follower_of(holder);
            self.run_until(self.now + 10 * lease)?;
        }
        if self.require_holder()? == holder && takeovers == self.takeovers {
            Ok(())
        } else {
            Err(Violation::LostWithoutFault)
        }
    }

    /// Restarts a non-holder. Its old promises and their release must not cost the holder its lease. Skipped with fewer than three
    /// members, where the restart loses quorum.
    fn replace_a_follower_of(&mut self, holder: usize) {
        let members = self.configuration();
        let indexes = members.members().iter().map(|member| member.id);
        let follower = indexes
            .filter_map(|id| self.index_of(id))
            .find(|index| *index != holder);
        if let Some(follower) = follower.filter(|_| members.members().len() >= 3) {
            self.kill(follower);
        }
    }

    fn require_holder(&self) -> Result<usize, Violation> {
        self.holders().next().ok_or(Violation::NoHolder {
            bound: Milliseconds(self.bound()),
        })
    }
}
