//! Raft's part in the handshake between two nodes.
//!
//! A link between two nodes starts with an exchange of `Hello` messages, from which
//! [`crate::peers`] reaches a [`Verdict`] on the other node. This file acts on that verdict. A
//! `Hello` from an unknown node is a request to join, and one from a member reports its address.
//! One from a node of another cluster goes to the [`SecondClusterGuard`], and one with this node's
//! own id to the [`TwinGuard`].

use std::sync::Arc;

use super::creation::Creation;
use super::creation::second_cluster::SecondClusterGuard;
use super::creation::twins::TwinGuard;
use super::driver::Driver;
use super::links::Links;
use super::member_changes;
use super::report::lost_majority::without_futile_advice;
use super::report::unavailable::Refusals;
use crate::base::error::{Error, Result};
use crate::base::locks::lock;
use crate::base::reason::Reason;
use crate::base::types::NodeId;
use crate::peers::handshake::handler::PeerHandler;
use crate::peers::handshake::verdict::{REMOVED_FROM_RAFT, Verdict};
use crate::peers::identity::LinkId;
use crate::peers::link::protocol::Target;
use crate::peers::members::list::AddressSource;
use crate::peers::messages::hello::Hello;
use crate::peers::table::PeerTable;

/// Answers the calls of [`crate::peers`], from the threads of links and of peers' connections. It
/// has no state of its own.
pub(super) struct RaftPeerHandler {
    pub(super) driver: Arc<Driver>,
    pub(super) links: Arc<Links>,
    pub(super) creation: Arc<Creation>,
    pub(super) guard: Arc<SecondClusterGuard>,
    pub(super) twins: TwinGuard,
    pub(super) refusals: Arc<Refusals>,
    /// The `--peer` addresses.
    pub(super) seeds: Vec<String>,
}

impl PeerHandler for RaftPeerHandler {
    fn table(&self) -> &PeerTable {
        self.links.table()
    }

    fn on_dial_in_other_version(&self, reason: String) {
        self.guard.handle_other_version(&reason);
    }

    fn hello_template(&self) -> Result<Hello> {
        let cluster_id = self.driver.cluster_id();
        let high_watermark = self.twins.rank();
        Ok(Hello { is_raft: true, cluster_id, high_watermark, ..Hello::default() })
    }

    /// Fails if neither node has a cluster, as when every node was started with `--peer`.
    fn on_hello_reply(self: Arc<Self>, reply: &Hello, is_member: bool) -> Result<()> {
        if !is_member {
            self.twins.handle_reply(reply);
            return Ok(());
        }
        self.driver.wakeups().ticker.wake();

        if reply.cluster_id.is_some() || self.driver.cluster_id().is_some() {
            return Ok(());
        }

        // The founders of a cluster stay connected until one of them has created it.
        if self.creation.expects_founders() {
            return Ok(());
        }

        // Both nodes may be waiting for a third, which has just created the cluster. Allow it time
        // to become the leader and add them.
        let grace_period_ms =
            self.driver.inspect_replica(|replica| 2 * replica.first_election_delay_ms());
        if self.driver.now_ms() <= grace_period_ms {
            return Ok(());
        }

        // Forget the peer's id, so that the link accepts whichever node is at that address next.
        let mut member_list = lock(self.links.member_list());
        if let Some(link_id) = member_list.link_for_node(reply.node_id) {
            member_list.remove_member(link_id);
        }
        Err(Error::refused(format!(
            "{} has not joined a cluster either. If the cluster exists, add one of its members to \
             --peer. To create it, give all nodes the same --peer list and --bootstrap-expect with \
             their number, or start one node without --peer",
            reply.address
        )))
    }

    /// A member that is not connected may have moved, so its link also tries other addresses.
    fn dial_target(&self, link_id: LinkId) -> Target {
        let id = lock(self.links.member_list()).by_link.get(&link_id).and_then(|entry| entry.id());

        // A link calls this whenever it wakes, so do no extra work for one that is connected.
        let known_addresses = match self.table().member_target(link_id) {
            Target::Addresses(addresses) if id.is_some_and(|id| !self.links.is_connected(id)) => {
                addresses
            }
            target => return target,
        };

        // Most nodes keep their address, so retry the known ones before each other one.
        let mut addresses = Vec::new();
        for unclaimed in self.unclaimed_addresses() {
            if !known_addresses.contains(&unclaimed) {
                addresses.extend_from_slice(&known_addresses);
                addresses.push(unclaimed);
            }
        }
        addresses.extend(known_addresses);
        Target::Addresses(addresses)
    }

