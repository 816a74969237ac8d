//! What `khactl upgrade plan` shows. Scripts depend on these fields: they are extended, never changed.

use serde::{Deserialize, Serialize};

use crate::state::Release;

/// An upgrade that has not begun.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradePlan {
    /// What the cluster runs.
    pub from: Release,
    /// The target.
    pub to: Release,
    /// The new binaries emulate the old minor version until `khactl upgrade finalize`.
    pub emulate: bool,
    /// In their order.
    pub steps: Vec<PlannedStep>,
    /// Why it is refused; empty if it is not.
    pub blockers: Vec<String>,
    /// What the operator should know.
    pub warnings: Vec<String>,
}

/// One step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedStep {
    /// Its stable name.
    pub name: String,
    /// What happens.
    pub text: String,
    /// Whether a rollback is possible after it.
    pub reversible: bool,
}
