//! Describes each record of a data directory, for `kvstore inspect`.
//!
//! A leader appends `colour = red` as entry 8, and is cut off. The next leader's entry 8 takes its
//! place. Records are only ever appended, so the old leader's file has both:
//!
//! ```text
//! 0000000001.raftlog 950 8@2 replaced SET db0 colour red
//! 0000000001.raftlog 1025 - - TERM 3 vote=none
//! 0000000001.raftlog 1062 8@3 - NOOP
//! 0000000001.raftlog 1104 - - COMMIT 8
//! ```
//!
//! Nothing in the first record says `replaced`. So in Raft mode, the files are read twice: once to
//! find the [`FinalLog`], and once to describe the records.
//!
//! The [`Viewer`] finds the frames, this module decodes their records as a starting node does, and
//! `tools::inspect` prints the lines. This part is here because it needs both replication modes.
//!
//! # What is left out
//!
//! A log has outcomes, not commands. It does not say which client wrote a record, or where a
//! transaction begins. In Raft mode, it has no times, and an expiry looks like any other delete.
//!
//! No entry is shown as committed, because commit markers lag behind the commit index.

mod final_log;

use std::path::Path;

use log::warn;

use self::final_log::FinalLog;
use crate::base::error::{Error, Result};
use crate::base::key_prefix::split_stored_key;
use crate::base::types::{RunId, timestamp_from_millis};
use crate::consensus::state_machine::records::{RaftRecord, changes};
use crate::consensus::wal_format::{DiskRecord, decode_all};
use crate::durability::recovery::inspection::describe_corruption;
use crate::durability::recovery::unknown_record_error;
use crate::durability::recovery::viewer::{Extent, Location, Viewer};
use crate::raft::{Entry, EntryId, Membership, Payload, WalRecord};
use crate::store::expiry_update::{EncodedUpdate, decode_log};
use crate::store::record::Record;
use crate::store::version::Version;

/// One line of a listing.
pub struct Line<'a> {
    /// Where the record's frame begins.
    pub location: Location,
    /// Where the record stands in the order of writes.
    pub version: ListedVersion,
    /// What kind of record this is, such as `SET`.
    pub kind: &'static str,
    /// The rest of the line.
    pub detail: Detail<'a>,
}

/// What orders a record among the others.
#[derive(Clone, Copy)]
pub enum ListedVersion {
    /// The record has no version, as with a vote or a torn write.
    None,
    /// The version of a write in eventual mode: the two parts of its timestamp, and its origin.
    Eventual { wall_ms: u64, counter: u64, run_id: RunId },
    /// The record belongs to this entry of the Raft log.
    Entry(EntryId),
    /// The record belongs to an entry that a later leader has overruled.
    ReplacedEntry(EntryId),
}

impl ListedVersion {
    fn from_eventual(version: Version) -> Self {
        let wall_ms = version.wall_ms();
        let counter = version.timestamp() - timestamp_from_millis(wall_ms);
        ListedVersion::Eventual { wall_ms, counter, run_id: version.run_id() }
    }
}

/// What follows the kind of a record.
pub enum Detail<'a> {
    /// The kind says it all.
    Nothing,
    /// Text that needs no escaping.
    Text(String),
    /// A client's bytes, which the caller must escape.
    Key(ListedKey<'a>),
}

/// What a line says about a key.
pub struct ListedKey<'a> {
    /// The number of the key's database.
    pub database: u32,
    /// The key, as its client knows it.
    pub key: &'a [u8],
    /// The value, unless the record has none.
    pub value: Option<&'a [u8]>,
    /// The expiry time, in milliseconds since 1970.
    pub expiry_ms: Option<u64>,
}

impl<'a> ListedKey<'a> {
    fn from_record(record: Record<'a>) -> Self {
        let (database, key) = split_stored_key(record.key);
        let Record { value, expiry_ms, .. } = record;
        ListedKey { database: database.into(), key, value, expiry_ms }
    }
}

/// Receives the lines of a listing.
type LineCallback<'c> = dyn FnMut(Line) -> Result<()> + 'c;

/// Passes a line for each record to `on_line`. Damage is an error, but only after the last line.
pub fn list_directory(path: &Path, on_line: &mut LineCallback) -> Result<()> {
    let mut viewer = Viewer::open(path)?;
    let final_log = find_final_log(&mut viewer)?;

    viewer.read(&mut |location, extent| {
        ExtentLister { location, final_log: &final_log, on_line }.list(extent)
    })?;
    viewer.finish()?;

    // Every frame is valid, but some may be missing, as when an older log has been cut.
    if let Some(Location { file, offset }) = final_log.first_gap() {
        let reason = "there is a gap between two entries";
        return Err(Error::Corrupt(describe_corruption(file, offset, reason)));
    }
    Ok(())
}

/// The first pass. Eventual mode does not need it, because it has no entries.
fn find_final_log(viewer: &mut Viewer) -> Result<FinalLog> {
    let mut final_log = FinalLog::default();
    if !viewer.is_raft() {
        return Ok(final_log);
    }

    viewer.read(&mut |location, extent| {
        if let Extent::Frame(records) = extent {
            // The second pass reports a record that cannot be decoded.
            for record in decode_all(records, location.file.kind).flatten() {
                final_log.replay(location, &record);
            }
        }
        Ok(())
    })?;
    Ok(final_log)
}

/// Turns the extent at `location` into lines.
struct ExtentLister<'a, 'c> {
    location: Location,
    final_log: &'a FinalLog,
    on_line: &'a mut LineCallback<'c>,
}

