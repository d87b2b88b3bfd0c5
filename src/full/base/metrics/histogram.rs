//! A log-linear histogram, for estimating quantiles such as the 99th percentile of the latency.
//!
//! Storing every latency would take unbounded memory, so values are counted in buckets instead.
//! Latencies range from microseconds to minutes, so the buckets grow with the values: each power of
//! two is divided into 32 buckets of equal width. The layout is that of HdrHistogram
//! (<https://hdrhistogram.org>).
//!
//! | values | buckets | width of a bucket |
//! |---|---|---|
//! | 0 to 63 | 0 to 63 | 1 |
//! | 64 to 127 | 64 to 95 | 2 |
//! | 128 to 255 | 96 to 127 | 4 |
//!
//! The upper bound of a bucket therefore exceeds any value in it by at most 1/32, or 3.2 %.

use std::sync::atomic::{AtomicU64, Ordering};

use super::{add, read};

/// How many bits after its highest set bit select the bucket of a value.
const PRECISION_BITS: u32 = 5;
const BUCKETS_PER_DOUBLING: usize = 1 << PRECISION_BITS;

/// Larger values are recorded as this one. In nanoseconds, it is about 18 minutes.
const VALUE_MAX: u64 = (1 << 40) - 1;

/// Counts values in buckets. Any number of threads can record values at once, without locking or
/// allocating.
pub struct Histogram {
    counts: Box<[AtomicU64]>,
    sum: AtomicU64,
}

impl Default for Histogram {
    fn default() -> Self {
        let counts = (0..=bucket_index(VALUE_MAX)).map(|_| AtomicU64::new(0)).collect();
        Histogram { counts, sum: AtomicU64::new(0) }
    }
}

impl Histogram {
    /// Records `times` occurrences of `value`.
    pub fn observe(&self, value: u64, times: u64) {
        add(&self.counts[bucket_index(value)], times);
        add(&self.sum, value.min(VALUE_MAX) * times);
    }

    /// Adds all values of `other` to this histogram.
    pub fn merge(&self, other: &Histogram) {
        for (count, other_count) in self.counts.iter().zip(&other.counts) {
            add(count, read(other_count));
        }
        add(&self.sum, read(&other.sum));
    }

    /// Given that `self` is an earlier copy of `current`, returns the values recorded since, and
    /// brings the copy up to date. Only the bucket counts are tracked, not the sum.
    pub(super) fn take_delta(&self, current: &Histogram) -> Histogram {
        let delta = Histogram::default();
        for (index, count) in current.counts.iter().enumerate() {
            add(&delta.counts[index], read(count) - read(&self.counts[index]));
        }

        self.merge(&delta);
        delta
    }

    /// Removes all values.
    pub(super) fn clear(&self) {
        self.sum.store(0, Ordering::Relaxed);
        for count in &self.counts {
            count.store(0, Ordering::Relaxed);
        }
    }

    /// Returns the number of recorded values.
    pub fn count(&self) -> u64 {
        self.counts.iter().map(read).sum()
    }

    /// Returns the sum of the recorded values.
    pub fn sum(&self) -> u64 {
        read(&self.sum)
    }

    /// Returns `(upper_bound, count)` for each non-empty bucket, in ascending order. The bound is
    /// inclusive.
    pub fn buckets(&self) -> impl Iterator<Item = (u64, u64)> {
        self.counts
            .iter()
            .enumerate()
            .map(|(index, count)| (upper_bound(index), read(count)))
            .filter(|&(_, count)| count > 0)
    }

    /// Estimates a quantile, such as 0.99 for the 99th percentile. The estimate is at most 3.2 %
    /// too high. Returns 0 if the histogram is empty.
    pub fn quantile(&self, quantile: f64) -> u64 {
        // The position of the wanted value if all values were sorted, counting from 1.
        let total = self.count();
        let rank = ((total as f64 * quantile).ceil() as u64).clamp(1, total.max(1));

        let mut values_seen = 0;
        for (upper_bound, count) in self.buckets() {
            values_seen += count;
            if values_seen >= rank {
                return upper_bound;
            }
        }
        0
    }
}

/// Returns the index of the bucket that counts `value`.
fn bucket_index(value: u64) -> usize {
    let value = value.min(VALUE_MAX);

    // Keep the highest set bit and the `PRECISION_BITS` after it. Each bit that has to be dropped
    // moves the value into the next group of buckets.
    let dropped_bits = (u64::BITS - PRECISION_BITS - 1).saturating_sub(value.leading_zeros());
    let kept_bits = value >> dropped_bits;
    dropped_bits as usize * BUCKETS_PER_DOUBLING + kept_bits as usize
}

/// Returns the largest value that falls into a bucket, by reversing [`bucket_index`].
fn upper_bound(index: usize) -> u64 {
    let dropped_bits = (index / BUCKETS_PER_DOUBLING).saturating_sub(1);
    let kept_bits = (index - dropped_bits * BUCKETS_PER_DOUBLING) as u64;

    let start_of_next_bucket = (kept_bits + 1) << dropped_bits;
    start_of_next_bucket - 1
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_value_lies_within_its_bucket(exponent in 0u32..41, random_bits in any::<u64>()) {
            // Choose the magnitude first, so that small values are tested as often as large ones.
            let top_bit = 1 << exponent;
            let value = (top_bit | (random_bits & (top_bit - 1))).min(VALUE_MAX);

            let index = bucket_index(value);
            prop_assert!(value <= upper_bound(index));
            prop_assert!(index == 0 || value > upper_bound(index - 1));
            prop_assert!(upper_bound(index) - value <= value / BUCKETS_PER_DOUBLING as u64);
        }
    }

    #[test]
    fn quantiles_are_at_most_slightly_too_high() {
        let histogram = Histogram::default();
        assert_eq!(histogram.quantile(0.5), 0);

        for value in 1..=1000 {
            histogram.observe(value * 1000, 1);
        }
        for (quantile, exact) in [(0.0, 1_000), (0.5, 500_000), (0.99, 990_000), (1.0, 1_000_000)] {
            let estimate = histogram.quantile(quantile);
            assert!((exact..exact + exact / 30).contains(&estimate), "{quantile}: {estimate}");
        }

        // Values beyond the last bucket are counted in it.
        histogram.observe(u64::MAX, 1_000_000);
        assert_eq!(histogram.quantile(0.5), VALUE_MAX);
    }
}
