//! Change queues: the crossbeam channels that carry this node's writes to the links' workers.
//!
//! A client runs `PUT name Dylan` on node A, whose peers are B and C. The client's thread must not
//! wait for either peer, so it only sends the key into two channels and replies. The worker thread
//! of each link drains its own channel and writes to its own socket, so a slow C never delays B.
//! This is *asynchronous replication*, built as a producer-consumer queue.
//!
//! ```text
//!                              ┌─► channel ─► ChangeQueue ─► worker of link 1 ─► socket ─► B
//! client threads ─► ChangeFeed ┤
//!                              └─► channel ─► ChangeQueue ─► worker of link 2 ─► socket ─► C
//! ```
//!
//! # Order
//!
//! The feed numbers the writes ([`ChangeOffset`]). One mutex covers taking the timestamp, taking
//! the number and sending, so every channel carries the writes in timestamp order. A link can
//! therefore describe everything that its peer has acknowledged with one [`Checkpoint`]. `WAIT`, a
//! graceful stop and tombstone collection all rely on that.
//!
//! # Bounded memory
//!
//! Suppose that C is connected, but receives more slowly than A's clients write. Its channel must
//! not grow forever, and writers must not block either. So a writer that finds a channel full
//! evicts the *oldest* change. The newest change is always delivered, so the worker is certain to
//! notice the [`Gap`] in the offsets. It then falls back to anti-entropy, which finds the missing
//! writes by comparing the two stores.
//!
//! The channel of a peer that is down fills up too, but its worker need not notice a gap. On every
//! new connection, the worker skips the whole queue, and starts with anti-entropy.
//!
//! The limit applies to each channel. So every peer that is down costs one full channel of memory,
//! and every link adds one send to the cost of a write.
//!
//! # Invariants
//!
//! - A change with a larger offset has a larger timestamp.
//! - A change is sent while its key's shard is locked, and the record is stored before the shard is
//!   unlocked. So a thread that has seen an offset, and then locks a shard, finds all of that
//!   shard's writes below the offset.
//! - Every change after [`ChangeFeed::subscribe`] is delivered or reported as a gap, unless the
//!   worker itself skips it.
//!
//! # What is left out
//!
//! A change carries no value: the worker reads the current record when it builds a batch. The
//! queues are not saved to disk, because every new connection starts with anti-entropy.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use crossbeam_channel::{Receiver, Select, Sender};

use super::changed_key::ChangedKey;
use crate::base::locks::lock;
use crate::base::types::Timestamp;

/// The most bytes of long keys ([`ChangedKey::Shared`]) in one channel. A key can have 64 KiB, so a
/// limit on the number of changes alone would allow gigabytes.
const LONG_KEY_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Numbers this node's writes, and sends each of them to the queue of every link. Clones are
/// handles to the same feed.
#[derive(Clone, Debug)]
pub struct ChangeFeed {
    /// Comes last in the [lock order](crate::node#lock-order).
    state: Arc<Mutex<FeedState>>,
    /// The most changes in one channel.
    capacity: usize,
}

#[derive(Debug, Default)]
struct FeedState {
    /// The checkpoint after the newest change.
    end: Checkpoint,
    subscribers: Vec<Subscriber>,
}

impl ChangeFeed {
    /// Gets a write's timestamp from `next_timestamp`, sends the change to every link, and returns
    /// the timestamp. `next_timestamp` must return a larger timestamp each time.
    ///
    /// The caller holds the lock of the key's shard, and stores the record before it unlocks.
    pub fn publish(
        &self,
        key: &[u8],
        is_expiry_update: bool,
        next_timestamp: impl FnOnce() -> Timestamp,
    ) -> Timestamp {
        // Every writer needs the mutex, so copy the key before taking it.
        let key = ChangedKey::new(key);

        let mut state = lock(&self.state);
        let timestamp = next_timestamp();
        let change = QueuedChange { offset: state.end.offset, timestamp, key, is_expiry_update };
        state.end = change.checkpoint_after();

        for subscriber in &state.subscribers {
            subscriber.send(change.clone(), self.capacity);
        }
        timestamp
    }

    /// Creates the queue of a new link. The queue receives every change from now on, until it is
    /// dropped.
    pub(super) fn subscribe(&self) -> ChangeQueue {
        // A bounded channel would allocate all its slots now, even for a link that stays idle.
        let (sender, crossbeam_receiver) = crossbeam_channel::unbounded();
        let receiver = CountingReceiver { crossbeam_receiver, counters: Arc::default() };

        // Both steps happen under one lock, so the first change in the channel is at `position`.
        let mut state = lock(&self.state);
        state.subscribers.push(Subscriber { sender, receiver: receiver.clone() });
        let position = state.end;

        ChangeQueue { feed: self.clone(), receiver, lookahead: VecDeque::new(), position }
    }

