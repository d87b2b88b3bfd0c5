//! Sends several requests at once, and fails over with those that a server refuses.
//!
//! A restore sends `SET a 1`, `SET b 1` and `SET b 2` to a node that briefly has no leader. The
//! node refuses only the second request. If the client sent just that one to the next server, `b`
//! would end up as 1. So the client sends everything from the first refused write again, in order.
//! The writes before that one are not repeated.
//!
//! A pipeline visits the servers by the same rule as a single request (see `failover`).
//!
//! ## What is left out
//!
//! An error that reports an unknown outcome is no refusal, and starts no failover. Nor does a
//! refusal that comes before such an error: the write in doubt would be sent again, and its first
//! copy could still overwrite a later write. A pipeline that has transactions does not move either,
//! because the rest could begin in the middle of one.

use std::time::Instant;

use super::session::{is_outcome_unknown, is_write};
use super::{Client, Response, SetupTime, should_try_next_server};
use crate::base::error::Result;

impl Client {
    /// Sends several requests at once, and returns their replies in order.
    ///
    /// The requests must be idempotent, because a refusal or a broken connection makes the client
    /// repeat some that were executed. They must leave the session as it was: no `SELECT`, and no
    /// `MULTI` without its `EXEC`.
    pub(crate) fn pipeline(&mut self, requests: &[Vec<&[u8]>]) -> Result<Vec<Response>> {
        let started_at = self.pipelines_refused_since.unwrap_or_else(Instant::now);
        let mut failover = self.begin_failover(started_at);
        let mut replies = self.send_pipeline(requests)?;

        while let Some(first) = find_first_to_resend(requests, &replies) {
            if !self.can_reroute(&failover) {
                self.pipelines_refused_since = Some(started_at);
                return Ok(replies);
            }

            self.reroute(&mut failover, SetupTime::BeforeRequest)?;
            let new_replies = self.send_pipeline(&requests[first..])?;
            update_replies(&requests[first..], &mut replies[first..], new_replies);
        }

        self.pipelines_refused_since = None;
        Ok(replies)
    }

    /// Sends `requests` in one round trip, or one at a time if the connection is lost.
    fn send_pipeline(&mut self, requests: &[Vec<&[u8]>]) -> Result<Vec<Response>> {
        let can_send = !self.is_disconnected() && !self.session.is_transaction_lost();
        if can_send {
            match self.round_trip_many(requests) {
                Ok(replies) => {
                    self.session.after_pipeline(requests, &replies);
                    return Ok(replies);
                }
                Err(_) => self.connection = None,
            }
        }

        // Refusals in a row share one time limit, or each of a hundred requests would wait it out.
        let mut started_at = self.pipelines_refused_since.unwrap_or_else(Instant::now);
        let mut replies = Vec::new();
        for args in requests {
            let reply = self.request_since(args, started_at)?;
            if !should_try_next_server(&reply) {
                started_at = Instant::now();
            }
            replies.push(reply);
        }
        Ok(replies)
    }
}

/// Returns the index from which the `requests` should go to another server, if that is safe.
fn find_first_to_resend(requests: &[Vec<&[u8]>], replies: &[Response]) -> Option<usize> {
    if requests.iter().any(|args| args[0].eq_ignore_ascii_case(b"MULTI")) {
        return None;
    }

    let first = find_first_refused(requests, replies)?;
    let would_repeat_write_in_doubt = replies[first..]
        .iter()
        .any(|reply| matches!(reply, Response::Error(_, message) if is_outcome_unknown(message)));
    if would_repeat_write_in_doubt {
        return None;
    }
    Some(first)
}

/// Returns the index of the first refused request that can be repeated without changing the order.
fn find_first_refused(requests: &[Vec<&[u8]>], replies: &[Response]) -> Option<usize> {
    let mut first_refused_read = None;
    for (index, (args, reply)) in requests.iter().zip(replies).enumerate() {
        let is_refused = should_try_next_server(reply);
        if is_write(args[0]) {
            if is_refused {
                return first_refused_read.or(Some(index));
            }

            // An earlier read would now see this write, so it is too late to repeat that read.
            first_refused_read = None;
        } else if is_refused && first_refused_read.is_none() {
            first_refused_read = Some(index);
        }
    }
    first_refused_read
}

/// Replaces the `replies` to `requests` with those that another server has sent.
fn update_replies(requests: &[Vec<&[u8]>], replies: &mut [Response], new_replies: Vec<Response>) {
    for ((args, reply), new_reply) in requests.iter().zip(replies).zip(new_replies) {
        // Only the first execution of a write tells what it has changed: a second `DEL` replies 0.
        let has_succeeded_twice =
            !matches!(reply, Response::Error(..)) && !matches!(new_reply, Response::Error(..));
        let keeps_first_reply = is_write(args[0]) && has_succeeded_twice;
        if !keeps_first_reply {
            *reply = new_reply;
        }
    }
}
