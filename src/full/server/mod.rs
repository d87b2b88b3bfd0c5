//! # The server: sockets and threads
//!
//! A server must serve thousands of clients at once, although some of them are slow, idle or
//! hostile. In the first store, idle clients can use up the connections that others need.
//!
//! This server uses a *thread per connection* and blocking I/O. A thread that waits for its client
//! costs a few pages of memory and no CPU time, and its code is sequential: read, parse, execute,
//! commit, write. Each listening socket has one more thread, which accepts connections: see
//! `run_accept_loop`, in `accept.rs`.
//!
//! ```text
//!             accept                     client-7
//! client ───► claim a slot ────spawn───► ┌─► read the bytes that have arrived
//!                                        │   parse and execute each request
//!                                        │   commit once, for the whole batch
//!                                        └── write all replies
//! ```
//!
//! ## Invariants
//!
//! - A reply is sent only after [`Node::commit`], so a client never sees data that is less safe
//!   than the server promises.
//! - A connection that finds all `--max-connections` slots taken is *restricted*: it only serves
//!   probes, peers and a few admin commands. Clients therefore cannot lock other nodes out, or make
//!   a busy server look dead.
//! - The port opens before the data is loaded, which may take minutes. Connections that are
//!   accepted until then are served by a placeholder node, and are restricted too.
//! - Every buffer belongs to one connection and has a size limit. A client that stalls in the
//!   middle of a request, or stops reading its replies, is disconnected after a timeout. See
//!   [`crate::config::Limits`].
//!
//! ## What is left out
//!
//! There is no event loop (`epoll`) and no async runtime. `src/book/manual/speed.md` compares
//! the threads with the event loop of Redis.
//!
//! ## Where to start
//!
//! This file starts and stops a server. Read `accept`, and then [`connection`], the loop of a
//! connection's thread. Continue with [`execute`], which executes a command, and [`transport`],
//! which has the socket and the read buffer. The rest can wait:
//!
//! | module | contents |
//! |---|---|
//! | `listener` | binding the port, and waking the thread that accepts on it |
//! | `connection_limit` | `--max-connections`, and what a restricted connection may do |
//! | `auth` | the password: `AUTH`, and refusing a client that has not sent it |
//! | `call_back` | connections that a Raft leader opens for followers that cannot dial it |
//! | [`session`] | the state of a connection between requests |
//! | `data_commands` | the data commands that need more work than `GET` and `SET`, such as `MSET` |
//! | `commands` | the dispatch of server commands, such as `PING` and `SCAN` |
//! | [`transaction`] | `MULTI`, `EXEC` and `WATCH` |
//! | [`redis`] | what only Redis clients need, such as `HELLO`, `COMMAND` and `CLUSTER` |
//! | `info` | `INFO` and `PEERS` |

mod accept;
pub(crate) mod auth;
mod call_back;
pub(crate) mod commands;
pub(crate) mod connection;
mod connection_limit;
mod data_commands;
pub(crate) mod execute;
pub(crate) mod info;
mod listener;
pub(crate) mod redis;
pub(crate) mod session;
pub(crate) mod transaction;
pub(crate) mod transport;

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use log::warn;

use crate::base::error::{Error, Result};
use crate::base::locks::{Latch, lock};
use crate::base::platform::lengthen_backlog;
use crate::config::Configuration;
use crate::node::Node;
use crate::node::shutdown::GracefulStop;
pub(crate) use listener::listen;
use listener::{ipv6_companion_address, wake_accept_loop};

