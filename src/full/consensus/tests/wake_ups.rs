//! When the driver wakes its links.
//!
//! A link that is not woken still sends with the next heartbeat, so a missing wake-up breaks no
//! guarantee. It only makes each request take up to 100 ms.

use super::clients::{finish, prepare_linearizable_read, set_request};
use super::links::{TestLink, elected_leader, follower_of_node_2};
use super::*;

#[test]
fn a_write_wakes_the_links() {
    let (leader, link) = elected_leader(&ModelDisk::default());
    link.take_wake_up();

    let mut batch = leader.consensus.new_batch();
    batch.write(&set_request(b"k")).expect("the node is the leader");

    assert!(link.take_wake_up());
}

#[test]
fn a_new_read_round_wakes_the_links() {
    let (leader, link) = elected_leader(&ModelDisk::default());
    let mut batch = leader.consensus.new_batch();
    prepare_linearizable_read(&mut batch).expect("the node is the leader");
    link.take_wake_up();

    assert!(finish(&leader, batch).is_held_back());

    assert!(link.take_wake_up());
}

#[test]
fn a_vote_that_completes_a_majority_wakes_the_other_link() {
    let (candidate, other_link) = follower_of_node_2(&ModelDisk::default());
    let mut link = TestLink::connect(&candidate, 3);
    candidate.let_election_timer_expire();

    for phase in ["pre-vote", "vote"] {
        other_link.take_wake_up();
        link.grant_vote();
        assert!(other_link.take_wake_up(), "{phase}");
    }
}

/// Node 2 has forwarded a read and then died, so the leader owes it a notification for good.
#[test]
fn a_dead_peer_neither_keeps_the_links_awake_nor_hides_the_needs_of_another_peer() {
    let (leader, mut link) = elected_leader(&ModelDisk::default());
    let read = PeerRequest::Forward { wants_read: true, proposals: Vec::new() };
    leader.request(2, read.clone()).expect("the node replies");
    link.accept_append();

    link.take_wake_up();
    leader.consensus.driver.change_replica(|replica| replica.handle_link_failure(2));
    assert!(!link.take_wake_up(), "a failed attempt to connect is no news");

    leader.request(3, read).expect("the node replies");
    link.take_wake_up();
    link.accept_append();
    assert!(link.take_wake_up(), "node 3 has to hear that its round is confirmed");
}
