//! One wrong `--peer` does not merge two clusters that have data in their directories.
//!
//! Otherwise the values and deletes of a test cluster would win in production wherever they are
//! newer. `src/full/peers/members/cluster_id.rs` has the rules.

use std::fs;

use crate::common::{
    Node, assert_ok, free_port, get, peer_row, poll, replicate, start_linked, wait_for_peer_row,
    wait_for_peer_state, wait_for_value, wait_until, wait_until_ready,
};

const REFUSAL: &str = "belong to different clusters";

/// Returns the cluster id in the node's data directory.
pub fn saved_cluster_id(node: &Node) -> Option<String> {
    let seeds = fs::read_to_string(node.directory().join("seeds")).ok()?;
    seeds.lines().find_map(|line| line.strip_prefix("cluster ")).map(str::to_string)
}

/// Waits until all `nodes` have saved the same cluster id, and returns it.
#[track_caller]
pub fn wait_for_one_cluster_id(nodes: &[Node]) -> String {
    poll("all nodes have saved the same cluster id", || {
        let id = saved_cluster_id(&nodes[0])?;
        nodes.iter().all(|node| saved_cluster_id(node).as_ref() == Some(&id)).then_some(id)
    })
}

/// Starts two nodes with directories, in which `owner` has the value `name`.
fn start_cluster(name: &str) -> [Node; 2] {
    let nodes = start_linked([Node::disk(), Node::disk()]);
    replicate(&nodes[0], &format!("SET owner {name}"), &nodes[1]);
    nodes
}

/// The other node of `test` is down, so the id can come only from the reused directory.
#[test]
fn a_directory_of_another_cluster_is_refused_and_both_keep_their_data() {
    let shop = start_cluster("shop");
    let [mut reused, mut other] = start_cluster("test");
    reused.stop();
    other.kill();

    let reused = reused.peer(shop[0].port).start();

    wait_for_peer_row(&reused, shop[0].port, REFUSAL);
    shop[0].wait_for_log(REFUSAL);
    assert_eq!(peer_row(&shop[0], reused.port), None);
    assert_eq!(get(&shop[0], "owner").as_deref(), Some("shop"));
    assert_eq!(get(&reused, "owner").as_deref(), Some("test"));
}

#[test]
fn an_empty_node_that_names_two_clusters_joins_only_one() {
    let shop = start_cluster("shop");
    let test = start_cluster("test");

    let node = Node::memory().peer(shop[0].port).peer(test[0].port).start();

    wait_until_ready(&node);
    let has_joined_shop = get(&node, "owner").as_deref() == Some("shop");
    let (joined, refused) = if has_joined_shop { (&shop, &test) } else { (&test, &shop) };
    wait_for_peer_row(&node, refused[0].port, REFUSAL);
    replicate(&node, "SET k v", &joined[1]);
    assert_eq!(get(&refused[0], "k"), None);
    assert_eq!(get(&shop[0], "owner").as_deref(), Some("shop"));
}

#[test]
fn a_standalone_node_an_empty_cluster_and_an_in_memory_cluster_still_join() {
    let shop = start_cluster("shop");

    let standalone = Node::disk().start();
    assert_ok(&standalone, "SET standalone v");
    let standalone = standalone.peer(shop[0].port).start();
    wait_for_value(&shop[1], "standalone", Some("v"));
    wait_for_value(&standalone, "owner", Some("shop"));

    let [empty, empty_peer] = start_linked([Node::disk(), Node::disk()]);
    wait_until_ready(&empty);
    let _empty = empty.peer(shop[0].port).start();
    wait_for_value(&empty_peer, "owner", Some("shop"));

    let [in_memory, in_memory_peer] = start_linked([Node::memory(), Node::memory()]);
    replicate(&in_memory, "SET in-memory v", &in_memory_peer);
    let _link = Node::memory().peer(shop[0].port).peer(in_memory.port).start();
    wait_for_value(&shop[1], "in-memory", Some("v"));
}

/// A and B have lost their directories, and go on without their stopped seed C. If they made up an
/// id meanwhile, they would refuse C, which has the data.
#[test]
fn nodes_that_did_not_wait_for_a_seed_accept_its_directory() {
    let [mut c, mut former_peer] = start_cluster("shop");
    c.stop();
    former_peer.kill();

    let b_port = free_port();
    let a = Node::disk().peer(b_port).peer(c.port).start();
    let b = Node::disk().on_port(b_port).peer(a.port).peer(c.port).start();
    wait_until_ready(&a);
    replicate(&a, "SET k v", &b);

    // A graceful stop saves an id that is due.
    let mut a = a;
    a.stop();
    a.restart();
    wait_for_peer_state(&a, b.port, "live");

    c.restart();
    wait_for_value(&b, "owner", Some("shop"));
    wait_until("A has C's id", || saved_cluster_id(&a) == saved_cluster_id(&c));
}
