//! Identifies a request to restart a component.

use serde::{Deserialize, Serialize};
use std::fmt;

/// One request of an operation to restart a component on a host.
///
/// An operation may restart the same component more than once, so the upper 32 bits hold the step's position in its journal. The lower
/// 32 bits hold the operation's id. The number is stored, and is part of the process digest: a change of its text restarts components.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RestartId(u64);

impl RestartId {
    pub(crate) fn new(operation: u64, step: u64) -> Self {
        Self(step << 32 | operation)
    }

    pub(crate) fn operation(self) -> u64 {
        self.0 & u64::from(u32::MAX)
    }
}

impl fmt::Display for RestartId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_stored_and_displayed_as_one_number() {
        let id = RestartId::new(7, 2);
        assert_eq!(id.operation(), 7);
        assert_eq!(id.to_string(), "8589934599");
        assert_eq!(serde_json::to_string(&id).unwrap(), "8589934599");
        assert_eq!(serde_json::from_str::<RestartId>("8589934599").unwrap(), id);
    }
}
