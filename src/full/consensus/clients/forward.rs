//! The `Forwarder` gets a request to the leader, whichever node that is, and guarantees that no
//! write is executed twice. It runs on the threads of clients, for their writes and reads, `WAIT`
//! and `PEER FORGET`. It fills the [`ForwardQueue`], which has its own lock, and from which the
//! link to the leader takes the requests.
//!
//! ## Any node accepts any request
//!
//! A load balancer sends a client to follower B. Only leader A can append the client's `SET`, and
//! only A knows whether B's store is recent enough for its `GET`. The client should not have to
//! care.
//!
//! So B *forwards* the write to A, which evaluates and appends it like one of its own. Before the
//! read, B asks A for a *read index*, which is A's commit index at that moment. Once B has applied
//! the log up to that index, it reads its own store. The value never passes through the leader.
//! The Raft paper has neither technique. They are from the dissertation (§6.2 and §6.4).
//!
//! ```text
//! client ─► follower: one batch of SET, SET, DEL, GET
//!             │ PEER FORWARD: SET, SET, DEL, in one message with other clients' requests
//!             ▼
//!           leader: evaluate, append ──► replies at once: entries 7 to 7, DEL found 1 key
//!             │ AppendEntries (entry 7) … AppendEntries (7 committed),
//!             ▼ without waiting for the next heartbeat
//!           follower: 7 is committed. The GET has waited for that, as it must see those writes.
//!             │ PEER FORWARD: a request for a read index
//!             ▼
//!           leader: start a read round ──► replies at once: read round 12, read index 7
//!             │ AppendEntries (round 12) … AppendEntries (round 12 confirmed)
//!             ▼
//!           follower: round 12 is confirmed and 7 is applied ─► OK, OK, 1, the value
//! ```
//!
//! ## The path of a write
//!
//! On a follower, a connection collects its writes in a [`Proposal`]. It sends the proposal when it
//! needs a result (such as the count of a `DEL`), when a read follows, when the proposal is full,
//! or when the batch ends. The client's thread puts the proposal in a queue and waits. The link to
//! the leader sends the queued requests together, as a [`ForwardBatch`].
//!
//! The leader appends all proposals in the message, or only the first few, in which case the other
//! clients retry. Its reply gives the index and term of the new entries. A write has taken effect
//! once its entry is committed, and never will if another entry is committed at that index.
//!
//! The leader's own clients normally skip all this. `ClientBatch::write_as_leader` offers their
//! writes straight to `Forwarder::try_propose`. If the leader has no room for a write, the write
//! waits in the `WaitingLine`.
//!
//! [`Proposal`]: crate::consensus::state_machine::request::Proposal
//! [`ForwardBatch`]: super::forward_queue::ForwardBatch
//!
//! ## The rules of forwarding
//!
//! - **The no-resend rule.** *A write that the leader may have received is never sent again.* If it
//!   were executed twice, the second time could overwrite another client's write. So if the
//!   connection breaks before the reply, the outcome is unknown. A request for a read index is safe
//!   to repeat.
//! - **The cancellation rule.** *A write is known not to be appended only if the leader says so, or
//!   if it was removed from the queue before a link took it.* The queue's lock decides that race.
//! - **The one-request rule.** *A connection queues a request only when its last one has been
//!   answered, or has timed out.* This keeps its writes in order, even if the leader changes. A
//!   write that has timed out may still be in flight. But a link sends one message at a time, and
//!   its next connection fences the last, so no later write to that leader overtakes it. And once
//!   another leader has committed a write, the old one can commit nothing unless it is elected
//!   again.
//! - **The one-hop rule.** *A node that is not the leader refuses a forwarded write, and never
//!   passes it on.* A leader that returns from a pause could otherwise revive a write whose client
//!   has since read through the next leader, found nothing, and repeated it.
//! - **The confirmed-index rule.** *A read index is valid once its read round is confirmed in the
//!   term of the leader that gave it* (the ReadIndex rule of [`crate::consensus`]). A later change
//!   of leader does not invalidate it.
//!
//! ## What is left out
//!
//! Followers do not pass on entries for the leader. They do not redirect clients with `MOVED`,
//! which is the approach of the paper (§8). Nor do they proxy each client over a connection of its
//! own: without batching, a write would cost the leader several times as much CPU time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use log::debug;

use super::forward_queue::{ForwardQueue, LeaderOutcome, LeaderRequest};
use super::waiting_line::WaitingLine;
use crate::base::clock::cluster_time_ms;
use crate::base::types::Index;
use crate::config::TIMEOUT_MAX;
use crate::consensus::applier::{Applier, TransferEpoch};
use crate::consensus::driver::Driver;
use crate::consensus::links::Links;
use crate::consensus::state_machine::StoreReplica;
use crate::consensus::state_machine::request::Proposal;
use crate::consensus::waiters::WaitCondition;
use crate::raft::WaitOutcome;

