//! Reads and writes in Raft mode.
//!
//! A client runs `PUT name Dylan` on follower B. B does not touch its store. It forwards the write
//! to the leader, and the client gets its reply once a majority has the log entry. A `GET` on B
//! first waits until B has applied everything that the leader had committed (*ReadIndex*), so it
//! sees every write that was acknowledged before. Together, this makes the store *linearizable*.
//!
//! The connection's [`ClientBatch`] does that work, and the session adapts it to the node. The node
//! calls `write` for a `SET` and `read` for a `GET`, and holds back their replies. Once it has
//! executed all the requests that have arrived, it calls `finish_batch`, and then sends the
//! replies. Those three methods come first below. The others serve requests that have several keys,
//! or none.
//!
//! # Expiry
//!
//! If each node hid expired values by its own clock, a value could be gone on B, and then reappear
//! on C, whose clock is slower. So a value exists until the leader deletes it through the log. When
//! a read or a listing finds a value that looks expired, it asks the leader to check, and then
//! reads again.
//!
//! That is not enough for `MGET a b` if both keys expire together. The leader may have deleted only
//! `a` so far, while `b` still looks live by this node's slower clock. So if a key is missing, and
//! another is about to expire, the leader evaluates the whole read, at one instant of its clock.
//! A read that is too large for one request has the leader check those keys, and then reads again.
//! It can still find only some of the keys that expire between those two steps.
//!
//! A client that has sent `READONLY` accepts stale data. Its reads do not ask the leader: they hide
//! what has expired by this node's clock, and on a follower they skip ReadIndex too.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use super::applier::Applier;
use super::clients::batch::{ClientBatch, WriteResult};
use super::clients::forward::Forwarder;
use super::clients::forward_script;
use super::driver::Driver;
use super::state_machine::request::AtomicRequest;
use crate::base::clock::{self, TOLERANCE_MS, cluster_time_ms};
use crate::base::error::{Error, Outcome, Result};
use crate::base::types::Index;
use crate::command::operation::atomic::ATOMIC_BYTES_MAX;
use crate::command::operation::{CurrentValue, Mutation, OpResult, Operation, ResultKind};
use crate::node::commit_dependencies::WriteSource;
use crate::node::context::Context;
use crate::node::effect::nothing_changed;
use crate::node::key_read::{KeyRead, MultiReadCallback};
use crate::node::mode::{Copies, DataSession, WriteRequest};
use crate::node::transaction::OpResults;
use crate::protocol::script::{ScriptCall, ScriptOutcome};
use crate::store::export::Export;
use crate::store::record;
use crate::store::watching::{KeyTracker, KeyWatch};

/// How many expired keys go into one request. The leader evaluates a request under the replica's
/// lock. And even with keys of 64 KiB, this stays within the size limit of an atomic request.
pub(super) const EXPIRED_KEYS_PER_REQUEST: usize = 1_000;

/// How far the leader's time can be ahead of this node's. Each may be off by the tolerance.
const LEADER_AHEAD_MS_MAX: u64 = 2 * TOLERANCE_MS as u64;

/// The largest read that the leader evaluates. The values may grow before it does, so this stays
/// well below the limit of an atomic request.
const LEADER_READ_BYTES_MAX: usize = ATOMIC_BYTES_MAX / 2;

/// An upper bound on what each key adds to such a read and its results, besides name and value.
const LEADER_READ_OVERHEAD_BYTES: usize = 256;

/// One client connection's access to the data in Raft mode.
pub(super) struct RaftSession {
    driver: Arc<Driver>,
    applier: Arc<Applier>,
    forwarder: Arc<Forwarder>,
    /// The writes and reads of the current batch that a majority has yet to confirm.
    batch: ClientBatch,
    /// The log index that the current `WAIT` is waiting for. A write or a commit clears it.
    wait_index: Option<Index>,
    /// Whether the batch has a write that may free memory. A full node waits for such a write
    /// before it refuses a later one, and then clears this.
    may_free_memory: bool,
}

/// What one pass of [`RaftSession::read_many`] over its keys has found.
#[derive(Default)]
struct ReadPass<'k> {
    /// The number of keys that have a value, expired or not.
    hits: usize,
    /// Whether a key has no value, or one that has expired by this node's clock.
    has_gap: bool,
    /// Whether a value has expired only if this machine was suspended.
    is_in_doubt: bool,
    /// The keys whose values may have expired by the leader's clock. A stale read lists none.
    expiring_keys: Vec<&'k [u8]>,
    /// The size that the read would have if the leader evaluated it.
    bytes: usize,
}

