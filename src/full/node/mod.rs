//! # The node: the owner of all parts, and the only way to the data
//!
//! A client sends `PUT name Dylan`, as a line of text, in RESP or over HTTP. Whatever the protocol,
//! the same things must happen: check that there is room and a working disk, change the store,
//! append to the write-ahead log, tell the other nodes, and reply only once the write is safe. If
//! each protocol did this for itself, one of them would forget a step.
//!
//! So they all go through [`Node`], a *facade* over the store, the log and the links to
//! the peers. A server has one node, which all of its threads share.
//!
//! ```text
//! server, web ─► Node::execute ─► admission     may this write happen?
//!                              ─► DataSession   execute it: store, log buffer, peers
//!             ─► Node::commit                   wait until it is safe
//!             ─► send the replies
//! ```
//!
//! # Invariants
//!
//! - Code that serves clients never uses the store or the log directly.
//! - A client's write passes through its connection's [`DataSession`](mode::DataSession), which
//!   hides whether the node runs in eventual mode or in Raft mode. A peer's records, a write that a
//!   follower has forwarded, and expiry go through the [`Replicator`] instead.
//! - A reply that reveals data is sent only after [`Node::commit`].
//!
//! # Files
//!
//! **Read first:** `data` and [`commit_dependencies`]. Then follow the write into the `session` of
//! each mode, in [`crate::replication`] and [`crate::consensus`].
//!
//! These files have the methods of `Node`, most of which belong to the library's interface:
//!
//! | file | job |
//! |---|---|
//! | `data` | `execute`, `get` and `commit` |
//! | `other_requests` | whole records, commands with several keys, and `WAIT` |
//! | [`transaction`] | `WATCH`, `EXEC` and `RENAME` |
//! | `refusals` | refusing and logging the requests that need `--raft` |
//! | [`databases`] | `SELECT` and `DBSIZE` |
//! | `scan` | `SCAN` and `KEYS` |
//! | `flush` | `FLUSHDB` |
//! | [`peer_requests`] | requests from other nodes; read it with [`crate::peers`] |
//! | `health` | whether clients should be sent to this node |
//! | [`shutdown`] | the graceful stop |
//! | `fault_injection` | `PARTITION`, `HEAL` and silent cuts |
//!
//! These have the parts that the methods use:
//!
//! | file | job |
//! |---|---|
//! | `admission`, `memory_limit` | when a write is refused |
//! | `connection_state` | what the node remembers about a connection |
//! | [`commit_dependencies`] | what must be durable before a reply may be sent |
//! | `effect` | whether an error may promise that nothing was changed |
//! | [`mode`], `scripts` | the traits through which the node calls its replication mode, and Lua |
//! | `context`, `key_read` | how a mode reports its reads and writes, and hands out a value |
//! | `expiry` | the thread that removes expired values |
//! | `report`, [`statistics`], [`status`], `clients`, `neighbours` | what operators see |
//!
//! # Threads
//!
//! These names appear in log lines and in the process list. The first three threads make a server;
//! the others belong to optional parts, or do housekeeping.
//!
//! | name | job | blocks on | group | ends early |
//! |---|---|---|---|---|
//! | `main` | samples the counters for the web page | a stop request, for 1 s at a time | | |
//! | `accept` | accepts connections | the listening socket | node | when a graceful stop begins |
//! | `client-N` | serves one connection, from a client or a peer | its socket, the disk, other nodes | node | with the connection |
//! | `log` | writes log lines | its channel, the output | | |
//! | `stop` | ends the process if a stop is requested during recovery | a stop request | node | at that request |
//! | `recovery` | replays the write-ahead log at startup | its turn to read | | when the log is replayed |
//! | `log-sync` | fsyncs, with `--fsync everysec` | a timer of 1 s, the disk | directory | |
//! | `compaction` | writes snapshots | a timer of 0.1 s, the disk | directory | |
//! | `disk-watch` | notices a disk that hangs | a timer of 0.5 s | directory | |
//! | `shutdown` | does the last fsync, and a snapshot if the log was lost | the disk | directory | after that |
//! | `expiry` | removes expired values | a timer of 0.5 s, and pauses between shards | node | |
//! | `link-N` | runs the connection to one peer | its change queue (eventual mode), its waker, the peer's reply | mode | when the peer is removed |
//! | `tombstones` | eventual mode: collects tombstones, maintains links | a timer of 1 s | mode | |
//! | `raft` | Raft mode: starts elections and links, promotes learners | its waker, for at most 0.1 s | mode | |
//! | `raft-log` | Raft mode: writes the leader's entries to disk | its waker, the disk | mode | |
//! | `raft-apply` | Raft mode: applies committed entries | its waker | mode | |
//! | `call-back` | Raft mode: opens a connection for each follower that cannot dial this leader | a timer of 1 s, that follower | node | when a call is due during a graceful stop |
//! | `raft-seeds` | Raft mode: surveys the seeds, to create a cluster or to notice a second one | a timer, the `survey` threads | mode | |
//! | `survey` | Raft mode: asks one seed for its report | the seed's reply | | with that reply, or a timeout |
//!
//! The node, its replication mode and its data directory each own a [`ThreadGroup`]. A thread runs
//! until its group is cancelled, unless it ends early. [`shutdown`] gives the order in which the
//! groups are stopped. `main` and `log` belong to the `kvstore` program, as do the threads that
//! wait for signals, print the startup lines, ask the neighbours and pace `--verbose`, so an
//! embedded node does not have them.
//!
//! # Lock order
//!
//! Two threads deadlock if each holds a lock that the other is waiting for. To rule that out, a
//! thread that needs several locks takes them in the order of its mode's table, from top to bottom.
//! It may skip rows, and holds at most one kind of lock from each row. The names are fields.
//!
//! ## Eventual mode
//!
//! | | lock | owner | held while |
//! |--:|---|---|---|
//! | 1 | `stop_lock` | [`Node`] | the node stops |
//! | 2 | `is_current` | a peer's inbound connection | the peer's request changes this node, so that its next connection cannot overtake the request |
//! | 3 | `mutex` | `PeerWaiters` | a waiting thread checks its condition |
//! | 4 | `stability`, `last_saved` | `TombstoneCollector`, `MembershipStorage` | the watermarks are used, or the members are saved |
//! | 5 | `members` | `Cluster` | the member list is used, or a removed peer's last records are merged |
//! | 6 | `timers`, `state` | `TombstoneCollector`, `Readiness` | they are used |
//! | 7 | a shard | the store | its keys are read or written |
//! | 8 | `links` | `Cluster` | links are added or removed, or a thread takes a copy of the list |
//! | 9 | `status` | a link's handle | the link's progress is copied in or out |
//! | 10 | `state`, or [the log's locks](#the-write-ahead-log) | `ChangeFeed`, or the log | a key is queued for the links, or the log is used |
//!
//! For example, a client's `SET` locks a shard (7). Under that lock, it queues the key, and then
//! appends to the log (10). With trace logging on, it first counts the links (8). The queues are
//! unbounded channels, so sending into them never blocks.
//!
//! The `PeerTable` has the inbound connections, and a copy of the list of links. Their two locks
//! may be taken under any other, because nothing is locked under them.
//!
//! ## Raft mode
//!
//! | | lock | owner | held while |
//! |--:|---|---|---|
//! | 1 | `stop_lock` | [`Node`] | the node stops |
//! | 2 | `is_current` | a peer's inbound connection | the peer forwards writes, or transfers its state |
//! | 3 | `turnstile`, and then `apply_lock` | `Applier` | the store is changed |
//! | 4 | `store_replica` | `Driver` | the replica is used |
//! | 5 | `waiters`, the waiting line, the forward queue, the recorder, a shard, or the log's `buffer` | various | it is used |
//!
//! The locks of `Links` and `Creation` are never taken under `store_replica`. A thread that holds
//! lock 2 or 3 may take the `links` of the `PeerTable` to wake them, and their status under that.
//!
//! ## The write-ahead log
//!
//! In both modes, the order is `manifest`, `fsync_lock`, `current`, `buffer`. Appending a
//! record takes only `buffer`. After the disk has failed, a read also takes `current` while it has
//! a shard locked. The compactor's `turn` comes before every other lock.
//!
//! A thread normally waits for the disk only under a lock that guards a file: the first three of
//! these, or `last_saved`. But a peer's batch holds `is_current` while it saves the member list, or
//! writes out a log buffer that it has overfilled
//! ([`Context::record_write`](context::Context::record_write)). A stop holds `stop_lock`
//! throughout.
//!
//! ## Other locks
//!
//! A thread that locks several shards takes them in ascending order, as [`crate::store::multi_key`]
//! and the count of keys in [`crate::store::databases`] do. [`crate::store::prefetch`] needs no
//! order, because it skips a shard that is busy.
//!
//! A shard's table of [tracked keys](crate::store::watching) may be locked under any other lock,
//! because nothing is locked under it.
//!
//! The tables do not list every lock. Before you hold an unlisted lock together with another one,
//! find out which other threads take the two, and add a row.
//!
//! # Crash-only design
//!
//! A node needs no clean-up in order to restart correctly, so `kill -9` is a valid way to stop it
//! (Candea and Fox, "Crash-Only Software", 2003). In the `kvstore` program, a panic in any thread
//! ends the process, because a node that half works does more harm than one that is down.

