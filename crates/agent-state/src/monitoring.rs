//! What this member keeps for events, alerts and metrics. None of it is replicated, so it works without a quorum.

use khactl_errors::chain;
use khactl_host::files::{self, Attributes};
use khactl_model::automation::Action;
use khactl_model::event::Event;
use khactl_model::state::ClusterState;
use khactl_model::status::{ClusterStatus, Problem};
use khactl_plan::monitoring::alerts::Ledger;
use khactl_plan::monitoring::refusals::RefusalRate;
use khactl_plan::redact::{Redactor, without_quote};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::watch;

use crate::config::Config;

/// Relative to the data directory.
pub const EVENTS_FILE: &str = "state/events.json";
pub const ALERTS_FILE: &str = "state/alerts.json";

#[derive(Debug)]
pub struct Monitoring {
    /// This host's history, oldest first.
    pub events: watch::Sender<Vec<Event>>,
    /// How many events of each automatic action this khad has recorded.
    pub actions: watch::Sender<BTreeMap<Action, u64>>,
    /// The alerts, or a copy of the sender's.
    pub alerts: watch::Sender<Ledger>,
    /// The status whose problems and measurements this host reports as metrics. Empty while the leader reports them.
    pub status: watch::Sender<ClusterStatus>,
    /// Why receivers do not get this host's alerts.
    pub undelivered: watch::Sender<Vec<Problem>>,
    pub refusal_rate: Mutex<RefusalRate>,
    /// Cached with the spec revision that it was built from.
    redactor: Mutex<(u64, Arc<Redactor>)>,
    /// Cached with the revisions of the specs and the manifest sets.
    pub log_redactor: Mutex<(Vec<u64>, Arc<Redactor>)>,
}

impl Monitoring {
    /// Loads the events and alerts that the previous khad saved.
    pub fn load(config: &Config) -> Self {
        Self {
            events: watch::Sender::new(load(config, EVENTS_FILE)),
            actions: watch::Sender::default(),
            alerts: watch::Sender::new(load(config, ALERTS_FILE)),
            status: watch::Sender::default(),
            undelivered: watch::Sender::default(),
            refusal_rate: Mutex::default(),
            redactor: Mutex::default(),
            log_redactor: Mutex::default(),
        }
    }

    /// Adds to the history. Quotations are dropped, because an older agent would pass them on to readers.
    pub fn record(&self, mut event: Event) {
        for text in [&mut event.message, &mut event.cause] {
            let end = without_quote(text).len();
            text.truncate(end);
        }
        if let Some(action) = Action::ALL
            .iter()
            .find(|action| action.rule().name == event.action)
        {
            self.actions
                .send_modify(|counts| *counts.entry(*action).or_default() += 1);
        }
        self.events
            .send_modify(|history| khactl_plan::monitoring::events::append(history, event));
    }

    /// A redactor for the secrets in `state`.
    pub fn redactor(&self, state: &ClusterState) -> Arc<Redactor> {
        let revision = state.specs.last().map_or(0, |spec| spec.revision);
        let mut cached = self.redactor.lock().unwrap_or_else(PoisonError::into_inner);
        if cached.0 != revision {
            *cached = (revision, Arc::new(Redactor::of(state)));
        }
        Arc::clone(&cached.1)
    }
}

/// A damaged file must not keep khad from starting.
pub(super) fn load<T: DeserializeOwned + Default>(config: &Config, file: &str) -> T {
    let Ok(bytes) = std::fs::read(config.data(file)) else {
        return T::default();
    };
    serde_json::from_slice(&bytes).unwrap_or_else(|error| {
        tracing::warn!(file, %error, "the file is damaged and will be replaced");
        T::default()
    })
}

/// Replaces a file that [`Monitoring::load`] reads.
pub async fn save(path: PathBuf, value: impl Serialize) {
    let bytes = serde_json::to_vec(&value).expect("it has only text keys");
    if let Err(error) = files::write(path, bytes, Attributes::mode(0o600)).await {
        tracing::warn!(error = %chain(&error), "monitoring data was not saved");
    }
}
