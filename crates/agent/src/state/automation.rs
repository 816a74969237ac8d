//! This host's gate for automatic actions, and its pause.

use khactl_model::automation::Gate;
use std::sync::{Mutex, MutexGuard, PoisonError};

#[derive(Debug, Default)]
pub struct Automation {
    gate: Mutex<Gate>,
}

impl Automation {
    /// Its times are milliseconds of CLOCK_BOOTTIME.
    pub fn gate(&self) -> MutexGuard<'_, Gate> {
        self.gate.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
