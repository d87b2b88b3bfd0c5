//! Drains a peer's channel into batches of records, in [`BatchBuilder::drain_channel`]. The peer's
//! worker thread runs this code, and then writes each batch to its socket, in
//! [`crate::peers::link::worker`].
//!
//! Suppose clients write `a`, `b`, `a` and a 10 MB `video` while the link waits for a reply. The
//! next batch has the current records of `a` and `b`. Sending `a` once is enough, because only its
//! newest version matters to the peer. `video` is *deferred* to a batch of its own. Batches of
//! small and of deferred records take turns, which limits *head-of-line blocking*: a small write
//! waits for at most one large batch.
//!
//! Deferring sends records out of order. So the link may count as sent only the changes before the
//! oldest deferred one: see [`BatchBuilder::sent`].

use std::collections::{HashSet, VecDeque};

use crate::base::hasher::KeyHashBuilder;
use crate::base::types::Timestamp;
use crate::peers::link::batch_size::BatchLimits;
use crate::replication::changed_key::ChangedKey;
use crate::replication::changes::{ChangeQueue, Checkpoint, Gap, QueuedChange};
use crate::store::KeyValueStore;
use crate::store::prefetch::PREFETCH_KEYS_MAX;

/// A record above this size is deferred.
pub(super) const LARGE_RECORD_BYTES: usize = 64 * 1024;

/// With this many deferred keys, the builder stops draining the queue. This bounds both the memory
/// of the list and the cost of searching it.
pub(super) const DEFERRED_KEYS_MAX: usize = 1_024;

/// A key that has left the queue, but whose record has not been sent yet.
#[derive(Debug)]
struct DeferredKey {
    key: ChangedKey,
    /// The link must not count anything after this checkpoint as sent while the key waits.
    blocks_from: Checkpoint,
    /// When the change was made, for reporting lag. For a value that the peer has asked for, this
    /// is the time of the oldest unacknowledged change, if there is one.
    timestamp: Option<Timestamp>,
}

/// Builds the batches of one link.
#[derive(Debug)]
pub(super) struct BatchBuilder {
    queue: ChangeQueue,
    /// The keys of large records, and of values that the peer has asked for. Oldest first.
    deferred: VecDeque<DeferredKey>,
    /// Whether small records have the next turn, even if keys are deferred.
    is_small_turn: bool,
    /// No change of the last batch lies before this checkpoint.
    last_batch_start: Checkpoint,
    /// The timestamp of the oldest change that has left the queue and is not yet acknowledged.
    oldest_unacked: Option<Timestamp>,
}

impl BatchBuilder {
    /// Receives keys from the crossbeam channel inside `self.queue`, and adds their records to
    /// `batch` until it is full. Large records are deferred.
    fn drain_channel(
        &mut self,
        store: &KeyValueStore,
        limits: &BatchLimits,
        batch: &mut Vec<u8>,
    ) -> Result<(), Gap> {
        // Take only the changes that are queued now. Reading a key once covers all of those, but
        // not a change that arrives after the read, which would be mistaken for a duplicate.
        let queued = self.queue.len();
        let mut keys_in_batch = HashSet::with_hasher(KeyHashBuilder::default());

        for taken in 0..queued {
            if batch.len() >= limits.bytes || self.deferred.len() >= DEFERRED_KEYS_MAX {
                break;
            }

            // Load the next few records into the processor's cache together.
            if taken % PREFETCH_KEYS_MAX == 0 {
                store.prefetch(self.queue.peek(PREFETCH_KEYS_MAX).map(|change| &*change.key));
            }

            let Some(change) = self.queue.take()? else { break };
            self.oldest_unacked.get_or_insert(change.timestamp);

            let is_duplicate = !keys_in_batch.insert(change.key.clone());
            if !is_duplicate {
                self.add_or_defer(change, store, limits, batch);
            }
        }
        Ok(())
    }

    pub(super) fn new(queue: ChangeQueue) -> Self {
        BatchBuilder {
            last_batch_start: queue.position(),
            queue,
            deferred: VecDeque::new(),
            is_small_turn: false,
            oldest_unacked: None,
        }
    }

    pub(super) fn queue(&self) -> &ChangeQueue {
        &self.queue
    }

    pub(super) fn deferred_count(&self) -> usize {
        self.deferred.len()
    }

    /// Returns the checkpoint before which every change has been put into a batch or skipped.
    pub(super) fn sent(&self) -> Checkpoint {
        match self.deferred.front() {
            Some(oldest) => oldest.blocks_from,
            None => self.queue.position(),
        }
    }

    /// Records that the peer has everything that was sent, and returns how far that reaches.
    pub(super) fn mark_acked(&mut self) -> Checkpoint {
        self.oldest_unacked = self.deferred.front().and_then(|oldest| oldest.timestamp);
        self.sent()
    }

    /// Returns the timestamp of the oldest change that the peer may not have.
    pub(super) fn oldest_unacked(&mut self) -> Option<Timestamp> {
        if self.oldest_unacked.is_some() {
            return self.oldest_unacked;
        }
        self.queue.peek(1).next().map(|change| change.timestamp)
    }

