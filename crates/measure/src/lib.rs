//! Measures availability from a client, as timed samples of connections, writes and reads.
//!
//! Times are CLOCK_BOOTTIME, which all namespaces of a machine share, so that samples and the
//! events of a test can be compared.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// What was tried.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SampleKind {
    /// A new TCP connection.
    Connect,
    /// A ConfigMap created.
    Write,
    /// A ConfigMap read.
    Read,
    /// A write of a client that keeps its connection and waits for each answer.
    WaitingWrite,
}

/// One attempt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sample {
    pub kind: SampleKind,
    /// When it began, in microseconds since boot.
    pub at_us: u64,
    /// How long it took, in microseconds.
    pub took_us: u64,
    /// Whether it succeeded; for a write: whether it was acknowledged.
    pub ok: bool,
    /// The ConfigMap's name.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// Why it failed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub error: String,
}

impl Sample {
    /// When it finished, in microseconds since boot.
    pub fn done_us(&self) -> u64 {
        self.at_us.saturating_add(self.took_us)
    }

    /// Whether the attempt failed because of an event in this window. Uses the start time, since a
    /// timeout may expire long after the outage. An attempt that was in flight at `from_us` counts.
    pub fn failed_by(&self, from_us: u64, to_us: u64) -> bool {
        let met_us = self.at_us.saturating_add(IN_FLIGHT_US);
        !self.ok && (from_us..to_us).contains(&met_us)
    }
}

/// The samples' clock, in microseconds since boot.
pub fn now_us() -> u64 {
    micros(khactl_sys::clock::boottime())
}

/// Whole microseconds.
pub fn micros(span: Duration) -> u64 {
    u64::try_from(span.as_micros()).unwrap_or(u64::MAX)
}

/// An upper bound on the duration of an undisturbed attempt.
const IN_FLIGHT_US: u64 = 10_000;

/// Availability during a time window.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Tally {
    pub ok: usize,
    pub failed: usize,
    /// The longest time without a success, in microseconds: the outage.
    pub gap_us: u64,
}

/// Counts the attempts that succeeded between `from_us` and `to_us`, and the failures attributed to
/// that window. The gap may start at the last earlier success, and extends to `to_us` if no success
/// follows.
pub fn tally(samples: &[Sample], kind: SampleKind, from_us: u64, to_us: u64) -> Tally {
    let of_kind = || samples.iter().filter(|sample| sample.kind == kind);
    let within = |sample: &&Sample| (from_us..=to_us).contains(&sample.done_us());
    let mut successes: Vec<u64> = of_kind()
        .filter(|sample| sample.ok)
        .filter(within)
        .map(Sample::done_us)
        .collect();
    successes.sort_unstable();
    let before = of_kind()
        .filter(|sample| sample.ok && sample.done_us() < from_us)
        .map(Sample::done_us)
        .max()
        .unwrap_or(from_us);
    let ok = successes.len();
    let mut gap_us = 0;
    let mut last = before;
    for success in successes.into_iter().chain([to_us]) {
        gap_us = gap_us.max(success.saturating_sub(last));
        last = success;
    }
    Tally {
        ok,
        failed: of_kind()
            .filter(|sample| sample.failed_by(from_us, to_us))
            .count(),
        gap_us,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connect(at_us: u64, took_us: u64, ok: bool) -> Sample {
        Sample {
            kind: SampleKind::Connect,
            at_us,
            took_us,
            ok,
            name: String::new(),
            error: String::new(),
        }
    }

    #[test]
    fn outage_is_the_longest_time_between_two_successes() {
        let samples = [
            connect(90_000, 5_000, true),
            connect(100_000, 5_000, true),
            connect(110_000, 300_000, false),
            connect(600_000, 10_000, true),
            connect(650_000, 10_000, true),
        ];
        let counted = tally(&samples, SampleKind::Connect, 101_000, 700_000);
        assert_eq!((counted.ok, counted.failed), (3, 1));
        assert_eq!(counted.gap_us, 610_000 - 105_000);
        assert_eq!(
            tally(&samples, SampleKind::Write, 101_000, 700_000),
            Tally {
                gap_us: 599_000,
                ..Tally::default()
            }
        );
    }

    #[test]
    fn a_timeout_after_an_outage_is_attributed_to_the_outage() {
        let ms = |ms: u64| ms * 1000;
        let samples = [
            connect(ms(95), ms(300), false),
            connect(ms(200), ms(300), false),
            connect(ms(350), ms(1), true),
        ];
        let failed = |from, to| tally(&samples, SampleKind::Connect, ms(from), ms(to)).failed;
        assert_eq!(
            (failed(0, 100), failed(100, 400), failed(400, 900)),
            (0, 2, 0)
        );
    }

    #[test]
    fn outage_may_begin_before_the_window_and_last_beyond_it() {
        let samples = [connect(10, 0, true), connect(400, 0, true)];
        assert_eq!(tally(&samples, SampleKind::Connect, 200, 300).gap_us, 290);
    }
}
