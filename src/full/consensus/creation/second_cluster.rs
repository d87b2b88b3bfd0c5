//! The [`SecondClusterGuard`] stops a node that seems to have created a second cluster by mistake.
//! It judges by the replica, the store, and the last warning that the node has received. It takes
//! no other lock while it holds that of the warning. Its callers are the node's start, the
//! handshake, the survey and `/readyz`.
//!
//! Node A created the cluster, so it runs without `--peer`. If A loses its disk and restarts, it
//! creates a second cluster, which would accept writes alongside the first. So A delays its first
//! election, and the real cluster has two ways to warn it in that time:
//!
//! - *The handshake.* Members B and C keep dialing A's address, and ask for A's old id.
//! - *The survey.* Once the operator has removed the old id, no link dials A any more. But B still
//!   lists A as a seed, and B's [survey](super::seeds) tells A that a cluster exists.
//!
//! A then stops serving, provided that it is still alone and no client has stored a key in it. Any
//! other node keeps serving, because the mistake may be the other side's, such as a typo in
//! `--peer`. After a warning in a handshake, a creator that keeps serving is not ready, and admits
//! no new member.
//!
//! If B then returns without its data, the warning stays. B may only have lost its disk too, while
//! C, D and E carry on out of A's reach, and admitting B would make A's cluster look healthy. But
//! A may now have the only data, so it no longer sends the operator to B as the healthy member.
//!
//! This is best effort. If no warning arrives in time, A elects itself and accepts writes. Only
//! `--bootstrap-expect` rules that out.

use std::sync::{Arc, Mutex};

use crate::base::locks::lock;
use crate::base::reason::Reason;
use crate::consensus::driver::Driver;
use crate::consensus::state_machine::records::last_change_index;
use crate::peers::handshake::verdict::data_loss_reason;
use crate::peers::messages::hello::Hello;
use crate::peers::messages::survey::SurveyReport;
use crate::raft::Replica;
use crate::store::KeyValueStore;

/// Decides whether this node's cluster is a mistake.
pub(crate) struct SecondClusterGuard {
    driver: Arc<Driver>,
    store: Arc<KeyValueStore>,
    /// The last node of another cluster whose warning this node has heeded.
    ///
    /// Eventual mode keeps this in the member list, which ignores a warning from any node that it
    /// lists. Here, that list also has seeds that were empty when they answered, and such a node
    /// may have joined the real cluster since.
    warned_by: Mutex<Option<Witness>>,
}

/// A node that has told this one of another cluster.
#[derive(Clone)]
struct Witness {
    address: String,
    /// Whether a node without a cluster has dialed from that address since.
    is_wiped: bool,
}

impl SecondClusterGuard {
    pub(crate) fn new(driver: Arc<Driver>, store: Arc<KeyValueStore>) -> Self {
        SecondClusterGuard { driver, store, warned_by: Mutex::default() }
    }

    /// Gives an existing cluster the same chance to connect as at the first start, because this
    /// node may have been restarted just after it created its cluster.
    pub(crate) fn handle_restart(&self) {
        if self.is_alone_and_unused() {
            self.driver.change_replica(Replica::delay_first_election);
            self.driver.change_replica(Replica::commit_as_only_member);
        }
    }

    /// Handles a `Hello` from a node of another cluster. If that node expected a different node at
    /// this address, this one has probably lost its data and created a second cluster by mistake.
    pub(crate) fn handle_other_cluster(&self, peer: &Hello) {
        // A node that joined its cluster was sent there with `--peer`, whatever was at its address
        // before.
        if peer.is_for(self.driver.id()) || !self.has_created_own_cluster() {
            return;
        }

        // A present or removed member is no evidence of data loss, because this node remembers it.
        // It can be in another cluster after a restart with `--force-new-cluster`.
        let members = self.driver.members();
        let is_member = members.nodes.contains_key(&peer.node_id);
        let was_member = members.removed.contains(&peer.node_id);
        if is_member || was_member {
            return;
        }

        self.record_warning(&peer.address);

        // A node that has had data, or has other members, keeps serving.
        if self.is_alone_and_unused() {
            self.driver.stop_serving(data_loss_reason(&peer.address));
        }
    }

    /// Handles a `Hello` from a member. If the warning came from its address, the operator has
    /// moved that machine into this cluster, and the warning no longer applies.
    pub(crate) fn handle_member(&self, member: &Hello) {
        lock(&self.warned_by).take_if(|witness| witness.address == member.address);
    }

    /// Handles a `Hello` from a node that has no cluster.
    pub(crate) fn handle_empty_node(&self, peer: &Hello) {
        if let Some(witness) = &mut *lock(&self.warned_by)
            && witness.address == peer.address
        {
            witness.is_wiped = true;
        }
    }

    /// Handles the survey of a member of another cluster.
    pub(super) fn handle_survey_of_other_cluster(&self, asker: &SurveyReport) {
        if self.may_be_second_cluster() {
            self.record_warning(&asker.address);
            self.driver.stop_serving(data_loss_reason(&asker.address));
        }
    }

    /// Handles a dial from a node whose release cannot talk to this one. There is no telling which
    /// cluster that node belongs to, so it may be the real one.
    pub(crate) fn handle_other_version(&self, reason: &str) {
        if self.may_be_second_cluster() {
            self.driver.stop_serving(format!("{reason}. Then restart this node"));
        }
    }

    /// Returns a warning if this node has created its own cluster, and a node of another cluster
    /// expected a different node at this address.
    pub(crate) fn identity_mismatch_reason(&self) -> Option<Reason> {
        let Witness { address, is_wiped } = lock(&self.warned_by).clone()?;
        if !is_wiped {
            return Some(Reason::other(data_loss_reason(&address)));
        }

        // The wiped node shows this too, so it does not say "this node".
        let creator = self.driver.members().display_name(self.driver.id());
        let symptom = format!(
            "possible data loss: {address} expected a different node id at {creator}, and has \
             since been restarted without its data"
        );
        let advice = format!(
            "If no node of its former cluster is left, restart {creator} and keep its data \
             directory. If one is left, each side may have writes that the other lacks: follow \
             'Two clusters' in the manual"
        );
        Some(Reason::other(symptom).with_advice(advice))
    }

    fn record_warning(&self, address: &str) {
        *lock(&self.warned_by) = Some(Witness { address: address.into(), is_wiped: false });
    }

    /// Whether this node looks like a member that has lost its data and created a new cluster.
    pub(crate) fn may_be_second_cluster(&self) -> bool {
        self.has_created_own_cluster() && self.is_alone_and_unused()
    }

    /// Whether this node created its cluster without asking any other node. A cluster from several
    /// founders or from `--force-new-cluster` has a random id instead.
    fn has_created_own_cluster(&self) -> bool {
        self.driver.cluster_id() == Some(self.driver.id())
    }

    /// Whether this node is the only member of its cluster, and shows no sign of having had data.
    ///
    /// An empty store is not enough, because a client may just have deleted the last key. The log
    /// in memory still has such a write, until a restart or a state transfer replaces the log with
    /// a snapshot.
    fn is_alone_and_unused(&self) -> bool {
        let is_alone = self.driver.members().nodes.keys().eq([&self.driver.id()]);
        if !is_alone || self.store.size().keys > 0 {
            return false;
        }

        self.driver.inspect_replica(|replica| last_change_index(replica.log()).is_none())
    }
}
