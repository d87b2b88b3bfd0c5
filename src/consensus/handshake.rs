//! Handles HELLO: accepts or refuses peers, adds new members, and joins a cluster.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use log::{info, warn};

use super::Consensus;
use super::core::membership_change::MemberChange;
use crate::clock::{self, Clock};
use crate::error::{Error, Result};
use crate::locks::lock;
use crate::peers::acceptor::Acceptor;
use crate::peers::conversation::Target;
use crate::peers::hello::Introduction;
use crate::peers::inbound::Inbound;
use crate::peers::member_list::MemberList;
use crate::peers::membership::{REMOVED, Verdict};
use crate::peers::status::PeerHandle;

impl Acceptor for Consensus {
    fn inbound(&self) -> &Inbound {
        &self.inbound
    }

    fn member_list(&self) -> &Mutex<MemberList> {
        &self.member_list
    }

    fn clock(&self) -> &Clock {
        clock::of_this_process()
    }

    fn linked(&self) -> Vec<Arc<PeerHandle>> {
        lock(&self.links).values().cloned().collect()
    }

    fn data_state(&self) -> Result<Introduction> {
        let (cluster_id, clock) =
            (self.cluster_id(), self.with(|replica| replica.log.last().index));
        Ok(Introduction { is_raft: true, cluster_id, clock, ..Introduction::default() })
    }

    /// A new node joins the cluster of the one that has answered.
    fn met(self: Arc<Self>, by: &Introduction, is_member: bool) -> Result<()> {
        if !is_member {
            return Ok(());
        }
        self.clock_waker.wake();
        // A founder that both nodes name leads by then.
        let has_waited = || self.now_ms() > self.with(|replica| 2 * replica.founding_ms());
        if by.cluster_id.or(self.cluster_id()).is_none() && has_waited() {
            // Another node may answer at this address later, and let this node join.
            let mut list = lock(&self.member_list);
            list.find(by.node_id).into_iter().for_each(|number| list.lose(number, false));
            return Err(Error::refused(format!(
                "{} has not joined a cluster yet either; start one node without --peer to found it",
                by.address
            )));
        }
        Ok(())
    }

    fn target(&self, number: u64) -> Target {
        let id = lock(&self.member_list).by_link.get(&number).and_then(|member| member.id);
        let home = match self.home(number) {
            // Every wake-up of a link asks, so nothing is collected for one that is connected.
            Target::At(home) if id.is_some_and(|id| !self.is_reached(id)) => home,
            target => return target,
        };
        // It may also be where another node was, or at the address of a seed. Most nodes keep their
        // address. So the link tries it again before each other one.
        let (members, linked, own) = (self.members(), self.linked(), self.advertised_address());
        let known = members.nodes.values().map(|member| &member.address);
        let others = known.chain(&self.configuration.replication.seeds);
        let is_taken = |at: &String| linked.iter().any(|it| it.id().is_some() && it.is_at(at));
        let others = others.filter(|at| **at != own && !home.contains(at) && !is_taken(at));
        let steps = others.flat_map(|it| home.iter().chain([it]));
        Target::At(steps.chain(&home).cloned().collect())
    }

    /// Records where a member is now.
    fn act(self: Arc<Self>, from: &Introduction, verdict: Verdict) -> Result<()> {
        let is_member = self.members().nodes.contains_key(&from.node_id);
        match verdict {
            Verdict::RemovedHere => self.retire(REMOVED.into()),
            // If clients have written to this node, it goes on serving, and is not ready.
            Verdict::OtherCluster if !from.is_for(self.id) && self.is_alone_and_empty() => {
                self.why_missed().into_iter().for_each(|why| self.retire(why));
            }
            Verdict::Member | Verdict::Misdirected if self.retired.get().is_some() => {
                return Err(Error::refused("this node serves nobody any more; its log says why"));
            }
            Verdict::Member | Verdict::Misdirected if is_member => {
                lock(&self.member_list).learn(from.node_id, &from.address, true, true)?;
                // The dialer can be reached again, so the link to it need not back off any longer.
                self.link_to(from.node_id).iter().for_each(|link| link.wake());
            }
            Verdict::Member if from.node_id == 0 => {
                return Err(Error::refused("a node's id is not 0, which is nobody in votes"));
            }
            Verdict::Member => {
                self.why_missed().map_or(Ok(()), |why| Err(Error::refused(why)))?;
                self.let_join(from);
            }
            _ => {}
        }
        Ok(())
    }

    /// For a removed node, only its APPENDs count as signs of life. A leader that has removed
    /// itself repeats its HELLO after it has stepped down. If that counted, the others would not
    /// elect a new leader.
    fn hear(&self, id: u64) {
        self.with(|replica| {
            if !replica.members().removed.contains(&id) {
                replica.hear(id);
            }
        });
    }

    fn lose(&self, id: u64) {
        self.with(|replica| replica.lost(id));
        self.clock_waker.wake();
    }
}

impl Consensus {
    /// Stops serving requests, for a reason on which the user must act.
    pub(super) fn retire(&self, reason: String) {
        if self.retired.set(reason.clone()).is_ok() {
            warn!("{reason}");
        }
        self.ready_term.store(0, Ordering::SeqCst);
    }

    /// Why this node may have lost its data. One that has joined a cluster was sent there.
    pub(super) fn why_missed(&self) -> Option<String> {
        let has_founded = self.cluster_id() == Some(self.id);
        lock(&self.member_list).why_missed().filter(|_| has_founded)
    }

    /// A new node joins as a learner, if this node leads.
    fn let_join(&self, from: &Introduction) {
        let (id, address) = (from.node_id, from.address.clone());
        let added = self.with(|replica| {
            let join = MemberChange::Join { id, address };
            replica.is_ready().then(|| replica.change_members(&join))
        });
        match added {
            None => {}
            Some(Ok(_)) => {
                info!("{} ({id:016x}) joins as a learner", from.address);
                self.clock_waker.wake();
            }
            Some(Err(reason)) => warn!("{} cannot join yet: {reason}", from.address),
        }
    }

    /// The id of the cluster that this node is in, as its log says.
    pub fn cluster_id(&self) -> Option<u64> {
        self.members().joined()
    }

    /// Whether this node is the only member of its cluster, and has no data.
    pub(super) fn is_alone_and_empty(&self) -> bool {
        let has_writes = self.with(|replica| {
            replica.unapplied().iter().any(|entry| entry.changes().next().is_some())
        });
        let is_alone = self.members().nodes.keys().eq([&self.id]);
        is_alone && !has_writes && self.store.size().keys == 0
    }

    /// As the leader, appends the new address of a connected member that has moved, or its own.
    pub(super) fn note_moved(&self) {
        if !self.leads() {
            return;
        }
        let (members, own) = (self.members(), (self.id, self.advertised_address()));
        let list = lock(&self.member_list).by_link.clone();
        let seen = list.into_values().filter_map(|it| Some((it.id?, it.addresses[0].clone())));
        let mut known = seen.filter(|(id, _)| self.is_reached(*id)).chain([own]);
        let has_moved = |(id, address): &(u64, String)| {
            members.nodes.get(id).is_some_and(|member| member.address != *address)
        };
        if let Some((id, address)) = known.find(has_moved) {
            let join = MemberChange::Join { id, address: address.clone() };
            // While another change is under way, the next call tries again.
            if self.with(|replica| replica.change_members(&join)).is_ok() {
                info!("{id:016x} has moved to {address}");
            }
        }
    }
}
