//! A histogram with power-of-two buckets.

use std::marker::PhantomData;

use crate::percentiles::PercentileStats;

/// One bucket for zero, and one per bit length.
const BUCKETS: usize = 1 + u64::BITS as usize;

/// Counts of values. `T` exists for API compatibility; openraft does not use it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Histogram<T = ()> {
    counts: [u64; BUCKETS],
    of: PhantomData<T>,
}

impl<T> Default for Histogram<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> Histogram<T> {
    pub fn new() -> Self {
        Self {
            counts: [0; BUCKETS],
            of: PhantomData,
        }
    }

    /// Counts a value.
    pub fn record(&mut self, value: u64) {
        self.record_n(value, 1);
    }

    /// Counts `value` as occurring `times` times.
    pub fn record_n(&mut self, value: u64, times: u64) {
        // The bit length is at most 64, so the index is in bounds.
        let length = (u64::BITS - value.leading_zeros()) as usize;
        let count = &mut self.counts[length];
        *count = count.saturating_add(times);
    }

    /// How many values were counted.
    pub fn total(&self) -> u64 {
        self.counts
            .iter()
            .fold(0, |sum, count| sum.saturating_add(*count))
    }

    /// The usual percentiles.
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats {
            samples: self.total(),
            p0_1: self.per_mille(1),
            p1: self.per_mille(10),
            p5: self.per_mille(50),
            p10: self.per_mille(100),
            p50: self.per_mille(500),
            p90: self.per_mille(900),
            p99: self.per_mille(990),
            p99_9: self.per_mille(999),
        }
    }

    /// The lower bound of the bucket that contains this quantile; 0 if the histogram is empty.
    fn per_mille(&self, share: u64) -> u64 {
        let wanted = u128::from(self.total()) * u128::from(share);
        let mut below = 0_u128;
        for (length, &count) in self.counts.iter().enumerate() {
            below += u128::from(count) * 1000;
            if count > 0 && below >= wanted {
                return lower_bound(length);
            }
        }
        0
    }
}

/// The smallest value with this bit length.
fn lower_bound(length: usize) -> u64 {
    match length {
        0 => 0,
        length => 1 << (length - 1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_percentile_is_its_value_to_within_a_factor_of_two() {
        let mut histogram: Histogram = Histogram::new();
        for value in 1..=1000 {
            histogram.record(value);
        }
        let stats = histogram.percentile_stats();
        assert_eq!(stats.samples, 1000);
        assert_eq!((stats.p0_1, stats.p10, stats.p50), (1, 64, 256));
        assert_eq!((stats.p90, stats.p99_9), (512, 512));
    }

    #[test]
    fn every_value_has_a_bucket_and_counts_do_not_overflow() {
        let mut histogram: Histogram = Histogram::new();
        assert_eq!(histogram.percentile_stats().p50, 0);
        histogram.record(0);
        histogram.record(u64::MAX);
        assert_eq!(histogram.total(), 2);
        assert_eq!(histogram.percentile_stats().p99, 1 << 63);
        histogram.record_n(7, u64::MAX);
        assert_eq!(histogram.total(), u64::MAX);
        assert_eq!(histogram.percentile_stats().p50, 4);
    }
}
