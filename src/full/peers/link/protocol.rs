//! The interface between a link and the replication mode that uses it.
//!
//! Once node A has a connection to B, an eventually consistent A sends changed records, and a Raft
//! leader sends log entries. Each mode implements [`LinkProtocol`] to say what to send and what the
//! replies mean, and leaves connecting and retrying to [`super::dialer`].
//!
//! A protocol never touches the socket. It returns the requests that it wants sent, and is handed
//! the replies, a style known as *sans-I/O*. So a test can run it over a simulated network.

use crossbeam_channel::Select;

use crate::base::error::Result;
use crate::base::types::NodeId;
use crate::peers::messages::hello::Hello;
use crate::peers::messages::requests::{PeerReply, PeerRequest};

/// The state machine that a link runs after the handshake. Every `now_ms` is a monotonic time.
///
/// The dialer guarantees this order of calls:
///
/// - Each connection starts with [`Self::before_hello`] and [`Self::on_handshake`], followed by
///   calls of [`Self::choose_step`].
/// - After a [`ProtocolStep::Send`], it calls [`Self::handle_replies`] or [`Self::on_disconnect`]
///   before it calls [`Self::choose_step`] again.
/// - After any error, including one that the protocol has returned, it calls
///   [`Self::on_disconnect`], and the connection is not used again.
pub trait LinkProtocol {
    /// Returns whether the next HELLO [ends a sync](Hello::ends_sync).
    fn ends_sync(&self) -> bool {
        false
    }

    /// Called with this node's own HELLO, just before it is sent.
    fn before_hello(&mut self, _now_ms: u64, _own: &Hello) {}

    /// Called after every successful handshake: the first on a connection, and any repeated one.
    fn on_handshake(&mut self, now_ms: u64, peer: &Hello);

    /// Decides what to do next on the open connection.
    fn choose_step(&mut self, now_ms: u64) -> Result<ProtocolStep>;

    /// Processes the replies to the requests of the last step, which are in the same order. The
    /// last ones are missing if pages of versions have exceeded the limit in [`super::wire`].
    fn handle_replies(
        &mut self,
        now_ms: u64,
        sent: &[PeerRequest],
        replies: Vec<PeerReply>,
    ) -> Result<()>;

    /// Called when a connection has ended or an attempt has failed. `peer_id` is `None` if there
    /// was no successful handshake. The peer may or may not have executed the requests in flight.
    fn on_disconnect(&mut self, peer_id: Option<NodeId>);

    /// Returns how far the protocol has got on the current connection.
    fn sync_state(&self) -> SyncState;

    /// Called before the worker sleeps after a [`Step::Wait`]. Adds to `select` the channels on
    /// which new work arrives. Returns false if there is work already, so that the worker must not
    /// sleep. The simulation does not call this.
    fn prepare_to_sleep<'a>(&'a self, _select: &mut Select<'a>) -> bool {
        true
    }
}

/// What a [`LinkProtocol`] wants to do next. The dialer turns this into a [`Step`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProtocolStep {
    /// Exchange HELLOs on the open connection. The dialer builds the request, and checks the reply.
    Handshake,
    /// Send these requests together, and pass back their replies.
    Send(Vec<PeerRequest>),
    /// Send nothing for now. The dialer may ask again before the given time.
    Wait {
        /// A time on the driver's monotonic clock.
        until_ms: u64,
    },
}

/// What the driver of a link should do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Connect to this address. If that fails, call [`super::dialer::Dialer::on_disconnect`].
    Connect(String),
    /// Send these requests together, and pass back their replies.
    Send(Vec<PeerRequest>),
    /// Sleep until the given time, or until there is new work or a wake-up.
    Wait {
        /// A time on the driver's monotonic clock.
        until_ms: u64,
    },
    /// Stop for good, because the peer has been removed.
    End,
}

/// Where a link should dial, or why it must not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// The addresses to try in turn. Never empty.
    Addresses(Vec<String>),
    /// The peer is cut off by `PARTITION`. The link waits for `HEAL`.
    Partitioned,
    /// The peer is no longer in the member list. The link ends.
    Removed,
}

/// How far a [`LinkProtocol`] has got on its current connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SyncState {
    /// There is no connection, or its handshake is not complete.
    #[default]
    Disconnected,
    /// The handshake is complete, but the peer may still refuse the first request.
    Connected,
    /// The peer accepts requests, but may still be missing data.
    CatchingUp,
    /// The peer has caught up, and changes are sent as they happen.
    Live,
    /// The peer accepts only deletes, because its disk is full.
    FullDisk,
}
