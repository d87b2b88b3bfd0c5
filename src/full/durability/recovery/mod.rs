//! Crash recovery: rebuilds a node's state from its files, however the previous process ended.
//!
//! Suppose the power failed during a compaction. The directory now holds `2.snapshot`, `3.log`,
//! half of `4.snapshot.tmp`, and a `5.log` whose last frame is incomplete. Recovery takes three
//! steps:
//!
//! 1. [`inspection`] reads the headers, checks that no file is missing or foreign, and picks
//!    the newest complete snapshot and all later logs: segments 2, 3 and 5.
//! 2. [`replay`] reads their frames, and worker threads apply the records. In eventual mode
//!    the order does not matter, so all processors can merge at once. Raft mode uses one worker.
//! 3. [`clean_up_files`] discards the unfinished snapshot, cuts off the incomplete frame, and
//!    fsyncs the rest, so that no client sees data which the next power loss could take back.
//!
//! [`recover`] runs the first two steps and changes no file. If it fails, the directory is exactly
//! as the operator left it.
//!
//! A first reading can skip the other files. [`first_start`] and [`last_port`] refuse a directory
//! that may belong to another program or node, [`clock_repair`] is `--restamp`, and [`viewer`]
//! reads for `kvstore inspect`.

pub mod clock_repair;
pub(super) mod first_start;
pub mod inspection;
pub(super) mod last_port;
pub mod replay;
pub mod viewer;

use std::io;
use std::panic::resume_unwind;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Instant;

use crossbeam_channel::bounded;

use self::inspection::{Recovered, RecoveryContext, describe_corruption, inspect};
use self::replay::{BATCH_BYTES, RecordBatch, read_segments};
use crate::base::error::{Error, Result};
use crate::base::locks::{explain_spawn_error, lock};
use crate::base::types::{LogPosition, Timestamp};
use crate::durability::disk::files::FileLayer;
use crate::durability::disk::reserve::RESERVE_FILE;
use crate::durability::format::segment::{SegmentName, is_unfinished_segment};
use crate::store::KeyValueStore;
use crate::store::expiry_update::decode_log;

/// Where recovery sends the records that it reads.
#[derive(Clone, Copy)]
pub enum RecoveryTarget<'t> {
    /// Eventual mode: the records are merged into this store, in any order.
    Store(&'t KeyValueStore),
    /// Raft mode: the records are passed to this callback, in order.
    ReplicatedLog(&'t ReplayCallback<'t>),
}

/// Receives each batch of Raft records, and then `None` to mark the end.
pub type ReplayCallback<'t> = dyn Fn(Option<&RecordBatch>) -> Result<()> + Sync + 't;

/// Passes all records stored in `files` to `target`. Changes no file.
pub fn recover(
    files: &dyn FileLayer,
    target: RecoveryTarget,
    context: &RecoveryContext,
) -> Result<Recovered> {
    let started_at = Instant::now();
    let mut recovered = inspect(files, context)?;

    match target {
        RecoveryTarget::Store(store) => {
            // Starting a thread takes longer than merging a little data, so use at most one worker
            // per batch.
            let processors = thread::available_parallelism().map_or(1, usize::from);
            let batches = 1 + recovered.bytes() as usize / BATCH_BYTES;
            let worker_count = processors.min(batches);

            let merger = BatchMerger::new(store);
            replay_on_workers(files, &mut recovered, worker_count, &|batch| merger.merge(batch))?;
            recovered.max_timestamp = merger.finish();
        }
        RecoveryTarget::ReplicatedLog(callback) => {
            // A single worker keeps the batches in order.
            let apply = |batch: &RecordBatch| replay_raft_batch(callback, batch, context);
            replay_on_workers(files, &mut recovered, 1, &apply)?;
            callback(None)?;
        }
    }

    recovered.elapsed = started_at.elapsed();
    Ok(recovered)
}

/// Reads the segments on this thread, while `worker_count` other threads `apply` the batches.
fn replay_on_workers(
    files: &dyn FileLayer,
    recovered: &mut Recovered,
    worker_count: usize,
    apply: &(dyn Fn(&RecordBatch) -> Result<()> + Sync),
) -> Result<()> {
    thread::scope(|scope| {
        // A channel without capacity bounds memory use: each thread holds at most one batch.
        let (sender, receiver) = bounded(0);

        let mut workers = Vec::new();
        for _ in 0..worker_count {
            let batches = receiver.clone();
            let builder = thread::Builder::new().name("recovery".into());
            let spawned = builder.spawn_scoped(scope, move || -> Result<()> {
                for batch in batches {
                    apply(&batch)?;
                }
                Ok(())
            });

            // As an I/O error, this would pass for a file that cannot be read.
            let worker =
                spawned.map_err(|error| Error::Fatal(explain_spawn_error(error).to_string()))?;
            workers.push(worker);
        }

        // Leave the workers as the only receivers. If they all fail, `send` then returns an error
        // instead of blocking forever.
        drop(receiver);
        let read_result = read_segments(files, recovered, &mut |batch| {
            let sent = sender.send(batch);
            sent.map_err(|_| Error::Fatal("all recovery threads have failed".into()))
        });
        drop(sender);

        // Report a worker's error first, because it may be the cause of the reader's.
        for worker in workers {
            worker.join().unwrap_or_else(|panic| resume_unwind(panic))?;
        }
        read_result
    })
}

