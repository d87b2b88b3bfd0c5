//! Checks of what a replica claims about its own state, against what the simulation knows.
//!
//! Suppose that a follower takes a read round of its own term for one of a later term. For a client
//! to read a stale value, the follower must get such a round at the right moment, from a leader
//! that has been deposed in turn, just after a write to the same key. Thousands of runs may pass
//! without that. But the follower would give the wrong answer at almost any time, if it were asked.
//!
//! So these checks do not wait for a client to ask. They put the questions to every node
//! themselves. They draw no random numbers, and a correct node refuses what they offer it, so they
//! do not affect the run.

use kvstore::internals::base::{Index, NodeId};
use kvstore::internals::raft::{
    AppendEntries, AppendEntriesReply, AppendOutcome, EntryId, ReadRound, Replica, Role,
    WaitOutcome,
};

use super::cluster::Cluster;
use super::exchanges::is_majority;
use super::machine::ELECTION_TIMEOUT_MS;
use super::node::{id_of, index_of};
use crate::network::NodeIndex;

/// The slower checks run in about one of this many steps.
const STEPS_PER_AUDIT: u64 = 8;

/// How many indexes below a node's commit index are asked about.
const COMMITTED_ENTRIES_ASKED: u64 = 10;

impl Cluster {
    /// Runs the checks that are too slow for every call into the core, if they are due.
    pub fn audit_if_due(&mut self, node: NodeIndex) {
        if !self.net.now_ms.is_multiple_of(STEPS_PER_AUDIT) {
            return;
        }

        self.check_read_round_outcomes(node);
        self.check_entry_outcomes(node);
        self.check_memberships(node);
        self.check_transfer_permissions(node);
        self.check_busy_node_refuses_transfer(node);
        self.check_old_replies_are_ignored(node);
        self.check_disk(node);
    }

    /// Checks that a node which is the first to commit an index has the right to (paper §5.4.2).
    pub fn check_new_commit(&mut self, node: NodeIndex) {
        let last_committed = self.oracle(node).last_committed_index();
        let replica = self.replica(node);
        let index = replica.commit_index();

        // A cluster's first snapshot is committed by definition.
        if index <= last_committed || index == replica.log().last_compacted.index {
            return;
        }

        let entry = EntryId { index, term: replica.term() };
        let is_own = replica.log().term_at(index) == Some(entry.term);
        assert!(is_own, "node {} commits index {index}, which is of another term", replica.id());

        let has_synced = |voter| self.machines[index_of(voter)].disk.has_synced(entry);
        let is_safe = is_majority(replica.members(), has_synced);
        assert!(is_safe, "node {} commits {entry:?}, which no majority has synced", replica.id());
    }

    /// Checks the read round and the read index that `leader` has just given to a read.
    pub fn check_read_start(&mut self, leader: NodeIndex, round: ReadRound, index: Index) {
        let replica = self.machines[leader].replica();
        let oracle = self.oracles.for_replica(replica);
        oracle.exchanges.check_round_is_new(replica, round);
        oracle.check_read_index(round.term, index);
    }

    /// Asks about the first unconfirmed round of the node's term, and of the terms around it.
    fn check_read_round_outcomes(&mut self, node: NodeIndex) {
        let replica = self.machines[node].replica();

        for term in replica.term().saturating_sub(1)..=replica.term() + 1 {
            let confirmed_round = self.oracles.confirmed_round_for(replica, term);
            let round = ReadRound { term, number: confirmed_round + 1 };
            let is_confirmed = replica.read_round_outcome(round) == WaitOutcome::Succeeded;
            assert!(!is_confirmed, "node {} takes {round:?} for confirmed", replica.id());
        }
    }

    /// Asks about the recent entries that any node has had, including those that were replaced.
    fn check_entry_outcomes(&mut self, node: NodeIndex) {
        let replica = self.machines[node].replica();
        let oracle = self.oracles.for_replica(replica);
        let first_index = replica.commit_index().saturating_sub(COMMITTED_ENTRIES_ASKED);

        for entry in oracle.list_entries_from(first_index) {
            let is_true = match replica.entry_outcome(entry) {
                WaitOutcome::Succeeded => oracle.is_committed(entry),
                WaitOutcome::Superseded => oracle.is_ruled_out(entry),
                WaitOutcome::Pending | WaitOutcome::Unknown => true,
            };
            assert!(is_true, "node {} is wrong about the outcome of {entry:?}", replica.id());
        }
    }

