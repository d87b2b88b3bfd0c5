//! A first copy of the data that begins after the bootstrap has ended.
//!
//! Nodes B and C start empty while their seed A is down. After ten seconds they assume that the
//! cluster is new, and serve. Then A returns with a million keys. While those arrive, B has an
//! arbitrary part of them, just as during an ordinary [bootstrap](super::bootstrap). The rule is:
//!
//! 1. A node that has given up on a seed *expects a copy*, until every seed has sent it a complete
//!    sync.
//! 2. If a member's first sync brings data meanwhile, that member is a *late source*, and the node
//!    bootstraps after all: it is not ready until one late source has sent everything.
//!
//! The source need not be the seed: it can be another member of A's cluster. C is no late source
//! for B, although C passes A's records on, because C's first sync was complete long ago. Nor does
//! another sync from C end the wait, because C may have only a part as well.
//!
//! [`LateCopy`] owns this state, and all of it is saved in the [`SeedsFile`]. Only the bootstrap
//! calls it, under the lock `sources`.
//!
//! # Limitations
//!
//! B does not tell its peers that it is bootstrapping again. Suppose it did, and A had given up on
//! B too. The sync of a bootstrapping node does not count, so each would wait for the other. The
//! price is that B's peers cannot know when B passes on only a part.
//!
//! Until A has synced, B cannot tell a member of A's cluster from a node that joined B's own
//! cluster while B was away. B takes either for a late source, which is the safe mistake.

use std::collections::BTreeSet;

use super::initial_syncs::InitialSyncs;
use crate::base::types::NodeId;
use crate::durability::seeds_file::SeedsFile;
use crate::peers::members::entry::Member;
use crate::peers::members::list::MemberList;
use crate::replication::cluster::has_silent_seed;

/// Whether a first copy may still come, and who is sending it.
#[derive(Debug)]
pub(super) struct LateCopy {
    is_expected: bool,
    /// The members that have no first sync to come, because it is complete or would bring nothing.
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

    /// Records that this node serves without a copy, although some seeds have not answered.
    pub(super) fn on_seeds_given_up(&mut self) {
        self.is_expected = true;
    }

    /// Records that one member has sent a full copy, on time or late. All members have the same
    /// data, so another copy can only come from a seed that is not known to be one of them.
    pub(super) fn on_full_copy(&mut self, members: &MemberList) {
        self.late_sources.clear();
        self.synced.extend(members.nodes().map(|node| node.id));
        self.is_expected = has_silent_seed(members);
    }

    /// Records that `sender` is about to deliver records. Returns whether that makes it a late
    /// source.
    pub(super) fn on_records(&mut self, sender: NodeId, members: &MemberList) -> bool {
        let is_first_sync = is_member(sender, members) && !self.synced.contains(&sender);
        self.is_expected && is_first_sync && self.late_sources.insert(sender)
    }

    /// Ends the waits that are over. Call this after every handshake and every completed sync.
    pub(super) fn update(&mut self, members: &MemberList, syncs: &InitialSyncs) {
        self.late_sources.retain(|id| is_member(*id, members));
        if self.late_sources.iter().any(|id| has_synced(*id, members, syncs)) {
            self.on_full_copy(members);
        }

        self.is_expected = self.is_expected && has_unsynced_seed(members, syncs);
        if !self.is_expected {
            self.synced.clear();
            return;
        }

        self.synced.retain(|id| is_member(*id, members));
        for node in members.nodes() {
            // A node that joins empty has no old data. If it could be a late source, its clients'
            // first writes would make this node unready.
            if node.is_bootstrapping || has_synced(node.id, members, syncs) {
                self.synced.insert(node.id);
            }
        }
    }
}

/// Returns whether some seed has yet to complete a sync with this process.
fn has_unsynced_seed(members: &MemberList, syncs: &InitialSyncs) -> bool {
    let has_any_sync = syncs.completed().next().is_some();

    members.by_link.iter().any(|(link_id, entry)| match entry {
        Member::Seed { may_have_data, .. } => *may_have_data,
        Member::Node(node) => node.seed_address.is_some() && !syncs.has_completed(*link_id),
        // A name for several nodes may always have another one behind it. Any other probe, such as
        // this node's own address, matters only until this node has found a cluster.
        Member::Probe { has_found_nodes, .. } => *has_found_nodes || !has_any_sync,
    })
}

fn is_member(id: NodeId, members: &MemberList) -> bool {
    members.link_for_node(id).is_some()
}

fn has_synced(id: NodeId, members: &MemberList, syncs: &InitialSyncs) -> bool {
    members.link_for_node(id).is_some_and(|link_id| syncs.has_completed(link_id))
}
