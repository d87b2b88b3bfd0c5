//! A link: the worker that drains one peer's channel, and sends the changed records to that peer.
//!
//! The channel is drained by `drain_channel`, in `batch_builder`. These are the calls on the way
//! from the channel ([`super::changes`]) to the socket, and back with the acknowledgement.
//! Indentation shows who calls whom. The thread and the dialer are the same in Raft mode, which is
//! why they are in [`crate::peers`].
//!
//! ```text
//! function                 file in src/full/                 what it does
//! run                      peers/link/worker.rs              the loop of the thread link-N
//!  wait                    peers/link/worker.rs              idles while there is nothing to send
//!   sleep                  peers/link/worker.rs              blocks until the channel has a key
//!  next                    peers/link/dialer.rs              connects first, if necessary
//!   next_on_connection     peers/link/dialer.rs              adds handshakes and heartbeats
//!    choose_step           replication/link/protocol.rs      adds polls about tombstones
//!     choose_step          replication/link/mod.rs           picks changes or anti-entropy
//!      next_changes        replication/link/mod.rs           notices if the channel overflowed
//!       next_batch         replication/link/batch_builder.rs picks small or large records
//!        drain_channel     replication/link/batch_builder.rs takes keys until the batch is full
//!         take             replication/changes.rs            receives one key from the channel
//!         add_or_defer     replication/link/batch_builder.rs copies its record from the store
//!  send_requests           peers/link/worker.rs              sends the batch as PEER MERGE
//!   exchange               peers/link/wire.rs                writes to the socket, reads the reply
//!   handle_replies         peers/link/dialer.rs              disconnects after an error
//!    handle_replies        replication/link/protocol.rs      wakes the clients in WAIT
//!     handle_replies       replication/link/mod.rs           takes the reply apart
//!      on_batch_acked      replication/link/mod.rs           records that the peer has the batch
//! ```
//!
//! # The state machine
//!
//! [`Link`] owns the receiving end of the channel, decides what to send next, and tracks what the
//! peer has. Only the worker calls it, so it needs no lock. Other threads read a [`handle`].
//!
//! Node A reconnects to B after a network outage. A's change queue may have overflowed meanwhile,
//! and the last batch before the outage may or may not have arrived, so the queue alone cannot
//! bring B up to date. The link therefore starts every connection with an *anti-entropy round*,
//! which compares the two stores. Only then is the link *live*: B has everything up to a known
//! [`Checkpoint`], and each acknowledged batch moves that checkpoint forward.
//!
//! ```text
//!                    a round is due
//!      ┌────────────┐ ─────────► ┌────────────┐      ┌──────────────────────────────┐
//! ───► │ Handshake  │            │ StartRound │ ───► │ Streaming: send changes, and │
//!      └────────────┘            └────────────┘      │ the round if one is running  │
//!        ▲       └─────────── no round is due ─────► └──────────────────────────────┘
//!        └────── a round has finished, a round is due, or the connection is lost ──┘
//! ```
//!
//! The link sends a HELLO before each round, which spreads news of members that have joined or
//! left. A second HELLO after the round tells B that B now has everything that A had at the
//! first HELLO ([`super::readiness::bootstrap`]).
//!
//! A link has one *exchange* in flight at a time: it sends some requests together, and waits for
//! all their replies. Changes pile up in the queue meanwhile, so a slow network gets large batches
//! and a fast one gets small ones. A peer with a [full disk](full_disk) gets only deletes.
//!
//! # Invariants
//!
//! The simulation in `tests/simulation` checks the effects of both invariants.
//!
//! - No write is forgotten. Each one is at the peer, in the queue, in the batch builder or in
//!   flight, or else an anti-entropy round that will find it is running or due.
//! - [`Link::acked`] never covers a write that the peer may not have.
//!
//! # What is left out
//!
//! There are no sockets, threads or clocks here. [`crate::peers::link::worker`] drives a link with
//! a real socket, and the simulation drives it with simulated messages.

mod batch_builder;
pub(super) mod full_disk;
pub(super) mod handle;
pub(super) mod protocol;

