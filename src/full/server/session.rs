//! The state that a connection keeps from one request to the next.
//!
//! A client sends `AUTH`, `SELECT 3` and `MULTI`. Each of these changes how its later requests are
//! executed, and the [`ClientSession`] remembers that. Only the connection's own thread uses the
//! session, so it needs no lock.
//!
//! Two other types have similar names, and a session contains both. The
//! [`DataSession`](crate::node::mode::DataSession) in its `state` executes reads and writes,
//! and its [`PeerSession`] is used only if the other side is a node.

use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;

use super::auth::require_password;
use super::transaction::Transaction;
use crate::base::error::{Code, Error, Refusal, Result};
use crate::base::limits::QuotaGuard;
use crate::base::types::NodeId;
use crate::command::{CommandSpec, find_command, parse_unsigned};
use crate::config::Limits;
use crate::node::peer_requests::{InboundPeer, PeerSession};
use crate::node::{ConnectionState, Node};
use crate::protocol::ReplyFormat;
use crate::protocol::peer::opening::Opening;

/// Which replies a client wants, as set with `CLIENT REPLY`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyMode {
    /// Send every reply.
    On,
    /// Discard the next reply, and then return to `On`.
    Skip,
    /// Discard every reply.
    Off,
}

/// What the connection does after it has executed a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextAction {
    /// Continue with the next request.
    Continue,
    /// Send the buffered replies, wait until enough peers have acknowledged this node's earlier
    /// writes, and reply with the number of peers that have.
    Wait {
        /// The number of peers to wait for.
        peers: usize,
        /// The timeout in milliseconds. As in Redis, 0 means no timeout.
        timeout_ms: u64,
    },
    /// Like `Continue`, but this request has no reply.
    Silent,
    /// Send the buffered replies and close the connection, without executing further requests.
    Close,
    /// Send the buffered replies and shut down the server.
    ShutDown,
    /// Send the buffered replies, and give the socket to the link to the peer with this id. That
    /// peer has [called back](super::call_back).
    GiveToLink(NodeId),
}

/// The state of one connection.
pub(crate) struct ClientSession {
    /// The part that the node needs: the database, and what the current batch depends on.
    pub state: ConnectionState,

    /// The number that `CLIENT ID` returns. It is also in the name of the connection's thread.
    pub(super) id: u64,
    /// The address that the server listens on.
    pub(super) listen_address: SocketAddr,
    pub(super) client_address: SocketAddr,
    /// Shared with the quotas, so that another thread can evict this connection by closing it.
    pub(super) socket: Arc<TcpStream>,

    /// Held while the client has yet to send a required password.
    pub(super) unauthenticated: Option<QuotaGuard>,
    /// Held by a connection beyond `--max-connections`, until it completes a peer handshake.
    pub(super) restricted: Option<QuotaGuard>,
    pub(super) reply_share: ReplyShare,

    /// Set once the other side has sent `PEER MEET`. It is then a node, and no longer a client.
    pub(super) opening: Option<Opening>,
    /// The state of the peer protocol, if the other side is a node.
    pub(super) peer_session: PeerSession,
    /// How replies are encoded.
    pub(super) format: ReplyFormat,
    pub(super) reply_mode: ReplyMode,
    pub(super) transaction: Transaction,
    /// Whether the latest `SELECT` asked for another database, and has not succeeded. See
    /// [`ClientSession::check_database`].
    has_no_database: bool,

    /// True if replies are on, database 0 is selected, no transaction is open, and the connection
    /// is neither restricted nor from a node. Every request needs to know this, and one flag is
    /// cheaper than several tests. Call [`ClientSession::update_fast_path`] after changing any.
    pub(super) can_use_fast_path: bool,
}

impl ClientSession {
    /// Creates the session of a new connection. If the client must send a password,
    /// `unauthenticated` is its entry in the quota for unauthenticated connections.
    pub fn new(
        id: u64,
        listen_address: SocketAddr,
        socket: Arc<TcpStream>,
        client_address: SocketAddr,
        unauthenticated: Option<QuotaGuard>,
    ) -> Self {
        let reply_share = ReplyShare { socket: Arc::clone(&socket), guard: None, is_exempt: false };

        ClientSession {
            state: ConnectionState::default(),
            id,
            listen_address,
            client_address,
            socket,
            unauthenticated,
            restricted: None,
            reply_share,
            opening: None,
            peer_session: PeerSession::default(),
            format: ReplyFormat::Resp2,
            reply_mode: ReplyMode::On,
            transaction: Transaction::default(),
            has_no_database: false,
            can_use_fast_path: true,
        }
    }

    /// Whether the client has sent the password, or does not need one.
    pub(super) fn is_authenticated(&self) -> bool {
        self.unauthenticated.is_none()
    }

