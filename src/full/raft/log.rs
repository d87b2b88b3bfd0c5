//! The part of the Raft log that is kept in memory.
//!
//! A node that has run for a year cannot keep every entry. Once an entry is applied, the state
//! machine has its effect, so the entry can be discarded: this is *log compaction* (paper §7). The
//! log keeps the index and term of the last discarded entry, because the consistency check of
//! AppendEntries needs them for the entry that follows.
//!
//! ```text
//!   compacted            in memory
//! ... 3   4       5     6     7     8     9
//!         ▲                         └──┬──┘
//!   last_compacted                  unstable: written, but not yet durable
//! ```
//!
//! Entries are never read back from disk while a node runs. A follower that needs a compacted entry
//! gets a [state transfer](super::state_transfer) instead.

use std::collections::VecDeque;
use std::sync::Arc;

use super::entry::Entry;
use crate::base::numbers::saturating_usize;
use crate::base::types::{Index, LogPosition, Term};

/// Identifies an entry of the Raft log. Two entries with the same index and term are the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntryId {
    /// The position of the entry. Index 0 stands for the start of the log, before the first entry.
    pub index: Index,
    /// The term of the leader that appended the entry.
    pub term: Term,
}

impl EntryId {
    /// Returns the index and term of an entry.
    pub fn of(entry: &Entry) -> Self {
        EntryId { index: entry.index, term: entry.term }
    }
}

/// The entries that have not been compacted.
///
/// Invariants:
/// - Indexes are consecutive, and the first entry follows `last_compacted`.
/// - Terms never decrease from one entry to the next.
#[derive(Debug, Default)]
pub struct RaftLog {
    /// The last entry that is no longer in memory. It has been applied. In a log that was never
    /// compacted, its index and term are 0.
    pub last_compacted: EntryId,
    entries: VecDeque<Arc<Entry>>,
    /// The memory that `entries` take.
    pub(crate) bytes: usize,
    /// Ordered both by index and by position.
    unstable: VecDeque<UnstableEntry>,
}

/// An entry that has been written to the write-ahead log (WAL), but is not known to be durable.
#[derive(Debug)]
struct UnstableEntry {
    index: Index,
    /// The position in the WAL at which the entry ends.
    end: LogPosition,
}

impl RaftLog {
    /// Creates a log from entries that are already durable. They must follow `last_compacted`.
    pub fn recovered(last_compacted: EntryId, entries: Vec<Arc<Entry>>) -> Self {
        let mut log = RaftLog { last_compacted, ..RaftLog::default() };
        for entry in entries {
            log.push(entry);
        }
        log
    }

    /// Returns the id of the last entry, even if that entry has been compacted.
    pub fn last(&self) -> EntryId {
        match self.entries.back() {
            Some(entry) => EntryId::of(entry),
            None => self.last_compacted,
        }
    }

