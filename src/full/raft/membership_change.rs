//! Changing the membership of a cluster, one node at a time (dissertation §4.1).
//!
//! Suppose that the cluster {A, B, C} grew to {A, B, C, D, E} in one step. The nodes learn of the
//! change at different times. A and B could elect a leader with a majority of the old membership,
//! while C, D and E elect another with a majority of the new one.
//!
//! If a change adds or removes only one voter, every old majority overlaps every new one, and this
//! cannot happen. So the leader follows these rules:
//!
//! - A change is a log entry. It takes effect on each node as soon as that node appends it.
//! - A change starts only after the previous one is committed.
//! - A new leader makes no change until it has committed an entry of its own term. Otherwise its
//!   change could compete with an uncommitted one from an earlier leader. The dissertation lacks
//!   this rule; Ongaro published it as a correction in 2015.
//! - A new node joins as a learner, and is promoted once it has caught up (paper §6).
//! - A new leader sends a learner no entries until its no-op is committed.
//!
//! The last rule is not in the dissertation. Without it, the cluster could be unable to elect a
//! leader. Take the voters A, B and C, and the learner D. Leader A appends the promotion of D, but
//! that entry reaches no other node. B is elected, sends its no-op only to D, and crashes. Three of
//! the four nodes are still running, but none can win an election:
//!
//! - A's log has four voters, so A needs three votes. D refuses, because D's log ends with a later
//!   term than A's.
//! - C's log has three voters, so C needs A's vote. A refuses, because A's log is longer than C's.
//! - D never campaigns, because its own log calls it a learner.
//!
//! Joint consensus, which can change several voters at once (paper §6), is left out.

use std::sync::Arc;

use super::entry::Payload;
use super::membership::{Membership, RaftMember};
use super::replica::Replica;
use super::role::Role;
use crate::base::types::{Index, NodeId};
use crate::config::{BANS_MAX, MEMBERS_MAX};

/// What an operator can do if too few voters are reachable. No node can tell whether they are gone
/// or only cut off, so the advice has to name the risk.
pub(crate) const LOST_MAJORITY_ADVICE: &str = "Start the missing voters with their data, or repair \
    the network; PEER FORGET cannot remove them without a majority. If they are gone for good, \
    and not just cut off from this node, follow 'Losing a majority' in the manual";

/// A change to the membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a node as a learner. If the node is already a member, this updates its address.
    Join {
        /// The node's id.
        id: NodeId,
        /// The address at which the other nodes reach it.
        address: String,
    },
    /// Turns a learner into a voter.
    Promote(NodeId),
    /// Removes a member for good. Its id can never join again.
    Remove(NodeId),
}

/// A read round with which a leader finds out who would be left after a removal.
#[derive(Clone, Copy, Debug)]
pub(super) struct RemovalCheck {
    round: u64,
    /// A check that nobody has asked about for an election timeout is dropped, because the replies
    /// that it has collected are too old for the next request.
    last_asked_ms: u64,
}

/// Changing the membership.
impl Replica {
    /// Appends a membership change, and returns the index that must be committed for the change to
    /// be final. A change that has no effect appends nothing. The error is a message for the
    /// operator.
    pub fn change_members(&mut self, change: &MemberChange) -> Result<Index, String> {
        if !self.is_ready_leader() {
            return Err("this node is not the leader, or has only just been elected".into());
        }

        if self.has_pending_membership_change() {
            return Err("another membership change is in progress; retry shortly".into());
        }

        let new_members = self.members().with_change(change)?;
        if new_members == **self.members() {
            return Ok(self.membership_index());
        }
        self.check_new_quorum_active(change, &new_members)?;

        self.append_new_entry(Payload::Membership(Arc::new(new_members)));
        self.sync_progress_with_members();
        Ok(self.membership_index())
    }

    /// Whether a majority of the voters that would remain without `id` has replied since the
    /// removal was first asked for. The caller asks again until it has, or until the error says why
    /// the removal is refused.
    ///
    /// A voter counts as active for an election timeout after it has died. If the leader removed
    /// another voter in that time, it could be left with a membership that has no live majority.
    pub(crate) fn confirm_removal(&mut self, id: NodeId) -> Result<bool, String> {
        let change = MemberChange::Remove(id);
        let new_members = self.members().with_change(&change)?;
        if let Err(reason) = self.check_new_quorum_active(&change, &new_members) {
            // This request is over. The next one must not count the replies to this one's round.
            if let Role::Leader(state) = &mut self.role {
                state.removal_checks.remove(&id);
            }
            return Err(reason);
        }

        let Some(round) = self.removal_round(id) else {
            return Ok(false);
        };
        Ok(new_members.has_majority(|voter| {
            let progress = self.role.progress(voter);
            voter == self.id || progress.is_some_and(|peer| peer.acked_read_round >= round)
        }))
    }

