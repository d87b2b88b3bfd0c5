//! Keeps a link connected: dials, does the handshake, sends heartbeats, and retries with backoff.
//!
//! Node B goes down for an hour. A's link should not dial it thousands of times a second, yet it
//! should reconnect quickly when B returns, even at another address. A [`Dialer`] makes those
//! decisions, and between them lets its [`LinkProtocol`] use the connection.
//!
//! ```text
//!             the delay ends                 the peer is removed
//!   Backoff ─────────────────► Active ─────────────────────────► Ended
//!      ▲                         │   connect, handshake, link protocol
//!      └─────── any error ───────┘
//! ```
//!
//! A dialer does no network I/O and never sleeps. It returns a [`Step`] to its *driver*, which is
//! [`super::worker`] in a real node and the simulated network in tests.
//!
//! # Retrying
//!
//! - Each failure moves on to the peer's next address. After a live connection, the same address is
//!   tried again first.
//! - The delay doubles with each failure, and up to half of it is random, so that nodes do not
//!   retry in step (exponential backoff with jitter).
//! - The delay is reset only after a connection that completed the handshake and lasted a second. A
//!   peer that accepts the handshake and then refuses all data is not dialed ten times a second.
//! - A wake-up, which usually means that the peer has dialed this node, cuts the current delay
//!   short. After a refusal the full delay applies, or two nodes that refuse each other would keep
//!   waking each other.
//! - In Raft mode, a link also searches for its peer at other nodes' addresses, where an attempt
//!   can hang for seconds. If the peer dials in meanwhile, [`PeerHandle::redirect`] ends that
//!   attempt, and the peer's own address is dialed next.
//!
//! The [`Reporter`] publishes each failure. The nodes of `run_server.sh` retry sooner in some
//! cases, which are in [`script_group`].
//!
//! # Heartbeats
//!
//! Every few seconds, the dialer sends `PEER PING`. That detects a dead peer on
//! an idle link, and samples the peer's clock for the cluster time. It also serves as the liveness
//! check for [duplicate ids](crate::peers::handshake::verdict). Raft's own heartbeats are separate
//! from these.

use std::sync::Arc;

use super::failure::LinkError;
use super::protocol::{LinkProtocol, ProtocolStep, Step, SyncState, Target};
use super::reporter::Reporter;
use super::script_group;
use super::status::{PeerHandle, PeerState};
use crate::base::error::{Error, Result};
use crate::base::locks::lock;
use crate::base::random::Random;
use crate::base::reason::Cause;
use crate::peers::handshake;
use crate::peers::handshake::handler::PeerHandler;
use crate::peers::handshake::own_hello::{hello_for_dial, link_closed_error};
use crate::peers::members::entry::ListEntry;
use crate::peers::messages::requests::{PeerReply, PeerRequest};

/// The delay after the first failure.
const BACKOFF_MIN_MS: u64 = 100;

/// The longest delay. It must stay below one second: that is how long a restarted in-memory node
/// waits to be dialed before it assumes that it is alone, and accepts commands such as `INCR`.
const BACKOFF_MAX_MS: u64 = 800;

/// The longest delay for a *probe*: a seed address that is still dialed although no node is
/// expected there ([`ListEntry::Probe`]).
const PROBE_BACKOFF_MAX_MS: u64 = 5_000;

/// The delay after a wrong password. The peer limits the attempts of each IP address, and other
/// nodes may share this one's.
const WRONG_PASSWORD_BACKOFF_MS: u64 = 5_000;

/// How long a connection must last to reset the backoff.
const BACKOFF_RESET_MS: u64 = 1_000;

/// The time between two heartbeats.
const HEARTBEAT_INTERVAL_MS: u64 = 5_000;

/// The state machine that keeps one link connected. Every `now_ms` is a monotonic time.
pub struct Dialer<P> {
    /// The protocol that runs on the connection after the handshake.
    pub protocol: P,
    /// The state that the link shares with other threads.
    pub peer: Arc<PeerHandle>,
    pub(in crate::peers) handler: Arc<dyn PeerHandler>,
    stage: Stage,
    /// Selects the address to dial, modulo the number of addresses.
    address_index: usize,
    /// The delay after the next failure, before jitter.
    backoff_ms: u64,
    jitter: Random,
    /// When the last heartbeat on this connection was sent.
    last_heartbeat_ms: Option<u64>,
    /// How many times this machine's clock had jumped before that heartbeat.
    clock_jumps: u64,
    reporter: Reporter,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    /// Waiting to dial again.
    Backoff {
        until_ms: u64,
        /// The time to which a wake-up brings `until_ms` forward.
        earliest_ms: u64,
    },
    /// Connecting or connected. The handshake is complete once [`PeerHandle::connected_id`] is set.
    Active { dialed_at_ms: u64 },
    /// The peer has been removed from the member list, or this node has stopped.
    Ended,
}

