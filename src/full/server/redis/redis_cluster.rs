//! # Client-side load balancing, for Redis Cluster clients
//!
//! A cluster has the nodes A, B and C, and every client is configured with the address of A. Any
//! node can serve any key, but A gets all the load, and the clients are stranded when A fails.
//!
//! Libraries for Redis Cluster already solve this. They hash each key to one of 16,384 *hash
//! slots*, ask any node which slots each node serves, and send each request to the node of its
//! slot. With `--redis-cluster`, a node answers these questions in the format of Redis 7:
//!
//! - In eventual mode, the slots are split evenly among the members, in the order of their ids. If
//!   a member is down, the next live one takes over its range. All writes to a key then normally go
//!   to one node, so concurrent writes, of which one would be lost, become rare.
//! - In Raft mode, all slots belong to the leader, or to the last known one. The other nodes are
//!   listed as its replicas.
//!
//! ```text
//! hash slot       0 ────────── 5,460 ───────── 10,921 ───────── 16,383
//! all are live    │       A       │       B       │       C       │
//! B is down       │       A       │               C               │
//! ```
//!
//! The assignment is only advice. Every node still serves every key, and never replies `MOVED`. So
//! it does no harm if two nodes briefly disagree about which nodes are live.
//!
//! Migrating slots and weighting nodes are left out. The formats are those of the
//! [Redis Cluster specification][spec].
//!
//! [spec]: https://redis.io/docs/latest/operate/oss_and_stack/reference/cluster-spec/

use std::fmt::Write;
use std::net::SocketAddr;

use crate::base::error::{Error, Result};
use crate::base::key_slot::{SLOTS, slot};
use crate::base::numbers::not_an_integer;
use crate::base::types::NodeId;
use crate::command::operation::{OpResult, map};
use crate::command::{Args, no_such_subcommand, parse_unsigned};
use crate::node::scan::ScanOptions;
use crate::node::{Node, PeerStatus};
use crate::server::commands::uppercase_subcommand;
use crate::server::execute::Dispatcher;
use crate::server::session::ClientSession;

/// The number of keys that `CLUSTER COUNTKEYSINSLOT` asks for in each step of its scan.
const KEYS_PER_PAGE: usize = 1_000;

/// A *shard* in the sense of Redis Cluster: a master and its replicas, which serve the same slots.
#[derive(Debug)]
struct ClusterShard {
    ranges: Vec<SlotRange>,
    master: ClusterNode,
    replicas: Vec<ClusterNode>,
}

impl ClusterShard {
    /// The master, followed by its replicas.
    fn nodes(&self) -> impl Iterator<Item = &ClusterNode> {
        std::iter::once(&self.master).chain(&self.replicas)
    }
}

/// Consecutive hash slots, including both ends.
#[derive(Clone, Copy, Debug)]
struct SlotRange {
    first: u16,
    last: u16,
}

/// A node, as it is presented to clients.
#[derive(Clone, Debug)]
struct ClusterNode {
    id: NodeId,
    host: String,
    port: u16,
    /// Whether clients should be sent to this node.
    is_live: bool,
}

impl ClusterNode {
    /// Returns `None` if `address` does not have the form `host:port`.
    fn new(id: NodeId, address: &str, is_live: bool) -> Option<ClusterNode> {
        let (host, port) = address.rsplit_once(':')?;
        // Redis writes IPv6 addresses without brackets.
        let host = host.trim_matches(['[', ']']).to_string();
        let port = port.parse().ok()?;
        Some(ClusterNode { id, host, port, is_live })
    }
}

/// Fails with Redis's error unless the server runs with `--redis-cluster`.
pub fn check_enabled(node: &Node) -> Result<()> {
    if !node.configuration.redis_cluster {
        return Err(Error::refused(
            "This instance has cluster support disabled (start it with --redis-cluster)",
        ));
    }
    Ok(())
}

