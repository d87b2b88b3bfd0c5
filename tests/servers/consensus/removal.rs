//! `PEER FORGET` removes a member for good, whether it is dead or running, follower or leader.
//!
//! A dead voter still counts when the majority is computed. So an operator has to remove it, or the
//! cluster survives fewer further failures than its size suggests.

use std::assert_matches;

use kvstore::client::Response;

use crate::common::{
    FAST_ELECTIONS, RaftCluster, assert_has, assert_ok, client, query, remove_member,
    replication_field, replication_number, split_byte_args, wait_for_peers, wait_for_text,
    wait_until,
};

/// A machine that was given up for dead comes back, with a log that still lists it as a voter. If
/// it could rejoin by itself, it would undo the operator's decision and change the majority again.
#[test]
fn a_removed_member_cannot_rejoin_with_its_old_id() {
    let mut cluster = RaftCluster::start(4, &[FAST_ELECTIONS]);
    let removed = cluster.follower();
    let old_id = replication_field(&cluster[removed], "node_id");
    cluster[removed].kill();

    remove_member(&cluster[cluster.leader()], &cluster[removed].address());
    cluster.wait_for_voters(3);

    // With its old data, the node learns of its removal and serves nothing.
    cluster[removed].restart();
    wait_for_peers(&cluster[removed], "removed from the cluster by PEER FORGET");
    let refusal = query(&cluster[removed], "GET name");
    assert_has(refusal, "CLUSTERDOWN this id was removed from the cluster");

    // With an empty directory, it joins as a new node.
    cluster[removed].restart_empty();
    cluster.wait_for_voters(4);
    assert_ne!(replication_field(&cluster[removed], "node_id"), old_id);

    // The leader can be removed too. After the `OK`, it is safe to switch it off.
    cluster.put("name", "Dylan");
    let leader = cluster.leader();
    remove_member(&cluster[(leader + 1) % 4], &cluster[leader].address());
    cluster[leader].kill();
    cluster.wait_for_voters(3);
    assert_eq!(cluster.query("GET name"), "Dylan");

    // A mistyped address must not look like a successful removal.
    let refusal = forget(&cluster, "localhost:1");
    assert_has(&refusal, "no member is 'localhost:1'");
    assert_has(&refusal, &cluster[cluster.leader()].address());
}

/// The removed nodes keep running here, and must not disturb the rest. A cluster without voters
/// could never commit anything again, not even the entry that adds a voter.
#[test]
fn a_running_follower_and_a_running_leader_are_removed_but_not_the_last_voter() {
    // A removal needs a majority that has replied within the election timeout. A busy machine
    // could miss a short one, so this test keeps the default.
    let cluster = RaftCluster::start(4, &["--request-timeout=15"]);
    let leader_index = cluster.leader();
    let leader = &cluster[leader_index];
    let first = &cluster[(leader_index + 1) % 4];
    let second = &cluster[(leader_index + 2) % 4];
    let last = &cluster[(leader_index + 3) % 4];

    // A follower removes itself. Its address in the log has the host `localhost`.
    first.connect().check(&format!("PEER FORGET 127.0.0.1:{} -> +OK", first.port));
    cluster.wait_for_voters(3);

    // A follower removes the leader, and the remaining two elect a new one.
    second.connect().check(&format!("PEER FORGET {} -> +OK", leader.address()));
    assert_ok(second, "SET k v");

    // The cluster shrinks to one node, but no further.
    remove_member(last, &second.address());
    let forget_last = format!("PEER FORGET {}", last.address());
    wait_for_text("the last voter cannot be removed", || query(last, &forget_last));
}

/// A node that has lost its disk has forgotten its votes, so it must rejoin under a new id. Its
/// address then names two members, and guessing could remove the live one instead of the dead one.
#[test]
fn two_members_at_one_address_are_distinguished_by_their_ids() {
    let mut cluster = RaftCluster::start(3, &[FAST_ELECTIONS]);
    let wiped = cluster.follower();
    let address = cluster[wiped].address();
    let old_id = replication_field(&cluster[wiped], "node_id");

    cluster[wiped].restart_empty();
    let new_id = replication_field(&cluster[wiped], "node_id");
    wait_for_peers(&cluster[0], &new_id);
    wait_for_peers(&cluster[0], &format!("PEER FORGET {old_id} if it is gone"));

    // A node looks the address up in its own log, which can lag behind the leader's.
    for node in &cluster.nodes {
        wait_until("the node's log has both members", || {
            replication_number(node, "raft_voters") + replication_number(node, "raft_learners") == 4
        });
    }

    let refusal = forget(&cluster, &address);
    assert_has(&refusal, &format!("several members are at '{address}'"));
    assert_has(&refusal, &old_id);
    assert_has(&refusal, &new_id);

    remove_member(&cluster[cluster.leader()], &old_id);
    cluster.wait_for_voters(3);
}

/// Redis Cluster clients are told that the last known leader owns all hash slots. If that leader
/// has been removed, a node must offer itself instead, or its clients would have no node to use.
#[test]
fn a_removed_leader_owns_no_hash_slots() {
    let mut cluster = RaftCluster::start(3, &["--redis-cluster"]);
    let leader = cluster.leader();
    remove_member(&cluster[leader], &cluster[leader].address());

    // The last node cannot win an election alone, so it knows no later leader than the removed one.
    cluster[(leader + 1) % 3].kill();
    let last = &cluster[(leader + 2) % 3];

    let reply = client(last).request(&split_byte_args("CLUSTER SHARDS")).expect("get a reply");
    assert_matches!(&reply, Response::Array(shards) if shards.len() == 1);
}

/// Sends `PEER FORGET` to any available node, and returns the reply.
fn forget(cluster: &RaftCluster, address_or_id: &str) -> String {
    cluster.query(&format!("PEER FORGET {address_or_id}"))
}
