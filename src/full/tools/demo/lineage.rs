//! Counts the acknowledged increments that an eventual cluster has lost.
//!
//! Eventual mode refuses `INCR`, so a client reads the counter and writes the next number. During a
//! partition, both sides continue from the same value, and the history forks. When the partition
//! heals, the last write wins, and the other branch is lost:
//!
//! ```text
//!                 ┌── 42 ─── 43            on A: lost
//! ── 40 ─── 41 ───┤
//!                 └── 42 ─── 43 ─── 44     on B and C
//! ```
//!
//! The number alone does not say which branch it is from. So a stored value also names the attempt
//! that wrote it, and the client remembers which value each attempt had read. That gives the exact
//! ancestors of any stored value, including those whose outcome was unknown. In `44#57@5f0c93ab`,
//! the count is 44, the attempt is 57, and the rest identifies this run of the demo. Any other
//! value, such as one that an earlier run has saved, begins a new history at its own count.
//!
//! Branches never merge. The count is therefore taken from the best copy that any node has: at
//! least that many increments are lost, whichever copy wins. Once the nodes agree, the count is
//! exact.

use std::collections::{BTreeMap, BTreeSet};

use super::workload::{AttemptId, RunId};

/// A value of the counter in eventual mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct TaggedCount {
    pub(super) count: u64,
    /// `None` if the key is missing, or was not written by this run of the demo.
    pub(super) writer: Option<AttemptId>,
}

impl TaggedCount {
    /// Parses a stored value. One that does not begin with a number counts as zero.
    pub(super) fn parse(value: &[u8], run: RunId) -> Self {
        let text = String::from_utf8_lossy(value);
        let (count, tag) = text.split_once('#').unwrap_or((&text, ""));
        let writer = tag.strip_suffix(&format!("@{run:08x}")).and_then(|id| id.parse().ok());
        TaggedCount { count: count.parse().unwrap_or(0), writer }
    }

    /// Returns the value that `attempt` writes after it has read this one.
    pub(super) fn incremented_by(self, attempt: AttemptId) -> Self {
        TaggedCount { count: self.count.saturating_add(1), writer: Some(attempt) }
    }

    pub(super) fn encode(self, run: RunId) -> String {
        format!("{}#{}@{run:08x}", self.count, self.writer.unwrap_or_default())
    }
}

/// The history of the counter, and the value that each node was last seen with.
#[derive(Default)]
pub(super) struct Lineage {
    /// Every attempt that was sent.
    writes: BTreeMap<AttemptId, CounterWrite>,
    acknowledged: usize,
    /// By port. The copy of a node that is down still counts, because it is on that node's disk.
    pub(super) copies: BTreeMap<u16, TaggedCount>,
}

struct CounterWrite {
    /// The value that this attempt had read. Its writer, if any, has a lower id.
    read: TaggedCount,
    is_acknowledged: bool,
    /// How many acknowledged increments the value includes.
    included: usize,
    /// How many increments with an unknown outcome it includes.
    unknown_included: usize,
}

/// Why a node's copy no longer includes some of the increments that it had.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Overwrite {
    /// The new value is from another branch. Both had continued from `fork_count`, and the losing
    /// one had `dropped` acknowledged increments.
    OtherBranch { fork_count: u64, dropped: usize },
    /// Another client has written or deleted the counter.
    OtherClient,
}

impl Lineage {
    /// Records that the node on `port` has acknowledged the increment of `read` by `attempt`.
    pub(super) fn record_acknowledged(&mut self, attempt: AttemptId, read: TaggedCount, port: u16) {
        let write = self.record_write(attempt, read);
        write.is_acknowledged = true;
        write.included += 1;
        self.acknowledged += 1;
        self.copies.insert(port, read.incremented_by(attempt));
    }

    /// Records that `attempt` may or may not have stored its increment of `read`.
    pub(super) fn record_unknown(&mut self, attempt: AttemptId, read: TaggedCount) {
        self.record_write(attempt, read).unknown_included += 1;
    }

