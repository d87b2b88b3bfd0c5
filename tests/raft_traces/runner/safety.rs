//! Raft's safety properties (paper, Figure 3), checked after each command of a script.
//!
//! Suppose that a change to the core commits an entry too early. The scripts fail, and it is easy
//! to record their new output without reading it closely. These checks do not depend on the
//! recorded output, so they still fail. They see all nodes at once, and remember the whole run.

use std::collections::BTreeMap;
use std::sync::Arc;

use kvstore::internals::base::{Index, NodeId, Term};
use kvstore::internals::raft::{Entry, EntryId, Replica};

use crate::cluster::Cluster;

/// What has been seen of one cluster so far.
#[derive(Default)]
pub struct SafetyChecker {
    leaders: BTreeMap<Term, Leadership>,
    /// Every entry that any log has had.
    entries: BTreeMap<EntryId, SeenEntry>,
    commits: BTreeMap<Index, Commit>,
}

struct Leadership {
    leader: NodeId,
    last_entry: EntryId,
}

#[derive(Clone, PartialEq)]
struct SeenEntry {
    entry: Arc<Entry>,
    previous_term: Option<Term>,
}

struct Commit {
    entry_term: Term,
    /// The term of the first node that was seen to have committed the entry.
    committed_in_term: Term,
}

impl SafetyChecker {
    /// Fails with the name of a property that the cluster violates, if there is one.
    pub fn check(&mut self, cluster: &Cluster) -> Result<(), String> {
        for id in cluster.ids() {
            self.check_log_matching(cluster.node(id))?;
            self.check_state_machine_safety(cluster.node(id))?;
        }

        for id in cluster.ids() {
            if cluster.is_leader(id) {
                self.check_election_safety_and_append_only(cluster.node(id))?;
                self.check_leader_completeness(cluster.node(id))?;
            }
        }
        Ok(())
    }

    /// Returns the highest index that any node has committed.
    pub fn highest_committed_index(&self) -> Index {
        self.commits.keys().next_back().copied().unwrap_or(0)
    }

    /// An index and a term determine an entry, and the term of the entry before it. By induction,
    /// they determine the whole log up to there.
    fn check_log_matching(&mut self, replica: &Replica) -> Result<(), String> {
        for entry in replica.log().entries_from(1, usize::MAX) {
            let id = EntryId::of(&entry);
            let here = SeenEntry { previous_term: replica.log().term_at(id.index - 1), entry };

            if *self.entries.entry(id).or_insert_with(|| here.clone()) != here {
                return Err(format!("Log Matching: n{} differs at {id:?}", replica.id()));
            }
        }
        Ok(())
    }

    /// All nodes commit the same entry at each index, and apply only what they have committed.
    fn check_state_machine_safety(&mut self, replica: &Replica) -> Result<(), String> {
        let id = replica.id();
        if replica.applied_index() > replica.commit_index() {
            return Err(format!("State Machine Safety: n{id} has applied an uncommitted entry"));
        }

        for index in replica.log().last_compacted.index..=replica.commit_index() {
            let Some(entry_term) = replica.log().term_at(index) else {
                return Err(format!(
                    "State Machine Safety: n{id} lacks its committed entry {index}"
                ));
            };

            let here = Commit { entry_term, committed_in_term: replica.term() };
            if self.commits.entry(index).or_insert(here).entry_term != entry_term {
                return Err(format!("State Machine Safety: n{id} commits another entry {index}"));
            }
        }
        Ok(())
    }

    /// A term has at most one leader, and that leader never removes an entry from its log.
    fn check_election_safety_and_append_only(&mut self, leader: &Replica) -> Result<(), String> {
        let now = Leadership { leader: leader.id(), last_entry: leader.log().last() };
        let Some(before) = self.leaders.insert(leader.term(), now) else {
            return Ok(());
        };

        if before.leader != leader.id() {
            return Err(format!("Election Safety: term {} has two leaders", leader.term()));
        }
        if !has_entry(leader, before.last_entry) {
            return Err(format!("Leader Append-Only: n{} has removed an entry", leader.id()));
        }
        Ok(())
    }

    /// A leader has every entry that was committed in an earlier term.
    fn check_leader_completeness(&self, leader: &Replica) -> Result<(), String> {
        for (&index, commit) in &self.commits {
            let entry = EntryId { index, term: commit.entry_term };
            if commit.committed_in_term < leader.term() && !has_entry(leader, entry) {
                return Err(format!("Leader Completeness: n{} lacks {entry:?}", leader.id()));
            }
        }
        Ok(())
    }
}

/// Whether a node has an entry in its log, or a snapshot that goes beyond it.
fn has_entry(replica: &Replica, entry: EntryId) -> bool {
    entry.index < replica.log().last_compacted.index
        || replica.log().term_at(entry.index) == Some(entry.term)
}