impl Dispatcher<'_> {
    /// Executes a subcommand of `CLUSTER`.
    pub(in crate::server) fn execute_cluster(&mut self, args: Args) -> Result<OpResult> {
        let node = self.node;
        check_enabled(node)?;
        let shards = cluster_topology(node, self.session);

        let result = match (uppercase_subcommand(args).as_slice(), args.len()) {
            (b"SLOTS", 2) => shards.iter().flat_map(format_slots).collect(),
            (b"SHARDS", 2) => shards.iter().map(format_shard).collect(),
            (b"NODES", 2) => OpResult::Text(format_nodes(&shards, node.node_id)),
            (b"INFO", 2) => OpResult::Text(format_cluster_info(&shards, node)),
            (b"MYID", 2) => format_node_id(node.node_id).into(),
            (b"KEYSLOT", 3) => OpResult::Integer(slot(args.get(2)).into()),
            (b"COUNTKEYSINSLOT", 3) => self.count_keys_in_slot(args.get(2))?,
            _ => return Err(no_such_subcommand(args)),
        };
        Ok(result)
    }

    /// Executes `CLUSTER COUNTKEYSINSLOT`. Keys are not indexed by slot, so this scans all of them.
    fn count_keys_in_slot(&mut self, slot_arg: &[u8]) -> Result<OpResult> {
        let wanted_slot: u64 = parse_unsigned(slot_arg).ok_or_else(not_an_integer)?;
        if wanted_slot >= u64::from(SLOTS) {
            return Err(Error::refused("Invalid slot"));
        }

        let mut count = 0;
        let mut cursor = 0;
        loop {
            let options = ScanOptions::scan(cursor, KEYS_PER_PAGE, None);
            let page = self.node.list(options, &mut self.session.state)?;
            for key in &page.keys {
                if u64::from(slot(key)) == wanted_slot {
                    count += 1;
                }
            }

            // As in `SCAN`, the cursor returns to 0 at the end.
            cursor = page.next;
            if cursor == 0 {
                return Ok(OpResult::Integer(count));
            }
        }
    }

    /// Executes `ROLE`. A master lists the other nodes, and a replica names its master. Redis also
    /// reports replication offsets, which are always 0 here.
    pub(in crate::server) fn execute_role(&self) -> OpResult {
        let shards = cluster_topology(self.node, self.session);
        let all_nodes = shards.iter().flat_map(ClusterShard::nodes);
        let mut other_nodes = all_nodes.filter(|other| other.id != self.node.node_id);
        let status = self.node.status();

        if status.is_master() {
            let mut replicas = Vec::new();
            for other in other_nodes {
                let fields = [other.host.clone(), other.port.to_string(), "0".to_string()];
                replicas.push(OpResult::from_iter(fields));
            }
            let offset = OpResult::Integer(0);
            return OpResult::List(vec!["master".into(), offset, OpResult::List(replicas)]);
        }

        // Only Raft mode has replicas. It has a single shard, which lists the leader first.
        let leader_id = status.leadership.and_then(|leadership| leadership.last_leader);
        match other_nodes.next() {
            Some(first) if Some(first.id) == leader_id => {
                // As in Redis, a replica that has lost its master still names it.
                let is_led = status.leadership.is_some_and(|leadership| leadership.is_led);
                let link_state = if is_led && first.is_live { "connected" } else { "connect" };
                format_replica_role(&first.host, first.port, link_state)
            }
            _ => format_replica_role("", 0, "connect"),
        }
    }
}

/// Works out which nodes serve which slots, as `node` currently sees it.
fn cluster_topology(node: &Node, session: &ClientSession) -> Vec<ClusterShard> {
    let status = node.status();
    let mut nodes: Vec<ClusterNode> = status.peers.iter().filter_map(peer_as_node).collect();

    // Send clients elsewhere while this node refuses writes, unless there is nowhere else.
    let is_live =
        node.admission().admit_any_write().is_ok() || nodes.iter().all(|peer| !peer.is_live);
    let own_address =
        if status.advertised.is_empty() { local_address(session) } else { status.advertised };
    if let Some(own_node) = ClusterNode::new(node.node_id, &own_address, is_live) {
        nodes.push(own_node);
    }

    // A link to a seed and a link to a member may lead to the same node. Sort a live entry first,
    // so that it is the one that is kept.
    nodes.sort_by_key(|entry| (entry.id, !entry.is_live));
    nodes.dedup_by_key(|entry| entry.id);

    match status.leadership {
        Some(leadership) => assign_all_to_leader(nodes, leadership.last_leader, node.node_id),
        None => assign_hash_slots(&nodes, node.node_id),
    }
}