use self::batch_builder::BatchBuilder;
use self::full_disk::DiskSpace;
use super::changes::{ChangeOffset, ChangeQueue, Checkpoint, Gap};
use crate::base::error::Result;
use crate::base::types::{NodeId, timestamp_to_millis};
use crate::config::Limits;
use crate::peers::anti_entropy::AntiEntropyRound;
use crate::peers::identity::Incarnation;
use crate::peers::link::batch_size::{BatchLimits, BatchSizer};
use crate::peers::link::protocol::{ProtocolStep, SyncState};
use crate::peers::messages::hello::Hello;
use crate::peers::messages::requests::{PeerReply, PeerRequest, unexpected_reply_error};
use crate::store::KeyValueStore;

/// The time between two anti-entropy rounds if nothing asks for one sooner.
const ROUND_INTERVAL_MS: u64 = 60_000;

/// How long a requested round is delayed, so that a burst of requests leads to only one round.
const ROUND_DELAY_MS: u64 = 1_000;

/// The shortest pause between a round and the next requested one.
const ROUND_PAUSE_MIN_MS: u64 = 5_000;

/// That pause is also this many times as long as the last round took, up to [`ROUND_INTERVAL_MS`].
/// Under constant requests, a link to a large store spends about a twentieth of its time on rounds.
const ROUND_PAUSE_FACTOR: u64 = 20;

/// What the link does at its next step. See the diagram in the module documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Send a HELLO.
    Handshake,
    /// Start an anti-entropy round.
    StartRound,
    /// Send changes, taking turns with the current round if there is one.
    Streaming,
}

/// The process that answered the link's last HELLO.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct PeerProcess {
    incarnation: Incarnation,
    /// Whether it has a data directory, so that its data survives a restart.
    is_durable: bool,
}

/// An anti-entropy round, with what the link needs to know about it.
#[derive(Debug, Default)]
pub(super) struct ActiveRound {
    pub(super) anti_entropy: AntiEntropyRound,
    pub(super) started_ms: u64,
    /// How many records the peer has merged since the round started.
    pub(super) records_merged: u64,
    /// The end of the feed when the round started. The round finds every write before this offset,
    /// but may miss later ones.
    start_offset: ChangeOffset,
    /// Whether queued changes have the next turn. A round can take minutes, and new writes should
    /// not wait for it.
    is_changes_turn: bool,
}

/// The replication state for one peer. All times are milliseconds of a monotonic clock.
#[derive(Debug)]
pub struct Link {
    phase: Phase,
    /// [`SyncState::Live`] means that a round has finished on this connection and that no change
    /// has been skipped since. Only then does an acknowledged batch prove that the peer also has
    /// everything before that batch.
    sync_state: SyncState,
    peer: Option<PeerProcess>,
    peer_disk: DiskSpace,

    batches: BatchBuilder,
    batch_sizer: BatchSizer,
    /// The current incarnation of the peer has every write before this checkpoint. `None` until a
    /// round with that incarnation has finished, and the peer has answered its closing HELLO.
    acked: Option<Checkpoint>,
    /// Every change before this offset has had its reply or was skipped. Unlike `acked`, this also
    /// advances while the link is not live, so a graceful stop uses it for a peer with a full disk.
    replied_offset: ChangeOffset,
    /// The end of the last gap in the queue. Some changes before this offset were never sent.
    gap_end: ChangeOffset,

    /// The seed of each [`AntiEntropyRound`]. It differs from node to node.
    order_seed: u64,
    round: Option<ActiveRound>,
    /// A round that left the link live, until [`Self::take_finished_round`] collects it.
    finished_round: Option<ActiveRound>,
    /// Whether a round has sent all records, values included, since the last handshake.
    has_sent_everything: bool,
    /// When the next round is due.
    next_round_ms: u64,
    /// The earliest time to which [`Self::request_round`] may bring the next round forward.
    earliest_round_ms: u64,

    /// The time of the last step or handshake.
    now_ms: u64,
}

impl Link {
    /// Creates a disconnected link that drains `queue`, and passes `order_seed` to its rounds.
    pub(super) fn new(queue: ChangeQueue, order_seed: u64) -> Self {
        Link {
            phase: Phase::Handshake,
            sync_state: SyncState::Disconnected,
            peer: None,
            peer_disk: DiskSpace::Available,
            batches: BatchBuilder::new(queue),
            batch_sizer: BatchSizer::default(),
            acked: None,
            replied_offset: ChangeOffset::default(),
            gap_end: ChangeOffset::default(),
            order_seed,
            round: None,
            finished_round: None,
            has_sent_everything: false,
            next_round_ms: 0,
            earliest_round_ms: 0,
            now_ms: 0,
        }
    }

