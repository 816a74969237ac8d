//! The supervisor's state for one component: its record, its running process and any start or stop in progress.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use khactl_sys::pidfd::PidFd;

use super::record::Record;

#[derive(Default)]
pub(super) struct Slot {
    /// Serializes starts, stops and adoptions.
    pub(super) transition: tokio::sync::Mutex<()>,
    state: Mutex<State>,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) record: Option<Record>,
    /// Set while the process runs.
    pub(super) live: Option<Arc<PidFd>>,
    /// The PID that has its full CPU weight.
    pub(super) full_weight: Option<u32>,
    /// The PID that this supervisor started and has never seen serving. Its exit counts as a quick exit regardless of uptime.
    pub(super) unproven: Option<u32>,
    /// Set while the process is being stopped.
    pub(super) stop: Option<Stop>,
    /// When the start that is in progress began. The process may run before the record shows it.
    pub(super) starting_ms: Option<u64>,
}

/// Why a process is being stopped.
#[derive(Debug, Clone)]
pub(super) enum Stop {
    /// Not counted as a failure.
    Requested,
    /// The process is unresponsive, for this reason. Counts as an unexpected exit.
    Hung(String),
}

impl Slot {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