pub(crate) mod admission;
mod clients;
pub(crate) mod commit_dependencies;
pub(crate) mod connection_state;
pub(crate) mod context;
mod data;
pub mod databases;
pub(crate) mod effect;
pub(crate) mod expiry;
mod export;
mod fault_injection;
pub(crate) mod flush;
mod health;
pub(crate) mod key_read;
mod memory_limit;
pub(crate) mod mode;
pub(crate) mod neighbours;
mod other_requests;
pub mod peer_requests;
mod refusals;
mod report;
pub(crate) mod scan;
pub(crate) mod scripts;
pub mod shutdown;
pub mod statistics;
pub mod status;
pub mod transaction;

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use crate::base::error::{Error, Result};
use crate::base::limits::ClientLimits;
use crate::base::locks::{Latch, lock};
use crate::base::metrics::Metrics;
use crate::base::thread_group::ThreadGroup;
use crate::base::types::{ClusterId, LogPosition, NodeId, RunId};
use crate::config::{Configuration, Limits, Settings};
use crate::durability::Durability;
use crate::durability::write_ahead_log::WriteAheadLog;
use crate::peers::identity::Incarnation;
use crate::store::{KeyValueStore, Size};
use admission::Admission;
use memory_limit::MemoryLimit;
use mode::Replicator;
use refusals::RefusalWarnings;
use scripts::ScriptInterpreter;
use shutdown::GracefulStop;
use status::{PeerCommand, Status};