    /// Decides what to do next. Must not be called while an exchange is in flight.
    pub fn choose_step(
        &mut self,
        now_ms: u64,
        store: &KeyValueStore,
        limits: &Limits,
    ) -> ProtocolStep {
        self.now_ms = now_ms;

        // No exchange is in flight, so the last batch, if there was one, has had its reply.
        self.batch_sizer.on_acknowledged(now_ms, limits.batch_bytes);

        let is_round_due = self.round.is_none() && now_ms >= self.next_round_ms;
        if self.phase == Phase::Streaming && is_round_due {
            self.phase = Phase::Handshake;
        }
        match self.phase {
            Phase::Handshake => return ProtocolStep::Handshake,
            Phase::StartRound => self.start_round(),
            Phase::Streaming => {}
        }

        let batch_limits = self.peer_disk.restrict(self.batch_sizer.limits(limits.batch_bytes));

        let is_changes_turn = match &mut self.round {
            Some(round) => std::mem::take(&mut round.is_changes_turn),
            None => true,
        };
        if is_changes_turn && let Some(batch) = self.next_changes(store, &batch_limits) {
            return self.send(vec![PeerRequest::Merge(batch)]);
        }

        match self.round.take() {
            Some(round) => self.continue_round(round, store, &batch_limits),
            None => ProtocolStep::Wait { until_ms: self.next_round_ms },
        }
    }

    /// Handles the replies to the requests of the last step. After an error, the caller must close
    /// the connection.
    pub fn handle_replies(
        &mut self,
        requests: &[PeerRequest],
        replies: Vec<PeerReply>,
        store: &KeyValueStore,
    ) -> Result<()> {
        for (request, reply) in requests.iter().zip(replies) {
            match reply {
                // The link is not live, so moving on does not count the batch as acknowledged.
                PeerReply::Error(refusal) if self.peer_disk.expects_refusal(request, &refusal) => {}
                error @ PeerReply::Error(_) => return Err(error.into_error()),
                PeerReply::Merged { merged, missing_values } => {
                    self.on_batch_acked(merged, &missing_values);
                }
                // Any other reply must answer one of a round's queries for digests or versions.
                reply => {
                    let Some(round) = &mut self.round else { return Err(unexpected_reply_error()) };
                    if self.sync_state == SyncState::Connected {
                        self.sync_state = SyncState::CatchingUp;
                    }
                    round.anti_entropy.handle_reply(request, &reply, store)?;
                }
            }
        }
        Ok(())
    }

    /// Handles the peer's reply to a HELLO. Returns whether it came from a new incarnation.
    pub(super) fn on_handshake(&mut self, now_ms: u64, hello: &Hello) -> bool {
        self.now_ms = now_ms;

        let peer = PeerProcess { incarnation: hello.incarnation(), is_durable: hello.is_durable };
        let is_new_incarnation = self.peer != Some(peer);
        self.peer = Some(peer);
        self.has_sent_everything = false;

        // A restarted peer may have lost what its previous incarnation acknowledged.
        if is_new_incarnation {
            self.acked = None;
        }
        if is_new_incarnation || self.sync_state == SyncState::Disconnected {
            self.sync_state = SyncState::Connected;
        }

        // `acked` covers a round only after its closing HELLO. A bootstrapping peer needs that
        // HELLO to become ready, and a graceful stop waits only for `acked`.
        self.advance_acked_if_live();

        let needs_round = !self.is_live() || now_ms >= self.next_round_ms;
        self.phase = if needs_round { Phase::StartRound } else { Phase::Streaming };
        is_new_incarnation
    }

    /// Handles a lost connection. The requests in flight may or may not have arrived, so the link
    /// is no longer live, and the next connection starts with a round.
    pub fn on_disconnect(&mut self) {
        self.phase = Phase::Handshake;
        self.sync_state = SyncState::Disconnected;
        self.round = None;
        self.has_sent_everything = false;
        self.batch_sizer.on_disconnect();
    }

