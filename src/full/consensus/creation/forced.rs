//! Creating a new cluster from the data of one survivor (`--force-new-cluster`).
//!
//! Two of three nodes are destroyed. The third can neither elect a leader nor remove the lost
//! members, because both take a majority. So it leaves the algorithm, and becomes the first node of
//! a new cluster with the data that it has. Committed writes that it never received are lost.

use std::sync::Arc;

use crate::consensus::state_machine::records::changes;
use crate::raft::{EntryId, Membership, PersistentState};
use crate::store::KeyValueStore;
use crate::store::digest::SHARDS;

/// Turns the survivor of a cluster that has lost its majority into the first node of a new
/// cluster, and returns the new cluster's state.
///
/// All remaining entries are applied to `store`, including uncommitted ones: this node cannot
/// know which of them the lost nodes have committed.
pub fn force_new_cluster(
    old_state: &PersistentState,
    store: &KeyValueStore,
    members: Membership,
) -> PersistentState {
    for entry in &old_state.entries {
        for change in changes(entry) {
            change.apply_to(store);
        }
    }

    // New writes must get higher versions than the values that they replace. After a state
    // transfer, the store can be ahead of the log, so the end of the log is not high enough.
    let mut highest_index = old_state.last().index;
    let mut highest_term = old_state.term;
    for shard in 0..SHARDS {
        store.for_each_in_shard(shard, |entry| {
            let version = entry.version();
            highest_index = highest_index.max(version.raft_index());
            highest_term = highest_term.max(version.raft_term());
        });
    }

    let base = EntryId { index: highest_index + 1, term: highest_term + 1 };
    PersistentState {
        term: base.term,
        base,
        members: Arc::new(members),
        ..PersistentState::default()
    }
}

/// Returns whether `store` has a value from an entry that the log of `state` lacks. A snapshot or a
/// state transfer copies key by key, so the store may have only some of that entry's writes.
///
/// A delete leaves no version, so this misses an entry of which the store has only deletes.
pub(crate) fn is_ahead_of_log(store: &KeyValueStore, state: &PersistentState) -> bool {
    let mut is_ahead = false;
    for shard in 0..SHARDS {
        store.for_each_in_shard(shard, |stored| {
            let version = stored.version();
            let written_by = EntryId { index: version.raft_index(), term: version.raft_term() };
            if !has_entry(state, written_by) {
                is_ahead = true;
            }
        });
    }
    is_ahead
}

/// Returns whether the committed entry `id` is in the log, or has been applied and compacted.
fn has_entry(state: &PersistentState, id: EntryId) -> bool {
    if id.index <= state.base.index {
        return true;
    }

    // At that index, the log may have another leader's entry that was never committed.
    match state.entries.binary_search_by_key(&id.index, |entry| entry.index) {
        Ok(position) => state.entries[position].term == id.term,
        Err(_) => false,
    }
}
