//! Fault injection: `PARTITION` and `HEAL` simulate a broken network between two nodes.
//!
//! After `PARTITION localhost:9001`, this node neither dials that peer nor accepts its handshake,
//! so running the command on one side cuts both directions. Partitions do not survive a restart.
//!
//! `PARTITION` closes the connections, which both nodes notice at once. `silent_cuts` simulates a
//! failure that only a timeout reveals. `HEAL` ends both kinds.

use crate::base::error::{Error, Result};
use crate::base::types::NodeId;
use crate::peers::identity::format_id;
use crate::peers::members::list::MemberList;

/// The target that stands for all peers, including those that join later.
pub(in crate::peers) const ALL_PEERS: &str = "*";

impl MemberList {
    /// Partitions this node from the peer with the address or id `target`, or from all peers.
    pub fn partition(&mut self, target: &str) -> Result<()> {
        if target == ALL_PEERS {
            self.partitions.insert(ALL_PEERS.into());
            return Ok(());
        }

        // Record the id as well as the addresses, so that the peer stays partitioned if it moves.
        let names = self.names_of(target)?;
        self.partitions.extend(names);
        Ok(())
    }

    /// Ends the partition from the peer with the address or id `target`, or ends all partitions.
    pub fn heal(&mut self, target: &str) -> Result<()> {
        if target == ALL_PEERS {
            self.partitions.clear();
            return Ok(());
        }
        if self.partitions.contains(ALL_PEERS) {
            return Err(Error::refused(
                "all peers are partitioned; run HEAL without an argument to reconnect them",
            ));
        }

        for name in self.names_of(target)? {
            self.partitions.remove(&name);
        }
        Ok(())
    }

    /// Returns the id and the address of the member `target`, or of all members if it is `*`. A
    /// seed that has never responded has no id, and is left out.
    pub(in crate::peers) fn members_named(&self, target: &str) -> Result<Vec<(NodeId, String)>> {
        let names = if target == ALL_PEERS { None } else { Some(self.names_of(target)?) };

        let mut members = Vec::new();
        for member in self.nodes() {
            if names.as_ref().is_none_or(|names| names.contains(&format_id(member.id))) {
                members.push((member.id, member.preferred_address().into()));
            }
        }
        Ok(members)
    }

    /// Returns whether this node is partitioned from any peer.
    pub(crate) fn has_partition(&self) -> bool {
        !self.partitions.is_empty()
    }

    /// Returns whether this node is partitioned from the node with this id or at this address.
    pub fn is_partitioned(&self, id: Option<NodeId>, address: &str) -> bool {
        self.partitions.contains(ALL_PEERS)
            || self.partitions.contains(address)
            || id.is_some_and(|id| self.partitions.contains(&format_id(id)))
    }
}
