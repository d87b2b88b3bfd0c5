//! A Raft leader *calls back* a follower that cannot dial it.
//!
//! This is only about a wrong firewall rule, so you can skip this file at first.
//!
//! The port of leader A is blocked. The connections that A opens still work, so its heartbeats
//! prevent an election. But followers B and C forward their clients' requests on connections that
//! they open, so they could serve no client.
//!
//! A could step down, but it cannot know whether another node would do better. So it opens a second
//! connection to each follower whose link is silent, and the two nodes swap roles on that:
//!
//! ```text
//! A (leader)                          B (follower)
//! │ ── opening, PEER CALLBACK A ────► │
//! │ ◄─ I am B ─────────────────────── │   B offers the socket to its link to A.
//! │ ◄─ opening, PEER HELLO … ──────── │   A serves it as if B had dialed.
//! ```
//!
//! Raft knows nothing of this, and a node whose link works just closes the connection. B reports
//! the blocked port in a metric. It calls A in the same way, to notice when the port is open again.
//!
//! # Invariants
//!
//! - A caller has proved the password. Otherwise any client could make B's link send it a proof.
//! - The second opening starts from nothing, so a call grants neither side any rights.
//!
//! # What is left out
//!
//! A calls only members, so no new node can join while its port is blocked.

use std::collections::BTreeMap;
use std::io::{self, BufReader};
use std::sync::Arc;
use std::time::Duration;

use log::debug;

use super::NodeServer;
use crate::base::error::{Error, Result};
use crate::base::sockets;
use crate::base::types::NodeId;
use crate::node::mode::RaftQueries;
use crate::protocol::peer::client::PeerClient;

/// How often a node looks for peers to call.
const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// As long as a link waits for a connection. A stop may have to wait for this.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The time limit for each request of a call. Calls to other peers wait meanwhile.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// The size limit for the reply, which is a node id or an error.
const REPLY_BYTES_MAX: u64 = 4096;

impl NodeServer {
    /// Starts the thread `call-back`, if this node is in Raft mode.
    pub(super) fn start_calling_back(&self) -> io::Result<()> {
        if self.node.consensus().is_none() {
            return Ok(());
        }

        let server = NodeServer { node: Arc::clone(&self.node), address: self.address };
        self.node.threads.spawn("call-back", move || {
            if let Some(consensus) = server.node.consensus() {
                server.run_calls(consensus);
            }
        })
    }

    fn run_calls(&self, consensus: &dyn RaftQueries) {
        let mut previous: BTreeMap<NodeId, String> = BTreeMap::new();
        while self.node.threads.sleep(TICK_INTERVAL) {
            let peers: BTreeMap<NodeId, String> = consensus.find_peers_to_call();
            for (&peer_id, address) in &peers {
                if self.node.stop.is_requested() {
                    return;
                }

                // After an outage, a follower gets one tick to dial by itself.
                if previous.contains_key(&peer_id)
                    && let Err(error) = self.call(peer_id, address, consensus)
                {
                    debug!("cannot call {address} back: {error}");
                }
            }
            previous = peers;
        }
    }

    /// Opens a second connection to a peer, and serves it like an accepted one.
    fn call(&self, peer_id: NodeId, address: &str, consensus: &dyn RaftQueries) -> Result<()> {
        let stream = sockets::open(address, CONNECT_TIMEOUT, REPLY_TIMEOUT)?;
        stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
        let socket = Arc::new(stream.try_clone()?);
        let _interrupt = self.node.threads.close_on_cancel(&socket);

        // The peer's first request follows its reply, so a larger buffer could swallow it.
        let reader = BufReader::with_capacity(1, &stream);
        let password = self.node.configuration.passwords.first.as_deref();
        let mut client = PeerClient::open_with(reader, password)?;
        let own_id = self.node.node_id.to_string();
        let reply = client.request("CALLBACK", &[own_id.as_bytes()], REPLY_BYTES_MAX)?;

        // With a wrong `--advertise`, the address may lead to another node, even to this one.
        if reply.value() != Some(peer_id.to_string().into_bytes()) {
            return Err(Error::refused("another node has answered"));
        }
        consensus.mark_dialable(peer_id);

        stream.set_read_timeout(None)?;
        let peer_address = stream.peer_addr()?;
        Ok(self.spawn_client_thread(stream, peer_address)?)
    }
}
