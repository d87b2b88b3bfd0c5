//! Tells operators and other threads why a link is down.
//!
//! Node A's link finds a new node at B's address. The [dialer](super::dialer) only has to know that
//! the attempt has failed. But `PEERS` should say why, the log should say so once, and a link that
//! searches for another member should learn which addresses hang. The [`Reporter`] publishes all
//! that in the link's [`PeerHandle`], and leaves it to the dialer when and where to dial next.
//!
//! A Raft member may have moved, so its link also *searches* for it at other nodes' addresses. A
//! failure there would hide what is wrong at the member's own address, so it is reported only if
//! it suggests a misconfiguration.

use std::sync::Arc;

use super::failure::LinkError;
use super::hang_ups::{HangUp, HangUpFilter};
use super::status::{PeerHandle, PeerState};
use crate::base::locks::lock;
use crate::base::reason::Cause;
use crate::peers::handshake::handler::PeerHandler;
use crate::peers::members::entry::ListEntry;
use crate::peers::messages::hello::Hello;

/// Reports the failures of one link.
pub(super) struct Reporter {
    peer: Arc<PeerHandle>,
    handler: Arc<dyn PeerHandler>,
    hang_ups: HangUpFilter,
}

impl Reporter {
    pub(super) fn new(peer: Arc<PeerHandle>, handler: Arc<dyn PeerHandler>) -> Self {
        Reporter { peer, handler, hang_ups: HangUpFilter::default() }
    }

    /// Reports a failed attempt or a lost connection. Call this while the handle still shows
    /// whether the link was connected.
    pub(super) fn report_failure(&mut self, error: LinkError) {
        self.record_reachability(&error);
        if error.reason().cause() == Cause::OtherVersion {
            self.peer.info().version = None;
        }

        // A search that has found nothing leaves the member's last failure in `PEERS`.
        let had_handshake = self.peer.connected_id().is_some();
        let has_found_nothing = !had_handshake && !error.suggests_misconfiguration();
        match self.preferred_address_if_searching() {
            Some(address) if has_found_nothing => self.peer.info().address = address,
            _ => self.publish_failure(error),
        }
    }

    /// Handles the reply to a HELLO, before the handle shows the link as connected. The first one
    /// on a connection decides whether the previous connection's hang-up deserves a warning.
    pub(super) fn on_handshake(&mut self, reply: &Hello) {
        let is_new_connection = self.peer.connected_id().is_none();
        if is_new_connection && let Some(hang_up) = self.hang_ups.on_connect(reply) {
            self.peer.warn_of_hang_up(&hang_up);
        }
    }

    /// Drops the hang-up that was held back, because the peer has stopped in a routine way.
    pub(super) fn forget_hang_up(&mut self) {
        self.hang_ups = HangUpFilter::default();
    }

    /// Returns the member's preferred address, if the link has dialed none of its addresses.
    fn preferred_address_if_searching(&self) -> Option<String> {
        let dialed = self.peer.address();
        let members = lock(&self.handler.table().members);
        let entry = members.by_link.get(&self.peer.link_id)?;

        match entry {
            ListEntry::Node(node) if !entry.is_at(&dialed) => Some(node.preferred_address().into()),
            _ => None,
        }
    }

    fn publish_failure(&mut self, error: LinkError) {
        let was_working = matches!(self.peer.state(), PeerState::Syncing | PeerState::Live);
        let reason = error.reason().clone();
        let state = match error {
            LinkError::Refused(reason) => PeerState::Refused(reason),
            LinkError::Unreachable(reason) => {
                PeerState::Connecting(Some(self.handler.revise_advice(reason)))
            }
        };

        // A healthy peer hangs up too, so the warning waits for the next attempt.
        if was_working && reason.cause() == Cause::HungUp {
            self.peer.set_state_silently(state);
            self.hang_ups.hold_back(HangUp { address: self.peer.address(), reason });
        } else {
            self.peer.set_state(state);
        }
    }

    /// Logs the hang-up that was held back, because the next attempt has failed or will not come.
    pub(super) fn warn_of_unexplained_hang_up(&mut self) {
        if let Some(hang_up) = self.hang_ups.take_unexplained() {
            self.peer.warn_of_hang_up(&hang_up);
        }
    }

    /// Publishes whether one of the peer's own addresses has timed out, so that links that are
    /// searching for other peers do not wait there too. Also publishes whether its port is closed.
    fn record_reachability(&self, error: &LinkError) {
        let cause = error.reason().cause();
        let has_timed_out = cause == Cause::Timeout;
        let had_handshake = self.peer.connected_id().is_some();
        let address = self.peer.address();

        let members = lock(&self.handler.table().members);
        let Some(entry) = members.by_link.get(&self.peer.link_id) else { return };
        let own_addresses = entry.addresses().to_vec();
        drop(members);

        let mut info = self.peer.info();
        if address == own_addresses[0] {
            info.is_preferred_port_closed = cause == Cause::NotListening;

            // A stopping peer ends its connection, perhaps with an error, and accepts no other.
            let has_ended = had_handshake && !has_timed_out;
            let looks_like_stop = has_ended || matches!(cause, Cause::HungUp | Cause::NotListening);
            if !looks_like_stop {
                info.has_kept_track = false;
            }
        }
        if has_timed_out {
            info.silent_addresses.insert(address);
        } else {
            info.silent_addresses.remove(&address);
        }

        // The link retries only the peer's own addresses, so it cannot vouch for any other.
        info.silent_addresses.retain(|address| own_addresses.contains(address));
    }
}