impl DataSession for RaftSession {
    fn write(&mut self, context: &mut Context, operation: &Operation) -> Result<OpResult> {
        // The result of a plain `SET` is always `OK`, so a follower need not forward it yet. A
        // whole pipeline of them then shares one proposal.
        let request = AtomicRequest {
            watched: Vec::new(),
            mutations: vec![Mutation::Key(*operation)],
            wants_results: !operation.is_unconditional_set(),
            spares_other_databases: false,
        };

        // The request watches no key, so only a plain `SET` comes back without a result.
        let result = match self.add_write(context, &request)? {
            WriteResult::Evaluated(results) => results.into_iter().next(),
            WriteResult::Buffered | WriteResult::Aborted => None,
        };
        Ok(result.unwrap_or(OpResult::Ok))
    }

    fn read<'n: 'k, 'k>(
        &mut self,
        context: &mut Context<'n>,
        key: &'k [u8],
    ) -> Result<KeyRead<'k>> {
        let read = self.read_local(context, key)?;
        if !looks_expired(&read, || clock::global().now_bounds().latest_ms) {
            return Ok(read);
        }

        // If only the later of the two times says so, this machine may have been suspended.
        if !looks_expired(&read, cluster_time_ms) {
            drop(read);
            clock::global().wait_to_check_expiry()?;
            return self.read(context, key);
        }
        if context.dependencies.allows_stale_reads() {
            return Ok(KeyRead::Expired);
        }

        // Unlock the key, or the leader's delete could not be applied.
        drop(read);
        self.remove_expired(&[key])?;

        // If the value is still there, it has not expired by the leader's clock.
        self.read_local(context, key)
    }

    fn finish_batch(&mut self) -> Result<Copies> {
        self.may_free_memory = false;
        self.wait_index = None;
        self.batch.finish()?;
        Ok(Copies::Majority)
    }

    fn write_many(&mut self, context: &mut Context, request: &WriteRequest) -> Result<OpResults> {
        if self.was_key_created(request.trackers())? {
            return Ok(None);
        }

        let watched = request.watched_keys();
        let atomic_request = AtomicRequest {
            watched: watched.iter().map(|(key, version)| (&**key, *version)).collect(),
            mutations: request.mutations.to_vec(),
            wants_results: request.wants_results,
            spares_other_databases: request.spares_other_databases,
        };

        match self.add_write(context, &atomic_request)? {
            WriteResult::Evaluated(results) => Ok(Some(results)),
            WriteResult::Buffered => Ok(Some(Vec::new())),
            WriteResult::Aborted => Ok(None),
        }
    }

    fn read_many(
        &mut self,
        context: &mut Context,
        keys: &[&[u8]],
        visit: &mut MultiReadCallback,
    ) -> Result<()> {
        let pass = self.read_pass(context, keys, visit)?;
        if pass.is_in_doubt {
            clock::global().wait_to_check_expiry()?;
            return self.read_many(context, keys, visit);
        }

        let needs_leader = pass.has_gap && !pass.expiring_keys.is_empty();
        let hits = if !needs_leader {
            pass.hits
        } else if pass.bytes <= LEADER_READ_BYTES_MAX {
            self.read_at_leader(keys, visit)?
        } else {
            self.remove_expired(&pass.expiring_keys)?;
            self.read_pass(context, keys, visit)?.hits
        };

        context.activity.count_reads(hits, keys.len() - hits);
        Ok(())
    }

    fn watch(&mut self, context: &mut Context, key: &[u8]) -> Result<KeyWatch> {
        // Reading the key makes the leader delete it if it has expired.
        self.read(context, key)?;

        // Unlike a script, the client reads the value in a request of its own, perhaps after this
        // batch has failed. If the version were uncommitted, that read could return an older value,
        // and `EXEC` would not notice. So wait for the batch's writes, and ask the store.
        let read_time_ms = self.prepare_scan(context)?;

        // A stale read only hides an expired value. The client then sees no value, so its
        // transaction must not commit unless the leader finds none either.
        Ok(context.node.store.watch(key, read_time_ms))
    }

    fn prepare_scan(&mut self, context: &mut Context) -> Result<u64> {
        // Only committed writes reach the store, so the batch's own writes must commit first.
        if self.batch.has_writes() {
            self.batch.wait_for_earlier_requests().map_err(without_effect)?;
        }

        let allows_stale = context.dependencies.allows_stale_reads();
        self.batch.prepare_read(allows_stale).map_err(without_effect)?;

        if allows_stale {
            return Ok(cluster_time_ms());
        }

        // Have the scan list every value, by returning time 0, at which no value has expired. Only
        // the leader may decide what has expired, and `drop_expired` asks the leader afterwards.
        Ok(0)
    }

    fn wait_for_freed_memory(&mut self) -> Result<()> {
        // Waiting for any write would cost a commit for each refused `SET` with an `EXPIRE`.
        if mem::take(&mut self.may_free_memory) && self.batch.has_writes() {
            self.batch.wait_for_earlier_requests().map_err(without_effect)?;
        }

        // Even a write that has been acknowledged may be committed and not yet applied.
        self.applier.apply_entries_if_needed();
        Ok(())
    }

    fn drop_expired(&mut self, context: &mut Context, keys: &mut Vec<Box<[u8]>>) -> Result<()> {
        if context.dependencies.allows_stale_reads() {
            return Ok(());
        }

        let store = &context.node.store;
        let mut expired_keys = Vec::new();
        for key in keys.iter() {
            if looks_expired(&KeyRead::Stored(store.lock_for_read(key)), cluster_time_ms) {
                expired_keys.push(&**key);
            }
        }
        if expired_keys.is_empty() {
            return Ok(());
        }

        self.remove_expired(&expired_keys)?;

        // Wait until the leader's deletes are applied.
        self.prepare_scan(context)?;
        keys.retain(|key| store.version(key).is_some());
        Ok(())
    }

    fn count_keys(&mut self, context: &mut Context, database: u8) -> Result<usize> {
        self.prepare_scan(context)?;

        // An entry is applied one shard at a time, so the locks of the shards are not enough.
        let _apply_guard = self.applier.pause();
        Ok(context.node.store.count_keys(database))
    }

    fn begin_export(&mut self, context: &mut Context, databases: &[u8]) -> Result<Export> {
        let now_ms = self.prepare_scan(context)?;

        // As in `count_keys`, an entry must not be half applied.
        let _export_guard = self.applier.pause();
        Ok(context.node.export_store(databases, now_ms))
    }

    fn wait_for_replicas(&mut self, count: usize, timeout: Duration) -> usize {
        // The server commits the batch before a `WAIT`, but a program that embeds the node may not.
        // Once the batch has failed, no peer is known to have its writes. The commit reports why.
        if self.batch.wait_for_earlier_requests().is_err() {
            return 0;
        }

        self.forwarder.wait_for_replicas(&mut self.wait_index, count, timeout)
    }

    fn forward_script(
        &mut self,
        context: &mut Context,
        call: &ScriptCall,
    ) -> Result<ScriptOutcome> {
        if self.driver.is_ready_leader() {
            return Ok(ScriptOutcome::Declined);
        }

        // The leader admits the script's memory, because only its run decides what is written.
        context.node.admission().admit_any_write()?;
        self.batch.check_not_failed().map_err(without_effect)?;

        self.may_free_memory = true;
        let outcome = forward_script::forward(call, &mut self.batch)?;
        if matches!(outcome, ScriptOutcome::Appended(_)) {
            context.mark_written(WriteSource::Client);
        }
        Ok(outcome)
    }
}

