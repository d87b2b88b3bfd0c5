//! How many bytes of entries a leader puts into one AppendEntries.
//!
//! This is only about speed. Raft is correct with any limit, so you can skip this file at first.
//!
//! Leader A has 20 MiB of entries for follower B, whose fsync takes 60 ms. Only one request is in
//! flight to B, so each request costs a round trip and an fsync. With 1 MiB in each, B gets at most
//! 17 MiB a second, however fast the network is. Larger requests share those waits.
//!
//! But heartbeats and read rounds wait behind the request in flight. If the link to follower C
//! carries 4 MiB a second, a request of 8 MiB holds them up for two seconds. No fixed limit suits
//! both followers, so each has its own. It starts small, grows while the follower replies quickly,
//! and shrinks when it does not, much like TCP's congestion window.

use super::messages::AppendEntries;

/// The limit never falls below this. The cause of a slow reply may be the peer's disk, and smaller
/// requests would only give it more fsyncs to do.
const APPEND_BYTES_MIN: usize = 1024 * 1024;

/// The log's budget has room for at least this many full requests. The sender and the receiver each
/// hold copies of a request, so a node with little memory must keep its requests small.
const REQUESTS_PER_LOG_BUDGET: usize = 8;

/// A quick reply takes less than this. The next request may take twice as long, which a read that
/// waits behind it can still afford.
const QUICK_REPLY_MS: u64 = 250;

/// A quick reply must also take less than the election timeout divided by this. Then the next
/// request takes at most about half of that timeout.
const QUICK_REPLIES_PER_TIMEOUT: u64 = 4;

/// The size limit for the entries of the next AppendEntries to one peer.
#[derive(Clone, Debug, Default)]
pub(super) struct AppendLimit {
    /// What the peer can take, judging by its last reply alone.
    estimated_bytes: usize,
}

impl AppendLimit {
    /// Returns the limit. `log_budget_bytes` is how much of its log the leader keeps in memory:
    /// see [`super::compaction`]. An entry above the limit is sent on its own.
    pub(super) fn bytes(&self, log_budget_bytes: usize) -> usize {
        let affordable_bytes = log_budget_bytes / REQUESTS_PER_LOG_BUDGET;
        self.estimated_bytes.min(affordable_bytes).max(APPEND_BYTES_MIN)
    }

    /// Adapts the limit to a peer that took `reply_ms` to reply to `request`.
    pub(super) fn adapt(
        &mut self,
        request: &AppendEntries,
        reply_ms: u64,
        election_timeout_ms: u64,
    ) {
        // Start from what was sent, not from the old limit. A quick reply to a small request does
        // not show that the link can carry a large one. So a heartbeat resets the limit.
        let sent_bytes: usize = request.entries.iter().map(|entry| entry.encoded_len()).sum();

        let quick_ms = QUICK_REPLY_MS.min(election_timeout_ms / QUICK_REPLIES_PER_TIMEOUT);
        if reply_ms < quick_ms {
            self.estimated_bytes = sent_bytes * 2;
        } else {
            self.estimated_bytes = sent_bytes / 2;
        }
    }

    /// Goes back to the lowest limit, because the link has failed. The size of the last request
    /// may have been the cause.
    pub(super) fn reset(&mut self) {
        self.estimated_bytes = 0;
    }
}

#[cfg(test)]
mod tests;