    /// Returns the term of the entry at `index`, or `None` if the index is before `last_compacted`
    /// or beyond the end of the log.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.last_compacted.index {
            return Some(self.last_compacted.term);
        }
        self.get(index).map(|entry| entry.term)
    }

    /// Returns the entry at `index`, if it is in memory.
    pub fn get(&self, index: Index) -> Option<&Arc<Entry>> {
        let offset = index.checked_sub(self.first_index())?;
        self.entries.get(saturating_usize(offset))
    }

    /// The index that the first entry in memory has, or would have.
    fn first_index(&self) -> Index {
        self.last_compacted.index + 1
    }

    /// Returns the index of the first entry in memory of `term`, which must have such an entry.
    pub(crate) fn first_index_of_term(&self, term: Term) -> Index {
        // Terms never decrease along a log, so a binary search finds it.
        let earlier_count = self.entries.partition_point(|entry| entry.term < term);
        self.first_index() + earlier_count as Index
    }

    /// Returns the entries in memory from `index` on, as many as fit into `bytes_max`. The first is
    /// returned even if it does not fit, so that a large entry cannot block the caller forever.
    pub fn entries_from(&self, index: Index, bytes_max: usize) -> Vec<Arc<Entry>> {
        let offset = saturating_usize(index.saturating_sub(self.first_index()));
        let mut batch = Vec::new();
        let mut bytes = 0;

        for entry in self.entries.iter().skip(offset) {
            bytes += entry.encoded_len();
            if bytes > bytes_max && !batch.is_empty() {
                break;
            }
            batch.push(Arc::clone(entry));
        }
        batch
    }

    /// Appends an entry. Panics if that would break an invariant.
    pub fn push(&mut self, entry: Arc<Entry>) {
        let last = self.last();
        assert!(entry.index == last.index + 1, "log indexes must be consecutive");
        assert!(entry.term >= last.term, "terms must never decrease along the log");

        self.bytes += entry.memory_bytes();
        self.entries.push_back(entry);
    }

    /// Removes the entry at `index` and all that follow it.
    pub fn truncate(&mut self, index: Index) {
        assert!(index > self.last_compacted.index, "a compacted entry cannot be truncated");

        while self.last().index >= index
            && let Some(entry) = self.entries.pop_back()
        {
            self.bytes -= entry.memory_bytes();
        }
        self.truncate_unstable(index);
    }

    fn truncate_unstable(&mut self, index: Index) {
        let kept = self.unstable.partition_point(|entry| entry.index < index);
        self.unstable.truncate(kept);
    }

    /// Records that the entry at `index` has been written to the WAL, where it ends at `end`.
    pub fn mark_written(&mut self, index: Index, end: LogPosition) {
        // An entry can be appended and then replaced before the caller takes the WAL records. The
        // caller then reports both, and only the later one counts.
        self.truncate_unstable(index);
        self.unstable.push_back(UnstableEntry { index, end });
    }

    /// Records that the WAL is durable up to `position`. Returns the index of the last entry that
    /// this makes durable, if there is one.
    pub fn mark_durable(&mut self, position: LogPosition) -> Option<Index> {
        let count = self.unstable.partition_point(|entry| entry.end <= position);
        let last_durable = self.unstable.drain(..count).next_back()?;
        Some(last_durable.index)
    }

    /// Discards the oldest entries until at most `bytes_max` bytes remain, but never an entry
    /// beyond `up_to`. The entries up to that index must have been applied.
    pub fn compact(&mut self, up_to: Index, bytes_max: usize) {
        while self.bytes > bytes_max
            && self.first_index() <= up_to
            && let Some(entry) = self.entries.pop_front()
        {
            self.bytes -= entry.memory_bytes();
            self.last_compacted = EntryId::of(&entry);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::entry::Payload;
    use super::*;
    use crate::base::processor_time::measure_processor_time;

    fn entry(index: Index, term: Term) -> Arc<Entry> {
        Arc::new(Entry { index, term, payload: Payload::Noop })
    }

    /// A log that is compacted up to index 4, and has the entries 5 to 7 in the terms 1 to 3.
    fn example_log() -> RaftLog {
        let last_compacted = EntryId { index: 4, term: 1 };
        let mut log = RaftLog::recovered(last_compacted, vec![entry(5, 1), entry(6, 2)]);
        log.push(entry(7, 3));
        log
    }

    #[test]
    fn terms_are_known_from_the_last_compacted_entry_to_the_last_entry() {
        let log = example_log();

        assert_eq!(log.last(), EntryId { index: 7, term: 3 });
        let terms = [3, 4, 5, 7, 8].map(|index| log.term_at(index));
        assert_eq!(terms, [None, Some(1), Some(1), Some(3), None]);
    }

    #[test]
    fn a_term_begins_at_its_first_entry_that_is_still_in_memory() {
        let mut log = example_log();
        log.push(entry(8, 3));

        assert_eq!([1, 2, 3].map(|term| log.first_index_of_term(term)), [5, 6, 7]);
    }

    /// Where `usize` has 32 bits, a cast would turn this index into that of the first entry.
    #[test]
    fn an_index_far_beyond_the_log_has_no_entry() {
        let log = example_log();
        let index = 5 + (1 << 32);

        assert_eq!(log.term_at(index), None);
        assert!(log.entries_from(index, 1_000).is_empty());
    }

    #[test]
    fn a_batch_respects_the_size_limit_but_has_at_least_one_entry() {
        let log = example_log();

        assert_eq!(log.entries_from(6, 0), [entry(6, 2)]);
        assert_eq!(log.entries_from(5, 1_000).len(), 3);
        assert!(log.entries_from(8, 1_000).is_empty());
    }

    #[test]
    fn an_entry_becomes_durable_once_when_the_wal_reaches_its_end() {
        let mut log = example_log();
        log.mark_written(7, 90);

        assert_eq!(log.mark_durable(89), None);
        assert_eq!(log.mark_durable(90), Some(7));
        assert_eq!(log.mark_durable(90), None);
    }

    #[test]
    fn truncation_removes_a_suffix_and_compaction_a_prefix() {
        let mut log = example_log();

        log.truncate(7);
        assert_eq!(log.last().index, 6);

        log.compact(5, 0);
        assert_eq!(log.last_compacted.index, 5);
        assert_eq!(log.last().index, 6);
        assert!(log.get(5).is_none());

        log.compact(6, 0);
        let terms = [3, 4, 5, 6, 7].map(|index| log.term_at(index));
        assert_eq!(terms, [None, None, None, Some(2), None]);
        assert_eq!(log.bytes, 0, "an empty log takes no memory");
    }

    /// An `INCR` makes a command of about 40 bytes, which is the smaller part of its entry.
    #[test]
    fn the_log_counts_at_least_the_memory_that_its_entries_allocate() {
        let mut log = RaftLog::default();

        let allocations = allocation_counter::measure(|| {
            for index in 1..=1_025 {
                let payload = Payload::Command(vec![0; 40]);
                log.push(Arc::new(Entry { index, term: 1, payload }));
            }
        });

        assert!(log.bytes as i64 >= allocations.bytes_current, "{} bytes", log.bytes);
    }

    #[test]
    fn appending_does_not_slow_down_with_many_unstable_entries() {
        let mut log = RaftLog::default();

        let elapsed = measure_processor_time(|| {
            for index in 1..=100_000 {
                log.push(entry(index, 1));
                log.mark_written(index, index);
            }
        });
        assert_eq!(log.mark_durable(LogPosition::MAX), Some(100_000));

        // This takes half a second. A scan of all unstable entries per append would take a minute.
        assert!(elapsed < Duration::from_secs(10), "{elapsed:?}");
    }
}