    fn apply_verdict(self: Arc<Self>, peer: &Hello, verdict: Verdict) -> Result<()> {
        if verdict == Verdict::Member && peer.cluster_id.is_none() {
            self.guard.handle_empty_node(peer);
        }

        let is_in_membership = self.driver.members().nodes.contains_key(&peer.node_id);
        match verdict {
            Verdict::SelfRemoved => self.driver.stop_serving(REMOVED_FROM_RAFT.into()),
            Verdict::SelfIsDuplicate if peer.node_id == self.driver.id() => {
                self.twins.give_way_to(peer);
            }
            Verdict::ClusterIdMismatch => self.guard.handle_other_cluster(peer),
            Verdict::Member | Verdict::Misdirected if self.driver.has_stopped_serving() => {
                let address = self.table().advertised_address();
                return Err(Error::refused(format!("{address} has stopped serving; see its log")));
            }
            Verdict::Member | Verdict::Misdirected if is_in_membership => {
                self.guard.handle_member(peer);
                self.record_member_address(peer)?;
            }
            Verdict::Member => self.handle_join_request(peer)?,
            _ => {}
        }
        Ok(())
    }

    fn revise_advice(&self, reason: Reason) -> Reason {
        without_futile_advice(reason, &self.refusals)
    }

    fn on_inbound_activity(&self, id: NodeId) {
        self.driver.change_replica(|replica| {
            // A leader that has removed itself keeps sending `Hello` after it steps down. If that
            // counted as contact, its followers would never elect a successor. Its AppendEntries
            // still count, because the replica records those itself.
            if !replica.members().removed.contains(&id) {
                replica.record_contact(id);
            }
        });
    }

    fn on_inbound_closed(&self, id: NodeId) {
        self.driver.change_replica(|replica| replica.handle_inbound_closed(id));

        // If that was the leader's connection, the election deadline is now earlier.
        self.driver.wakeups().ticker.wake();
    }
}

impl RaftPeerHandler {
    /// Returns the addresses of members and seeds at which no node is known to be at the moment. A
    /// member that has moved may be at one of them, as when two containers swap addresses.
    ///
    /// An address that does not respond is left out. A link would wait there for seconds, while its
    /// own member may be back and needed for a majority. The link that the address belongs to keeps
    /// trying it.
    fn unclaimed_addresses(&self) -> Vec<String> {
        let members = self.driver.members();
        let links = self.links.handles();
        let own_address = self.table().advertised_address();

        let member_addresses = members.nodes.values().map(|member| &member.address);

        let mut unclaimed = Vec::new();
        for address in member_addresses.chain(&self.seeds) {
            let is_claimed = *address == own_address
                || links.iter().any(|link| link.connected_id().is_some() && link.is_at(address));
            let is_silent = links.iter().any(|link| link.has_timed_out_at(address));
            if !is_claimed && !is_silent {
                unclaimed.push(address.clone());
            }
        }
        unclaimed
    }

    fn record_member_address(&self, peer: &Hello) -> Result<()> {
        let is_durable = true;
        let source = AddressSource::Firsthand;
        lock(self.links.member_list()).upsert(peer.node_id, &peer.address, is_durable, source)?;

        // The peer is evidently up, so the link to it can stop backing off, and stop searching.
        if let Some(link) = self.links.link_to(peer.node_id)
            && let Target::Addresses(addresses) = self.table().member_target(link.link_id)
        {
            link.redirect(addresses);
        }
        Ok(())
    }

    fn handle_join_request(&self, peer: &Hello) -> Result<()> {
        // On disk, a vote for node 0 means no vote.
        if peer.node_id == 0 {
            return Err(Error::refused("node id 0 is reserved and cannot join a cluster"));
        }

        // Do not grow a cluster that may have been created by mistake.
        if let Some(reason) = self.guard.identity_mismatch_reason() {
            return Err(Error::refused(reason.to_string()));
        }

        member_changes::add_learner(&self.driver, peer);
        Ok(())
    }
}
