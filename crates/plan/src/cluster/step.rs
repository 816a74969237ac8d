//! The result type that membership stages and operations share.

use crate::effect::Effect;

/// The result of evaluating a membership stage or a step of an operation.
pub(crate) enum Step {
    /// Execute this effect, then plan again. The text describes it.
    Do(Effect, String),
    /// Nothing can be done yet: the reason, and when to plan again.
    Wait(String, Option<u64>),
    /// The stage or step is complete.
    Passed,
    /// The operation fails for this reason.
    Fail(String),
}

impl Step {
    /// Waits if there is a cause, and passes otherwise.
    pub(crate) fn wait_for(cause: Option<String>) -> Self {
        cause.map_or(Self::Passed, |cause| Self::Wait(cause, None))
    }

    /// This step, or `next` once this one has passed.
    pub(crate) fn then(self, next: impl FnOnce() -> Self) -> Self {
        match self {
            Self::Passed => next(),
            step => step,
        }
    }
}
