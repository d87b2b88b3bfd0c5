//! The second step of [recovery](super): reads the frames of each segment, and decides
//! where the segment ends.
//!
//! A log has the frames A, B and C, and B fails its checksum. There are two explanations:
//!
//! - A **torn write**. The power failed before B was fsynced, and the disk happened to store C but
//!   only part of B. The fsync policy allows the loss of both, so the node must start, with a log
//!   that ends after A.
//! - **Corruption**. B was on disk and changed later. Ending the log after A would silently lose
//!   durable writes, so the node must refuse to start.
//!
//! To tell them apart, each frame records in its `synced` field how much of the segment was on disk
//! when the frame was written. If C's `synced` lies beyond the start of B, then B had been fsynced
//! and is corrupt. The same holds if a later log segment has frames, because a segment is fsynced
//! completely before the next one is used. A snapshot is fsynced before it gets its name, so it is
//! never torn. And the [manifest](crate::durability::format::manifest) has a length up to which
//! each log was on disk. After a graceful stop, that is the whole log. In eventual mode, a
//! [witness for the last frame](crate::durability::write_ahead_log::last_frame) raises that length
//! soon after each fsync.
//!
//! In Raft mode, the [recent frames](crate::durability::format::recent_frames) have a `synced`
//! field too. If only they show that B was on disk, the log ends after A, and
//! `Recovered::short_log` reports the loss.
//!
//! Without such evidence, a bad frame counts as torn. Corruption of a frame that was written just
//! before a crash therefore goes undetected.

use std::io::{self, BufReader, Cursor, Read};
use std::mem;
use std::time::{Duration, Instant};

use log::{error, info, warn};

use super::inspection::{Recovered, SegmentFile, describe_corruption};
use crate::base::crc32::{RangeCrc, crc32};
use crate::base::error::Result;
use crate::base::startup_status;
use crate::durability::disk::files::{FileLayer, MIB};
use crate::durability::format::frame::{CHECKSUMMED_FROM, FrameHeader, read_frame};
use crate::durability::format::recent_frames::{RECENT_FRAMES_FILE, find_patch};
use crate::durability::format::segment::{FRAME_HEADER_BYTES, PREALLOCATE_BYTES, SegmentName};

/// A batch is passed on as soon as its records have at least this many bytes.
pub const BATCH_BYTES: usize = 256 * 1024;
/// How many bytes are read from a file at a time.
const READ_BUFFER_BYTES: usize = 256 * 1024;
/// How often the startup status is updated while a long segment is being read.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The records of consecutive frames of one segment.
pub struct RecordBatch {
    /// The segment that the records come from.
    pub name: SegmentName,
    /// The file offset at which reading of this batch began, for error messages.
    pub offset: u64,
    /// The encoded records, back to back.
    pub records: Vec<u8>,
}

/// Receives the batches, in the order of the files.
type BatchCallback<'c> = dyn FnMut(RecordBatch) -> Result<()> + 'c;

/// A frame that could not be read.
#[derive(Clone, Copy)]
pub(super) struct BadFrame {
    /// The offset in the file at which the frame starts.
    pub offset: u64,
    /// What is wrong with the frame, for the operator.
    pub reason: &'static str,
}

/// The result of reading a segment from its start.
struct SegmentScan {
    /// How many bytes the valid frames prove to have been on disk.
    synced: u64,
    /// The frame at which reading stopped, or `None` if the whole segment is valid.
    bad_frame: Option<BadFrame>,
}

/// Reads the segments that the inspection has selected, oldest first, and passes their records to
/// `on_batch`.
///
/// This changes no file. It updates `len`, `synced` and `patch` of each segment in `recovered`,
/// which tells [`clean_up_files`](super::clean_up_files) what to cut off and to write.
pub fn read_segments(
    files: &dyn FileLayer,
    recovered: &mut Recovered,
    on_batch: &mut BatchCallback,
) -> Result<()> {
    let mut record_count = 0;
    let mut count_and_forward = |batch: RecordBatch| {
        record_count += batch.name.kind.records(&batch.records).count() as u64;
        on_batch(batch)
    };

    for index in 0..recovered.segments.len() {
        let is_last_log = recovered.is_last_log(index);
        let segment = &mut recovered.segments[index];
        if is_last_log && segment.name.kind.is_raft() {
            segment.patch = find_patch(files, segment.name, segment.header.salt)?;
        }

        let scan = read_frames(files, segment, &mut count_and_forward)?;

        // All other segments were completely on disk before the last log got its first frame.
        segment.synced = if is_last_log { scan.synced } else { segment.len };

        if let Some(bad_frame) = scan.bad_frame {
            handle_bad_frame(files, recovered, index, bad_frame, &mut count_and_forward)?;
        }

        // Say this only now, so that it does not precede an error about the same log.
        let segment = &recovered.segments[index];
        if segment.patch.is_some() {
            info!(
                "{}: taking the last writes from the file {RECENT_FRAMES_FILE}, which is normal \
                 after a power loss or for a copied directory",
                segment.name
            );
        }
    }

    recovered.records = record_count;
    Ok(())
}

