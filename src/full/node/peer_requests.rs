//! The receiving side of the peer protocol: `PEER` requests from other nodes.
//!
//! A [`PeerSession`] owns the state of one connection from a peer, and guarantees that the peer
//! gets no data before its handshake has been accepted. The connection's thread is its only user,
//! so no lock protects it.
//!
//! When node A dials node B, it connects to the same port as any client. B's connection thread
//! passes each request of A's link to [`Node::handle_peer_request`].
//!
//! The handshake and the queries of anti-entropy are the same in both replication modes, and are
//! handled here. The requests that replicate data or elect a leader go to the node's
//! [`Replicator`].
//!
//! # The path of a peer's request
//!
//! These are the functions that a batch of records (`PEER MERGE`, in eventual mode) and an
//! AppendEntries (`PEER APPEND`, in Raft mode) pass through on B. Indentation shows who calls whom.
//! Above `handle_peer`, the path is [that of a client's request](crate#the-path-of-a-put).
//!
//! ```text
//! function                        file in src/full/          what it does
//! handle_peer                     server/connection/peer.rs  verifies the checksum
//!  execute_peer_request           server/connection/peer.rs  checks that A has proved the password
//!   execute_link_request          server/connection/peer.rs  adds the connection's session
//!    handle_peer_request          node/peer_requests.rs      parses the request
//!     handle                      node/peer_requests.rs      would answer a HELLO itself
//!      handle_after_handshake     node/peer_requests.rs      would answer anti-entropy itself
//!
//!       [in eventual mode]
//!       handle_peer_request       replication/replicator.rs  picks the handler
//!        while_current            peers/link/inbound.rs      refuses a replaced connection
//!        handle_merge             replication/replicator.rs  checks the disk
//!         merge_batch             replication/receive.rs     finds the newest time to accept
//!          merge                  replication/receive.rs     takes the records one by one
//!           merge_update          store/merge.rs             logs and stores a newer record
//!         record_write            node/context.rs            makes the reply wait for the log
//!
//!       [in Raft mode]
//!       handle_peer_request       consensus/replicator.rs    enters Raft mode's code
//!        handle                   consensus/peer_requests.rs picks the handler
//!         check_current           peers/link/inbound.rs      refuses a replaced connection
//!         handle_append_entries   consensus/peer_requests.rs takes these three steps:
//!          handle_append_entries  raft/follower.rs           1. appends the entries in memory
//!          persist_log            consensus/driver.rs        2. waits for the disk
//!          reply_if_durable       raft/follower.rs           3. builds the acknowledgment
//!         persist_hard_state      consensus/driver.rs        waits until the term is on disk
//! ```
//!
//! The reply is buffered like a client's, and sent after [`Node::commit`]. That is where a merge
//! waits for the log. An AppendEntries has already waited.

use std::net::{IpAddr, TcpStream};
use std::sync::Arc;

use super::context::Context;
use super::mode::{RaftQueries, Replicator};
use super::{ConnectionState, Node};
use crate::base::error::{Code, Error, Refusal, Result};
use crate::base::reason::Cause;
use crate::base::types::NodeId;
use crate::command::Args;
use crate::command::operation::OpResult;
use crate::config::SCRIPT_PORTS;
use crate::peers::anti_entropy::version_list::VersionCache;
use crate::peers::anti_entropy::{bucket_digests, shard_digests};
use crate::peers::handshake::accept_hello;
use crate::peers::messages::hello::mode_mismatch_error;
use crate::peers::messages::requests::{PeerReply, PeerRequest};
use crate::peers::messages::survey::SurveyReport;
use crate::store::digest::SHARDS;

pub use crate::peers::link::inbound::InboundPeer;

/// The state of one connection that another node has opened to this one.
#[derive(Default)]
pub struct PeerSession {
    /// The node at the other end; `None` until its handshake has been accepted.
    inbound: Option<InboundPeer>,
    /// The version lists of the shard that the peer is currently comparing.
    version_cache: VersionCache,
}

impl Node {
    /// Handles a link's request, whose checksum the caller has verified, and returns the body of
    /// the reply. Also answers a client's `PEER VERSION`.
    ///
    /// `socket` lets the node close the connection from another thread. Tests may pass `None`.
    pub fn handle_peer_request(
        &self,
        args: Args,
        peer_session: &mut PeerSession,
        socket: Option<&Arc<TcpStream>>,
        state: &mut ConnectionState,
    ) -> Result<OpResult> {
        if args.len() == 2 && args.get(1).eq_ignore_ascii_case(b"VERSION") {
            return Ok(env!("CARGO_PKG_VERSION").into());
        }

        let request = PeerRequest::parse(args)?;
        self.wait_while_cut(peer_session, &request)?;

        let mut context = Context {
            node: self,
            dependencies: &mut state.dependencies,
            activity: &mut state.activity,
        };
        peer_session.handle(request, socket, &*self.replicator, &mut context)
    }

    /// Handles `PEER SURVEY`, which needs no handshake. `fields` are those after the checksum.
    pub(crate) fn answer_survey(&self, fields: Args) -> Result<OpResult> {
        let asker = SurveyReport::from_args(fields)?;
        let consensus = self.replicator.consensus().ok_or_else(mode_mismatch_error)?;

        let report = consensus.answer_survey(&asker)?;
        Ok(report.to_fields().into_iter().collect())
    }

