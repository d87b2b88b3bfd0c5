//! Chooses how many *queries*, which are DIGESTS or VERSIONS requests, share one exchange.
//!
//! Node B has missed 20,000 writes, so about a quarter of its 65,536 buckets differ from A's. With
//! 64 queries in each exchange, B would wait for hundreds of round trips that carry almost nothing.
//! But in a large store, thousands of queries bring megabytes of replies, and new writes and
//! heartbeats wait behind them. So two rules decide the number:
//!
//! - *An exchange aims at a size in bytes.* Keys are spread evenly over the buckets, so the pages
//!   that a round has compared predict the size of the next ones.
//! - *Exchanges start with 64 queries, and at most double*, as in TCP's slow start. A slow
//!   connection that breaks every few seconds still gets as far as sending some records each time.
//!
//! # What is left out
//!
//! The prediction fails if a client has chosen keys that crowd into some of the buckets. The limit
//! on the memory of an exchange's replies is therefore in [`crate::peers::link::wire`].

use crate::peers::link::batch_size::BatchLimits;
use crate::store::digest::BUCKETS;

/// Neither rule lowers the number of queries below this, or round trips would dominate.
pub(super) const QUERIES_MIN: usize = 64;

/// The limit however short the replies are. This many requests still fit in the peer's read buffer,
/// so they can share one fsync.
pub(super) const QUERIES_MAX: usize = 2_048;

/// The size at which the replies of an exchange aim, unless the link's batches are smaller.
pub(super) const REPLY_BYTES_TARGET: usize = 256 * 1024;

/// What one round has learned from its replies so far.
#[derive(Debug, Default)]
pub(super) struct QuerySizer {
    shards_compared: usize,
    pages_compared: usize,
    /// The total size of those pages.
    page_bytes: usize,
}

impl QuerySizer {
    /// Counts a shard whose bucket digests have been compared.
    pub(super) fn record_digests(&mut self) {
        self.shards_compared += 1;
    }

    /// Counts a page of versions that has been compared.
    pub(super) fn record_page(&mut self, bytes: usize) {
        self.pages_compared += 1;
        self.page_bytes += bytes;
    }

    /// Returns for how many shards the next exchange may request the bucket digests.
    pub(super) fn shards_max(&self, limits: &BatchLimits) -> usize {
        self.queries_max(BUCKETS * size_of::<u64>(), limits)
    }

    /// Returns how many first pages the next exchange may request.
    pub(super) fn pages_max(&self, limits: &BatchLimits) -> usize {
        if self.page_bytes == 0 {
            return QUERIES_MIN;
        }
        self.queries_max(self.page_bytes.div_ceil(self.pages_compared), limits)
    }

    fn queries_max(&self, bytes_per_reply: usize, limits: &BatchLimits) -> usize {
        let fitting = REPLY_BYTES_TARGET.min(limits.bytes) / bytes_per_reply;
        let answered = self.shards_compared + self.pages_compared;
        fitting.min(answered).clamp(QUERIES_MIN, QUERIES_MAX)
    }
}
