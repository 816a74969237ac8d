//! Compares the members' wall clocks, which their observations carry.

use khactl_errors::codes;
use khactl_model::state::ClusterState;
use khactl_model::status::Problem;

use super::Health;

/// Clocks agree if they are this close. The age of an observation is uncertain by its time in transit.
const AGREE_MS: u64 = 2_000;
const SKEWED_MS: u64 = 5_000;

impl Health {
    /// What a member's clock showed at the time of the assessment.
    fn clock_ms(&self, host_id: u64) -> Option<i64> {
        let (found, age_ms) = self.observations.get(&host_id)?;
        Some(found.wall_ms?.saturating_add_unsigned(*age_ms))
    }

    /// By how much a member's clock is ahead of the majority's, or behind if it is negative. `None` if it agrees, or if no majority does.
    pub fn skew_ms(&self, state: &ClusterState, host_id: u64) -> Option<i64> {
        let clocks = || self.observations.keys().filter_map(|id| self.clock_ms(*id));
        let agreeing = |one: i64| {
            clocks()
                .filter(|other| one.abs_diff(*other) <= AGREE_MS)
                .count()
        };
        let majority = clocks().find(|one| 2 * agreeing(*one) > state.hosts.len())?;
        Some(self.clock_ms(host_id)?.saturating_sub(majority))
            .filter(|ms| ms.unsigned_abs() >= SKEWED_MS)
    }

    pub(super) fn skewed_clocks(&self, state: &ClusterState) -> Vec<Problem> {
        let skewed = state.hosts.values().filter_map(|host| {
            let skew_ms = self.skew_ms(state, host.id)?;
            let side = if skew_ms > 0 { "ahead of" } else { "behind" };
            Some(Problem {
                code: codes::CLOCK_SKEWED.to_owned(),
                host: host.name.clone(),
                subject: String::new(),
                text: format!("its clock is {} s {side} that of the other members", skew_ms.unsigned_abs().saturating_add(500) / 1_000),
                advice: "synchronize the clock on that host; `timedatectl` shows whether a time service runs".to_owned(),
            })
        });
        skewed.collect()
    }
}
