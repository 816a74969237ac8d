//! The turns of upgrades and rotations, in which several components of one host restart together.
//!
//! The journal holds the progress: a turn is a `drain` step and then a `restart` step, with the host as the cursor.

use khactl_model::command::{Advance, Command};
use khactl_model::component::ComponentName;
use khactl_model::facts::ComponentReport;
use khactl_model::state::{DRAIN, Host, Operation, RESTART};

use super::restart::{RestartVerdict, judge_host};
use super::rolling::{self, is_crash_looping, is_well};
use crate::effect::Effect;
use crate::membership::{ClusterCx, Step};

/// As long as an API server's default startup probe.
pub(super) const READY_WITHIN_MS: u64 = 300_000;

/// A host that is silent for this long loses its turn. It restarts the components when it is back.
const LOST_MS: u64 = 30_000;

/// What must hold before a host restarts anything.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Gate {
    /// Every component of every host is ready.
    AllReady,
    /// That, or the restart costs neither a quorum nor the last ready instance. A rollback must get past what has failed.
    Safe,
}

/// The turns of one operation.
pub(super) struct Turns<'a> {
    pub id: u64,
    pub record: &'a Operation,
    pub gate: Gate,
}

/// A host that does not report, or a component that is not ready.
pub(super) fn unready(cx: &ClusterCx<'_>) -> Option<String> {
    cx.staying().into_iter().find_map(|host| {
        let Some(report) = cx.report(host.id) else {
            return Some(cx.not_reporting(host));
        };
        let found = report.components.iter().find(|found| !is_well(found))?;
        Some(format!(
            "{} of {} is not ready: {}",
            found.name, host.name, found.detail
        ))
    })
}

/// Why a component counts as failed, for operators.
pub(super) fn failure(host: &Host, found: &ComponentReport) -> String {
    let (name, host) = (found.name, &host.name);
    let how = match found.crash.as_ref().filter(|_| is_crash_looping(found)) {
        Some(crash) => format!(
            "keeps exiting ({})",
            crash.cause.as_ref().map_or(&crash.how, |cause| &cause.text)
        ),
        None => format!("has not become ready ({})", found.detail),
    };
    format!("{name} of {host} {how}; see `khactl logs {name} --host {host}`")
}

