//! Reads the values as they were at one instant, while clients keep writing.
//!
//! An export has read `ann = 100` when a transaction moves 10 from `ann` to `bob`. If it then read
//! the new `bob`, the backup would have half of the transaction. Locking the store for the whole
//! export would stop all writes, and copying it first would double the memory.
//!
//! So an [`Export`] locks all shards only to give each an empty *undo log*, and then reads one
//! shard at a time. Until it has read a shard, a write there first copies the old value to the undo
//! log. This is *copy-on-write*, for single keys.
//!
//! Each page begins with those copies, so they pile up only while clients replace values faster
//! than the export is read. A write that keeps the value, such as `EXPIRE`, keeps no copy.
//!
//! All exports share one limit. The write that exceeds it discards the logs of one export. That
//! write succeeds, and the export fails.
//!
//! # Invariants
//!
//! - An unread shard's values at the instant are those that have been sent early, those in
//!   `replaced`, and what [`undo`] makes of the map. The shard reports each entry that enters or
//!   leaves its map.
//! - Only a value from the instant is kept, so a key costs one copy however often it changes.
//! - Lock order: a shard, then either one export's logs in one shard, or `is_discarded` of each
//!   export, the oldest first.
//!
//! # What is left out
//!
//! The limit does not count the copy of the one shard that is being sent. An entry's version may be
//! newer than the instant, because a backup has no versions.

use std::collections::HashMap;
use std::mem;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use super::digest::{SHARDS, shard_of};
use super::record::{Entry, Record};
use super::shard::Shard;
use super::totals::replace_summand;
use super::{KeyValueStore, Size};
use crate::base::hasher::KeyHashBuilder;
use crate::base::key_prefix::split_stored_key;
use crate::base::locks::lock;

/// How far all undo logs together may take a node beyond its limit. Without this margin, a full
/// node could not be exported while its clients write.
const MARGIN_BYTES: u64 = 32 * 1024 * 1024;

/// About how much memory a key or an entry takes in the store or a log, beside its own bytes.
const OVERHEAD_BYTES: u64 = 64;

/// An export in progress. Dropping it frees its undo logs.
pub(crate) struct Export {
    store: Arc<KeyValueStore>,
    undo_logs: Arc<UndoLogs>,
    /// The pairs of a database and a shard that are yet to be read. The last is read next.
    unread: Vec<(u8, usize)>,
    /// The rest of the shard that was read last.
    unsent: Vec<Entry>,
}

/// The error of an export whose undo logs were discarded, because they took too much memory.
#[derive(Debug, PartialEq)]
pub(crate) struct UndoLogsDiscarded;

impl Export {
    /// Begins an export of `databases` at this instant. `memory_bytes_max` is `--max-memory`.
    /// Without it, the limit is one and a half times the present data, and spares the last export.
    pub(crate) fn begin(
        store: &Arc<KeyValueStore>,
        databases: &[u8],
        now_ms: u64,
        memory_bytes_max: Option<u64>,
    ) -> Export {
        let by_shard = (0..SHARDS).map(|_| Mutex::default()).collect();
        let has_hard_limit = memory_bytes_max.is_some();
        let mut logs = UndoLogs { by_shard, has_hard_limit, now_ms, ..UndoLogs::default() };

        // Lock in ascending order, as transactions do.
        let mut shards: Vec<_> = (0..SHARDS).map(|index| store.lock(index)).collect();

        // A database that is empty in a shard needs no log there, whatever is written later.
        let mut unread: Vec<(u8, usize)> = Vec::new();
        for &database in databases {
            for index in (0..SHARDS).filter(|&index| shards[index].count_keys_in(database) > 0) {
                lock(&logs.by_shard[index]).push(UndoLog { database, ..UndoLog::default() });
                unread.push((database, index));
            }
        }

        let mut size = Size::default();
        for shard in &shards {
            size.accumulate(shard.size);
        }
        logs.free_bytes = match memory_bytes_max {
            Some(bytes_max) => i128::from(bytes_max) - i128::from(size.value_bytes()),
            None => i128::from(size.value_bytes() + OVERHEAD_BYTES * size.keys as u64) / 2,
        };

        let undo_logs = Arc::new(logs);
        for shard in &mut shards {
            shard.exports.push(Arc::clone(&undo_logs));
        }
        Export { store: Arc::clone(store), undo_logs, unread, unsent: Vec::new() }
    }

    /// Returns whether a database other than 0 has values that are yet to be read.
    pub(crate) fn has_other_databases(&self) -> bool {
        self.unread.iter().any(|&(database, _index)| database != 0)
    }

    /// Returns about how much memory this export's undo logs take.
    pub(crate) fn undo_bytes(&self) -> u64 {
        self.undo_logs.bytes()
    }

    /// Returns the next values, up to the one that brings them to `page_bytes`. The page is empty
    /// only at the end. After one error, every call fails.
    pub(crate) fn next_page(&mut self, page_bytes: usize) -> Result<Vec<Entry>, UndoLogsDiscarded> {
        let mut page = self.take_replaced(page_bytes);

        let mut bytes: usize = page.iter().map(|entry| entry.bytes().len()).sum();
        while bytes < page_bytes {
            if let Some(entry) = self.unsent.pop() {
                bytes += entry.bytes().len();
                page.push(entry);
            } else if let Some(values) = self.read_next_shard()? {
                self.unsent = values;
            } else {
                break;
            }
        }
        Ok(page)
    }

