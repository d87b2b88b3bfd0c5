//! The interface between a node and its replication mode.
//!
//! In eventual mode, a `SET` changes the local store and is sent to the peers afterwards. In Raft
//! mode, it goes to the leader, and changes the store only once a majority has it. The code that
//! serves clients is the same for both, because it reaches the mode through these traits:
//!
//! | trait | one for each | eventual mode | Raft mode |
//! |---|---|---|---|
//! | [`Replicator`] | node | `EventualReplicator` | `Consensus` |
//! | [`DataSession`] | connection | `EventualSession` | `RaftSession` |
//! | [`RaftQueries`] | node in Raft mode | | `Consensus` |
//!
//! A mode implements them in its files `replicator` and `session`. A node that runs alone without
//! `--raft` is simply in eventual mode with no peers.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpStream};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Node;
use super::context::Context;
use super::key_read::{KeyRead, MultiReadCallback};
use super::shutdown::GracefulStop;
use super::statistics::Statistic;
use super::status::Status;
use super::transaction::{ClientRequest, OpResults, Watched, WatchedKey};
use crate::base::dates::UnixMicros;
use crate::base::error::Result;
use crate::base::reason::Reason;
use crate::base::types::{ClusterId, NodeId};
use crate::command::operation::{Mutation, OpResult, Operation};
use crate::peers::handshake::handler::PeerHandler;
use crate::peers::link::inbound::InboundPeer;
use crate::peers::link::status::PeerStatus;
use crate::peers::messages::requests::PeerRequest;
use crate::peers::messages::survey::SurveyReport;
use crate::protocol::script::{ScriptCall, ScriptOutcome};
use crate::store::Size;
use crate::store::expiry::Pace;
use crate::store::export::Export;
use crate::store::watching::{KeyTracker, KeyWatch};

/// The mutations of one multi-key command or one transaction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteRequest<'a> {
    /// The steps of the request, in order.
    pub mutations: &'a [Mutation<'a>],
    /// `Some` for a transaction, even if it watches no keys. A transaction is atomic, and is
    /// executed only if none of these keys has changed.
    pub watched: Option<&'a Watched>,
    /// Whether the caller needs the result of each mutation. `MSET` does not, so a Raft session can
    /// hold it back and send it to the leader together with later writes.
    pub wants_results: bool,
    /// Whether a [`Mutation::FlushAll`] stands for a `FLUSHDB` of database 0. It then must not
    /// remove a key of another database, however recently that was written. A request that cannot
    /// spare such a key is aborted, as if a watched key had changed.
    pub spares_other_databases: bool,
}

impl WriteRequest<'_> {
    /// Returns the watched keys. The request is aborted unless each still has the given version.
    pub(crate) fn watched_keys(&self) -> &[WatchedKey] {
        self.watched.map_or(&[], Watched::keys)
    }

    /// Returns the trackers of the keys that were missing at their `WATCH`. The request is aborted
    /// if one of them has seen a value.
    pub(crate) fn trackers(&self) -> &[KeyTracker] {
        self.watched.map_or(&[], Watched::trackers)
    }

    /// Returns what the client has sent, which decides the wording of a refusal.
    pub(crate) fn kind(&self) -> ClientRequest {
        self.watched.map_or(ClientRequest::Command, Watched::kind)
    }
}

/// Which nodes are sure to have a batch's writes when the batch ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Copies {
    /// The peers get the writes later, so they may miss them if this node stops now.
    ThisNodeOnly,
    /// A majority has the writes, so they stay safe if this node stops now.
    Majority,
}

/// One connection's access to the data. The node admits each write before it calls the session.
pub(crate) trait DataSession: Send {
    /// Waits until `key` may be read, and locks it.
    fn read<'n: 'k, 'k>(&mut self, context: &mut Context<'n>, key: &'k [u8])
    -> Result<KeyRead<'k>>;

    /// Reads several keys atomically: no write takes effect between the first key and the last.
    fn read_many(
        &mut self,
        context: &mut Context,
        keys: &[&[u8]],
        visit: &mut MultiReadCallback,
    ) -> Result<()>;

    /// Executes one operation on one key.
    fn write(&mut self, context: &mut Context, operation: &Operation) -> Result<OpResult>;

    /// Executes several mutations. In Raft mode, they are always atomic. In eventual mode, they are
    /// atomic on this node only, and only if they are a transaction, have a read-modify-write, or
    /// are an `MSET` or a `DEL` within the limits in [`crate::command::operation::atomic`]. Any
    /// other request, such as `FLUSHALL`, goes key by key.
    fn write_many(&mut self, context: &mut Context, request: &WriteRequest) -> Result<OpResults>;

    /// Fails if another node may have keys that a flush on this node would not delete.
    fn prepare_flush(&mut self) -> Result<()> {
        Ok(())
    }

    /// Fails if this node could not notice every change of a watched key.
    fn prepare_watch(&mut self, _node: &Node, _kind: ClientRequest) -> Result<()> {
        Ok(())
    }

    /// Starts to watch a key, in a state that includes this connection's earlier writes.
    fn watch(&mut self, context: &mut Context, key: &[u8]) -> Result<KeyWatch>;

    /// Waits until the whole store may be read directly, and includes this connection's writes.
    ///
    /// Returns a time in milliseconds. The scan must skip the values that have expired by then.
    fn prepare_scan(&mut self, context: &mut Context) -> Result<u64>;

    /// Waits until the store includes those of this connection's writes that may free memory. The
    /// default is correct for a mode whose writes change the store at once.
    fn wait_for_freed_memory(&mut self) -> Result<()> {
        Ok(())
    }

