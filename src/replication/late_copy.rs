//! A first copy of the data that begins after the node has given up on its seeds.
//!
//! Nodes B and C start empty while their seed A is down. After ten seconds they assume that the
//! cluster is new, and serve. Then A returns with a million keys. While those arrive, B has an
//! arbitrary part of them, just as during an ordinary [bootstrap](super::bootstrap). So the first
//! batch from A reopens B's bootstrap, until A's initial sync is complete or A is forgotten.
//!
//! Only a *late source* can do that, or end the reopened bootstrap. It is a member that sends
//! records before it has completed any sync, and is not bootstrapping itself. C is none, although
//! it passes A's records on: its sync was complete long ago, and says nothing about A's data.

use std::collections::BTreeSet;

use super::links::Links;
use crate::durability::seeds_file::SeedsFile;
use crate::locks::lock;
use crate::peers::member::Member;
use crate::peers::member_list::{MemberList, SavedMemberList};
use crate::types::NodeId;

/// Whether a first copy may still come, and who is sending it.
#[derive(Debug, Default)]
pub(super) struct LateCopy {
    /// Whether the node has given up on a seed without having received the cluster's data.
    pub(super) is_expected: bool,
    /// The late sources, until one of them has completed its sync.
    pub(super) sources: BTreeSet<NodeId>,
    /// The members from before a restart. Their earlier syncs are not saved, so each would look
    /// like a late source.
    earlier_members: BTreeSet<NodeId>,
}

impl LateCopy {
    pub(super) fn new(file: &SeedsFile, saved: &SavedMemberList) -> Self {
        LateCopy {
            is_expected: file.has_unanswered_seed,
            sources: file.late_sources.clone(),
            earlier_members: saved.members.iter().map(|member| member.id).collect(),
        }
    }

    /// Records that `sender` is about to deliver records. Returns whether it is a new late source.
    pub(super) fn on_records(
        &mut self,
        sender: NodeId,
        members: &MemberList,
        links: &Links,
    ) -> bool {
        if !self.is_expected || self.earlier_members.contains(&sender) {
            return false;
        }

        let has_data = members.nodes().any(|node| node.id == sender && !node.is_bootstrapping);
        has_data && !has_synced(sender, members, links) && self.sources.insert(sender)
    }

    /// Drops the sources that this node need not wait for any more.
    pub(super) fn update(&mut self, members: &MemberList, links: &Links) {
        self.sources.retain(|id| members.link_for_node(*id).is_some());

        // Every member has a full copy of the data, so one source is enough. But a seed that has
        // still not answered may have other data.
        if self.sources.iter().any(|id| has_synced(*id, members, links)) {
            self.sources.clear();
            self.is_expected = members
                .by_link
                .values()
                .any(|entry| matches!(entry, Member::Seed { may_have_data: true, .. }));
        }
    }
}

fn has_synced(id: NodeId, members: &MemberList, links: &Links) -> bool {
    let link = members.link_for_node(id).and_then(|link_id| links.get(&link_id));
    link.is_some_and(|link| lock(&link.status).completed_sync.is_some())
}
