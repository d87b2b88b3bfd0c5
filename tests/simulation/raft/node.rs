//! The state of one simulated node, and how a node starts.
//!
//! A restart builds a new replica from the simulated disk and discards everything else. Whatever
//! the core has failed to persist is then really gone, as it would be after a crash.

use std::collections::BTreeMap;
use std::sync::Arc;

use kvstore::internals::base::{ClusterId, Index, NodeId};
use kvstore::internals::consensus::ForwardQueue;
use kvstore::internals::raft::{Entry, PersistentState};

use super::cluster::Cluster;
use super::handlers::{PendingAppendReply, PendingVoteReply};
use super::links::{Acknowledgement, Link};
use super::machine::{Disk, Machine, Store};
use super::messages::ExchangeId;
use super::storage::PendingSync;
use crate::coverage::Event;
use crate::network::NodeIndex;

/// What the simulation keeps about a node besides its [`Machine`], even while the node is down.
#[derive(Default)]
pub struct Node {
    // The process.
    pub is_up: bool,
    /// The node will never run again, because it was wiped or switched off for good.
    pub is_retired: bool,
    /// Increases at every start and stop, so that clients and peers can tell that their connection
    /// has ended.
    pub incarnation: u64,
    pub paused_until_ms: u64,
    pub kill_at_ms: Option<u64>,
    pub start_at_ms: Option<u64>,
    /// The cluster that the node tries to join as long as it knows no members.
    pub cluster_to_join: ClusterId,

    // Requests to peers, and replies to theirs.
    pub links: BTreeMap<NodeIndex, Link>,
    /// The requests of this node's clients that have yet to be sent to the leader.
    pub forward_queue: ForwardQueue,
    pub pending_append_replies: Vec<PendingAppendReply>,
    pub pending_vote_replies: Vec<PendingVoteReply>,

    // The disk.
    pub pending_sync: Option<PendingSync>,
    pub sync_ms_max: u64,
    pub next_sync_fails: bool,
    /// Set while the disk is failing.
    pub disk_recovers_at_ms: Option<u64>,

    // State transfers to this node.
    /// The start of the latest transfer.
    pub transfer_start: Option<TransferStart>,
    /// How many times a transfer has changed the store since the node started.
    pub transfer_changes: u64,
    /// A transfer may have brought changes of entries up to this index. Until the node has applied
    /// that far, its store may be ahead of its applied index.
    pub transferred_up_to: Index,
    /// The latest transfer exchange from each peer. Older ones belong to closed connections.
    pub latest_transfer_exchanges: BTreeMap<NodeIndex, ExchangeId>,
    /// Exchanges with a lower id were meant for an earlier incarnation.
    pub first_exchange: ExchangeId,

    /// The commit index that the oracle saw last.
    pub checked_commit_index: Index,

    // State that only planted bugs read.
    /// Entries that the core considers applied, but that have not reached the store.
    pub withheld_entries: Vec<Arc<Entry>>,
    /// The highest read round that was confirmed since the node started.
    pub confirmed_round_of_any_term: u64,
    /// The latest acknowledgement from each node.
    pub acknowledgements: BTreeMap<NodeId, Acknowledgement>,
}

/// The moment at which a follower has agreed to a state transfer.
pub struct TransferStart {
    pub leader: NodeIndex,
    pub applied_index: Index,
}

impl Node {
    pub fn disk_works(&self) -> bool {
        self.disk_recovers_at_ms.is_none()
    }
}

/// Returns the id by which the core knows a node. Ids start at 1.
pub fn id_of(node: NodeIndex) -> NodeId {
    node as NodeId + 1
}

/// The inverse of [`id_of`].
pub fn index_of(id: NodeId) -> NodeIndex {
    id as NodeIndex - 1
}

impl Cluster {
    /// Whether a node is up and not paused.
    pub fn is_running(&self, node: NodeIndex) -> bool {
        self.nodes[node].is_up && self.net.now_ms >= self.nodes[node].paused_until_ms
    }

    /// Starts a node with a new id, an empty store, and `persistent_state` on its disk.
    pub fn add_node(&mut self, persistent_state: PersistentState) {
        let id = id_of(self.nodes.len());
        let disk = Disk::new(persistent_state, Store::default());
        let replica_seed = self.net.next_id();
        let machine = Machine::start(id, disk, replica_seed, self.net.now_ms);

        self.nodes.push(Node {
            is_up: true,
            cluster_to_join: self.current_cluster_id,
            sync_ms_max: self.net.pick(&[10, 50, 300]),
            checked_commit_index: machine.replica().commit_index(),
            ..Node::default()
        });
        self.machines.push(machine);
    }

    /// Starts a node again, unless it is already up or has been retired.
    pub fn start_if_down(&mut self, node: NodeIndex) {
        if self.nodes[node].is_up || self.nodes[node].is_retired {
            return;
        }
        self.net.trace(format_args!("node {} starts", id_of(node)));
        self.restart_from_disk(node);

        // The founder may have lost power before its first entry was synced.
        let is_founder = node == 0;
        let had_election = self.machines.iter().any(|machine| machine.replica().term() > 1);
        if is_founder && !had_election && !self.oracles.has_seen_a_commit() {
            self.found_cluster();
        }
    }

    /// Replaces a node's process with a new one that knows only what is on the disk. The peers are
    /// not notified.
    pub fn restart_from_disk(&mut self, node: NodeIndex) {
        // One fresh number both seeds the replica and separates old exchanges from new ones.
        let first_exchange = self.net.next_id();
        let disk = self.machines[node].disk.clone();
        self.machines[node] = Machine::start(id_of(node), disk, first_exchange, self.net.now_ms);

        let previous = &self.nodes[node];
        self.nodes[node] = Node {
            is_up: true,
            incarnation: previous.incarnation + 1,
            cluster_to_join: self.current_cluster_id,
            sync_ms_max: previous.sync_ms_max,
            // A snapshot on the disk may contain what a transfer has brought.
            transferred_up_to: previous.transferred_up_to,
            first_exchange,
            checked_commit_index: self.replica(node).commit_index(),
            ..Node::default()
        };
        self.after_core_call(node);
    }

    /// Carries out a start or a kill that was scheduled for now.
    pub fn start_or_kill_if_due(&mut self, node: NodeIndex) {
        let now_ms = self.net.now_ms;
        if self.nodes[node].start_at_ms.is_some_and(|due_ms| now_ms >= due_ms) {
            self.start_if_down(node);
        }
        if self.nodes[node].kill_at_ms.is_some_and(|due_ms| now_ms >= due_ms) {
            self.net.count(Event::NewLeaderKilled);
            self.kill(node);
            self.nodes[node].start_at_ms = Some(self.net.time_within(3_000));
        }
    }
}
