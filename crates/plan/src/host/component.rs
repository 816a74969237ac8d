//! The `Component` trait, and the plan and status that a component returns.
//!
//! ```text
//! Absent            this host does not run it
//! Waiting --------> Starting -----> Ready
//!   ^  its needs       |  ^           |
//!   |                  v  |           |
//!   +--------------- BackOff <--------+   its process exited
//! ```

use khactl_model::component::ComponentName;
use khactl_model::facts::ComponentState;
use khactl_model::status::Problem;

use crate::effect::Effect;
use crate::host::cx::Cx;

/// Something that a host reconciles. Each component has its own file and one entry in the registry.
pub trait Component: Sync {
    /// The name that other components list in `needs`.
    fn name(&self) -> &'static str;

    /// The components that must be ready before this one is started. A running component is not stopped when a dependency becomes
    /// unready.
    fn needs(&self) -> &'static [&'static str] {
        &[]
    }

    /// Must be deterministic: the same [`Cx`] gives the same plan.
    fn plan(&self, cx: &Cx<'_>) -> Plan;
}

/// The result of planning a component, or of the leader's planning.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// In execution order; empty if the desired state is reached.
    pub effects: Vec<Effect>,
    /// The status before the effects are executed.
    pub status: Status,
    /// Plan again at this time at the latest, in milliseconds of CLOCK_BOOTTIME.
    pub wake: Option<u64>,
    pub problems: Vec<Problem>,
    /// The component's process differs from the wanted one, and keeps running until its host's turn.
    pub outdated: bool,
}

/// A component's state. `why` explains to operators why it is not ready.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Status {
    Ready,
    /// It is starting, or runs without being ready.
    Starting {
        why: String,
    },
    /// A dependency or precondition is not met.
    Waiting {
        why: String,
    },
    /// Its process exited and is restarted after a delay.
    BackOff {
        /// Milliseconds of CLOCK_BOOTTIME.
        until_ms: u64,
        why: String,
    },
    /// This host does not run it.
    Absent,
}

impl Status {
    /// The state as it appears in host reports.
    pub fn state(&self) -> ComponentState {
        match self {
            Self::Ready => ComponentState::Ready,
            Self::Starting { .. } => ComponentState::Starting,
            Self::Waiting { .. } => ComponentState::Waiting,
            Self::BackOff { .. } => ComponentState::BackOff,
            Self::Absent => ComponentState::Absent,
        }
    }

    /// Why it is not ready; empty if it is, or if it is absent.
    pub fn why(&self) -> &str {
        match self {
            Self::Starting { why } | Self::Waiting { why } | Self::BackOff { why, .. } => why,
            Self::Ready | Self::Absent => "",
        }
    }

    pub(crate) fn starting(why: impl Into<String>) -> Self {
        Self::Starting { why: why.into() }
    }

    pub(crate) fn waiting(why: impl Into<String>) -> Self {
        Self::Waiting { why: why.into() }
    }
}

impl Plan {
    pub(crate) fn only(status: Status) -> Self {
        Self {
            effects: Vec::new(),
            status,
            wake: None,
            problems: Vec::new(),
            outdated: false,
        }
    }

    pub(crate) fn with(status: Status, effect: Effect) -> Self {
        Self {
            effects: vec![effect],
            ..Self::only(status)
        }
    }
}

/// Keeps a component from being started or restarted while something is missing.
pub(crate) fn hold(cx: &Cx<'_>, component: &str, plan: Plan, why: String) -> Plan {
    let runs = ComponentName::parse(component).is_some_and(|name| cx.runs(name));
    if runs || plan.status == Status::Absent {
        let mut plan = plan;
        // A hung process is not stopped either, because it could not be started again.
        plan.effects
            .retain(|effect| !matches!(effect, Effect::EnsureProcess(_) | Effect::StopHung { .. }));
        return plan;
    }
    Plan {
        problems: plan.problems,
        ..Plan::only(Status::waiting(why))
    }
}