/// How often a client that is waiting for a read index checks whether the leader has changed.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(300);

/// How long after its deadline a write that is in flight waits for the leader's reply. Under
/// overload, a write reaches the front of the queue when its time is nearly up, so most replies are
/// a little late. A longer grace would suit slower links, but delay the error if the leader hangs.
pub(crate) const REPLY_GRACE: Duration = Duration::from_millis(300);

/// The delay before a request is retried. The leader may have stepped down, have too many unapplied
/// entries, or be waiting for another membership change.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(20);

/// `WAIT` polls the leader with exponential backoff, between these two delays.
const WAIT_BACKOFF_MIN: Duration = Duration::from_millis(1);
const WAIT_BACKOFF_MAX: Duration = Duration::from_millis(100);

/// The way from this node to the leader.
pub(crate) struct Forwarder {
    driver: Arc<Driver>,
    links: Arc<Links>,
    applier: Arc<Applier>,
    queue: Arc<ForwardQueue>,
    waiting_line: WaitingLine,
    request_timeout: Duration,
    /// Proposals that this node set out to forward, because it was not a ready leader. Each holds
    /// one or more writes.
    forwarded_writes: AtomicU64,
    /// Batches of reads that needed a read index from the leader.
    forwarded_reads: AtomicU64,
}

impl Forwarder {
    pub(crate) fn new(
        driver: Arc<Driver>,
        links: Arc<Links>,
        applier: Arc<Applier>,
        queue: Arc<ForwardQueue>,
        request_timeout: Duration,
    ) -> Self {
        Forwarder {
            driver,
            links,
            applier,
            queue,
            waiting_line: WaitingLine::default(),
            request_timeout,
            forwarded_writes: AtomicU64::new(0),
            forwarded_reads: AtomicU64::new(0),
        }
    }

    /// Returns the queue, so that a link can take the requests for the leader.
    pub(crate) fn queue(&self) -> &Arc<ForwardQueue> {
        &self.queue
    }

    #[inline]
    pub(crate) fn waiting_line(&self) -> &WaitingLine {
        &self.waiting_line
    }

    pub(crate) fn forwarded_writes(&self) -> u64 {
        self.forwarded_writes.load(Ordering::Relaxed)
    }

    pub(crate) fn forwarded_reads(&self) -> u64 {
        self.forwarded_reads.load(Ordering::Relaxed)
    }
}

/// Reaching the leader.
impl Forwarder {
    /// Returns the deadline of a request that starts now.
    #[inline]
    pub(crate) fn request_deadline(&self) -> Instant {
        Instant::now() + self.request_timeout
    }

    /// Waits until this node is a ready leader or can forward to one. Returns the deadline of that
    /// wait, so that the next step can use the remaining time, or `None` if the request has to be
    /// refused.
    pub(crate) fn wait_for_leader(&self) -> Option<Instant> {
        let mut deadline = self.request_deadline();
        if self.driver.is_ready_leader() {
            return Some(deadline);
        }

        let leaderless_since_ms = self.driver.leaderless_since_ms();
        let now_ms = self.driver.now_ms();

        // A new cluster may delay its first election, and `leaderless_since_ms` is then in the
        // future. Extend the request's deadline by that delay.
        deadline += Duration::from_millis(leaderless_since_ms.saturating_sub(now_ms));

        // If the leader was lost more than a timeout ago, check once and do not wait. Clients retry
        // many times, and would otherwise spend a full timeout on each attempt.
        let timeout_ms = self.request_timeout.as_millis() as u64;
        let is_long_outage = now_ms > leaderless_since_ms + timeout_ms;
        let should_fail_fast =
            is_long_outage || self.driver.has_stopped_serving() || self.driver.is_removed();
        let give_up_at = if should_fail_fast { Instant::now() } else { deadline };

        let outcome = self.driver.wait_until(WaitCondition::HasLeader, give_up_at);
        if outcome != WaitOutcome::Succeeded || self.driver.has_stopped_serving() {
            return None;
        }
        Some(deadline)
    }

    /// Sends writes to the leader, and waits until it has appended them. Does not retry once
    /// `should_withdraw` returns true. Proposals that have to wait are ordered by `waiting_since`.
    pub(crate) fn send_proposal(
        &self,
        proposal: Proposal,
        waiting_since: Instant,
        deadline: Instant,
        should_withdraw: impl Fn() -> bool,
    ) -> LeaderOutcome {
        if !self.driver.is_ready_leader() {
            self.forwarded_writes.fetch_add(1, Ordering::Relaxed);
        }
        self.send_with_retries(
            &LeaderRequest::Propose(Arc::new(proposal)),
            waiting_since,
            deadline,
            should_withdraw,
        )
    }

