//! Scripted schedules about which nodes are accepted as members.
//!
//! Node A redials the address at which it last saw B, and some node replies. That may be B, a copy
//! of B's directory, or a node of another cluster that has been given B's address. A must tell
//! these apart in the handshake, before any record is sent.

use kvstore::internals::base::NodeId;
use kvstore::internals::peers::{Hello, PeerState, accept_hello, local_hello};
use kvstore::internals::store::KeyValueStore;

use super::{A, B, C, D};
use crate::eventual::cluster::Cluster;
use crate::eventual::machine::Storage::{self, Durable, InMemory};
use crate::eventual::node::{Node, TOMBSTONE_GRACE_MS};

/// C starts from a copy of B's directory while B runs. C must be refused, and A and B must be
/// unaffected, both then and after C has stopped.
pub fn a_second_node_with_the_same_id_is_refused(cluster: &mut Cluster) {
    cluster.start_full_mesh(&[Durable; 2]);
    cluster.run_for(5_000, 100);
    cluster.put(B, "a");
    cluster.run_for(5_000, 100);

    let mut copy = cluster.copy_machine(B);
    copy.machine.address = C;
    cluster.start(C, copy.machine, &copy.records);
    cluster.run_for(60_000, 100);

    let refused = PeerState::refused("").to_string();
    let is_refused = peer_states(&cluster.nodes[C]).iter().any(|state| state.starts_with(&refused));
    assert!(is_refused, "the copy is not detected");
    for index in [A, B] {
        assert_eq!(peer_states(&cluster.nodes[index])[0], "live");
    }

    // The copy is gone for good, so exempt it from the checks.
    cluster.crash(C);
    cluster.nodes[C].machine.is_forgotten = true;
    cluster.run_for(180_000, 100);

    cluster.delete(A, "b");
    cluster.put(B, "c");
    cluster.run_for(10_000, 100);
    cluster.check_convergence();
    for index in [A, B] {
        assert_eq!(peer_states(&cluster.nodes[index]), ["live"]);
    }
}

/// A, B and C form one cluster, and D another. C dies, and its address passes to a new node that
/// either joins D or stays alone. A and B keep dialing that address, but no key may cross over.
pub fn clusters_do_not_mix_when_an_address_is_reused(cluster: &mut Cluster) {
    // Any four consecutive seeds cover all combinations.
    let storage = if cluster.seed & 1 == 1 { Durable } else { InMemory };
    let joins_d = cluster.seed & 2 == 0;

    cluster.add_node(storage, &[]);
    cluster.add_node(storage, &[A]);
    cluster.add_node(storage, &[A]);
    cluster.add_node(storage, &[]);
    cluster.heal_network();
    cluster.run_for(5_000, 100);
    cluster.put(A, "a");
    cluster.put(D, "b");
    cluster.run_for(10_000, 100);

    cluster.crash(C);
    cluster.excuse_lost_writes(C, &KeyValueStore::new());
    let mut successor = cluster.new_machine(storage, if joins_d { &[D] } else { &[] });
    successor.address = C;
    cluster.start(C, successor, &[]);
    cluster.run_for(2_000, 100);
    cluster.put(C, "c");
    cluster.run_for(120_000, 100);

    assert_eq!(stored_keys(&cluster.nodes[A]), ["a"]);
    assert_eq!(stored_keys(&cluster.nodes[B]), ["a"]);
    let successor_peers = peer_states(&cluster.nodes[C]);
    if joins_d {
        assert_eq!(stored_keys(&cluster.nodes[C]), ["b", "c"]);
        assert_eq!(stored_keys(&cluster.nodes[D]), ["b", "c"]);
        assert_eq!(successor_peers.len(), 1, "D is not the only peer");
    } else {
        assert_eq!(stored_keys(&cluster.nodes[C]), ["c"]);
        assert_eq!(stored_keys(&cluster.nodes[D]), ["b"]);
        assert_eq!(successor_peers.len(), 0, "a node of the other cluster is listed");
    }
}

/// An in-memory node gets a new id at each start, so its old ids could fill the member list. Once
/// their ports are closed after the grace period, they make room. Durable members never do.
pub fn a_full_member_list_drops_in_memory_nodes_that_have_ended(cluster: &mut Cluster) {
    cluster.add_node(InMemory, &[]);

    // Fill all 64 entries.
    for id in 100..164 {
        let storage = if id < 102 { Durable } else { InMemory };
        send_hello(&cluster.nodes[A], id, storage).expect("the list has room");
    }
    let error = send_hello(&cluster.nodes[A], 164, InMemory).expect_err("all members are recent");
    assert!(error.contains("PEER FORGET"));

    cluster.run_for(TOMBSTONE_GRACE_MS + 2_000, 500);
    let node = &cluster.nodes[A];
    assert_eq!(send_hello(node, 165, InMemory), Ok(()));
    assert_eq!(send_hello(node, 100, Durable), Ok(()), "a durable member must keep its entry");
    assert_eq!(send_hello(node, 102, InMemory), Ok(()), "an evicted node must not be banned");
}

/// The in-memory node C is cut off for much longer than the grace period, while a client deletes a
/// key that C has. To A and B, that looks just like a pause. They remember C even if they are in
/// memory too, and restart in turn.
pub fn a_silent_in_memory_member_brings_no_deleted_key_back(cluster: &mut Cluster) {
    let storage = if cluster.seed & 1 == 1 { Durable } else { InMemory };
    cluster.start_full_mesh(&[storage, storage, InMemory]);
    cluster.run_for(5_000, 100);
    cluster.put(A, "a");
    cluster.run_for(5_000, 100);

    cluster.partition(C, &[A, B]);
    cluster.delete(A, "a");
    cluster.put(C, "c");
    for index in [A, B] {
        cluster.run_for(20_000, 100);
        cluster.crash(index);
        cluster.restart(index);
    }
    cluster.run_for(20_000, 100);
    cluster.run_for(10 * TOMBSTONE_GRACE_MS, 1_000);
    assert!(cluster.nodes[A].knows(cluster.nodes[C].id()), "A has dropped C");

    cluster.heal_network();
    cluster.run_for(20_000, 100);
    cluster.check_convergence();
    cluster.check_idle();
}

/// Hands `node` a handshake from a made-up node `id`, which cannot be dialed back.
fn send_hello(node: &Node, id: NodeId, storage: Storage) -> Result<(), String> {
    let hello = Hello {
        cluster: local_hello(&*node.manager).expect("the node has an address").cluster,
        node_id: id,
        run_id: id,
        is_durable: matches!(storage, Durable),
        address: format!("gone-{id}:1"),
        ..Hello::default()
    };
    match accept_hello(node.manager.clone(), &hello, None, &mut None) {
        Ok(_) => Ok(()),
        Err(error) => Err(error.to_string()),
    }
}

/// Returns the state of each of a node's peers, as `PEERS` shows it.
fn peer_states(node: &Node) -> Vec<String> {
    node.manager.peers().into_iter().map(|peer| peer.state).collect()
}

/// Returns those of the keys `a`, `b` and `c` for which a node has a record.
fn stored_keys(node: &Node) -> Vec<&'static str> {
    ["a", "b", "c"].into_iter().filter(|key| node.version(key).is_some()).collect()
}