// The serving tier imports neither `peers` nor `store`, so it gets these from here.
pub use crate::peers::link::status::{PeerStatus, RaftPeer};
pub(crate) use crate::store::prefetch::PREFETCH_KEYS_MAX;
pub use crate::store::record::Record;
pub use crate::store::version::Version;

pub(crate) use clients::Clients;
pub use connection_state::ConnectionState;
pub use key_read::MultiReadCallback;

/// One node of a cluster: its data, and everything that keeps the data durable and replicated.
///
/// Create a node with [`Node::open`] or [`Node::new`]. Reads and writes block until [`Node::start`]
/// has finished.
pub struct Node {
    /// The options with which the node was created. Its parts have copied some, so do not change
    /// them.
    pub configuration: Configuration,
    /// How the node finds the other nodes of a new cluster.
    pub settings: Settings,
    /// When the node was created.
    pub(crate) started: Instant,
    /// The counters behind `INFO` and `/metrics`.
    pub(crate) metrics: Metrics,
    /// The open client connections.
    pub(crate) clients: Clients,
    /// The quotas that all connections share, such as the memory for replies.
    pub(crate) client_limits: ClientLimits,
    /// The stricter request limits for a connection that has not authenticated yet.
    pub(crate) limits_of_unauthenticated: Limits,
    /// Identifies this incarnation of the node. In eventual mode, it is the origin of the version
    /// of every write that the node accepts.
    pub run_id: RunId,
    /// Identifies this node in its cluster. The id is saved in the data directory, so an in-memory
    /// node gets a new one at every start.
    pub node_id: NodeId,
    /// Whether a graceful stop has been requested.
    pub stop: GracefulStop,
    /// Opens when the node starts serving data.
    #[doc(hidden)]
    pub serving: Latch,
    /// Whether this is the empty stand-in that replies to probes while the real node is recovering
    /// its data. See [`Node::placeholder`].
    pub(crate) is_placeholder: bool,
    pub(crate) store: Arc<KeyValueStore>,
    /// The threads `accept`, `client-N`, `stop` and `expiry`.
    pub(crate) threads: ThreadGroup,
    /// Held while the node is being stopped, so that a second caller waits for the first.
    stop_lock: Mutex<()>,
    /// The data directory and its write-ahead log; `None` for an in-memory node.
    durability: Option<Arc<Durability>>,
    /// `None` without `--max-memory`.
    memory_limit: Option<MemoryLimit>,
    /// Runs Lua scripts, and caches them.
    pub(crate) interpreter: Box<dyn ScriptInterpreter>,
    /// Which refusals for lack of `--raft` this node has already logged.
    refusal_warnings: RefusalWarnings,
    /// The replication mode.
    replicator: Arc<dyn Replicator>,
}

