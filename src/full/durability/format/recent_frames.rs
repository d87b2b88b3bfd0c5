//! The file `recent`, which keeps a copy of a [preallocated] log complete.
//!
//! An operator moves a node with two passes of `rsync -a`: one while it runs, and one after it has
//! stopped. The second pass skips every file that still has the same length and the same
//! modification time, in whole seconds. A frame that overwrites zeros does not change the length of
//! the log, so the copy could silently lack acknowledged writes. A graceful stop cuts off the
//! zeros, but `kill -9` gives the node no chance to do that.
//!
//! So each such frame is also appended to `recent`. That file does grow, and the second pass copies
//! it. Recovery then uses it to fill in the frames where the copied log still has zeros.
//!
//! ```text
//! the copied log    | header | A | B | 0 0 0 0 0 0 0 0 |     from the first pass
//! recent                         | B | C | D |               from the second pass
//! after recovery    | header | A | B | C | D |
//! ```
//!
//! The file is emptied whenever the log grows, and it is never fsynced, so it costs one `write` to
//! the page cache per frame. It is a sequence of entries, whose integers are little-endian:
//!
//! ```text
//! size    field
//! 8       the offset of the frame in the log
//! 4       CRC-32 of that offset, starting from the checksum of the frame
//! …       the frame, exactly as in the log
//! ```
//!
//! The file also reveals a log that has lost its end. The header of each frame says how much of the
//! log had been fsynced when the frame was written, and a crash cannot undo an fsync. So a log that
//! ends before that point has been damaged, or comes from an earlier copy of the directory than
//! `recent` does.
//!
//! Eventual mode does not preallocate. Its file has one entry, a
//! [witness](crate::durability::write_ahead_log::last_frame).
//!
//! # Invariants
//!
//! - Durability never depends on this file. After a power loss it may hold anything, and a data
//!   directory without it is valid.
//! - Recovery only restores bytes that the log itself once had at the same offset. The checksum of
//!   a frame ties it to the salt of its segment, and the second checksum ties it to its offset.
//!
//! Without this file, damage that turns the last frames into zeros looks like unused space.
//!
//! [preallocated]: crate::durability::write_ahead_log::preallocation

use std::io::{self, Read};
use std::sync::Arc;

use super::frame::{CHECKSUMMED_FROM, Frame, FrameHeader};
use super::segment::SegmentName;
use crate::base::crc32::crc32;
use crate::base::numbers::u32_at;
use crate::durability::disk::files::{AppendFile, FileLayer, read_bytes};

/// The name of the file in the data directory.
pub const RECENT_FRAMES_FILE: &str = "recent";

/// The writing side of the file.
pub struct RecentFrames {
    file: Arc<dyn AppendFile>,
    /// A reusable buffer, so that one `write` call can write a whole entry.
    entry: Vec<u8>,
}

impl RecentFrames {
    /// Creates the file, or empties it if it exists.
    pub fn create(files: &dyn FileLayer) -> io::Result<Self> {
        Ok(RecentFrames { file: files.create(RECENT_FRAMES_FILE)?, entry: Vec::new() })
    }

    /// Appends a sealed frame that was written to the log at `offset`.
    pub fn append(&mut self, offset: u64, frame: &Frame) -> io::Result<()> {
        self.entry.clear();
        encode_entry(offset, frame, &mut self.entry);
        self.file.append(&self.entry)
    }

    /// Removes all entries.
    pub fn clear(&self) -> io::Result<()> {
        self.file.clear()
    }
}

/// Appends to `output` the entry for a sealed frame at `offset` in the log.
pub(in crate::durability) fn encode_entry(offset: u64, frame: &Frame, output: &mut Vec<u8>) {
    let frame = frame.sealed_bytes();
    let frame_checksum = u32_at(frame, 0);
    let offset = offset.to_le_bytes();

    output.extend_from_slice(&offset);
    output.extend_from_slice(&crc32(frame_checksum, &offset).to_le_bytes());
    output.extend_from_slice(frame);
}

/// Consecutive frames of a log.
#[derive(Debug)]
pub struct LogPatch {
    /// The offset of the first frame in the log.
    pub offset: u64,
    /// The frames, back to back.
    pub frames: Vec<u8>,
}

impl LogPatch {
    /// Returns the offset after the last frame.
    pub fn end(&self) -> u64 {
        self.offset + self.frames.len() as u64
    }
}

/// Returns the recent frames of the segment `log`, if it has zeros in place of some of their bytes.
pub fn find_patch(
    files: &dyn FileLayer,
    log: SegmentName,
    salt: u32,
) -> io::Result<Option<LogPatch>> {
    let Some(patch) = decode_entries(&read_entries(files)?, salt) else {
        return Ok(None);
    };

    let mut in_log = Vec::new();
    let reader = files.read(&log.to_string(), patch.offset)?;
    reader.input.take(patch.frames.len() as u64).read_to_end(&mut in_log)?;

    // A log that is too short, or that differs in any other way than by zeros, is not merely an
    // earlier copy. Leave it to the usual checks, so that a failing disk is not covered up.
    let is_earlier_copy = in_log.len() == patch.frames.len()
        && in_log.iter().zip(&patch.frames).all(|(old, new)| *old == 0 || old == new);
    let is_needed = is_earlier_copy && in_log != patch.frames;
    Ok(is_needed.then_some(patch))
}

/// Returns how many bytes of the log with this salt were on disk, according to the `entries` of
/// the file. That is 0 if they have no frame of this log.
pub(in crate::durability) fn find_synced_len(entries: &[u8], salt: u32) -> u64 {
    let mut rest = entries;
    let mut synced_len = 0;

    // Use the `synced` field, and not the offset at which the frame ends. A frame is copied here
    // before its fsync, so a crash may have kept the frame itself out of the log.
    while let Some((entry, after_entry)) = decode_entry(rest, salt)
        && let Some(header) = entry.frames.first_chunk()
    {
        synced_len = FrameHeader::decode(header).synced;
        rest = after_entry;
    }
    synced_len
}

/// Returns the contents of the file, or nothing if it is missing.
pub(in crate::durability) fn read_entries(files: &dyn FileLayer) -> io::Result<Vec<u8>> {
    Ok(read_bytes(files, RECENT_FRAMES_FILE)?.unwrap_or_default())
}

/// Joins the frames in `entries`, up to the first entry that is invalid or out of sequence.
fn decode_entries(entries: &[u8], salt: u32) -> Option<LogPatch> {
    let (mut patch, mut rest) = decode_entry(entries, salt)?;

    while let Some((next, after_next)) = decode_entry(rest, salt)
        && next.offset == patch.end()
    {
        patch.frames.extend(next.frames);
        rest = after_next;
    }
    Some(patch)
}

/// Decodes the entry at the start of `bytes`, and returns it with the bytes that follow it.
fn decode_entry(bytes: &[u8], salt: u32) -> Option<(LogPatch, &[u8])> {
    let (offset, rest) = bytes.split_first_chunk()?;
    let (offset_checksum, rest) = rest.split_first_chunk()?;
    let header = FrameHeader::decode(rest.first_chunk()?);
    let (frame, rest) = rest.split_at_checked(header.frame_len())?;

    let is_valid = crc32(salt, &frame[CHECKSUMMED_FROM..]) == header.checksum
        && crc32(header.checksum, offset) == u32::from_le_bytes(*offset_checksum);
    if !is_valid {
        return None;
    }
    Some((LogPatch { offset: u64::from_le_bytes(*offset), frames: frame.to_vec() }, rest))
}