    /// Records what a poll has shown about the peer's disk.
    pub(super) fn set_peer_disk(&mut self, peer_disk: DiskSpace) {
        let has_recovered = self.is_peer_disk_full() && peer_disk == DiskSpace::Available;
        self.peer_disk = peer_disk;

        // The peer serves clients again, but lacks the values that the link has left out.
        if has_recovered {
            self.sync_state = SyncState::CatchingUp;
            self.schedule_round(self.now_ms);
        }

        // A round has to make up for the values that the link leaves out from now on.
        if let Some(refusal) = peer_disk.refusal()
            && self.is_live()
        {
            self.sync_state = refusal;
            self.next_round_ms = self.next_round_ms.min(self.now_ms + ROUND_PAUSE_MIN_MS);
        }
    }

    fn send(&mut self, requests: Vec<PeerRequest>) -> ProtocolStep {
        if let [PeerRequest::Merge(batch)] = requests.as_slice() {
            self.batch_sizer.on_sent(self.now_ms, batch.len());
        }
        ProtocolStep::Send(requests)
    }
}

// Streaming changes.
impl Link {
    /// Returns the next batch of changed records, or `None` if there is nothing to send.
    fn next_changes(&mut self, store: &KeyValueStore, limits: &BatchLimits) -> Option<Vec<u8>> {
        match self.batches.next_batch(store, limits) {
            Ok(batch) if !batch.is_empty() => return Some(batch),
            Ok(_) => {}
            Err(gap) => self.on_gap(gap),
        }

        // The builder may have taken changes and found no record to send, because their tombstones
        // have been dropped since. No reply will come for those, so count them as done now.
        self.replied_offset = self.batches.sent().offset;
        self.advance_acked_if_live();
        None
    }

    /// Falls back to anti-entropy, because the queue has overflowed.
    fn on_gap(&mut self, gap: Gap) {
        self.gap_end = gap.end.offset;
        self.batches.skip_to(gap.end);
        self.next_round_ms = self.now_ms;

        if self.is_live() {
            self.sync_state = SyncState::CatchingUp;
        }
    }

    /// Handles the acknowledgement of a batch. `missing_values` are keys for which the batch had
    /// only a new expiry, but the peer does not have the value.
    fn on_batch_acked(&mut self, records_merged: u64, missing_values: &[Vec<u8>]) {
        // This comes first, because it moves `sent` back to the start of the batch.
        for key in missing_values {
            self.batches.resend_with_value(key);
        }

        match &mut self.round {
            Some(round) => round.records_merged += records_merged,
            None => self.replied_offset = self.batches.sent().offset,
        }
        self.advance_acked_if_live();
    }

    /// Counts everything that was sent as acknowledged. No batch may be in flight.
    fn advance_acked_if_live(&mut self) {
        if self.is_live() {
            self.acked = Some(self.batches.mark_acked());
        }
    }
}

// Anti-entropy rounds.
impl Link {
    /// Brings the next round forward, for example because this node has received records that the
    /// peer may be missing. Must not be called during a round, because the pause before the next
    /// one is only known when that round ends.
    pub(super) fn request_round(&mut self, now_ms: u64) {
        let requested_ms = self.earliest_round_ms.max(now_ms + ROUND_DELAY_MS);
        self.next_round_ms = self.next_round_ms.min(requested_ms);
    }

    /// Makes the next round start at `at_ms` at the latest, regardless of the usual pause.
    pub(super) fn schedule_round(&mut self, at_ms: u64) {
        self.next_round_ms = self.next_round_ms.min(at_ms);
    }

    /// Returns the round that the last step has finished, if that round left the link live.
    pub(super) fn take_finished_round(&mut self) -> Option<ActiveRound> {
        self.finished_round.take()
    }

    fn start_round(&mut self) {
        // Read the offset before the round reads any digest. Then every write before the offset is
        // already in the store, or its shard is still locked, so the round cannot miss it.
        let end = self.batches.queue().feed().end();

        // The round will send whatever the peer is missing, so a backlog would only be sent twice.
        // A live link keeps its queue: it counts everything that has left the queue as sent.
        if !self.is_live() {
            self.batches.skip_to(end);
        }

        self.phase = Phase::Streaming;
        self.next_round_ms = u64::MAX;
        self.round = Some(ActiveRound {
            anti_entropy: AntiEntropyRound::new(self.order_seed),
            started_ms: self.now_ms,
            start_offset: end.offset,
            ..ActiveRound::default()
        });
    }

