//! Creating a cluster: where the first membership comes from.
//!
//! Node A starts with an empty log. Only a leader can change the membership, and only the members
//! can elect a leader, so the first membership has to come from outside the algorithm. A appends it
//! as the first entry of its own log, with itself as the only voter, and then elects itself. Every
//! other node joins through a [membership change](super::membership_change).
//!
//! If several nodes have agreed that A creates the cluster, its first entry lists them all as
//! voters. They vote for A although their own logs are still empty, and then receive that entry.

use std::sync::Arc;

use super::entry::Payload;
use super::log::EntryId;
use super::membership::Membership;
use super::replica::{INITIAL_TERM, Replica};

/// How many election timeouts the creator of a cluster waits before it elects itself. See
/// [`Replica::delay_first_election`].
const FIRST_ELECTION_DELAY_TIMEOUTS: u64 = 3;

impl Replica {
    /// Creates a new cluster, by appending its initial membership as the first log entry. If there
    /// are several voters, they must have agreed that this node does so.
    pub fn create_cluster(&mut self, members: Membership) {
        assert!(self.log.last() == EntryId::default(), "a cluster is created only on an empty log");

        // The term is already set if an earlier attempt crashed before its entry was on disk, or if
        // this node has voted for a creator that then lost its disk.
        if self.term == 0 {
            self.set_hard_state(INITIAL_TERM, None);
        }

        let is_alone = members.nodes.len() == 1;
        self.append_new_entry(Payload::Membership(Arc::new(members)));
        if is_alone {
            self.delay_first_election();
        } else {
            self.timer.set_deadline(self.now_ms);
            self.leaderless_since_ms = self.now_ms;
        }
    }

    /// Returns how long the creator of a cluster waits before it elects itself.
    pub fn first_election_delay_ms(&self) -> u64 {
        FIRST_ELECTION_DELAY_TIMEOUTS * self.timer.timeout_ms()
    }

    /// Postpones this node's first election by [`Replica::first_election_delay_ms`].
    ///
    /// A node that has lost its data directory looks like a new one, and would start a second
    /// cluster. The delay gives its old cluster time to connect before it accepts any writes.
    pub fn delay_first_election(&mut self) {
        let first_election_ms = self.now_ms + self.first_election_delay_ms();
        self.timer.set_deadline(first_election_ms);
        self.leaderless_since_ms = first_election_ms;
    }

    /// Commits the durable entries of a node that is the only member of its cluster, so that it
    /// can apply them while it delays its election.
    ///
    /// Normally only a leader commits, because a later leader could replace an entry (paper
    /// §5.4.2). But every later leader needs this node's vote, and so has these entries.
    pub(crate) fn commit_as_only_member(&mut self) {
        assert!(self.members().nodes.keys().eq([&self.id]), "the cluster has other members");

        // On a failing disk, the recovered entries may exist only in the page cache.
        if self.disk_failure.is_none() {
            self.commit_index = self.commit_index.max(self.durable_index);
        }
    }
}
