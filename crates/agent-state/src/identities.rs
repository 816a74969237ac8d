//! Maps local component processes to the Lease holder identity observed while they ran. Reported along with the fence, it shows other
//! hosts which holder self-fencing will stop. A later process has a different identity.
//!
//! A process without an entry is fenced, because a previous khad may have reported its identity.

use khactl_model::component::ComponentName;
use khactl_model::facts::{FenceReport, FencedComponent, ProcessFact};
use khactl_model::leader_lease::FenceOrder;
use khactl_plan::failover::takeover::REPORT_EXPIRY_MS;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The latest observation per component, kept only in memory.
#[derive(Debug, Default)]
pub struct Identities(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    components: BTreeMap<ComponentName, Observation>,
    stage: Stage,
}

/// The steps by which the fence is lifted for a replacement of khavip (F15).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Reported,
    Withheld,
    /// The leader had accepted a report without identities by this time.
    Delivered(u64),
    Lifted,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Observation {
    pid: u32,
    start_ticks: u64,
    /// `None` for a standby.
    holder: Option<String>,
    /// khavip has armed the process since it was last a standby.
    is_armed: bool,
    renewed_after_ns: u64,
}

impl Observation {
    fn standby(process: &ProcessFact) -> Self {
        Self {
            pid: process.pid,
            start_ticks: process.start_ticks,
            holder: None,
            is_armed: false,
            renewed_after_ns: 0,
        }
    }

    fn is_of(&self, pid: u32, start_ticks: u64) -> bool {
        (self.pid, self.start_ticks) == (pid, start_ticks)
    }
}

impl Identities {
    /// Records that no identity of this process can be in a report (F11).
    pub fn stands_by(&self, component: ComponentName, process: &ProcessFact) {
        self.known()
            .components
            .insert(component, Observation::standby(process));
    }

    /// Records that `holder`, an identity of this machine, held the Lease before `process` was confirmed to be running. Returns
    /// whether that is new.
    pub fn seen(&self, component: ComponentName, process: &ProcessFact, holder: &str) -> bool {
        let mut known = self.known();
        let seen = known
            .components
            .entry(component)
            .or_insert_with(|| Observation::standby(process));
        if !seen.is_of(process.pid, process.start_ticks) {
            *seen = Observation::standby(process);
        }
        seen.holder.replace(holder.to_owned()).as_deref() != Some(holder)
    }

    /// Records that the Lease of the process last seen was renewed after khavip had shown this contact time (F13).
    pub fn renewed(&self, component: ComponentName, contact_ns: u64) {
        if let Some(seen) = self.known().components.get_mut(&component) {
            seen.renewed_after_ns = contact_ns;
        }
    }

    /// What khavip needs to know of a process, apart from the spec's deadline.
    pub fn order(&self, component: ComponentName, process: &ProcessFact) -> FenceOrder {
        let known = self.known();
        let seen = known
            .components
            .get(&component)
            .filter(|seen| seen.is_of(process.pid, process.start_ticks));
        FenceOrder {
            standby: known.stage == Stage::Lifted || seen.is_some_and(|seen| seen.holder.is_none()),
            kill_after_ms: 0,
            renewed_after_ns: seen.map_or(0, |seen| seen.renewed_after_ns),
        }
    }

    /// Records that khavip has these orders and has armed these processes. Returns whether there is a new identity to report.
    pub fn confirm(
        &self,
        orders: &BTreeMap<ComponentName, FenceOrder>,
        armed: &[FencedComponent],
    ) -> bool {
        let (mut known, mut is_new) = (self.known(), false);
        for process in armed {
            if let Some(seen) = known.components.get_mut(&process.name)
                && seen.is_of(process.pid, process.start_ticks)
                && seen.holder.is_some()
                && orders
                    .get(&process.name)
                    .is_some_and(|order| !order.standby)
            {
                is_new |= !std::mem::replace(&mut seen.is_armed, true);
            }
        }
        is_new
    }

    /// Fills in the observed identity of each process.
    pub fn complete(&self, fenced: &mut [FencedComponent]) {
        let known = self.known();
        if known.stage != Stage::Reported {
            return;
        }
        for process in fenced {
            let seen = known
                .components
                .get(&process.name)
                .filter(|seen| seen.is_armed && seen.is_of(process.pid, process.start_ticks));
            process.identity = seen.and_then(|seen| seen.holder.clone());
        }
    }

