//! This host's gate for automatic actions, and its pause.

use khactl_model::automation::{ActionGate, Pause};
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::sync::watch;

use crate::config::Config;
use crate::monitoring::load;

/// Relative to the data directory.
pub const PAUSE_FILE: &str = "state/pause.json";

#[derive(Debug)]
pub struct Automation {
    gate: Mutex<ActionGate>,
    /// The newest pause or resume. [`super::member::Member::adopt_pause`] changes it.
    pub pause: watch::Sender<Pause>,
    /// The one on this host's disk.
    pub saved: watch::Sender<Pause>,
}

impl Automation {
    pub fn load(config: &Config) -> Self {
        let pause: Pause = load(config, PAUSE_FILE);
        Self {
            gate: Mutex::default(),
            saved: watch::Sender::new(pause.clone()),
            pause: watch::Sender::new(pause),
        }
    }

    pub fn newest(&self) -> Pause {
        self.pause.borrow().clone()
    }

    /// Its times are milliseconds of CLOCK_BOOTTIME.
    pub fn gate(&self) -> MutexGuard<'_, ActionGate> {
        self.gate.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
