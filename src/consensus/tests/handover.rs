//! The graceful stop of a leader, step by step.

use super::clients::{TestClient, finish, forwarded_write, write};
use super::links::{TestLink, commit_all, elected_leader};
use super::*;
use crate::consensus::PendingBatch;
use crate::peers::raft_messages::{ForwardReply, ReadIndex};

/// Returns a leader, and its links to nodes 2 and 3, which both have its whole log.
fn leader_with_two_followers() -> (TestNode, [TestLink; 2]) {
    let (leader, link_to_3) = elected_leader(&ModelDisk::default());
    let mut link_to_2 = TestLink::connect(&leader, 2);
    link_to_2.accept_append();
    (leader, [link_to_2, link_to_3])
}

fn start_draining(leader: &TestNode) -> TestClient<Vec<String>> {
    TestClient::spawn(leader, |consensus| Ok(consensus.drain(TEST_TIMEOUT)))
}

fn is_leader(node: &TestNode) -> bool {
    node.consensus.inspect_replica(|replica| replica.is_leader())
}

fn wait_until_resigned(node: &TestNode) {
    wait_for("the resignation", || (!is_leader(node)).then_some(()));
}

#[test]
fn a_leader_has_not_finished_while_a_write_is_uncommitted_or_its_follower_does_not_know() {
    let (leader, mut link) = elected_leader(&ModelDisk::default());
    let has_finished = || leader.consensus.inspect_replica(|replica| replica.has_finished_writes());
    assert!(has_finished());

    leader.request(3, forwarded_write()).expect("accepted");
    leader.consensus.seal_and_persist();
    assert!(!has_finished(), "the write is not committed");

    link.accept_append();
    assert!(!has_finished(), "node 3 has not heard of the commit");

    link.accept_append();
    assert!(has_finished());
}

#[test]
fn a_stopping_leader_commits_its_writes_and_stays_until_the_successor_has_reached_every_follower() {
    let (leader, [mut link_to_2, mut link_to_3]) = leader_with_two_followers();
    let mut batch = PendingBatch::default();
    write(&leader, b"k", &mut batch);
    let last = leader.consensus.inspect_replica(|replica| replica.log.last());

    let drain = start_draining(&leader);
    commit_all(&leader, &mut link_to_3);
    wait_until_resigned(&leader);
    finish(&leader, batch).result().expect("the write was committed first");

    // Node 2 becomes the leader of the next term.
    let term = last.term + 1;
    let noop = Arc::new(Entry { index: last.index + 1, term, payload: Payload::Noop });
    leader.append(&append_request(term, last, last.index, &[noop])).expect("accepted");

    let report_match_index_of_node_3 = |index| {
        PeerReply::Forward(ForwardReply {
            term,
            read_index: Some(ReadIndex { round: 1, index: last.index }),
            match_indexes: vec![last.index + 1, index],
            ..ForwardReply::default()
        })
    };

    // It has reached the old leader, but not node 3. So the old leader has to ask again.
    link_to_2.receive();
    link_to_2.reply(report_match_index_of_node_3(0));
    link_to_2.receive();
    link_to_2.reply(report_match_index_of_node_3(last.index + 1));

    // On a slow machine, the old leader may have stopped waiting for that reply.
    wait_for("the end of the drain", || {
        if link_to_2.try_receive().is_some() {
            link_to_2.reply(report_match_index_of_node_3(last.index + 1));
        }
        drain.is_finished().then_some(())
    });
    assert!(drain.result().expect("a drain cannot fail").is_empty());
}

#[test]
fn a_resigned_leader_tells_its_followers_and_never_campaigns() {
    let (leader, mut links) = leader_with_two_followers();
    let term = leader.consensus.inspect_replica(|replica| replica.term);

    leader.consensus.change_replica(|replica| replica.resign());
    for link in &mut links {
        link.grant_vote();
    }
    leader.let_election_timer_expire();

    assert_eq!(leader.consensus.inspect_replica(|replica| replica.term), term);
    for link in &mut links {
        assert_eq!(link.try_receive(), None);
    }
}

#[test]
fn a_leader_that_cannot_be_replaced_stops_at_once() {
    // Node 2 never replies, and node 3 alone is no majority.
    let (leader, _link) = elected_leader(&ModelDisk::default());

    let lagging_peers = leader.consensus.drain(TEST_TIMEOUT);

    assert!(lagging_peers.is_empty());
    assert!(is_leader(&leader));
}
