//! The liveness checks: the cluster must keep working while a minority has faults, and must recover
//! from any faults once they have ended.
//!
//! A cluster that never elects a leader passes every safety check. But a test cannot wait for
//! "eventually", so it sets a deadline that is far longer than any recovery should take. In virtual
//! time, a generous deadline costs nothing unless it is missed.

use kvstore::internals::base::Index;

use super::cluster::Cluster;
use super::node::{id_of, index_of};
use crate::network::NodeIndex;

/// How long the cluster may take to recover.
const RECOVERY_TIMEOUT_MS: u64 = 120_000;

/// How many more writes must succeed.
const WRITES_MIN: u64 = 3;

impl Cluster {
    /// Runs until writes have succeeded again and all members have converged. Leaves the clients
    /// stopped.
    pub fn check_liveness(&mut self) {
        let deadline_ms = self.net.now_ms + RECOVERY_TIMEOUT_MS;
        let target = self.clients.successful_writes + WRITES_MIN;

        while self.clients.successful_writes < target || !self.has_converged() {
            // The followers can draw level with the leader only if the writes stop.
            self.clients.are_stopped = self.clients.successful_writes >= target;
            self.step();
            assert!(self.net.now_ms < deadline_ms, "no progress:\n{}", self.describe_nodes());
        }
        self.clients.are_stopped = true;
    }

    /// Runs until more writes have succeeded, and each leader has committed a new entry or stepped
    /// down. Any node may lead, because a node with broken links may still reach a majority.
    pub fn check_progress(&mut self) {
        let deadline_ms = self.net.now_ms + RECOVERY_TIMEOUT_MS;
        let target = self.clients.successful_writes + WRITES_MIN;
        let committed = self.oracle(0).last_committed_index();

        self.clients.are_stopped = false;
        while self.clients.successful_writes < target || self.has_leader_stuck_at(committed) {
            self.step();
            assert!(self.net.now_ms < deadline_ms, "no progress:\n{}", self.describe_nodes());
        }
    }

    /// Whether some node believes that it leads, but has committed nothing after `index`.
    fn has_leader_stuck_at(&self, index: Index) -> bool {
        self.node_indexes().any(|node| {
            let replica = self.replica(node);
            replica.is_leader() && replica.commit_index() <= index
        })
    }

    /// Whether the current cluster has a leader, the right members, and the same data on each.
    fn has_converged(&self) -> bool {
        let Some(leader) = self.find_current_leader() else {
            return false;
        };
        let leader = &self.machines[leader];
        let members = leader.replica().members();
        let last_index = leader.replica().log().last().index;
        if leader.replica().applied_index() != last_index {
            return false;
        }

        // Every node that is still around has become a voter, or has been removed.
        for node in self.node_indexes() {
            let id = id_of(node);
            let is_decided = members.is_voter(id) || members.removed.contains(&id);
            if !self.nodes[node].is_retired && !is_decided {
                return false;
            }
        }

        // Every member is still around, and has the leader's data.
        for &id in members.nodes.keys() {
            let member = &self.machines[index_of(id)];
            let has_caught_up =
                member.replica().applied_index() == last_index && member.store == leader.store;
            if self.nodes[index_of(id)].is_retired || !has_caught_up {
                return false;
            }
        }
        true
    }

    fn find_current_leader(&self) -> Option<NodeIndex> {
        self.node_indexes().find(|&node| {
            self.nodes[node].is_up
                && self.replica(node).is_ready_leader()
                && self.cluster_id_of(node) == self.current_cluster_id
        })
    }

    /// Returns one line about each node, for the message of a failure.
    fn describe_nodes(&self) -> String {
        let mut lines = Vec::new();
        for (state, machine) in self.nodes.iter().zip(&self.machines) {
            let replica = machine.replica();
            lines.push(format!(
                "node {}: up {}, retired {}, {} in term {}, log {:?} to {:?}, committed {}, \
                 applied {}, {:?}",
                replica.id(),
                state.is_up,
                state.is_retired,
                replica.role().as_str(),
                replica.term(),
                replica.log().last_compacted,
                replica.log().last(),
                replica.commit_index(),
                replica.applied_index(),
                replica.members(),
            ));
        }
        lines.join("\n")
    }
}
