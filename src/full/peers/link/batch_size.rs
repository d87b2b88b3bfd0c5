//! Adapts the size of a link's batches to the speed of its connection.
//!
//! At 100 KB/s, a batch of one megabyte occupies a link for ten seconds, and every new write has to
//! wait behind it. If the connection also breaks every five seconds, that batch never arrives. So a
//! link does something like TCP's congestion control. It halves the size after a failure, shrinks
//! it after a slow exchange, and doubles it after a fast one.
//!
//! That size is only a target, which the last record of a batch may exceed. The receiver also has
//! a hard limit, and would refuse a longer batch on every attempt: see [`SHARED_BYTES_MAX`].

use crate::config::VALUE_BYTES_MAX;
use crate::store::KeyValueStore;
use crate::store::record::Entry;

/// The most bytes that a batch with several large records may have. The receiver's limit is 128 KiB
/// higher. That margin covers the key of the longest record, or a small record that ends a batch.
const SHARED_BYTES_MAX: usize = VALUE_BYTES_MAX;

/// The longest that a batch should take. After a slower one, the limit shrinks to what the
/// connection carried in this time.
const SLOW_MS: u64 = 1_000;

/// A batch that is acknowledged sooner than this could have been twice as large.
const FAST_MS: u64 = 500;

/// Slowness alone never shrinks the limit below this, because the cause may be the peer's disk, and
/// smaller batches would not help with that. Failures can shrink it down to a single record.
const SLOW_BYTES_MIN: usize = 16 * 1024;

/// The value of [`BatchSizer::limit`] while only the caller's maximum applies.
const UNLIMITED: usize = usize::MAX;

/// Chooses the size of one link's batches.
#[derive(Debug)]
pub struct BatchSizer {
    /// The current limit in bytes.
    limit: usize,
    in_flight: Option<SentBatch>,
}

#[derive(Debug)]
struct SentBatch {
    sent_at_ms: u64,
    bytes: usize,
}

/// What may go into the next batch.
#[derive(Clone, Copy, Debug)]
pub struct BatchLimits {
    /// The size in bytes at which the batch is full. Its last record may take it beyond this.
    pub bytes: usize,
    /// Whether the peer accepts only deletes, because its disk is full.
    pub only_deletes: bool,
}

impl BatchLimits {
    /// Returns whether the peer accepts this kind of record.
    pub fn allows(&self, entry: &Entry) -> bool {
        !self.only_deletes || entry.is_tombstone()
    }

    /// Adds the current record of `key` to `batch`, if there is one that the peer accepts. Returns
    /// `false` only if the record is too long, and must wait for the next batch. Any record fits
    /// into an empty batch.
    #[must_use]
    pub(crate) fn try_add(&self, key: &[u8], store: &KeyValueStore, batch: &mut Vec<u8>) -> bool {
        let batch_bytes = batch.len();
        let mut must_wait = false;

        store.copy_record(key, batch, |entry| {
            must_wait = batch_bytes > 0 && batch_bytes + entry.bytes().len() > SHARED_BYTES_MAX;
            !must_wait && self.allows(entry)
        });
        !must_wait
    }
}

impl Default for BatchSizer {
    fn default() -> Self {
        BatchSizer { limit: UNLIMITED, in_flight: None }
    }
}

impl BatchSizer {
    /// Returns the limits for the next batch. `bytes_max` is the size to use on a fast connection.
    pub fn limits(&self, bytes_max: usize) -> BatchLimits {
        // A program that embeds a node can configure any `bytes_max`.
        let bytes = self.limit.min(bytes_max).min(SHARED_BYTES_MAX);
        BatchLimits { bytes, only_deletes: false }
    }

    /// Starts timing a batch of `bytes` bytes.
    pub fn on_sent(&mut self, now_ms: u64, bytes: usize) {
        self.in_flight = Some(SentBatch { sent_at_ms: now_ms, bytes });
    }

    /// Adapts the limit to how long the batch in flight took. Does nothing if there was none, so it
    /// may be called after any exchange.
    pub fn on_acknowledged(&mut self, now_ms: u64, bytes_max: usize) {
        let Some(batch) = self.in_flight.take() else { return };
        let elapsed_ms = now_ms.saturating_sub(batch.sent_at_ms);
        let limit = self.limit.min(bytes_max);

        if elapsed_ms > SLOW_MS {
            let bytes_in_time = (batch.bytes as u64).saturating_mul(SLOW_MS) / elapsed_ms;
            self.limit = limit.min(SLOW_BYTES_MIN.max(bytes_in_time as usize));
            return;
        }

        // A small batch is fast on any connection, so it says nothing about larger ones.
        let was_large = batch.bytes >= limit / 2;
        if elapsed_ms < FAST_MS && was_large {
            self.limit = if limit >= bytes_max { UNLIMITED } else { limit * 2 };
        }
    }

    /// Halves the limit if the connection ended with a batch in flight.
    pub fn on_disconnect(&mut self) {
        if let Some(batch) = self.in_flight.take() {
            self.limit = (self.limit.min(batch.bytes) / 2).max(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX: usize = 1024 * 1024;

    fn limit(sizer: &BatchSizer) -> usize {
        sizer.limits(MAX).bytes
    }

    #[test]
    fn a_configured_size_cannot_exceed_what_the_receiver_accepts() {
        assert_eq!(BatchSizer::default().limits(usize::MAX).bytes, VALUE_BYTES_MAX);
    }

    #[test]
    fn failures_halve_the_limit_and_fast_batches_restore_it() {
        let mut sizer = BatchSizer::default();
        for expected in [MAX / 2, MAX / 4, MAX / 8] {
            sizer.on_sent(0, limit(&sizer));
            sizer.on_disconnect();
            assert_eq!(limit(&sizer), expected);
        }

        sizer.on_disconnect();
        assert_eq!(limit(&sizer), MAX / 8, "no batch was in flight");

        for _ in 0..30 {
            sizer.on_sent(0, limit(&sizer));
            sizer.on_disconnect();
        }
        assert_eq!(limit(&sizer), 1);

        for _ in 0..21 {
            sizer.on_sent(0, limit(&sizer));
            sizer.on_acknowledged(10, MAX);
        }
        assert_eq!(limit(&sizer), MAX);
    }

    #[test]
    fn a_slow_batch_shrinks_the_limit_to_one_second_of_traffic() {
        let mut sizer = BatchSizer::default();
        sizer.on_sent(0, MAX);
        sizer.on_acknowledged(10_000, MAX);
        assert_eq!(limit(&sizer), MAX / 10);

        sizer.on_sent(0, 100);
        sizer.on_acknowledged(2_000, MAX);
        assert_eq!(limit(&sizer), SLOW_BYTES_MIN, "the size was not the cause");

        sizer.on_sent(0, 100);
        sizer.on_acknowledged(10, MAX);
        assert_eq!(limit(&sizer), SLOW_BYTES_MIN, "a small batch says nothing about larger ones");
    }
}