/// Returns `None` for a peer that clients should not know about: one whose id is still unknown, or
/// one that is not a voter in Raft mode.
fn peer_as_node(peer: &PeerStatus) -> Option<ClusterNode> {
    if let Some(raft) = &peer.raft
        && !raft.can_vote()
    {
        return None;
    }
    ClusterNode::new(peer.id?, &peer.address, peer.is_live())
}

/// The address at which the client has reached this node.
fn local_address(session: &ClientSession) -> String {
    let address = session.socket.local_addr().unwrap_or(session.listen_address);

    // A dual-stack socket reports an IPv4 address as `::ffff:1.2.3.4`, which few clients accept.
    SocketAddr::new(address.ip().to_canonical(), address.port()).to_string()
}

/// Builds the single shard of Raft mode. If no leader is known, or the last one is no longer a
/// member, this node presents itself as the master.
fn assign_all_to_leader(
    nodes: Vec<ClusterNode>,
    last_leader: Option<NodeId>,
    own_id: NodeId,
) -> Vec<ClusterShard> {
    let master_id = match last_leader {
        Some(leader) if nodes.iter().any(|node| node.id == leader) => leader,
        _ => own_id,
    };

    let mut listed = nodes;
    listed.retain(|node| node.is_live || node.id == master_id || node.id == own_id);
    // The sort is stable, so this only moves the master to the front.
    listed.sort_by_key(|node| node.id != master_id);

    let mut listed = listed.into_iter();
    let Some(master) = listed.next() else {
        return Vec::new();
    };
    let ranges = vec![SlotRange { first: 0, last: SLOTS - 1 }];
    vec![ClusterShard { ranges, master, replicas: listed.collect() }]
}

/// Splits the slots evenly among `nodes`, which must be sorted by id and include a live one.
///
/// Nodes that are down count in the split too, so that a failure only moves the failed node's
/// range. As in consistent hashing, that range goes to the next live node, wrapping around.
fn assign_hash_slots(nodes: &[ClusterNode], own_id: NodeId) -> Vec<ClusterShard> {
    let mut shards = Vec::new();
    for node in nodes {
        if node.is_live {
            let master = node.clone();
            shards.push(ClusterShard { ranges: Vec::new(), master, replicas: Vec::new() });
        }
    }

    for (index, node) in nodes.iter().enumerate() {
        let start = index * usize::from(SLOTS) / nodes.len();
        let end = (index + 1) * usize::from(SLOTS) / nodes.len();

        let owner = shards.iter().position(|shard| shard.master.id >= node.id).unwrap_or(0);
        shards[owner].ranges.push(SlotRange { first: start as u16, last: end as u16 - 1 });

        // This node always lists itself. If it is not live, it appears as a replica.
        if node.id == own_id && !node.is_live {
            shards[owner].replicas.push(node.clone());
        }
    }
    shards
}

/// Formats a node id as the 40 hexadecimal digits that Redis Cluster uses.
fn format_node_id(id: NodeId) -> String {
    format!("{id:040x}")
}

/// Builds a replica's reply to `ROLE`.
fn format_replica_role(master_host: &str, master_port: u16, link_state: &str) -> OpResult {
    let offset = OpResult::Integer(0);
    OpResult::List(vec![
        "slave".into(),
        master_host.into(),
        OpResult::Integer(master_port.into()),
        link_state.into(),
        offset,
    ])
}

/// Formats the reply to `CLUSTER INFO`.
fn format_cluster_info(shards: &[ClusterShard], node: &Node) -> String {
    let lacks_leader = node.status().leadership.is_some_and(|leadership| !leadership.is_led);
    let state = if lacks_leader { "fail" } else { "ok" };
    let node_count = shards.iter().flat_map(ClusterShard::nodes).count();
    let shard_count = shards.len();

    format!(
        "cluster_state:{state}\r\n\
         cluster_slots_assigned:{SLOTS}\r\n\
         cluster_slots_ok:{SLOTS}\r\n\
         cluster_slots_pfail:0\r\n\
         cluster_slots_fail:0\r\n\
         cluster_known_nodes:{node_count}\r\n\
         cluster_size:{shard_count}\r\n\
         cluster_current_epoch:1\r\n\
         cluster_my_epoch:1\r\n"
    )
}

