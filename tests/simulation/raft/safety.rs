//! The safety checks: what must never happen, whatever the faults.
//!
//! Suppose A wins term 5 and crashes, and then B wins term 5 too. At no moment are there two
//! leaders, so comparing the current states of the nodes would show nothing. The checks therefore
//! use an *oracle* that remembers everything that any node has ever done: who led each term, which
//! entries existed, and which were committed. The first node to establish a fact records it, and
//! every later one must agree. Proofs call such a record a *history variable*.

use std::collections::BTreeMap;
use std::sync::Arc;

use kvstore::internals::base::{ClusterId, Index, NodeId, Term};
use kvstore::internals::raft::{Entry, EntryId, Membership, PersistentState, Replica};

use super::cluster::Cluster;
use super::exchanges::ExchangeRecord;
use super::machine::{Machine, Store};
use crate::network::NodeIndex;

/// One oracle for each cluster. After `--force-new-cluster`, the old cluster and the new one may
/// both be running, and their logs have nothing to do with each other.
#[derive(Default)]
pub struct Oracles(BTreeMap<ClusterId, Oracle>);

impl Oracles {
    /// Returns the oracle of the cluster that `replica` belongs to.
    pub fn for_replica(&mut self, replica: &Replica) -> &mut Oracle {
        self.0.entry(replica.members().cluster_id).or_default()
    }

    /// Returns the latest read round of `term` that `replica` may rightly take for confirmed.
    ///
    /// A joining node can hear of a round in a heartbeat, before any entry has told it which
    /// cluster it belongs to. For such a node, the rounds of every cluster count.
    pub fn confirmed_round_for(&mut self, replica: &Replica, term: Term) -> u64 {
        let knows_its_cluster = !replica.members().nodes.is_empty();
        if knows_its_cluster {
            return self.for_replica(replica).exchanges.confirmed_round(term);
        }

        let rounds = self.0.values().map(|oracle| oracle.exchanges.confirmed_round(term));
        rounds.max().unwrap_or(0)
    }

    /// Whether any cluster has committed an entry.
    pub fn has_seen_a_commit(&self) -> bool {
        self.0.values().any(|oracle| oracle.last_committed_index() > 0)
    }
}

/// The history of all nodes of one cluster.
#[derive(Default)]
pub struct Oracle {
    pub exchanges: ExchangeRecord,
    leaders: BTreeMap<Term, NodeId>,
    entries: BTreeMap<EntryId, ObservedEntry>,
    commits: BTreeMap<Index, Commit>,
    /// The contents of a store that has applied the log up to each index. Nodes apply several
    /// entries at a time, so some indexes are missing.
    stores: BTreeMap<Index, Store>,
    /// The membership at some of the committed indexes.
    memberships: BTreeMap<Index, Arc<Membership>>,
}

/// An entry that some node has had in its log.
#[derive(Clone, Debug, PartialEq)]
struct ObservedEntry {
    entry: Arc<Entry>,
    /// The term of the entry before it.
    previous_term: Term,
}

/// The first time that any node considered an index committed.
struct Commit {
    entry_term: Term,
    /// The term that the node was in, which may be later than the entry's.
    committed_in_term: Term,
}

impl Oracle {
    /// Checks *log matching* for an entry that `replica` has appended.
    ///
    /// It is enough to compare the entry and the term of its predecessor. That predecessor was
    /// checked in the same way, so by induction the logs are identical up to here.
    pub fn observe_entry(&mut self, replica: &Replica, entry: &Arc<Entry>) {
        // The call that appended the entry may have gone on to replace it.
        if replica.log().term_at(entry.index) != Some(entry.term) {
            return;
        }
        let Some(previous_term) = replica.log().term_at(entry.index - 1) else {
            return;
        };

        let observed = ObservedEntry { entry: Arc::clone(entry), previous_term };
        let first = self.entries.entry(EntryId::of(entry)).or_insert(observed.clone());
        assert_eq!(*first, observed, "log matching");
    }

    /// Checks the entries that `replica` has committed since its commit index was `previous`.
    pub fn observe_commit_index(&mut self, replica: &Replica, previous: Index) {
        assert!(previous <= replica.commit_index(), "the commit index must never decrease");

        for index in previous + 1..=replica.commit_index() {
            // Entries that arrived as part of a snapshot are not in the log.
            if let Some(entry_term) = replica.log().term_at(index) {
                self.observe_commit(replica, index, entry_term);
            }
        }
    }

    /// Checks that no node has committed a different entry at `index`.
    pub fn observe_commit(&mut self, replica: &Replica, index: Index, entry_term: Term) {
        let commit = Commit { entry_term, committed_in_term: replica.term() };
        let first = self.commits.entry(index).or_insert(commit);
        assert_eq!(
            first.entry_term,
            entry_term,
            "state machine safety: node {} commits a different entry at index {index}",
            replica.id()
        );
    }

    /// Returns the entries from `index` on that any node has had in its log.
    pub fn list_entries_from(&self, index: Index) -> impl Iterator<Item = EntryId> {
        self.entries.range(EntryId { index, term: 0 }..).map(|(id, _)| *id)
    }