    /// Removes from `keys` each key that a read would find expired. The default is correct for a
    /// mode whose scans skip expired keys.
    fn drop_expired(&mut self, _context: &mut Context, _keys: &mut Vec<Box<[u8]>>) -> Result<()> {
        Ok(())
    }

    /// Counts the keys of a database atomically: no write takes effect during the count.
    ///
    /// The default is correct for a mode that changes several keys only with all their shards
    /// locked.
    fn count_keys(&mut self, context: &mut Context, database: u8) -> Result<usize> {
        self.prepare_scan(context)?;
        Ok(context.node.store.count_keys(database))
    }

    /// Begins an export at an instant at which no write is half done. The default is correct under
    /// the same condition as that of [`Self::count_keys`].
    fn begin_export(&mut self, context: &mut Context, databases: &[u8]) -> Result<Export> {
        let now_ms = self.prepare_scan(context)?;
        Ok(context.node.export_store(databases, now_ms))
    }

    /// Ends a batch, after waiting for whatever the mode needs from other nodes. If this fails,
    /// each reply is kept or replaced according to its [`Effect`](super::effect::Effect).
    fn finish_batch(&mut self) -> Result<Copies>;

    /// Executes `WAIT`: blocks until `count` peers have acknowledged this node's earlier writes, or
    /// until `timeout`. Returns the number of peers that have.
    ///
    /// The first call fixes which writes count. Until the connection's next write or commit,
    /// further calls continue the same wait.
    fn wait_for_replicas(&mut self, count: usize, timeout: Duration) -> usize;

    /// Asks the leader to run a script, if that is another node.
    fn forward_script(&mut self, _: &mut Context, _: &ScriptCall) -> Result<ScriptOutcome> {
        Ok(ScriptOutcome::Declined)
    }
}

/// A replication mode: how a node keeps its data consistent with that of the other nodes.
pub(crate) trait Replicator: Send + Sync {
    /// Creates the session for a new connection.
    fn session(&self) -> Box<dyn DataSession>;

    /// Starts the mode's threads and links, and returns once the node may serve clients. This
    /// takes an `Arc`, because Raft's ticker keeps the replicator to start links to later members.
    fn start(self: Arc<Self>, node: &Node, listening: SocketAddr) -> Result<()>;

    /// Finishes this node's writes after `stop` has been requested. Gives up after `timeout`, and
    /// then logs what it was still waiting for.
    fn hand_over(&self, stop: &GracefulStop, timeout: Duration);

    /// Ends the mode's threads and links, and makes requests stop waiting for other nodes. Fails if
    /// a thread is still running at `deadline`.
    fn stop(&self, deadline: Instant) -> Result<()>;

    /// Takes one or more shards from the front of `shards`, and removes their expired values if
    /// this node is allowed to, and if that is due at this `pace`. Returns the number of values.
    fn expire(&self, node: &Node, shards: &mut Range<usize>, pace: Pace) -> usize;

    /// Returns this node's role in its cluster, and the status of its peers.
    fn status(&self) -> Status;

    /// Returns the statistics that exist only in this mode.
    fn statistics(&self, peers: &[PeerStatus], size: &Size) -> Vec<Statistic>;

    /// Returns this mode's reasons why clients should use another node.
    fn reasons_not_ready(&self, peers: &[PeerStatus]) -> Vec<Reason>;

    /// Returns the node's Raft, or `None` in eventual mode. The node uses it for the few queries
    /// that have no meaning in eventual mode, so that this trait needs no method for each.
    fn consensus(&self) -> Option<&dyn RaftQueries> {
        None
    }

    /// Says what to do while a peer [holds tombstones](PeerStatus::holds_tombstones).
    fn tombstone_advice(&self) -> String {
        String::new()
    }

    /// Executes `PEER FORGET`: permanently removes the member with the given address or id.
    fn forget(&self, peer: &str) -> Result<()>;

    /// Returns the callbacks for handshakes with other nodes.
    fn peer_handler(&self) -> Arc<dyn PeerHandler>;

    /// Prepares for an anti-entropy round that `peer` is starting, or refuses the round. This runs
    /// before the node reads its digests.
    fn begin_anti_entropy_round(&self, _peer: &InboundPeer) -> Result<()> {
        Ok(())
    }

    /// Handles a peer's request whose meaning depends on the mode, and returns the reply.
    fn handle_peer_request(
        &self,
        context: &mut Context,
        peer: &InboundPeer,
        request: PeerRequest,
    ) -> Result<OpResult>;
}

/// The queries that have no meaning in eventual mode. [`Replicator::consensus`] returns them.
pub(crate) trait RaftQueries {
    /// Returns the id of this node's cluster, or `None` if it has not joined one yet.
    fn cluster_id(&self) -> Option<ClusterId>;

    /// Handles `PEER SURVEY` from the node that `asker` describes, and returns this node's report.
    fn answer_survey(&self, asker: &SurveyReport) -> Result<SurveyReport>;

    /// Returns the peers that this node should call back, with their addresses. Each call counts as
    /// a second of a peer's silence.
    fn find_peers_to_call(&self) -> BTreeMap<NodeId, String>;

    /// Records that a call has reached `peer`, so its port is not blocked.
    fn mark_dialable(&self, peer: NodeId);

    /// Lets the link to `caller` use a connection that `caller` has opened, if it needs one.
    fn offer_to_link(&self, caller: NodeId, socket: &Arc<TcpStream>);

    /// Returns whether Raft has given up on a disk that hangs.
    fn is_disk_stalled(&self) -> bool;

    /// Returns whether this node is asking for pre-votes. `INFO` calls such a node a candidate.
    fn is_pre_candidate(&self) -> bool;

    /// Returns the JSON objects of `GET /trace`, with the events that are later than `after`.
    fn trace(&self, after: UnixMicros) -> Vec<String>;
}
