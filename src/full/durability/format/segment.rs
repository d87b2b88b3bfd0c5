//! The on-disk format of logs and snapshots, byte by byte.
//!
//! A data directory holds numbered files called *segments*, such as `0000000002.snapshot` and
//! `0000000003.log`. Newer segments have higher numbers, and a snapshot replaces all segments with
//! lower numbers. Every segment is a header followed by *frames*, each of which holds records that
//! were written together. All integers are little-endian.
//!
//! ```text
//! header  size    field
//!         7 to 9  magic: "KVLOG1\n", "KVSNAP1\n", "KVRAFT1\n" or "KVRSNAP1\n"
//!         4       format version: 2
//!         4       salt: a random number
//!         8       directory id
//!         8       all ones if the directory must have a manifest, otherwise any value
//!         4       CRC-32 of the fields above
//!
//! frame   size    field
//!         4       CRC-32 of the fields below, starting from the salt
//!         4       len: the length of the records
//!         8       synced: how many bytes of this segment were already on disk
//!         len     records (see `store::record`, `store::expiry_update`, `consensus::wal_format`)
//! ```
//!
//! - A log's **header** is fsynced before its first frame is written. A bad header followed by more
//!   bytes is therefore corruption, while a crash can leave a new log that ends inside its header.
//! - The **directory id** reveals a file that was copied in from another node's directory.
//! - The **salt** is the initial value of each frame's CRC, as in zlib's `crc32(salt, bytes)`.
//!   Recovery searches for frames after a bad one, and a client that does not know the salt cannot
//!   store a value that would pass for a frame.
//! - **`synced`** lets recovery tell a torn write from corruption
//!   ([`crate::durability::recovery::replay`]).
//! - A **snapshot** ends with an empty frame, which proves that it is complete.
//! - The last **log** with frames may end with preallocated zeros
//!   ([`crate::durability::write_ahead_log::preallocation`]).
//!
//! Format 1 is still read, but never written. Its header has no directory id and no CRC of its own:
//! the salt is followed by an empty frame.
//!
//! # Example
//!
//! This is the log of a node after `PUT name Dylan`, with the salt `0x5A17_0001` and the directory
//! id `0x00C0_FFEE`:
//!
//! ```text
//! 00  4b 56 4c 4f 47 31 0a | 02 00 00 00 | 01 00 17 5a   header
//! 0f  ee ff c0 00 00 00 00 00 | ff ff ff ff ff ff ff ff | 5b 5e 19 d2
//! 23  cd 75 40 d2 | 21 00 00 00 | 23 00 00 00 00 00 00 00   frame: len 33, synced 35
//! 33  01 00 00 00 92 01 00 00 a1 00 00 00 00 00 00 00 04 00 00 00 05 00 00 00   record
//! 4b  6e 61 6d 65 44 79 6c 61 6e
//! ```
//!
//! And this is a snapshot with the same record:
//!
//! ```text
//! 00  4b 56 53 4e 41 50 31 0a | 02 00 00 00 | 01 00 17 5a   header
//! 10  ee ff c0 00 00 00 00 00 | ff ff ff ff ff ff ff ff | 11 76 13 de
//! 24  5f b2 eb 84 | 21 00 00 00 | 00 00 00 00 00 00 00 00   frame: len 33, synced 0
//! 34  01 00 00 00 92 01 00 00 a1 00 00 00 00 00 00 00 04 00 00 00 05 00 00 00   record
//! 4c  6e 61 6d 65 44 79 6c 61 6e
//! 55  79 db 7e c2 | 00 00 00 00 | 00 00 00 00 00 00 00 00   empty frame: the end
//! ```

use std::fmt;
use std::iter;
use std::ops::RangeInclusive;

use super::frame::Frame;
use crate::base::crc32::crc32;
use crate::base::error::{Error, Result};
use crate::base::numbers::{u32_at, u64_at};
use crate::base::types::NodeId;
use crate::config::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::durability::disk::files::TEMPORARY_SUFFIX;
use crate::store::expiry_update::EncodedUpdate;
use crate::store::record::HEADER_BYTES;

/// The format version of the segments that this program writes.
pub const FORMAT_VERSION: u32 = 2;
/// A version number this high is taken for corruption rather than for a future format.
const IMPLAUSIBLE_VERSION: u32 = 1000;