impl Turns<'_> {
    /// Begins the turn of the next of `due`; `None` if there is none. `group` tells the kinds of turns of an operation apart.
    pub(super) fn begin(
        &self,
        cx: &ClusterCx<'_>,
        group: Option<&str>,
        components: &[ComponentName],
        mut due: Vec<&Host>,
    ) -> Option<Step> {
        let of = |host: &Host| -> Vec<_> {
            host.bundled_components()
                .filter(|name| components.contains(name))
                .collect()
        };
        due.retain(|host| !of(host).is_empty());
        // An unhealthy host first, because the others may wait for it. etcd's leader last, so that it changes only once.
        due.sort_by_key(|host| {
            let ready = of(host)
                .iter()
                .all(|name| cx.component(host.id, *name).is_some_and(is_well));
            let leads = cx.etcd_health(host).is_some_and(|health| health.is_leader);
            (cx.report(host.id).is_none(), ready, leads)
        });
        let host = due.first()?;
        let step = group.map_or_else(|| DRAIN.to_owned(), |group| format!("{DRAIN}-{group}"));
        let begin = || self.advance(step, host, of(host), "is drained");
        Some(self.held_up(cx, host, &of(host)).unwrap_or_else(begin))
    }

    /// The host in turn, unless it is being removed.
    pub(super) fn host<'c>(&self, cx: &ClusterCx<'c>) -> Option<&'c Host> {
        let host = cx.state.host_by_id(self.record.cursor?);
        host.filter(|host| host.removal.is_none())
    }

    /// Whether the host in turn has been told to restart.
    pub(super) fn has_told(&self) -> bool {
        self.record
            .steps
            .last()
            .is_some_and(|step| step.name.starts_with(RESTART))
    }

    /// The next step of the turn in progress. The error says which component has not become ready within `patience_ms`.
    pub(super) fn proceed(&self, cx: &ClusterCx<'_>, patience_ms: u64) -> Result<Step, String> {
        let (Some(host), Some(last)) = (self.host(cx), self.record.steps.last()) else {
            return Ok(self.end("the current host is being removed"));
        };
        let components = &self.record.components;
        if !self.has_told() {
            // A drained host must not wait for long with its turn: another change may be what the cluster needs.
            if self.record.paused || self.held_up(cx, host, components).is_some() {
                return Ok(self.end("the restart is postponed"));
            }
            let step = last.name.replacen(DRAIN, RESTART, 1);
            let restart = || self.advance(step, host, components.clone(), "restarts");
            return Ok(rolling::undrained(cx, host).unwrap_or_else(restart));
        }
        let Some(report) = cx.report(host.id) else {
            if cx.silent_ms(host.id) >= LOST_MS {
                return Ok(self.end("the current host is lost"));
            }
            return Ok(Step::Wait(cx.not_reporting(host), None));
        };
        if report.restarts != host.restarts {
            return Ok(Step::Wait(
                format!("{} restarts its components", host.name),
                None,
            ));
        }
        let restarted = report
            .components
            .iter()
            .filter(|found| components.contains(&found.name));
        // khavip's age stands for the host's: one that has just come back has had no time yet.
        let up_ms = cx
            .component(host.id, ComponentName::Khavip)
            .map_or(0, |khavip| khavip.ran_ms);
        let turn_ms = cx
            .now_ms
            .saturating_sub(cx.turn_since_ms.unwrap_or(cx.now_ms));
        let told_ms = u64::try_from(cx.wall_ms - last.started_at_ms).unwrap_or(0);
        let late = up_ms.min(turn_ms).min(told_ms) >= patience_ms;
        let mut failed = restarted
            .clone()
            .filter(|found| is_crash_looping(found) || (late && !is_well(found)));
        if let Some(found) = failed.next() {
            return Err(failure(host, found));
        }
        let verified = || self.end(&format!("{} has restarted its components", host.name));
        Ok(rolling::unverified(cx, host, restarted, "after its restart").unwrap_or_else(verified))
    }

    /// Ends the present step, and the turn if there is one.
    pub(super) fn end(&self, what: &str) -> Step {
        super::advance((self.id, self.record), "", None, what.to_owned())
    }

    /// Pauses the operation for an operator. `step` begins with that, unless it is empty.
    pub(super) fn halt(&self, step: &str, why: String) -> Step {
        let command = Command::HaltOperation {
            operation: self.id,
            step: step.to_owned(),
            why: why.clone(),
        };
        Step::Do(Effect::Propose(command), why)
    }

    fn advance(
        &self,
        step: String,
        host: &Host,
        components: Vec<ComponentName>,
        what: &str,
    ) -> Step {
        let advance = Advance {
            operation: self.id,
            from: self.record.steps.len() as u64,
            step,
            cursor: Some(host.id),
            components,
        };
        Step::Do(
            Effect::Propose(Command::AdvanceOperation(advance)),
            format!("{} {what}", host.name),
        )
    }

    fn held_up(
        &self,
        cx: &ClusterCx<'_>,
        host: &Host,
        components: &[ComponentName],
    ) -> Option<Step> {
        let unsafe_restart = |component: &ComponentName| match judge_host(cx, *component, host) {
            RestartVerdict::Unsafe(why) => Some(why),
            RestartVerdict::Safe | RestartVerdict::Interrupts(_) => None,
        };
        let why = rolling::other_change(cx, self.record.cursor).or_else(|| match self.gate {
            Gate::AllReady => unready(cx),
            Gate::Safe => unready(cx).and_then(|_| components.iter().find_map(unsafe_restart)),
        })?;
        Some(Step::Wait(
            format!("{} restarts later: {why}", host.name),
            None,
        ))
    }
}
