//! What a node does when it calls others, and when they call.

use std::sync::{Arc, Mutex};

use super::conversation::Target;
use super::hello::{Call, Introduction};
use super::identity::Identity;
use super::inbound::Inbound;
use super::member::Member;
use super::member_list::MemberList;
use super::membership::{REMOVED, Verdict};
use super::status::{PeerHandle, PeerState};
use crate::clock::Clock;
use crate::config::MEMBERS_MAX;
use crate::error::{Error, Result};
use crate::locks::lock;

/// Handles the events of connections from peers.
pub trait Acceptor: Send + Sync {
    /// The connections from peers.
    fn inbound(&self) -> &Inbound;

    /// The nodes that this node knows.
    fn member_list(&self) -> &Mutex<MemberList>;

    /// The time by which this node goes.
    fn clock(&self) -> &Clock;

    /// What the introduction of this node says of its data. An error says why it calls nobody.
    fn data_state(&self) -> Result<Introduction>;

    /// The introduction with which link `number` calls its peer at an address. Where the peer is
    /// not at home, any node may answer.
    fn call(&self, number: u64, address: &str) -> Result<Introduction> {
        let at_home = |member: &Member| member.id.filter(|_| member.is_at(address));
        let id = lock(self.member_list()).by_link.get(&number).map(at_home);
        // The peer may have been cut off or removed while the link was connecting.
        let (Some(id), Target::At(_)) = (id, self.home(number)) else {
            return Err(Error::refused("cut off"));
        };
        // Somebody without a memory could take it for a new member.
        if id.is_none() && lock(self.member_list()).is_removed() {
            return Err(Error::refused(REMOVED));
        }
        Ok(Introduction { call: id.map_or(Call::Anyone, Call::For), ..self.introduction(false)? })
    }

    /// Called when a node has answered such a call. An error says why nothing more is sent to it.
    fn met(self: Arc<Self>, by: &Introduction, is_member: bool) -> Result<()>;

    /// Acts on the verdict about a node: takes a member, or notes where it is now.
    fn act(self: Arc<Self>, from: &Introduction, verdict: Verdict) -> Result<()>;

    /// Called when a node has sent everything that it had when it introduced itself.
    fn given(&self, _by: &Introduction) {}

    /// The peers that this node has links to.
    fn linked(&self) -> Vec<Arc<PeerHandle>>;

    /// Whom this node introduces to members: those on disk, and those in memory that it reaches.
    fn company(&self) -> Vec<(u64, String, bool)> {
        let linked = self.linked();
        let is_reached = |id| linked.iter().any(|peer| peer.id() == Some(id));
        let list = lock(self.member_list());
        let known = list.by_link.values().filter_map(|it| {
            let id = it.id.filter(|id| it.is_durable || is_reached(*id))?;
            Some((id, it.addresses[0].clone(), it.is_durable))
        });
        known.take(MEMBERS_MAX).collect()
    }

    /// This node's introduction. The answer to a member also contains the members and the bans.
    fn introduction(&self, is_for_member: bool) -> Result<Introduction> {
        let state = self.data_state()?;
        let members = if is_for_member { self.company() } else { Vec::new() };
        let list = lock(self.member_list());
        let bans = if is_for_member { list.bans() } else { Vec::new() };
        let Identity { cluster, node_id, run_id, is_durable, address } = list.identity.clone();
        let address = address.map_err(Error::refused)?;
        let own = Introduction { cluster, node_id, run_id, is_durable, address, ..state };
        Ok(Introduction { call: Call::Nobody, members, bans, ..own })
    }

    /// The address at which other nodes reach this one; empty if it has none.
    fn advertised_address(&self) -> String {
        lock(self.member_list()).identity.address.clone().unwrap_or_default()
    }

    /// Where the peer of link `number` can be reached.
    fn home(&self, number: u64) -> Target {
        let list = lock(self.member_list());
        match list.by_link.get(&number) {
            None => Target::Gone,
            Some(it) if it.addresses.iter().any(|at| list.is_cut(it.id, at)) => Target::Cut,
            Some(it) => Target::At(it.addresses.clone()),
        }
    }

    /// Where link `number` calls its peer.
    fn target(&self, number: u64) -> Target {
        self.home(number)
    }

    /// `PARTITION`: simulates a broken connection to a peer (address or id), or to all peers (`*`).
    fn cut_off(&self, target: &str) -> Result<()> {
        lock(self.member_list()).cut(target)?;
        self.inbound().close(|peer| {
            let from = &peer.introduction;
            lock(self.member_list()).is_cut(Some(from.node_id), &from.address)
        });
        for peer in self.linked() {
            if self.home(peer.number) == Target::Cut {
                peer.interrupt();
                peer.set_state(PeerState::Partitioned);
            }
        }
        Ok(())
    }

    /// `HEAL`: ends the partition from one peer (address or id), or all partitions (`*`).
    fn heal(&self, target: &str) -> Result<()> {
        lock(self.member_list()).heal(target)?;
        self.linked().iter().for_each(|peer| peer.wake());
        Ok(())
    }

    /// Called when bytes from a peer have arrived.
    fn hear(&self, _id: u64) {}

    /// Called when the newest connection of a peer has ended.
    fn lose(&self, _id: u64) {}
}
