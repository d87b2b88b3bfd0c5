//! Decides whether a peer that has hung up deserves a warning.
//!
//! An operator runs `PEER FORGET` for node C at node A. So A *bans* C: it refuses C's id from now
//! on. To spread the ban, A closes B's connection (it *hangs up*), so that B dials again and reads
//! the ban in A's reply. Both nodes are healthy, and a warning would send their operator looking
//! for a fault. But B sees the same closed socket if A has been killed.
//!
//! The next attempt tells the two apart, so the warning waits for it. A hang-up is *explained* if
//! that attempt reaches the same process, and its bans have changed since the old connection began.
//! Anything else gets the warning: a failed attempt, a restarted peer, or a connection that has
//! simply broken.
//!
//! Only the warning is delayed: `PEERS` shows the lost connection at once. A timeout is not a
//! hang-up, and is logged at once.

use crate::base::reason::Reason;
use crate::base::types::NodeId;
use crate::peers::identity::Incarnation;
use crate::peers::messages::hello::Hello;

/// The end of a working connection, which has not been logged yet.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct HangUp {
    pub(super) address: String,
    pub(super) reason: Reason,
}

/// Holds back the latest hang-up of one link, until its next attempt has ended.
#[derive(Default)]
pub(super) struct HangUpFilter {
    /// The process that replied to the first HELLO of the latest connection.
    incarnation: Option<Incarnation>,
    /// The bans in that reply.
    bans: Vec<NodeId>,
    pending: Option<HangUp>,
}

impl HangUpFilter {
    pub(super) fn hold_back(&mut self, hang_up: HangUp) {
        self.pending = Some(hang_up);
    }

    /// Handles the reply to the first HELLO on a connection. Returns the hang-up that has ended the
    /// previous connection, unless `peer` explains it.
    pub(super) fn on_connect(&mut self, peer: &Hello) -> Option<HangUp> {
        let is_same_process = self.incarnation == Some(peer.incarnation());
        let has_new_bans = self.bans != peer.bans;
        self.incarnation = Some(peer.incarnation());
        self.bans.clone_from(&peer.bans);

        let hang_up = self.pending.take();
        if is_same_process && has_new_bans { None } else { hang_up }
    }

    /// Returns the hang-up that is still waiting, because the next attempt has failed or there will
    /// be none.
    pub(super) fn take_unexplained(&mut self) -> Option<HangUp> {
        self.pending.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::tests::peer_hello;

    /// Hangs up, connects to `peer`, and returns whether that gives a warning.
    fn warns_after_redial(filter: &mut HangUpFilter, peer: &Hello) -> bool {
        filter.hold_back(HangUp { address: "a:1".into(), reason: Reason::other("hung up") });
        filter.on_connect(peer).is_some()
    }

    #[test]
    fn a_new_ban_explains_one_hang_up() {
        let mut filter = HangUpFilter::default();
        filter.on_connect(&peer_hello());
        let with_ban = Hello { bans: vec![7], ..peer_hello() };

        assert!(!warns_after_redial(&mut filter, &with_ban));
        assert_eq!(filter.take_unexplained(), None);
        assert!(warns_after_redial(&mut filter, &with_ban));
    }

    #[test]
    fn a_new_ban_does_not_explain_a_restart() {
        let mut filter = HangUpFilter::default();
        filter.on_connect(&peer_hello());
        let run_id = peer_hello().run_id + 1;
        let restarted = Hello { run_id, bans: vec![7], ..peer_hello() };

        assert!(warns_after_redial(&mut filter, &restarted));
    }
}
