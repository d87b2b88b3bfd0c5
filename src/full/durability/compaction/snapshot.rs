//! Log compaction: replaces the log with a snapshot of the store.
//!
//! A client sets one counter a million times. The log now holds a million records, and a restart
//! would replay them all although only the last one matters. A snapshot holds just that one.
//!
//! # Taking a snapshot while clients write
//!
//! 1. **Rotate**: continue the log in a new segment.
//! 2. **Copy** the store to a temporary file, one shard at a time.
//! 3. **Publish**: fsync the file and the log, and rename the file. A snapshot with its final name
//!    is complete.
//! 4. **Delete** the older segments, once the new name is on disk.
//!
//! The copy does not show the store at any single moment, which makes it a *fuzzy snapshot*. Yet no
//! change is lost. A change from before the rotation is in the store when its shard is copied. A
//! later change is in the new log segment. It may be in the snapshot too, but merging a record
//! twice does no harm.
//!
//! This argument needs a record to be appended and merged under one lock, the shard's. Otherwise a
//! record could go into the old segment, reach the store only after its shard was copied, and be
//! deleted with that segment.
//!
//! The copy goes into [space that was reserved](crate::durability::disk::reserve) for it, so that
//! it succeeds even if the log has filled the disk.

use std::io;
use std::sync::atomic::Ordering;

use log::{debug, info, warn};

use crate::base::error::Result;
use crate::durability::disk::files::{FileLayer, publish, temporary_name};
use crate::durability::disk::reserve::{self, RESERVE_FILE, estimate_snapshot_bytes};
use crate::durability::format::frame::{Frame, Frames};
use crate::durability::format::open_segment::OpenSegment;
use crate::durability::format::segment::{
    DAMAGED_SUFFIX, DirectoryId, RAFT_HEADER_BYTES, RAFT_STATE, SegmentKind, SegmentName,
    SegmentNumber, is_unfinished_segment,
};
use crate::durability::write_ahead_log::WriteAheadLog;
use crate::store::KeyValueStore;
use crate::store::digest::SHARDS;

/// Copied records are written out once they have at least this many bytes.
pub(in crate::durability) const WRITE_THRESHOLD_BYTES: usize = 1024 * 1024;
/// A snapshot is fsynced whenever this many bytes have accumulated. If they were all left for the
/// end, an fsync of the log could have to wait for them.
pub(in crate::durability) const FSYNC_THRESHOLD_BYTES: u64 = 8 * 1024 * 1024;

/// The hooks through which Raft adds its own state to a snapshot of the store.
pub trait SnapshotHooks: Send + Sync {
    /// Returns the encoded records that precede the store's records in snapshot `number`.
    ///
    /// This also appends a *mark* to the log. Recovery skips the log records before the mark,
    /// because the returned state includes them.
    fn prefix_records(&self, number: SegmentNumber) -> Result<Vec<u8>>;

    /// Estimates how many bytes [`Self::prefix_records`] would return now.
    fn prefix_bytes(&self) -> u64;

    /// Called after the store has been copied. Records that this appends to the log are on disk
    /// before the snapshot is published. Not called if the log is read-only.
    fn on_copied(&self) {}

    /// Called when the snapshot is on disk and the log is writable.
    fn on_published(&self) {}

    /// Returns whether a snapshot is needed now, however short the log is.
    fn needs_snapshot(&self) -> bool {
        false
    }
}

/// Replaces all existing segments with a snapshot of `store`, and continues the log in a new
/// segment. If the log was read-only, it is writable afterwards.
///
/// `hooks` is `None` in eventual mode.
pub fn compact(
    log: &WriteAheadLog,
    store: &KeyValueStore,
    hooks: Option<&dyn SnapshotHooks>,
) -> Result<()> {
    let files = log.files.as_ref();
    let name = SegmentName { number: log.reserve_numbers(), kind: log.kind.snapshot_kind() };
    let next_log_number = name.number + 1;

    remove_unfinished_segments(files);

    // A read-only log cannot rotate. It gets its new segment after the snapshot has succeeded.
    let resume_position = if log.is_read_only() {
        Some(log.prepare_snapshot())
    } else {
        log.rotate(next_log_number)?;
        None
    };

    let published = write_with_hooks(log, store, hooks, name).and_then(|bytes| {
        // A log that is about to resume has no segment to fsync. Its mark waits in the buffer.
        if resume_position.is_none() {
            match hooks {
                Some(hooks) => sync_raft_log(log, hooks)?,
                None => sync_eventual_log(log),
            }
        }

        // Even a `publish` that fails may have renamed the file. Recovery would then ignore the
        // segment of a log that has not rotated, so that log must never resume there.
        if resume_position.is_some() {
            log.require_snapshot();
        }
        publish(files, &name.to_string())?;
        Ok(bytes)
    });
    let snapshot_bytes = match published {
        Ok(bytes) => bytes,
        Err(error) => {
            // This gives up the reserved space too. If the nodes that share a full disk all kept a
            // reserve that is too small, none of them could ever finish a snapshot.
            let _ = files.remove(&temporary_name(&name.to_string()));
            return Err(error);
        }
    };
    info!("compacted the log into a snapshot of {snapshot_bytes} bytes");

    // Do this before resuming, because the new log segment may need the space.
    if let Err(error) = remove_replaced_segments(files, name.number, &[]) {
        warn!(
            "cannot remove the files that the new snapshot replaces: {error}; the next compaction \
             or startup will try again"
        );
    }
    let replaced_snapshot_bytes = log.stats.snapshot_bytes.load(Ordering::Relaxed);
    log.record_compaction(snapshot_bytes);

    if let Some(position) = resume_position {
        log.resume(next_log_number, position)?;
    }
    if let Some(hooks) = hooks {
        hooks.on_published();
    }

    // The new snapshot has used up the reserve. Claim the space of the old one before the log or
    // another program does, but no more than the next snapshot needs if the data has shrunk. If
    // that fails, the compactor tries again as the log grows.
    let wanted_bytes = replaced_snapshot_bytes.min(estimate_snapshot_bytes(snapshot_bytes));
    let _ = reserve::extend(files, wanted_bytes);
    Ok(())
}

