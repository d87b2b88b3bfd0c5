//! Nodes with delayed links between them, and the counters of their waits.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::common::delayed_nodes::{Proxy, start_behind_proxies};
use crate::common::{Node, RaftCluster, replication_number};

const ROUND_TRIP_TIME: Duration = Duration::from_millis(20);

/// The node at which a job runs.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Target {
    /// One of two nodes in eventual mode, with `--fsync always`.
    Eventual,
    Leader,
    Follower,
}

/// A kind of wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cost {
    /// Fsyncs of the target's log, in eventual mode.
    Fsyncs,
    /// Raft entries, each of which takes a round trip from the leader and an fsync.
    Commits,
    /// Round trips with which the leader confirms that it still leads.
    ReadRounds,
    /// Round trips from the target to its leader, with writes or for a read index.
    Forwards,
    /// Round trips from the other nodes to the last one, including heartbeats.
    PeerRoundTrips,
    /// Round trips from a tool to the first node.
    ToolRoundTrips,
}

/// The number of waits of each kind.
pub type Costs = BTreeMap<Cost, u64>;

/// A cluster whose nodes reach each other through proxies. A test's own connections have no delay.
pub struct DelayedCluster {
    /// In Raft mode, the leader comes first.
    pub nodes: Vec<Node>,
    /// The proxy that the last node advertises.
    peer_proxy: Proxy,
    /// A proxy for the first node, which only tools use.
    pub tool_proxy: Proxy,
}

impl DelayedCluster {
    pub fn start_eventual() -> DelayedCluster {
        let (nodes, proxies) = start_nodes(2, &["--fsync=always"]);
        DelayedCluster::new(nodes, proxies)
    }

    pub fn start_raft() -> DelayedCluster {
        // With these timeouts, a busy machine causes no election.
        let options =
            ["--raft", "--bootstrap-expect=3", "--election-timeout=60000", "--request-timeout=60"];
        let (nodes, proxies) = start_nodes(3, &options);

        let mut cluster = RaftCluster { nodes };
        cluster.wait_until_converged();
        let leader = cluster.leader();
        cluster.nodes.swap(0, leader);

        DelayedCluster::new(cluster.nodes, proxies)
    }

    fn new(nodes: Vec<Node>, proxies: Vec<Proxy>) -> DelayedCluster {
        let last_port = nodes.last().unwrap().port;
        let peer_proxy = proxies.into_iter().find(|proxy| proxy.node_port == last_port).unwrap();
        let tool_proxy = Proxy::start(&nodes[0], ROUND_TRIP_TIME);

        DelayedCluster { nodes, peer_proxy, tool_proxy }
    }

    pub fn node(&self, target: Target) -> &Node {
        match target {
            Target::Eventual | Target::Leader => &self.nodes[0],
            Target::Follower => &self.nodes[1],
        }
    }

    /// Returns the waits since the cluster started.
    pub fn read_costs(&self, target: Target) -> Costs {
        let node = self.node(target);
        let mut costs = Costs::new();
        costs.insert(Cost::PeerRoundTrips, self.peer_proxy.link.traffic.count_round_trips() as u64);
        costs.insert(Cost::ToolRoundTrips, self.tool_proxy.link.traffic.count_round_trips() as u64);

        if target == Target::Eventual {
            costs.insert(Cost::Fsyncs, node.connect().info_number("log_fsyncs"));
            return costs;
        }

        let leader = self.node(Target::Leader);
        costs.insert(Cost::Commits, replication_number(leader, "raft_last_index"));
        costs.insert(Cost::ReadRounds, replication_number(leader, "raft_read_rounds"));

        let writes = replication_number(node, "raft_forwarded_writes");
        let reads = replication_number(node, "raft_forwarded_reads");
        costs.insert(Cost::Forwards, writes + reads);
        costs
    }

    /// Returns the waits since [`Self::read_costs`] returned `before`.
    pub fn read_costs_since(&self, target: Target, before: &Costs) -> Costs {
        let mut costs = self.read_costs(target);
        for (cost, count) in &mut costs {
            *count -= before[cost];
        }
        costs
    }
}

fn start_nodes(count: usize, options: &[&str]) -> (Vec<Node>, Vec<Proxy>) {
    let mut nodes: Vec<Node> = (0..count).map(|_| Node::disk().with(options)).collect();
    let proxies = start_behind_proxies(&mut nodes, ROUND_TRIP_TIME);
    (nodes, proxies)
}