/// Formats the reply to `CLUSTER NODES`, which has one line for each node.
fn format_nodes(shards: &[ClusterShard], own_id: NodeId) -> String {
    let mut text = String::new();

    for shard in shards {
        text.push_str(&format_node_line(&shard.master, "master -", own_id));
        for range in &shard.ranges {
            // Writing to a `String` cannot fail.
            let _ = write!(text, " {}-{}", range.first, range.last);
        }
        text.push('\n');

        let replica_role = format!("slave {}", format_node_id(shard.master.id));
        for replica in &shard.replicas {
            text.push_str(&format_node_line(replica, &replica_role, own_id));
            text.push('\n');
        }
    }
    text
}

/// Formats a line of `CLUSTER NODES` up to its slot ranges. `0 0 1` stands for the times of
/// the last ping and pong, and the configuration epoch.
fn format_node_line(node: &ClusterNode, role: &str, own_id: NodeId) -> String {
    let ClusterNode { host, port, .. } = node;
    let id = format_node_id(node.id);
    let myself = if node.id == own_id { "myself," } else { "" };
    format!("{id} {host}:{port}@{port} {myself}{role} 0 0 1 connected")
}

/// Builds a shard's entries in `CLUSTER SLOTS`: each of its ranges, followed by all of its nodes.
fn format_slots(shard: &ClusterShard) -> Vec<OpResult> {
    let mut entries = Vec::new();

    for range in &shard.ranges {
        let mut entry =
            vec![OpResult::Integer(range.first.into()), OpResult::Integer(range.last.into())];
        for node in shard.nodes() {
            let metadata = OpResult::Map(Vec::new());
            entry.push(OpResult::List(vec![
                node.host.as_str().into(),
                OpResult::Integer(node.port.into()),
                format_node_id(node.id).into(),
                metadata,
            ]));
        }
        entries.push(OpResult::List(entry));
    }
    entries
}

/// Builds a shard's entry in `CLUSTER SHARDS`.
fn format_shard(shard: &ClusterShard) -> OpResult {
    let mut slots = Vec::new();
    for range in &shard.ranges {
        slots.push(OpResult::Integer(range.first.into()));
        slots.push(OpResult::Integer(range.last.into()));
    }

    let mut nodes = vec![format_shard_node(&shard.master, "master")];
    for replica in &shard.replicas {
        nodes.push(format_shard_node(replica, "replica"));
    }

    map([("slots", OpResult::List(slots)), ("nodes", OpResult::List(nodes))])
}

fn format_shard_node(node: &ClusterNode, role: &str) -> OpResult {
    map([
        ("id", format_node_id(node.id).into()),
        ("port", OpResult::Integer(node.port.into())),
        ("ip", node.host.as_str().into()),
        ("endpoint", node.host.as_str().into()),
        ("role", role.into()),
        ("replication-offset", OpResult::Integer(0)),
        ("health", "online".into()),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn live(id: NodeId) -> ClusterNode {
        ClusterNode { id, host: "host".into(), port: 1, is_live: true }
    }

    fn down(id: NodeId) -> ClusterNode {
        ClusterNode { is_live: false, ..live(id) }
    }

    /// Returns the owner of each range in slot order, after checking that the ranges cover all
    /// slots and that none is smaller than a third.
    fn range_owners(nodes: &[ClusterNode]) -> Vec<NodeId> {
        let mut assignments = Vec::new();
        for shard in assign_hash_slots(nodes, 0) {
            for range in shard.ranges {
                assignments.push((range, shard.master.id));
            }
        }
        assignments.sort_by_key(|(range, _)| range.first);

        let mut owners = Vec::new();
        let mut next_slot = 0;
        for (range, owner) in assignments {
            assert_eq!(range.first, next_slot, "ranges have no gaps and do not overlap");
            assert!(range.last - range.first >= SLOTS / 3 - 1);
            next_slot = range.last + 1;
            owners.push(owner);
        }
        assert_eq!(next_slot, SLOTS);
        owners
    }

    #[test]
    fn the_next_live_member_takes_over_the_slots_of_one_that_is_down() {
        assert_eq!(range_owners(&[live(7)]), [7]);
        assert_eq!(range_owners(&[live(1), live(2), live(3)]), [1, 2, 3]);
        assert_eq!(range_owners(&[live(1), down(2), live(3)]), [1, 3, 3]);
        assert_eq!(range_owners(&[live(1), live(2), down(3)]), [1, 2, 1]);
        assert_eq!(range_owners(&[down(1), down(2), live(3)]), [3, 3, 3]);
    }
}