    /// Creates a feed whose channels hold up to `capacity` changes each.
    pub fn new(capacity: usize) -> Self {
        ChangeFeed { state: Arc::default(), capacity }
    }

    /// Returns the offset after the newest change.
    pub fn end_offset(&self) -> ChangeOffset {
        self.end().offset
    }

    /// Returns the checkpoint after the newest change.
    pub(super) fn end(&self) -> Checkpoint {
        lock(&self.state).end
    }

    /// Returns a timestamp that a peer at `checkpoint` has caught up to. Every write of this node
    /// that comes after the checkpoint has a larger timestamp, and so will every future write.
    ///
    /// The checkpoint's own timestamp always qualifies. But it stands still on a node that receives
    /// no writes, and would then keep the whole cluster from dropping tombstones. So if no change
    /// follows the checkpoint, this calls `next_timestamp` for a fresh timestamp.
    pub(super) fn covered_until(
        &self,
        checkpoint: Checkpoint,
        next_timestamp: impl FnOnce() -> Timestamp,
    ) -> Timestamp {
        // Hold the lock while stamping. Otherwise a write could slip in after the comparison, get a
        // smaller timestamp than ours, and count as replicated although it was never sent.
        let state = lock(&self.state);
        if checkpoint.offset == state.end.offset { next_timestamp() } else { checkpoint.timestamp }
    }

    /// Returns the backlog of the queue with these counters, whose worker has reached `offset`.
    pub(super) fn backlog(&self, counters: &QueueCounters, offset: ChangeOffset) -> Backlog {
        let state = lock(&self.state);
        let evicted_end = ChangeOffset(counters.evicted_end.load(Ordering::Relaxed));

        Backlog {
            queued: state.end.offset.count_since(offset.max(evicted_end)) as usize,
            evicted: evicted_end.count_since(offset),
        }
    }
}

/// A position in the sequence of this node's writes: the number of changes that come before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChangeOffset(pub u64);

impl ChangeOffset {
    /// Returns the number of changes from `start` up to this offset, or 0 if `start` is later.
    fn count_since(self, start: ChangeOffset) -> u64 {
        self.0.saturating_sub(start.0)
    }
}

/// A point between two changes, given both as an offset and as a timestamp.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Checkpoint {
    pub(super) offset: ChangeOffset,
    /// Every change with a timestamp up to this one lies before `offset`.
    pub(super) timestamp: Timestamp,
}

/// The message in a channel: a client has changed this key.
#[derive(Clone, Debug)]
pub(super) struct QueuedChange {
    offset: ChangeOffset,
    pub(super) timestamp: Timestamp,
    pub(super) key: ChangedKey,
    /// Whether only the expiry changed, so that the value need not be sent again.
    pub(super) is_expiry_update: bool,
}

impl QueuedChange {
    /// Returns the checkpoint just before this change.
    pub(super) fn checkpoint_before(&self) -> Checkpoint {
        Checkpoint { offset: self.offset, timestamp: self.timestamp.saturating_sub(1) }
    }

    fn checkpoint_after(&self) -> Checkpoint {
        Checkpoint { offset: ChangeOffset(self.offset.0 + 1), timestamp: self.timestamp }
    }
}

/// Reports that changes were evicted from a queue before its worker could take them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Gap {
    /// Where the changes continue.
    pub(super) end: Checkpoint,
}

/// How far a link is behind the writers, for `PEERS` and `INFO`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Backlog {
    /// Changes that are waiting for the worker.
    pub(super) queued: usize,
    /// Changes that were evicted, and that the worker has not yet skipped.
    pub(super) evicted: u64,
}

/// The counters of one queue, which writers, the worker and status reports share.
#[derive(Debug, Default)]
pub(super) struct QueueCounters {
    /// The bytes of the long keys in the channel. Short keys are part of the message itself.
    long_key_bytes: AtomicUsize,
    /// The offset after the last evicted change.
    evicted_end: AtomicU64,
}

/// The receiving end of a channel. It keeps the byte count right, whichever thread receives.
#[derive(Clone, Debug)]
struct CountingReceiver {
    crossbeam_receiver: Receiver<QueuedChange>,
    counters: Arc<QueueCounters>,
}

impl CountingReceiver {
    #[inline]
    fn try_recv(&self) -> Option<QueuedChange> {
        let change = self.crossbeam_receiver.try_recv().ok()?;
        if let ChangedKey::Shared(key) = &change.key {
            self.counters.long_key_bytes.fetch_sub(key.len(), Ordering::Relaxed);
        }
        Some(change)
    }
}