/// How much of its delay a link waits before it dials again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retry {
    AtOnce,
    WakeEndsDelay,
    /// A wake-up shortens the delay to [`BACKOFF_MIN_MS`].
    WakeShortensDelay,
    AfterFullDelay,
}

/// The interface for the driver.
impl<P: LinkProtocol> Dialer<P> {
    /// Creates a dialer that dials at once. `jitter_seed` should differ from link to link.
    pub fn new(
        protocol: P,
        handler: Arc<dyn PeerHandler>,
        peer: Arc<PeerHandle>,
        jitter_seed: u64,
    ) -> Self {
        let reporter = Reporter::new(Arc::clone(&peer), Arc::clone(&handler));
        Dialer {
            protocol,
            peer,
            handler,
            stage: Stage::Backoff { until_ms: 0, earliest_ms: 0 },
            address_index: 0,
            backoff_ms: BACKOFF_MIN_MS,
            jitter: Random(jitter_seed),
            last_heartbeat_ms: None,
            clock_jumps: 0,
            reporter,
        }
    }

    /// Returns whether the link is connecting or connected. If not, the driver closes its socket.
    pub fn is_active(&self) -> bool {
        matches!(self.stage, Stage::Active { .. })
    }

    /// Returns what the driver should do next. No exchange may be in flight.
    pub fn next(&mut self, now_ms: u64) -> Step {
        loop {
            let step = match self.stage {
                Stage::Ended => Ok(Step::End),
                Stage::Backoff { until_ms, .. } if now_ms < until_ms => Ok(Step::Wait { until_ms }),
                Stage::Backoff { .. } => self.begin_attempt(now_ms),
                Stage::Active { .. } => self.next_on_connection(now_ms),
            };

            match step {
                Ok(step) => return step,
                // This leaves the connection, so a later iteration waits, dials or ends.
                Err(error) => self.on_disconnect(now_ms, error),
            }
        }
    }

    /// Processes the replies to the requests of the last [`Step::Send`].
    pub fn handle_replies(
        &mut self,
        now_ms: u64,
        requests: &[PeerRequest],
        replies: Vec<PeerReply>,
    ) {
        let outcome = match (requests, replies.as_slice()) {
            ([PeerRequest::Ping], [PeerReply::Pong { release, time_ms }]) => {
                self.handle_pong(now_ms, release, *time_ms);
                return;
            }
            ([PeerRequest::Ping], [reply]) => Err(reply.clone().into_error().into()),
            ([PeerRequest::Hello(_)], [reply]) => self.handle_hello_reply(now_ms, reply),
            _ => self.protocol.handle_replies(now_ms, requests, replies).map_err(LinkError::from),
        };

        self.publish_sync_state();
        if let Err(error) = outcome {
            self.handle_failure(now_ms, error);
        }
    }

    /// Called when the link is woken. The peer may have come back, or been partitioned or removed.
    pub fn on_wake(&mut self, now_ms: u64) {
        match &mut self.stage {
            Stage::Backoff { until_ms, earliest_ms } => *until_ms = *earliest_ms,
            Stage::Active { .. } => {
                if !matches!(self.target(), Target::Addresses(_)) {
                    self.on_disconnect(now_ms, link_closed_error());
                } else if script_group::may_be_exiting(self.handler.table(), &self.peer) {
                    // A heartbeat fails as soon as the peer has exited, whereas an idle link would
                    // notice that only at its next poll.
                    self.last_heartbeat_ms = None;
                }
            }
            Stage::Ended => {}
        }
    }

    /// Called when the connection has failed, or could not be opened. Schedules the next attempt,
    /// unless the peer has been removed.
    pub fn on_disconnect(&mut self, now_ms: u64, error: Error) {
        self.handle_failure(now_ms, error.into());
    }

    fn handle_failure(&mut self, now_ms: u64, error: LinkError) {
        if script_group::drop_if_stopped(&self.handler, &self.peer, error.reason().cause()) {
            self.reporter.forget_hang_up();
        }
        self.reporter.warn_of_unexplained_hang_up();

        // PARTITION and PEER FORGET close the socket on purpose. The error is then not reported.
        let retry = match self.target() {
            Target::Removed => {
                self.end();
                return;
            }
            Target::Partitioned => {
                self.peer.set_partitioned();
                Retry::WakeShortensDelay
            }
            Target::Addresses(_) => {
                let retry = self.plan_retry(now_ms, &error);
                self.reporter.report_failure(error);
                retry
            }
        };

        self.clear_connection();
        self.start_backoff(now_ms, retry);
    }