    /// Discards the deferred keys and all changes before `checkpoint`. The caller must make up for
    /// them with an anti-entropy round.
    pub(super) fn skip_to(&mut self, checkpoint: Checkpoint) {
        // The peer still lacks the skipped changes, so they continue to count as lag.
        self.oldest_unacked = self.oldest_unacked();

        self.queue.skip_to(checkpoint);
        self.deferred.clear();
        self.is_small_turn = false;
        self.last_batch_start = checkpoint;
    }

    /// Schedules the full record of `key` for the next batch. The last batch had only a new expiry
    /// for this key, and the peer has replied that it lacks the value.
    pub(super) fn resend_with_value(&mut self, key: &[u8]) {
        // The reply does not say which change this was, so hold back the whole batch.
        self.deferred.push_front(DeferredKey {
            key: ChangedKey::new(key),
            blocks_from: self.last_batch_start,
            timestamp: self.oldest_unacked,
        });
        self.is_small_turn = false;
    }

    /// Returns the encoded records to send next, or an empty batch if there are none.
    ///
    /// After a gap, changes may have left the queue without being returned, so the caller must call
    /// [`Self::skip_to`].
    pub(super) fn next_batch(
        &mut self,
        store: &KeyValueStore,
        limits: &BatchLimits,
    ) -> Result<Vec<u8>, Gap> {
        self.last_batch_start = self.sent();

        let mut batch = Vec::new();
        if self.is_small_turn || self.deferred.is_empty() {
            self.drain_channel(store, limits, &mut batch)?;
        }
        if !batch.is_empty() {
            self.is_small_turn = false;
            return Ok(batch);
        }

        self.add_deferred_records(store, limits, &mut batch);
        self.is_small_turn = true;
        Ok(batch)
    }

    /// Adds the current record of the changed key to `batch`, or defers the key if it is large.
    fn add_or_defer(
        &mut self,
        change: QueuedChange,
        store: &KeyValueStore,
        limits: &BatchLimits,
        batch: &mut Vec<u8>,
    ) {
        // Assume that the peer has the value, unless it is still waiting here. If the assumption is
        // wrong, the peer says so in its reply.
        let can_omit_value =
            change.is_expiry_update && !limits.only_deletes && !self.is_deferred(&change.key);
        if can_omit_value && store.copy_expiry_update(&change.key, batch) {
            return;
        }

        let mut is_large = false;
        store.copy_record(&change.key, batch, |entry| {
            is_large = entry.bytes().len() > LARGE_RECORD_BYTES;
            !is_large && limits.allows(entry)
        });

        if is_large && !self.is_deferred(&change.key) {
            self.deferred.push_back(DeferredKey {
                blocks_from: change.checkpoint_before(),
                timestamp: Some(change.timestamp),
                key: change.key,
            });
        }
    }

    /// Adds the current records of deferred keys to `batch` until the batch is full.
    fn add_deferred_records(
        &mut self,
        store: &KeyValueStore,
        limits: &BatchLimits,
        batch: &mut Vec<u8>,
    ) {
        while batch.len() < limits.bytes {
            let Some(deferred) = self.deferred.pop_front() else { break };
            if !limits.try_add(&deferred.key, store, batch) {
                self.deferred.push_front(deferred);
                break;
            }
        }
    }

    fn is_deferred(&self, key: &ChangedKey) -> bool {
        self.deferred.iter().any(|deferred| deferred.key == *key)
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;
    use crate::peers::link::batch_size::BatchSizer;
    use crate::replication::changes::ChangeFeed;
    use crate::store::record::{Record, decode_all};
    use crate::store::version::Version;

    #[test]
    fn a_key_that_changes_while_a_batch_is_filled_is_sent_again() {
        const WRITES_PER_BURST: usize = 200;
        let local = KeyValueStore::new();
        let peer = KeyValueStore::new();
        let feed = ChangeFeed::new(1_000);
        let mut builder = BatchBuilder::new(feed.subscribe());
        let limits = BatchSizer::default().limits(usize::MAX);
        let keys: [String; 20] = std::array::from_fn(|number| format!("key{number}"));

        for burst in 0..250 {
            thread::scope(|scope| {
                let writer = scope.spawn(|| {
                    for number in burst * WRITES_PER_BURST..(burst + 1) * WRITES_PER_BURST {
                        let version = Version { time: number as Timestamp + 1, origin: 1 };
                        let key = keys[number % keys.len()].as_bytes();
                        let record = Record { version, key, value: Some(b"v"), expiry_ms: None };
                        local.merge(&record, |_| 0);
                        feed.publish(key, false, || version.time);
                    }
                });

                while !writer.is_finished() || builder.queue.position() < feed.end() {
                    let batch = builder.next_batch(&local, &limits).expect("nothing is evicted");
                    for record in decode_all(&batch) {
                        peer.merge(&record.expect("a valid record"), |_| 0);
                    }
                }
            });

            assert_eq!(builder.sent(), feed.end());
            for key in &keys {
                let key_bytes = key.as_bytes();
                assert_eq!(local.version(key_bytes), peer.version(key_bytes), "{key} was not sent");
            }
        }
    }
}