// The offsets of a segment header's fields, counted from the end of the magic.
const VERSION_OFFSET: usize = 0;
const SALT_OFFSET: usize = 4;
const SALT_END: usize = SALT_OFFSET + 4;
const DIRECTORY_ID_OFFSET: usize = SALT_END;
const MANIFEST_MARK_OFFSET: usize = 16;
const HEADER_CHECKSUM_OFFSET: usize = 24;

/// Marks a segment whose directory has a [manifest](super::manifest). An unmarked segment has 0 or
/// the number of a snapshot in this field.
const MANIFEST_MARK: u64 = u64::MAX;

/// The length of a segment header without its magic.
const HEADER_FIELDS_BYTES: usize = HEADER_CHECKSUM_OFFSET + 4;
/// The same for format 1, which has an empty frame where the directory id would be.
const FORMAT_1_HEADER_FIELDS_BYTES: usize = SALT_END + FRAME_HEADER_BYTES;

/// The length of a frame without its records.
pub const FRAME_HEADER_BYTES: usize = 16;
/// The maximum length of the records in one frame. This limit is part of the format: recovery
/// rejects a longer frame.
pub const FRAME_BYTES_MAX: usize = 128 * 1024 * 1024;

// Records are never split across frames, so the largest one must fit.
const _: () = assert!(HEADER_BYTES + KEY_BYTES_MAX + VALUE_BYTES_MAX <= FRAME_BYTES_MAX);

/// How many zeros a log preallocates at a time. Unit tests use a small number, so that a few frames
/// use them up.
pub(in crate::durability) const PREALLOCATE_BYTES: u64 = if cfg!(test) { 300 } else { 256 * 1024 };

/// The valid type bytes of records in Raft segments, which `consensus::wal_format` defines.
const RAFT_RECORD_TYPES: RangeInclusive<u8> = 1..=5;
/// The type byte of a Raft record that wraps a record of the store. It occurs only in snapshots.
pub const RAFT_STATE: u8 = 5;
/// The length of a Raft record's header: the type byte, then the payload's length as a `u32`.
pub const RAFT_HEADER_BYTES: usize = 5;

/// What `--salvage` adds to the name of a corrupt segment, so that it is kept but no longer read.
pub(in crate::durability) const DAMAGED_SUFFIX: &str = ".damaged";

/// The number in a segment's file name. Newer segments have higher numbers.
pub type SegmentNumber = u64;

/// A file with this number or a higher one is not a segment. No node counts this far, and a stray
/// file with a huge number must not make the next number overflow.
const SEGMENT_NUMBER_LIMIT: SegmentNumber = 1 << 60;

/// Identifies a data directory. It is the id of the node that owns the directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DirectoryId(pub NodeId);

/// The type of a segment. A directory holds the kinds of one replication mode only.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum SegmentKind {
    /// A log in eventual mode: records of the store, in the order in which they were appended.
    #[default]
    Log,
    /// A snapshot in eventual mode: all records of the store.
    Snapshot,
    /// A log in Raft mode.
    RaftLog,
    /// A snapshot in Raft mode: the term, vote, membership and unapplied entries, followed by all
    /// records of the store.
    RaftSnapshot,
}

impl SegmentKind {
    const ALL: [SegmentKind; 4] = [Self::Log, Self::Snapshot, Self::RaftLog, Self::RaftSnapshot];

