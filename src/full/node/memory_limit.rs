//! `--max-memory`: refusing writes when the store is full.
//!
//! [`Admission`](super::admission::Admission) asks [`MemoryLimit`] whether there is room for each
//! write of a client. The answer comes from the store's [totals](crate::store::totals), so it is
//! up to date, and takes no lock. Nothing is reserved, so writes that are admitted before the
//! earlier ones have reached the store can exceed the limit by their total size. In Raft mode, that
//! applies to all writes that this node has not applied yet, even if their clients have a reply.
//!
//! A Redis cache can evict keys to make room. Here that would not work: node A would evict one key
//! and node B another, and anti-entropy would copy each key back. So a full node refuses writes
//! that add data, like Redis's `noeviction` policy, and keeps accepting deletes.
//!
//! Tombstones do not count towards the limit, or deleting a key would not make room. They normally
//! disappear within seconds, but pile up while a member is offline. They therefore have a separate
//! budget of the same size, so that the node can keep working for a while.
//!
//! The limit applies only to writes from clients. Records from peers are always accepted, because
//! the replicas must converge.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::mode::Replicator;
use crate::base::error::{Code, Error, Result};
use crate::command::operation::Mutation;
use crate::store::KeyValueStore;
use crate::store::expiry::{EXPIRED_SHARE_DIVISOR, Pace};
use crate::store::totals::Totals;

/// The budgets of a node that was started with `--max-memory`.
pub(super) struct MemoryLimit {
    /// The budget for keys and values, and also the separate one for tombstones.
    bytes_max: u64,
    totals: Arc<Totals>,
    /// Whether a peer kept tombstones from being dropped, at the last [`Self::poll_peers`].
    is_collection_blocked: AtomicBool,
    /// Whether a write has found no room since the last [`Self::choose_expiry_pace`].
    has_lacked_room: AtomicBool,
    store: Arc<KeyValueStore>,
    /// Knows which peers keep tombstones from being dropped.
    replicator: Arc<dyn Replicator>,
}

impl MemoryLimit {
    /// The caller must hold no shard's lock.
    pub(super) fn new(
        bytes_max: u64,
        store: Arc<KeyValueStore>,
        replicator: Arc<dyn Replicator>,
    ) -> Self {
        MemoryLimit {
            bytes_max,
            totals: store.totals(),
            is_collection_blocked: AtomicBool::new(false),
            has_lacked_room: AtomicBool::new(false),
            store,
            replicator,
        }
    }

    /// Refuses `mutations` if there is no room for their records.
    #[inline(never)]
    pub(super) fn check_mutations(&self, mutations: &[Mutation]) -> Result<()> {
        if self.is_full_of_tombstones()
            && mutations.iter().any(|mutation| self.may_lead_to_more_tombstones(mutation))
        {
            return Err(self.tombstones_full_error());
        }

        // The estimate of a `SETRANGE` includes its offset, which can be any number.
        let mut new_bytes: u64 = 0;
        for operation in mutations.iter().filter_map(Mutation::operation) {
            new_bytes = new_bytes.saturating_add(operation.estimated_record_bytes() as u64);
        }
        if new_bytes == 0 {
            return Ok(());
        }
        self.check_room(new_bytes)
    }

    /// Refuses a `RENAME` that makes the key longer, if the data already exceeds the limit.
    ///
    /// A full node accepts `RENAME`, as Redis does, because the value only moves. But without this
    /// check, ever longer names could take the data far beyond the limit.
    pub(super) fn check_rename(&self, growth_bytes: u64) -> Result<()> {
        if growth_bytes > 0 {
            self.check_room(0)?;
        }
        Ok(())
    }

    /// Finds out whether a peer keeps tombstones from being dropped. That takes too long to do it
    /// for each write, so the `expiry` thread calls this regularly.
    pub(super) fn poll_peers(&self) {
        let is_blocked = self.replicator.status().peers.iter().any(|peer| peer.holds_tombstones);
        self.is_collection_blocked.store(is_blocked, Ordering::Relaxed);
    }

    /// Returns the pace for the next pass of the `expiry` thread.
    ///
    /// An economical pass may leave a share of the store expired. Once less than that share of the
    /// limit is free, or a large write has been refused, such values could be in the way.
    pub(super) fn choose_expiry_pace(&self) -> Pace {
        let free_bytes = self.bytes_max.saturating_sub(self.totals.value_bytes());
        let is_nearly_full = free_bytes < self.bytes_max / EXPIRED_SHARE_DIVISOR;
        let has_lacked_room = self.has_lacked_room.swap(false, Ordering::Relaxed);

        if is_nearly_full || has_lacked_room { Pace::Urgent } else { Pace::Economical }
    }

