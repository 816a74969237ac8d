//! Describes a trial second by second, so that a long outage can be attributed to the lease or to the API servers. No I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use khactl_lab::measure::Sample;

use super::timeline::Turn;

/// One line for each holder of the VIP, and one for each second in which an attempt failed. Times count from the fault.
pub(super) fn history(injected: Duration, turns: &[Turn], samples: &[Sample]) -> Vec<String> {
    let since = |time: Duration| time.saturating_sub(injected).as_secs_f64();
    let holders = turns.iter().map(|Turn { host, from, to }| {
        let (from, to) = (since(*from), since(*to));
        format!("{host} held the VIP from {from:.1} to {to:.1} s")
    });
    let mut seconds: BTreeMap<u64, BTreeMap<&str, usize>> = BTreeMap::new();
    for sample in samples {
        if let Some(at) = Duration::from_micros(sample.at_us).checked_sub(injected) {
            let result = if sample.ok { "served" } else { &sample.error };
            let results = seconds.entry(at.as_secs()).or_default();
            *results.entry(result).or_default() += 1;
        }
    }
    let failures = seconds
        .into_iter()
        .filter(|(_, results)| results.keys().any(|result| *result != "served"))
        .map(|(second, results)| format!("second {second}: {results:?}"));
    holders.chain(failures).collect()
}

#[cfg(test)]
mod tests {
    use khactl_lab::measure::SampleKind;

    use super::*;

    #[test]
    fn the_history_has_the_holders_and_the_seconds_with_failures() {
        let sample = |at_ms: u64, error: &str| Sample {
            kind: SampleKind::Connect,
            at_us: at_ms * 1000,
            took_us: 0,
            ok: error.is_empty(),
            name: String::new(),
            error: error.to_owned(),
        };
        let turn = Turn {
            host: "cp2".to_owned(),
            from: Duration::from_millis(2500),
            to: Duration::from_secs(4),
        };
        let samples = [
            sample(900, "before the fault"),
            sample(1100, ""),
            sample(2100, "no answer"),
            sample(2200, "no answer"),
            sample(2600, ""),
        ];
        assert_eq!(
            history(Duration::from_secs(1), &[turn], &samples),
            [
                "cp2 held the VIP from 1.5 to 3.0 s",
                r#"second 1: {"no answer": 2, "served": 1}"#
            ]
        );
    }
}
