//! A first copy of the data that begins after the bootstrap has ended.
//!
//! Nodes B and C start empty while their seed A is down. After ten seconds they assume that the
//! cluster is new, and serve. Then A returns with a million keys. While those arrive, B has an
//! arbitrary part of them, just as during an ordinary [bootstrap](super::bootstrap). The rule is:
//!
//! 1. A node that has given up on a seed *expects a copy*, until it has synced with every seed and
//!    every member.
//! 2. Meanwhile, a member that sends data before its first complete sync is a *late source*, and
//!    the node is not ready until that sync is complete.
//!
//! `PEER FORGET` ends the wait for a seed or a member. Nothing else does: no timeout, no restart,
//! and no other member's sync. C may pass A's records on to B, but C may have only a part as well.
//!
//! [`LateCopy`] owns this state, and all of it is saved in the [`SeedsFile`]. Only the bootstrap
//! calls it, under the lock `sources`.
//!
//! # Limitations
//!
//! B does not tell its peers that it is bootstrapping again. A may have given up on B too, and be
//! waiting for B's writes. The sync of a bootstrapping node does not count, so A and B would wait
//! for each other. The price is that a node which A has not reached can be ready with only the part
//! that B has passed on.
//!
//! B cannot tell a member of A's cluster from a node that joined B's own cluster while B was away.
//! As long as A is silent, B takes either for a late source, which is the safe mistake.

use std::collections::BTreeSet;

use super::bootstrap::pending_seeds;
use super::initial_syncs::InitialSyncs;
use crate::base::types::NodeId;
use crate::durability::seeds_file::SeedsFile;
use crate::peers::members::list::MemberList;
use crate::replication::cluster::has_silent_seed;

/// Whether a first copy may still come, and who is sending it.
#[derive(Debug)]
pub(super) struct LateCopy {
    is_expected: bool,
    /// The members whose first sync is complete. Empty unless a copy is expected.
    synced: BTreeSet<NodeId>,
    /// The members that have sent only a part of their first sync.
    late_sources: BTreeSet<NodeId>,
}

impl LateCopy {
    pub(super) fn new(file: &SeedsFile) -> Self {
        LateCopy {
            is_expected: file.has_unanswered_seed,
            synced: file.synced.clone(),
            late_sources: file.late_sources.clone(),
        }
    }

    /// Returns what to save about the seeds, of which `forgotten` have been removed.
    pub(super) fn to_seeds_file(&self, forgotten: BTreeSet<String>) -> SeedsFile {
        SeedsFile {
            forgotten,
            has_unanswered_seed: self.is_expected,
            synced: self.synced.clone(),
            late_sources: self.late_sources.clone(),
        }
    }

    /// Returns whether a copy has begun, and is not complete.
    pub(super) fn is_arriving(&self) -> bool {
        !self.late_sources.is_empty()
    }

    /// Records that the bootstrap has ended without a copy, although some seeds have not answered.
    pub(super) fn on_seeds_given_up(&mut self) {
        self.is_expected = true;
    }

    /// Records that the bootstrap has ended with a full copy. That copy stands for the data of
    /// every member that is known by now, but not for a seed at which no node is known.
    pub(super) fn on_full_copy(&mut self, members: &MemberList) {
        if has_silent_seed(members) {
            self.is_expected = true;
            self.synced.extend(members.nodes().map(|node| node.id));
        }
    }

    /// Records that `sender` is about to deliver records. Returns whether that makes it a late
    /// source.
    pub(super) fn on_records(&mut self, sender: NodeId, members: &MemberList) -> bool {
        let is_first_sync = is_member(sender, members) && !self.synced.contains(&sender);
        self.is_expected && is_first_sync && self.late_sources.insert(sender)
    }

    /// Ends the waits that are over. Call this after every handshake and every completed sync.
    pub(super) fn update(&mut self, members: &MemberList, syncs: &InitialSyncs) {
        self.late_sources.retain(|id| is_member(*id, members) && !has_synced(*id, members, syncs));
        if !self.is_expected {
            return;
        }

        self.synced.retain(|id| is_member(*id, members));
        for node in members.nodes() {
            // A node that joins empty has no old data, so its first sync has nothing to bring.
            if node.is_bootstrapping || has_synced(node.id, members, syncs) {
                self.synced.insert(node.id);
            }
        }

        if !self.may_get_old_data(members) {
            self.is_expected = false;
            self.synced.clear();
        }
    }

    /// Returns whether some node may still bring data that is older than this node's bootstrap.
    fn may_get_old_data(&self, members: &MemberList) -> bool {
        let has_pending_seed = !pending_seeds(members).is_empty();
        let has_unsynced_member = members.nodes().any(|node| !self.synced.contains(&node.id));
        // Such a member may be about to introduce the cluster from which it copies.
        let has_bootstrapping_member = members.nodes().any(|node| node.is_bootstrapping);

        has_pending_seed || has_unsynced_member || has_bootstrapping_member
    }
}

fn is_member(id: NodeId, members: &MemberList) -> bool {
    members.link_for_node(id).is_some()
}

fn has_synced(id: NodeId, members: &MemberList, syncs: &InitialSyncs) -> bool {
    members.link_for_node(id).is_some_and(|link_id| syncs.has_completed(link_id))
}
