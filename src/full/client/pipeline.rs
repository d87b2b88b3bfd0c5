//! Sends several requests at once, and fails over with those that a server refuses.
//!
//! A restore sends `SET a 1`, `SET b 1` and `SET b 2` to a node that briefly has no leader. The
//! node refuses only the second request. If the client sent just that one to the next server, `b`
//! would end up as 1. So the client sends everything from the first refused write again, in order.
//! The writes before that one are not repeated.
//!
//! A pipeline visits the servers by the same rule as a single request (see `failover`). If they
//! all refuse it, the caller should stop, or each further pipeline would wait just as long.
//!
//! A pipeline that gets no reply is sent again. But a frozen server still has the first copy in its
//! socket, and executes it when it wakes up, on top of any newer writes. The client cannot prevent
//! that, so it remembers such *abandoned* writes for the caller to report. Behind a load balancer,
//! a frozen server looks like a closed connection: `recording` tells the two apart.
//!
//! ## What is left out
//!
//! An error that reports an unknown outcome is no refusal, and starts no failover. Nor does a
//! refusal that comes before such an error: the write in doubt would be sent again, and its first
//! copy could still overwrite a later write. A pipeline that has transactions does not move either,
//! because the rest could begin in the middle of one.

use std::io;

use super::failure::{Failure, FailureKind, WAIT_LONGER};
use super::recording::RecordedConnection;
use super::session::{OwnedRequest, is_outcome_unknown, is_write};
use super::{Client, Response, SetupTime, check_reply, should_try_next_server};
use crate::base::error::{Error, OUTCOME_UNKNOWN, Result};

/// How often requests are sent all at once, before they are sent one at a time.
const PIPELINED_ATTEMPTS_MAX: usize = 2;

/// Why a server may still execute a batch of writes that the client has given up on.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Abandonment {
    /// The server has not replied in time.
    Silence,
    /// The connection was closed, and its address then led to another node, or to none.
    Rerouting { node_description: Vec<String> },
}

impl Abandonment {
    fn describe(&self, address: &str) -> String {
        match self {
            Abandonment::Silence => format!("{address} did not reply to a batch of writes"),
            Abandonment::Rerouting { node_description } => {
                let mut cause = format!(
                    "{address} closed the connection during a batch of writes, and then led to \
                     another node or to none, as a load balancer does if a node hangs"
                );
                if !node_description.is_empty() {
                    let lines = node_description.join(" and ");
                    cause += &format!(" (the batch went to the server with {lines} in its INFO)");
                }
                cause
            }
        }
    }
}

impl Client {
    /// Sends several requests at once, and returns their replies in order.
    ///
    /// The requests must be idempotent, because a refusal or a broken connection makes the client
    /// repeat some that were executed. They must leave the session as it was: no `SELECT`, and no
    /// `MULTI` without its `EXEC`.
    pub(crate) fn pipeline(&mut self, requests: &[Vec<&[u8]>]) -> Result<Vec<Response>> {
        self.is_failover_exhausted = false;
        let mut failover = self.begin_failover();
        let mut replies = self.send_pipeline(requests)?;

        while let Some(first) = find_first_to_resend(requests, &replies) {
            if !self.can_reroute(&failover) {
                self.is_failover_exhausted = self.can_fail_over();
                return Ok(replies);
            }

            self.reroute(&mut failover, SetupTime::BeforeRequest)?;
            let new_replies = self.send_pipeline(&requests[first..])?;
            update_replies(&requests[first..], &mut replies[first..], new_replies);
        }
        Ok(replies)
    }

    /// Executes `requests` as one transaction, and returns their replies. Nothing is sent twice.
    ///
    /// The caller must have no transaction open, and must pass only writes that cannot fail inside
    /// `EXEC`. The errors then mean the same as for a single write.
    pub(crate) fn transact(&mut self, requests: &[OwnedRequest]) -> Result<Vec<Response>> {
        let requests: Vec<Vec<&[u8]>> =
            requests.iter().map(|request| request.iter().map(Vec::as_slice).collect()).collect();

        // Wait for this reply, or a server that refuses `MULTI` would execute each request at once.
        if let Ok(reply) = self.request(&[b"MULTI"]) {
            check_reply(reply)?;

            // If the server refuses to queue a request, it refuses the `EXEC` too.
            let mut replies = Vec::new();
            match self.round_trip_many(&requests, &mut replies) {
                Ok(()) => self.session.after_pipeline(&requests, &replies),
                Err(_) => self.connection = None,
            }
        }

        // If the connection was lost above, the session does not send this. It ends the transaction
        // with `Error::Unreachable`, which tells the caller that nothing was changed.
        let is_error = |reply: &Response| matches!(reply, Response::Error(..));
        match self.request_checked(&[b"EXEC"])? {
            Response::Array(replies)
                if replies.len() == requests.len() && !replies.iter().any(is_error) =>
            {
                Ok(replies)
            }
            _ => Err(Error::OutcomeUnknown(format!(
                "{} has not confirmed every write of a transaction ({OUTCOME_UNKNOWN})",
                self.address()
            ))),
        }
    }

