//! Decides whether a flush may begin.
//!
//! A flush leaves a tombstone only for each key that this node has. Node B accepts keys while it is
//! cut off from A, and a client runs `FLUSHALL` on A. B's keys would survive, and reach A later. So
//! A refuses the flush, before it deletes anything, while B is silent or is still sending them.
//!
//! An export and `--delete-prefix` would miss the same keys. They run outside the node, so they
//! read the same two answers about a returning member from `INFO`.
//!
//! # What is left out
//!
//! A member that has not synced is worth a short wait, but no refusal. It may be unable to dial
//! this node, or this node's disk may be full, and then needs the flush most. So a flush still
//! misses the keys of a member that has reconnected, but has sent none of them within that wait.

use super::ReplicationManager;
use super::presence::{Unseen, nodes_with};
use crate::base::error::{Cause, Code, Error, Result};
use crate::base::locks::poll;
use crate::peers::link::status::PeerState;

impl ReplicationManager {
    /// Fails if a flush would miss keys that a running member has.
    pub(super) fn prepare_flush(&self) -> Result<()> {
        // A link needs a moment to connect to a member, or to find that it has stopped. A member
        // that is back needs another to send its keys.
        let find_silent = || nodes_with(&self.absent_nodes(), &[Unseen::NewWrites]);
        let silent = poll(self.limits.seeds_timeout, find_silent, |silent| {
            silent.is_empty() && !self.awaits_returning_member()
        });

        let cause = if !silent.is_empty() {
            let advice = if self.has_injected_fault() {
                "Run HEAL on the node that has cut the link"
            } else {
                "Start or reconnect them. If one is gone for good, run PEER FORGET with its id"
            };
            let silent = silent.join(", ");
            format!(
                "a flush would miss any keys at members that do not answer this node: {silent}. \
                 {advice}"
            )
        } else if let Some(sender) = self.sending_member() {
            format!("a flush would miss the keys that {sender} is still sending. Retry shortly")
        } else {
            return Ok(());
        };
        Err(Error::not_stored(Code::ClusterDown, cause))
    }

    /// Returns whether a connected member has yet to send what it accepted while it was absent.
    pub(super) fn awaits_returning_member(&self) -> bool {
        let links = self.cluster.links();
        let mut connected = links.values().filter_map(|link| link.peer.connected_id());
        connected.any(|id| !self.cluster.inbound().has_trusted_sync(id))
    }

    /// Returns the address of a member that is sending keys which this node has missed.
    pub(super) fn sending_member(&self) -> Option<String> {
        // Callers wait only while a member is awaited. At any other time they would fail at once,
        // although the sender may need only a moment.
        if !self.awaits_returning_member() {
            return None;
        }
        self.cluster.inbound().backlog_sender()
    }

    /// Returns whether a link is cut on purpose, here or by a peer's `PARTITION`.
    fn has_injected_fault(&self) -> bool {
        let is_partitioned = self.cluster.links().values().any(|link| {
            let state = link.peer.state();
            state == PeerState::Partitioned || state.is_refused_for(Cause::PartitionedByPeer)
        });
        is_partitioned || self.cluster.table().silent_cuts.has_any()
    }
}