/// Decides whether a bad frame in the segment at `index` is torn or corrupt.
///
/// A torn frame becomes the end of the segment. Corruption is an error, unless the node may
/// salvage: then the valid frames after the bad one are passed to `on_batch`.
fn handle_bad_frame(
    files: &dyn FileLayer,
    recovered: &mut Recovered,
    index: usize,
    bad_frame: BadFrame,
    on_batch: &mut BatchCallback,
) -> Result<()> {
    let BadFrame { offset, reason } = bad_frame;
    let is_last_log = recovered.is_last_log(index);
    let saved_len = recovered.saved_len(recovered.segments[index].name);
    let segment = &recovered.segments[index];
    let name = segment.name;

    let mut tail = Vec::new();
    open_at(files, segment, offset)?.read_to_end(&mut tail)?;
    let later_frames = find_frames(&tail, offset, segment);

    // The zeros at the end may be preallocated, unless they lie within the saved length.
    let may_be_preallocated = is_last_log && name.kind.is_raft();
    let mut zeros = if may_be_preallocated { count_preallocated_zeros(&tail) } else { 0 };
    zeros = zeros.min(segment.len.saturating_sub(saved_len) as usize);

    if !was_synced(recovered, index, offset, &later_frames) {
        // If the recent frames prove that the log was longer, this is not a torn write. Startup
        // reports that loss instead, once it knows whether the node has peers.
        let is_short = recovered.note_log_end(name, offset);

        // Nothing but zeros is how a preallocated log normally ends after a crash.
        if tail.len() > zeros && !is_short {
            warn!(
                "{name}: found a torn write at offset {offset} ({reason}), which is normal after \
                 a crash or a power loss; discarding the last {} bytes{}",
                tail.len(),
                zeros_note(zeros)
            );
        }
        recovered.segments[index].len = offset;
        return Ok(());
    }

    recovered.fail_or_salvage(&describe_corruption(name, offset, reason))?;
    recovered.salvaged.push(name);
    report_salvage(&recovered.segments[index], &tail, &later_frames, zeros, saved_len);

    let mut records = Vec::new();
    for frame in &later_frames {
        records.extend_from_slice(frame.records);
    }
    on_batch(RecordBatch { name, offset, records })
}

/// Logs how much of `tail`, which starts with a corrupt frame, is lost. Valid frames are not lost,
/// and neither are the last `zeros` bytes, which may have been preallocated. If the file ends
/// before `saved_len`, the rest is lost too.
fn report_salvage(
    segment: &SegmentFile,
    tail: &[u8],
    kept_frames: &[FoundFrame],
    zeros: usize,
    saved_len: u64,
) {
    let mut kept = 0;
    for frame in kept_frames {
        kept += FRAME_HEADER_BYTES + frame.records.len();
    }

    // The last kept frame may itself end with zeros, which must not be counted twice.
    let frames_end = kept_frames.last().map_or(0, |frame| frame.end);
    let after_frames = &tail[frames_end..];
    let zeros = zeros.min(after_frames.len());

    if segment.name.kind.is_snapshot() {
        // Nothing records the length of a snapshot, so any number of frames may have been cut off.
        if !ends_with_empty_frame(after_frames, segment.header.salt) {
            error!(
                "{}: salvage: an unknown amount of data is lost, because the end of the snapshot \
                 is missing or damaged; {kept} bytes after the corrupt frame are kept",
                segment.name
            );
            return;
        }
        kept += FRAME_HEADER_BYTES;
    }

    // A log that does not end with a valid frame may have been cut short too. Its saved length
    // shows only a part of that loss, because the log may have grown after the length was saved.
    let cut_off = saved_len.saturating_sub(segment.len);
    let may_be_cut = segment.name.kind.is_log() && after_frames.len() > zeros;
    let at_least = if may_be_cut || cut_off > 0 { "at least " } else { "" };

    let lost = (tail.len() - kept - zeros) as u64 + cut_off;
    error!(
        "{}: salvage: {at_least}{lost} bytes are lost; {kept} bytes after the corrupt frame are \
         kept{}",
        segment.name,
        zeros_note(zeros)
    );
}

