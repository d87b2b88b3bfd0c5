//! The node's part in fault injection, with which the demo and the experiments break the network.
//!
//! A client sends `PARTITION localhost:9001`. The node checks that it was started with
//! `--enable-fault-injection`, and leaves the rest to [`crate::peers::faults`].

use super::peer_requests::{InboundPeer, PeerSession};
use super::{Node, PeerStatus};
use crate::base::error::{Error, Result};
use crate::base::locks::lock;
use crate::peers::faults;
use crate::peers::messages::requests::PeerRequest;

impl Node {
    /// Executes `PARTITION`.
    pub(super) fn partition(&self, peer: &str) -> Result<()> {
        self.check_fault_injection_enabled("PARTITION")?;
        faults::partition(self.replicator.peer_handler().table(), peer)
    }

    /// Stops all messages to and from `peer` without closing its connections, until `HEAL`.
    pub(crate) fn cut_silently(&self, peer: &str) -> Result<()> {
        self.check_fault_injection_enabled("cutting a link")?;
        faults::cut_silently(self.replicator.peer_handler().table(), peer)
    }

    /// Executes `HEAL`.
    pub(super) fn heal(&self, peer: &str) -> Result<()> {
        self.check_fault_injection_enabled("HEAL")?;
        faults::heal(self.replicator.peer_handler().table(), peer)
    }

    fn check_fault_injection_enabled(&self, command: &str) -> Result<()> {
        if self.configuration.replication.fault_injection {
            return Ok(());
        }
        Err(Error::refused(format!(
            "{command} needs a server that was started with --enable-fault-injection"
        )))
    }

    /// Whether fault injection has cut the link to `peer`, silently or with `PARTITION`.
    pub(crate) fn is_link_cut(&self, peer: &PeerStatus) -> bool {
        let handler = self.replicator.peer_handler();
        peer.id.is_some_and(|id| handler.table().silent_cuts.is_cut(id))
            || lock(&handler.table().members).is_partitioned(peer.id, &peer.address)
    }

    /// Holds up a peer's `request` while the link to that peer is cut silently.
    pub(super) fn wait_while_cut(
        &self,
        session: &PeerSession,
        request: &PeerRequest,
    ) -> Result<()> {
        if !self.configuration.replication.fault_injection {
            return Ok(());
        }

        let sender = match request {
            PeerRequest::Hello(hello) => Some(hello.node_id),
            _ => session.peer().map(InboundPeer::id),
        };
        let Some(sender) = sender else {
            return Ok(());
        };

        // Outlast the sender's own timeout, so that no reply can reach it.
        let timeout = 2 * self.configuration.limits.link_reply_timeout;
        let handler = self.replicator.peer_handler();
        let cuts = &handler.table().silent_cuts;
        cuts.wait_until_healed(sender, timeout, || self.threads.is_cancelled())?;
        Ok(())
    }
}