    /// Returns whether every address has refused the latest pipeline, for longer than an election
    /// takes. This is never true with a single address, because the client then does not wait.
    pub(crate) fn is_failover_exhausted(&self) -> bool {
        self.is_failover_exhausted
    }

    /// Fails if a pipeline has left writes with a silent server since the last call.
    pub(crate) fn check_no_abandoned_writes(&mut self) -> Result<()> {
        let mut causes = Vec::new();
        let mut advice = String::new();
        for (address, abandonment) in std::mem::take(&mut self.abandoned_batches) {
            causes.push(abandonment.describe(&address));
            if matches!(abandonment, Abandonment::Silence) {
                advice = format!(". {WAIT_LONGER}");
            }
        }
        if causes.is_empty() {
            return Ok(());
        }

        Err(Error::OutcomeUnknown(format!(
            "{}. The server that got the batch may still execute it, which would undo later writes \
             to those keys ({OUTCOME_UNKNOWN}). Stop that server or wait until it replies, and \
             then run this command again{advice}",
            causes.join(", and ")
        )))
    }

    /// Notes if the previous connection to the current address has left a batch behind.
    /// `new_connection` is `None` if the address has accepted a connection, but its setup failed.
    pub(super) fn detect_abandoned_batch(&mut self, new_connection: Option<&RecordedConnection>) {
        let address = self.address().to_string();
        let previous = self.recorded_connections.iter().rfind(|other| other.address == address);
        let Some(previous) = previous else { return };
        if !previous.may_hold_writes(new_connection) {
            return;
        }

        // The port of a dying process can accept one last connection, so try it once more.
        let has_stopped = new_connection.is_none() && self.open_socket().is_err();
        if !has_stopped {
            let node_description = previous.describe_node();
            self.abandoned_batches.insert((address, Abandonment::Rerouting { node_description }));
        }
    }

    /// Sends `requests` until each has a reply, which may be a refusal.
    fn send_pipeline(&mut self, requests: &[Vec<&[u8]>]) -> Result<Vec<Response>> {
        for _ in 0..PIPELINED_ATTEMPTS_MAX {
            let setup_refusal = self.ensure_connected(SetupTime::BeforeRequest)?;
            if setup_refusal.is_some() || self.session.is_transaction_lost() {
                break;
            }

            let mut replies = Vec::new();
            let error = match self.round_trip_many(requests, &mut replies) {
                Ok(()) => {
                    self.session.after_pipeline(requests, &replies);
                    return Ok(replies);
                }
                Err(error) => error,
            };

            // With no other server to try, a second pipeline would probably time out too.
            let failure = self.leave_connection(requests, &replies, &error);
            if failure == FailureKind::Timeout && !self.can_fail_over() {
                break;
            }
        }
        self.send_one_at_a_time(requests)
    }

    /// Drops the connection on which `requests` have failed, and returns how they have failed.
    fn leave_connection(
        &mut self,
        requests: &[Vec<&[u8]>],
        partial_replies: &[Response],
        error: &io::Error,
    ) -> FailureKind {
        self.connection = None;
        let has_writes = requests.iter().any(|args| is_write(args[0]));

        let kind = Failure::new(error, self.silence_timeout).kind;
        if kind == FailureKind::Timeout {
            if has_writes {
                self.abandoned_batches.insert((self.address().to_string(), Abandonment::Silence));
            }
            self.select_next_address();
            return kind;
        }

        // The server may just have restarted, so its address gets another try. The new connection
        // shows whether it has.
        if has_writes && let Some(connection) = self.recorded_connections.last_mut() {
            connection.record_unanswered_writes(partial_replies);
        }
        kind
    }