    fn record_write(&mut self, attempt: AttemptId, read: TaggedCount) -> &mut CounterWrite {
        let write = CounterWrite {
            read: self.verify(read),
            is_acknowledged: false,
            included: self.included_in(read),
            unknown_included: self.unknown_included_in(read),
        };
        self.writes.entry(attempt).or_insert(write)
    }

    /// Returns the write that has stored `value`. A person who edits the count may leave the rest
    /// of the value as it is, so the name of an attempt is not enough.
    fn write_of(&self, value: TaggedCount) -> Option<&CounterWrite> {
        let attempt = value.writer?;
        self.writes.get(&attempt).filter(|write| write.read.incremented_by(attempt) == value)
    }

    /// Returns `value` without its writer, unless that attempt has really written it.
    fn verify(&self, value: TaggedCount) -> TaggedCount {
        match self.write_of(value) {
            Some(_) => value,
            None => TaggedCount { writer: None, ..value },
        }
    }

    /// Records that the node on `port` now has `new`. Returns `None` unless that has cost the node
    /// a branch of the history, for a reason that the two values show.
    pub(super) fn replace_copy(&mut self, port: u16, new: TaggedCount) -> Option<Overwrite> {
        let new = self.verify(new);
        let old = self.copies.insert(port, new)?;

        // A value that this run has not written has none of its increments to lose.
        let included_before = self.write_of(old)?.included;
        if new.writer.is_none() {
            return Some(Overwrite::OtherClient);
        }

        // Walk back along both branches until they meet, always from the later write. `None` sorts
        // before every attempt. Two histories that began at different values never meet: `write_of`
        // finds no write at the start of one, and `?` returns.
        let mut old_ancestor = old;
        let mut new_ancestor = new;
        while old_ancestor != new_ancestor {
            if old_ancestor.writer > new_ancestor.writer {
                old_ancestor = self.write_of(old_ancestor)?.read;
            } else {
                new_ancestor = self.write_of(new_ancestor)?.read;
            }
        }

        let fork = old_ancestor;
        let is_same_branch = fork == old || fork == new;
        if is_same_branch {
            return None;
        }
        let dropped = included_before - self.included_in(fork);
        Some(Overwrite::OtherBranch { fork_count: fork.count, dropped })
    }

    /// Returns how many acknowledged increments are missing even from the best copy.
    pub(super) fn count_lost(&self) -> usize {
        let best = self.copies.values().map(|copy| self.included_in(*copy)).max();
        self.acknowledged - best.unwrap_or(0)
    }

    /// Returns how many acknowledged increments no copy includes. The others that `count_lost`
    /// counts are still on some node, until the copies meet.
    pub(super) fn count_gone(&self) -> usize {
        let mut branches: BTreeSet<AttemptId> =
            self.copies.values().filter_map(|copy| copy.writer).collect();

        // Walk back from the latest write. Once a single branch is left, its total is known.
        let mut surviving = 0;
        while let Some(attempt) = branches.pop_last() {
            let write = &self.writes[&attempt];
            if branches.is_empty() {
                surviving += write.included;
                break;
            }

            if write.is_acknowledged {
                surviving += 1;
            }
            branches.extend(write.read.writer);
        }
        self.acknowledged - surviving
    }

    /// Returns how many acknowledged increments a stored value includes.
    pub(super) fn included_in(&self, value: TaggedCount) -> usize {
        self.write_of(value).map_or(0, |write| write.included)
    }

