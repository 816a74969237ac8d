//! Tracks typical latency, so that outliers can be detected.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// An exponentially weighted moving average with a weight of 1/8 per sample. Zero before the first sample.
#[derive(Debug, Default)]
pub(crate) struct LatencyEwma {
    us: AtomicU32,
}

impl LatencyEwma {
    /// Adds a sample. One of two concurrent samples may be lost.
    pub(crate) fn record(&self, time: Duration) {
        let took = u32::try_from(time.as_micros()).unwrap_or(u32::MAX).max(1);
        let smoothed = match self.us.load(Ordering::Relaxed) {
            0 => took,
            before => before - before / 8 + took / 8,
        };
        self.us.store(smoothed, Ordering::Relaxed);
    }

    pub(crate) fn time(&self) -> Duration {
        Duration::from_micros(self.us.load(Ordering::Relaxed).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_time_counts_whole_and_each_later_one_a_little() {
        let latency = LatencyEwma::default();
        assert_eq!(latency.time(), Duration::ZERO);
        latency.record(Duration::from_micros(800));
        assert_eq!(latency.time(), Duration::from_micros(800));
        latency.record(Duration::from_micros(1_600));
        assert_eq!(latency.time(), Duration::from_micros(900));
        latency.record(Duration::MAX);
        assert!(latency.time() > Duration::from_mins(1));
    }
}
