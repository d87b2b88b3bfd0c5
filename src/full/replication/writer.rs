//! Where `PUT` and `DELETE` change the store in eventual mode, on a node with or without peers.
//!
//! A client runs `PUT name Dylan`, or `SET name Dylan`, which is Redis's name for the same write.
//! Its thread calls [`Writer::write`], which takes five steps: lock, evaluate, stamp, append and
//! store. Stamping gives the write a timestamp, so that every node can keep the newer of two
//! writes. It also queues the key for each peer's *link*, the thread that sends it
//! ([`super::changes`]). A `DELETE` stores an entry without a value.
//!
//! The key's shard stays locked from the first step to the last. So a thread that sees the
//! write in a link's queue or in the log also finds it in the store.
//!
//! The thread that removes expired values uses the [`Writer`] too.
//! [Transactions](super::transaction) bypass [`Writer::write`], but stamp and queue their writes
//! with [`Writer::stamp`]. The tombstone collector and the peers' batches change the store without
//! the [`Writer`].

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use log::trace;

use super::cluster::Cluster;
use super::steps::show_change;
use super::tombstones::TombstoneCollector;
use crate::base::limits::escape_text;
use crate::base::types::{LogPosition, RunId, Timestamp, timestamp_to_millis};
use crate::command::operation::{Change, CurrentValue, OpResult, Operation};
use crate::store::KeyValueStore;
use crate::store::record::Entry;
use crate::store::version::{HybridClock, Version};

/// Executes the writes of this node's clients. It has no lock: the shard's lock protects a write.
pub struct Writer {
    store: Arc<KeyValueStore>,
    clock: Arc<HybridClock>,
    /// The origin in the version of each write that this process accepts.
    run_id: RunId,
    /// The log position after the newest atomic write of several keys ([`super::transaction`]).
    atomic_writes_end: AtomicU64,
    cluster: Arc<Cluster>,
    tombstones: Arc<TombstoneCollector>,
}

impl Writer {
    /// Executes a client's operation. `append_to_log` copies the new entry into the log's buffer,
    /// and returns the position after it.
    ///
    /// A write succeeds even if all peers are down, because step 3 only puts its key into each
    /// peer's channel, from which a [worker](crate::peers::link::worker) sends it later. Only a
    /// connected peer gets its writes that way. When a peer returns after an outage,
    /// [anti-entropy](crate::peers::anti_entropy) compares the two stores, and sends whatever the
    /// peer lacks.
    ///
    /// A plain `PUT` needs no exact time, so it uses `batch_time`: one reading of the clock for
    /// all the requests that arrived together.
    #[inline(always)] // A `SET` is measurably slower otherwise.
    pub fn write(
        &self,
        operation: &Operation,
        batch_time: Timestamp,
        append_to_log: impl FnOnce(&Entry) -> LogPosition,
    ) -> Result<Written, NeedsRaft> {
        // 1. Lock.
        let mut locked = self.store.lock_for_write(operation.key);

        // If two nodes incremented a counter at the same time, one increment would be lost. Check
        // for peers under the lock, so that one that joins right now cannot change the key first.
        if operation.is_read_modify_write() && self.has_members() {
            return Err(NeedsRaft);
        }

        // 2. Evaluate. Read the clock only now that the key is locked. With an earlier time, the
        // command `PERSIST`, which removes a key's expiry, could bring back a value that another
        // client has already found expired.
        let now = if operation.is_put() { batch_time } else { self.cluster.host().clock().now() };
        let (change, result) = evaluate(operation, locked.current(), timestamp_to_millis(now));
        if matches!(change, Change::Unchanged) {
            return Ok(Written { result, version: None, position: locked.position() });
        }

        // 3. Stamp, and queue the key for the links.
        let is_expiry_update = matches!(change, Change::Expiry(_));
        let previous = locked.timestamp();
        let mut version = self.stamp(operation.key, is_expiry_update, now, previous);

        // A new expiry must not make an old value win over a newer write on another node.
        if let Change::Expiry(expiry_ms) = change
            && let Some(touched) = locked.version()
        {
            version = touched.touch(version, expiry_ms);
        }

        // 4. Append. Under the lock, the log gets the records of a key in the store's order. A
        // delete is logged even if it leaves no tombstone, or a restart would undo it.
        let entry = locked.build_entry(version, &change);
        let position = append_to_log(&entry);
        locked.set_position(position);

        // 5. Store, and unlock.
        show_change(operation.key, &change);
        locked.store(entry, self.keeps_tombstones());
        Ok(Written { result, version: Some(version), position })
    }

