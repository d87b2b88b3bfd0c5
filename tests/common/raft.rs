//! A cluster of server processes that run with `--raft`.
//!
//! The cluster is indexed like a slice, so a test can crash the leader and check the survivors:
//!
//! ```text
//! let mut cluster = RaftCluster::start(3, &[FAST_ELECTIONS]);
//! let leader = cluster.leader();
//! cluster[leader].kill();
//! cluster.put("name", "Dylan");
//! ```

use std::ops::{Index, IndexMut};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use kvstore::client::{Client, SILENCE_TIMEOUT};

use super::network::Network;
use super::{
    Node, RawConnection, Tmpfs, format_reply, poll, replication_field, replication_number,
    split_byte_args, wait_until, wait_until_ready,
};

/// An election timeout that keeps failovers short. On a busy machine, the leader may step down at
/// any time, so a test that cannot cope with that needs [`RaftCluster::start_patient`].
pub const FAST_ELECTIONS: &str = "--election-timeout=300";

/// The longest request timeout.
pub const PATIENT_REQUESTS: &str = "--request-timeout=60";

/// The size of each node's [`Tmpfs`]. It fits the longest log and the snapshot that replaces it.
const DISK_MIB: u32 = 256;

/// The nodes of one Raft cluster. The first node creates it, and is a seed of the others.
pub struct RaftCluster {
    pub nodes: Vec<Node>,
}

impl RaftCluster {
    /// Starts a cluster of `count` voters with these options.
    pub fn start(count: usize, options: &[&str]) -> RaftCluster {
        RaftCluster::from_nodes((0..count).map(|_| Node::raft().with(options)))
    }

    /// Starts a cluster in which a busy machine causes no election, because every node waits for
    /// `election_timeout`. That includes the leader, which steps down if its followers are silent
    /// for too long. Requests wait for up to a minute. The first node is the leader.
    pub fn start_patient(count: usize, election_timeout: Duration) -> RaftCluster {
        let timeout = format!("--election-timeout={}", election_timeout.as_millis());
        RaftCluster::start_together(count, &[&timeout, PATIENT_REQUESTS])
    }

    /// Starts [`RaftCluster::founders`], and waits until all are ready. They elect the first node
    /// at once, however long their election timeout is.
    pub fn start_together(count: usize, options: &[&str]) -> RaftCluster {
        assert!(count > 1, "a lone node waits for three timeouts: use `RaftCluster::start`");
        let mut cluster = RaftCluster::founders(count, options);

        // The founder with the lowest address creates the cluster.
        cluster.nodes.sort_by_key(|node| node.port);
        cluster.start_stopped();

        cluster.wait_until_ready();
        cluster.wait_until_converged();
        cluster
    }

    /// Starts `count` voters, each on its own machine in a virtual [`Network`] and
    /// with its own [`Tmpfs`]. Without the privileges for that, the nodes run on the host.
    pub fn on_machines(count: usize, options: &[&str]) -> RaftCluster {
        let network = Network::create(count).map(Arc::new);

        RaftCluster::from_nodes((0..count).map(|index| {
            let tmpfs = if network.is_some() { Tmpfs::mount(DISK_MIB) } else { None };
            Node::raft().with(options).on_machine(&network, index).on_tmpfs(tmpfs)
        }))
    }

    /// Configures `count` nodes that all have `--bootstrap-expect` and the same `--peer` list, as
    /// in the manual's recipe. None is started.
    pub fn founders(count: usize, options: &[&str]) -> RaftCluster {
        let expect = format!("--bootstrap-expect={count}");
        let mut nodes: Vec<Node> =
            (0..count).map(|_| Node::raft().with(options).with(&[&expect])).collect();

        let seeds: Vec<String> = nodes.iter().map(Node::address).collect();
        for node in &mut nodes {
            node.seeds.clone_from(&seeds);
        }
        RaftCluster { nodes }
    }

    /// Starts the nodes that are not running.
    pub fn start_stopped(&mut self) {
        for node in &mut self.nodes {
            if !node.is_started() {
                node.restart();
            }
        }
    }

    /// Waits until every running node is ready, and so is a voter.
    #[track_caller]
    pub fn wait_until_ready(&self) {
        for node in self.running() {
            wait_until_ready(node);
        }
    }