    /// Waits for each reply before it sends the next request. That can work where a pipeline fails:
    /// Redis, for example, closes a connection whose unsent replies exceed a limit.
    fn send_one_at_a_time(&mut self, requests: &[Vec<&[u8]>]) -> Result<Vec<Response>> {
        let mut replies = Vec::new();
        for args in requests {
            let reply = self.request(args)?;

            // This request has been to every address. Each of the others would wait just as long.
            if self.can_fail_over() && should_try_next_server(&reply) {
                replies.resize(requests.len(), reply);
                break;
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

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;

    use super::*;
    use crate::client::SILENCE_TIMEOUT;
    use crate::client::settings::ConnectionSettings;

    /// Returns a client that is recording a connection to the first of its two addresses. They have
    /// no port, so opening a socket fails as it does for a node that has stopped.
    fn start_recording(server_info: &str) -> Client {
        let addresses = vec!["first".into(), "second".into()];
        let mut client = Client::new(addresses, ConnectionSettings::new(None, 0), SILENCE_TIMEOUT);
        client.record_connections(server_info);
        client
    }

    fn fail_batch(client: &mut Client, command: &str, cause: ErrorKind) {
        let requests: [Vec<&[u8]>; 2] = [vec![b"EXISTS", b"k"], vec![command.as_bytes(), b"k"]];
        client.leave_connection(&requests, &[], &cause.into());
    }

    fn reconnect_to(client: &mut Client, server_info: &str) {
        let server_info = Response::Bulk(server_info.into());
        let connection = RecordedConnection::new(client.address(), server_info);
        client.detect_abandoned_batch(Some(&connection));
        client.recorded_connections.push(connection);
    }

    fn take_report(client: &mut Client) -> String {
        client.check_no_abandoned_writes().unwrap_err().to_string()
    }

    #[test]
    fn a_batch_of_reads_is_never_abandoned() {
        for cause in [ErrorKind::TimedOut, ErrorKind::UnexpectedEof] {
            let mut client = start_recording("node_id:a");

            fail_batch(&mut client, "STRLEN", cause);
            reconnect_to(&mut client, "node_id:b");

            assert!(client.check_no_abandoned_writes().is_ok(), "{cause}");
        }
    }

    /// A longer timeout would not help, and the server has said nothing by which to find it.
    #[test]
    fn a_rerouted_batch_is_reported_once_and_without_useless_advice() {
        let mut client = start_recording("");

        fail_batch(&mut client, "DEL", ErrorKind::UnexpectedEof);
        reconnect_to(&mut client, "node_id:b");

        let report = take_report(&mut client);
        assert!(report.starts_with("first closed the connection"), "{report}");
        assert!(report.contains("if a node hangs. The server that got"), "{report}");
        assert!(report.ends_with("run this command again"), "{report}");
        assert!(client.check_no_abandoned_writes().is_ok());
    }

    #[test]
    fn every_address_with_an_abandoned_batch_is_reported_with_its_own_cause() {
        let mut client = start_recording("node_id:a");

        fail_batch(&mut client, "DEL", ErrorKind::TimedOut);
        reconnect_to(&mut client, "node_id:b");
        fail_batch(&mut client, "DEL", ErrorKind::UnexpectedEof);
        reconnect_to(&mut client, "node_id:c");

        // The silent server is not blamed a second time.
        client.select_next_address();
        reconnect_to(&mut client, "node_id:d");

        let report = take_report(&mut client);
        let beginning = "first did not reply to a batch of writes, and second closed";
        assert!(report.starts_with(beginning), "{report}");
        assert!(report.contains("with node_id:b in its INFO). The server that got"), "{report}");
        assert!(report.ends_with(WAIT_LONGER), "{report}");
    }

    #[test]
    fn a_batch_is_judged_by_its_own_address_even_after_a_visit_to_another() {
        let mut client = start_recording("node_id:a");
        fail_batch(&mut client, "DEL", ErrorKind::UnexpectedEof);

        client.select_next_address();
        reconnect_to(&mut client, "node_id:b");
        assert!(client.check_no_abandoned_writes().is_ok());

        client.select_next_address();
        reconnect_to(&mut client, "node_id:c");
        assert!(take_report(&mut client).contains("node_id:a"));
    }
}