    pub fn is_committed(&self, entry: EntryId) -> bool {
        self.commits.get(&entry.index).is_some_and(|commit| commit.entry_term == entry.term)
    }

    /// Whether `entry` can never be committed: another entry has its index, or it would have to
    /// follow a committed entry of a later term.
    pub fn is_ruled_out(&self, entry: EntryId) -> bool {
        match self.commits.range(..=entry.index).next_back() {
            Some((&index, commit)) if index == entry.index => commit.entry_term != entry.term,
            Some((_, commit)) => commit.entry_term > entry.term,
            None => false,
        }
    }

    /// Checks that all nodes have the same membership at the committed `index`.
    pub fn observe_membership(&mut self, index: Index, members: &Arc<Membership>) {
        let first = self.memberships.entry(index).or_insert_with(|| Arc::clone(members));
        assert_eq!(first, members, "the membership at index {index}");
    }

    /// Checks that a read at `index` sees all that was committed up to the leader's `term`. If a
    /// later leader has committed more, the read round fails.
    pub fn check_read_index(&self, term: Term, index: Index) {
        for (missed_index, commit) in self.commits.range(index + 1..) {
            assert!(commit.committed_in_term > term, "a read misses the entry at {missed_index}");
        }
    }

    /// Whether a leader of `term` has been observed.
    pub fn has_leader_for(&self, term: Term) -> bool {
        self.leaders.contains_key(&term)
    }

    /// Checks *election safety* and *leader completeness*.
    pub fn observe_leader(&mut self, leader: &Replica) {
        let id = leader.id();
        let term = leader.term();
        let log = leader.log();

        let first_leader = *self.leaders.entry(term).or_insert(id);
        assert_eq!(first_leader, id, "election safety: term {term} has two leaders");

        // A ready leader evaluates writes, so its store must have those of all earlier leaders.
        let has_applied_own_entry = log.term_at(leader.applied_index()) == Some(term);
        assert!(has_applied_own_entry || !leader.is_ready_leader(), "node {id} is ready too early");

        // Check only the last entry that was committed in an earlier term. If the leader has that
        // one, it has the ones before it too, by log matching.
        let last = self.commits.iter().rfind(|(_, commit)| commit.committed_in_term < term);
        if let Some((&index, commit)) = last
            && index >= log.last_compacted.index
        {
            assert_eq!(
                log.term_at(index),
                Some(commit.entry_term),
                "leader completeness: node {id} lacks the committed entry at index {index}"
            );
        }
    }

    /// Checks a store that has just applied entries, and remembers it if it is the first to stop at
    /// this index.
    pub fn observe_store(&mut self, machine: &Machine) {
        self.stores
            .entry(machine.replica().applied_index())
            .or_insert_with(|| machine.store.clone());
        self.check_store(machine);
    }

    /// Checks *state machine safety*: stores with the same applied index are equal.
    pub fn check_store(&self, machine: &Machine) {
        let index = machine.replica().applied_index();
        if let Some(expected) = self.store_at(index) {
            assert_eq!(*expected, machine.store, "state machine safety at index {index}");
        }
    }

    /// Returns the contents of a store that has applied the log up to `index`, if one was observed.
    pub fn store_at(&self, index: Index) -> Option<&Store> {
        self.stores.get(&index)
    }

    /// Returns the highest index that any node has committed, or 0.
    pub fn last_committed_index(&self) -> Index {
        self.commits.last_key_value().map_or(0, |(index, _)| *index)
    }

    /// Returns the index of the last committed entry that `disk` has in its snapshot or log, or 0.
    pub fn last_committed_index_on(&self, disk: &PersistentState) -> Index {
        for (&index, commit) in self.commits.iter().rev() {
            if index <= disk.base.index {
                return index;
            }
            let offset = (index - disk.base.index - 1) as usize;
            if disk.entries.get(offset).is_some_and(|entry| entry.term == commit.entry_term) {
                return index;
            }
        }
        0
    }
}

impl Cluster {
    /// Checks that `follower` has the entry at the match index that `leader` has recorded for it.
    ///
    /// A wrong match index loses data only if further faults follow, so this catches a bug with far
    /// fewer seeds than waiting for the loss would.
    pub fn check_match_index(&self, leader: NodeIndex, follower: NodeIndex) {
        let follower_is_up = self.nodes[follower].is_up;
        let leader = self.replica(leader);
        let follower = self.replica(follower);

        // In a later term, another leader may have replaced the entry.
        if !follower_is_up || follower.term() != leader.term() {
            return;
        }

        // Compare the terms, unless either node has compacted the entry.
        if let Some(match_index) = leader.match_index(follower.id())
            && match_index >= follower.log().last_compacted.index
            && let Some(term) = leader.log().term_at(match_index)
        {
            assert_eq!(
                follower.log().term_at(match_index),
                Some(term),
                "accurate match index: node {} lacks the entry at index {match_index}",
                follower.id()
            );
        }
    }
}