    /// Returns the bytes with which a file of this kind begins.
    pub(in crate::durability) fn magic(self) -> &'static [u8] {
        match self {
            SegmentKind::Log => b"KVLOG1\n",
            SegmentKind::Snapshot => b"KVSNAP1\n",
            SegmentKind::RaftLog => b"KVRAFT1\n",
            SegmentKind::RaftSnapshot => b"KVRSNAP1\n",
        }
    }

    fn extension(self) -> &'static str {
        match self {
            SegmentKind::Log => "log",
            SegmentKind::Snapshot => "snapshot",
            SegmentKind::RaftLog => "raftlog",
            SegmentKind::RaftSnapshot => "raftsnapshot",
        }
    }

    /// Returns whether this is a log, in either mode.
    pub fn is_log(self) -> bool {
        matches!(self, SegmentKind::Log | SegmentKind::RaftLog)
    }

    /// Returns whether this is a snapshot, in either mode.
    pub fn is_snapshot(self) -> bool {
        !self.is_log()
    }

    /// Returns whether this kind belongs to Raft mode.
    pub fn is_raft(self) -> bool {
        matches!(self, SegmentKind::RaftLog | SegmentKind::RaftSnapshot)
    }

    /// Returns the kind of snapshot that replaces segments of this kind.
    pub fn snapshot_kind(self) -> SegmentKind {
        if self.is_raft() { SegmentKind::RaftSnapshot } else { SegmentKind::Snapshot }
    }

    /// Returns the length of a segment header in the current format.
    pub fn header_bytes(self) -> u64 {
        (self.magic().len() + HEADER_FIELDS_BYTES) as u64
    }

    /// Splits `bytes` into encoded records. Stops at the first incomplete or invalid one.
    pub fn records(self, mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
        iter::from_fn(move || {
            let (record, rest) = bytes.split_at(self.first_record_len(bytes)?);
            bytes = rest;
            Some(record)
        })
    }

    /// Returns the length of the first record in `bytes`, or `None` if it is incomplete or invalid.
    fn first_record_len(self, bytes: &[u8]) -> Option<usize> {
        if !self.is_raft() {
            let (_, len) = EncodedUpdate::decode(bytes).ok()?;
            return Some(len);
        }

        let header = bytes.get(..RAFT_HEADER_BYTES)?;
        let is_known_type = RAFT_RECORD_TYPES.contains(&header[0]);
        let len = RAFT_HEADER_BYTES.saturating_add(u32_at(header, 1) as usize);
        (is_known_type && len <= bytes.len()).then_some(len)
    }
}

/// The file name of a segment. Names are ordered from oldest to newest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentName {
    /// The number, which is padded to ten digits in the file name.
    pub number: SegmentNumber,
    /// The kind, which determines the extension.
    pub kind: SegmentKind,
}

impl SegmentName {
    /// Parses a file name. Returns `None` if the file is not a segment.
    pub fn parse(file_name: &str) -> Option<Self> {
        let (digits, extension) = file_name.split_once('.')?;
        let kind = SegmentKind::ALL.into_iter().find(|kind| kind.extension() == extension)?;
        let number = digits.parse().ok()?;
        if number >= SEGMENT_NUMBER_LIMIT {
            return None;
        }

        // Reject other spellings, such as `1.log`: we could not open the file by its parsed name.
        let name = SegmentName { number, kind };
        (name.to_string() == file_name).then_some(name)
    }

    /// Returns the segments among `file_names`, oldest first.
    pub fn parse_and_sort(file_names: &[String]) -> Vec<SegmentName> {
        let mut names: Vec<_> = file_names.iter().filter_map(|name| Self::parse(name)).collect();
        names.sort_unstable();
        names
    }
}

impl fmt::Display for SegmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:010}.{}", self.number, self.kind.extension())
    }
}

/// The header of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The initial value for the checksums of the segment's frames.
    pub salt: u32,
    /// The directory in which the segment was written. `None` in format 1.
    pub directory_id: Option<DirectoryId>,
    /// Whether the directory must have a manifest. Without this mark, a lost manifest looks like a
    /// directory of a release that wrote none.
    pub has_manifest: bool,
}

impl Header {
    /// Returns the header of a new segment.
    pub const fn new(salt: u32, directory_id: DirectoryId) -> Self {
        Header { salt, directory_id: Some(directory_id), has_manifest: true }
    }

    /// Returns whether the segment may have been written in the given directory. A segment in
    /// format 1 is accepted anywhere.
    pub fn belongs_to(&self, directory_id: Option<DirectoryId>) -> bool {
        self.directory_id.is_none() || self.directory_id == directory_id
    }

    /// Returns the offset of the first frame after this header.
    pub fn first_frame_offset(&self, kind: SegmentKind) -> u64 {
        match self.directory_id {
            Some(_) => kind.header_bytes(),
            None => (kind.magic().len() + FORMAT_1_HEADER_FIELDS_BYTES) as u64,
        }
    }