/// A node that accepts connections.
///
/// The server runs in threads of its own until [`NodeServer::stop`] is called. Dropping this value
/// does not stop it, just as dropping a [`JoinHandle`](std::thread::JoinHandle) does not stop a
/// thread. A program that serves until it exits therefore need not keep the value.
///
/// A client's `SHUTDOWN` only begins a stop. Open connections can then only read, and the port
/// closes when the next connection arrives. The other threads keep running, and the data directory
/// stays locked. To finish the stop, call [`Node::wait_for_shutdown`] and then
/// [`NodeServer::stop`].
///
/// # Examples
///
/// A server that has been stopped can be started again on the same port:
///
/// ```
/// use kvstore::{Client, Configuration, Node, NodeServer};
///
/// let server = NodeServer::start(Node::open(Configuration { port: 0, ..Default::default() })?)?;
/// let port = server.address.port();
/// server.stop()?;
/// assert!(Client::connect(&server.address.to_string()).is_err());
///
/// let server = NodeServer::start(Node::open(Configuration { port, ..Default::default() })?)?;
/// Client::connect(&server.address.to_string())?.put("name", "Dylan")?;
/// server.stop()?;
/// # Ok::<(), kvstore::Error>(())
/// ```
#[derive(Debug)]
pub struct NodeServer {
    /// The node that executes the requests.
    pub node: Arc<Node>,
    /// The address that the server listens on. If port 0 was configured, this has the port that the
    /// system chose.
    pub address: SocketAddr,
}

/// The server to which the accept threads hand new connections. [`NodeServer::open`] replaces it
/// once, when the real node takes over from the placeholder.
type CurrentServer = Mutex<Arc<NodeServer>>;

impl NodeServer {
    /// Listens on the node's configured address, and starts serving clients.
    ///
    /// # Errors
    ///
    /// Fails if the configuration does not pass [its check](Configuration::check), the address
    /// cannot be bound, or the node cannot start. The port is then closed and the data directory is
    /// unlocked.
    pub fn start(node: Node) -> Result<Self> {
        let node = Arc::new(node);
        let current = NodeServer::start_listeners(&node)?;
        let address = lock(&current).address;
        NodeServer::start_node(node, address)
    }

    /// Listens on the configured address, and answers probes while `open` loads the data. Then
    /// starts serving clients.
    ///
    /// If `SHUTDOWN` arrives before `open` has returned, another thread calls `stopped`, which is
    /// expected to exit the process.
    ///
    /// # Errors
    ///
    /// Fails like [`NodeServer::start`], or with the error of `open`.
    pub fn open(
        configuration: Configuration,
        open: impl FnOnce(Configuration) -> Result<Node>,
        stopped: impl FnOnce() + Send + 'static,
    ) -> Result<Self> {
        NodeServer::open_with_stop(configuration, GracefulStop::default(), open, stopped)
    }

    /// Like [`NodeServer::open`], but the node uses `stop` as its [`Node::stop`]. The caller can
    /// keep a clone, and use it to request a stop even while the data is being loaded.
    pub fn open_with_stop(
        configuration: Configuration,
        stop: GracefulStop,
        open: impl FnOnce(Configuration) -> Result<Node>,
        stopped: impl FnOnce() + Send + 'static,
    ) -> Result<Self> {
        let mut placeholder = Node::placeholder(configuration.clone());
        placeholder.stop = stop;
        let placeholder = Arc::new(placeholder);
        let current = NodeServer::start_listeners(&placeholder)?;
        let address = lock(&current).address;

        let mut node = match load_node(&placeholder, || open(configuration), stopped) {
            Ok(node) => node,
            Err(error) => return Err(NodeServer { node: placeholder, address }.abort_start(error)),
        };

        // Open connections keep the placeholder, and one of them may still send `SHUTDOWN`. Share
        // the stop signal, so that the real node sees that request. Also share the threads, so that
        // stopping the real node ends them.
        node.stop = placeholder.stop.clone();
        node.threads = placeholder.threads.clone();

        let node = Arc::new(node);
        *lock(&current) = Arc::new(NodeServer { node: Arc::clone(&node), address });
        NodeServer::start_node(node, address)
    }

    /// Stops the server gracefully: sends pending writes to the peers, and fsyncs the log.
    ///
    /// When this returns `Ok`, the port and all connections are closed, the node's threads have
    /// ended, and its data directory is unlocked. Calling it again does nothing.
    ///
    /// This usually takes milliseconds, or about half a second for a Raft leader, which first makes
    /// way for a successor. It waits up to five seconds for that successor, or for a peer that has
    /// not acknowledged all writes. It also waits for a snapshot that is being written, up to a
    /// minute. A connection attempt or a request in progress can add a second or two. See
    /// [`crate::node::shutdown`] for the steps.
    ///
    /// # Errors
    ///
    /// Fails if the last fsync fails or takes more than five seconds, so that writes may be lost.
    /// Also fails if a thread has not ended after that minute. The data directory then stays
    /// locked, and another call continues to wait.
    pub fn stop(&self) -> Result<()> {
        self.stop_accepting();
        self.node.close_and_join()
    }