    /// Fails if `new_bytes` more do not fit within the limit.
    fn check_room(&self, new_bytes: u64) -> Result<()> {
        let max = self.bytes_max;
        let used = self.totals.value_bytes();
        if used.saturating_add(new_bytes) <= max {
            return Ok(());
        }
        self.has_lacked_room.store(true, Ordering::Relaxed);

        // Redis clients recognize the text up to the colon.
        Err(Error::not_stored(
            Code::OutOfMemory,
            format!(
                "command not allowed when used memory > 'maxmemory': {used} of {max} bytes are in \
                 use; delete some keys, or restart with a larger --max-memory, after an export if \
                 there is no --data-dir"
            ),
        ))
    }

    /// Returns whether the budget for tombstones is used up. Unless a peer is blocking their
    /// collection, they will be gone in a moment, however many there are.
    fn is_full_of_tombstones(&self) -> bool {
        self.totals.tombstone_bytes() > self.bytes_max
            && self.is_collection_blocked.load(Ordering::Relaxed)
    }

    /// Returns whether `mutation` must be refused while the budget for tombstones is used up. That
    /// includes any new value, which could be deleted next. Deleting existing values stays allowed,
    /// also with `FLUSHALL`, because a tombstone takes no more room than the value did.
    fn may_lead_to_more_tombstones(&self, mutation: &Mutation) -> bool {
        let operation = match mutation {
            Mutation::FlushAll => return false,
            Mutation::Key(operation) => operation,
        };

        if operation.estimated_record_bytes() > 0 {
            return true;
        }

        // Deleting a key that has no record creates a tombstone too.
        operation.is_unconditional_delete() && self.store.version(operation.key).is_none()
    }

    fn tombstones_full_error(&self) -> Error {
        let advice = self.replicator.tombstone_advice();
        Error::not_stored(
            Code::OutOfMemory,
            format!(
                "tombstones of deleted keys exceed --max-memory, and cannot be freed until every \
                 member has received them. {advice}"
            ),
        )
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::thread;
    use std::time::Duration;

    use super::*;
    use crate::command::operation::Operation;
    use crate::config::Configuration;
    use crate::node::{ConnectionState, Node};

    const BYTES_MAX: usize = 8_000;

    /// Returns a node whose key `old` has a value of this length.
    fn node_with_value(bytes: usize) -> Node {
        let memory_bytes_max = BYTES_MAX as u64;
        let node = Node::new(Configuration { memory_bytes_max, ..Configuration::default() });
        node.serving.open();
        put(&node, b"old", bytes).unwrap();
        node
    }

    /// Writes a value of this length, on a new connection.
    fn put(node: &Node, key: &[u8], bytes: usize) -> Result<()> {
        let value = vec![b'v'; bytes];
        node.execute(&Operation::put(key, &value), &mut ConnectionState::default()).map(drop)
    }

    fn choose_pace(node: &Node) -> Pace {
        node.memory_limit.as_ref().unwrap().choose_expiry_pace()
    }

    #[test]
    fn a_delete_makes_room_at_once_for_a_write_that_was_refused() {
        let node = node_with_value(BYTES_MAX / 2);
        put(&node, b"new", BYTES_MAX / 2).expect_err("the node is full");

        node.execute(&Operation::delete(b"old"), &mut ConnectionState::default()).unwrap();

        put(&node, b"new", BYTES_MAX / 2).expect("the delete has made room");
    }

    /// The test holds a key as a write does, with its entry taken out of the shard. A refusal that
    /// counted the shards would block, and one that missed the entry would accept the write.
    #[test]
    fn a_refusal_locks_no_shard_and_counts_a_value_that_is_being_rewritten() {
        let node = node_with_value(BYTES_MAX / 2);
        let (sender, receiver) = mpsc::channel();

        let result = thread::scope(|scope| {
            let _locked = node.store.lock_for_write(b"old");
            scope.spawn(|| sender.send(put(&node, b"new", BYTES_MAX / 2)));
            receiver.recv_timeout(Duration::from_secs(30))
        });

        result.expect("the write does not wait for the shard").expect_err("the node is full");
    }

    #[test]
    fn the_data_may_fill_the_limit_exactly() {
        let node = node_with_value(0);
        let limit = node.memory_limit.as_ref().unwrap();
        let free_bytes = BYTES_MAX as u64 - node.store.size().bytes;

        limit.check_room(free_bytes).expect("it fits");
        limit.check_room(free_bytes + 1).expect_err("the node is full");
    }

    #[test]
    fn expiry_is_urgent_on_a_node_that_is_nearly_full() {
        assert_eq!(choose_pace(&node_with_value(BYTES_MAX * 8 / 10)), Pace::Economical);
        assert_eq!(choose_pace(&node_with_value(BYTES_MAX * 9 / 10)), Pace::Urgent);
    }

    #[test]
    fn expiry_is_urgent_for_one_pass_after_a_refusal() {
        let node = node_with_value(BYTES_MAX / 2);

        put(&node, b"new", BYTES_MAX / 2).expect_err("the node is full");

        assert_eq!(choose_pace(&node), Pace::Urgent);
        assert_eq!(choose_pace(&node), Pace::Economical);
    }
}
