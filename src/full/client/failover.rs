//! Decides whether a request is sent again, and how long it moves from server to server.
//!
//! Node A has just been cut off from nodes B and C. A holds a request for three seconds, in case a
//! leader turns up, and only then refuses it. With a time limit alone, the client would give up
//! without having asked B or C. With one round alone, it would give up within milliseconds when all
//! three refuse during an election. So the client goes on until it has tried every address *and*
//! [`FAILOVER_TIMEOUT`] has passed.
//!
//! A transaction never moves, and a client with one address returns a refusal at once. The time
//! limit is only for refusals. A read that gets no reply tries each address once, and the first one
//! twice if that server has closed the connection.

use std::thread;
use std::time::{Duration, Instant};

use super::connection::{SetupTime, tolerate_refusal};
use super::failure::{Failure, FailureKind};
use super::session::runs_script;
use super::settings::has_password;
use super::timeout::reply_timeout;
use super::{Client, Response};
use crate::base::error::{Error, Result, promises_no_change};
use crate::command::find_command;
use crate::protocol::TOO_MANY_CLIENTS_ERROR;

/// How long the client keeps returning to servers that have refused a request. This outlasts a Raft
/// election, which takes a second or two.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(3);

/// The pause after every server has refused a request, so that clients do not flood a cluster that
/// is electing a leader.
const FAILOVER_PAUSE: Duration = Duration::from_millis(20);

/// A read whose reply shows whether a server serves requests. The key need not exist.
const PROBE: [&[u8]; 2] = [b"EXISTS", b"kvstore:probe"];

/// What a node of a Redis Cluster says in the place of [`TOO_MANY_CLIENTS_ERROR`].
const FULL_CLUSTER_NODE_ERROR: &str = "max number of clients + cluster connections reached";

/// The progress of one request or pipeline through the client's addresses.
pub(super) struct Failover {
    started_at: Instant,
    /// The client's count of address changes before the first attempt.
    earlier_address_changes: u64,
    refusal_count: usize,
}

/// An attempt at a request that has got no reply.
struct FailedAttempt {
    failure: Failure,
    /// Whether the request was not sent, or may be sent twice.
    can_retry: bool,
}

/// The attempts at one request.
impl Client {
    /// Sends a request until a server replies, or until it would be unsafe to send it again.
    pub(super) fn send_with_failover(&mut self, name: &str, args: &[&[u8]]) -> Result<Response> {
        let mut failover = self.begin_failover();
        let mut failure_messages = Vec::new();
        let mut addresses_left = self.addresses.len();
        let setup_time = if has_password(name, args) {
            SetupTime::AfterRequest
        } else {
            SetupTime::BeforeRequest
        };

        loop {
            let setup_refusal = self.ensure_connected(setup_time)?;
            self.check_intended_server(name)?;
            if let Some(local_reply) = self.session.before_request(name)? {
                return Ok(local_reply);
            }

            // The request would have got the same reply, so the user sees no difference.
            if let Some(refusal) = setup_refusal {
                if !self.can_reroute(&failover) || !should_try_next_server(&refusal) {
                    return Ok(refusal);
                }
                thread::sleep(FAILOVER_PAUSE);
                continue;
            }

            let FailedAttempt { failure, can_retry } = match self.send_once(name, args) {
                Ok(response) if self.can_reroute(&failover) && self.is_refusal(name, &response) => {
                    self.reroute(&mut failover, setup_time)?;
                    continue;
                }
                Ok(response) => return Ok(response),
                Err(attempt) => attempt,
            };

            // Drop the connection, or a late reply would be taken for that of the next request.
            let address = self.address().to_string();
            self.connection = None;
            self.disconnect_message = Some(failure.disconnect_message(&address));

            // A server that closed the connection may just have restarted, so it gets a second try.
            let is_first_failure = failure_messages.is_empty();
            let retries_same_server = is_first_failure && failure.kind == FailureKind::Closed;
            if !retries_same_server {
                self.select_next_address();
                addresses_left -= 1;
            }

            if !can_retry {
                return failure.into_final_result(name, &address);
            }
            failure_messages.push(failure.retryable_message(&address));
            if addresses_left == 0 {
                return Err(Error::Unreachable(failure_messages.join("; ") + &failure.advice()));
            }
        }
    }