    /// Removes and returns copies, up to the one that brings them to `page_bytes`. They are sorted
    /// by database, because each change of the database costs a restore a round trip.
    fn take_replaced(&self, page_bytes: usize) -> Vec<Entry> {
        let mut page: Vec<Entry> = Vec::new();
        let mut bytes = 0;
        for &(database, index) in self.unread.iter().rev() {
            if bytes >= page_bytes || self.undo_bytes() == 0 {
                break;
            }

            self.undo_logs.update(database, index, |log| {
                while let Some(entry) = log.replaced.pop_if(|_| bytes < page_bytes) {
                    bytes += entry.bytes().len();
                    log.bytes -= cost(entry.bytes());
                    page.push(entry);
                }
            });
        }
        page
    }

    /// Returns the unsent values of one database in one shard, or `None` after the last.
    fn read_next_shard(&mut self) -> Result<Option<Vec<Entry>>, UndoLogsDiscarded> {
        let Some(&(database, index)) = self.unread.last() else { return Ok(None) };

        // Lock first. A write between these two lines would otherwise find no log to record it.
        let shard = self.store.lock(index);
        let log = self.undo_logs.remove(database, index).ok_or(UndoLogsDiscarded)?;
        self.unread.pop();

        let mut values = log.replaced;
        for entry in shard.entries().filter(|entry| database_of(entry) == Some(database)) {
            values.extend(undo(entry, log.changed.get(entry.key()), self.undo_logs.now_ms));
        }

        // The shard's writers need not wait while the log is freed.
        drop(shard);
        Ok(Some(values))
    }
}

impl Drop for Export {
    fn drop(&mut self) {
        for index in 0..SHARDS {
            self.store.lock(index).exports.retain(|logs| !Arc::ptr_eq(logs, &self.undo_logs));
        }
    }
}

impl KeyValueStore {
    /// Returns about how much memory the undo logs of all exports take.
    pub(crate) fn undo_bytes(&self) -> u64 {
        // Every shard lists every export.
        self.lock(0).exports.iter().map(|logs| logs.bytes()).sum()
    }
}

/// What happens to an entry in a shard's map.
#[derive(Clone, Copy)]
pub(super) enum MapChange {
    Insertion,
    Removal,
}

impl Shard {
    /// Tells the exports in progress about a change. Without any, this costs a single comparison.
    #[inline(always)]
    pub(super) fn notify_exports(&self, hash: u64, entry: &Entry, change: MapChange) {
        if !self.exports.is_empty() {
            self.update_undo_logs(hash, entry, change);
        }
    }

    #[cold]
    #[inline(never)]
    fn update_undo_logs(&self, hash: u64, entry: &Entry, change: MapChange) {
        let mut bytes = 0;
        let mut lowest_limit = u64::MAX;
        for logs in &self.exports {
            logs.record(shard_of(hash), entry, change);
            bytes += logs.bytes();
            lowest_limit = lowest_limit.min(logs.bytes_max());
        }

        if bytes > lowest_limit {
            self.enforce_export_limit();
        }
    }

    /// If all exports together keep too much, ends the one that keeps the most. The oldest may be a
    /// healthy export, whose reader takes its copies as fast as they are made.
    fn enforce_export_limit(&self) {
        // The usual case needs no lock, which the writers of all shards would share.
        if matches!(&self.exports[..], [only] if !only.has_hard_limit) {
            return;
        }

        // Decide under all locks, or two writers could each end one of the last two exports.
        let mut running: Vec<_> =
            self.exports.iter().map(|logs| (logs, lock(&logs.is_discarded))).collect();
        running.retain(|(_logs, is_discarded)| !**is_discarded);
        let bytes: u64 = running.iter().map(|(logs, _)| logs.bytes()).sum();
        let is_last = running.len() == 1;

        if let Some((largest, is_discarded)) =
            running.iter_mut().max_by_key(|(logs, _)| logs.bytes())
            && (largest.has_hard_limit || !is_last)
            && bytes > largest.bytes_max()
        {
            **is_discarded = true;
            let largest: &UndoLogs = largest;

            // Freeing the copies takes long, and other writers may be waiting for these locks.
            drop(running);
            largest.discard();
        }
    }
}

/// The undo logs of one export. They are outside the shards, so that a writer can discard them all
/// while it holds the lock of one shard.
#[derive(Default)]
pub(super) struct UndoLogs {
    /// For each shard, a log for each database that is yet to be read there. With a single mutex,
    /// the writers of all shards would take turns.
    by_shard: Vec<Mutex<Vec<UndoLog>>>,
    /// The sum of the logs' `bytes`.
    bytes: AtomicU64,
    /// Set before the logs are freed, so that they no longer count against other exports.
    is_discarded: Mutex<bool>,
    /// How far the data was below the limit at the instant, or negative.
    free_bytes: i128,
    /// How much the data has grown since, or negative. Deletes make room for their own copies.
    growth_bytes: AtomicI64,
    /// Whether that limit is `--max-memory`. If not, one export may keep a whole copy of the data.
    has_hard_limit: bool,
    /// Values that have expired by this time are left out.
    now_ms: u64,
}