/// Removes the files that failed snapshots could not remove themselves. They only take up space, so
/// an error here must not prevent the next snapshot.
fn remove_unfinished_segments(files: &dyn FileLayer) {
    for name in files.names().unwrap_or_default() {
        if is_unfinished_segment(&name)
            && let Err(error) = files.remove(&name)
        {
            debug!("cannot remove the unfinished file {name}: {error}");
        }
    }
}

/// Writes Raft's state, if any, and then the store to a temporary file. Returns the file's size.
fn write_with_hooks(
    log: &WriteAheadLog,
    store: &KeyValueStore,
    hooks: Option<&dyn SnapshotHooks>,
    name: SegmentName,
) -> Result<u64> {
    let prefix_records = match hooks {
        Some(hooks) => hooks.prefix_records(name.number)?,
        None => Vec::new(),
    };
    Ok(write_temporary(log.files.as_ref(), name, log.directory_id, store, &prefix_records)?)
}

/// Makes durable the writes that ran during the copy, before the snapshot is published.
///
/// An `MSET` may have changed one shard after it was copied, and another before. The snapshot then
/// has half of the command, and only the log can supply the rest after a crash.
fn sync_eventual_log(log: &WriteAheadLog) {
    // A failing `fsync` logs the error and makes the log read-only. Keep the snapshot anyway: if
    // the disk is full, the node needs the space that publishing it frees.
    let _ = log.fsync();
}

/// Makes durable the log records that a Raft snapshot depends on, before it is published:
///
/// - The mark. Without it, recovery would take the whole new segment to be newer than the snapshot.
/// - The entries that were applied during the copy. If a power loss took them from the log but left
///   their effects in the snapshot, the node could assign their versions to different changes.
fn sync_raft_log(log: &WriteAheadLog, hooks: &dyn SnapshotHooks) -> Result<()> {
    hooks.on_copied();
    log.fsync()
}

/// Writes and fsyncs a snapshot under its temporary name, and returns its size.
pub fn write_temporary(
    files: &dyn FileLayer,
    name: SegmentName,
    directory_id: DirectoryId,
    store: &KeyValueStore,
    prefix_records: &[u8],
) -> io::Result<u64> {
    let file_name = temporary_name(&name.to_string());
    let file = files.create_from_reserve(RESERVE_FILE, &file_name)?;
    let mut segment = OpenSegment::begin(file, name, directory_id)?;

    // Add the records one by one, because together they may be too long for a single frame.
    let mut frames = Frames::default();
    frames.extend(name.kind.records(prefix_records));

    for shard in 0..SHARDS {
        // Copy to memory under the shard's lock, and write to the file after releasing it.
        store.for_each_in_shard(shard, |entry| push_record(&mut frames, name.kind, entry.bytes()));

        let is_last_shard = shard == SHARDS - 1;
        if frames.records_len() >= WRITE_THRESHOLD_BYTES || is_last_shard {
            for frame in frames.non_empty_mut() {
                write_frame(&mut segment, frame)?;
            }
            frames.clear(2 * WRITE_THRESHOLD_BYTES);
        }
    }

    // An empty frame marks the snapshot as complete.
    write_frame(&mut segment, &mut Frame::default())?;
    segment.fsync()?;

    // Cut off whatever is left of the reserved space.
    files.truncate_and_sync(&file_name, segment.len, segment.len)?;
    Ok(segment.len)
}

/// Adds a record of the store to a snapshot's frames. In Raft mode, it is wrapped in a Raft record.
fn push_record(frames: &mut Frames, kind: SegmentKind, record: &[u8]) {
    let frame = frames.frame_with_room_for(RAFT_HEADER_BYTES + record.len());
    if kind.is_raft() {
        frame.push(&[RAFT_STATE]);
        frame.push(&(record.len() as u32).to_le_bytes());
    }
    frame.push(record);
}

fn write_frame(segment: &mut OpenSegment, frame: &mut Frame) -> io::Result<()> {
    segment.append(frame)?;
    if segment.len - segment.synced >= FSYNC_THRESHOLD_BYTES {
        segment.fsync()?;
    }
    Ok(())
}

/// Removes the segments that snapshot `snapshot_number` replaces. Those in `salvaged` get the
/// [`DAMAGED_SUFFIX`] instead.
pub fn remove_replaced_segments(
    files: &dyn FileLayer,
    snapshot_number: SegmentNumber,
    salvaged: &[SegmentName],
) -> io::Result<()> {
    let mut replaced = SegmentName::parse_and_sort(&files.names()?);
    replaced.retain(|name| name.number < snapshot_number);

    for name in &replaced {
        let file_name = name.to_string();
        if salvaged.contains(name) {
            files.rename(&file_name, &format!("{file_name}{DAMAGED_SUFFIX}"))?;
        } else {
            files.remove(&file_name)?;
        }
    }
    files.fsync_directory()
}
