//! The error for a command that the state machine rejects.

/// Why a command was not applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refused {
    /// `KHA…`
    pub code: &'static str,
    /// What is wrong.
    pub wrong: String,
    /// What to try.
    pub advice: String,
}

impl Refused {
    pub(super) fn new(
        code: &'static str,
        wrong: impl Into<String>,
        advice: impl Into<String>,
    ) -> Self {
        Self {
            code,
            wrong: wrong.into(),
            advice: advice.into(),
        }
    }
}