    /// Checks that the node agrees with the others on the membership at each committed index.
    fn check_memberships(&mut self, node: NodeIndex) {
        let replica = self.machines[node].replica();
        let oracle = self.oracles.for_replica(replica);

        let applied = replica.applied_snapshot_meta();
        oracle.observe_membership(applied.base.index, &applied.members);
        oracle.observe_membership(replica.commit_index(), replica.committed_members());
    }

    /// Asks whose transferred records the node would accept. A delayed record must be refused once
    /// the store may have changed in another way.
    fn check_transfer_permissions(&self, node: NodeIndex) {
        let replica = self.replica(node);
        let Some(start) = &self.nodes[node].transfer_start else {
            return;
        };

        for peer in self.peers_of(node) {
            let is_current = peer == start.leader && replica.commit_index() == start.applied_index;
            let would_accept = replica.check_receiving(id_of(peer)).is_ok();
            assert!(is_current || !would_accept, "node {} accepts an old transfer", replica.id());
        }
    }

    /// Offers a transfer to a node whose store is about to change in another way.
    fn check_busy_node_refuses_transfer(&mut self, node: NodeIndex) {
        let replica = &mut self.machines[node].store_replica.raft;
        let is_busy = replica.applied_index() < replica.commit_index() || replica.is_installing();

        if is_busy && let Some(leader) = replica.leader() {
            let has_agreed = replica.begin_receiving(leader).is_ok();
            assert!(!has_agreed, "node {} begins a transfer while it is busy", replica.id());
        }
    }

    /// Gives a leader the replies to requests from the term before. A run seldom gets there by
    /// itself, because the node would have to lose its leadership and regain it within one timeout.
    fn check_old_replies_are_ignored(&mut self, node: NodeIndex) {
        let replica = &mut self.machines[node].store_replica.raft;
        let Some(term) = replica.leader_term() else {
            return;
        };
        let match_indexes = replica.match_indexes();
        let confirmed_round = replica.latest_confirmed_read_round();

        // Each term numbers its rounds anew, so an old one may have any number.
        let read_round = u64::MAX;
        let request = AppendEntries {
            term: term - 1,
            prev_log: replica.log().last(),
            leader_commit: 0,
            read_round,
            confirmed_read_round: 0,
            entries: Vec::new(),
        };
        let accepted = AppendOutcome::Accepted(request.last_index());
        let replies = [
            AppendEntriesReply { term: request.term, read_round, outcome: accepted },
            AppendEntriesReply { term, read_round, outcome: AppendOutcome::StaleTerm },
        ];

        let voters: Vec<NodeId> = replica.members().voters().collect();
        for voter in voters {
            for reply in &replies {
                replica.handle_append_entries_reply(voter, &request, reply);
            }
        }

        assert_eq!(replica.match_indexes(), match_indexes, "an old reply acknowledges entries");
        let is_unchanged = replica.latest_confirmed_read_round() == confirmed_round;
        assert!(is_unchanged, "an old reply confirms a read round");
    }

    /// Checks that the disk has what the node calls durable, and that a restart would recover the
    /// node's persistent state.
    pub fn check_disk(&self, node: NodeIndex) {
        let replica = self.replica(node);
        let id = replica.id();
        if !self.nodes[node].disk_works() {
            let is_follower = matches!(replica.role(), Role::Follower { .. });
            assert!(is_follower, "node {id} leads or campaigns on a failing disk");
            return;
        }

        let disk = &self.machines[node].disk;
        let index = replica.durable_index();
        let term = replica.log().term_at(index).expect("the durable entry is in the log");
        assert!(disk.has_synced(EntryId { index, term }), "node {id} has not synced index {index}");

        let (state, _store) = disk.recover();
        let seed = 0;
        let restarted = Replica::new(id, state, ELECTION_TIMEOUT_MS, seed, self.net.now_ms);
        assert_eq!(restarted.term(), replica.term(), "the term on the disk of node {id}");
        assert_eq!(restarted.voted_for(), replica.voted_for(), "the vote on the disk of node {id}");
        assert_eq!(
            restarted.log().last(),
            replica.log().last(),
            "the log on the disk of node {id}"
        );
        assert_eq!(restarted.members(), replica.members(), "the members on the disk of node {id}");
    }
}
