//! What a link's worker shares with other threads.
//!
//! A [`LinkHandle`] owns a copy of one link's progress, the [`LinkStatus`], and a flag that asks
//! the link for an anti-entropy round. The worker publishes the status after each step. `WAIT`,
//! `PEERS`, the bootstrap and the tombstone collector read it. The mutex `status` protects the
//! copy, and is never held outside this file.
//!
//! The worker shares its [`Link`] itself with no other thread, so it can block on its socket for
//! minutes without holding a lock.

use std::mem;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use super::Link;
use crate::base::locks::lock;
use crate::peers::identity::Incarnation;
use crate::peers::link::status::PeerHandle;
use crate::replication::changes::{
    Backlog, ChangeFeed, ChangeOffset, ChangeQueue, Checkpoint, QueueCounters,
};

/// How long a peer that this node has reached may take to dial back.
const DIAL_BACK_TIMEOUT_SECS: u64 = 5;

/// What other threads need to know about a link. Times are the node's uptime unless noted.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LinkStatus {
    /// The peer has every write of this node before this checkpoint.
    pub(crate) acked: Option<Checkpoint>,
    /// Every change before this offset has had its reply or was skipped.
    pub(crate) replied_offset: ChangeOffset,
    /// Every change before this offset has left the queue.
    queue_offset: ChangeOffset,
    /// How many keys have left the queue but wait for a later batch.
    deferred_count: usize,
    /// When the oldest write was made that the peer may not have, in milliseconds since 1970.
    pub(crate) oldest_unacked_ms: Option<u64>,
    /// The incarnation of the peer, while the link is live.
    pub(crate) incarnation: Option<Incarnation>,

    /// Set by a graceful stop. The link says goodbye once the peer has the writes before this.
    pub(in crate::replication) goodbye_offset: Option<ChangeOffset>,
    /// The last incarnation of the peer that has answered a goodbye.
    pub(crate) goodbye_answered_by: Option<Incarnation>,

    /// When the last complete anti-entropy round started.
    pub(crate) last_round_start_ms: u64,
    /// When that round finished.
    pub(crate) last_sync_ms: Option<u64>,

    /// When the link lost its connection, or was created. `None` while it is connected.
    pub(crate) disconnected_since_ms: Option<u64>,
    /// Whether the log has said that the peer is silent, since the link lost its connection.
    is_silence_reported: bool,
    /// For how many seconds this node has been connected to the peer, but not the peer to this
    /// node.
    pub(in crate::replication) secs_without_dial_back: u64,
}

impl LinkStatus {
    /// Returns whether this node has reached the peer, but the peer has not dialed back in time.
    pub(crate) fn cannot_dial_back(&self) -> bool {
        self.secs_without_dial_back > DIAL_BACK_TIMEOUT_SECS
    }

    /// Returns for how long the link has been without a connection.
    pub(crate) fn away_ms(&self, uptime_ms: u64) -> u64 {
        self.disconnected_since_ms.map_or(0, |since_ms| uptime_ms.saturating_sub(since_ms))
    }

    /// Returns whether the peer has acknowledged all of this node's writes before `offset`.
    pub(crate) fn has_acked(&self, offset: ChangeOffset) -> bool {
        self.acked.is_some_and(|acked| acked.offset >= offset)
    }

    /// Returns whether a stopping node has handed its writes over to the connected process, which
    /// has not answered a goodbye yet.
    pub(crate) fn is_goodbye_due(&self) -> bool {
        let is_handed_over = self.goodbye_offset.is_some_and(|offset| self.has_acked(offset));
        is_handed_over && self.incarnation.is_some() && self.goodbye_answered_by != self.incarnation
    }
}

/// The part of a link that its worker shares with other threads.
pub(crate) struct LinkHandle {
    /// The state of the connection, which is the same in both replication modes.
    pub(crate) peer: Arc<PeerHandle>,
    status: Mutex<LinkStatus>,
    /// Set by any thread to ask for an anti-entropy round soon, and cleared by the worker.
    round_requested: AtomicBool,
    queue_counters: Arc<QueueCounters>,
}