    /// Sends the round's next requests, or finishes the round if it has none.
    fn continue_round(
        &mut self,
        mut round: ActiveRound,
        store: &KeyValueStore,
        limits: &BatchLimits,
    ) -> ProtocolStep {
        let requests = round.anti_entropy.next(store, limits);
        if requests.is_empty() {
            self.finish_round(round);

            // The wait is already over, so the caller asks for the next step at once.
            return ProtocolStep::Wait { until_ms: self.now_ms };
        }

        round.is_changes_turn = true;
        self.round = Some(round);
        self.send(requests)
    }

    /// Schedules the next round, and makes the link live if this round has left nothing out.
    fn finish_round(&mut self, round: ActiveRound) {
        self.replied_offset = self.batches.sent().offset;

        // If the queue overflowed during the round, changes after the round's start were evicted.
        let has_missed_changes = self.gap_end > round.start_offset;

        let duration_ms = self.now_ms - round.started_ms;
        let pause_ms =
            (ROUND_PAUSE_FACTOR * duration_ms).clamp(ROUND_PAUSE_MIN_MS, ROUND_INTERVAL_MS);
        self.earliest_round_ms = self.now_ms + pause_ms;

        let refusal = self.peer_disk.refusal();
        let delay_ms = if has_missed_changes {
            0
        } else if self.is_live() {
            ROUND_INTERVAL_MS
        } else if refusal.is_some() {
            pause_ms
        } else {
            // The link is about to become live. Repeat the round soon, for the sake of its HELLO:
            // nodes that joined at nearly the same time may not have been listed in the first one.
            ROUND_DELAY_MS
        };
        self.next_round_ms = self.next_round_ms.min(self.now_ms + delay_ms);

        if let Some(refusal) = refusal {
            self.sync_state = refusal;
            return;
        }

        // Missed changes are newer than the round, so it has still sent a whole copy.
        self.has_sent_everything = true;
        if has_missed_changes {
            return;
        }

        self.sync_state = SyncState::Live;
        self.finished_round = Some(round);

        // The next HELLO tells the peer that the round is over.
        self.phase = Phase::Handshake;
    }
}

// Queries.
impl Link {
    pub(super) fn sync_state(&self) -> SyncState {
        self.sync_state
    }

    pub(super) fn is_live(&self) -> bool {
        self.sync_state == SyncState::Live
    }

    /// Returns whether the peer has refused the last poll.
    pub(super) fn is_peer_disk_full(&self) -> bool {
        self.peer_disk == DiskSpace::Full
    }

    /// Returns whether no round is running, and none has been announced with a HELLO.
    pub(super) fn is_between_rounds(&self) -> bool {
        self.round.is_none() && self.phase != Phase::StartRound
    }

    fn batches(&self) -> &BatchBuilder {
        &self.batches
    }

    pub(super) fn replied_offset(&self) -> ChangeOffset {
        self.replied_offset
    }

    /// Returns the checkpoint up to which the peer is known to have this node's writes.
    pub(super) fn acked(&self) -> Option<Checkpoint> {
        // An in-memory peer that cannot be reached may have exited and lost everything.
        let is_durable = self.peer.is_some_and(|peer| peer.is_durable);
        if self.sync_state == SyncState::Disconnected && !is_durable {
            return None;
        }
        self.acked
    }

    /// Returns when the oldest write was made that the peer may not have, in milliseconds since
    /// 1970.
    pub(super) fn oldest_unacked_ms(&mut self) -> Option<u64> {
        self.batches.oldest_unacked().map(timestamp_to_millis)
    }

    /// Returns the id of the node that answered the last HELLO.
    pub(super) fn peer_id(&self) -> Option<NodeId> {
        self.peer.map(|peer| peer.incarnation.node_id)
    }

    /// Returns the incarnation of the peer if the link is live.
    pub(super) fn live_incarnation(&self) -> Option<Incarnation> {
        if !self.is_live() {
            return None;
        }
        self.peer.map(|peer| peer.incarnation)
    }

    /// Returns whether the caller may send `PEER STABLE` now: while the link is live, or just
    /// before a round, so that the round does not send tombstones that the peer has dropped.
    ///
    /// A full disk is also polled between rounds, to notice when it recovers. If it were polled
    /// during a round, a round that has left out values could end by making the link live.
    pub(super) fn can_poll_stability(&self) -> bool {
        let awaits_recovery = self.is_peer_disk_full() && self.round.is_none();
        self.is_live() || self.phase == Phase::StartRound || awaits_recovery
    }
}

#[cfg(test)]
mod tests;