    /// Starts these nodes, and waits until all are voters and have applied the whole log.
    pub fn from_nodes(nodes: impl IntoIterator<Item = Node>) -> RaftCluster {
        let mut cluster = RaftCluster { nodes: Vec::new() };
        for node in nodes {
            cluster.add(node);
        }

        cluster.wait_for_voters(cluster.nodes.len());
        cluster.wait_until_converged();
        cluster
    }

    /// Starts `node` with the founder as its seed. Does not wait for it to become a voter.
    pub fn add(&mut self, mut node: Node) {
        if let Some(founder) = self.nodes.first() {
            node.seeds.push(founder.address());
        }
        self.nodes.push(node.start());
    }

    /// Returns the nodes that the test has not killed or stopped.
    pub fn running(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.is_started())
    }

    /// Waits until a node reports that it is the leader, and returns its index.
    #[track_caller]
    pub fn leader(&self) -> usize {
        poll("there is a leader", || self.find_leader())
    }

    /// Returns the index of the first node that reports being the leader. After a partition, this
    /// may be an old leader that has not stepped down yet.
    fn find_leader(&self) -> Option<usize> {
        self.nodes
            .iter()
            .position(|node| node.is_started() && replication_field(node, "role") == "master")
    }

    /// Returns the index of the last node that is not the leader, which is rarely the founder.
    pub fn follower(&self) -> usize {
        let last = self.nodes.len() - 1;
        if self.leader() == last { last - 1 } else { last }
    }

    /// Waits until the leader's membership has exactly `count` voters. Returns the leader's index.
    #[track_caller]
    pub fn wait_for_voters(&self, count: usize) -> usize {
        poll(&format!("there are {count} voters"), || {
            let leader = self.find_leader()?;
            let voters = replication_number(&self[leader], "raft_voters");
            (voters == count as u64).then_some(leader)
        })
    }

    /// Waits until the leader's whole log is applied and durable on every running node.
    #[track_caller]
    pub fn wait_until_converged(&self) {
        wait_until("all nodes have the same log", || {
            let last_index = replication_number(&self[self.leader()], "raft_last_index");
            self.running().all(|node| {
                replication_number(node, "raft_applied_index") == last_index
                    && replication_number(node, "raft_durable_index") == last_index
            })
        });
    }

    /// Returns the client addresses of all nodes, including those that are not running.
    pub fn addresses(&self) -> Vec<String> {
        self.nodes.iter().map(Node::client_address).collect()
    }

    /// Returns a client that can fail over to any node.
    pub fn client(&self) -> Client {
        Client::connect_any(self.addresses(), None, SILENCE_TIMEOUT).expect("connect to a node")
    }

    /// Sends a command to any available node, and returns the reply as plain text.
    pub fn query(&self, command: &str) -> String {
        let response = self.client().request(&split_byte_args(command)).expect("get a reply");
        format_reply(response)
    }

    /// Stores a value through any available node. The client retries while there is no leader.
    pub fn put(&self, key: &str, value: &str) {
        self.client().put(key, value).expect("store the value");
    }
}

/// Sends `PEER FORGET` to a Raft node until the member with this address or id is removed.
#[track_caller]
pub fn remove_member(node: &Node, address_or_id: &str) {
    repeat_forget(&mut node.connect(), &format!("PEER FORGET {address_or_id}"));
}

/// Repeats a `PEER FORGET` until it has taken effect. The command is not idempotent, so waiting for
/// an `OK` would not do.
#[track_caller]
pub fn repeat_forget(connection: &mut RawConnection, command: &str) {
    let mut may_have_succeeded = false;

    wait_until(&format!("{command} takes effect"), || {
        let reply = connection.query(command);

        // An attempt with an unknown outcome may have removed the member, which the next attempt
        // then cannot find.
        may_have_succeeded |= reply.contains("outcome unknown");
        reply == "+OK" || (may_have_succeeded && reply.contains("no member is"))
    });
}

impl Index<usize> for RaftCluster {
    type Output = Node;

    fn index(&self, index: usize) -> &Node {
        &self.nodes[index]
    }
}

impl IndexMut<usize> for RaftCluster {
    fn index_mut(&mut self, index: usize) -> &mut Node {
        &mut self.nodes[index]
    }
}