    /// Sends a request to the leader, which may be this node. Retries until `deadline`, for as long
    /// as that is safe (the no-resend rule).
    pub(crate) fn send_to_leader(
        &self,
        request: &LeaderRequest,
        deadline: Instant,
    ) -> LeaderOutcome {
        // A removal needs no room at the leader, so it counts as older than every write.
        let is_removal = matches!(request, LeaderRequest::RemoveMember(_));
        let waiting_since = if is_removal { self.driver.started_at() } else { Instant::now() };

        let should_withdraw = || false;
        self.send_with_retries(request, waiting_since, deadline, should_withdraw)
    }

    fn send_with_retries(
        &self,
        request: &LeaderRequest,
        waiting_since: Instant,
        deadline: Instant,
        should_withdraw: impl Fn() -> bool,
    ) -> LeaderOutcome {
        loop {
            let is_leader = self.driver.is_ready_leader();
            let outcome = if is_leader {
                self.handle_as_leader(request, waiting_since, deadline)
            } else {
                self.forward_to_leader(request, waiting_since, deadline)
            };

            let is_safe_to_retry = match outcome {
                LeaderOutcome::NotAccepted => true,
                LeaderOutcome::Unknown => request.is_read_index(),
                _ => false,
            };
            if !is_safe_to_retry || self.driver.must_give_up(deadline) || should_withdraw() {
                return outcome;
            }

            // A forwarded write returns to the queue at once, or newer writes would overtake it.
            // The link to the leader delays the retry instead.
            let is_forwarded_write = !is_leader && request.is_proposal();
            if !is_forwarded_write {
                thread::sleep(RETRY_DELAY);
            }
        }
    }

    /// Queues a request for the link to the leader, and waits for its outcome.
    fn forward_to_leader(
        &self,
        request: &LeaderRequest,
        waiting_since: Instant,
        deadline: Instant,
    ) -> LeaderOutcome {
        let completion = self.queue.insert(request, waiting_since);

        // A node empties the queue when it becomes a ready leader. If that happened just before the
        // insert, no link would take this request, so empty the queue again.
        if self.driver.is_ready_leader() {
            self.queue.reject_all();
        }

        let leader = self.driver.known_leader();
        if let Some(link) = leader.and_then(|id| self.links.link_to(id)) {
            link.wake();
        }

        loop {
            let next_check = deadline.min(Instant::now() + LEADER_CHECK_INTERVAL);
            if let Some(outcome) = completion.wait(next_check) {
                return outcome;
            }

            // A read can be abandoned and sent to a new leader. Sending it to the same leader again
            // would gain nothing.
            let can_try_new_leader =
                request.is_read_index() && self.driver.known_leader() != leader;
            if can_try_new_leader || self.driver.must_give_up(deadline) {
                break;
            }
        }

        match self.queue.cancel(&completion) {
            LeaderOutcome::Unknown if request.is_proposal() => {
                completion.wait(Instant::now() + REPLY_GRACE).unwrap_or(LeaderOutcome::Unknown)
            }
            outcome => outcome,
        }
    }

    /// Handles a request from one of the leader's own clients, as if a follower had forwarded it.
    /// This serves `WAIT`, `PEER FORGET`, and the writes that the leader could not propose at once.
    fn handle_as_leader(
        &self,
        request: &LeaderRequest,
        waiting_since: Instant,
        deadline: Instant,
    ) -> LeaderOutcome {
        let wants_read = request.is_read_index();
        let proposals = match request {
            LeaderRequest::Propose(proposal) => proposal.bytes(),
            LeaderRequest::ReadIndex | LeaderRequest::RemoveMember(_) => &[],
        };

        let own_id = self.driver.id();
        let store = self.applier.store();
        let handle = |store_replica: &mut StoreReplica| match request {
            LeaderRequest::RemoveMember(id) => store_replica.handle_remove(own_id, *id),
            LeaderRequest::Propose(_) | LeaderRequest::ReadIndex => {
                let cluster_ms = cluster_time_ms();
                store_replica.handle_forward(own_id, wants_read, proposals, cluster_ms, store)
            }
        };

        let reply = if request.is_proposal() {
            self.propose_in_turn(waiting_since, deadline, handle)
        } else {
            Some(self.driver.with_store_replica(handle))
        };
        match reply {
            Some(Ok(mut reply)) => reply.take_outcome(request),
            // Only a removal can fail. A proposal that this node encoded always decodes.
            Some(Err(error)) => LeaderOutcome::Refused(error.to_string()),
            None => LeaderOutcome::NotAccepted,
        }
    }