    /// Returns the node's Raft, or `None` in eventual mode.
    pub(crate) fn consensus(&self) -> Option<&dyn RaftQueries> {
        self.replicator.consensus()
    }

    /// Passes on the socket of a `PEER CALLBACK` from the node `caller`.
    pub(crate) fn offer_to_link(&self, caller: NodeId, socket: &Arc<TcpStream>) {
        if let Some(consensus) = self.consensus() {
            consensus.offer_to_link(caller, socket);
        }
    }

    /// Counts and logs that the node at `address` was refused as a peer.
    pub fn record_refused_peer(&self, address: &str, reason: &str) {
        self.replicator.peer_handler().table().inbound.refused.record(address, reason);
    }

    /// Records that a node at `address` was refused before it could say who it is.
    pub(crate) fn record_refused_dialer(&self, address: IpAddr, refusal: &Refusal) {
        // A node of `run_server.sh` dials its neighbours' ports without a password, which is no
        // fault. If a `--peer` has sent the dialer here, the dialer logs a warning itself.
        let may_be_guess =
            address.to_canonical().is_loopback() && SCRIPT_PORTS.contains(&self.configuration.port);
        if may_be_guess && refusal.code == Code::ForPeer(Cause::NeedsPassword) {
            return;
        }

        self.record_refused_peer(&address.to_string(), &refusal.message);
    }

    /// Handles a dial that has failed with `refusal`, because the dialer runs another release.
    ///
    /// That node may expect a member here, and have data that it cannot hand over. If this node is
    /// empty, it must not pass for that cluster.
    pub(crate) fn handle_dial_in_other_version(&self, address: IpAddr, refusal: &Refusal) {
        let reason =
            format!("a node at {address} has dialed this empty node, but {}", refusal.message);
        self.replicator.peer_handler().on_dial_in_other_version(reason);
    }

    /// Gives `refusal` the cause to which a peer has to react, if this node itself has failed.
    pub(crate) fn refusal_for_peer(&self, refusal: Refusal) -> Refusal {
        if !matches!(refusal.code, Code::ClusterDown | Code::BecameReadOnly) {
            return refusal;
        }

        let is_disk_full = self.log().is_some_and(|log| log.is_disk_full());
        let cause = if is_disk_full { Cause::FullDisk } else { Cause::PeerFailure };
        Refusal { code: Code::ForPeer(cause), ..refusal }
    }
}

impl PeerSession {
    /// Creates the session of a peer whose handshake a test has already accepted.
    #[cfg(test)]
    pub(crate) fn after_handshake(peer: InboundPeer) -> Self {
        PeerSession { inbound: Some(peer), ..PeerSession::default() }
    }

    /// Returns the node at the other end, once its handshake has been accepted.
    #[inline]
    pub(crate) fn peer(&self) -> Option<&InboundPeer> {
        self.inbound.as_ref()
    }

    /// Handles one request, and returns the reply.
    fn handle(
        &mut self,
        request: PeerRequest,
        socket: Option<&Arc<TcpStream>>,
        replicator: &dyn Replicator,
        context: &mut Context,
    ) -> Result<OpResult> {
        match request {
            PeerRequest::Hello(hello) => {
                // The cast turns the socket into the trait object that `accept_hello` takes.
                let socket = socket.map(|socket| Arc::clone(socket) as _);
                let handler = replicator.peer_handler();
                let reply = accept_hello(handler, &hello, socket, &mut self.inbound)?;
                Ok(reply.to_reply())
            }
            PeerRequest::Ping => {
                let release = env!("CARGO_PKG_VERSION").into();
                let time_ms = replicator.peer_handler().table().clock.local_ms();
                Ok(PeerReply::Pong { release, time_ms }.encode())
            }
            request => self.handle_after_handshake(request, replicator, context),
        }
    }

    /// Handles a request that only a node with an accepted handshake may send.
    fn handle_after_handshake(
        &mut self,
        request: PeerRequest,
        replicator: &dyn Replicator,
        context: &mut Context,
    ) -> Result<OpResult> {
        let Some(peer) = &self.inbound else {
            return Err(Error::refused("say PEER HELLO first"));
        };

        let store = &context.node.store;
        match &request {
            PeerRequest::ShardDigests => {
                peer.check_current()?;
                replicator.begin_anti_entropy_round(peer)?;
                let digests = shard_digests(store);

                context.expose_shards(peer, 0..SHARDS)?;
                Ok(OpResult::Bytes(digests))
            }
            &PeerRequest::BucketDigests(shard) => {
                peer.check_current()?;
                let digests = bucket_digests(store, shard);

                context.expose_shards(peer, shard..shard + 1)?;
                Ok(OpResult::Bytes(digests))
            }
            PeerRequest::Versions(range) => {
                peer.check_current()?;
                let page = self.version_cache.reply(store, range, range.bytes_max());

                context.expose_shards(peer, range.shard..range.shard + 1)?;
                Ok(PeerReply::Versions(page).encode())
            }

            // The rest depends on the mode, such as a batch of records or an AppendEntries.
            // Except for a removal, those requests have several steps, and may fail halfway.
            PeerRequest::Remove { .. } => replicator.handle_peer_request(context, peer, request),
            _ => {
                replicator.handle_peer_request(context, peer, request).map_err(Error::after_effect)
            }
        }
    }
}