    /// Sends a request on the current connection, unless a `PING` shows that this would be in vain.
    fn send_once(&mut self, name: &str, args: &[&[u8]]) -> Result<Response, FailedAttempt> {
        if self.needs_ping_before(name) {
            match self.round_trip(&[b"PING"], Some(self.silence_timeout)) {
                // The request would have got this reply. Now it might get none.
                Ok(reply) if may_close_connection(&reply) => return Ok(reply),
                Ok(_) => {}
                Err(error) => {
                    let failure = Failure::new(&error, self.silence_timeout);
                    return Err(FailedAttempt { failure, can_retry: true });
                }
            }
        }

        let timeout = reply_timeout(args, self.silence_timeout);
        self.round_trip(args, timeout).map_err(|error| FailedAttempt {
            failure: Failure::new(&error, timeout.unwrap_or(self.silence_timeout)),
            can_retry: is_retryable(name),
        })
    }

    /// Returns whether the command `name` could go to another server if this one is frozen, but
    /// only as long as it has not been sent.
    fn needs_ping_before(&self, name: &str) -> bool {
        let can_fail_over = self.addresses.len() > 1 && !is_node_specific(name);
        can_fail_over && !is_retryable(name) && !self.has_server_replied
    }

    /// Refuses a command such as `SHUTDOWN` if it would hit another server than the first.
    fn check_intended_server(&self, name: &str) -> Result<()> {
        let is_at_first_server = self.current == 0;
        if !is_at_first_server && is_node_specific(name) {
            let first = &self.addresses[0];
            let current = self.address();
            return Err(Error::Unreachable(format!(
                "{name} was not sent, because this client is using {current}, and not {first}. \
                 Name only the server that you mean, and try again"
            )));
        }
        Ok(())
    }

    /// Returns whether `response` says that the server has not executed the command `name`, and
    /// that another server might.
    fn is_refusal(&mut self, name: &str, response: &Response) -> bool {
        if !should_try_next_server(response) {
            return false;
        }
        !runs_script(name) || self.is_servers_own_error(response)
    }

    /// Returns whether `error`, the reply to a script, comes from the server and not from the
    /// script. RESP does not say which, so if in doubt, this returns `false`.
    fn is_servers_own_error(&mut self, error: &Response) -> bool {
        // This store ends its own `CLUSTERDOWN` with a promise, and never lets a script do so.
        if let Response::Error(code, message) = error
            && code == "CLUSTERDOWN"
            && promises_no_change(message)
        {
            return true;
        }

        // Any other error is the server's if a request that runs no script gets it word for word.
        self.probe_server().is_some_and(|reply| reply == *error)
    }

    /// Returns the current server's reply to [`PROBE`], if there is one.
    fn probe_server(&mut self) -> Option<Response> {
        let timeout = Some(self.silence_timeout);
        if let Ok(reply) = self.round_trip(&PROBE, timeout) {
            return Some(reply);
        }

        // A server that is loading or has too many clients may close the connection that it has
        // refused. Ask on a separate one, so that the next request still notices the loss.
        self.connection = None;
        let mut sibling = self.connect_sibling(self.address()).ok()?;
        sibling.round_trip(&PROBE, timeout).ok()
    }

