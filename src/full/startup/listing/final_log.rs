//! Finds out which entries of a data directory are still in its Raft log.
//!
//! The WAL is a [history of changes](crate::consensus::wal_format) to the Raft log, so only later
//! records show whether an entry was replaced. Recovery finds out by building the log in memory.
//! A listing needs less, because an index and a term identify an entry (Raft's *Log Matching*
//! property). It is enough to know where each term begins, and where the log ends:
//!
//! ```text
//! records in the WAL    1@1  2@1  3@1  4@1  3@2
//! the final log         1@1  2@1  3@2              term 1 from index 1, term 2 from 3, ends at 3
//! ```

use crate::base::types::Index;
use crate::consensus::wal_format::DiskRecord;
use crate::durability::format::segment::SegmentNumber;
use crate::durability::recovery::viewer::Location;
use crate::raft::{EntryId, WalRecord};

/// The outline of the Raft log after the records so far. It grows only with the number of terms.
#[derive(Default)]
pub(super) struct FinalLog {
    /// The first known entry of each term, in the order of the log.
    term_starts: Vec<EntryId>,
    last_index: Index,

    /// The number of the directory's snapshot, if it has one.
    snapshot: Option<SegmentNumber>,
    /// Where the log ended when that snapshot began.
    snapshot_last_index: Index,

    /// The frame of the first entry whose predecessor is missing.
    first_gap: Option<Location>,
}

impl FinalLog {
    /// Takes account of the next record of the directory, which is in the frame at `location`.
    pub(super) fn replay(&mut self, location: Location, record: &DiskRecord) {
        match record {
            DiskRecord::Base(base, _) => self.append(*base),
            DiskRecord::Wal(WalRecord::Entry(entry)) => {
                let highest_index = self.last_index.max(self.snapshot_last_index);
                if entry.index > highest_index.saturating_add(1) {
                    self.first_gap.get_or_insert(location);
                }
                self.append(EntryId { index: entry.index, term: entry.term });
            }
            // A compaction begins the new log file before it takes its snapshot, and then appends
            // the marker. So the records before the marker are older than the snapshot, although
            // they are read after it. Return to the end of the Raft log that the snapshot had.
            DiskRecord::SnapshotMarker(number) if self.snapshot == Some(*number) => {
                self.term_starts.retain(|start| start.index <= self.snapshot_last_index);
                self.last_index = self.snapshot_last_index;
                self.first_gap = None;
            }
            _ => {}
        }

        if location.file.kind.is_snapshot() {
            self.snapshot = Some(location.file.number);
            self.snapshot_last_index = self.last_index;
        }
    }

    /// Returns whether `entry` is in the log. If it was replayed and is not, it has been replaced.
    pub(super) fn contains(&self, entry: EntryId) -> bool {
        let term_start = self.term_starts.iter().rfind(|start| start.index <= entry.index);
        entry.index <= self.last_index && term_start.is_some_and(|start| start.term == entry.term)
    }

    /// Returns the first frame in front of which entries are missing.
    pub(super) fn first_gap(&self) -> Option<Location> {
        self.first_gap
    }

    /// Raft's truncation rule: a new entry replaces the one with its index, and all that follow.
    fn append(&mut self, entry: EntryId) {
        if self.contains(entry) {
            return;
        }

        while self.term_starts.last().is_some_and(|start| start.index >= entry.index) {
            self.term_starts.pop();
        }

        let begins_term = self.term_starts.last().is_none_or(|start| start.term != entry.term);
        if begins_term {
            self.term_starts.push(entry);
        }
        self.last_index = entry.index;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::durability::format::segment::{SegmentKind, SegmentName};
    use crate::raft::{Entry, Membership, Payload};

    const SNAPSHOT: SegmentName = SegmentName { number: 2, kind: SegmentKind::RaftSnapshot };
    const LOG: SegmentName = SegmentName { number: 3, kind: SegmentKind::RaftLog };

    /// Parses `INDEX@TERM`.
    fn parse_id(word: &str) -> Option<EntryId> {
        let (index, term) = word.split_once('@')?;
        Some(EntryId { index: index.parse().ok()?, term: term.parse().ok()? })
    }

    /// Parses an entry's id, `base:` with an id, or `marker`.
    fn parse_record(word: &str) -> DiskRecord<'static> {
        if word == "marker" {
            return DiskRecord::SnapshotMarker(SNAPSHOT.number);
        }
        if let Some(base) = word.strip_prefix("base:") {
            return DiskRecord::Base(parse_id(base).unwrap(), Membership::default());
        }

        let EntryId { index, term } = parse_id(word).unwrap();
        DiskRecord::Wal(WalRecord::Entry(Arc::new(Entry { index, term, payload: Payload::Noop })))
    }

    /// Replays the records of both files. A record's offset is its position in its file.
    fn replay(snapshot: &str, log: &str) -> FinalLog {
        let mut final_log = FinalLog::default();
        for (file, words) in [(SNAPSHOT, snapshot), (LOG, log)] {
            for (offset, word) in (0..).zip(words.split_whitespace()) {
                final_log.replay(Location { file, offset }, &parse_record(word));
            }
        }
        final_log
    }

    #[test]
    fn an_entry_is_replaced_by_a_different_one_with_the_same_or_a_lower_index() {
        for (snapshot, log, expected) in [
            ("", "1@1 2@1 3@2", ""),
            ("", "1@1 2@1 3@1 4@1 3@2", "3@1 4@1"),
            ("", "1@1 2@1 3@1 2@2 3@2 4@2", "2@1 3@1"),
            // A new leader can bring an entry of an older term, or even one that was replaced.
            ("", "1@1 2@2 2@3 3@3 2@2 3@4", "2@3 3@3"),
            ("base:4@1 5@1 6@1", "marker 6@2", "6@1"),
            // The log repeats entries of the snapshot.
            ("base:4@1 5@1 6@1", "3@1 4@1 5@1 6@1 marker 7@1", ""),
            ("base:4@1 5@1 6@1", "5@1", ""),
            // The snapshot already lacks the replaced entry.
            ("base:4@1 5@2", "8@1 5@2 marker", "8@1"),
        ] {
            let final_log = replay(snapshot, log);

            let mut replaced: Vec<&str> = snapshot.split(' ').chain(log.split(' ')).collect();
            replaced.retain(|word| parse_id(word).is_some_and(|id| !final_log.contains(id)));
            assert_eq!(replaced.join(" "), expected, "{snapshot} | {log}");
            assert_eq!(final_log.first_gap(), None, "{snapshot} | {log}");
        }
    }

    #[test]
    fn the_first_entry_without_a_predecessor_is_a_gap() {
        for (snapshot, log, offset) in
            [("", "2@1", 0), ("", "1@1 3@1 5@1", 1), ("base:4@1 5@1", "marker 7@1", 1)]
        {
            assert_eq!(replay(snapshot, log).first_gap(), Some(Location { file: LOG, offset }));
        }
    }
}
