//! A former leader tells its followers that it no longer leads, if no other node has done so.
//!
//! This matters only with a long election timeout, so you can skip this file at first.
//!
//! Leader A steps down, but follower B does not hear of it: A's disk has failed, or A
//! [abstains](super::abstention), or B cannot reach A's successor. A's idle link still sends bytes
//! every few seconds, and [any traffic restarts B's election timer](super::timers). So B would keep
//! A as its leader, and say that it is ready, although all its requests fail.
//!
//! A therefore sends the same *notice* as a leader that [resigns](super::resignation), but one
//! election timeout late. Usually a successor has reached B by then, and B ignores the notice. If
//! it came at once, it could overtake that successor, and B would campaign for nothing.

use std::collections::BTreeSet;

use super::replica::Replica;
use crate::base::types::{NodeId, Term};

/// The notices that a node owes for the last term in which it was the leader.
#[derive(Debug, Default)]
pub(super) struct LateNotices {
    term: Term,
    due_ms: u64,
    /// The former followers that have not replied yet. A notice that is lost is thus sent again.
    pub(super) followers: BTreeSet<NodeId>,
}

/// Late notices.
impl Replica {
    /// Prepares the notices of a leader that is about to step down.
    pub(super) fn schedule_late_notices(&mut self) {
        self.late_notices = LateNotices {
            term: self.term,
            due_ms: self.now_ms + self.election_timeout_ms(),
            followers: self.role.peers().map(|(&id, _)| id).collect(),
        };
    }

    /// Returns the term about which to send `peer` a late notice, if that is due.
    pub fn due_late_notice(&self, peer: NodeId) -> Option<Term> {
        let notices = &self.late_notices;

        // A leader that steps down because of its disk has no successor to wait for.
        let is_due = self.now_ms >= notices.due_ms || self.disk_failure.is_some();
        let is_needed = notices.followers.contains(&peer) && !self.is_leader();
        (is_due && is_needed).then_some(notices.term)
    }
}
