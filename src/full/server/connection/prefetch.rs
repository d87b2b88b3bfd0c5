//! Decides when to load the keys of pipelined requests into the processor's cache.
//!
//! In a large store, most of the time of a `GET` is spent waiting for memory. When a client has
//! pipelined many requests, their keys are already in the read buffer, so their cache misses can
//! overlap. [`crate::store::prefetch`] explains how. This affects speed only.

use crate::node::{Node, PREFETCH_KEYS_MAX};
use crate::protocol::resp::PipelinedKeys;
use crate::server::transport::ReadBuffer;

/// Counts the RESP requests of one batch, and prefetches for each group of them.
pub(super) struct Prefetcher {
    requests_until_prefetch: usize,
}

impl Prefetcher {
    pub(super) fn new() -> Self {
        // Most reads return a single request, so only start prefetching at the second.
        Prefetcher { requests_until_prefetch: 1 }
    }

    /// Call this before each request. At the first request of a group, it loads the keys of the
    /// whole group.
    #[inline]
    pub(super) fn prefetch_if_due(&mut self, node: &Node, input: &ReadBuffer) {
        if self.requests_until_prefetch == 0 {
            self.requests_until_prefetch = PREFETCH_KEYS_MAX;

            let unread = input.unread();
            if !unread.is_empty() {
                node.prefetch(PipelinedKeys(unread));
            }
        }
        self.requests_until_prefetch -= 1;
    }
}
