//! Fault injection: `PARTITION` and `HEAL` simulate a broken network between two nodes.
//!
//! After `PARTITION localhost:9001`, this node neither dials that peer nor accepts its handshake,
//! so running the command on one side cuts both directions. Partitions do not survive a restart.
//!
//! `PARTITION` closes the connections, which both nodes notice at once. `silent_cuts` simulates a
//! failure that only a timeout reveals. `HEAL` ends both kinds.

use std::collections::BTreeSet;

use crate::base::error::{Error, Result};
use crate::base::types::NodeId;
use crate::peers::members::list::MemberList;

/// The target that stands for all peers, including those that join later.
pub(in crate::peers) const ALL_PEERS: &str = "*";

/// The peers that `PARTITION` has cut off.
#[derive(Debug, Default)]
pub(in crate::peers) struct Partitions {
    are_all_cut: bool,
    ids: BTreeSet<NodeId>,
    addresses: BTreeSet<String>,
}

impl MemberList {
    /// Partitions this node from the peer with the address or id `target`, or from all peers.
    pub fn partition(&mut self, target: &str) -> Result<()> {
        if target == ALL_PEERS {
            self.partitions.are_all_cut = true;
            return Ok(());
        }

        // Record the id as well as the addresses, so that the peer stays partitioned if it moves.
        let entry = self.entry_named(target)?.clone();
        self.partitions.ids.extend(entry.id());
        self.partitions.addresses.extend(entry.addresses().iter().cloned());
        Ok(())
    }

    /// Ends the partition from the peer with the address or id `target`, or ends all partitions.
    pub fn heal(&mut self, target: &str) -> Result<()> {
        if target == ALL_PEERS {
            self.partitions = Partitions::default();
            return Ok(());
        }
        if self.partitions.are_all_cut {
            return Err(Error::refused(
                "all peers are partitioned; run HEAL without an argument to reconnect them",
            ));
        }

        let entry = self.entry_named(target)?.clone();
        if let Some(id) = entry.id() {
            self.partitions.ids.remove(&id);
        }
        for address in entry.addresses() {
            self.partitions.addresses.remove(address);
        }
        Ok(())
    }

    /// Returns the id and the address of the member `target`, or of all members if it is `*`. A
    /// seed that has never responded has no id, and is left out.
    pub(in crate::peers) fn members_named(&self, target: &str) -> Result<Vec<(NodeId, String)>> {
        let mut members = Vec::new();
        if target == ALL_PEERS {
            for member in self.nodes() {
                members.push((member.id, member.preferred_address().into()));
            }
        } else {
            let entry = self.entry_named(target)?;
            if let Some(id) = entry.id() {
                members.push((id, entry.preferred_address().into()));
            }
        }
        Ok(members)
    }

    /// Returns whether this node is partitioned from any peer.
    pub(crate) fn has_partition(&self) -> bool {
        let Partitions { are_all_cut, ids, addresses } = &self.partitions;
        *are_all_cut || !ids.is_empty() || !addresses.is_empty()
    }

    /// Returns whether this node is partitioned from the node with this id or at this address.
    pub fn is_partitioned(&self, id: Option<NodeId>, address: &str) -> bool {
        let Partitions { are_all_cut, ids, addresses } = &self.partitions;
        *are_all_cut || addresses.contains(address) || id.is_some_and(|id| ids.contains(&id))
    }
}