    /// Encodes the header in the current format.
    pub fn encode(&self, kind: SegmentKind) -> Vec<u8> {
        let directory_id = self.directory_id.map_or(0, |DirectoryId(id)| id);
        let mark = if self.has_manifest { MANIFEST_MARK } else { 0 };

        let mut bytes = kind.magic().to_vec();
        bytes.extend_from_slice(&FORMAT_VERSION.to_le_bytes());
        bytes.extend_from_slice(&self.salt.to_le_bytes());
        bytes.extend_from_slice(&directory_id.to_le_bytes());
        bytes.extend_from_slice(&mark.to_le_bytes());

        let checksum = crc32(0, &bytes);
        bytes.extend_from_slice(&checksum.to_le_bytes());
        bytes
    }

    /// Decodes the first [`SegmentKind::header_bytes`] bytes of a file, or the whole file if it is
    /// shorter.
    ///
    /// Returns `None` if the header is incomplete or corrupt, and an error if it has a newer
    /// format. The difference matters because `--salvage` may skip a corrupt segment, but must not
    /// skip a valid one that this program is too old to read.
    pub fn decode(kind: SegmentKind, bytes: &[u8]) -> Result<Option<Header>> {
        let Some(fields) = bytes.strip_prefix(kind.magic()) else {
            return Ok(None);
        };
        let Some(after_salt) = fields.get(SALT_END..) else {
            return Ok(None);
        };
        let version = u32_at(fields, VERSION_OFFSET);
        let salt = u32_at(fields, SALT_OFFSET);

        if version == 1 && after_salt.starts_with(Frame::default().seal(salt, 0)) {
            return Ok(Some(Header { salt, directory_id: None, has_manifest: false }));
        }

        // A higher version number may come from a newer program or from a flipped bit. If the
        // checksum fits our own version number, then it was a flipped bit.
        let has_current_format = checksum_matches_current_version(kind, fields);
        let looks_newer = version > FORMAT_VERSION && version < IMPLAUSIBLE_VERSION;
        if looks_newer && !has_current_format {
            return Err(Error::Fatal(format!(
                "has format version {version}, but this program supports only versions up to \
                 {FORMAT_VERSION}; use the kvstore version that wrote it, or a newer one"
            )));
        }
        if !has_current_format || version != FORMAT_VERSION {
            return Ok(None);
        }

        let id = u64_at(fields, DIRECTORY_ID_OFFSET);
        let directory_id = (id != 0).then_some(DirectoryId(id));
        let has_manifest = u64_at(fields, MANIFEST_MARK_OFFSET) == MANIFEST_MARK;
        Ok(Some(Header { salt, directory_id, has_manifest }))
    }
}

/// Returns whether a header's `fields` are complete, and would match their checksum if the version
/// field held [`FORMAT_VERSION`].
fn checksum_matches_current_version(kind: SegmentKind, fields: &[u8]) -> bool {
    if fields.len() != HEADER_FIELDS_BYTES {
        return false;
    }

    let version = FORMAT_VERSION.to_le_bytes();
    let checksummed =
        [kind.magic(), &version, &fields[SALT_OFFSET..HEADER_CHECKSUM_OFFSET]].concat();
    crc32(0, &checksummed) == u32_at(fields, HEADER_CHECKSUM_OFFSET)
}

