//! Fault injection: a link that goes silent, as it does when a cable is pulled.
//!
//! `PARTITION` closes the connections to a peer, so both nodes notice it at once. A real network
//! failure closes nothing. Packets vanish, and only a timeout tells a node that something is wrong.
//! The web pages teach that case, so their buttons make a *silent cut*.
//!
//! While a link is cut, no request or reply passes between the two nodes. The thread that has the
//! message waits instead. If the cut outlasts the link's timeout, the message is dropped. If it is
//! healed before that, the message arrives late, just as TCP would have retransmitted it. A cut on
//! one node stops both directions, and does not survive a restart.
//!
//! # What is left out
//!
//! The operating system knows nothing of the cut, so a connection can still be opened and closed
//! across it. No handshake completes, and Raft's election timer is not told of a closed connection.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{io, thread};

use crate::base::error::Result;
use crate::base::locks::lock;
use crate::base::types::NodeId;
use crate::peers::identity::LinkId;
use crate::peers::members::entry::ListEntry;
use crate::peers::table::PeerTable;

/// How often a waiting thread checks whether its link has been healed.
const HEAL_CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// The peers to which this node's links are cut silently.
#[derive(Default)]
pub(crate) struct SilentCuts {
    peers: Mutex<BTreeSet<NodeId>>,
    /// Mirrors `peers`, so that a message takes no lock while nothing is cut.
    has_any: AtomicBool,
}

impl SilentCuts {
    /// Cuts the link to `peer`. Returns `false` if it was cut already.
    pub(in crate::peers) fn cut(&self, peer: NodeId) -> bool {
        let mut peers = lock(&self.peers);
        self.has_any.store(true, Ordering::Relaxed);
        peers.insert(peer)
    }

    /// Heals the link to `peer`. Returns `false` if it was not cut.
    pub(in crate::peers) fn heal(&self, peer: NodeId) -> bool {
        let mut peers = lock(&self.peers);
        let was_cut = peers.remove(&peer);
        self.has_any.store(!peers.is_empty(), Ordering::Relaxed);
        was_cut
    }

    pub(in crate::peers) fn heal_all(&self) {
        let mut peers = lock(&self.peers);
        peers.clear();
        self.has_any.store(false, Ordering::Relaxed);
    }

    pub(crate) fn has_any(&self) -> bool {
        self.has_any.load(Ordering::Relaxed)
    }

    pub(crate) fn is_cut(&self, peer: NodeId) -> bool {
        self.has_any() && lock(&self.peers).contains(&peer)
    }

    /// Holds up a message to or from `peer` while the link is cut. Fails after `timeout`, or as
    /// soon as `is_abandoned` returns true. The caller must then drop the message.
    pub(crate) fn wait_until_healed(
        &self,
        peer: NodeId,
        timeout: Duration,
        is_abandoned: impl Fn() -> bool,
    ) -> io::Result<()> {
        if !self.is_cut(peer) {
            return Ok(());
        }

        let started_at = Instant::now();
        while self.is_cut(peer) {
            let waited = started_at.elapsed();
            if waited >= timeout || is_abandoned() {
                let message = format!("no response for {:.1} s", waited.as_secs_f32());
                return Err(io::Error::new(io::ErrorKind::TimedOut, message));
            }
            thread::sleep(HEAL_CHECK_INTERVAL);
        }
        Ok(())
    }
}

/// Holds up a link's requests or their replies while its peer is cut off. Fails like
/// [`SilentCuts::wait_until_healed`].
pub(in crate::peers) fn hold_up(
    table: &PeerTable,
    link_id: LinkId,
    timeout: Duration,
    is_abandoned: impl Fn() -> bool,
) -> Result<()> {
    let cuts = &table.silent_cuts;
    if !cuts.has_any() {
        return Ok(());
    }

    let peer_id = lock(&table.members).by_link.get(&link_id).and_then(ListEntry::id);
    if let Some(peer_id) = peer_id {
        cuts.wait_until_healed(peer_id, timeout, is_abandoned)?;
    }
    Ok(())
}
