//! Read timeouts, and the two kinds of request that block: `WAIT` and long polls.
//!
//! A client sends `WAIT 2 0` while a peer is down, and then crashes. Its thread is not reading from
//! the socket, so it would keep its connection slot until the peer returns. Blocking requests
//! therefore sleep in short steps, and check in between whether the client is still there.

use std::time::{Duration, Instant};

use super::Connection;
use crate::base::locks::Latch;
use crate::config::PEER_IDLE_TIMEOUT;
use crate::node::effect::Effect;
use crate::node::{Node, cluster_time_ms};
use crate::protocol::ReplyEncoder;

/// How often `WAIT` checks whether its client has hung up.
const WAIT_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The time limit for a `WAIT` whose client has closed its side of the connection.
const HALF_CLOSED_WAIT_TIMEOUT: Duration = Duration::from_millis(500);

/// How often a long poll checks whether its client has hung up. Thousands of long polls may wait
/// for hours, so they check less often than `WAIT` does.
const LONG_POLL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The shortest wait of a long poll for its value to expire. Without it, a Raft follower whose
/// clock is ahead would keep asking the leader about the value.
const EXPIRY_WAIT_MIN: Duration = Duration::from_millis(100);

/// A long poll ends early by a tenth of the time that its client asked for, up to this limit.
const LONG_POLL_MARGIN: Duration = Duration::from_secs(1);

/// An HTTP request that waits for a key to change (`Prefer: wait`).
pub(super) struct LongPoll {
    pub(super) started_at: Instant,
    /// Only held, never read. A graceful stop waits briefly for these latches to be dropped, so
    /// that waiting clients get their responses before the process exits.
    _change: Latch,
}

impl Connection<'_> {
    /// Returns how long the next read may block, or `None` if there is no limit. Also starts or
    /// resets the timer for an incomplete request.
    pub(super) fn next_read_timeout(&mut self) -> Option<Duration> {
        let timeout = if self.input.unread().is_empty() {
            self.partial_request_since = None;
            self.idle_timeout()
        } else {
            Some(self.partial_request_timeout())
        };

        // Sending other requests does not extend the deadline for authenticating.
        let Some(guard) = &self.session.unauthenticated else {
            return timeout;
        };
        let password_timeout = self.session.limits(self.node).password_timeout;
        let until_auth_deadline = password_timeout.saturating_sub(guard.since.elapsed());
        match timeout {
            Some(timeout) => Some(timeout.min(until_auth_deadline)),
            None => Some(until_auth_deadline),
        }
    }

    /// How long the other side may stay silent between requests.
    #[inline]
    fn idle_timeout(&self) -> Option<Duration> {
        if self.session.peer().is_some() {
            return Some(PEER_IDLE_TIMEOUT);
        }

        // A configured timeout of zero means no timeout.
        let timeout = self.node.configuration.idle_timeout;
        if timeout.is_zero() { None } else { Some(timeout) }
    }

    /// How long the other side may stay silent in the middle of a request.
    #[inline]
    fn partial_request_timeout(&mut self) -> Duration {
        let limits = self.session.limits(self.node);
        let started_at = *self.partial_request_since.get_or_insert_with(Instant::now);

        // A peer has no deadline for the whole request, because it may have to send a large value
        // over a slow network.
        if self.session.peer().is_some() {
            return limits.partial_request_timeout;
        }

        let until_request_deadline = limits.request_timeout.saturating_sub(started_at.elapsed());
        limits.partial_request_timeout.min(until_request_deadline)
    }

    /// Executes `WAIT`, after the batch before it has been committed. Blocks until `peers` peers
    /// have acknowledged this connection's writes or the timeout ends, and replies with the number
    /// of peers that have.
    pub(super) fn wait_for_peers(&mut self, peers: usize, timeout_ms: u64) {
        let node = self.node;
        let limits = self.session.limits(node);
        let started_at = Instant::now();
        let mut timeout = match timeout_ms {
            0 => Duration::MAX,
            _ => Duration::from_millis(timeout_ms),
        };

        let mut acked = node.wait_for_peers(&mut self.session.state, peers, Duration::ZERO);
        while acked < peers && started_at.elapsed() < timeout {
            let remaining = timeout.saturating_sub(started_at.elapsed());
            let step = remaining.min(WAIT_CHECK_INTERVAL);
            acked = node.wait_for_peers(&mut self.session.state, peers, step);
            self.free_buffers_while_blocked(started_at);

            // The client may be gone, or it may only have shut down its sending side and still be
            // waiting for the reply. The two look the same, so keep waiting, but only briefly.
            if self.transport.is_closed(&mut self.input, limits) {
                timeout = timeout.min(HALF_CLOSED_WAIT_TIMEOUT);
            }

            // A node that has been stopped has no links, so no more peers will acknowledge.
            if node.threads.is_cancelled() {
                break;
            }
        }

        let mut writer = ReplyEncoder { out: &mut self.output, format: self.session.format };
        writer.integer(acked as i64);

        // This reply is about the batch before, so it does not depend on the next commit.
        self.pending_replies.push(Effect::None, self.output.len());

        // The client asked for this wait, so it does not count as latency of the commands that are
        // pipelined after it.
        self.last_read_at = Instant::now();
    }

    /// Blocks a long poll until `change` opens, its value expires, the client hangs up, the node
    /// stops allowing long polls, or the request has waited for `timeout` in total. The caller then
    /// executes the same request again, and that decides on the response.
    pub(super) fn wait_for_change(&mut self, change: Latch, mut timeout: Duration) {
        let node = self.node;
        let limits = self.session.limits(node);

        // A request that has waited before keeps its original deadline.
        let started_at = match self.long_poll.take() {
            Some(long_poll) => long_poll.started_at,
            None => Instant::now(),
        };

        // `change` opens only when an expired value is removed, which can be seconds later.
        if let Some(expiry_ms) = self.session.state.polled_expiry_ms.take() {
            let until_expiry = Duration::from_millis(expiry_ms.saturating_sub(cluster_time_ms()));
            timeout = timeout.min(started_at.elapsed() + until_expiry.max(EXPIRY_WAIT_MIN));
        }

        // End the batch, so that the next execution starts a new one and reads fresh data. An error
        // can be ignored: no reply depends on this batch, and the next one will report the problem.
        let _ = node.commit(&mut self.session.state);

        while started_at.elapsed() < timeout {
            let may_block = matches!(node.allows_blocking(), Ok(true));
            if !may_block || self.transport.is_closed(&mut self.input, limits) {
                break;
            }

            let remaining = timeout.saturating_sub(started_at.elapsed());
            let has_changed = change.wait_timeout(remaining.min(LONG_POLL_CHECK_INTERVAL));
            if has_changed {
                break;
            }
            self.free_buffers_while_blocked(started_at);
        }

        self.long_poll = Some(LongPoll { started_at, _change: change });
        // The time spent waiting does not count as latency.
        self.last_read_at = Instant::now();
    }
}

/// Returns how long a long poll may block, given the time that its client asked for.
pub(super) fn long_poll_timeout(requested: Duration, node: &Node) -> Duration {
    let mut timeout = requested;
    let idle_timeout = node.configuration.idle_timeout;
    if !idle_timeout.is_zero() {
        timeout = timeout.min(idle_timeout);
    }

    // Respond a little early, in case the client or a proxy gives up at exactly that time.
    let margin = (timeout / 10).min(LONG_POLL_MARGIN);
    timeout - margin
}
