//! What an eventual-mode node says in a handshake, and what it does with the result.
//!
//! Node N starts with `--peer B`. It dials B, and the two exchange a [`Hello`]. The code in
//! [`crate::peers`], which both replication modes share, checks that they belong together and
//! returns a [`Verdict`]. This file does the rest. B adds N as a member and dials back, so that
//! writes flow both ways, and each node advances its hybrid clock to the other's, so that its next
//! write wins over every write that the other node has seen.
//!
//! A link repeats the handshake before and after every anti-entropy round. That is how news of
//! members and bans spreads through the cluster, as in a gossip protocol.

use std::sync::Arc;

use log::{info, warn};

use super::ReplicationManager;
use super::readiness::write_gate::stale_copy_error;
use crate::base::error::{Code, Error, Result};
use crate::base::locks::lock;
use crate::base::types::NodeId;
use crate::peers::handshake::handler::PeerHandler;
use crate::peers::handshake::verdict::{REMOVED, Verdict};
use crate::peers::identity::LinkId;
use crate::peers::members::entry::ListEntry;
use crate::peers::members::list::AddressSource;
use crate::peers::messages::hello::{Hello, Standing};
use crate::peers::table::PeerTable;

impl PeerHandler for ReplicationManager {
    fn table(&self) -> &PeerTable {
        self.cluster.table()
    }

    fn hello_template(&self) -> Result<Hello> {
        // A stale copy would bring deleted keys back, so it takes part in no handshake.
        if self.readiness.is_stale_copy() {
            return Err(stale_copy_error());
        }

        // Send the newest timestamp in use, not a new one. Otherwise a wall clock that is ahead
        // would push the peers' hybrid clocks forward even though no client writes here.
        let high_watermark = self.skew_guard.clock().latest();
        let standing = self.readiness.standing();

        let cluster_id = self.readiness.cluster_id(&mut lock(self.cluster.members()));
        Ok(Hello { high_watermark, standing, cluster_id, ..Hello::default() })
    }

    fn on_hello_reply(self: Arc<Self>, peer: &Hello, is_member: bool) -> Result<()> {
        // The reply may have added members and bans to this node's list. Do not use `peer.bans`:
        // the peer may itself be banned, and then its bans do not count.
        let bans = lock(self.cluster.members()).bans.clone();

        if is_member {
            self.record_member_hello(peer, Some(peer.standing));
        }
        self.update_links();

        // A banned node may stay connected only to hand off its data.
        self.cluster.inbound().close(|connection| {
            !connection.is_handing_off && bans.contains(&connection.hello.node_id)
        });
        Ok(())
    }

    fn on_dial_in_other_version(&self, reason: String) {
        self.cluster.inbound().refused.record_other_version(reason);
    }

    fn on_address_vacated(self: Arc<Self>, link_id: LinkId) {
        let senders = self.cluster.inbound().incarnations();
        let mut members = lock(self.cluster.members());

        // A stopping node closes its port first, and then hands its writes over.
        let is_sending =
            senders.iter().any(|sender| members.link_for_node(sender.node_id) == Some(link_id));
        if is_sending || !members.may_drop(link_id) {
            return;
        }
        let dropped = members.by_link.remove(&link_id);
        drop(members);

        self.update_links();
        if let Some(ListEntry::Node(member)) = dropped {
            info!("{} has stopped, and is no longer a member", member.preferred_address());
        }
    }

    fn on_inbound_closed(&self, id: NodeId) {
        // The peer may have stopped. Let the link find out now, and not at its next poll.
        let is_in_script_group = lock(self.cluster.members()).is_in_script_group();
        if is_in_script_group && let Some(link) = self.cluster.link_to(id) {
            link.peer.wake();
        }
    }

    fn on_sync_complete(&self, peer: &Hello) {
        if let Some(link) = self.cluster.link_to(peer.node_id) {
            self.readiness.record_completed_sync(link.peer.link_id, peer.run_id);
        }
    }

    /// Adds a member or updates its address, and dials it back.
    fn apply_verdict(self: Arc<Self>, peer: &Hello, verdict: Verdict) -> Result<()> {
        if verdict == Verdict::SelfRemoved {
            return self.handle_own_removal(peer);
        }

        let mut members = lock(self.cluster.members());
        if members.is_removed() {
            // The dialer logs this, so it must not sound like advice for the dialer itself.
            let own_id = members.identity.node_id;
            let reason = format!(
                "node {own_id:016x} was removed with PEER FORGET, and takes no peers. Use a member \
                 of its former cluster as the --peer address"
            );
            return Err(Error::refused_as(Code::ClusterDown, reason));
        }

        let is_member = match verdict {
            Verdict::Member => true,
            // A member that was looking for another node still tells this one where it is now.
            Verdict::Misdirected => members.link_for_node(peer.node_id).is_some(),
            _ => false,
        };
        if !is_member {
            drop(members);
            if verdict == Verdict::Misdirected {
                self.readiness.on_stranger();

                // A crash must not end the wait for data. The next tick retries a failed save.
                let _ = self.saver.save();
            }
            return Ok(());
        }

        members.leave_script_group_for(peer);
        members.upsert(peer.node_id, &peer.address, peer.is_durable, AddressSource::Firsthand)?;
        drop(members);

        // A claim to have found no data counts only in a reply, which also lists the members.
        let standing = Some(peer.standing).filter(|standing| *standing != Standing::FoundNoData);
        self.record_member_hello(peer, standing);
        self.update_links();

        // The peer is up, so its link need not finish its backoff. Choose the link by node id, not
        // by address. Two nodes that each look for a third at the other's address would otherwise
        // keep waking each other.
        if let Some(link) = self.cluster.link_to(peer.node_id) {
            link.peer.wake();
        }
        Ok(())
    }
}

impl ReplicationManager {
    /// Fences this node, because `peer` has said that it was removed with `PEER FORGET`.
    fn handle_own_removal(&self, peer: &Hello) -> Result<()> {
        // A `PEER FORGET` may have banned the peer since the verdict. Its word then no longer
        // counts, or a node that has just started over as its own cluster would be fenced again.
        let mut members = lock(self.cluster.members());
        members.check_ban(peer.node_id)?;

        let own_id = members.identity.node_id;
        let is_newly_removed = members.bans.insert(own_id);
        drop(members);

        self.readiness.update();
        if is_newly_removed {
            self.cluster.inbound().close(|_| true);
        }

        // The node must stay fenced even if it restarts while all its peers are offline. The log
        // line comes after the save, because the operator may stop the node on reading it.
        let saved = self.saver.save();
        if is_newly_removed {
            warn!("{REMOVED}");
        }
        saved
    }

    /// Remembers what a member's HELLO says about its data, and advances the hybrid clock.
    /// `standing` is `None` if the HELLO shows only that the member is not complete.
    fn record_member_hello(&self, peer: &Hello, standing: Option<Standing>) {
        let mut members = lock(self.cluster.members());
        if let Some(member) = members.node_mut(peer.node_id) {
            member.last_timestamp = peer.high_watermark;
            member.stopped_run_id.take_if(|run_id| *run_id != peer.run_id);

            let standing = standing.or(member.standing).unwrap_or(Standing::Searching);
            if member.standing != Some(standing) {
                member.standing = Some(standing);
                self.readiness.record_news();
            }
        }
        self.skew_guard.observe_hello(peer.high_watermark, &members);
    }
}
