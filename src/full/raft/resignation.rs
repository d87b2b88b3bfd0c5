//! Resignation: how a leader that leaves makes way for another.
//!
//! Leader A is stopped, or has committed its own removal. If A simply fell silent, B and C would
//! wait for their election timeout before they replaced it. So A *resigns*: it steps down for good,
//! and sends each follower a [notice](super::notice) at once. The reply tells A that the follower
//! has *turned away*, and will forward no further write to A.
//!
//! A still votes, which helps the others to reach a majority. Raft's safety does not depend on any
//! of this, because a leader may step down at any time.
//!
//! A leader that steps down for another reason does not resign, because it may lead again.
//!
//! The dissertation's *leadership transfer* (§3.10), in which the leader picks its successor, is
//! left out. It would save about a tenth of a second, and the occasional split vote.

use std::collections::{BTreeMap, BTreeSet};

use super::replica::Replica;
use crate::base::types::NodeId;

/// A follower that has not replied to the notice counts as hung once it has been silent this long.
pub(crate) const HUNG_AFTER_MS: u64 = 1_500;

/// What a resigned leader knows about the nodes that it has led.
#[derive(Debug)]
pub(super) struct Resignation {
    /// When anything last arrived from each of them, even a single byte of a request.
    last_heard_ms: BTreeMap<NodeId, u64>,
}

impl Resignation {
    /// Records that bytes have arrived from `peer`.
    pub(super) fn record_contact(&mut self, peer: NodeId, now_ms: u64) {
        if let Some(last_heard_ms) = self.last_heard_ms.get_mut(&peer) {
            *last_heard_ms = now_ms;
        }
    }
}

/// Before resigning.
impl Replica {
    /// Whether this node is a leader whose followers can do without it: a majority of the voters,
    /// not counting this node, responds and has the whole log.
    ///
    /// The log is then committed, and any node of that majority can win the next election. So it
    /// does not matter whether the remaining followers are hung.
    pub(crate) fn can_be_replaced(&self) -> bool {
        let last_index = self.log.last().index;
        self.members().has_majority(|id| {
            self.is_recently_active(id) && self.match_index(id) == Some(last_index)
        })
    }

    /// Whether this node is a leader whose whole log is committed, and no responsive follower is
    /// still waiting to hear that a write which it has forwarded is committed. Only the followers
    /// in `connected` count.
    pub(crate) fn has_finished_writes(&self, connected: &BTreeSet<NodeId>) -> bool {
        if !self.is_leader() || self.commit_index < self.log.last().index {
            return false;
        }

        for (&id, progress) in self.role.peers() {
            let can_be_told = connected.contains(&id) && self.is_recently_active(id);
            if progress.awaited_commit.is_some() && can_be_told {
                return false;
            }
        }
        true
    }
}

/// Resigning.
impl Replica {
    /// Makes a leader step down for good. This replica never campaigns again.
    pub fn resign(&mut self) {
        debug_assert!(self.is_leader(), "only a leader has followers to notify");

        let mut last_heard_ms = BTreeMap::new();
        for (&id, progress) in self.role.peers() {
            last_heard_ms.insert(id, progress.last_reply_ms.unwrap_or(self.now_ms));
        }

        self.resignation = Some(Resignation { last_heard_ms });
        self.become_follower(self.term, None);
    }

    /// Whether this node has stepped down for good.
    pub fn has_resigned(&self) -> bool {
        self.resignation.is_some()
    }
}

/// After resigning.
impl Replica {
    /// Whether this node has resigned, and has not yet received an entry from a later leader.
    pub(crate) fn awaits_successor(&self) -> bool {
        self.has_resigned() && self.log.last().term <= self.notices.term
    }

    /// Returns the former followers from which a forwarded write may still arrive, apart from hung
    /// ones that a majority can do without. The list is empty unless this node has resigned.
    pub(crate) fn followers_still_forwarding(&self) -> Vec<NodeId> {
        let Some(resignation) = &self.resignation else {
            return Vec::new();
        };
        let unanswered = &self.notices.unanswered;

        // This node sent itself no notice, and must not count as having answered one.
        let has_majority_answered = self.members().has_majority(|id| {
            let was_follower = resignation.last_heard_ms.contains_key(&id);
            was_follower && !unanswered.contains(&id)
        });

        let mut forwarding = Vec::new();
        for (&id, &last_heard_ms) in &resignation.last_heard_ms {
            let silent_ms = self.now_ms.saturating_sub(last_heard_ms);
            let is_hung = has_majority_answered && silent_ms >= HUNG_AFTER_MS;

            // The successor's heartbeats come on the connection on which it used to forward, so all
            // of its writes have been answered.
            let is_successor = self.leader() == Some(id);

            if unanswered.contains(&id) && !is_successor && !is_hung {
                forwarding.push(id);
            }
        }
        forwarding
    }
}
