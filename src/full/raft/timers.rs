//! Timeouts: how a node decides that its leader is gone.
//!
//! Leader A stops sending heartbeats. Followers B and C cannot tell whether A has crashed or is
//! merely slow, so each waits for an *election timeout* and then starts an election. The timeouts
//! are randomized, so that usually one node times out first and wins before the other competes with
//! it (paper §5.2).
//!
//! This implementation makes three additions:
//!
//! - **Backoff.** A timeout is between one and two times a minimum. That minimum doubles with each
//!   failed election, up to five seconds, so a timeout can approach ten. Otherwise, disks or links
//!   that are slower than the timeout would prevent any election from finishing. A configured
//!   minimum of more than five seconds stays as it is.
//! - **Any traffic is contact.** Every byte from the leader restarts the timer, and no election
//!   starts while an AppendEntries is being handled. A large entry or a slow fsync therefore does
//!   not depose the leader. A former leader still sends bytes too, so it has to say that it has
//!   stepped down, with a [notice](super::notice).
//! - **Early election.** When a process is killed, the operating system closes its connections. A
//!   follower that sees the leader's connection close campaigns almost at once. If the leader is in
//!   fact alive, the other nodes reject the pre-vote and no harm is done.

use super::leader::HEARTBEAT_MS;
use super::replica::Replica;
use crate::base::types::NodeId;

/// Acting on timeouts.
impl Replica {
    /// Acts on the timeouts that have expired by [`Replica::now_ms`].
    ///
    /// Figure 2, followers and candidates: if the election timeout elapses, start an election
    /// (paper §5.2).
    pub fn tick(&mut self) {
        if self.is_leader() {
            self.check_quorum();
            return;
        }
        if !self.timer.has_expired(self.now_ms) {
            return;
        }

        if self.can_campaign() {
            self.start_pre_vote();
            return;
        }

        // This node has to wait for another node to be elected. If its disk is failing, it keeps
        // its leader: it rejects AppendEntries, so it would not learn of that leader again.
        if self.disk_failure.is_none() {
            self.forget_leader();
        }
        self.timer.reset(self.now_ms);
    }

    /// Returns the time at which [`Replica::tick`] must be called next.
    pub fn next_tick_ms(&self) -> u64 {
        let next_heartbeat_ms = self.now_ms + HEARTBEAT_MS;

        if self.is_leader() {
            next_heartbeat_ms
        } else if self.timer.is_append_in_progress() {
            // The deadline may have passed without effect. Do not make the caller spin.
            self.timer.deadline_ms().max(next_heartbeat_ms)
        } else {
            self.timer.deadline_ms()
        }
    }

    /// Whether this node is allowed to start an election.
    fn can_campaign(&self) -> bool {
        let is_unfit = self.disk_failure.is_some() || self.has_diverged || self.is_installing();
        if is_unfit || self.has_resigned() {
            return false;
        }

        // A voter whose removal is not yet committed must still campaign. It may be the only node
        // that has that entry, and then no other node can win (dissertation §4.2.2).
        self.may_be_voter()
    }

    /// Returns the configured election timeout.
    pub(crate) fn election_timeout_ms(&self) -> u64 {
        self.timer.timeout_ms()
    }

    /// Whether `at_ms` is less than the configured election timeout ago.
    pub(super) fn is_within_election_timeout(&self, at_ms: u64) -> bool {
        self.timer.is_within_timeout(at_ms, self.now_ms)
    }
}

/// Tracking contact with the leader.
impl Replica {
    /// Records that bytes have arrived from a peer. If that peer is the leader, this restarts the
    /// election timer.
    pub fn record_contact(&mut self, from: NodeId) {
        if let Some(resignation) = &mut self.resignation {
            resignation.record_contact(from, self.now_ms);
        }
        if !self.is_following(from) {
            return;
        }

        // The leader's connection has closed, so these bytes may come from a restarted process that
        // is now a follower. Only an AppendEntries proves that the peer still leads.
        if self.timer.is_early() {
            return;
        }

        self.timer.record_contact(self.now_ms);
    }

    /// Holds off elections while the caller handles an AppendEntries, which includes waiting for
    /// the disk. The leader sends nothing else to this node in that time. Each call must be paired
    /// with [`Replica::end_append`].
    pub fn begin_append(&mut self) {
        self.timer.begin_append();
    }

    /// Records that the caller has finished handling an AppendEntries from a peer.
    pub fn end_append(&mut self, from: NodeId) {
        self.timer.end_append();
        self.record_contact(from);
    }

    /// Handles the closing of a peer's newest connection to this node. If that peer is the leader,
    /// this schedules one early election. Any further election waits for a normal timeout.
    pub fn handle_inbound_closed(&mut self, from: NodeId) {
        if !self.is_following(from) {
            return;
        }

        // From now on, grant the pre-votes of other followers too.
        self.timer.forget_contact();
        self.timer.expire_early(self.now_ms);
    }

    /// Whether this node is handling an AppendEntries, or has heard from its leader within the
    /// election timeout.
    pub(super) fn has_recent_leader_contact(&self) -> bool {
        if self.timer.is_append_in_progress() {
            return true;
        }

        self.leader().is_some() && self.timer.has_recent_contact(self.now_ms)
    }

    /// Whether `peer` is another node, and is this node's leader.
    fn is_following(&self, peer: NodeId) -> bool {
        self.leader() == Some(peer) && peer != self.id
    }
}
