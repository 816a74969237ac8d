//! The journal: operations and their steps.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use crate::command::{COMPONENT, OperationKind, StepState};
use crate::component::ComponentName;

/// The last step of an aborted operation.
pub const ABORTED: &str = "aborted";

/// A journaled multi-step change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    pub kind: OperationKind,
    /// The host that the operation concerns; empty: all hosts.
    pub host_name: String,
    /// Who began it.
    pub actor: String,
    /// When it began, in milliseconds since the Unix epoch.
    pub started_at_ms: i64,
    /// Its steps in the order in which they began.
    pub steps: Vec<Step>,
    pub state: OperationState,
    /// Parameters specific to the kind.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub params: BTreeMap<String, String>,
    /// While it runs: the id of the host whose turn it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<u64>,
    /// The leader does not advance a paused operation.
    #[serde(default)]
    pub paused: bool,
    /// While the leader has paused it: why, and what the operator has to do.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub note: String,
    /// The components that restart in the present turn, unless `params` names them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub components: Vec<ComponentName>,
}

/// A step of an operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// Its stable name.
    pub name: String,
    pub state: StepState,
    /// A human-readable detail.
    pub text: String,
    /// When it began, in milliseconds since the Unix epoch.
    pub started_at_ms: i64,
    /// When it last changed.
    pub changed_at_ms: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OperationState {
    /// In progress, or paused.
    Running,
    Done,
    /// Failed or aborted.
    Failed,
}

impl Operation {
    /// Whether that step is complete.
    pub fn finished(&self, step: &str) -> bool {
        self.steps
            .iter()
            .any(|s| s.name == step && matches!(s.state, StepState::Finished | StepState::Done))
    }

    /// Whether that step has begun at least.
    pub fn step_began(&self, step: &str) -> bool {
        self.steps.iter().any(|s| s.name == step)
    }

    /// The component that a restart is about.
    pub fn component(&self) -> Option<ComponentName> {
        ComponentName::parse(self.params.get(COMPONENT)?)
    }

    /// The components that restart in the present turn.
    pub fn restarts(&self) -> impl Iterator<Item = ComponentName> {
        self.component()
            .into_iter()
            .chain(self.components.iter().copied())
    }

    /// Whether the current host's turn is completed despite a pause, so that no host stays drained.
    pub fn finishes_turn(&self) -> bool {
        self.kind.finishes_turn() && self.cursor.is_some()
    }

    pub(super) fn resume(&mut self) {
        self.paused = false;
        self.note.clear();
    }

    /// Marks a rolling operation as done, or as failed with a reason.
    pub(super) fn end(&mut self, failure: Option<&str>, at_ms: i64) {
        self.cursor = None;
        self.next_step("", "", at_ms);
        match failure {
            Some(why) => self.record(ABORTED, StepState::Failed, why, at_ms),
            None => self.record("done", StepState::Done, "", at_ms),
        }
    }

    /// In an operation that repeats its steps for each host: finishes the present step, and begins `step` unless it is empty.
    pub(super) fn next_step(&mut self, step: &str, host_name: &str, at_ms: i64) {
        if let Some(present) = self
            .steps
            .last_mut()
            .filter(|s| s.state == StepState::Started)
        {
            present.state = StepState::Finished;
            present.changed_at_ms = at_ms;
        }
        if !step.is_empty() {
            self.steps.push(Step {
                name: step.to_owned(),
                state: StepState::Started,
                text: host_name.to_owned(),
                started_at_ms: at_ms,
                changed_at_ms: at_ms,
            });
        }
    }

    pub(super) fn record(&mut self, step: &str, state: StepState, text: &str, at_ms: i64) {
        match self.steps.iter_mut().find(|s| s.name == step) {
            Some(known) => {
                known.state = state;
                text.clone_into(&mut known.text);
                known.changed_at_ms = at_ms;
            }
            None => self.steps.push(Step {
                name: step.to_owned(),
                state,
                text: text.to_owned(),
                started_at_ms: at_ms,
                changed_at_ms: at_ms,
            }),
        }
        // A late record of an earlier step must not reopen a finished or failed operation.
        if self.state != OperationState::Running {
            return;
        }
        self.state = match state {
            StepState::Done => OperationState::Done,
            StepState::Failed => OperationState::Failed,
            StepState::Started | StepState::Finished => OperationState::Running,
        };
    }
}
