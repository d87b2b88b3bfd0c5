//! A former leader tells its followers that it no longer leads.
//!
//! Raft's safety does not depend on this, so you can skip this file at first.
//!
//! Leader A steps down, but follower B does not hear of it: A's disk has failed, or A
//! [abstains](super::abstention), or B cannot reach A's successor. A's idle link still sends bytes
//! every few seconds, and [any traffic restarts B's election timer](super::timers). With a long
//! election timeout, B would keep A as its leader, and say that it is ready, although all its
//! requests fail.
//!
//! A therefore sends each follower a *notice*, and repeats it until the follower replies. A
//! follower that gets the notice from its leader concludes that it has no leader any more, and
//! starts an [early election](super::timers).
//!
//! The notice is normally sent one election timeout late. Usually a successor has reached B by
//! then, and B ignores the notice. If it came at once, it could overtake that successor, and B
//! would campaign for nothing.

use std::collections::BTreeSet;

use super::replica::Replica;
use crate::base::types::{NodeId, Term};

/// The notices that a node owes for the last term in which it was the leader.
#[derive(Debug, Default)]
pub(super) struct Notices {
    pub(super) term: Term,
    due_ms: u64,
    /// The former followers that have not replied yet. A notice that is lost is thus sent again.
    pub(super) unanswered: BTreeSet<NodeId>,
}

/// The former leader's side.
impl Replica {
    /// Prepares the notices of a leader that is about to step down. Learners get one too.
    pub(super) fn schedule_notices(&mut self) {
        self.notices = Notices {
            term: self.term,
            due_ms: self.now_ms + self.election_timeout_ms(),
            unanswered: self.role.peers().map(|(&id, _)| id).collect(),
        };
    }

    /// Returns the term about which to send `peer` a notice, if that is due. It stays due until
    /// the reply arrives. A link has one request in flight at a time, so it is not sent twice.
    pub fn due_notice(&self, peer: NodeId) -> Option<Term> {
        // A leader that resigns, or steps down because of its disk, has no successor to wait for.
        let is_urgent = self.has_resigned() || self.disk_failure.is_some();
        let is_due = is_urgent || self.now_ms >= self.notices.due_ms;
        let is_needed = self.notices.unanswered.contains(&peer) && !self.is_leader();
        (is_due && is_needed).then_some(self.notices.term)
    }

    /// Records that `peer` has replied to the notice about `term`.
    pub fn handle_notice_reply(&mut self, peer: NodeId, term: Term) {
        // This node may have led again while the notice was in flight.
        if term == self.notices.term {
            self.notices.unanswered.remove(&peer);
        }
    }
}

/// The follower's side.
impl Replica {
    /// Handles the notice that `from`, which was the leader of `term`, no longer leads. This needs
    /// no disk, so it works on a node whose disk has failed.
    pub fn handle_notice(&mut self, from: NodeId, term: Term) {
        // A delayed notice says nothing about a later term, which `from` may have won again.
        if self.leader() == Some(from) && term >= self.term {
            // The caller has passed the notice to `record_contact` like any other request, and a
            // node that is in contact with a leader refuses pre-votes. So act as if the former
            // leader's connection had closed.
            self.handle_inbound_closed(from);
            self.forget_leader();
        }
    }
}