/// Returns whether `bytes` ends as a snapshot does. [`find_frames`] skips that empty frame.
pub(super) fn ends_with_empty_frame(bytes: &[u8], salt: u32) -> bool {
    let Some(header_bytes) = bytes.last_chunk() else {
        return false;
    };
    let header = FrameHeader::decode(header_bytes);
    header.records_len == 0 && header.checksum == crc32(salt, &header_bytes[CHECKSUMMED_FROM..])
}

/// Returns whether anything proves that the bad frame at `offset` in the segment at `index` was
/// once on disk. If so, the frame is corrupt and not torn.
pub(super) fn was_synced(
    recovered: &Recovered,
    index: usize,
    offset: u64,
    later_frames: &[FoundFrame],
) -> bool {
    let is_last_log = recovered.is_last_log(index);
    let saved_len = recovered.saved_len(recovered.segments[index].name);
    let has_later_witness = later_frames.iter().any(|frame| frame.synced > offset);

    !is_last_log || offset < saved_len || has_later_witness
}

/// Returns the end of a message about a file whose last `zeros` bytes may have been preallocated.
/// Nothing tells such zeros from erased frames, so the message must mention them.
fn zeros_note(zeros: usize) -> String {
    if zeros == 0 {
        return String::new();
    }
    format!(
        ". The file ends with {zeros} zeros. They are normally unused space, but if a disk fault \
         or an incomplete copy has put them there, acknowledged writes are missing"
    )
}

/// Opens a segment for reading from `offset` on, with its patch in place of the zeros in the file.
pub(super) fn open_at(
    files: &dyn FileLayer,
    segment: &SegmentFile,
    offset: u64,
) -> io::Result<Box<dyn Read>> {
    let name = segment.name.to_string();
    let input = files.read(&name, offset)?.input;
    let Some(patch) = &segment.patch else {
        return Ok(input);
    };

    let before_patch = input.take(patch.offset.saturating_sub(offset));
    let mut within_patch = Cursor::new(patch.frames.clone());
    within_patch.set_position(offset.saturating_sub(patch.offset));
    let after_patch = files.read(&name, offset.max(patch.end()))?.input;
    Ok(Box::new(before_patch.chain(within_patch).chain(after_patch)))
}

/// Counts the zeros at the end of `tail`, up to as many as the log preallocates.
pub(super) fn count_preallocated_zeros(tail: &[u8]) -> usize {
    let candidates = tail.iter().rev().take(PREALLOCATE_BYTES as usize);
    candidates.take_while(|byte| **byte == 0).count()
}

/// Passes the records of a segment to `on_batch`, up to the end or the first bad frame.
fn read_frames(
    files: &dyn FileLayer,
    segment: &SegmentFile,
    on_batch: &mut BatchCallback,
) -> Result<SegmentScan> {
    let SegmentFile { name, len, header, .. } = *segment;
    let mut offset = header.first_frame_offset(name.kind);
    let mut input = BufReader::with_capacity(READ_BUFFER_BYTES, open_at(files, segment, offset)?);

    // The header was fsynced before any frame was written.
    let mut synced = offset;
    let mut batch = RecordBatch { name, offset, records: Vec::new() };
    let mut reported_at = Instant::now();

    let bad_frame = loop {
        // A log may end after any frame, but a snapshot only after an empty one.
        if offset == len && name.kind.is_log() {
            break None;
        }
        let frame = match read_frame(&mut input, len - offset, header.salt, &mut batch.records)? {
            Ok(frame) => frame,
            Err(reason) => break Some(BadFrame { offset, reason }),
        };
        let frame_end = offset + frame.frame_len() as u64;
        if frame.records_len == 0 {
            if name.kind.is_snapshot() && frame_end == len {
                break None;
            }
            break Some(BadFrame { offset, reason: "unexpected empty frame" });
        }

        // A frame can only vouch for bytes that were written before it.
        synced = synced.max(frame.synced.min(offset));
        offset = frame_end;

        if batch.records.len() >= BATCH_BYTES {
            let next_batch = RecordBatch { name, offset, records: Vec::new() };
            on_batch(mem::replace(&mut batch, next_batch))?;
        }
        if reported_at.elapsed() >= PROGRESS_INTERVAL {
            let progress = format!("{} of {} MiB of {name}", offset / MIB, len / MIB);
            startup_status::set_step(format!("reading the data: {progress}"));
            reported_at = Instant::now();
        }
    };

    if !batch.records.is_empty() {
        on_batch(batch)?;
    }
    Ok(SegmentScan { synced, bad_frame })
}