// For any thread.
impl LinkHandle {
    /// Creates the handle of a link that will drain `queue`, and is not connected yet.
    pub(crate) fn new(peer: PeerHandle, queue: &ChangeQueue, uptime_ms: u64) -> Self {
        let status = LinkStatus {
            queue_offset: queue.position().offset,
            disconnected_since_ms: Some(uptime_ms),
            ..LinkStatus::default()
        };

        LinkHandle {
            peer: Arc::new(peer),
            status: Mutex::new(status),
            round_requested: AtomicBool::new(false),
            queue_counters: queue.counters(),
        }
    }

    /// Returns a copy of the status.
    pub(crate) fn status(&self) -> LinkStatus {
        *lock(&self.status)
    }

    /// Returns whether the peer has all of this node's writes before `offset`.
    pub(crate) fn has_acked(&self, offset: ChangeOffset) -> bool {
        lock(&self.status).has_acked(offset)
    }

    /// Returns how many changes the link still has to send, and how many it has missed.
    pub(crate) fn backlog(&self, feed: &ChangeFeed) -> Backlog {
        let status = lock(&self.status);
        let mut backlog = feed.backlog(&self.queue_counters, status.queue_offset);
        backlog.queued += status.deferred_count;
        backlog
    }

    /// Asks the worker for an anti-entropy round soon.
    pub(crate) fn request_round(&self) {
        self.round_requested.store(true, Ordering::Relaxed);
    }

    /// Asks the worker to say goodbye as soon as the peer has the writes before `offset`.
    pub(crate) fn request_goodbye(&self, offset: ChangeOffset) {
        lock(&self.status).goodbye_offset = Some(offset);
        self.peer.wake();
    }

    /// Notes that the peer's silence is being reported. Returns false if it already has been.
    pub(crate) fn mark_silence_reported(&self) -> bool {
        !mem::replace(&mut lock(&self.status).is_silence_reported, true)
    }

    /// Counts one more second for which the peer has not dialed back, or starts the count over.
    /// `senders` are the incarnations that are connected to this node.
    pub(crate) fn check_dial_back(&self, senders: &[Incarnation]) {
        let mut status = lock(&self.status);
        let awaits_dial_back = match self.peer.connected_id() {
            Some(node_id) => !senders.iter().any(|sender| sender.node_id == node_id),
            None => false,
        };

        if awaits_dial_back {
            status.secs_without_dial_back += 1;
        } else {
            status.secs_without_dial_back = 0;
        }
    }

    /// Pretends that the worker has published something.
    #[cfg(test)]
    pub(crate) fn edit_status(&self, edit: impl FnOnce(&mut LinkStatus)) {
        edit(&mut lock(&self.status));
    }
}

// For the link's worker.
impl LinkHandle {
    /// Copies the progress of `link` into the status. Returns whether [`LinkStatus::acked`] has
    /// changed.
    pub(super) fn publish(&self, link: &mut Link) -> bool {
        let mut status = lock(&self.status);
        let has_acked_changed = status.acked != link.acked();

        status.acked = link.acked();
        status.replied_offset = link.replied_offset();
        status.queue_offset = link.batches().queue().position().offset;
        status.deferred_count = link.batches().deferred_count();
        status.oldest_unacked_ms = link.oldest_unacked_ms();
        status.incarnation = link.live_incarnation();

        has_acked_changed
    }

    /// Records that the link has completed a handshake, lost its connection or failed to connect.
    pub(super) fn record_connection_change(&self, uptime_ms: u64) {
        let mut status = lock(&self.status);
        if self.peer.connected_id().is_some() {
            status.disconnected_since_ms = None;
            status.is_silence_reported = false;
        } else if status.disconnected_since_ms.is_none() {
            status.disconnected_since_ms = Some(uptime_ms);
        }
    }

    /// Records that the link has completed an anti-entropy round.
    pub(super) fn record_round(&self, started_ms: u64, finished_ms: u64) {
        let mut status = lock(&self.status);
        status.last_round_start_ms = started_ms;
        status.last_sync_ms = Some(finished_ms);
    }

    /// Records that the connected process has answered a goodbye.
    pub(super) fn record_goodbye_answered(&self) {
        let mut status = lock(&self.status);
        status.goodbye_answered_by = status.incarnation;
    }

    /// Returns whether a round was requested since the last call.
    pub(crate) fn take_round_request(&self) -> bool {
        self.round_requested.swap(false, Ordering::Relaxed)
    }
}