/// Passes a batch to Raft's callback, and adds the file name and offset to an error.
fn replay_raft_batch(
    callback: &ReplayCallback,
    batch: &RecordBatch,
    context: &RecoveryContext,
) -> Result<()> {
    callback(Some(batch)).map_err(|error| match error {
        Error::Corrupt(reason) => {
            context.damage_error(&describe_corruption(batch.name, batch.offset, &reason))
        }
        other => unknown_record_error(batch.name, batch.offset, &other),
    })
}

/// Merges batches into a store, from several threads and in any order.
pub(super) struct BatchMerger<'s> {
    store: &'s KeyValueStore,
    /// The highest timestamp seen so far.
    max_timestamp: AtomicU64,
    /// Encoded expiry updates that could not be applied yet. Such an update carries no value, and
    /// the record that does may be in a batch that another worker has not finished.
    deferred_updates: Mutex<Vec<u8>>,
}

impl<'s> BatchMerger<'s> {
    pub(super) fn new(store: &'s KeyValueStore) -> Self {
        BatchMerger { store, max_timestamp: AtomicU64::new(0), deferred_updates: Mutex::default() }
    }

    pub(super) fn merge(&self, batch: &RecordBatch) -> Result<()> {
        for update in self.store.decode_for_merge(&batch.records) {
            let update =
                update.map_err(|error| unknown_record_error(batch.name, batch.offset, &error))?;

            let is_value_missing = self.store.merge_update(&update, skip_logging).is_none();
            if is_value_missing {
                update.encode(&mut lock(&self.deferred_updates));
            }
            self.max_timestamp.fetch_max(update.record.version.timestamp(), Ordering::Relaxed);
        }
        Ok(())
    }

    /// Applies the deferred updates, and returns the highest timestamp of all records.
    pub(super) fn finish(self) -> Timestamp {
        // If a value is still missing now, it has been deleted or lost, and the update is dropped.
        for update in decode_log(&lock(&self.deferred_updates)).flatten() {
            self.store.merge_update(&update, skip_logging);
        }
        self.max_timestamp.into_inner()
    }
}

/// Stands in for the log's `append` during recovery, when the records are in the log already.
fn skip_logging(_record: &[u8]) -> LogPosition {
    0
}

/// Returns the error for a record that cannot be decoded. Its frame has a valid checksum, so this
/// is not corruption: a newer version of the program must have written it.
pub(crate) fn unknown_record_error(name: SegmentName, offset: u64, error: &Error) -> Error {
    Error::Fatal(format!(
        "{name} has a record after offset {offset} that this program cannot decode: {error}; use \
         the kvstore version that wrote it, or a newer one"
    ))
}

/// Discards obsolete files, cuts off a torn write, and makes all recovered data durable.
///
/// Being readable does not prove that data is on disk. After a failed fsync, the page cache may
/// hold pages that are marked clean but were never stored, and another fsync would skip them. So
/// all bytes that are not known to be on disk are written again before they are fsynced.
pub fn clean_up_files(files: &dyn FileLayer, recovered: &Recovered) -> io::Result<()> {
    // Free space before writing anything, because the disk may be full.
    discard_obsolete_files(files, recovered)?;

    for segment in &recovered.segments {
        let name = segment.name.to_string();
        if let Some(patch) = &segment.patch {
            files.overwrite(&name, patch.offset, &patch.frames)?;
        }
        files.truncate_and_sync(&name, segment.synced, segment.len)?;
    }
    files.fsync_directory()
}

/// Discards the files in [`Recovered::obsolete`].
pub(super) fn discard_obsolete_files(
    files: &dyn FileLayer,
    recovered: &Recovered,
) -> io::Result<()> {
    // The previous process may have died right after renaming a snapshot. That name must be on disk
    // before the segments that the snapshot replaces are removed.
    files.fsync_directory()?;

    for name in &recovered.obsolete {
        if is_unfinished_segment(name) {
            // An unfinished snapshot occupies the reserved space. Keep that for the next attempt.
            files.rename(name, RESERVE_FILE)?;
        } else {
            files.remove(name)?;
        }
    }
    Ok(())
}