/// A valid frame that [`find_frames`] has found.
pub(super) struct FoundFrame<'b> {
    /// See [`FrameHeader::synced`].
    synced: u64,
    pub records: &'b [u8],
    /// The offset in the tail at which the frame ends.
    pub end: usize,
}

/// Finds all valid, non-empty frames in `tail`, which starts at `tail_offset` in `segment`.
///
/// The length field of a bad frame cannot be trusted, so the next frame may start at any byte. A
/// stored value can look like the header of a long frame at every one of them, and computing each
/// checksum from scratch would take quadratic time. [`RangeCrc`] avoids that.
pub(super) fn find_frames<'b>(
    tail: &'b [u8],
    tail_offset: u64,
    segment: &SegmentFile,
) -> Vec<FoundFrame<'b>> {
    let checksums = RangeCrc::new(tail);
    let mut frames = Vec::new();
    let mut start = 0;

    while let Some((header, rest)) = tail[start..].split_first_chunk() {
        let header = FrameHeader::decode(header);
        let end = start.saturating_add(header.frame_len());

        // The cheap tests come first. A real frame never claims that bytes after its own start were
        // on disk.
        let is_plausible = header.records_len > 0
            && header.records_len <= rest.len()
            && header.synced <= tail_offset + start as u64;
        let has_valid_checksum = is_plausible
            && checksums.checksum(segment.header.salt, start + CHECKSUMMED_FROM..end)
                == header.checksum;

        // Among millions of candidates a checksum can match by chance, so check the records too.
        if has_valid_checksum && consists_of_records(&rest[..header.records_len], segment) {
            let records = &rest[..header.records_len];
            frames.push(FoundFrame { synced: header.synced, records, end });
            start = end;
        } else {
            start += 1;
        }
    }
    frames
}

/// Returns whether `bytes` can be split into valid records with nothing left over.
fn consists_of_records(bytes: &[u8], segment: &SegmentFile) -> bool {
    let decoded_bytes: usize = segment.name.kind.records(bytes).map(<[u8]>::len).sum();
    decoded_bytes == bytes.len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::durability::format::frame::Frame;
    use crate::durability::format::segment::{DirectoryId, Header, SegmentKind};
    use crate::store::record::{Entry, Record};
    use crate::store::version::Version;

    const SALT: u32 = 0x5A17_0001;

    fn example_segment() -> SegmentFile {
        let name = SegmentName { number: 1, kind: SegmentKind::Log };
        let header = Header::new(SALT, DirectoryId(1));
        SegmentFile { name, len: 0, synced: 0, header, patch: None }
    }

    /// Returns a frame whose only value consists of 20,000 plausible frame headers.
    fn frame_full_of_fake_headers() -> Frame {
        let mut value = Vec::new();
        for number in 0..20_000u32 {
            let checksum = number;
            let records_len = 400_000 - 16 * number;
            let synced = u64::from(number % 500);
            value.extend_from_slice(&checksum.to_le_bytes());
            value.extend_from_slice(&records_len.to_le_bytes());
            value.extend_from_slice(&synced.to_le_bytes());
        }

        let version = Version { time: 1, origin: 1 };
        let record = Record { version, key: b"k", value: Some(&value), expiry_ms: None };
        let mut frame = Frame::default();
        frame.push(Entry::new(&record).bytes());
        frame
    }

    #[test]
    fn frames_are_found_among_values_that_look_like_frames() {
        // 1,000 bytes of garbage, followed by two real frames.
        let mut frame = frame_full_of_fake_headers();
        let mut bytes = vec![7; 1_000];
        bytes.extend_from_slice(frame.seal(SALT, 500));
        bytes.extend_from_slice(frame.seal(SALT, 900));

        let found = find_frames(&bytes, 0, &example_segment());
        let synced: Vec<u64> = found.iter().map(|frame| frame.synced).collect();
        assert_eq!(synced, [500, 900]);

        // The inside of the first frame contains only fake headers.
        let inside = &bytes[1_001..1_000 + frame.records().len()];
        assert!(find_frames(inside, 1_001, &example_segment()).is_empty());
    }
}
