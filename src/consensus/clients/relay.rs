//! A follower *relays* a script that has met a conflict: it has the leader run the script.
//!
//! A rate limiter's clients all run a script on the key `hits`. Follower B reads 5 from its store,
//! and asks leader A to store 6 unless the key has changed. But B's store trails A's log, where the
//! key is at 9 by now. As long as the key stays busy, every further attempt of B would lose too.
//!
//! So after one conflict, B sends A an `EVAL` as any client would, and passes the reply on. That
//! needs no new peer message, and a slow script holds up no link. The conflict has just arrived
//! over the link, so a relay does not get around a simulated partition.
//!
//! # Invariants
//!
//! - **A script takes effect at most once.** B runs it again only if it was never sent, or if A
//!   replies that nothing was changed. This is the no-resend rule of [`super::forward`].
//! - **A connection's writes stay in order.** B sends the script once the connection's earlier
//!   writes are committed. If no reply comes, A may still run the script at any time, and no later
//!   write could be sure to follow it. So B executes nothing more for that client's connection.
//! - **A leader that is stopped answers the script first.** A announces that it has resigned, and
//!   stays until B replies. B delays that reply while it has a [`Reservation`] for A: see
//!   [`crate::consensus::departure`].
//!
//! # What is left out
//!
//! A `RENAME` is not relayed, and a transaction after `WATCH` cannot be, because its client does
//! the reading. If A has no connection to spare, B keeps trying by itself. If A freezes, B's
//! reservations for A last until they time out, and leave fewer for the next leader.

use std::io;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use log::debug;

use super::relay_connection::RelayConnection;
use crate::base::error::{Code, Error, OUTCOME_UNKNOWN, Refusal, promises_no_change};
use crate::base::locks::{lock, unpoisoned};
use crate::base::platform::open_files_max;
use crate::base::types::NodeId;
use crate::config::Configuration;
use crate::consensus::driver::Driver;
use crate::consensus::links::Links;
use crate::consensus::report::unavailable::Refusals;
use crate::protocol::ReplyFormat;

/// The most scripts that a node relays at once. [`choose_pool_size`] may allow fewer.
const CONNECTIONS_MAX: usize = 64;

/// A script for the leader, with the settings of its client's connection.
pub(crate) struct RelayRequest<'a> {
    /// The whole request, beginning with `EVAL`.
    pub(crate) args: &'a [&'a [u8]],
    pub(crate) database: u8,
    pub(crate) format: ReplyFormat,
    /// For how long the leader may keep running the script, before it waits for the commit.
    pub(crate) retry_timeout: Duration,
}

/// A complete reply in RESP, as the leader has sent it.
pub(crate) type EncodedReply = Vec<u8>;

/// What has become of a relayed script.
pub(crate) enum RelayOutcome {
    /// The leader's final answer, which may be an error. What the script wrote is committed.
    Replied(EncodedReply),
    /// The script has changed nothing, and may be run again.
    NotRun,
    /// The script has taken effect, or still may. This is the error for its client.
    Unknown(Refusal),
}

/// A node's connections for relayed scripts, which all of its clients share.
pub(crate) struct Relay {
    driver: Arc<Driver>,
    links: Arc<Links>,
    refusals: Arc<Refusals>,
    configuration: Configuration,
    connections_max: usize,
    /// No other lock is taken under this one.
    pool: Mutex<Pool>,
    reservation_ended: Condvar,
}

#[derive(Default)]
struct Pool {
    idle: Vec<RelayConnection>,
    /// The leader of each [`Reservation`].
    reserved_for: Vec<NodeId>,
}

/// The right to relay one script.
pub(crate) struct Reservation<'r> {
    relay: &'r Relay,
    leader: NodeId,
    /// Goes back to the pool when the reservation is dropped. This is `None` while a request is
    /// unanswered, so that after an error no other client can get the late reply.
    connection: Option<RelayConnection>,
}

impl Relay {
    pub(crate) fn new(
        driver: Arc<Driver>,
        links: Arc<Links>,
        refusals: Arc<Refusals>,
        configuration: &Configuration,
    ) -> Self {
        let files_max = open_files_max().unwrap_or(usize::MAX);

        Relay {
            driver,
            links,
            refusals,
            configuration: configuration.clone(),
            connections_max: choose_pool_size(configuration.connections_max, files_max),
            pool: Mutex::default(),
            reservation_ended: Condvar::new(),
        }
    }

    /// Prepares a connection to the leader for `request`, without sending the script. Returns
    /// `None` if this node is the leader, or cannot reach it.
    pub(crate) fn connect(&self, request: &RelayRequest) -> Option<Reservation<'_>> {
        let leader = self.driver.known_leader()?;
        let link =
            self.links.handles().into_iter().find(|link| link.connected_id() == Some(leader))?;
        let address = link.address();

