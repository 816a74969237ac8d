//! Maps local component processes to the Lease holder identity observed while they ran. Reported along with the fence, it shows other
//! hosts which holder self-fencing will kill. A later process has a different identity.

use khactl_model::component::ComponentName;
use khactl_model::facts::{FencedComponent, ProcessFact};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The latest observation per component, kept only in memory.
#[derive(Debug, Default)]
pub struct Identities(Mutex<BTreeMap<ComponentName, Observation>>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct Observation {
    pid: u32,
    start_ticks: u64,
    holder: String,
}

impl Identities {
    /// Records that `holder`, an identity of this machine, held the Lease before `process` was confirmed to be running.
    pub fn seen(&self, component: ComponentName, process: &ProcessFact, holder: &str) {
        let seen = Observation {
            pid: process.pid,
            start_ticks: process.start_ticks,
            holder: holder.to_owned(),
        };
        self.known().insert(component, seen);
    }

    /// Fills in the observed identity of each process.
    pub fn complete(&self, fenced: &mut [FencedComponent]) {
        let known = self.known();
        for process in fenced {
            let seen = known
                .get(&process.name)
                .filter(|seen| (seen.pid, seen.start_ticks) == (process.pid, process.start_ticks));
            process.identity = seen.map(|seen| seen.holder.clone());
        }
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<ComponentName, Observation>> {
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

    #[test]
    fn identity_is_reported_only_for_the_process_it_was_observed_with() {
        let identities = Identities::default();
        let process = ProcessFact {
            pid: 70,
            running: true,
            digest: String::new(),
            started_at_ms: 5,
            start_ticks: 9,
            exit: None,
            last_exit: None,
            quick_exits: 0,
            unexpected_exits: khactl_model::facts::UnexpectedExits::default(),
        };
        identities.seen(NAME, &process, "cp1_a");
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
