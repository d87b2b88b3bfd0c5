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
//! that wrote it, as in `44#57`, and the client remembers which value each attempt had read. That
//! gives the exact ancestors of any stored value, including those whose outcome was unknown.
//!
//! Branches never merge. The count is therefore taken from the best copy that any node has: at
//! least that many increments are lost, whichever copy wins. Once the nodes agree, the count is
//! exact.

use std::collections::BTreeMap;

use super::workload::AttemptId;

/// A value of the counter in eventual mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct TaggedCount {
    pub(super) count: u64,
    /// `None` if the key is missing, or was written by another program.
    pub(super) writer: Option<AttemptId>,
}

impl TaggedCount {
    /// Parses a stored value. Anything that the demo has not written counts as zero.
    pub(super) fn parse(value: &[u8]) -> Self {
        if let Some((count, writer)) = String::from_utf8_lossy(value).split_once('#')
            && let Ok(count) = count.parse()
            && let Ok(writer) = writer.parse()
        {
            return TaggedCount { count, writer: Some(writer) };
        }
        TaggedCount::default()
    }

    /// Returns the value that `attempt` writes after it has read this one.
    pub(super) fn incremented_by(self, attempt: AttemptId) -> Self {
        TaggedCount { count: self.count.saturating_add(1), writer: Some(attempt) }
    }

    pub(super) fn encode(self) -> String {
        format!("{}#{}", self.count, self.writer.unwrap_or_default())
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
    /// The attempt whose value this one had read. It always has a lower id.
    parent: Option<AttemptId>,
    /// How many acknowledged increments the value includes.
    included: usize,
    /// The count that this attempt had read.
    read_count: u64,
}

/// A node's copy was replaced by a value from another branch.
pub(super) struct Overwrite {
    /// The count from which both branches continued.
    pub(super) fork_count: u64,
    /// The acknowledged increments on the losing branch.
    pub(super) dropped: usize,
}

impl Lineage {
    /// Records that the node on `port` has acknowledged the increment of `read` by `attempt`.
    pub(super) fn record_acknowledged(&mut self, attempt: AttemptId, read: TaggedCount, port: u16) {
        self.record_write(attempt, read).included += 1;
        self.acknowledged += 1;
        self.copies.insert(port, read.incremented_by(attempt));
    }

    /// Records that `attempt` may or may not have stored its increment of `read`.
    pub(super) fn record_unknown(&mut self, attempt: AttemptId, read: TaggedCount) {
        self.record_write(attempt, read);
    }

    fn record_write(&mut self, attempt: AttemptId, read: TaggedCount) -> &mut CounterWrite {
        // Another program may have stored a value that names any attempt.
        let parent = read.writer.filter(|writer| self.writes.contains_key(writer));
        let included = self.included_in(read);
        let write = CounterWrite { parent, included, read_count: read.count };
        self.writes.entry(attempt).or_insert(write)
    }

    /// Records that the node on `port` now has `new`. Returns `None` unless that has cost the node
    /// a branch of the history.
    pub(super) fn replace_copy(&mut self, port: u16, new: TaggedCount) -> Option<Overwrite> {
        let old = self.copies.insert(port, new)?;
        let old_write = self.writes.get(&old.writer?)?;
        if !self.writes.contains_key(&new.writer?) {
            return None;
        }

        // Walk back along both branches until they meet. `None` sorts before every attempt.
        let mut old_ancestor = old.writer;
        let mut new_ancestor = new.writer;
        let mut first_lost = None;
        while old_ancestor != new_ancestor {
            if old_ancestor > new_ancestor {
                first_lost = old_ancestor;
                old_ancestor = self.writes[&old_ancestor?].parent;
            } else {
                new_ancestor = self.writes[&new_ancestor?].parent;
            }
        }

        // An ancestor of the old value is not on another branch.
        if new_ancestor == new.writer {
            return None;
        }

        let shared = old_ancestor.map_or(0, |ancestor| self.writes[&ancestor].included);
        let fork_count = self.writes[&first_lost?].read_count;
        Some(Overwrite { fork_count, dropped: old_write.included - shared })
    }

    /// Returns how many acknowledged increments are missing even from the best copy.
    pub(super) fn count_lost(&self) -> usize {
        let best = self.copies.values().map(|copy| self.included_in(*copy)).max();
        self.acknowledged - best.unwrap_or(0)
    }

    /// Returns how many acknowledged increments a stored value includes.
    pub(super) fn included_in(&self, value: TaggedCount) -> usize {
        let write = value.writer.and_then(|writer| self.writes.get(&writer));
        write.map_or(0, |write| write.included)
    }

    /// Returns how many increments with an unknown outcome a stored value includes. Each step of
    /// its count is an increment, which is either acknowledged or one of these.
    pub(super) fn unknown_included_in(&self, value: TaggedCount) -> usize {
        let count = usize::try_from(value.count).unwrap_or(usize::MAX);
        count.saturating_sub(self.included_in(value))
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

        lineage.copies.insert(A, shorter_branch);

        assert_eq!(lineage.count_lost(), 2);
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
        assert_eq!(overwrite.fork_count, shared.count);
        assert_eq!(overwrite.dropped, 2);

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
    fn a_value_round_trips_and_a_foreign_one_has_no_history() {
        let value = TaggedCount { count: 44, writer: Some(57) };

        assert_eq!(TaggedCount::parse(value.encode().as_bytes()), value);
        assert_eq!(TaggedCount::parse(b"1000"), TaggedCount::default());
    }
}