    /// Ends the link for good, because the peer has been removed or this node is stopping.
    pub(in crate::peers) fn end(&mut self) {
        self.reporter.warn_of_unexplained_hang_up();
        self.stage = Stage::Ended;
        self.clear_connection();
    }
}

/// Connecting and retrying.
impl<P: LinkProtocol> Dialer<P> {
    fn target(&self) -> Target {
        self.handler.dial_target(self.peer.link_id)
    }

    /// Picks the address to dial. Fails if the peer is partitioned or removed.
    fn begin_attempt(&mut self, now_ms: u64) -> Result<Step> {
        let Target::Addresses(addresses) = self.target() else { return Err(link_closed_error()) };

        // Choose and publish the address under one lock, so that no redirect falls in between.
        let mut info = self.peer.info();
        if let Some(announced) = info.announced_addresses.take()
            && !announced.contains(&addresses[self.address_index % addresses.len()])
        {
            // The first address is the one that the peer has advertised.
            self.address_index = 0;
        }
        let address = addresses[self.address_index % addresses.len()].clone();
        info.address.clone_from(&address);
        info.is_attempt_in_flight = true;
        drop(info);

        self.stage = Stage::Active { dialed_at_ms: now_ms };
        self.last_heartbeat_ms = None;
        Ok(Step::Connect(address))
    }

    /// Decides where and how soon to dial again. Call this before the failure is reported, while
    /// the handle still shows how far the connection had got.
    fn plan_retry(&mut self, now_ms: u64, error: &LinkError) -> Retry {
        let cause = error.reason().cause();
        let is_refusal = matches!(error, LinkError::Refused(_));
        let had_handshake = self.peer.connected_id().is_some();
        let was_live = self.peer.state() == PeerState::Live;
        let has_lasted = match self.stage {
            Stage::Active { dialed_at_ms } => now_ms > dialed_at_ms + BACKOFF_RESET_MS,
            Stage::Backoff { .. } | Stage::Ended => false,
        };

        // Choose the address. One that has just worked gets another try.
        if !was_live {
            self.address_index += 1;
        }

        // Choose the delay, which starts over after a connection that was of use. Duration alone is
        // not enough. A tunnel accepts connections for a peer that is down, and a peer may take a
        // long time to receive a batch that it then refuses.
        let was_useful = had_handshake && (was_live || !is_refusal);
        if cause == Cause::WrongPassword {
            self.backoff_ms = WRONG_PASSWORD_BACKOFF_MS;
        } else if was_useful && has_lasted {
            self.backoff_ms = BACKOFF_MIN_MS;
        }

        // Choose how much of the delay to wait. A peer that hangs up right after the handshake has
        // in effect refused, too.
        let has_hung_up = had_handshake && !has_lasted;
        let usual = if is_refusal || has_hung_up {
            Retry::AfterFullDelay
        } else {
            Retry::WakeShortensDelay
        };
        script_group::choose_retry(self.handler.table(), &self.peer, cause, was_live)
            .unwrap_or(usual)
    }

    /// Discards everything that belongs to the connection, and tells the protocol.
    fn clear_connection(&mut self) {
        let connected_id = self.peer.connected_id();
        self.peer.set_disconnected();
        if connected_id.is_some() {
            self.handler.table().clock.clear_sample(&self.peer.info().advertised);
        }

        self.protocol.on_disconnect(connected_id);

        if connected_id.is_none() {
            self.peer.count_failure();
        }
        self.peer.first_attempt.open();
    }

    /// Starts the delay before the next attempt, and doubles the one after that.
    fn start_backoff(&mut self, now_ms: u64, retry: Retry) {
        let delay_ms = self.backoff_ms - self.jitter.below(self.backoff_ms / 2);
        let shortest_ms = match retry {
            Retry::AtOnce | Retry::WakeEndsDelay => 0,
            Retry::WakeShortensDelay => delay_ms.min(BACKOFF_MIN_MS),
            Retry::AfterFullDelay => delay_ms,
        };
        let until_ms = if retry == Retry::AtOnce { now_ms } else { now_ms + delay_ms };
        self.stage = Stage::Backoff { until_ms, earliest_ms: now_ms + shortest_ms };

        let backoff_max_ms = if self.is_probe() { PROBE_BACKOFF_MAX_MS } else { BACKOFF_MAX_MS };
        self.backoff_ms = (self.backoff_ms * 2).min(backoff_max_ms);
    }

