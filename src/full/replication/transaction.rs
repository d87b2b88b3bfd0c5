//! Atomic reads and writes of several keys in eventual mode.
//!
//! A transaction moves 10 from `alice` to `bob`, and the two keys are in different shards. No other
//! client may see one change without the other, and neither may a restart after a crash. So the
//! transaction first locks every shard that it needs, and holds them all until it is done, which is
//! *conservative two-phase locking*. It computes all changes before it stores any, and appends
//! their records to the log as one frame.
//!
//! `MSET` and a `DEL` of several keys lock their shards in the same way, and also write one frame.
//! They cannot fail halfway, so they store each change at once. So does a transaction that only
//! overwrites keys, such as that of a script or a `RENAME`. `MGET` and `EXISTS` take the locks too,
//! so they see all of a write or none of it.
//!
//! All of them read the clock *after* they have got their locks. With an earlier time, they could
//! see a value that another client has meanwhile found expired, or even make it persist.
//!
//! # Crashes
//!
//! One frame is not enough if the node has peers. Suppose that node A sends half of an `MSET` to B
//! while the frame is still in the log's buffer, and crashes. A restarts without the `MSET`, and
//! gets that half back from B. So a link sends no batch until the newest such frame is on disk.
//! This is the *write-ahead rule*, applied to the network. A single record causes no such wait.
//!
//! # Limitations
//!
//! A can still get half of the `MSET` back from B if A has no log, if A's log has failed, or if A
//! loses power with `--fsync never`.
//!
//! The locks are local. Peers receive the records key by key, so they can see half a transaction,
//! and they may be writing the same keys. A node with members therefore refuses any transaction
//! that watches a key or contains a read-modify-write. Each key also resolves its own conflicts: if
//! `MSET a 1 b 1` and `MSET a 2 b 2` run on two nodes at once, the cluster may keep `a = 1, b = 2`.

use std::collections::HashSet;

use super::steps::{show_change, show_transaction};
use super::writer::{Writer, evaluate};
use crate::base::clock;
use crate::base::error::{Code, Error, Result};
use crate::base::types::{LogPosition, Timestamp, timestamp_to_millis};
use crate::command::operation::atomic::{
    ATOMIC_BYTES_MAX, ATOMIC_OPS_MAX, RECORD_OVERHEAD_BYTES, WriteSet, evaluate_all,
};
use crate::command::operation::{Action, CurrentValue, Mutation, OpResult};
use crate::durability::format::segment::FRAME_BYTES_MAX;
use crate::node::Node;
use crate::node::commit_dependencies::WriteSource;
use crate::node::context::Context;
use crate::node::key_read::MultiReadCallback;
use crate::node::mode::WriteRequest;
use crate::node::transaction::{OpResults, WatchedKey};
use crate::store::multi_key::LockedShards;
use crate::store::record::{Entry, Record};
use crate::store::version::Version;
use crate::store::watching::KeyTracker;

/// The room to reserve for a record of unknown size: enough for a short key and a short value.
const TYPICAL_RECORD_BYTES: usize = 64;

/// Reads several keys while all of their shards are locked.
pub(super) fn read_atomically(
    context: &mut Context,
    keys: &[&[u8]],
    visit: &mut MultiReadCallback,
) -> Result<()> {
    let mut shards = context.node.store.lock_keys(keys.iter().copied());
    let now = clock::global().now_bounds();

    // After a suspend, only a peer's clock can tell whether some values have expired.
    let is_in_doubt = |key: &&[u8]| now.is_in_doubt(shards.get(key).and_then(Entry::expiry_ms));
    if now.latest_ms > now.cluster_ms && keys.iter().any(is_in_doubt) {
        drop(shards);
        clock::global().wait_to_check_expiry()?;
        return read_atomically(context, keys, visit);
    }
    context.reveal_keys(keys, shards.position())?;

    for (index, key) in keys.iter().enumerate() {
        let current = live_value(&mut shards, key, now.cluster_ms);
        context.activity.count_read(current.is_some());
        visit(index, current)?;
    }
    Ok(())
}

/// Returns the value of a locked key, unless it has expired.
fn live_value<'s>(
    shards: &'s mut LockedShards,
    key: &[u8],
    now_ms: u64,
) -> Option<CurrentValue<'s>> {
    let current = shards.get(key)?.current()?;
    if current.has_expired(|| now_ms) { None } else { Some(current) }
}

/// Returns whether `mutations` only set or delete keys, whatever those hold, and stay within the
/// limits of an atomic request. `GETDEL` does not count, because its result may exceed them.
pub(super) fn can_overwrite_atomically(mutations: &[Mutation]) -> bool {
    let mut record_bytes = 0;
    for mutation in mutations {
        let Mutation::Key(operation) = mutation else {
            return false;
        };

        let value_len = match operation.action {
            Action::Set { value, .. } if operation.is_unconditional_set() => value.len(),
            _ if operation.is_unconditional_delete() && !operation.is_read_modify_write() => 0,
            _ => return false,
        };
        record_bytes += RECORD_OVERHEAD_BYTES + operation.key.len() + value_len;
    }

    mutations.len() <= ATOMIC_OPS_MAX && record_bytes <= ATOMIC_BYTES_MAX
}

