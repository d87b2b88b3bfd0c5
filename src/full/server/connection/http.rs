//! Handles one HTTP request: parses it, lets [`crate::web`] decide on the response, and appends
//! that to the write buffer.
//!
//! A client may ask to wait until a key changes, which is called a *long poll*. Like `WAIT` in
//! `waiting`, it sleeps in short steps, and checks in between whether the client is still there.

use std::time::{Duration, Instant};

use super::Connection;
use crate::base::clock::cluster_time_ms;
use crate::base::error::{Error, Result};
use crate::base::locks::Latch;
use crate::node::Node;
use crate::node::effect::Effect;
use crate::protocol::http::{self, AwaitedChange, HttpResponse};
use crate::server::auth::verify_password;
use crate::server::connection_limit::reject_restricted;
use crate::server::session::NextAction;
use crate::web;

/// How often a long poll checks whether its client has hung up. Thousands of long polls may wait
/// for hours, so they check less often than `WAIT` does.
const LONG_POLL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The shortest wait of a long poll for its value to expire. Without it, a Raft follower whose
/// clock is ahead would keep asking the leader about the value.
const EXPIRY_WAIT_MIN: Duration = Duration::from_millis(100);

/// A long poll ends early by a tenth of the time that its client asked for, up to this limit.
const LONG_POLL_MARGIN: Duration = Duration::from_secs(1);

/// The part of a connection's state that only HTTP uses.
#[derive(Default)]
pub(super) struct HttpState {
    parser: http::Parser,
    /// Whether the current request is a `HEAD`, to which even an error has no body.
    pub(super) is_head_request: bool,
    /// Set when a failed commit replaces a response. The error says `Connection: close`.
    pub(super) has_announced_close: bool,
    /// Set once the current request has waited for a key to change, until its response is sent.
    pub(super) long_poll: Option<LongPoll>,
}

/// An HTTP request that waits for a key to change (`Prefer: wait`).
pub(super) struct LongPoll {
    started_at: Instant,
    /// Only held, never read. A graceful stop waits briefly for these latches to be dropped, so
    /// that waiting clients get their responses before the process exits.
    _change: Latch,
}

impl Connection<'_> {
    /// Handles one HTTP request.
    ///
    /// A long poll passes through here several times. Its request stays in the read buffer while
    /// the thread waits, and is then executed again.
    #[inline(never)]
    pub(super) fn handle_http(&mut self) -> Result<Option<NextAction>> {
        // A client that has seen `Connection: close` sends its later requests again on another
        // connection. If they were executed here too, a write could happen twice.
        if self.http.has_announced_close {
            return Ok(Some(NextAction::Close));
        }
        self.http.is_head_request = http::is_head_request(self.input.unread());

        // This check may read into the buffer, so it must come before the request borrows from it.
        let session_limits = self.session.limits(self.node);
        let client_left_long_poll = self.http.long_poll.is_some()
            && self.transport.is_closed(&mut self.input, session_limits);

        // The password is in a header, so the lower limits for unauthenticated clients cannot
        // apply to the request that carries it.
        let Connection { node, session, input, output, .. } = self;
        let limits = &node.configuration.limits;
        let Some(mut request) = self.http.parser.parse(input.unread(), limits)? else {
            return Ok(None);
        };

        let is_restricted = session.is_restricted(node);
        if is_restricted && !web::is_monitoring_request(&request) {
            return Err(Error::Protocol(reject_restricted(node)));
        }
        let authorization = web::authorize(&request, &node.configuration, &mut |password| {
            verify_password(password, node, session)
        });

        if request.body.is_none() {
            // Refuse an unauthorized request without buffering its body. The unread body would
            // look like the next request, so the connection has to be closed.
            if let Err(error) = authorization {
                return Err(Error::Protocol(error.refusal()));
            }
            if request.wants_continue {
                output.extend_from_slice(http::CONTINUE);
            }
            return Ok(None);
        }

        let timeout = long_poll_timeout(request.wait, node);
        if let Some(long_poll) = &self.http.long_poll {
            request.long_poll_expired =
                client_left_long_poll || long_poll.started_at.elapsed() >= timeout;
        }

        let earlier_commands = session.state.commands;
        *session.state.effect_mut() = Effect::None;
        let result = authorization
            .and_then(|()| web::route(&request, node, session.listen_address, &mut session.state));
        let mut response = match result {
            Ok(response) => response,
            Err(error) => {
                HttpResponse::from(&session.state.effect_mut().record_failure(error.refusal()))
            }
        };

        if let Some(change) = response.next_change.take() {
            // The request is executed again after the wait, and must count as one command.
            session.state.commands = earlier_commands;
            self.wait_for_change(change, timeout);
            return Ok(Some(NextAction::Continue));
        }

        // If this node cannot serve long polls now, close the connection of a client that asks for
        // one. That frees its slot, and lets it reconnect to another node.
        let is_long_poll_denied = !timeout.is_zero() && !matches!(node.allows_blocking(), Ok(true));
        let keep_alive = request.keep_alive && !is_long_poll_denied && !is_restricted;
        response.write(output, self.http.is_head_request, keep_alive);

        let request_len = request.len;
        let next_action = if keep_alive { NextAction::Continue } else { NextAction::Close };
        self.finish_request(request_len, next_action)
    }

    /// Blocks a long poll until its key changes, its value expires, the client hangs up, the node
    /// stops allowing long polls, or the request has waited for `timeout` in total. The caller then
    /// executes the same request again, and that decides on the response.
    fn wait_for_change(&mut self, change: AwaitedChange, mut timeout: Duration) {
        let node = self.node;
        let limits = self.session.limits(node);

        // A request that has waited before keeps its original deadline.
        let started_at = match self.http.long_poll.take() {
            Some(long_poll) => long_poll.started_at,
            None => Instant::now(),
        };

        // An expiry does not open the latch until the value is removed, which can be seconds later.
        if let Some(expiry_ms) = change.expiry_ms {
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
            let has_changed = change.latch.wait_timeout(remaining.min(LONG_POLL_CHECK_INTERVAL));
            if has_changed {
                break;
            }
            self.free_buffers_while_blocked(started_at);
        }

        self.http.long_poll = Some(LongPoll { started_at, _change: change.latch });
        // The time spent waiting does not count as latency.
        self.last_read_at = Instant::now();
    }
}

/// Returns how long a long poll may block, given the time that its client asked for.
fn long_poll_timeout(requested: Duration, node: &Node) -> Duration {
    let mut timeout = requested;
    let idle_timeout = node.configuration.idle_timeout;
    if !idle_timeout.is_zero() {
        timeout = timeout.min(idle_timeout);
    }

    // Respond a little early, in case the client or a proxy gives up at exactly that time.
    let margin = (timeout / 10).min(LONG_POLL_MARGIN);
    timeout - margin
}