/// Returns whether this is the temporary name of a segment.
pub(in crate::durability) fn is_unfinished_segment(file_name: &str) -> bool {
    file_name.strip_suffix(TEMPORARY_SUFFIX).and_then(SegmentName::parse).is_some()
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::store::record::{Entry, Record};
    use crate::store::version::Version;

    const SALT: u32 = 0x5A17_0001;
    const EXAMPLE_HEADER: Header = Header::new(SALT, DirectoryId(0x00C0_FFEE));

    /// The offset of the lowest byte of the version in a `.log` file.
    const LOG_VERSION_OFFSET: usize = 7;

    /// The log from the module documentation.
    const EXAMPLE_LOG: &str = "
        4b 56 4c 4f 47 31 0a | 02 00 00 00 | 01 00 17 5a
        ee ff c0 00 00 00 00 00 | ff ff ff ff ff ff ff ff | 5b 5e 19 d2
        cd 75 40 d2 | 21 00 00 00 | 23 00 00 00 00 00 00 00
        01 00 00 00 92 01 00 00 a1 00 00 00 00 00 00 00 04 00 00 00 05 00 00 00
        6e 61 6d 65 44 79 6c 61 6e";

    /// The snapshot from the module documentation.
    const EXAMPLE_SNAPSHOT: &str = "
        4b 56 53 4e 41 50 31 0a | 02 00 00 00 | 01 00 17 5a
        ee ff c0 00 00 00 00 00 | ff ff ff ff ff ff ff ff | 11 76 13 de
        5f b2 eb 84 | 21 00 00 00 | 00 00 00 00 00 00 00 00
        01 00 00 00 92 01 00 00 a1 00 00 00 00 00 00 00 04 00 00 00 05 00 00 00
        6e 61 6d 65 44 79 6c 61 6e
        79 db 7e c2 | 00 00 00 00 | 00 00 00 00 00 00 00 00";

    const FORMAT_1_HEADER: &[u8] =
        b"KVLOG1\n\x01\0\0\0\x01\0\x17\x5a\x79\xdb\x7e\xc2\0\0\0\0\0\0\0\0\0\0\0\0";

    /// Returns a frame with the record of `PUT name Dylan`.
    fn example_frame() -> Frame {
        let entry = Entry::new(&Record {
            version: Version { time: 0x0192_0000_0001, origin: 0xA1 },
            key: b"name",
            value: Some(b"Dylan"),
            expiry_ms: None,
        });

        let mut frame = Frame::default();
        frame.push(entry.bytes());
        frame
    }

    fn assert_matches_hex_dump(bytes: &[u8], dump: &str) {
        let actual: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let expected: Vec<&str> = dump.split_whitespace().filter(|token| *token != "|").collect();
        assert_eq!(actual, expected);
    }

    #[test]
    fn a_log_is_encoded_as_documented() {
        let mut bytes = EXAMPLE_HEADER.encode(SegmentKind::Log);
        assert_eq!(Header::decode(SegmentKind::Log, &bytes).unwrap(), Some(EXAMPLE_HEADER));

        bytes.extend_from_slice(example_frame().seal(SALT, 35));
        assert_matches_hex_dump(&bytes, EXAMPLE_LOG);
    }

    #[test]
    fn a_snapshot_is_encoded_as_documented() {
        let mut bytes = EXAMPLE_HEADER.encode(SegmentKind::Snapshot);
        assert_eq!(Header::decode(SegmentKind::Snapshot, &bytes).unwrap(), Some(EXAMPLE_HEADER));

        bytes.extend_from_slice(example_frame().seal(SALT, 0));
        bytes.extend_from_slice(Frame::default().seal(SALT, 0));
        assert_matches_hex_dump(&bytes, EXAMPLE_SNAPSHOT);
    }

    #[test]
    fn a_format_1_header_is_still_read() {
        let header = Header::decode(SegmentKind::Log, FORMAT_1_HEADER).unwrap().unwrap();

        assert_eq!(header.salt, SALT);
        assert_eq!(header.first_frame_offset(SegmentKind::Log), FORMAT_1_HEADER.len() as u64);
    }

    #[test]
    fn a_newer_format_is_an_error() {
        let mut bytes = FORMAT_1_HEADER.to_vec();
        bytes[LOG_VERSION_OFFSET] = 3;

        let error = Header::decode(SegmentKind::Log, &bytes).unwrap_err();
        assert_matches!(error, Error::Fatal(_));
        assert!(error.to_string().contains("or a newer one"), "{error}");
    }

    #[test]
    fn a_corrupt_version_field_is_not_mistaken_for_another_format() {
        for version in [0, 1, 3, 0xFF] {
            let mut bytes = EXAMPLE_HEADER.encode(SegmentKind::Log);
            bytes[LOG_VERSION_OFFSET] = version;

            assert_eq!(Header::decode(SegmentKind::Log, &bytes).unwrap(), None);
        }
    }

    #[test]
    fn segment_names_round_trip() {
        for number in [0, 1, 9_999_999_999, 10_000_000_000, 1 << 59] {
            for kind in SegmentKind::ALL {
                let name = SegmentName { number, kind };
                assert_eq!(SegmentName::parse(&name.to_string()), Some(name));
            }
        }
    }

    #[test]
    fn other_file_names_are_not_segments() {
        for file_name in [
            "1.log",
            "0000000001.log.damaged",
            "0000000001.snapshot.tmp",
            "x.log",
            "node",
            ".log",
            "18446744073709551615.log",
            "+000000001.log",
        ] {
            assert_eq!(SegmentName::parse(file_name), None, "{file_name}");
        }
    }
}