    /// Leaves the identities out of the reports, or reports each one again as soon as khavip has confirmed that it is armed.
    pub fn withhold(&self, is_withheld: bool) {
        let mut known = self.known();
        known.stage = if is_withheld {
            Stage::Withheld
        } else {
            Stage::Reported
        };
        for seen in known.components.values_mut() {
            seen.is_armed = false;
        }
    }

    /// Records that the leader has accepted a report with these processes.
    pub fn delivered(&self, fenced: &[FencedComponent], now_ms: u64) {
        let mut known = self.known();
        if known.stage == Stage::Withheld && fenced.iter().all(|it| it.identity.is_none()) {
            known.stage = Stage::Delivered(now_ms);
        }
    }

    pub fn report(&self, now_ms: u64) -> FenceReport {
        match self.known().stage {
            Stage::Reported => FenceReport::Sent,
            Stage::Withheld => FenceReport::Withheld,
            Stage::Delivered(at_ms) if now_ms < at_ms + REPORT_EXPIRY_MS => FenceReport::Withheld,
            Stage::Delivered(_) | Stage::Lifted => FenceReport::Expired,
        }
    }

    /// Exempts every process from the fence. khavip must have responded since the reports expired.
    pub fn lift(&self) {
        self.known().stage = Stage::Lifted;
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: ComponentName = ComponentName::KubeScheduler;

    fn fenced(pid: u32, start_ticks: u64) -> FencedComponent {
        FencedComponent {
            name: NAME,
            pid,
            start_ticks,
            identity: None,
        }
    }

    fn process() -> ProcessFact {
        ProcessFact {
            pid: 70,
            running: true,
            digest: String::new(),
            started_at_ms: 5,
            start_ticks: 9,
            exit: None,
            last_exit: None,
            quick_exits: 0,
            unexpected_exits: khactl_model::facts::UnexpectedExits::default(),
        }
    }

    #[test]
    fn a_leader_is_exempt_only_between_its_reports() {
        let (identities, process) = (Identities::default(), process());
        let orders = || BTreeMap::from([(NAME, identities.order(NAME, &process))]);
        let report = || {
            let mut reported = [fenced(70, 9)];
            identities.complete(&mut reported);
            reported
        };
        identities.seen(NAME, &process, "cp1_a");
        identities.confirm(&orders(), &[fenced(70, 9)]);
        let earlier = report();
        identities.withhold(true);
        identities.delivered(&earlier, 1_000);
        assert_eq!(identities.report(u64::MAX), FenceReport::Withheld);
        identities.confirm(&orders(), &[fenced(70, 9)]);
        identities.delivered(&report(), 2_000);
        identities.delivered(&report(), 3_000);
        let expiry_ms = 2_000 + REPORT_EXPIRY_MS;
        assert_eq!(identities.report(expiry_ms - 1), FenceReport::Withheld);
        assert_eq!(identities.report(expiry_ms), FenceReport::Expired);
        assert!(!orders()[&NAME].standby, "khavip may have died meanwhile");

        identities.lift();
        let lifted = orders();
        assert!(lifted[&NAME].standby);
        identities.withhold(false);
        identities.confirm(&lifted, &[fenced(70, 9)]);
        assert_eq!(report()[0].identity, None, "khavip has not armed it yet");
        identities.confirm(&orders(), &[fenced(70, 9)]);
        assert_eq!(report(), earlier);
    }

    #[test]
    fn identity_is_reported_only_for_the_process_it_was_observed_with() {
        let (identities, process) = (Identities::default(), process());
        let orders = || BTreeMap::from([(NAME, identities.order(NAME, &process))]);
        assert!(!orders()[&NAME].standby, "an adopted process may lead");
        identities.stands_by(NAME, &process);
        let outdated = orders();
        identities.seen(NAME, &process, "cp1_a");
        let mut armed = [fenced(70, 9)];
        assert!(!identities.confirm(&outdated, &armed));
        identities.complete(&mut armed);
        assert_eq!(armed[0].identity, None, "khavip takes it for a standby");
        assert!(identities.confirm(&orders(), &armed));
        for (pid, start_ticks, identity) in [(70, 9, Some("cp1_a")), (71, 9, None), (70, 10, None)]
        {
            let mut reported = [fenced(pid, start_ticks)];
            identities.complete(&mut reported);
            assert_eq!(reported[0].identity.as_deref(), identity);
        }
        let mut other = [FencedComponent {
            name: ComponentName::KubeControllerManager,
            ..fenced(70, 9)
        }];
        identities.complete(&mut other);
        assert_eq!(other[0].identity, None);
    }
}