    /// Returns the read round that checks the removal of `id`, after starting one if there is no
    /// recent one. Returns `None` unless this node is a ready leader.
    fn removal_round(&mut self, id: NodeId) -> Option<u64> {
        let mut checks = self.role.leader_state()?.removal_checks.clone();
        checks.retain(|_, check| self.is_within_election_timeout(check.last_asked_ms));

        let round = match checks.get(&id) {
            Some(check) => check.round,
            None => self.start_read_round()?.number,
        };
        checks.insert(id, RemovalCheck { round, last_asked_ms: self.now_ms });

        if let Role::Leader(state) = &mut self.role {
            state.removal_checks = checks;
        }
        Some(round)
    }

    /// Whether the latest membership change is not yet known to be committed.
    pub fn has_pending_membership_change(&self) -> bool {
        self.membership_index() > self.commit_index
    }

    /// Fails if too few voters of the new membership have replied recently.
    ///
    /// The new membership decides whether its own entry is committed. Without a live majority, the
    /// cluster would be stuck: it could commit neither this change nor one that undoes it.
    fn check_new_quorum_active(
        &self,
        change: &MemberChange,
        new_members: &Membership,
    ) -> Result<(), String> {
        let mut unresponsive = Vec::new();
        for id in new_members.voters() {
            if !self.is_recently_active(id) {
                unresponsive.push(format!("{} ({id:016x})", new_members.display_name(id)));
            }
        }

        // A promotion can enlarge the quorum, and is never urgent. So it waits until every voter
        // replies, or the dead ones have been removed.
        let voter_count = new_members.voters().count();
        let needed = match change {
            MemberChange::Promote(_) => voter_count,
            MemberChange::Join { .. } | MemberChange::Remove(_) => new_members.majority(),
        };
        if voter_count - unresponsive.len() >= needed {
            return Ok(());
        }

        // This leader is about to step down, and the removal of another voter would fail too.
        if !self.members().has_majority(|id| self.is_recently_active(id)) {
            return Err(format!(
                "this change needs a majority of the voters, but these have not replied within \
                 --election-timeout: {}. If they are only slow, raise that timeout on every node. \
                 {LOST_MAJORITY_ADVICE}",
                unresponsive.join(", ")
            ));
        }

        Err(format!(
            "after this change, {needed} of {voter_count} voters would have to be reachable, but \
             these are not: {}. Bring them back, or run PEER FORGET <id> for each one that is gone \
             for good",
            unresponsive.join(", ")
        ))
    }

    /// Returns a learner that has caught up with this leader's log, if there is one.
    pub fn learner_to_promote(&self) -> Option<NodeId> {
        for (&id, progress) in self.role.peers() {
            if progress.is_caught_up && !self.members().is_voter(id) {
                return Some(id);
            }
        }
        None
    }
}

/// Computing the new membership.
impl Membership {
    /// Returns the membership after `change`, or the reason why the change is not allowed.
    fn with_change(&self, change: &MemberChange) -> Result<Membership, String> {
        let mut members = self.clone();
        match change {
            MemberChange::Join { id, address } => members.join(*id, address)?,
            MemberChange::Promote(id) => members.promote(*id)?,
            MemberChange::Remove(id) => members.remove(*id)?,
        }
        Ok(members)
    }

    fn join(&mut self, id: NodeId, address: &str) -> Result<(), String> {
        if self.removed.contains(&id) {
            return Err("this node id was removed from the cluster and cannot join again".into());
        }

        if let Some(member) = self.nodes.get_mut(&id) {
            member.address = address.into();
            return Ok(());
        }

        // Replace any learner at the same address. A node that loses its data directory at every
        // start has a new id each time, and would otherwise fill up the membership.
        self.nodes.retain(|_, member| member.is_voter || member.address != address);

        if self.nodes.len() >= MEMBERS_MAX {
            return Err(format!(
                "the cluster has reached its limit of {MEMBERS_MAX} members; run PEER FORGET for \
                 those that are gone for good"
            ));
        }

        self.nodes.insert(id, RaftMember { address: address.into(), is_voter: false });
        Ok(())
    }

    fn promote(&mut self, id: NodeId) -> Result<(), String> {
        let Some(learner) = self.nodes.get(&id) else {
            return Err(format!("node {id:016x} is not a member"));
        };
        let address = learner.address.clone();

        // A voter with the same address is this node before it lost its data, and will never vote
        // again. `check_new_quorum_active` can miss that, because the old voter counts as active
        // for an election timeout after its last reply.
        for voter in self.voters() {
            if voter != id && self.nodes[&voter].address == address {
                return Err(format!(
                    "the voter {voter:016x} has the same address as this learner; if that voter is \
                     gone for good, run PEER FORGET {voter:016x}"
                ));
            }
        }

        self.nodes.insert(id, RaftMember { address, is_voter: true });
        Ok(())
    }

    /// Removes a member. After an error, this membership must be discarded.
    fn remove(&mut self, id: NodeId) -> Result<(), String> {
        if self.nodes.remove(&id).is_none() {
            return Err(format!("node {id:016x} is not a member"));
        }
        if self.voters().count() == 0 {
            return Err("the last voter cannot be removed".into());
        }
        if self.removed.len() >= BANS_MAX {
            return Err(format!("the limit of {BANS_MAX} removed nodes has been reached"));
        }

        self.removed.insert(id);
        Ok(())
    }
}
