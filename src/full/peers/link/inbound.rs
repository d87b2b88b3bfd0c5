//! The connections that peers have opened to this node. Only the newest one of each peer is valid.
//!
//! Node A sends a batch to B, times out, and dials again. The old connection may still be open on
//! B, with that batch waiting in a buffer. A has no way to know, and goes on to report that it has
//! nothing in flight, after which tombstones may be dropped. If B merged the old batch then, it
//! could bring a deleted key back.
//!
//! So a handshake *fences* the peer's older connections. Once B has replied to the new HELLO, no
//! request from an older connection is being executed, and none will be. (Fencing a connection is
//! unrelated to fencing a whole node, which makes it refuse writes.)

use std::collections::HashMap;
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use crate::base::error::{Error, Result};
use crate::base::locks::lock;
use crate::base::reason::Cause;
use crate::base::types::NodeId;
use crate::peers::handshake::handler::PeerHandler;
use crate::peers::handshake::rejections::RefusedPeers;
use crate::peers::identity::Incarnation;
use crate::peers::messages::hello::Hello;

/// The socket of an inbound connection. This is a trait so that tests can simulate the network.
pub trait Socket: Send + Sync {
    /// Closes the connection in both directions. May be called from any thread.
    fn close(&self);
}

impl Socket for TcpStream {
    fn close(&self) {
        // This fails only if the connection has already ended.
        let _ = self.shutdown(Shutdown::Both);
    }
}

/// An inbound connection, as of its latest handshake. Each handshake creates a new one of these.
pub struct InboundConnection {
    /// What the peer said about itself.
    pub hello: Hello,
    /// Whether the peer is banned, and was accepted only to hand off its data.
    pub is_handing_off: bool,
    /// Whether any handshake on this socket has [ended a sync](Hello::ends_sync).
    pub(crate) has_synced: bool,
    /// Whether the peer, before it has synced, has sent a value that is older than this handshake.
    pub(crate) is_sending_backlog: AtomicBool,
    /// Whether the peer has been told that this node's disk is full, and so sends only deletes.
    sends_only_deletes: AtomicBool,
    /// The ticks since bytes last arrived: see [`InboundTable::tick_silence`].
    silent_ticks: AtomicU64,
    /// Whether no bytes have arrived since [`InboundTable::suspect_half_open`].
    may_be_half_open: AtomicBool,
    socket: Arc<dyn Socket>,
    /// False once the connection has been fenced. This is a mutex, not an atomic, because it stays
    /// locked while a request is executed. Fencing therefore waits for that request to finish.
    is_current: Mutex<bool>,
}

impl InboundConnection {
    fn fence(&self) {
        *lock(&self.is_current) = false;
    }

    fn close(&self) {
        self.fence();
        self.socket.close();
    }
}

/// A guard for a connection's entry in the [`InboundTable`], owned by the connection's thread.
///
/// Dropping it removes the entry. That happens when the connection ends, or completes a handshake
/// under another node id.
pub struct InboundPeer {
    /// The connection's entry in the table.
    pub entry: Arc<InboundConnection>,
    handler: Arc<dyn PeerHandler>,
}

impl InboundPeer {
    pub(in crate::peers) fn new(
        entry: Arc<InboundConnection>,
        handler: Arc<dyn PeerHandler>,
    ) -> Self {
        InboundPeer { entry, handler }
    }

    /// Returns the peer's node id.
    pub fn id(&self) -> NodeId {
        self.entry.hello.node_id
    }

    /// Records that the peer is being told of a full disk. It will hold back its values.
    pub(crate) fn expect_only_deletes(&self) {
        self.entry.sends_only_deletes.store(true, Ordering::Relaxed);
    }

    /// Returns whether the peer has been told of a full disk since its last HELLO.
    pub(crate) fn sends_only_deletes(&self) -> bool {
        self.entry.sends_only_deletes.load(Ordering::Relaxed)
    }

    /// Reports that bytes have arrived from the peer, which shows that it is alive.
    pub(crate) fn record_activity(&self) {
        if !self.is_cut_silently() {
            self.entry.silent_ticks.store(0, Ordering::Relaxed);
            self.entry.may_be_half_open.store(false, Ordering::Relaxed);
            self.handler.on_inbound_activity(self.id());
        }
    }

    fn is_cut_silently(&self) -> bool {
        self.handler.table().silent_cuts.is_cut(self.id())
    }

    /// Fails if the connection has been fenced. To change any state, use [`Self::while_current`].
    pub fn check_current(&self) -> Result<()> {
        self.while_current(|| Ok(()))
    }

    /// Runs `f`, or fails if the connection has been fenced. A handshake on a newer connection of
    /// the same peer waits until `f` has returned.
    pub(crate) fn while_current<T>(&self, f: impl FnOnce() -> Result<T>) -> Result<T> {
        let is_current = lock(&self.entry.is_current);
        if !*is_current {
            let reason = "this connection was replaced by a newer one, or closed by PARTITION or \
                          PEER FORGET";
            return Err(Error::for_peer(Cause::HungUp, reason));
        }

        f()
    }
}

impl Drop for InboundPeer {
    fn drop(&mut self) {
        if self.handler.table().inbound.unregister(&self.entry) && !self.is_cut_silently() {
            self.handler.on_inbound_closed(self.id());
        }
    }
}

