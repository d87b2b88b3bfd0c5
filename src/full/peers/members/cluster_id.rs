//! The cluster id, which tells two clusters apart in eventual mode, whatever their names are.
//!
//! An operator reuses a directory of the cluster `test` for a new node of the cluster `shop`. Its
//! values and tombstones would win wherever they are newer. The name cannot prevent that, because
//! it is only an option, and both clusters may have the default one.
//!
//! So each HELLO carries an id, which a data directory remembers. Raft mode has a first log entry
//! to choose it. Here there is no consensus, so the members converge on one:
//!
//! 1. A node with a data directory makes up an id once it has its cluster's data, and a member that
//!    has answered its HELLO, or that it remembers from before its start.
//! 2. A node without an id takes that of the first peer that has one.
//! 3. Nodes with different ids refuse each other.
//! 4. But several members may make up an id at once. So two nodes that are already members of each
//!    other both take the smaller id.
//!
//! Being dialed is not enough for rule 1. The new node C names the standalone nodes A and B. If
//! both made up an id for their first reply, C would take one and refuse the other, for good.
//!
//! A node makes up no id while a seed on its machine has never answered. It may have gone on
//! without that node, which may have the cluster's earlier id.
//!
//! # What is left out
//!
//! A standalone node, an empty cluster and a cluster without any data directory have no id. They
//! merge with whatever a `--peer` names, which is how a single node grows into a cluster. So a node
//! gives up its id with its last member.
//!
//! Two nodes without an id that join different clusters at the same moment merge those clusters, if
//! the two are members of each other.
//!
//! Rule 4 needs one pair of nodes that know each other. Suppose that node A returns after all the
//! members that it knew were replaced. If the new ones made up an id without A's, they refuse A.

use std::mem;

use super::list::MemberList;
use crate::peers::messages::hello::{Hello, HelloRecipient};

impl MemberList {
    /// Makes up a cluster id if one is due. The caller must have its cluster's data.
    pub(crate) fn ensure_cluster_id(&mut self) {
        if self.cluster_id.is_some() || !self.identity.is_durable {
            return;
        }
        if self.by_link.values().any(|entry| self.is_unheard_local_seed(entry)) {
            return;
        }

        // A node that has only dialed this one may be taking another seed's id at this moment.
        // A restored member counts, or a cluster would have no id while its other nodes are down.
        if !self.nodes().any(|node| node.has_responded || node.is_restored) {
            return;
        }

        // Use the smallest node id, so that members which know each other all choose the same.
        let smallest_id = self.nodes().map(|node| node.id).min();
        self.cluster_id = smallest_id.map(|id| id.min(self.identity.node_id));
    }

    /// Gives up the cluster id if the last member has gone since the previous call. A joining node
    /// keeps its id, which it takes a moment before it has a member.
    pub(crate) fn drop_cluster_id_if_alone(&mut self) {
        let has_members = self.nodes().next().is_some();
        if mem::replace(&mut self.had_members, has_members) && !has_members {
            self.cluster_id = None;
        }
    }

    /// Returns whether `peer` may share this node's data, and if so, takes over its cluster id.
    ///
    /// Both happen under one lock, or an empty node could join two clusters at once.
    pub(in crate::peers) fn agree_on_cluster_id(&mut self, peer: &Hello) -> bool {
        let Some(peer_id) = peer.cluster_id else { return true };
        let own_id = self.cluster_id.unwrap_or(peer_id);

        // A dialer that asks for this node by its id has it as a member.
        let know_each_other = self.link_for_node(peer.node_id).is_some()
            && peer.recipient == HelloRecipient::Node(self.identity.node_id);
        if own_id != peer_id && !know_each_other {
            return false;
        }
        self.cluster_id = Some(own_id.min(peer_id));
        true
    }
}
