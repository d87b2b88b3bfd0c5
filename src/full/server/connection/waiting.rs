//! Read timeouts, and `WAIT`, which blocks until enough peers have a write.
//!
//! A client sends `WAIT 2 0` while a peer is down, and then crashes. Its thread is not reading from
//! the socket, so it would keep its connection slot until the peer returns. `WAIT` therefore
//! sleeps in short steps, and checks in between whether the client is still there.

use std::time::{Duration, Instant};

use super::Connection;
use crate::config::PEER_IDLE_TIMEOUT;
use crate::node::effect::Effect;
use crate::protocol::ReplyEncoder;

/// How often `WAIT` checks whether its client has hung up.
const WAIT_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The time limit for a `WAIT` whose client has closed its side of the connection.
const HALF_CLOSED_WAIT_TIMEOUT: Duration = Duration::from_millis(500);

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

        // A configured timeout of zero means no timeout. An export waits for its own reader, and
        // could not continue on a new connection.
        let timeout = self.node.configuration.idle_timeout;
        if timeout.is_zero() || self.session.state.is_exporting() { None } else { Some(timeout) }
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
    /// have acknowledged this node's earlier writes or the timeout ends, and replies with the
    /// number of peers that have.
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
}