/// Executes an `MSET` or a `DEL` that has passed [`can_overwrite_atomically`].
pub(super) fn overwrite_atomically(
    writer: &Writer,
    context: &mut Context,
    request: &WriteRequest,
) -> Vec<OpResult> {
    let shards = lock_shards(context.node, request.mutations, &[]);
    overwrite_and_unlock(writer, context, request, shards, clock::now())
}

/// Executes mutations that have passed [`can_overwrite_atomically`], and whose shards are locked.
///
/// None of their steps can fail, so this changes the store directly. That is much cheaper than a
/// write set, and other clients wait less for the locks. A key that occurs twice gets two records,
/// of which the later one has the larger version.
fn overwrite_and_unlock(
    writer: &Writer,
    context: &mut Context,
    request: &WriteRequest,
    mut shards: LockedShards,
    now: Timestamp,
) -> Vec<OpResult> {
    let node = context.node;
    let now_ms = timestamp_to_millis(now);

    let keeps_tombstones = writer.keeps_tombstones();
    let is_expiry_update = false;
    let mut results = Vec::new();
    let frame_bytes =
        if node.is_durable() { request.mutations.len() * TYPICAL_RECORD_BYTES } else { 0 };
    let mut frame = Vec::with_capacity(frame_bytes);
    for operation in request.mutations.iter().filter_map(Mutation::operation) {
        let mut locked = shards.write_guard(operation.key);

        let (change, result) = evaluate(operation, locked.current(), now_ms);
        if request.wants_results {
            results.push(result);
        }

        let previous = locked.timestamp();
        let version = writer.stamp(operation.key, is_expiry_update, now, previous);

        let entry = locked.build_entry(version, &change);
        if node.is_durable() {
            frame.extend_from_slice(entry.bytes());
        }
        locked.store(entry, keeps_tombstones);
        show_change(operation.key, &change);
    }

    // The map is ahead of the log here, but no other thread can see that before the unlock.
    let position = append_frame(writer, node, &frame, request.mutations.len());
    shards.set_position(position);
    drop(shards);

    // This may wait for the disk, so it comes after the shards are unlocked.
    context.record_write(position, WriteSource::Client);
    results
}

/// Executes all mutations of `request` atomically, unless a watched key has changed.
pub(super) fn execute_transaction(
    writer: &Writer,
    context: &mut Context,
    request: &WriteRequest,
) -> Result<OpResults> {
    let mutations = request.mutations;
    let watched = request.watched_keys();
    let has_read_modify_write = mutations.iter().any(Mutation::is_read_modify_write);
    let depends_on_old_values = has_read_modify_write || !watched.is_empty();

    let node = context.node;
    let mut shards = lock_shards(node, mutations, watched);
    let now = clock::now();
    let now_ms = timestamp_to_millis(now);

    // Checking under the locks keeps a peer that joins right now from changing a key between the
    // check and the writes.
    if depends_on_old_values && writer.has_members() {
        // A refusal locks the member list, which must not be locked after a shard.
        drop(shards);
        return Err(node.refuse_writes(request.kind()));
    }

    // Even an abort reveals something about the keys. A transaction without mutations, such as that
    // of a script that only reads, counts as a read, so that it still works on a full disk.
    if mutations.is_empty() {
        let keys: Vec<&[u8]> = watched.iter().map(|(key, _)| &**key).collect();
        context.reveal_keys(&keys, shards.position())?;
    } else {
        context.dependencies.depend_on(shards.position());
    }

    let was_key_created = request.trackers().iter().any(KeyTracker::has_seen_value);
    if was_key_created || has_watched_key_changed(&mut shards, watched, now_ms) {
        return Ok(None);
    }
    if request.spares_other_databases && shards.has_other_databases() {
        return Ok(None);
    }

    // If every step only overwrites its key, nothing can fail any more, so skip the write set.
    if !mutations.is_empty() && can_overwrite_atomically(mutations) {
        return Ok(Some(overwrite_and_unlock(writer, context, request, shards, now)));
    }

    // Hide expired values, or `evaluate_all` would delete them even for a read. Such a delete would
    // get a new timestamp, and so beat a newer value that is still on its way from a peer.
    let (write_set, results) =
        evaluate_all(mutations, request.wants_results, now_ms, &mut |key, visit| {
            visit(live_value(&mut shards, key, now_ms));
        })?;

    let flushed_keys = if write_set.has_flush_all { shards.keys() } else { Vec::new() };
    let records = build_records(&write_set, mutations, &flushed_keys);
    if !records.is_empty() {
        let touched_keys = find_touched_keys(mutations);
        let position = store_records(writer, node, &mut shards, records, &touched_keys, now)?;
        drop(shards);

        // This may wait for the disk, so it comes after the shards are unlocked.
        context.record_write(position, WriteSource::Client);
    }

    // A `FLUSHALL` counts as a write even if there were no keys. An earlier one may have emptied
    // the store and then failed to reach the disk, and a retry must not report success.
    if write_set.has_flush_all {
        context.mark_written(WriteSource::Client);
    }
    Ok(Some(results))
}

