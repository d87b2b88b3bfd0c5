//! [`Wakeups`] owns the wakers of the threads `raft`, `raft-log` and `raft-apply`, and decides
//! which of those threads and the links have work after a change of the replica. The
//! [`Driver`](super::driver::Driver) calls it after each change, with the replica unlocked. It
//! needs no lock, because a [`Waker`] keeps a wake-up until its thread has time for it.
//!
//! Waking every thread after every change would be correct, but most would find nothing to do. So
//! the driver takes a [`ReplicaSummary`] before and after the change, and this file compares them.

use std::sync::Arc;

use super::links::Links;
use super::state_machine::StoreReplica;
use crate::base::locks::Waker;
use crate::base::types::{Index, NodeId, Term};
use crate::raft::ReadRound;

/// The means to wake the links and the background threads.
pub(crate) struct Wakeups {
    own_id: NodeId,
    links: Arc<Links>,
    /// Wakes the thread `raft`.
    pub(super) ticker: Waker,
    /// Wakes the thread `raft-log`.
    pub(super) log_writer: Waker,
    /// Wakes the thread `raft-apply`.
    pub(super) applier: Waker,
}

/// The parts of the replica's state that give a link or a background thread work when they change.
///
/// Comparing two summaries avoids needless wake-ups. Waiting clients do not depend on it.
pub(super) struct ReplicaSummary {
    leadership: LeadershipSummary,
    membership_index: Index,
    /// The last index of the log, counting the open entry.
    last_index: Index,
    /// The read round that a leader's requests carry.
    read_round: Option<ReadRound>,
    /// How many followers have clients whose wait is over, and have not been told yet.
    peers_to_notify: usize,
}

#[derive(PartialEq, Eq)]
struct LeadershipSummary {
    role: &'static str,
    term: Term,
    leader: Option<NodeId>,
}

impl ReplicaSummary {
    #[inline]
    pub(super) fn of(store_replica: &StoreReplica) -> Self {
        let replica = &store_replica.raft;
        ReplicaSummary {
            leadership: LeadershipSummary {
                role: replica.role().as_str(),
                term: replica.term(),
                leader: replica.leader(),
            },
            membership_index: replica.membership_index(),
            last_index: store_replica.last_index_with_open(),
            read_round: replica.current_read_round(),
            peers_to_notify: replica.count_peers_to_notify(),
        }
    }

    /// Whether the role, the term or the leader has changed since `before`.
    #[inline]
    pub(super) fn has_new_leadership(&self, before: &ReplicaSummary) -> bool {
        self.leadership != before.leadership
    }
}

impl Wakeups {
    pub(super) fn new(own_id: NodeId, links: Arc<Links>) -> Self {
        Wakeups {
            own_id,
            links,
            ticker: Waker::default(),
            log_writer: Waker::default(),
            applier: Waker::default(),
        }
    }

    /// Wakes the links and the background threads to which a change of the replica has given work.
    pub(super) fn wake_workers(&self, before: &ReplicaSummary, after: &ReplicaSummary) {
        let leadership_changed = after.has_new_leadership(before);
        let is_leader = after.leadership.leader == Some(self.own_id);
        let has_new_entries = is_leader && after.last_index > before.last_index;

        // Ask what has changed, not whether a request is due. One is always due for a dead peer,
        // whose link calls `with_store_replica` too, and would thus wake itself in an endless loop.
        let has_news_for_peers = leadership_changed
            || has_new_entries
            || after.read_round != before.read_round
            || after.peers_to_notify > before.peers_to_notify;
        if has_news_for_peers {
            self.links.wake_all();
        }
        if has_new_entries {
            self.log_writer.wake();
        }
        if leadership_changed || after.membership_index != before.membership_index {
            self.ticker.wake();
        }
    }
}
