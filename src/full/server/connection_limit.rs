//! `--max-connections`: which connections get a slot, and what the others may still do.
//!
//! A thousand clients have taken all slots, and then a peer dials in. If the server closed that
//! connection, mere clients could stop replication. So a connection without a slot is *restricted*:
//! it gets a thread, but may run only a few commands. So is every connection to a loading node.

use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use crate::base::error::{Code, Error, Refusal, Result};
use crate::base::limits::QuotaGuard;
use crate::base::{metrics, startup_status};
use crate::command::ParsedCommand;
use crate::command::ServerCommand::{AUTH, INFO, PEER, SHUTDOWN};
use crate::node::Node;
use crate::protocol::TOO_MANY_CLIENTS_ERROR;

/// How far the number of connections may exceed `--max-connections` while evicted connections are
/// still closing. Each of them uses a file descriptor that is reserved for files and peers, so the
/// number is small.
const CLOSING_CONNECTIONS_MAX: u64 = 16;

/// How long the accept loop waits for evicted connections to close. They need about a millisecond,
/// unless the machine is busy.
const CLOSING_TIMEOUT: Duration = Duration::from_millis(100);

/// How often the accept loop checks whether evicted connections have closed.
const CLOSING_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// What a new connection gets: either a slot, or an entry in the quota for restricted connections.
pub(super) struct SlotClaim {
    /// Must be kept until the connection has ended.
    pub(super) slot: Option<ConnectionSlot>,
    pub(super) restricted: Option<QuotaGuard>,
}

/// Claims a slot for a new connection, or else restricts it. If there are then too many restricted
/// connections, the oldest one is closed.
pub(super) fn claim_slot(socket: &Arc<TcpStream>, node: &Arc<Node>) -> SlotClaim {
    if let Some(slot) = ConnectionSlot::try_claim(node) {
        return SlotClaim { slot: Some(slot), restricted: None };
    }

    let guard = node.client_limits.restricted.acquire(socket, 1);
    SlotClaim { slot: None, restricted: Some(guard) }
}

/// One of the `--max-connections` connection slots. Dropping this guard frees the slot.
pub(super) struct ConnectionSlot {
    node: Arc<Node>,
}

impl ConnectionSlot {
    /// Claims a slot for a new connection, or returns `None` if the connection must be restricted.
    ///
    /// If all slots are taken, this tries to evict the oldest unauthenticated connection, so that
    /// clients without the password cannot lock out those that have it.
    fn try_claim(node: &Arc<Node>) -> Option<ConnectionSlot> {
        // Count the connection first, so that two accept threads cannot both take the last slot.
        // If the claim fails, dropping the guard undoes this.
        metrics::add(&node.metrics.connections_open, 1);
        let slot = ConnectionSlot { node: Arc::clone(node) };

        // An evicted connection stays in the count until its thread has ended.
        let mut waited = Duration::ZERO;
        while excess_connections(node) > CLOSING_CONNECTIONS_MAX && waited < CLOSING_TIMEOUT {
            thread::sleep(CLOSING_POLL_INTERVAL);
            waited += CLOSING_POLL_INTERVAL;
        }

        // Every entry in this quota has the size 1, so `evict_largest` closes the oldest.
        let has_room = match excess_connections(node) {
            0 => true,
            1..=CLOSING_CONNECTIONS_MAX => node.client_limits.unauthenticated.evict_largest(),
            _ => false,
        };
        if has_room { Some(slot) } else { None }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.node.metrics.connections_open.fetch_sub(1, Ordering::Relaxed);
    }
}

/// By how many the open connections exceed `--max-connections`.
fn excess_connections(node: &Node) -> u64 {
    let open = metrics::read(&node.metrics.connections_open);
    open.saturating_sub(node.configuration.connections_max as u64)
}

/// What to do with a command on a restricted connection, other than replying with an error.
#[derive(PartialEq)]
pub(super) enum RestrictedAction {
    Execute,
    CloseWithoutReply,
}

/// Decides whether a [restricted](super::session::ClientSession::is_restricted) connection may run
/// `command`. If it may not, this normally returns a protocol error, which closes the connection.
#[cold]
pub(super) fn check_restricted(command: &ParsedCommand, node: &Node) -> Result<RestrictedAction> {
    let is_loading = node.is_placeholder;

    match command {
        ParsedCommand::Server(AUTH | SHUTDOWN, _) => Ok(RestrictedAction::Execute),
        ParsedCommand::Server(PEER | INFO, _) if !is_loading => Ok(RestrictedAction::Execute),
        // A peer would take an error as a refusal of its handshake, and report itself as not
        // ready. If the connection just closes, it dials again soon.
        ParsedCommand::Server(PEER, _) => Ok(RestrictedAction::CloseWithoutReply),
        _ => Err(Error::Protocol(reject_restricted(node))),
    }
}

/// Counts a restricted connection as rejected, and returns the error to send to its client.
pub fn reject_restricted(node: &Node) -> Refusal {
    metrics::add(&node.metrics.connections_rejected, 1);

    if node.is_placeholder {
        Refusal::new(Code::Loading, startup_status::current_step())
    } else {
        Refusal::new(Code::Http("503"), TOO_MANY_CLIENTS_ERROR)
    }
}
