//! `spec.repair`: whether and how often the leader repairs hosts and defragments etcd by itself.

use super::fields::{Refusal, Scalar};
use super::form::{flag, text};
use super::section::section;

const INTERVAL_MAX_S: u32 = 24 * 3_600;
const UNITS: [(&str, u32); 3] = [("h", 3_600), ("m", 60), ("s", 1)];

section! {
    /// `spec.repair`
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct RepairSpec {
        /// Whether the leader rebuilds damaged hosts, defragments etcd and clears its alarms by
        /// itself. It also decides whether a node rebuilds containerd's damaged state.
        pub automatic: bool = flag().or(true),
        /// The least time between two automatic repairs of the same data on one host, from 1s to
        /// 24h.
        pub min_interval_s: u32 =
            text(interval).or(600).named("minInterval").written_as(|seconds| with_unit(*seconds)),
    }
}

/// The stored form of an interval. 0 stands for `never`.
pub(super) fn with_unit(seconds: u32) -> String {
    if seconds == 0 {
        return "never".to_owned();
    }
    let whole = UNITS.iter().find(|(_, size)| seconds.is_multiple_of(*size));
    let (unit, size) = whole.unwrap_or(&UNITS[2]);
    format!("{}{unit}", seconds / size)
}

pub(super) fn interval_or_never(scalar: Scalar<'_>) -> Result<u32, Refusal> {
    match scalar.text {
        "never" => Ok(0),
        _ => interval(scalar),
    }
}

pub(super) fn interval(scalar: Scalar<'_>) -> Result<u32, Refusal> {
    let advice =
        "Write whole numbers with the units h, m and s, from 1s to 24h, such as 10m or 1m30s.";
    let whole =
        super::units::duration_ms(scalar.text).filter(|ms| ms % 1_000 == 0 || *ms == u64::MAX);
    let seconds = whole.map(|ms| u32::try_from(ms / 1_000).unwrap_or(u32::MAX));
    match seconds {
        Some(seconds @ 1..=INTERVAL_MAX_S) => Ok(seconds),
        Some(_) => Err(Refusal::out_of_range(
            "the interval is out of range",
            advice,
        )),
        None => Err(Refusal::malformed("the value is not an interval", advice)),
    }
}
