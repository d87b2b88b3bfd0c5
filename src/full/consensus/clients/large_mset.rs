//! How the leader proposes a large `MSET` without holding up its heartbeats.
//!
//! A client sends an `MSET` of half a million keys. The leader normally evaluates and encodes a
//! request under the replica's lock. Heartbeats need that lock too, so the followers would hear
//! nothing in the meantime, and could elect another leader. But an `MSET` does not depend on the
//! stored values. So its entry is built first, and only appended under the lock. The same goes for
//! a single plain `SET` above 1 MiB.
//!
//! An `MSET` that is forwarded by a follower, or is part of a transaction, takes the normal path.

use crate::base::clock::cluster_time_ms;
use crate::command::operation::Mutation;
use crate::command::operation::atomic::evaluate_all;
use crate::consensus::state_machine::evaluate::OPEN_ENTRY_BYTES_MAX;
use crate::consensus::state_machine::request::AtomicRequest;
use crate::consensus::state_machine::unapplied::OpenEntry;

/// Whether `request` only sets keys, needs no results, and is too large for the open entry.
#[inline]
pub(crate) fn is_large_mset(request: &AtomicRequest) -> bool {
    let is_blind_write = request.watched.is_empty()
        && !request.wants_results
        && request.mutations.iter().all(Mutation::is_unconditional_set);

    is_blind_write && request.len() > OPEN_ENTRY_BYTES_MAX
}

/// Builds the entry for a request that [`is_large_mset`]. Returns `None` if the request cannot be
/// evaluated. The normal path then reports why.
pub(crate) fn build_entry(request: &AtomicRequest) -> Option<OpenEntry> {
    // No key has to be read, so the callback does nothing.
    let cluster_ms = cluster_time_ms();
    let (writes, _) =
        evaluate_all(&request.mutations, request.wants_results, cluster_ms, &mut |_, _| ()).ok()?;

    // The entry's id is not known yet. `append_prebuilt` assigns the real versions.
    let mut entry = OpenEntry::default();
    entry.add(&writes);
    Some(entry)
}