/// Prints only the node id, so that neither data nor passwords can end up in a log.
impl fmt::Debug for Node {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Node({:016x})", self.node_id)
    }
}

impl Node {
    /// Assembles a node from the parts that [`crate::startup`] has built.
    pub(crate) fn from_parts(
        configuration: Configuration,
        settings: Settings,
        incarnation: Incarnation,
        store: Arc<KeyValueStore>,
        durability: Option<Arc<Durability>>,
        replicator: Arc<dyn Replicator>,
        interpreter: Box<dyn ScriptInterpreter>,
    ) -> Self {
        let client_limits =
            ClientLimits::new(configuration.connections_max, configuration.reply_memory_bytes);
        let limits_of_unauthenticated = configuration.limits.for_unauthenticated();
        let memory_limit = match configuration.memory_bytes_max {
            0 => None,
            bytes => Some(MemoryLimit::new(bytes, Arc::clone(&store), Arc::clone(&replicator))),
        };

        // No link runs yet, so the first handshake already names the group.
        lock(&replicator.peer_handler().table().members).identity.group = settings.group.clone();

        Node {
            configuration,
            settings,
            started: Instant::now(),
            metrics: Metrics::default(),
            clients: Clients::default(),
            client_limits,
            limits_of_unauthenticated,
            run_id: incarnation.run_id,
            node_id: incarnation.node_id,
            stop: GracefulStop::default(),
            serving: Latch::default(),
            is_placeholder: false,
            store,
            threads: ThreadGroup::default(),
            stop_lock: Mutex::default(),
            durability,
            memory_limit,
            interpreter,
            refusal_warnings: RefusalWarnings::default(),
            replicator,
        }
    }

    /// Starts replication and expiry, and then begins to serve data. `listening` is the server's
    /// address, from which the node derives the one that it advertises to its peers.
    ///
    /// In eventual mode, this blocks for up to a second while the node dials the peers it knows.
    pub fn start(self: &Arc<Self>, listening: SocketAddr) -> Result<()> {
        self.check_configuration()?;
        Arc::clone(&self.replicator).start(self, listening)?;
        expiry::run_first_pass(self);

        let node = Arc::clone(self);
        self.threads.spawn("expiry", move || {
            let memory_limit = node.memory_limit.as_ref();
            expiry::run(&node.threads, memory_limit, &node.metrics, |shards, pace| {
                node.replicator.expire(&node, shards, pace)
            });
        })?;

        self.serving.open();
        Ok(())
    }

