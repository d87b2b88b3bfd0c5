//! The boundary between Raft and the store: a replica, and the writes on their way into its log.
//!
//! Fifty clients write at once. An entry for each would cost fifty headers, and fifty trips through
//! the log. So the leader adds their writes to one *open entry*, of which Raft knows nothing. It
//! *seals* that entry, which proposes it to Raft, as soon as the disk or a link to a peer is idle.
//! On an idle cluster, each write thus gets an entry at once. Under load, many share one.
//!
//! The clients of the open entry are already waiting for the index and term that it will have, say
//! index 7 in term 2. No other entry may get that id, or they would be told that their writes had
//! succeeded. Only the leader of term 2 creates entries of term 2, which leaves two cases:
//!
//! - *The leader changes the membership.* That appends an entry, so
//!   [`StoreReplica::change_members`] seals the open entry first.
//! - *The leader steps down.* The open entry is lost, as it would be in a crash. The node never
//!   leads term 2 again, so entry 7 of term 2 will never exist. The clients learn that their writes
//!   were not stored once an entry of a later term is committed.

use std::collections::BTreeMap;

use super::unapplied::{OpenEntry, UnappliedEntries};
use crate::base::types::{Index, NodeId};
use crate::raft::{AppendEntries, EntryId, MemberChange, Replica};

/// A [`Replica`], with the writes that it has accepted as a leader but not yet applied.
#[derive(Debug)]
pub struct StoreReplica {
    /// Raft itself. Its log lacks the open entry. Call it directly, unless `StoreReplica` has a
    /// method of the same name.
    pub raft: Replica,
    /// The entry that is still accepting writes, or one that is left over from a leadership that
    /// has ended. [`StoreReplica::open_entry`] tells them apart.
    open_entry: Option<OpenEntry>,
    pub(super) unapplied: UnappliedEntries,
    /// For each node, the bytes that it has added since its reserve was renewed: see
    /// [backpressure](super::evaluate#backpressure).
    pub(super) used_reserves: BTreeMap<NodeId, usize>,
    /// Whether a graceful stop has begun.
    pub(super) is_stopping: bool,
}

impl StoreReplica {
    /// Takes charge of a replica that has just been created.
    pub fn new(raft: Replica) -> Self {
        let unapplied = UnappliedEntries::default();
        let used_reserves = BTreeMap::new();
        StoreReplica { raft, open_entry: None, unapplied, used_reserves, is_stopping: false }
    }

    /// Refuses all further proposals. The open entry keeps its writes, and is sealed as usual.
    pub(crate) fn mark_stopping(&mut self) {
        self.is_stopping = true;
    }

    /// Returns the open entry, provided that the leadership in which it was opened still lasts.
    pub(super) fn open_entry(&self) -> Option<&OpenEntry> {
        let leader_term = self.raft.leader_term()?;
        self.open_entry.as_ref().filter(|entry| entry.id().term == leader_term)
    }

    /// Returns the open entry of this leader, after opening one if there is none.
    pub(super) fn ensure_open_entry(&mut self) -> &mut OpenEntry {
        self.drop_left_over_entry();

        let id = self.raft.next_entry_id();
        self.open_entry.get_or_insert_with(|| OpenEntry::new(id))
    }

    /// Proposes the open entry to Raft, if there is one.
    pub fn seal_open_entry(&mut self) {
        self.drop_left_over_entry();

        if let Some(open_entry) = self.open_entry.take() {
            self.seal(open_entry);
        }
    }

    /// Proposes `entry` to Raft. This node must be the leader, and `entry` must have the next id.
    pub(super) fn seal(&mut self, entry: OpenEntry) {
        let promised_id = entry.id();
        let (records, key_index) = entry.into_parts();

        match self.raft.propose(records) {
            Some(sealed) if EntryId::of(&sealed) == promised_id => {
                self.unapplied.push(sealed, key_index);
            }
            _ => panic!("the open entry did not get the id that its clients are waiting for"),
        }
    }

    fn drop_left_over_entry(&mut self) {
        if self.open_entry().is_none() {
            self.open_entry = None;
        }
    }

    /// Returns the index of the last entry, counting the open entry.
    pub fn last_index_with_open(&self) -> Index {
        match self.open_entry() {
            Some(open_entry) => open_entry.id().index,
            None => self.raft.log().last().index,
        }
    }

    /// Seals the open entry, and then calls [`Replica::change_members`].
    pub fn change_members(&mut self, change: &MemberChange) -> Result<Index, String> {
        self.seal_open_entry();
        self.raft.change_members(change)
    }

    /// Like [`Replica::next_append_entries`], but includes the open entry if the link is free.
    pub fn next_append_entries(&mut self, peer: NodeId) -> Option<AppendEntries> {
        // The entry can leave now, so there is nothing to gain from collecting more writes.
        if self.raft.is_idle(peer) || self.raft.is_append_due(peer) {
            self.seal_open_entry();
        }
        self.raft.next_append_entries(peer)
    }

    /// Calls [`Replica::mark_applied`]. From now on, requests find these writes in the store.
    pub fn mark_applied(&mut self, index: Index) {
        self.raft.mark_applied(index);
        self.unapplied.mark_applied(index, self.raft.leader_term());

        if self.has_room() {
            self.used_reserves.clear();
        }
    }
}
