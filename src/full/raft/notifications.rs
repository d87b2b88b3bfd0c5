//! Telling a follower at once when it may reply to a client that waits for a write or a read.
//!
//! Follower B forwards a client's write to leader A, which appends it as entry 8. B may reply to
//! its client only when it knows that entry 8 is committed. In Figure 2, an idle leader would say
//! so with its next heartbeat. Here A remembers what B is waiting for, and sends an AppendEntries
//! as soon as that has happened. This only saves time: safety does not depend on it.

use super::leader::PeerProgress;
use super::messages::AppendEntries;
use super::replica::Replica;
use crate::base::types::{Index, NodeId};

/// Notifying followers.
impl Replica {
    /// Arranges to tell `peer` as soon as the entry at `index` is committed.
    pub fn notify_on_commit(&mut self, peer: NodeId, index: Index) {
        if let Some(progress) = self.role.progress_mut(peer) {
            progress.awaited_commit = progress.awaited_commit.max(Some(index));
        }
    }

    /// Arranges to tell `peer` as soon as the read round with this number is confirmed.
    pub fn notify_on_confirmation(&mut self, peer: NodeId, round: u64) {
        if let Some(progress) = self.role.progress_mut(peer) {
            progress.awaited_read_round = progress.awaited_read_round.max(Some(round));
        }
    }

    /// Whether a commit or a read round that the peer's clients are waiting for has completed. The
    /// leader then tells the peer at once, so that they do not have to wait for a heartbeat.
    pub(super) fn needs_notification(&self, progress: &PeerProgress) -> bool {
        if progress.awaited_commit.is_some_and(|index| index <= self.commit_index) {
            return true;
        }
        progress.awaited_read_round.is_some_and(|round| round <= self.latest_confirmed_read_round())
    }

    /// Counts the idle peers that should be told about a commit or a confirmed read round now.
    pub(crate) fn count_peers_to_notify(&self) -> usize {
        let idle_peers = self.role.peers().filter(|(_, progress)| !progress.is_in_flight);
        idle_peers.filter(|(_, progress)| self.needs_notification(progress)).count()
    }
}

impl PeerProgress {
    /// Forgets what the peer's clients were waiting for, if `request` has told the peer about it.
    pub(super) fn clear_delivered_notifications(&mut self, request: &AppendEntries) {
        if self.awaited_commit.is_some_and(|index| index <= request.leader_commit) {
            self.awaited_commit = None;
        }
        if self.awaited_read_round.is_some_and(|round| round <= request.confirmed_read_round) {
            self.awaited_read_round = None;
        }
    }
}