impl UndoLogs {
    fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Returns how much memory the logs of all exports may take.
    fn bytes_max(&self) -> u64 {
        let free_bytes = self.free_bytes - i128::from(self.growth_bytes.load(Ordering::Relaxed));

        // Writes from peers can take the data itself beyond the limit. The margin then remains.
        MARGIN_BYTES.saturating_add(u64::try_from(free_bytes.max(0)).unwrap_or(u64::MAX))
    }

    fn record(&self, index: usize, entry: &Entry, change: MapChange) {
        let Some(database) = database_of(entry) else { return };
        let entry_bytes = cost(entry.bytes()) as i64;

        match change {
            MapChange::Insertion => {
                self.growth_bytes.fetch_add(entry_bytes, Ordering::Relaxed);
                self.update(database, index, |log| log.record_insertion(entry));
            }
            MapChange::Removal => {
                self.growth_bytes.fetch_sub(entry_bytes, Ordering::Relaxed);
                self.update(database, index, |log| log.record_removal(entry, self.now_ms));
            }
        }
    }

    /// Lets `change` modify one log, unless that log has been read or discarded.
    fn update(&self, database: u8, index: usize, change: impl FnOnce(&mut UndoLog)) {
        let mut logs = lock(&self.by_shard[index]);
        let Some(log) = logs.iter_mut().find(|log| log.database == database) else { return };

        let old_bytes = log.bytes;
        change(log);
        replace_summand(&self.bytes, old_bytes, log.bytes);
    }

    /// Removes and returns one log, unless it has been discarded.
    fn remove(&self, database: u8, index: usize) -> Option<UndoLog> {
        let mut logs = lock(&self.by_shard[index]);
        let position = logs.iter().position(|log| log.database == database)?;

        let log = logs.swap_remove(position);
        self.bytes.fetch_sub(log.bytes, Ordering::Relaxed);
        Some(log)
    }

    /// Frees the logs. The export fails when it misses one.
    fn discard(&self) {
        for logs in &self.by_shard {
            let removed = mem::take(&mut *lock(logs));
            self.bytes.fetch_sub(removed.iter().map(|log| log.bytes).sum(), Ordering::Relaxed);
        }
    }
}

/// How the values of one database in one shard have changed since an export began.
#[derive(Default)]
struct UndoLog {
    database: u8,
    /// The values from the instant that have left the map, and have not been sent.
    replaced: Vec<Entry>,
    /// The keys whose entries in the map were stored after the instant.
    changed: HashMap<Box<[u8]>, Changed, KeyHashBuilder>,
    /// About how much memory `replaced` and `changed` take.
    bytes: u64,
}

/// How an entry in the map differs from the key's entry at the instant.
enum Changed {
    /// The key was missing, or its old value has been copied.
    Value,
    /// The value is the same, so there is no copy. This was its expiry.
    Expiry(Option<u64>),
}

impl UndoLog {
    /// Keeps a copy of the key's value from the instant, if `entry` has that value.
    fn record_removal(&mut self, entry: &Entry, now_ms: u64) {
        let changed = self.changed.remove(entry.key());
        if changed.is_some() {
            self.bytes -= cost(entry.key());
        }

        if let Some(old) = undo(entry, changed.as_ref(), now_ms) {
            self.bytes += cost(old.bytes());
            self.replaced.push(old);
        }
    }

    /// Every write removes the key's entry and inserts one, even `EXPIRE` or a refused `SET NX`. If
    /// the value has stayed the same, this drops the copy that the removal has just made.
    fn record_insertion(&mut self, entry: &Entry) {
        let is_same = |old: &mut Entry| old.key() == entry.key() && old.value() == entry.value();

        let mut changed = Changed::Value;
        if let Some(old) = self.replaced.pop_if(is_same) {
            self.bytes -= cost(old.bytes());
            changed = Changed::Expiry(old.expiry_ms());
        }
        self.changed.insert(entry.key().into(), changed);
        self.bytes += cost(entry.key());
    }
}

/// Returns what an entry of the map was at the instant, unless its value is newer or had expired.
fn undo(entry: &Entry, changed: Option<&Changed>, now_ms: u64) -> Option<Entry> {
    let record = match changed {
        None => entry.record(),
        Some(&Changed::Expiry(expiry_ms)) => Record { expiry_ms, ..entry.record() },
        Some(Changed::Value) => return None,
    };
    record.live_version(now_ms).map(|_| Entry::new(&record))
}

/// Returns the database of a value, or `None` for a tombstone.
fn database_of(entry: &Entry) -> Option<u8> {
    (!entry.is_tombstone()).then(|| split_stored_key(entry.key()).0)
}

fn cost(bytes: &[u8]) -> u64 {
    OVERHEAD_BYTES + bytes.len() as u64
}

#[cfg(test)]
mod tests;