    /// Fails unless this node can do what its configuration says. [`Node::open`] has seen to that,
    /// but [`Node::new`] cannot fail.
    pub(crate) fn check_configuration(&self) -> Result<()> {
        self.configuration.check()?;

        if self.configuration.data_dir.is_some() && !self.is_durable() && !self.is_placeholder {
            return Err(Error::Usage(
                "the configuration has a data directory, but this node would keep its data in \
                 memory only; create it with Node::open instead of Node::new"
                    .into(),
            ));
        }
        Ok(())
    }

    /// Executes an operator's command about another node. `peer` is an address or a node id;
    /// `PARTITION` and `HEAL` also accept `*` for all peers.
    pub fn run_peer_command(&self, command: PeerCommand, peer: &str) -> Result<()> {
        match command {
            PeerCommand::Forget => {
                // This saves the member list, and another node may own the directory by now.
                if self.threads.is_cancelled() {
                    return Err(Error::refused("this node has been stopped (not removed)"));
                }
                self.replicator.forget(peer)
            }
            PeerCommand::Partition => self.partition(peer),
            PeerCommand::Heal => self.heal(peer),
        }
    }

    /// Returns this node's role in its cluster, and the status of its peers.
    pub fn status(&self) -> Status {
        self.replicator.status()
    }

    /// Returns the status of each peer.
    pub fn peers(&self) -> Vec<PeerStatus> {
        self.status().peers
    }

    /// Returns the id of this node's Raft cluster, if it is in one. Versions start over in a new
    /// Raft cluster, so two versions can be compared only under the same id.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.replicator.consensus()?.cluster_id()
    }

    /// Returns a latch that opens when `key` changes. See [`KeyValueStore::subscribe`].
    pub fn subscribe(&self, key: &[u8]) -> Latch {
        self.store.subscribe(key)
    }

    /// Returns the number of keys and bytes in the store. This visits every shard.
    pub fn size(&self) -> Size {
        self.store.size()
    }

    /// Returns whether `password` is one of the configured passwords. If none is configured, no
    /// password is valid.
    pub fn is_password(&self, password: &[u8]) -> bool {
        self.configuration.passwords.accepts(password)
    }

    /// Returns whether the node has a data directory, so that its data survives a restart.
    pub fn is_durable(&self) -> bool {
        self.durability.is_some()
    }

    /// Returns the checks that decide whether the node accepts a write.
    #[inline]
    pub(crate) fn admission(&self) -> Admission<'_> {
        Admission::new(&self.stop, self.log(), self.memory_limit.as_ref())
    }

    /// Returns the write-ahead log, unless this is an in-memory node.
    #[inline]
    fn log(&self) -> Option<&WriteAheadLog> {
        let durability = self.durability.as_ref()?;
        Some(&durability.log)
    }

    /// Copies a record into the log's buffer, and returns the position after it. On an in-memory
    /// node, every position is 0.
    #[inline]
    pub(crate) fn append_to_log(&self, record: &[u8]) -> LogPosition {
        match self.log() {
            Some(log) => log.append(record),
            None => 0,
        }
    }

    /// Returns the number of bytes in the log's buffer that have not been written to the file yet.
    pub fn uncommitted_bytes(&self) -> u64 {
        match self.log() {
            Some(log) => log.unwritten_bytes(log.end()),
            None => 0,
        }
    }

    /// Returns whether the disk has [stopped responding](crate::durability::disk::stall).
    pub(crate) fn is_disk_stalled(&self) -> bool {
        // Raft watches the disk too, and may report a stall a moment before the log does.
        self.log().is_some_and(|log| log.stalls.stall_duration().is_some())
            || self.replicator.consensus().is_some_and(|consensus| consensus.is_disk_stalled())
    }

    /// Makes the batch's commit wait for everything that is in the log now. A reply that describes
    /// the whole store, such as that of `DBSIZE`, needs this.
    pub fn depend_on_whole_log(&self, state: &mut ConnectionState) {
        state.effect_mut().record_read();
        if let Some(log) = self.log() {
            state.dependencies.depend_on_listing(log.end());
        }
    }
}
