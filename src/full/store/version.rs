//! Versions, which order the writes of a key, and the hybrid logical clock that assigns them.
//!
//! A client sets `name` on node A, and the write reaches node B. Another client then sets `name` on
//! B, whose wall clock is a second behind. Every node must pick the same winner, and it must be B's
//! write, which replaced A's. Wall-clock timestamps would pick A's.
//!
//! # The hybrid logical clock
//!
//! A [`HybridClock`] (Kulkarni et al., "Logical Physical Clocks", 2014) returns the wall-clock
//! time, or one more than the largest timestamp it has seen, whichever is larger. So timestamps
//! stay close to real time, never decrease, and a write is later than any write that it replaces.
//!
//! The paper keeps the physical part `l` and the counter `c` apart. A [`Timestamp`] packs them into
//! one integer, 48 bits of milliseconds and 16 bits of counter, which reduces the paper's rules to
//! a `max` and an addition. Unlike in the paper, the counter starts at the fraction of the
//! millisecond. A client can write at one node and then at another within a millisecond, before
//! the first write has reached the second node, and the second write must win.
//!
//! # One type for two modes
//!
//! Both modes store the same 16 bytes with each key, but fill and compare them differently:
//!
//! | | eventual mode | Raft mode |
//! |---|---|---|
//! | constructor | [`Version::from_timestamp`] | [`Version::from_raft`] |
//! | `time` | a [`Timestamp`] | a log index, then the number of the record in that entry |
//! | `origin` | the writing node's [`RunId`] | the entry's [`Term`] |
//! | order | [`Ord`]: `time`, then `origin` | [`Version::raft_order`]: `origin`, then `time` |
//!
//! In eventual mode, two nodes can assign the same timestamp, and the run id breaks the tie. A run
//! id is generated at every start, from the time and 22 random bits. So even nodes that were
//! started from copies of one data directory assign different versions, unless they start in the
//! same millisecond and also draw the same bits.
//!
//! A write that changes only an expiry is the exception in eventual mode: see [`super::touch`].

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

pub use crate::base::types::COUNTER_BITS;
use crate::base::types::{
    Index, RunId, Term, Timestamp, timestamp_from_millis, timestamp_to_millis,
};

/// In Raft mode, the number of low bits of [`Version::time`] that number the records of one entry.
pub const RECORD_BITS: u32 = 20;

/// Identifies one write, and orders it among the other writes of its key.
///
/// A version does not know which mode created it. Use the constructor and the accessors of your
/// mode, and the fields only in code that serves both, such as an encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Version {
    /// A [`Timestamp`], or in Raft mode a log index and a record number.
    pub time: u64,
    /// The [`RunId`] of the node that accepted the write, or in Raft mode a [`Term`]. A
    /// [touch](super::touch) has its age here.
    pub origin: u64,
}

/// Eventual mode.
impl Version {
    /// Creates the version of a write that the node with this run id stamped with `timestamp`.
    #[inline]
    pub(crate) const fn from_timestamp(timestamp: Timestamp, run_id: RunId) -> Version {
        Version { time: timestamp, origin: run_id }
    }

    /// Returns the timestamp of the write.
    #[inline]
    pub const fn timestamp(self) -> Timestamp {
        self.time
    }

    /// Returns the run id of the node that accepted the write. A [touch](super::touch) has none.
    #[inline]
    pub const fn run_id(self) -> RunId {
        self.origin
    }

    /// Returns the wall-clock part of the timestamp, in milliseconds since 1970.
    pub fn wall_ms(self) -> u64 {
        timestamp_to_millis(self.timestamp())
    }
}

/// Raft mode.
impl Version {
    /// Creates the version of a record in the log entry with this index and term. The records of an
    /// entry are numbered from 0, and `record_number` must fit into [`RECORD_BITS`] bits.
    #[inline]
    pub(crate) const fn from_raft(index: Index, record_number: u64, term: Term) -> Version {
        Version { time: (index << RECORD_BITS) | record_number, origin: term }
    }

    /// Returns the index of the log entry that holds the write.
    #[inline]
    pub const fn raft_index(self) -> Index {
        self.time >> RECORD_BITS
    }

    /// Returns the term of the log entry that holds the write.
    #[inline]
    pub const fn raft_term(self) -> Term {
        self.origin
    }

    /// Returns a key by which to compare versions: first by term, then by position in the log.
    ///
    /// Within one log, terms never decrease, so this agrees with [`Ord`]. It matters when a node
    /// holds writes of a history that the cluster has lost, as after the loss of a majority. The
    /// writes of the later term must then win, even at a lower index.
    pub fn raft_order(self) -> (Term, u64) {
        (self.origin, self.time)
    }
}

