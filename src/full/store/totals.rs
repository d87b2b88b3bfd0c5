//! Running totals of the bytes in the whole store, for `--max-memory`.
//!
//! A node is full, and an application keeps sending it writes. Before the node refuses one, it must
//! know its size exactly, because another client may just have deleted a key. Locking 1,024 shards
//! to find out would make a refusal cost forty times as much as a write. So each shard adds its
//! changes to two shared counters, which can be read without a lock.
//!
//! # Invariants
//!
//! - A shard reports a change before it is unlocked. So once a delete has been executed, the totals
//!   no longer include its value.
//! - A write takes the old entry out of its shard, and then puts the new one in. The shard reports
//!   only the difference, so the totals never show room that is about to be used again.
//!
//! # What is left out
//!
//! A counter that all threads change slows their writes a little. So a store keeps no totals until
//! it is first asked for them, and a node without `--max-memory` never asks.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::digest::SHARDS;
use super::{KeyValueStore, Size};

/// The lengths of the encoded records in all shards.
#[derive(Default)]
pub(crate) struct Totals {
    value_bytes: AtomicU64,
    tombstone_bytes: AtomicU64,
}

impl Totals {
    /// Returns the bytes of all values and their keys, including expired ones.
    pub(crate) fn value_bytes(&self) -> u64 {
        self.value_bytes.load(Ordering::Relaxed)
    }

    /// Returns the bytes of all tombstones.
    pub(crate) fn tombstone_bytes(&self) -> u64 {
        self.tombstone_bytes.load(Ordering::Relaxed)
    }
}

/// The part of the totals that one shard has reported.
pub(super) struct Contribution {
    totals: Arc<Totals>,
    value_bytes: u64,
    tombstone_bytes: u64,
}

impl Contribution {
    /// Brings the totals up to date with the shard's `size`.
    #[inline(never)] // A write to a store without totals then stays short.
    pub(super) fn update(&mut self, size: &Size) {
        let value_bytes = size.value_bytes();
        replace_summand(&self.totals.value_bytes, self.value_bytes, value_bytes);
        self.value_bytes = value_bytes;

        replace_summand(&self.totals.tombstone_bytes, self.tombstone_bytes, size.tombstone_bytes);
        self.tombstone_bytes = size.tombstone_bytes;
    }
}

/// Changes one of the numbers that add up to `sum` from `old` to `new`.
#[inline]
pub(super) fn replace_summand(sum: &AtomicU64, old: u64, new: u64) {
    if new > old {
        sum.fetch_add(new - old, Ordering::Relaxed);
    } else if new < old {
        sum.fetch_sub(old - new, Ordering::Relaxed);
    }
}

impl KeyValueStore {
    /// Returns the totals, which stay up to date from now on. The first call locks each shard in
    /// turn, so the caller must hold none.
    pub(crate) fn totals(&self) -> Arc<Totals> {
        Arc::clone(self.totals.get_or_init(|| self.start_totals()))
    }

    fn start_totals(&self) -> Arc<Totals> {
        let totals = Arc::new(Totals::default());

        for index in 0..SHARDS {
            let contribution =
                Contribution { totals: Arc::clone(&totals), value_bytes: 0, tombstone_bytes: 0 };

            let mut shard = self.lock(index);
            shard.contribution = Some(contribution);
            shard.report_size();
        }
        totals
    }
}
