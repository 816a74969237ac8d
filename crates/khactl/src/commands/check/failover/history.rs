//! Draws conclusions from the clients' samples, which are in order of completion.

use std::time::Duration;

use khactl_errors::codes;
use khactl_measure::{Sample, SampleKind, micros, tally};

use super::CONTEXT;
use crate::commands::outage::{Event, ms};
use crate::failure::Failure;

/// The watch is the only client that reads.
pub(super) const WATCH: SampleKind = SampleKind::Read;
/// A fault that stops one client also stops those after it.
const KINDS: [SampleKind; 4] = [
    SampleKind::Connect,
    SampleKind::Write,
    WATCH,
    SampleKind::WaitingWrite,
];
/// A client counts as served after this many successes.
const SUCCESSES: usize = 10;

/// The attempts that began at or after `from_us`, the last to end first.
fn since(samples: &[Sample], from_us: u64) -> impl Iterator<Item = &Sample> {
    let newest = samples.iter().rev();
    newest
        .take_while(move |sample| sample.done_us() >= from_us)
        .filter(move |sample| sample.at_us >= from_us)
}

fn successes(samples: &[Sample], kind: SampleKind, from_us: u64) -> impl Iterator<Item = &Sample> {
    since(samples, from_us).filter(move |sample| sample.ok && sample.kind == kind)
}

/// The last to end comes first.
pub(super) fn failures(samples: &[Sample], from_us: u64) -> impl Iterator<Item = &Sample> {
    since(samples, from_us).filter(|sample| !sample.ok)
}

pub(super) fn is_served(samples: &[Sample], from_us: u64) -> bool {
    KINDS
        .into_iter()
        .all(|kind| successes(samples, kind, from_us).count() >= SUCCESSES)
}

/// A client that has had no success for too long.
pub(super) struct Stall {
    pub(super) kind: SampleKind,
    pub(super) cause: String,
}

/// The first client without a success in the `limit` before `now_us`. Only the time since `from_us` counts.
pub(super) fn stall(
    samples: &[Sample],
    from_us: u64,
    now_us: u64,
    limit: Duration,
) -> Option<Stall> {
    let kind = KINDS.into_iter().find(|kind| {
        let last = successes(samples, *kind, from_us).next();
        now_us.saturating_sub(last.map_or(from_us, Sample::done_us)) > micros(limit)
    })?;
    let failed = failures(samples, from_us).find(|sample| sample.kind == kind);
    let cause = failed.map_or_else(|| "a request has no answer".to_owned(), describe);
    Some(Stall { kind, cause })
}

pub(super) fn describe(failed: &Sample) -> String {
    let what = match failed.kind {
        SampleKind::Connect => "a connection",
        SampleKind::Write | SampleKind::WaitingWrite => "a write",
        SampleKind::Read => "the watch",
    };
    format!("{what} failed: {}", failed.error)
}

pub(super) fn event(samples: &[Sample], name: String, from_us: u64, to_us: u64) -> Event {
    let [connects, writes, watch, waiting_writes] =
        KINDS.map(|kind| tally(samples, kind, from_us, to_us));
    Event {
        name,
        connects,
        writes,
        waiting_writes,
        reads: None,
        watch: Some(watch),
        web: None,
    }
}

/// The longest outage of any client.
pub(super) fn longest_us(event: &Event) -> u64 {
    let watch = event.watch.unwrap_or_default();
    watch
        .gap_us
        .max(event.connects.gap_us)
        .max(event.writes.gap_us)
        .max(event.waiting_writes.gap_us)
}

pub(super) fn validate(events: &[Event], limit: Duration) -> Result<(), Failure> {
    match events
        .iter()
        .find(|event| longest_us(event) > micros(limit))
    {
        Some(event) => Err(too_long(&format!(
            "{}: clients waited for {}, and the limit is {}",
            event.name,
            ms(longest_us(event)),
            ms(micros(limit))
        ))),
        None => Ok(()),
    }
}

pub(super) fn too_long(cause: &str) -> Failure {
    Failure::new(
        codes::FAILOVER_OUTAGE_TOO_LONG,
        CONTEXT,
        cause,
        "look for the cause in `khactl status` and `khactl events`; if you expect such an outage, raise --max-outage",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;
    const LIMIT: Duration = Duration::from_secs(5);

    /// Every client makes ten attempts a second for 20 s. `works` gets the second.
    fn samples(works: impl Fn(SampleKind, u64) -> bool) -> Vec<Sample> {
        let at = |tenth: u64| {
            KINDS.map(|kind| Sample {
                kind,
                at_us: tenth * SECOND / 10,
                took_us: 1000,
                ok: works(kind, tenth / 10),
                name: String::new(),
                error: String::new(),
            })
        };
        (0..200).flat_map(at).collect()
    }

    #[test]
    fn a_stall_is_blamed_on_the_first_client_that_fails() {
        for (first, blamed) in KINDS.into_iter().enumerate() {
            let seen = samples(|kind, second| second < 10 || KINDS[..first].contains(&kind));
            assert!(!is_served(&seen, 10 * SECOND));
            let found = stall(&seen, 10 * SECOND, 20 * SECOND, LIMIT);
            assert_eq!(found.map(|found| found.kind), Some(blamed));
            assert!(stall(&seen, 16 * SECOND, 20 * SECOND, LIMIT).is_none());
        }
    }

    #[test]
    fn an_outage_that_ended_fails_only_above_the_limit() {
        for (end, passes) in [(6, true), (12, false)] {
            let seen = samples(|kind, second| kind != WATCH || !(5..end).contains(&second));
            assert!(is_served(&seen, 5 * SECOND));
            let events = [event(&seen, String::new(), 5 * SECOND, 20 * SECOND)];
            assert_eq!(validate(&events, LIMIT).is_ok(), passes);
        }
    }
}