impl ExtentLister<'_, '_> {
    fn list(&mut self, extent: Extent) -> Result<()> {
        match extent {
            Extent::Frame(records) => self.list_frame(records),
            Extent::Torn { len } => {
                // Warn too, because the user's `grep` would hide the `TORN` line.
                let Location { file, offset } = self.location;
                warn!(
                    "{file}: found a torn write at offset {offset}, which is normal after a crash \
                     or while the node is writing; the last {len} bytes are not listed"
                );
                self.emit_unversioned("TORN", format!("{len} bytes"))
            }
            Extent::Corrupt { len } => self.emit_unversioned("CORRUPT", format!("{len} bytes")),
        }
    }

    fn list_frame(&mut self, records: &[u8]) -> Result<()> {
        let Location { file, offset } = self.location;
        if file.kind.is_raft() {
            for record in decode_all(records, file.kind) {
                let record = record.map_err(|error| unknown_record_error(file, offset, &error))?;
                self.list_raft_record(record)?;
            }
        } else {
            for update in decode_log(records) {
                let update = update.map_err(|error| unknown_record_error(file, offset, &error))?;
                self.list_eventual_record(update)?;
            }
        }
        Ok(())
    }

    fn list_eventual_record(&mut self, update: EncodedUpdate) -> Result<()> {
        let version = ListedVersion::from_eventual(update.record.version);
        if !update.is_expiry_update {
            return self.list_write(version, update.record);
        }

        // In place of the value, an expiry update has only its hash.
        let key = ListedKey { value: None, ..ListedKey::from_record(update.record) };
        self.emit(version, "TTL", Detail::Key(key))
    }

    fn list_raft_record(&mut self, record: DiskRecord) -> Result<()> {
        match record {
            DiskRecord::Wal(WalRecord::Entry(entry)) => self.list_entry(&entry),
            DiskRecord::Wal(WalRecord::HardState { term, voted_for }) => {
                let vote = voted_for.map_or("none".into(), |id| format!("{id:016x}"));
                self.emit_unversioned("TERM", format!("{term} vote={vote}"))
            }
            DiskRecord::SnapshotMarker(number) => {
                self.emit_unversioned("SNAPSHOT", number.to_string())
            }
            DiskRecord::CommitMarker(index) => self.emit_unversioned("COMMIT", index.to_string()),
            DiskRecord::Base(id, members) => {
                self.emit(ListedVersion::Entry(id), "BASE", describe_members(&members))
            }
            DiskRecord::Store(record) => {
                let index = record.version.raft_index();
                let term = record.version.raft_term();
                self.list_write(ListedVersion::Entry(EntryId { index, term }), record)
            }
        }
    }

    fn list_entry(&mut self, entry: &Entry) -> Result<()> {
        let id = EntryId { index: entry.index, term: entry.term };
        let version = if self.final_log.contains(id) {
            ListedVersion::Entry(id)
        } else {
            ListedVersion::ReplacedEntry(id)
        };

        match &entry.payload {
            Payload::Noop => self.emit(version, "NOOP", Detail::Nothing),
            Payload::Membership(members) => {
                self.emit(version, "MEMBERS", describe_members(members))
            }
            // A request that changes nothing, such as a failed `SET … NX`, still gets an entry.
            Payload::Command(records) if records.is_empty() => {
                self.emit(version, "EMPTY", Detail::Nothing)
            }
            Payload::Command(_) => {
                for change in changes(entry) {
                    match change {
                        RaftRecord::Key(record) => self.list_write(version, record)?,
                        RaftRecord::FlushAll(_) => {
                            self.emit(version, "FLUSHALL", Detail::Nothing)?;
                        }
                    }
                }
                Ok(())
            }
        }
    }

    /// Lists a value or a tombstone, in either mode.
    fn list_write(&mut self, version: ListedVersion, record: Record) -> Result<()> {
        let kind = match record {
            Record { value: Some(_), .. } => "SET",
            Record { value: None, expiry_ms: Some(_), .. } => "EXPIRED",
            Record { value: None, expiry_ms: None, .. } => "DEL",
        };
        self.emit(version, kind, Detail::Key(ListedKey::from_record(record)))
    }

    fn emit_unversioned(&mut self, kind: &'static str, text: String) -> Result<()> {
        self.emit(ListedVersion::None, kind, Detail::Text(text))
    }

    fn emit(&mut self, version: ListedVersion, kind: &'static str, detail: Detail) -> Result<()> {
        (self.on_line)(Line { location: self.location, version, kind, detail })
    }
}

/// Formats a membership on one line. Its decoder has accepted only printable addresses.
fn describe_members(members: &Membership) -> Detail<'static> {
    Detail::Text(members.encode().trim_end().replace('\n', ", "))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::durability::format::frame::Frame;
    use crate::durability::format::segment::{DirectoryId, Header, SegmentKind, SegmentName};

    #[test]
    fn a_valid_frame_with_an_unknown_record_is_reported_with_its_file_and_offset() {
        for kind in [SegmentKind::Log, SegmentKind::RaftLog] {
            let header = Header::new(7, DirectoryId(1));
            let mut frame = Frame::default();
            frame.push(&[99, 1, 0, 0, 0, 0]);
            let mut bytes = header.encode(kind);
            bytes.extend_from_slice(frame.seal(header.salt, 0));

            let directory = tempfile::tempdir().unwrap();
            let file = SegmentName { number: 1, kind };
            fs::write(directory.path().join(file.to_string()), bytes).unwrap();
            let error = list_directory(directory.path(), &mut |_line| Ok(())).unwrap_err();

            let offset = kind.header_bytes();
            let expected = format!("{file} has a record after offset {offset} that");
            assert!(error.to_string().starts_with(&expected), "{error}");
        }
    }
}