    /// Returns how many increments with an unknown outcome a stored value includes.
    pub(super) fn unknown_included_in(&self, value: TaggedCount) -> usize {
        self.write_of(value).map_or(0, |write| write.unknown_included)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: u16 = 1;
    const B: u16 = 2;

    /// Increments the copy of one node, with an acknowledgment, and returns the new value.
    fn increment(lineage: &mut Lineage, attempt: AttemptId, port: u16) -> TaggedCount {
        let read = lineage.copies.get(&port).copied().unwrap_or_default();
        lineage.record_acknowledged(attempt, read, port);
        lineage.copies[&port]
    }

    #[test]
    fn a_node_that_is_merely_behind_is_no_loss() {
        let mut lineage = Lineage::default();
        let first = increment(&mut lineage, 0, A);
        lineage.copies.insert(B, first);

        increment(&mut lineage, 1, B);

        assert_eq!(lineage.count_lost(), 0);
    }

    #[test]
    fn a_fork_loses_at_least_the_shorter_branch_and_finally_the_overwritten_one() {
        let mut lineage = Lineage::default();
        increment(&mut lineage, 0, A);
        increment(&mut lineage, 1, A);
        let shorter_branch = increment(&mut lineage, 2, B);
        assert_eq!(lineage.count_lost(), 1);
        assert_eq!(lineage.count_gone(), 0);

        lineage.copies.insert(A, shorter_branch);

        assert_eq!(lineage.count_lost(), 2);
        assert_eq!(lineage.count_gone(), 2);

        // The next fork adds a loss that is still to come.
        increment(&mut lineage, 3, A);
        increment(&mut lineage, 4, B);
        assert_eq!(lineage.count_lost(), 3);
        assert_eq!(lineage.count_gone(), 2);
    }

    #[test]
    fn only_a_value_from_another_branch_is_an_overwrite() {
        let mut lineage = Lineage::default();
        let shared = increment(&mut lineage, 0, A);
        lineage.replace_copy(B, shared);
        increment(&mut lineage, 1, A);
        increment(&mut lineage, 2, A);
        let latest = increment(&mut lineage, 3, B);

        let overwrite = lineage.replace_copy(A, latest).expect("A has lost its branch");
        assert_eq!(overwrite, Overwrite::OtherBranch { fork_count: shared.count, dropped: 2 });

        let descendant = increment(&mut lineage, 4, B);
        assert!(lineage.replace_copy(A, descendant).is_none());
        assert!(lineage.replace_copy(A, shared).is_none());
    }

    #[test]
    fn an_unknown_outcome_with_the_same_number_does_not_hide_a_loss() {
        let mut lineage = Lineage::default();
        let acknowledged = increment(&mut lineage, 0, A);

        let stale = TaggedCount::default();
        lineage.record_unknown(1, stale);
        lineage.copies.insert(A, stale.incremented_by(1));

        assert_eq!(lineage.copies[&A].count, acknowledged.count);
        assert_eq!(lineage.count_lost(), 1);
    }

    #[test]
    fn an_unknown_outcome_passes_on_the_increments_before_it() {
        let mut lineage = Lineage::default();
        let read = increment(&mut lineage, 0, A);

        lineage.record_unknown(1, read);
        lineage.copies.insert(A, read.incremented_by(1));
        let latest = increment(&mut lineage, 2, A);

        assert_eq!(lineage.count_lost(), 0);
        assert_eq!(lineage.unknown_included_in(latest), 1);
    }

    #[test]
    fn an_unknown_outcome_on_a_branch_is_no_surviving_increment() {
        let mut lineage = Lineage::default();
        increment(&mut lineage, 0, A);

        let stale = TaggedCount::default();
        lineage.record_unknown(1, stale);
        lineage.replace_copy(B, stale.incremented_by(1));

        assert_eq!(lineage.count_gone(), 0);
    }

    #[test]
    fn another_clients_value_is_neither_a_fork_nor_an_unknown_outcome() {
        let mut lineage = Lineage::default();
        let own = increment(&mut lineage, 0, A);
        lineage.replace_copy(B, own);

        let edited = TaggedCount { count: 1000, ..own };
        assert_eq!(lineage.replace_copy(A, edited), Some(Overwrite::OtherClient));
        let latest = increment(&mut lineage, 1, A);

        assert_eq!(lineage.replace_copy(B, latest), None);
        assert_eq!(latest.count, 1001);
        assert_eq!(lineage.unknown_included_in(latest), 0);
        assert_eq!(lineage.count_gone(), 1);
    }

    #[test]
    fn a_value_round_trips_and_a_foreign_one_keeps_only_its_count() {
        let value = TaggedCount { count: 44, writer: Some(57) };
        let stored = value.encode(7);

        assert_eq!(TaggedCount::parse(stored.as_bytes(), 7), value);
        for foreign in [stored.as_bytes(), b"44"] {
            assert_eq!(TaggedCount::parse(foreign, 8), TaggedCount { count: 44, writer: None });
        }
    }
}