    /// Does the part of [`NodeServer::stop`] that protects the data, and leaves the connections,
    /// the threads and the data directory as they are. This is for a program that exits next.
    ///
    /// # Errors
    ///
    /// Fails if writes may be lost: the last fsync takes more than five seconds, or the log has
    /// failed or was removed, and a last snapshot fails too.
    pub fn drain(&self) -> Result<()> {
        self.stop_accepting();
        self.node.close()
    }

    /// Makes the node refuse writes from clients, and the accept threads close the port.
    fn stop_accepting(&self) {
        self.node.stop.request();

        // After a stop, the port may already belong to another server.
        if self.node.threads.is_cancelled() {
            return;
        }
        wake_accept_loop(self.address);
        if let Some(companion) = ipv6_companion_address(self.address) {
            wake_accept_loop(companion);
        }
    }

    /// Stops a server that has failed to start with `error`, and returns that error.
    fn abort_start(&self, error: Error) -> Error {
        if let Err(stop_error) = self.stop() {
            warn!("cannot stop the server after its failed start: {stop_error}");
        }
        error
    }

    /// Binds the node's configured address, and spawns an accept thread for each listener.
    fn start_listeners(node: &Arc<Node>) -> Result<Arc<CurrentServer>> {
        node.check_configuration()?;

        let listeners = listen(&node.configuration)?;
        let address = listeners[0].local_addr()?;

        let server = NodeServer { node: Arc::clone(node), address };
        let current = Arc::new(Mutex::new(Arc::new(server)));

        for listener in listeners {
            if let Err(error) = lengthen_backlog(&listener) {
                warn!("cannot raise the listen backlog above 128 connections: {error}");
            }
            if let Err(error) = NodeServer::spawn_accept_thread(listener, &current) {
                let server = NodeServer { node: Arc::clone(node), address };
                return Err(server.abort_start(error.into()));
            }
        }
        Ok(current)
    }

    /// Starts the thread `accept` for one listener. The port closes when that thread ends.
    fn spawn_accept_thread(listener: TcpListener, current: &Arc<CurrentServer>) -> io::Result<()> {
        let threads = lock(current).node.threads.clone();
        let address = listener.local_addr()?;
        let interrupt = threads.on_cancel(move || wake_accept_loop(address));

        let current = Arc::clone(current);
        threads.spawn("accept", move || {
            NodeServer::run_accept_loop(&listener, &current);
            drop(interrupt);
        })
    }

    /// Starts a node whose accept threads are already running.
    fn start_node(node: Arc<Node>, address: SocketAddr) -> Result<Self> {
        // This may wait for the seeds, while the accept threads already serve peers. Two nodes that
        // start at the same time, each with the other as its seed, therefore do not deadlock.
        let server = NodeServer { node, address };
        match server.node.start(address).and_then(|()| Ok(server.start_calling_back()?)) {
            Ok(()) => Ok(server),
            Err(error) => Err(server.abort_start(error)),
        }
    }
}

/// Calls `open`. If a stop is requested before it returns, another thread calls `stopped`, because
/// `open` cannot be interrupted, and may even hang on a failing disk.
fn load_node(
    placeholder: &Node,
    open: impl FnOnce() -> Result<Node>,
    stopped: impl FnOnce() + Send + 'static,
) -> Result<Node> {
    let loading_finished = Latch::default();
    placeholder.threads.spawn("stop", {
        let stop = placeholder.stop.clone();
        let loading_finished = loading_finished.clone();
        move || {
            if stop.wait(Duration::MAX) && !loading_finished.is_open() {
                stopped();
            }
        }
    })?;

    let result = open();
    loading_finished.open();
    result
}

#[cfg(test)]
mod tests;