    /// Sends a read, and returns `None` if the server closes the connection instead of replying.
    /// [`Client::request`] would repeat the read, which is futile if its reply is too large. A
    /// silent server is an error, even if there is another address.
    pub(crate) fn request_unless_closed(&mut self, args: &[&[u8]]) -> Result<Option<Response>> {
        let result = match self.ensure_connected(SetupTime::BeforeRequest)? {
            Some(refusal) => Ok(refusal),
            None => self.round_trip(args, Some(self.silence_timeout)),
        };

        let failure = match result {
            Ok(reply) if self.can_fail_over() && should_try_next_server(&reply) => {
                return self.request(args).map(Some);
            }
            Ok(reply) => return Ok(Some(reply)),
            Err(error) => Failure::new(&error, self.silence_timeout),
        };

        self.connection = None;
        if failure.kind == FailureKind::Closed {
            return Ok(None);
        }
        Err(Error::Unreachable(failure.retryable_message(self.address()) + &failure.advice()))
    }
}

/// Moving on after a refusal, for a request or a pipeline.
impl Client {
    /// Begins a failover at the current address.
    pub(super) fn begin_failover(&self) -> Failover {
        Failover {
            started_at: Instant::now(),
            earlier_address_changes: self.address_changes,
            refusal_count: 0,
        }
    }

    /// Returns whether the client has another address, and no transaction that ties it to this one.
    pub(super) fn can_fail_over(&self) -> bool {
        self.addresses.len() > 1 && !self.session.is_in_transaction()
    }

    /// Returns whether a request that the current server has refused may go to another one.
    pub(super) fn can_reroute(&self, failover: &Failover) -> bool {
        if !self.can_fail_over() {
            return false;
        }

        // The client visits its addresses in a circle, so each change leads to a new one until the
        // circle is complete. An address that accepts no connection counts as tried too.
        let tried_count = 1 + self.address_changes - failover.earlier_address_changes;
        let has_untried_address = tried_count < self.addresses.len() as u64;
        let has_time_left = failover.started_at.elapsed() < FAILOVER_TIMEOUT;
        has_untried_address || has_time_left
    }

    /// Leaves a server that has refused a request, and connects to the next one.
    pub(super) fn reroute(&mut self, failover: &mut Failover, setup_time: SetupTime) -> Result<()> {
        failover.refusal_count += 1;
        let has_ended_round = failover.refusal_count.is_multiple_of(self.addresses.len());
        if has_ended_round {
            thread::sleep(FAILOVER_PAUSE);
        }

        self.select_next_address();
        tolerate_refusal(self.reconnect(setup_time))?;
        Ok(())
    }
}

/// Returns whether a command that got no reply may be sent again, even to another server.
fn is_retryable(name: &str) -> bool {
    // A command that this client does not know could be a write.
    let Some(spec) = find_command(name.as_bytes()) else { return false };

    // `PEER FORGET` writes no key, but changes the membership of the cluster.
    let has_side_effects = spec.writes || name == "PEER" || is_node_specific(name);
    let needs_same_connection =
        matches!(name, "WAIT" | "MULTI" | "EXEC" | "DISCARD" | "RESET" | "QUIT");
    !has_side_effects && !needs_same_connection
}

/// Returns whether a command acts on the server that executes it, and so must not fail over.
fn is_node_specific(name: &str) -> bool {
    matches!(name, "SHUTDOWN" | "PARTITION" | "HEAL" | "CONFIG")
}

/// Returns whether a reply says that this server cannot serve the request now, but another might.
pub(crate) fn should_try_next_server(response: &Response) -> bool {
    let Response::Error(code, message) = response else { return false };
    code == "CLUSTERDOWN" || code == "LOADING" || is_server_full(message)
}

/// Returns whether an error's `message` says that the server has too many connections.
fn is_server_full(message: &str) -> bool {
    message == TOO_MANY_CLIENTS_ERROR || message == FULL_CLUSTER_NODE_ERROR
}

/// Returns whether a server may close the connection after this reply to its first request.
fn may_close_connection(response: &Response) -> bool {
    let Response::Error(code, message) = response else { return false };
    code == "LOADING" || code == "DENIED" || is_server_full(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_are_not_retried() {
        assert!(!is_retryable("EVAL"));
        assert!(!is_retryable("EVALSHA"));
        assert!(is_retryable("GET"));
    }
}