impl RaftSession {
    pub(super) fn new(
        driver: Arc<Driver>,
        applier: Arc<Applier>,
        forwarder: Arc<Forwarder>,
        batch: ClientBatch,
    ) -> Self {
        RaftSession { driver, applier, forwarder, batch, wait_index: None, may_free_memory: false }
    }

    /// Adds a client's request to the batch, and notes that the connection has written.
    fn add_write(&mut self, context: &mut Context, request: &AtomicRequest) -> Result<WriteResult> {
        // If the batch has failed already, its error describes the earlier writes, not this one.
        self.batch.check_not_failed().map_err(without_effect)?;

        // The next `WAIT` must cover this write too.
        self.wait_index = None;
        for mutation in &request.mutations {
            self.may_free_memory |= mutation.may_free_memory(cluster_time_ms);
        }
        let result = self.batch.write(request)?;

        let is_aborted = matches!(result, WriteResult::Aborted);
        if !is_aborted && !request.is_read_only() {
            context.mark_written(WriteSource::Client);
        }
        Ok(result)
    }

    /// Returns whether a key that was missing at its `WATCH` has had a value since. The leader
    /// cannot tell from the key's version, because a delete leaves none. But this node applies the
    /// same entries, so its own trackers can.
    fn was_key_created(&mut self, trackers: &[KeyTracker]) -> Result<bool> {
        if trackers.is_empty() {
            return Ok(false);
        }

        // The client may have seen a value that this store has yet to get: in the result of its own
        // write, or at another node.
        self.batch.catch_up().map_err(not_stored)?;
        Ok(trackers.iter().any(KeyTracker::has_seen_value))
    }