        let mut reservation = self.reserve(leader)?;
        if let Err(error) = reservation.prepare(&address, request) {
            debug!("cannot relay a script to the leader at {address}: {error}");
            return None;
        }
        Some(reservation)
    }

    /// Whether the reply to a pre-vote of `candidate` has to wait for a relayed script.
    ///
    /// A leader that has resigned announces it with a pre-vote, and exits once it has the replies.
    /// A real pre-vote looks the same, but the script may be waiting for that very election. So
    /// the reply waits only if the other nodes can elect a leader without `candidate`. If they
    /// cannot, `candidate` would not have resigned.
    pub(crate) fn must_delay_pre_vote(&self, candidate: NodeId) -> bool {
        if !self.is_in_flight_to(candidate) {
            return false;
        }

        let mut others = self.links.connected_ids();
        others.remove(&candidate);
        self.driver.inspect_replica(|replica| {
            replica.members().has_majority(|id| id == replica.id() || others.contains(&id))
        })
    }

    /// Whether this node has sent `leader` a script that is unanswered, or is about to.
    fn is_in_flight_to(&self, leader: NodeId) -> bool {
        lock(&self.pool).reserved_for.contains(&leader)
    }

    /// Waits until fewer than `connections_max` scripts are being relayed. Returns `None` if that
    /// takes longer than `--request-timeout`.
    fn reserve(&self, leader: NodeId) -> Option<Reservation<'_>> {
        let (mut pool, wait) = unpoisoned(self.reservation_ended.wait_timeout_while(
            lock(&self.pool),
            self.configuration.raft.request_timeout,
            |pool| pool.reserved_for.len() >= self.connections_max,
        ));
        if wait.timed_out() {
            return None;
        }

        pool.reserved_for.push(leader);
        pool.idle.retain(|connection| connection.leader() == leader);
        Some(Reservation { relay: self, leader, connection: pool.idle.pop() })
    }

    fn report_unknown_outcome(&self) -> RelayOutcome {
        let error = self.refusals.outcome_unknown_error();
        let message = format!("{error}. The script was passed to the leader; reconnect to go on");
        RelayOutcome::Unknown(Error::refused_as(Code::OutcomeUnknown, message).refusal())
    }
}

impl Reservation<'_> {
    fn prepare(&mut self, address: &str, request: &RelayRequest) -> io::Result<()> {
        let Relay { driver, configuration, .. } = self.relay;

        let connection = match self.connection.take() {
            Some(connection) if connection.is_open() => connection,
            _ => RelayConnection::open(address, self.leader, configuration, driver.threads())?,
        };
        connection.adopt_settings(request)?;

        self.connection = Some(connection);
        Ok(())
    }

    /// Sends the script, and waits for the leader's reply.
    pub(crate) fn run_script(mut self, request: &RelayRequest) -> RelayOutcome {
        // When a leader resigns, this node first forgets it, and then delays its exit until the
        // reservations have ended. So if this check passes, the leader stays to answer the script,
        // up to the time limit of its stop.
        if self.relay.driver.known_leader() != Some(self.leader) {
            return RelayOutcome::NotRun;
        }
        let Some(connection) = self.connection.take().filter(RelayConnection::is_open) else {
            return RelayOutcome::NotRun;
        };

        let Ok(reply) = connection.run_script(request) else {
            return self.relay.report_unknown_outcome();
        };
        self.connection = Some(connection);

        // The promise that nothing was changed can be trusted. If a script returns those words
        // itself, the leader alters them: see `ScriptReply::error`.
        match parse_error(&reply) {
            Some((Code::ClusterDown, message)) if promises_no_change(message) => {
                RelayOutcome::NotRun
            }
            Some((Code::General, message)) if message.starts_with(OUTCOME_UNKNOWN) => {
                self.relay.report_unknown_outcome()
            }
            _ => RelayOutcome::Replied(reply),
        }
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        let mut pool = lock(&self.relay.pool);
        if let Some(connection) = self.connection.take() {
            pool.idle.push(connection);
        }
        if let Some(index) = pool.reserved_for.iter().position(|id| *id == self.leader) {
            pool.reserved_for.swap_remove(index);
        }

        self.relay.reservation_ended.notify_one();
    }
}

/// Returns how many connections a node may keep to its leader, given its own `--max-connections`
/// and its limit on open files.
fn choose_pool_size(clients_max: usize, files_max: usize) -> usize {
    // Even an idle connection counts towards the leader's `--max-connections`, which is normally
    // the same as this node's. The followers together must leave room for the leader's clients.
    let share_of_leader = clients_max / 10;

    // Of the file descriptors that clients cannot take, leave most to the log and the links.
    let share_of_files = files_max.saturating_sub(clients_max) / 4;

    share_of_leader.min(share_of_files).clamp(1, CONNECTIONS_MAX)
}

/// Returns the code and the message of `reply`, if it is an error.
fn parse_error(reply: &[u8]) -> Option<(Code, &str)> {
    let line = str::from_utf8(reply.strip_prefix(b"-")?).ok()?;
    let (prefix, message) = line.trim_end().split_once(' ')?;
    Some((Code::from_resp_prefix(prefix), message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn four_followers_leave_most_of_the_leaders_connections_to_its_clients() {
        for clients_max in [10, 100, 256, 10_000] {
            let relayed = 4 * choose_pool_size(clients_max, usize::MAX);
            assert!((1..clients_max / 2).contains(&relayed), "{relayed} of {clients_max}");
        }
    }
}