/// A hybrid logical clock, which all threads of a node share.
///
/// Each invariant is checked by the test of the same name:
/// - `a_timestamp_exceeds_every_earlier_one` from this clock.
/// - `a_timestamp_exceeds_the_one_it_replaces`, so a write always wins on the node that accepts it.
/// - `a_timestamp_is_never_behind_the_wall_clock`.
#[derive(Debug, Default)]
pub struct HybridClock {
    /// The largest timestamp assigned or observed.
    ///
    /// Relaxed ordering is enough. Each update is an atomic read-modify-write of this one variable,
    /// so all threads agree on the order of the updates. The clock publishes no other memory: a
    /// caller that needs timestamps in the order of its own actions holds a lock around both.
    last: AtomicU64,
}

impl HybridClock {
    /// Assigns a new timestamp. It is not behind `now`, and it exceeds both `previous` and all
    /// timestamps that this clock has assigned or observed. It saturates at [`Timestamp::MAX`].
    pub fn next_timestamp(&self, now: Timestamp, previous: Timestamp) -> Timestamp {
        let lower_bound = now.max(previous.saturating_add(1));
        let successor = |last: Timestamp| lower_bound.max(last.saturating_add(1));

        // `update` tries again if another thread gets in between, and returns the replaced value.
        let last = self.last.update(Ordering::Relaxed, Ordering::Relaxed, successor);
        successor(last)
    }

    /// Advances the clock past a timestamp that was assigned elsewhere, or before a restart.
    pub fn observe(&self, timestamp: Timestamp) {
        self.last.fetch_max(timestamp, Ordering::Relaxed);
    }

    /// Returns the largest timestamp that this node accepts from a peer: `skew_max` ahead of the
    /// wall-clock time `wall_ms` or of this clock, whichever is later.
    pub fn max_accepted_timestamp(&self, wall_ms: u64, skew_max: Duration) -> Timestamp {
        let clock_ms = timestamp_to_millis(self.latest());
        max_timestamp_within(wall_ms.max(clock_ms), skew_max)
    }

    /// Returns the largest timestamp assigned or observed so far.
    pub fn latest(&self) -> Timestamp {
        self.last.load(Ordering::Relaxed)
    }
}

/// Returns the largest timestamp whose wall-clock part is at most `skew_max` after `wall_ms`.
pub fn max_timestamp_within(wall_ms: u64, skew_max: Duration) -> Timestamp {
    const MILLIS_MAX: u64 = timestamp_to_millis(Timestamp::MAX);
    const COUNTER_MAX: u64 = (1 << COUNTER_BITS) - 1;

    let limit_ms = wall_ms.saturating_add(skew_max.as_millis() as u64);
    timestamp_from_millis(limit_ms.min(MILLIS_MAX)) | COUNTER_MAX
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::thread;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_timestamp_exceeds_every_earlier_one(
            calls in prop::collection::vec((0u64..1 << 40, 0u64..1 << 56), 1..50),
        ) {
            let clock = HybridClock::default();
            let mut last = 0;

            for (wall_ms, previous) in calls {
                let timestamp = clock.next_timestamp(timestamp_from_millis(wall_ms), previous);
                prop_assert!(timestamp > last);
                last = timestamp;
            }
        }

        #[test]
        fn a_timestamp_exceeds_the_one_it_replaces(
            wall_ms in 0u64..1 << 40,
            previous in 0u64..u64::MAX,
        ) {
            let now = timestamp_from_millis(wall_ms);
            prop_assert!(HybridClock::default().next_timestamp(now, previous) > previous);
        }

        #[test]
        fn a_timestamp_is_never_behind_the_wall_clock(
            wall_ms in 0u64..1 << 47,
            previous in 0u64..1 << 56,
        ) {
            let now = timestamp_from_millis(wall_ms);
            let timestamp = HybridClock::default().next_timestamp(now, previous);
            prop_assert!(Version::from_timestamp(timestamp, 0).wall_ms() >= wall_ms);
        }
    }

    #[test]
    fn concurrent_threads_never_get_the_same_timestamp() {
        let clock = HybridClock::default();
        let assign_many = || (0..5_000).map(|_| clock.next_timestamp(1, 0)).collect::<Vec<_>>();

        let mut distinct = HashSet::new();
        thread::scope(|scope| {
            let threads: Vec<_> = (0..4).map(|_| scope.spawn(assign_many)).collect();
            for thread in threads {
                distinct.extend(thread.join().expect("the thread does not panic"));
            }
        });

        assert_eq!(distinct.len(), 20_000);
    }

    #[test]
    fn timestamps_keep_increasing_when_the_wall_clock_is_behind() {
        let clock = HybridClock::default();

        let earlier = clock.next_timestamp(timestamp_from_millis(2_000), 0);
        assert!(clock.next_timestamp(timestamp_from_millis(1_000), 0) > earlier);

        let observed = timestamp_from_millis(9_000);
        clock.observe(observed);
        assert!(clock.next_timestamp(timestamp_from_millis(1_000), 0) > observed);
    }

    #[test]
    fn raft_order_puts_a_later_term_above_a_higher_index() {
        let lost = Version::from_raft(9, 3, 1);
        let current = Version::from_raft(5, 0, 2);

        assert_eq!((lost.raft_index(), lost.raft_term()), (9, 1));
        assert!(lost > current);
        assert!(lost.raft_order() < current.raft_order());
    }
}