/// The writers' end of one link's channel.
#[derive(Debug)]
struct Subscriber {
    sender: Sender<QueuedChange>,
    /// A second receiver, with which writers evict. Unlike a channel of `std`, a crossbeam channel
    /// may have several.
    receiver: CountingReceiver,
}

impl Subscriber {
    /// Sends a change without ever blocking, and evicts the oldest changes if there is no room.
    #[inline]
    fn send(&self, change: QueuedChange, capacity: usize) {
        if self.sender.len() >= capacity {
            self.evict_oldest();
        }

        if let ChangedKey::Shared(key) = &change.key {
            let bytes = &self.receiver.counters.long_key_bytes;
            bytes.fetch_add(key.len(), Ordering::Relaxed);
            while bytes.load(Ordering::Relaxed) > LONG_KEY_BYTES_MAX && !self.sender.is_empty() {
                self.evict_oldest();
            }
        }

        // This cannot fail, because `self.receiver` keeps the channel open.
        let _ = self.sender.send(change);
    }

    fn evict_oldest(&self) {
        // The worker may have emptied the channel in the meantime.
        if let Some(evicted) = self.receiver.try_recv() {
            let end = evicted.checkpoint_after().offset;
            self.receiver.counters.evicted_end.store(end.0, Ordering::Relaxed);
        }
    }
}

/// The worker's end of one link's channel, together with the worker's position in the feed.
#[derive(Debug)]
pub(crate) struct ChangeQueue {
    feed: ChangeFeed,
    receiver: CountingReceiver,
    /// Changes that were received but not yet taken. A channel cannot be peeked into, so looking
    /// ahead means moving changes here.
    lookahead: VecDeque<QueuedChange>,
    /// Every change before this checkpoint has been taken or skipped.
    position: Checkpoint,
}

impl ChangeQueue {
    /// Returns the checkpoint before which every change has been taken or skipped.
    pub(super) fn position(&self) -> Checkpoint {
        self.position
    }

    /// Returns the feed that fills this queue.
    pub(super) fn feed(&self) -> &ChangeFeed {
        &self.feed
    }

    /// Returns the counters that [`ChangeFeed::backlog`] needs.
    pub(super) fn counters(&self) -> Arc<QueueCounters> {
        Arc::clone(&self.receiver.counters)
    }

    /// Returns the number of changes that can be taken now.
    pub(super) fn len(&self) -> usize {
        self.lookahead.len() + self.receiver.crossbeam_receiver.len()
    }

    /// Returns up to `count` of the next changes, without taking them.
    pub(super) fn peek(&mut self, count: usize) -> impl Iterator<Item = &QueuedChange> {
        while self.lookahead.len() < count {
            let Some(change) = self.receiver.try_recv() else { break };
            self.lookahead.push_back(change);
        }
        self.lookahead.iter().take(count)
    }

    /// Takes the next change, if there is one. After a gap, this keeps failing until the caller has
    /// called [`Self::skip_to`], so no change can be lost unnoticed.
    #[inline]
    pub(super) fn take(&mut self) -> Result<Option<QueuedChange>, Gap> {
        let Some(change) = self.lookahead.pop_front().or_else(|| self.receiver.try_recv()) else {
            return Ok(None);
        };

        if change.offset != self.position.offset {
            let gap = Gap { end: change.checkpoint_before() };
            self.lookahead.push_front(change);
            return Err(gap);
        }

        self.position = change.checkpoint_after();
        Ok(Some(change))
    }

    /// Discards every change before `checkpoint`, which must not be before [`Self::position`].
    pub(super) fn skip_to(&mut self, checkpoint: Checkpoint) {
        loop {
            let next_offset = self.peek(1).next().map(|change| change.offset);
            if next_offset.is_none_or(|offset| offset >= checkpoint.offset) {
                break;
            }
            self.lookahead.pop_front();
        }
        self.position = checkpoint;
    }

    /// Adds the channel to `select`, so that the next change wakes the worker. Returns false if the
    /// worker must not sleep, because it has already received a change that it has not taken.
    pub(super) fn prepare_to_sleep<'a>(&'a self, select: &mut Select<'a>) -> bool {
        select.recv(&self.receiver.crossbeam_receiver);
        self.lookahead.is_empty()
    }
}

impl Drop for ChangeQueue {
    /// Unsubscribes, so that writers stop filling the channel of a link that has ended.
    fn drop(&mut self) {
        let own_receiver = &self.receiver.crossbeam_receiver;
        let mut state = lock(&self.feed.state);
        state.subscribers.retain(|subscriber| {
            !subscriber.receiver.crossbeam_receiver.same_channel(own_receiver)
        });
    }
}

#[cfg(test)]
mod tests;