    /// Waits until this replica may be read, and returns the value of `key`, even if it has
    /// expired.
    fn read_local<'n: 'k, 'k>(
        &mut self,
        context: &mut Context<'n>,
        key: &'k [u8],
    ) -> Result<KeyRead<'k>> {
        let allows_stale = context.dependencies.allows_stale_reads();
        self.batch.prepare_read(allows_stale).map_err(without_effect)?;

        // A client must see its own writes, which may be in entries that are not applied yet.
        if self.batch.has_writes()
            && let Some(copy) = self.batch.read_unapplied(key).map_err(without_effect)?
        {
            return Ok(KeyRead::Unapplied(copy.record));
        }

        let locked = context.node.store.lock_for_read(key);
        context.dependencies.depend_on(locked.position());
        Ok(KeyRead::Stored(locked))
    }

    /// Asks the leader to delete those of `keys` that have expired by its own clock.
    pub(super) fn remove_expired(&mut self, keys: &[&[u8]]) -> Result<()> {
        // The leader deletes any expired value that an operation finds, so reading is enough. If it
        // finds none, it appends nothing to the log.
        for some_keys in keys.chunks(EXPIRED_KEYS_PER_REQUEST) {
            let mut request = AtomicRequest::default();
            for key in some_keys {
                request.mutations.push(Mutation::Key(Operation::read(key, ResultKind::Flag)));
            }
            self.batch.write(&request).map_err(without_effect)?;
        }
        Ok(())
    }

    /// Passes the value of each key to `visit`. Only a stale read hides one that has expired.
    fn read_pass<'k>(
        &mut self,
        context: &mut Context,
        keys: &[&'k [u8]],
        visit: &mut MultiReadCallback,
    ) -> Result<ReadPass<'k>> {
        self.prepare_scan(context)?;

        // No entry is applied during the pass, so it sees all of a transaction or none of it.
        let _apply_guard = self.applier.pause();

        // Read the clock once, so that keys with the same expiry time expire together.
        let now = clock::global().now_bounds();
        let now_ms = now.cluster_ms;

        let allows_stale = context.dependencies.allows_stale_reads();
        let mut pass = ReadPass::default();
        for (index, &key) in keys.iter().enumerate() {
            let locked = context.node.store.lock_for_read(key);
            context.dependencies.depend_on(locked.position());

            let mut current = locked.entry().and_then(record::Entry::current);
            if current.is_none_or(|current| current.has_expired(|| now_ms)) {
                pass.has_gap = true;
                if allows_stale {
                    current = None;
                }
            }

            pass.bytes += LEADER_READ_OVERHEAD_BYTES + 2 * key.len();
            if let Some(current) = current {
                pass.hits += 1;
                pass.bytes += current.value.len();
                pass.is_in_doubt |= now.is_in_doubt(current.expiry_ms);
                if !allows_stale && current.has_expired(|| now_ms + LEADER_AHEAD_MS_MAX) {
                    pass.expiring_keys.push(key);
                }
            }
            visit(index, current)?;
        }
        Ok(pass)
    }

    /// Has the leader read all `keys` as one transaction, which also deletes those that have
    /// expired. Passes each value to `visit`, and returns the number of values.
    fn read_at_leader(&mut self, keys: &[&[u8]], visit: &mut MultiReadCallback) -> Result<usize> {
        let mut request = AtomicRequest { wants_results: true, ..AtomicRequest::default() };
        for key in keys {
            request.mutations.push(Mutation::Key(Operation::read(key, ResultKind::OldValue)));
            request.mutations.push(Mutation::Key(Operation::read(key, ResultKind::Expiry)));
        }

        let results = match self.batch.write(&request).map_err(without_effect)? {
            WriteResult::Evaluated(results) if results.len() == request.mutations.len() => results,
            _ => return Err(Error::refused("the leader's reply lacks the values of this read")),
        };

        let mut hits = 0;
        for (index, results_of_key) in results.chunks(2).enumerate() {
            let mut current = None;
            if let [OpResult::Bytes(value), OpResult::Integer(expiry_ms)] = results_of_key {
                // A negative number stands for a value that never expires.
                current = Some(CurrentValue { value, expiry_ms: u64::try_from(*expiry_ms).ok() });
                hits += 1;
            }
            visit(index, current)?;
        }
        Ok(hits)
    }
}

/// Returns whether the key has a value that has expired by the time `now_ms`.
#[inline]
fn looks_expired(read: &KeyRead, now_ms: impl FnOnce() -> u64) -> bool {
    match read {
        // Save a lookup in the common case.
        KeyRead::Stored(locked) if !locked.may_expire() => false,
        _ => {
            let current = read.entry().and_then(record::Entry::current);
            current.is_some_and(|current| current.has_expired(now_ms))
        }
    }
}

/// Rewords the error of a step that writes nothing for the client. Such a step may still wait for
/// the batch's earlier writes, and the error would then describe those writes.
fn without_effect(error: Error) -> Error {
    Error::Refused(nothing_changed(error.refusal()))
}

/// Like [`without_effect`], for a read that prepares a write. The error of a read promises nothing,
/// but the client of a write needs to know that it may retry.
fn not_stored(error: Error) -> Error {
    Error::Refused(nothing_changed(error.refusal()).or_promise(Outcome::NotStored))
}