    /// Assigns a client's write a version whose timestamp is greater than `previous`, and queues
    /// its key for the links.
    ///
    /// The caller must have the key's shard locked, and store the write before unlocking it. A link
    /// that gets the key waits for that lock, so it cannot read the record too early.
    #[inline(always)]
    pub fn stamp(
        &self,
        key: &[u8],
        is_expiry_update: bool,
        now: Timestamp,
        previous: Timestamp,
    ) -> Version {
        let next_timestamp = || self.clock.next_timestamp(now, previous);
        let time = if self.has_members() {
            trace!("queuing the key for replication (links: {})", self.cluster.links().len());
            self.cluster.changes().publish(key, is_expiry_update, next_timestamp)
        } else {
            // If a node joins right now, the new link's first anti-entropy round waits for the
            // shard's lock too, and finds this write.
            next_timestamp()
        };

        let origin = self.run_id;
        trace!("key \"{}\" gets the version {time:016x}.{origin:016x}", escape_text(key));
        Version { time, origin }
    }

    pub(super) fn new(
        store: Arc<KeyValueStore>,
        clock: Arc<HybridClock>,
        cluster: Arc<Cluster>,
        tombstones: Arc<TombstoneCollector>,
    ) -> Self {
        let run_id = cluster.own_run_id();
        let atomic_writes_end = AtomicU64::new(0);
        Writer { store, clock, run_id, atomic_writes_end, cluster, tombstones }
    }

    /// Returns whether another node may write too. A node can join at any moment, so a client's
    /// write must ask while its key's shard is locked. The new node cannot touch the key meanwhile.
    #[inline]
    pub(super) fn has_members(&self) -> bool {
        self.cluster.has_members()
    }

    /// Returns whether a delete must leave a tombstone. It must, unless this node has been alone
    /// for some time. Ask only while the key's shard is locked.
    #[inline]
    pub fn keeps_tombstones(&self) -> bool {
        self.tombstones.keeps_tombstones()
    }

    /// Records that an atomic write of several keys ends at `position` in the log. Their shards
    /// must still be locked, so that a link cannot read one of the records before it knows which
    /// position to wait for.
    #[inline]
    pub(super) fn record_atomic_write(&self, position: LogPosition) {
        self.atomic_writes_end.fetch_max(position, Ordering::SeqCst);
    }

    /// Blocks until a crash can no longer undo any atomic write of several keys. A link calls this
    /// after it has read the records of a batch, and before it sends them.
    pub(super) fn persist_atomic_writes(&self) {
        let position = self.atomic_writes_end.load(Ordering::SeqCst);

        // If the log has failed, send the batch anyway. The peers may be the only place where this
        // node's recent writes can still survive. The log has reported its error already.
        let _ = self.cluster.host().persist_log(position);
    }

    /// Removes the values of one shard that have expired, and returns their number.
    ///
    /// Each node removes its own copy, so nothing is logged or sent. But a member may have been
    /// offline since before the value was written, and hold an older value that never expires. So
    /// an expired value leaves a tombstone, as a delete does.
    pub fn expire(&self, shard: usize) -> usize {
        // After a restart, a node with members first checks its clock against theirs, since a
        // wrong clock would delete live data.
        if self.has_members() && !self.cluster.host().clock().is_confirmed() {
            return 0;
        }

        let now_ms = self.cluster.host().clock().now_ms();
        let mut count = 0;
        for key in self.store.expired(shard, now_ms) {
            // The store checks the expiry again, since a client may have just rewritten the key.
            if self.store.expire(&key, now_ms, || self.keeps_tombstones()) {
                count += 1;
            }
        }
        count
    }
}

/// The outcome of a client's operation on one key.
#[derive(Debug)]
pub struct Written {
    /// What the client gets back.
    pub result: OpResult,
    /// The key's new version, or `None` if the operation changed nothing.
    pub version: Option<Version>,
    /// The log position that must be committed before the client gets the result.
    pub position: LogPosition,
}

/// The refusal of an operation that depends on the old value, on a node that has peers.
#[derive(Debug)]
pub struct NeedsRaft;

/// Evaluates an operation, and returns the change that the peers must get.
#[inline(always)]
pub(super) fn evaluate<'a>(
    operation: &Operation<'a>,
    current: Option<CurrentValue>,
    now_ms: u64,
) -> (Change<'a>, OpResult) {
    let (change, result) = operation.evaluate(current, now_ms);

    // Record a delete even if the key is missing here, because a peer may have a value that has not
    // arrived yet.
    if matches!(change, Change::Unchanged) && operation.is_unconditional_delete() {
        return (Change::Deleted, result);
    }
    (change, result)
}
