//! A leader's link gives up a state transfer that cannot finish, or is no longer needed.
//!
//! The link holds the transfer, but the replica decides whether the follower needs one. If the two
//! disagreed, the node would show a healthy follower as `syncing` until their connection broke.

use super::links::{TestLink, depose, elect, follower_of_node_2};
use super::*;
use crate::peers::anti_entropy::shard_digests;
use crate::peers::link::protocol::SyncState;

/// Returns a leader, and its link to node 2, which has replied to the first step of a transfer.
fn leader_in_a_transfer() -> (TestNode, TestLink) {
    let disk = ModelDisk::default();
    let (node, _) = follower_of_node_2(&disk);
    node.compact().expect("the snapshot is written");
    node.consensus.driver.wal().finish().expect("the disk is healthy");

    // After the restart, entry 1 is only in the snapshot, so an empty follower needs a transfer.
    let leader = TestNode::start(&disk);
    elect(&leader, &mut TestLink::connect(&leader, 3));

    let mut link = TestLink::connect(&leader, 2);
    assert_eq!(link.receive_transfer_step(), PeerRequest::ShardDigests);
    reply_with_equal_digests(&leader, &mut link);
    assert_eq!(link.sync_state(), SyncState::CatchingUp);
    (leader, link)
}

/// Replies to DIGESTS that the two stores are equal, so the transfer's next step is INSTALL.
fn reply_with_equal_digests(leader: &TestNode, link: &mut TestLink) {
    link.reply(PeerReply::Bytes(shard_digests(leader.consensus.applier.store())));
}

/// The follower may have restarted, and lost what the earlier steps had found or sent.
#[test]
fn a_state_transfer_starts_over_on_a_new_connection() {
    let (_leader, mut link) = leader_in_a_transfer();

    link.break_and_reconnect();

    assert_eq!(link.receive_transfer_step(), PeerRequest::ShardDigests);
}

#[test]
fn a_deposed_leader_ends_its_transfer_although_it_has_nothing_to_send() {
    let (leader, mut link) = leader_in_a_transfer();

    depose(&leader);

    assert_eq!(link.try_receive(), None);
    assert_eq!(link.sync_state(), SyncState::Live);
}

#[test]
fn a_leader_that_is_elected_again_starts_its_transfer_over() {
    let (leader, mut link) = leader_in_a_transfer();

    depose(&leader);
    assert_eq!(link.try_receive(), None);
    elect(&leader, &mut TestLink::connect(&leader, 3));

    assert_starts_over(&leader, &mut link);
}

/// The link's thread may be waiting for a slow peer during both elections.
#[test]
fn a_transfer_starts_over_even_if_the_link_never_saw_its_node_as_a_follower() {
    let (leader, mut link) = leader_in_a_transfer();

    depose(&leader);
    elect(&leader, &mut TestLink::connect(&leader, 3));

    assert_starts_over(&leader, &mut link);
}

/// Asserts that the next transfer compares the stores again, which another leader may have changed,
/// and that its base is the leader's newest entry.
#[track_caller]
fn assert_starts_over(leader: &TestNode, link: &mut TestLink) {
    assert_eq!(link.receive_transfer_step(), PeerRequest::ShardDigests);
    reply_with_equal_digests(leader, link);

    let last_entry = leader.consensus.driver.inspect_replica(|replica| replica.log().last());
    assert_eq!(link.receive_transfer_step(), install_request(last_entry));
}

/// A follower's conflict reply is only a hint, and may name an earlier entry than necessary.
#[test]
fn a_transfer_ends_if_the_follower_turns_out_to_have_the_entry() {
    let (_leader, mut link) = leader_in_a_transfer();

    // The AppendEntries between two steps names the last compacted entry.
    link.accept_append();

    let request = link.receive_append();
    assert!(!request.entries.is_empty(), "the leader continues with its log");
    assert_eq!(link.sync_state(), SyncState::Live);
}
