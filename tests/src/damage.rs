//! What the tests of repair and of etcd's maintenance share.

use khactl_model::state::{CAUSE, Operation, OperationState, Part, SET_ASIDE};
use khactl_model::status::{JournalEntry, Problem};

use crate::{Cluster, LONG, SOON, until};

/// If a host's etcd is found damaged before its Raft store, the store's repair supersedes etcd's. The etcd repair is started again
/// unless it had already set the data aside.
fn was_superseded(repair: &Operation) -> bool {
    let last = repair.steps.last();
    repair.part() == Some(Part::Etcd)
        && last.is_some_and(|step| step.text.ends_with("was damaged again"))
}

impl Cluster {
    /// The journal's operations of that kind, oldest first; none while no leader answers.
    pub fn operations(&self, kind: &str) -> Option<Vec<Operation>> {
        let leader = self.leaders_status()?.seen_by;
        let listed = self.khactl(&leader, &["operation", "list"]);
        let listed = listed.is_ok().then(|| listed.ok())?;
        let entries: Vec<JournalEntry> = serde_json::from_str(&listed).expect("the journal");
        let oldest_first = entries.into_iter().rev().map(|entry| entry.operation);
        Some(
            oldest_first
                .filter(|known| known.kind.as_str() == kind)
                .collect(),
        )
    }

    /// Damages a host, and waits until `count` repairs of it have succeeded and all hosts are ready. Returns their causes.
    #[track_caller]
    pub fn await_repairs(&self, host: &str, count: usize, damage: impl FnOnce()) -> Vec<String> {
        let causes = self.await_only_repairs(host, count, damage);
        self.await_ready(self.names().len());
        causes
    }

    /// The same, without the wait for all hosts.
    #[track_caller]
    pub fn await_only_repairs(
        &self,
        host: &str,
        count: usize,
        damage: impl FnOnce(),
    ) -> Vec<String> {
        let before = until("the journal is read", SOON, || self.operations("repair")).len();
        damage();
        let repairs = until(&format!("{count} repairs have ended"), LONG, || {
            let mut new = self.operations("repair")?.split_off(before);
            new.retain(|repair| !was_superseded(repair) || repair.step_began(SET_ASIDE));
            let ended = new
                .iter()
                .all(|repair| repair.state != OperationState::Running);
            (new.len() >= count && ended).then_some(new)
        });
        let succeeded = |repair: &Operation| {
            repair.host_name == host
                && (repair.state == OperationState::Done || was_superseded(repair))
        };
        assert!(
            repairs.len() == count
                && repairs.iter().all(succeeded)
                && !repairs.last().is_some_and(was_superseded),
            "{repairs:#?}"
        );
        let causes: Vec<_> = repairs
            .iter()
            .map(|repair| repair.params[CAUSE].clone())
            .collect();
        self.step(&format!("{host} was repaired: {causes:?}"));
        causes
    }

    /// Waits for a problem with that code in the leader's status.
    #[track_caller]
    pub fn await_problem(&self, code: &str) -> Problem {
        until(&format!("the status shows {code}"), SOON, || {
            self.problem(code)
        })
    }

    /// Applies the spec with these lines added at its end, and confirms whatever that removes.
    #[track_caller]
    pub fn apply_with(&self, lines: &str) {
        self.write(
            "cp1",
            crate::SPEC,
            &format!("{}{lines}", self.spec().yaml()),
        );
        self.khactl("cp1", &["config", "apply", "--yes", "-f", crate::SPEC])
            .ok();
    }
}