    /// Waits in the [line](super::waiting_line) until this leader can accept a write of its own
    /// client, and then calls `propose` once. Returns `None`, without calling it, if this node
    /// steps down, begins to leave, or reaches `deadline` first.
    pub(super) fn propose_in_turn<T>(
        &self,
        waiting_since: Instant,
        deadline: Instant,
        mut propose: impl FnMut(&mut StoreReplica) -> T,
    ) -> Option<T> {
        let _ticket = self.waiting_line.wait_for_turn(waiting_since, deadline)?;

        while self.driver.is_ready_leader() && !self.driver.must_give_up(deadline) {
            match self.try_propose(&mut propose) {
                Attempt::Accepted(proposed) => return Some(proposed),
                Attempt::NotLeading => return None,
                Attempt::Full => {
                    self.waiting_line.note_full();
                    debug!("the leader is full; writes in line: {}", self.waiting_line.count());
                    thread::sleep(RETRY_DELAY);
                }
            }
        }
        None
    }

    /// Calls `propose` if this node can accept a write of its own client right now.
    pub(super) fn try_propose<T>(
        &self,
        propose: impl FnOnce(&mut StoreReplica) -> T,
    ) -> Attempt<T> {
        self.driver.with_store_replica(|store_replica| {
            if store_replica.can_accept_proposals(self.driver.id()) {
                Attempt::Accepted(propose(store_replica))
            } else if store_replica.is_staying_leader() {
                Attempt::Full
            } else {
                Attempt::NotLeading
            }
        })
    }
}

/// The outcome of [`Forwarder::try_propose`].
pub(super) enum Attempt<T> {
    Accepted(T),
    Full,
    /// This node has stepped down, or is about to.
    NotLeading,
}

/// Requests for a read index.
impl Forwarder {
    /// Performs a ReadIndex: waits until this node has applied every entry that was committed when
    /// the call began. Returns `None` if that is not possible in time.
    ///
    /// After reading, the caller must check that the returned epoch is still the current one.
    pub(crate) fn wait_for_read_index(&self) -> Option<TransferEpoch> {
        self.forwarded_reads.fetch_add(1, Ordering::Relaxed);
        let deadline = self.wait_for_leader()?;

        while !self.driver.must_give_up(deadline) {
            let epoch = self.applier.transfer_epoch();
            let outcome = self.send_to_leader(&LeaderRequest::ReadIndex, deadline);
            let LeaderOutcome::Read { round, index, .. } = outcome else {
                continue;
            };

            // Trust the index only once a majority has confirmed the round. The node that replied
            // may have been deposed without knowing it.
            let confirmed = self.driver.wait_until(WaitCondition::ReadConfirmed(round), deadline);
            if confirmed != WaitOutcome::Succeeded {
                continue;
            }

            let applied = self.driver.wait_until(WaitCondition::Applied(index), deadline);
            if applied == WaitOutcome::Succeeded && self.applier.transfer_epoch() == epoch {
                return Some(epoch);
            }
        }
        None
    }

    /// Implements `WAIT`: blocks until `count` members other than the leader have stored the log up
    /// to `target`, or until `timeout` has passed. Returns how many have.
    ///
    /// The first read index becomes the target if there is none. It covers every write that any
    /// node has acknowledged, which this node's own commit index may not, as after a restart.
    ///
    /// This can take longer than `timeout`, because it does not abandon a request to the leader.
    /// A caller may split a long wait into many short calls, each shorter than a round trip.
    pub(crate) fn wait_for_replicas(
        &self,
        target: &mut Option<Index>,
        count: usize,
        timeout: Duration,
    ) -> usize {
        let deadline = Instant::now() + timeout.min(TIMEOUT_MAX);
        let mut backoff = WAIT_BACKOFF_MIN;
        let mut replicas = 0;
        loop {
            let reply_deadline = match self.driver.known_leader() {
                Some(_) => self.request_deadline(),
                None => Instant::now() + LEADER_CHECK_INTERVAL,
            };

            // The leader reports its peers' match indexes with every read index.
            let outcome = self.send_to_leader(&LeaderRequest::ReadIndex, reply_deadline);
            if let LeaderOutcome::Read { index, matched, .. } = outcome {
                let index = *target.get_or_insert(index);
                replicas = matched.iter().filter(|match_index| **match_index >= index).count();
            }
            if replicas >= count || self.driver.must_give_up(deadline) {
                return replicas;
            }

            thread::sleep(backoff);
            backoff = WAIT_BACKOFF_MAX.min(2 * backoff);
        }
    }
}