    /// The limits that apply to this connection. They are much lower before it has authenticated.
    pub(super) fn limits<'n>(&self, node: &'n Node) -> &'n Limits {
        if self.is_authenticated() {
            &node.configuration.limits
        } else {
            &node.limits_of_unauthenticated
        }
    }

    /// The node at the other end of this connection, once it has completed the handshake.
    pub(super) fn peer(&self) -> Option<&InboundPeer> {
        self.peer_session.peer()
    }

    /// Whether this connection got no slot, or was accepted while the data was still loading.
    ///
    /// Closing such a connection outright would make probes think that the server is dead, and
    /// would keep peers from reaching a node that is merely full. So it is served, but only for
    /// probes, peers and a few admin commands.
    pub(super) fn is_restricted(&self, node: &Node) -> bool {
        self.restricted.is_some() || node.is_placeholder
    }

    /// Recomputes `can_use_fast_path`.
    pub(super) fn update_fast_path(&mut self, node: &Node) {
        self.can_use_fast_path = self.reply_mode == ReplyMode::On
            && self.state.database == 0
            && !self.has_no_database
            && !self.transaction.is_open
            && !self.is_restricted(node)
            && self.opening.is_none();
    }

    /// Refuses the command `name` if it uses keys, and a switch of database has failed.
    ///
    /// `redis-cli -n 16 FLUSHDB` sends `SELECT 16`, ignores the error, and would empty database 0.
    pub(super) fn check_database(&self, name: &[u8]) -> Result<()> {
        // A client without the password must be told that first.
        let is_blocked = self.has_no_database && self.is_authenticated();
        if is_blocked && find_command(name).is_some_and(CommandSpec::uses_keys) {
            return Err(Error::refused(
                "this connection's last SELECT was refused, so no key is read or changed; send a \
                 SELECT that succeeds, or connect again",
            ));
        }
        Ok(())
    }

    /// Notes a `SELECT` that may yet be refused. Unless its `arguments` name the current database,
    /// the connection has no database until [`ClientSession::select`].
    ///
    /// If they do, client and node agree on the database, whatever the reply is. A pool would
    /// otherwise keep a connection that fails for ever.
    pub(super) fn note_select<'a>(
        &mut self,
        mut arguments: impl Iterator<Item = &'a [u8]>,
        node: &Node,
    ) {
        let named_database = arguments.next().and_then(parse_unsigned);
        let stays = named_database == Some(self.state.database) && arguments.next().is_none();

        self.has_no_database = !stays;
        self.update_fast_path(node);
    }

    /// Selects the database for later requests.
    pub(super) fn select(&mut self, database: u8, node: &Node) {
        self.has_no_database = false;
        self.state.database = database;
        node.clients.select(self.id, database);
    }

    /// Executes `RESET`, which returns the connection to its initial state. The client has to
    /// authenticate again. Writes earlier in the batch are still committed.
    pub(super) fn reset(&mut self, node: &Node) {
        node.clients.rename(self.id, String::new());
        self.select(0, node);

        // A client that has not authenticated keeps its guard, so `RESET` cannot extend its
        // deadline.
        if self.is_authenticated() {
            self.unauthenticated = require_password(&self.socket, node);
        }

        self.state.set_allows_stale_reads(false);
        self.state.end_export();
        self.format = ReplyFormat::Resp2;
        self.reply_mode = ReplyMode::On;
        self.transaction = Transaction::default();
    }
}

/// One connection's share of `--reply-memory`, the quota for replies that have not been sent yet.
pub(super) struct ReplyShare {
    /// The quota evicts the connection by closing this.
    socket: Arc<TcpStream>,
    /// Held while the connection's replies count against the quota.
    guard: Option<QuotaGuard>,
    /// Set for a peer's link. Each peer has only one, so the number of peers bounds their memory.
    pub(super) is_exempt: bool,
}

impl ReplyShare {
    /// Sets the share to `bytes`. If all connections together then exceed the quota, the largest
    /// ones are evicted. Fails if this is one of them.
    pub(super) fn charge(&mut self, bytes: usize, node: &Node) -> Result<()> {
        if self.is_exempt {
            return Ok(());
        }

        let quota = &node.client_limits.replies;
        let guard = self.guard.get_or_insert_with(|| quota.acquire(&self.socket, 0));

        let may_stay = guard.set(bytes as u64);
        if may_stay {
            return Ok(());
        }

        let message = format!(
            "unread replies exceed {} bytes in total, and this connection has the largest share; \
             request less data at a time, or restart with a larger --reply-memory, after an export \
             if there is no --data-dir",
            node.configuration.reply_memory_bytes
        );
        Err(Error::Protocol(Refusal::new(Code::General, message)))
    }

    /// Gives the share back, once the replies have been sent.
    #[inline]
    pub(super) fn release(&mut self) {
        self.guard = None;
    }
}
