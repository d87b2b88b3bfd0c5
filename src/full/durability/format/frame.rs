//! Frames: groups of records that share one checksum, and so are recovered together or not at all.
//!
//! This file builds frames in memory, and verifies those that are read back. [`super::segment`]
//! documents the layout on disk.

use std::io::{self, Read};
use std::ops::Range;

use super::segment::{FRAME_BYTES_MAX, FRAME_HEADER_BYTES};
use crate::base::crc32::crc32;
use crate::base::numbers::{u32_at, u64_at};

// Where the fields are in a frame header.
const CHECKSUM_FIELD: Range<usize> = 0..4;
const LEN_FIELD: Range<usize> = 4..8;
const SYNCED_FIELD: Range<usize> = 8..FRAME_HEADER_BYTES;

/// The checksum covers a frame from this offset to its end: everything but the checksum itself.
pub const CHECKSUMMED_FROM: usize = CHECKSUM_FIELD.end;

/// The fields in front of a frame's records.
#[derive(Clone, Copy, Debug)]
pub struct FrameHeader {
    /// The CRC of the rest of the frame, starting from the segment's salt.
    pub checksum: u32,
    /// The length of the records, in bytes.
    pub records_len: usize,
    /// How many bytes of the segment were known to be on disk when the frame was written.
    pub synced: u64,
}

impl FrameHeader {
    /// Splits a header into its fields. They cannot be trusted until the checksum is verified.
    pub fn decode(bytes: &[u8; FRAME_HEADER_BYTES]) -> Self {
        FrameHeader {
            checksum: u32_at(bytes, CHECKSUM_FIELD.start),
            records_len: u32_at(bytes, LEN_FIELD.start) as usize,
            synced: u64_at(bytes, SYNCED_FIELD.start),
        }
    }

    /// Returns the length of the whole frame, including this header.
    pub fn frame_len(&self) -> usize {
        // A damaged length can be close to 2³², so the sum may not fit on a 32-bit machine.
        FRAME_HEADER_BYTES.saturating_add(self.records_len)
    }
}

/// Reads the next frame from a file that has `bytes_left`, and appends its records to `records`.
///
/// The outer error means that the file could not be read. The inner error says why the frame is
/// invalid, in which case `records` is unchanged.
pub(in crate::durability) fn read_frame(
    input: &mut impl Read,
    bytes_left: u64,
    salt: u32,
    records: &mut Vec<u8>,
) -> io::Result<Result<FrameHeader, &'static str>> {
    if bytes_left < FRAME_HEADER_BYTES as u64 {
        return Ok(Err("incomplete frame"));
    }
    let mut header_bytes = [0; FRAME_HEADER_BYTES];
    input.read_exact(&mut header_bytes)?;
    let header = FrameHeader::decode(&header_bytes);

    // The length may be garbage, so check it before allocating that much memory.
    if header.records_len > FRAME_BYTES_MAX || header.frame_len() as u64 > bytes_left {
        return Ok(Err("incomplete frame"));
    }
    let start = records.len();
    records.resize(start + header.records_len, 0);
    input.read_exact(&mut records[start..])?;

    let checksum = crc32(salt, &header_bytes[CHECKSUMMED_FROM..]);
    let checksum = crc32(checksum, &records[start..]);
    if checksum != header.checksum {
        records.truncate(start);
        return Ok(Err("checksum does not match"));
    }
    Ok(Ok(header))
}

/// A frame that is being filled with records.
#[derive(Debug)]
pub struct Frame {
    /// Space for the header, followed by the records, so that one `write` call can write both.
    bytes: Vec<u8>,
}

impl Default for Frame {
    fn default() -> Self {
        Frame { bytes: vec![0; FRAME_HEADER_BYTES] }
    }
}

impl Frame {
    /// Returns the encoded records.
    pub fn records(&self) -> &[u8] {
        &self.bytes[FRAME_HEADER_BYTES..]
    }

    /// Appends an encoded record, or the next part of one.
    pub fn push(&mut self, record: &[u8]) {
        self.bytes.extend_from_slice(record);
    }

    /// Fills in the header, and returns the frame as it goes into the file.
    pub fn seal(&mut self, salt: u32, synced: u64) -> &[u8] {
        let records_len = self.records().len();
        assert!(records_len <= FRAME_BYTES_MAX, "a frame's length is in its range");
        self.bytes[LEN_FIELD].copy_from_slice(&(records_len as u32).to_le_bytes());
        self.bytes[SYNCED_FIELD].copy_from_slice(&synced.to_le_bytes());

        let checksum = crc32(salt, &self.bytes[CHECKSUMMED_FROM..]);
        self.bytes[CHECKSUM_FIELD].copy_from_slice(&checksum.to_le_bytes());
        &self.bytes
    }

    /// Returns the frame as the last call of [`Frame::seal`] has returned it.
    pub fn sealed_bytes(&self) -> &[u8] {
        &self.bytes
    }
}

/// A buffer of records. It holds a single frame unless the records exceed [`FRAME_BYTES_MAX`].
#[derive(Debug, Default)]
pub struct Frames {
    frames: Vec<Frame>,
}

impl Frames {
    /// Returns the last frame, or starts a new one if a record of this length would not fit.
    pub fn frame_with_room_for(&mut self, record_len: usize) -> &mut Frame {
        let fits = match self.frames.last() {
            Some(last) => last.records().len() + record_len <= FRAME_BYTES_MAX,
            None => false,
        };
        if !fits {
            self.frames.push(Frame::default());
        }

        let last_index = self.frames.len() - 1;
        &mut self.frames[last_index]
    }

    /// Appends each of `parts`, which consist of whole records, without splitting it across frames.
    pub(in crate::durability) fn extend<'p>(&mut self, parts: impl Iterator<Item = &'p [u8]>) {
        for part in parts {
            self.frame_with_room_for(part.len()).push(part);
        }
    }

    /// Iterates over the last `len` bytes of the records, or over all if there are fewer. Each item
    /// is the part that lies in one frame, and may be empty.
    pub(in crate::durability) fn tail(&self, len: u64) -> impl Iterator<Item = &[u8]> {
        let mut to_skip = (self.records_len() as u64).saturating_sub(len) as usize;
        self.frames.iter().map(move |frame| {
            let skipped = to_skip.min(frame.records().len());
            to_skip -= skipped;
            &frame.records()[skipped..]
        })
    }

    /// Iterates over all frames. The first one may be empty.
    pub fn iter(&self) -> impl Iterator<Item = &Frame> {
        self.frames.iter()
    }

    /// Iterates over the frames to write. An empty frame must be skipped, because on disk it marks
    /// the end of a snapshot.
    pub fn non_empty_mut(&mut self) -> impl Iterator<Item = &mut Frame> {
        self.frames.iter_mut().filter(|frame| !frame.records().is_empty())
    }

    /// Returns the total length of the records, in bytes.
    pub fn records_len(&self) -> usize {
        self.frames.iter().map(|frame| frame.records().len()).sum()
    }

    /// Removes all records, but keeps up to `retained_bytes` of memory for reuse.
    pub fn clear(&mut self, retained_bytes: usize) {
        self.frames.truncate(1);
        if let Some(frame) = self.frames.first_mut() {
            frame.bytes.truncate(FRAME_HEADER_BYTES);
            frame.bytes.shrink_to(retained_bytes);
        }
    }
}