/// The newest inbound connection of each peer.
///
/// An entry keeps its socket open, so it must not outlive its [`InboundPeer`], or the node would
/// leak file descriptors. `tests/servers/server/connections.rs` checks this.
#[derive(Default)]
pub struct InboundTable {
    connections: Mutex<HashMap<NodeId, Arc<InboundConnection>>>,
    /// The peers that were refused.
    pub refused: RefusedPeers,
}

impl InboundTable {
    /// Registers the connection on which `hello` has arrived, and fences the peer's previous one.
    pub(in crate::peers) fn register(
        &self,
        hello: &Hello,
        is_handing_off: bool,
        socket: Arc<dyn Socket>,
    ) -> Arc<InboundConnection> {
        let mut connections = lock(&self.connections);
        let had_synced = connections
            .get(&hello.node_id)
            .is_some_and(|previous| previous.has_synced && Arc::ptr_eq(&previous.socket, &socket));

        let connection = Arc::new(InboundConnection {
            hello: hello.clone(),
            is_handing_off,
            has_synced: had_synced || hello.ends_sync,
            is_sending_backlog: AtomicBool::new(false),
            sends_only_deletes: AtomicBool::new(false),
            silent_ticks: AtomicU64::new(0),
            may_be_half_open: AtomicBool::new(false),
            socket,
            is_current: Mutex::new(true),
        });

        // The table is unlocked again before fencing, which may have to wait for a long merge.
        let previous = connections.insert(hello.node_id, Arc::clone(&connection));
        drop(connections);

        if let Some(previous) = previous {
            if Arc::ptr_eq(&previous.socket, &connection.socket) {
                previous.fence();
            } else {
                previous.close();
            }
        }

        connection
    }

    /// Removes `connection`, unless a newer one has replaced it. Returns whether it was removed.
    fn unregister(&self, connection: &Arc<InboundConnection>) -> bool {
        let id = connection.hello.node_id;
        let mut connections = lock(&self.connections);

        let is_newest = connections.get(&id).is_some_and(|newest| Arc::ptr_eq(newest, connection));
        if is_newest {
            connections.remove(&id);
        }
        is_newest
    }

    /// Returns the incarnations that are connected, except for those that are only handing off.
    pub fn incarnations(&self) -> Vec<Incarnation> {
        let connections = lock(&self.connections);
        let members = connections.values().filter(|connection| !connection.is_handing_off);
        members.map(|connection| connection.hello.incarnation()).collect()
    }

    /// Returns whether node `id` has synced on its connection, unless that may be half-open.
    pub(crate) fn has_trusted_sync(&self, id: NodeId) -> bool {
        let connections = lock(&self.connections);
        let Some(connection) = connections.get(&id) else { return false };
        connection.has_synced && !connection.may_be_half_open.load(Ordering::Relaxed)
    }

    /// Makes the connection from node `id` count as not synced until its next bytes arrive.
    ///
    /// Call this when the link in the other direction fails. If the network drops packets, the peer
    /// gives up its connection too, but this end is not told: the connection is *half-open*. Its
    /// sync then says nothing about the writes that the peer has accepted since.
    pub(crate) fn suspect_half_open(&self, id: NodeId) {
        if let Some(connection) = lock(&self.connections).get(&id) {
            connection.may_be_half_open.store(true, Ordering::Relaxed);
        }
    }

    /// Returns the address of a peer that is sending keys which this node has missed.
    pub(crate) fn backlog_sender(&self) -> Option<String> {
        let connections = lock(&self.connections);
        let mut all = connections.values();
        let sender = all.find(|sender| sender.is_sending_backlog.load(Ordering::Relaxed))?;
        Some(sender.hello.address.clone())
    }

    /// Counts a tick, and returns the peers that have sent bytes within the last `ticks_max`. A
    /// clock would also count a pause of this process as their silence.
    pub(crate) fn tick_silence(&self, ticks_max: u64) -> Vec<NodeId> {
        let mut heard = Vec::new();
        for (&id, connection) in lock(&self.connections).iter() {
            if connection.silent_ticks.fetch_add(1, Ordering::Relaxed) < ticks_max {
                heard.push(id);
            }
        }
        heard
    }

    /// Fences and closes the connections that match `predicate`.
    pub fn close(&self, predicate: impl Fn(&InboundConnection) -> bool) {
        // Work on a copy, because the predicate may take other locks, and fencing may wait.
        let connections: Vec<_> = lock(&self.connections).values().cloned().collect();

        for connection in connections {
            if predicate(&connection) {
                connection.close();
            }
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A socket for tests that have no network.
    #[derive(Debug)]
    pub struct NoSocket;

    impl Socket for NoSocket {
        fn close(&self) {}
    }

    /// Returns the connection of a peer that `handler` has accepted with `hello`. This fences the
    /// peer's previous connection.
    pub fn connection_from(hello: &Hello, handler: Arc<dyn PeerHandler>) -> InboundPeer {
        let is_handing_off = false;
        let connection =
            handler.table().inbound.register(hello, is_handing_off, Arc::new(NoSocket));
        InboundPeer::new(connection, handler)
    }
}
