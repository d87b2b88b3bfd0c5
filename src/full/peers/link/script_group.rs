//! How a link of [the script's group](crate::peers::members::group) notices that its peer has
//! stopped.
//!
//! A student runs two nodes with `run_server.sh`, stops B with Ctrl-C, and sends `INCR` to A. A
//! refuses that while it has a member, and drops B only once it has found B's port closed. With the
//! usual heartbeats and backoff, that would take seconds. So the [dialer](super::dialer) asks these
//! functions whether to hurry. For a link outside that group, they change nothing.

use std::sync::Arc;

use super::dialer::Retry;
use super::status::PeerHandle;
use crate::base::locks::lock;
use crate::base::reason::Cause;
use crate::peers::handshake::handler::PeerHandler;
use crate::peers::table::PeerTable;

/// Returns whether the peer is probably exiting, because its own connection to this node is gone.
pub(super) fn may_be_exiting(table: &PeerTable, peer: &PeerHandle) -> bool {
    if !may_drop(table, peer) {
        return false;
    }

    let senders = table.inbound.incarnations();
    !peer.connected_incarnation().is_some_and(|connected| senders.contains(&connected))
}

/// If an attempt that has failed with `cause` shows that the peer has left its port, asks the
/// handler to drop the peer, and returns true.
pub(super) fn drop_if_stopped(
    handler: &Arc<dyn PeerHandler>,
    peer: &PeerHandle,
    cause: Cause,
) -> bool {
    let is_vacated = matches!(
        cause,
        Cause::NotListening | Cause::OtherOccupant | Cause::OtherVersion | Cause::NeedsPassword
    );
    let has_stopped =
        is_vacated && peer.connected_id().is_none() && may_drop(handler.table(), peer);

    if has_stopped {
        Arc::clone(handler).on_address_vacated(peer.link_id);
    }
    has_stopped
}

/// Returns how soon to dial again after a failure, or `None` if the usual rules apply.
pub(super) fn choose_retry(
    table: &PeerTable,
    peer: &PeerHandle,
    cause: Cause,
    was_live: bool,
) -> Option<Retry> {
    let retry = match cause {
        // The member has probably exited. Its closed port will prove that.
        Cause::HungUp if was_live => Retry::AtOnce,
        // The handler has kept the member, so that is still handing over its writes. This link is
        // woken when it has finished.
        Cause::NotListening => Retry::WakeEndsDelay,
        _ => return None,
    };
    may_drop(table, peer).then_some(retry)
}

fn may_drop(table: &PeerTable, peer: &PeerHandle) -> bool {
    lock(&table.members).may_drop(peer.link_id)
}