/// Locks the shards of all keys that a transaction watches, reads or writes.
fn lock_shards<'n>(
    node: &'n Node,
    mutations: &[Mutation],
    watched: &[WatchedKey],
) -> LockedShards<'n> {
    if mutations.contains(&Mutation::FlushAll) {
        return node.store.lock_all();
    }

    let operations = mutations.iter().filter_map(Mutation::operation);
    let watched_keys = watched.iter().map(|(key, _)| &**key);
    node.store.lock_keys(operations.map(|operation| operation.key).chain(watched_keys))
}

/// Returns whether any watched key has been written, or has expired, since its `WATCH`.
fn has_watched_key_changed(shards: &mut LockedShards, watched: &[WatchedKey], now_ms: u64) -> bool {
    for (key, watched_version) in watched {
        let version = shards.get(key).and_then(|entry| entry.record().live_version(now_ms));
        if version != *watched_version {
            return true;
        }
    }
    false
}

/// Returns the records of a transaction, still without versions.
fn build_records<'a>(
    write_set: &'a WriteSet,
    mutations: &[Mutation<'a>],
    flushed_keys: &'a [Box<[u8]>],
) -> Vec<Record<'a>> {
    // The write set lacks two kinds of deletes: the keys that a `FLUSHALL` removes, and deletes of
    // keys that are missing here. The latter matter because a peer may have a value.
    let mut extra_deletes: Vec<&[u8]> = flushed_keys.iter().map(|key| &**key).collect();
    for (index, mutation) in mutations.iter().enumerate() {
        let Mutation::Key(operation) = mutation else { continue };
        if operation.is_unconditional_delete() && !write_set.has_skipped(index) {
            extra_deletes.push(operation.key);
        }
    }

    let version = Version::default();
    let mut records = Vec::with_capacity(extra_deletes.len() + write_set.changes.list.len());

    // If the write set has a key too, it has the key's final state.
    for key in extra_deletes {
        if write_set.changes.get(key).is_none() {
            records.push(Record { version, key, value: None, expiry_ms: None });
        }
    }

    for (key, change) in &write_set.changes.list {
        let (value, expiry_ms) = change.value_and_expiry();
        records.push(Record { version, key, value, expiry_ms });
    }
    records
}

/// Returns the keys of which a transaction changes at most the expiry.
///
/// Comparing the values would not do. A `SET` that stores the same bytes again is a new write, and
/// must beat an earlier delete on another node.
fn find_touched_keys<'a>(mutations: &[Mutation<'a>]) -> HashSet<&'a [u8]> {
    let operations = mutations.iter().filter_map(Mutation::operation);

    let mut keys = HashSet::new();
    for operation in operations.clone() {
        if matches!(operation.action, Action::SetExpiry { .. }) {
            keys.insert(operation.key);
        }
    }
    if keys.is_empty() {
        return keys;
    }

    for operation in operations {
        if !matches!(operation.action, Action::SetExpiry { .. } | Action::Read(_)) {
            keys.remove(operation.key);
        }
    }
    keys
}

/// Gives each record a version and queues its key for the peers. Then puts all of the records into
/// the log and the store, and returns the log position after them.
fn store_records(
    writer: &Writer,
    node: &Node,
    shards: &mut LockedShards,
    mut records: Vec<Record>,
    touched_keys: &HashSet<&[u8]>,
    now: Timestamp,
) -> Result<LogPosition> {
    // A transaction writes full records, even where it changes only an expiry.
    let is_expiry_update = false;
    for record in &mut records {
        let previous = shards.get(record.key).map(Entry::version).unwrap_or_default();
        record.version = writer.stamp(record.key, is_expiry_update, now, previous.timestamp());

        // An expiry in the past is a delete, and not a touch.
        if record.value.is_some() && touched_keys.contains(record.key) {
            record.version = previous.touch(record.version, record.expiry_ms);
        }
    }
    check_fits_in_frame(node, &records)?;
    show_transaction(&records);

    let append = |frame: &[u8]| append_frame(writer, node, frame, records.len());
    Ok(shards.put_all(&records, writer.keeps_tombstones(), append))
}

/// Appends records to the log as one frame. Their shards must be locked.
fn append_frame(writer: &Writer, node: &Node, frame: &[u8], record_count: usize) -> LogPosition {
    let position = node.append_to_log(frame);

    // A peer cannot get half of a single record, so the links need not wait for its fsync.
    if record_count > 1 {
        writer.record_atomic_write(position);
    }
    position
}

/// Fails if the records do not fit into one frame of the log, the unit that recovery keeps or drops
/// as a whole. Only a `FLUSHALL` of millions of keys can be that large.
fn check_fits_in_frame(node: &Node, records: &[Record]) -> Result<()> {
    let bytes: usize = records.iter().map(Record::encoded_len).sum();
    if node.is_durable() && bytes > FRAME_BYTES_MAX {
        return Err(Error::not_stored(
            Code::General,
            "too many keys to delete in one transaction; run FLUSHALL outside MULTI",
        ));
    }
    Ok(())
}