    fn is_probe(&self) -> bool {
        let members = lock(&self.handler.table().members);
        members.by_link.get(&self.peer.link_id).is_some_and(ListEntry::is_probe)
    }
}

/// Using an open connection.
impl<P: LinkProtocol> Dialer<P> {
    /// Returns the next step: the handshake, a heartbeat, or whatever the protocol wants.
    fn next_on_connection(&mut self, now_ms: u64) -> Result<Step> {
        let has_handshake = self.peer.connected_id().is_some();
        if has_handshake && self.is_heartbeat_due(now_ms) {
            return Ok(self.send_heartbeat(now_ms));
        }

        let step = if has_handshake {
            self.protocol.choose_step(now_ms)
        } else {
            Ok(ProtocolStep::Handshake)
        };
        self.publish_sync_state();

        match step? {
            ProtocolStep::Handshake => self.send_hello(now_ms),
            ProtocolStep::Send(requests) => Ok(Step::Send(requests)),
            ProtocolStep::Wait { until_ms } => {
                Ok(Step::Wait { until_ms: until_ms.min(now_ms + HEARTBEAT_INTERVAL_MS) })
            }
        }
    }

    fn send_hello(&mut self, now_ms: u64) -> Result<Step> {
        let mut hello = hello_for_dial(&*self.handler, self.peer.link_id, &self.peer.address())?;
        hello.ends_sync = self.protocol.ends_sync();
        self.protocol.before_hello(now_ms, &hello);
        Ok(Step::Send(vec![PeerRequest::Hello(hello)]))
    }

    fn handle_hello_reply(&mut self, now_ms: u64, reply: &PeerReply) -> Result<(), LinkError> {
        let PeerReply::Hello(hello) = reply else { return Err(reply.clone().into_error().into()) };
        handshake::handle_hello_reply(&self.handler, &self.peer, hello)?;

        self.reporter.on_handshake(hello);
        self.peer.set_connected(hello);
        self.protocol.on_handshake(now_ms, hello);
        Ok(())
    }

    fn is_heartbeat_due(&self, now_ms: u64) -> bool {
        let Some(last_heartbeat_ms) = self.last_heartbeat_ms else { return true };

        // After a jump of this machine's clock, the cluster time needs new samples at once.
        let has_clock_jumped = self.clock_jumps != self.handler.table().clock.jumps();
        now_ms >= last_heartbeat_ms + HEARTBEAT_INTERVAL_MS
            || has_clock_jumped
            || self.peer.needs_liveness_check()
    }

    fn send_heartbeat(&mut self, now_ms: u64) -> Step {
        self.last_heartbeat_ms = Some(now_ms);
        self.clock_jumps = self.handler.table().clock.jumps();
        Step::Send(vec![PeerRequest::Ping])
    }

    fn handle_pong(&self, now_ms: u64, release: &str, peer_time_ms: u64) {
        self.peer.handle_pong(release);
        self.record_clock_sample(now_ms, peer_time_ms);
        self.peer.first_attempt.open();
    }

    /// Estimates what the peer's clock shows now, from the time that it has reported.
    fn record_clock_sample(&self, now_ms: u64, peer_time_ms: u64) {
        // The peer read its clock at some point during the round trip, so that clock has advanced
        // by anything up to the round-trip time. Choose the value closest to this machine's clock.
        // A correct clock then never looks wrong, however slow the network is.
        let round_trip_ms = now_ms - self.last_heartbeat_ms.unwrap_or(now_ms);
        let latest_ms = peer_time_ms.saturating_add(round_trip_ms);

        let clock = &self.handler.table().clock;
        let estimate_ms = clock.local_ms().clamp(peer_time_ms, latest_ms);
        clock.record_sample(&self.peer.info().advertised, estimate_ms, self.clock_jumps);
    }

    /// Copies the protocol's sync state to the state that `PEERS` shows.
    fn publish_sync_state(&self) {
        let state = match self.protocol.sync_state() {
            // A peer may accept the handshake and then refuse the next request, again and again.
            // Keeping the old state until then avoids logging the same refusal each time.
            SyncState::Disconnected | SyncState::Connected => return,
            SyncState::CatchingUp => PeerState::Syncing,
            SyncState::Live => PeerState::Live,
            SyncState::FullDisk => PeerState::full_disk(),
        };
        self.peer.set_state(state);
    }
}

#[cfg(test)]
mod tests;
