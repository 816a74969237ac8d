//! The clients that measure outages, and their report. `khactl check --failover` and the lab share
//! them.

pub mod api;
pub mod kubeconfig;
pub mod probe;

use khactl_measure::{Sample, SampleKind, Tally, now_us};
use serde::Serialize;

use crate::output::table;

/// client-go has no timeout of its own, and closes a connection that has been silent for this long.
pub const WAITING_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(45);

/// What clients observed during one event.
#[derive(Debug, Serialize)]
pub struct Event {
    pub name: String,
    pub connects: Tally,
    /// The writes of a client that reconnects after a short timeout. They show when writes are possible again.
    pub writes: Tally,
    /// The writes of a client that waits for each answer, as controllers, kubelets and Helm do.
    pub waiting_writes: Tally,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reads: Option<Tally>,
    /// The changes that a watch delivered, and how often it broke or could not be opened.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub watch: Option<Tally>,
    /// The requests to a web application at the VIP.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub web: Option<Tally>,
}

/// An attempt that began at `at_us` and has just ended.
pub(super) fn sample(kind: SampleKind, at_us: u64, outcome: Result<(), String>) -> Sample {
    Sample {
        kind,
        at_us,
        took_us: now_us().saturating_sub(at_us),
        ok: outcome.is_ok(),
        name: String::new(),
        error: outcome.err().unwrap_or_default(),
    }
}

pub(super) fn ms(micros: u64) -> String {
    format!("{} ms", micros.saturating_add(500) / 1000)
}

/// A table with its legend. All events must have the same clients.
pub fn render(events: &[Event]) -> String {
    let counts = |tally: &Tally| format!("{} / {}", tally.ok, tally.failed);
    let both = |tally: &Tally| [ms(tally.gap_us), counts(tally)];
    let rows = events.iter().map(|event| {
        let mut row = vec![event.name.clone()];
        row.extend(both(&event.connects));
        row.extend(both(&event.writes));
        row.push(ms(event.waiting_writes.gap_us));
        row.extend(event.reads.iter().map(counts));
        row.extend(event.watch.iter().chain(&event.web).flat_map(both));
        row
    });
    let mut header = vec![
        "EVENT",
        "VIP OUTAGE",
        "CONNECTS",
        "WRITE OUTAGE",
        "WRITES",
        "WAITING WRITER",
    ];
    if events.iter().any(|event| event.reads.is_some()) {
        header.push("READS");
    }
    if events.iter().any(|event| event.watch.is_some()) {
        header.extend(["WATCH OUTAGE", "CHANGES"]);
    }
    if events.iter().any(|event| event.web.is_some()) {
        header.extend(["WEB OUTAGE", "REQUESTS"]);
    }
    format!(
        "{}\n\noutage: the longest time between two successes; counts: succeeded / failed\nwaiting writer: the outage of a client that waits for each answer, as Kubernetes clients do",
        table(&header, rows)
    )
}
