//! The departure of a node, step by step.

use std::assert_matches;
use std::io::Write;
use std::net::{TcpListener, TcpStream};

use super::clients::{
    TestClient, assert_fails_with, finish, forwarded_write, prepare_linearizable_read, set_request,
    write,
};
use super::links::{TestLink, commit_all, elected_leader, follower_of_node_2};
use super::*;
use crate::command::operation::{Mutation, Operation, ResultKind};
use crate::consensus::departure::Duty;
use crate::consensus::state_machine::evaluate::OPEN_ENTRY_BYTES_MAX;
use crate::consensus::state_machine::request::AtomicRequest;
use crate::peers::messages::raft_messages::ForwardReply;
use crate::raft::resignation::HUNG_AFTER_MS;
use crate::raft::{Replica, RequestVoteReply};

/// Returns a leader, and its links to nodes 2 and 3, which both have its whole log.
fn leader_with_two_followers() -> (TestNode, [TestLink; 2]) {
    let (leader, link_to_3) = elected_leader(&ModelDisk::default());
    let mut link_to_2 = TestLink::connect(&leader, 2);
    link_to_2.accept_append();
    (leader, [link_to_2, link_to_3])
}

/// Takes one step of the departure of a node that has answered its clients.
fn advance(node: &TestNode) -> Option<Duty> {
    let has_unanswered_clients = false;
    node.consensus.departure().perform_duties(has_unanswered_clients)
}

fn is_leader(node: &TestNode) -> bool {
    node.consensus.driver.inspect_replica(Replica::is_leader)
}

/// Sends a resigned leader the no-op of node 2, which has won the next term.
fn follow_node_2(node: &TestNode) {
    let last = node.consensus.driver.inspect_replica(|replica| replica.log().last());
    let term = last.term + 1;
    let noop = Arc::new(Entry { index: last.index + 1, term, payload: Payload::Noop });
    node.append(&append_request(term, last, last.index, &[noop])).expect("accepted");
}

/// Returns the leader of five voters just after it has resigned, at time 0. Its clock moves only
/// when the test sets it.
fn resigned_leader_of_five() -> Replica {
    let voters: Vec<(NodeId, &str)> = (1..=5).map(|id| (id, "localhost:1")).collect();
    let state = PersistentState::with_members(Membership::with_voters(0x5EED, &voters));
    let election_timeout_ms = 1_000;
    let seed = 1;
    let mut replica = Replica::new(OWN_ID, state, election_timeout_ms, seed, 0);

    replica.set_time(replica.next_tick_ms());
    replica.tick();
    for voter in [2, 3, 2, 3] {
        grant_request(&mut replica, voter);
    }
    assert!(replica.is_leader());

    replica.set_time(0);
    replica.resign();
    replica
}

/// Has `voter` grant the replica's next pre-vote or vote.
fn grant_request(replica: &mut Replica, voter: NodeId) {
    let request = replica.next_request_vote(voter).expect("the replica has a request");
    let reply = RequestVoteReply { term: replica.term(), vote_granted: true };
    replica.handle_request_vote_reply(voter, &request, &reply);
}

fn answer_notice(replica: &mut Replica, follower: NodeId) {
    let term = replica.due_notice(follower).expect("the replica has a notice");
    replica.handle_notice_reply(follower, term);
}

#[test]
fn a_leader_resigns_once_a_majority_without_it_has_its_whole_log() {
    let (leader, [mut link_to_2, mut link_to_3]) = leader_with_two_followers();
    let mut batch = leader.consensus.new_batch();
    write(&leader, b"k", &mut batch);
    assert_eq!(advance(&leader), Some(Duty::ReplicateLog));

    link_to_3.accept_append();
    finish(&leader, batch).result().expect("the write is committed");
    assert_eq!(advance(&leader), Some(Duty::ReplicateLog), "node 2 is slow, but it is needed");

    link_to_2.accept_append();
    assert_eq!(advance(&leader), Some(Duty::AwaitSuccessor));
    assert!(!is_leader(&leader));
}

/// Stores a value that has long expired. Returns the request with which a read has it deleted.
fn store_expired_key(node: &TestNode) -> AtomicRequest<'static> {
    let version = Version::default();
    let expired = Record { version, key: b"expired", value: Some(b"1"), expiry_ms: Some(1) };
    node.consensus.applier.store().apply_record(&expired);

    let mutations = vec![Mutation::Key(Operation::read(b"expired", ResultKind::Flag))];
    AtomicRequest { mutations, ..AtomicRequest::default() }
}

/// If the log kept growing, a distant follower would never have all of it.
#[test]
fn a_stopping_leader_appends_nothing_and_resigns() {
    let (leader, _links) = leader_with_two_followers();
    let expiry_check = store_expired_key(&leader);
    leader.consensus.driver.mark_stopping();

    for request in [expiry_check, set_request(b"k")] {
        let result = leader.consensus.new_batch().write(&request);
        assert_fails_with(result.map(|_| ()), "stopping: ask another node");
    }
    let reply = leader.request(2, forwarded_write()).expect("answered");
    assert_matches!(reply, PeerReply::Forward(ForwardReply { appended: None, .. }));

    assert_eq!(advance(&leader), Some(Duty::AwaitSuccessor));
}

/// The earlier write is still in the open entry when the stop begins.
#[test]
fn a_stopping_leader_refuses_a_request_without_failing_the_earlier_writes_of_its_batch() {
    let (leader, mut links) = leader_with_two_followers();
    let expiry_check = store_expired_key(&leader);
    let mut batch = leader.consensus.new_batch();
    batch.write(&set_request(b"earlier")).expect("the node is the leader");
    leader.consensus.driver.mark_stopping();

    assert_fails_with(batch.write(&expiry_check).map(|_| ()), "stopping: ask another node");

    assert_eq!(advance(&leader), Some(Duty::ReplicateLog));
    for link in &mut links {
        link.accept_append();
    }
    finish(&leader, batch).result().expect("the earlier write is committed");
}

/// A large `MSET` otherwise waits until the leader has room for it.
#[test]
fn a_stopping_leader_refuses_a_large_mset_without_waiting() {
    let (leader, _links) = leader_with_two_followers();
    leader.consensus.driver.mark_stopping();
    let deadline = leader.consensus.forwarder.request_deadline();

    let value = vec![0; OPEN_ENTRY_BYTES_MAX];
    let mutations = vec![Mutation::Key(Operation::put(b"k", &value))];
    let request = AtomicRequest { mutations, ..AtomicRequest::default() };
    let result = leader.consensus.new_batch().write(&request);

    assert_fails_with(result.map(|_| ()), "stopping: ask another node (not stored)");
    assert!(!leader.consensus.driver.must_give_up(deadline), "the request has timed out");
}

/// A resigned leader can start no read round.
#[test]
fn a_resigned_leader_answers_a_committed_write_and_the_reads_around_it() {
    let (leader, mut links) = leader_with_two_followers();
    let mut batch = leader.consensus.new_batch();
    prepare_linearizable_read(&mut batch).expect("the node is the leader");
    write(&leader, b"k", &mut batch);
    prepare_linearizable_read(&mut batch).expect("the node is the leader");

    for link in &mut links {
        link.accept_append();
    }
    assert_eq!(advance(&leader), Some(Duty::AwaitSuccessor));

    finish(&leader, batch).result().expect("the commit has confirmed the reads");
}

/// The read will fail the batch. If the successor had the write by then, its outcome would be
/// unknown.
#[test]
fn a_resigned_leader_does_not_forward_a_write_behind_a_read_that_it_cannot_confirm() {
    let (leader, [mut link_to_2, _link_to_3]) = leader_with_two_followers();
    let mut batch = leader.consensus.new_batch();
    prepare_linearizable_read(&mut batch).expect("the node is the leader");
    assert_eq!(advance(&leader), Some(Duty::AwaitSuccessor));
    link_to_2.turn_away();
    follow_node_2(&leader);

    let client = TestClient::spawn(&leader, move |_| batch.write(&set_request(b"k")).map(|_| ()));

    wait_for("the refusal", || {
        assert_eq!(link_to_2.try_receive(), None);
        client.is_finished().then_some(())
    });
    assert_fails_with(client.result(), "(not stored)");
}

/// Node 3 may have hung just after its last reply.
#[test]
fn a_leader_leaves_it_to_its_successor_to_tell_a_follower_of_a_commit() {
    let (leader, [mut link_to_2, mut link_to_3]) = leader_with_two_followers();
    leader.request(3, forwarded_write()).expect("accepted");
    commit_all(&leader, &mut link_to_3);
    link_to_2.accept_append();

    assert_eq!(advance(&leader), Some(Duty::AwaitSuccessor));
}

#[test]
fn a_resigned_leader_stays_until_every_follower_has_turned_away() {
    let (leader, [_link_to_2, mut link_to_3]) = leader_with_two_followers();
    assert_eq!(advance(&leader), Some(Duty::AwaitSuccessor));

    // Only the follower that is missing is named.
    follow_node_2(&leader);
    assert_eq!(advance(&leader), Some(Duty::RefuseWrites(vec!["localhost:3".into()])));

    link_to_3.turn_away();
    wait_for("the end of the departure", || advance(&leader).is_none().then_some(()));
}

#[test]
fn a_resigned_leader_gives_up_on_a_silent_follower_only_if_a_majority_has_turned_away() {
    let mut replica = resigned_leader_of_five();
    answer_notice(&mut replica, 2);
    answer_notice(&mut replica, 3);

    replica.set_time(HUNG_AFTER_MS);
    assert_eq!(replica.followers_still_forwarding(), [4, 5]);

    answer_notice(&mut replica, 4);
    assert!(replica.followers_still_forwarding().is_empty());
}

#[test]
fn a_reply_to_the_notice_about_an_earlier_term_does_not_count() {
    let mut replica = resigned_leader_of_five();

    replica.handle_notice_reply(2, replica.term() - 1);

    assert_eq!(replica.due_notice(2), Some(replica.term()));
    assert_eq!(replica.followers_still_forwarding(), [2, 3, 4, 5]);
}

/// Node 5 is holding back its reply until its own large write is answered.
#[test]
fn a_resigned_leader_stays_while_a_request_is_arriving() {
    let mut replica = resigned_leader_of_five();
    for follower in [2, 3, 4] {
        answer_notice(&mut replica, follower);
    }

    replica.set_time(HUNG_AFTER_MS);
    replica.record_contact(5);

    assert_eq!(replica.followers_still_forwarding(), [5]);
}

#[test]
fn a_resigned_leader_tells_its_followers_and_never_campaigns() {
    let (leader, mut links) = leader_with_two_followers();
    let driver = &leader.consensus.driver;
    let term = driver.inspect_replica(Replica::term);
    let elections = driver.inspect_replica(|replica| replica.counts().elections);

    driver.change_replica(Replica::resign);
    for link in &mut links {
        // A notice that is lost is sent again.
        link.receive();
        link.break_and_reconnect();
        link.turn_away();
    }
    leader.let_election_timer_expire();

    assert_eq!(driver.inspect_replica(Replica::term), term);
    assert_eq!(driver.inspect_replica(|replica| replica.counts().elections), elections);
    for link in &mut links {
        assert_eq!(link.try_receive(), None);
    }
}

#[test]
fn a_follower_replies_to_the_notice_only_when_its_forwarded_write_is_answered() {
    let (follower, mut link) = follower_of_node_2(&ModelDisk::default());
    let driver = &follower.consensus.driver;
    let _client =
        TestClient::spawn(&follower, |consensus| consensus.new_batch().write(&set_request(b"k")));
    link.receive();

    let notice = PeerRequest::Resign { term: 2 };

    // The follower turns away at once, but cannot say so while its write is in flight.
    assert!(follower.request(2, notice.clone()).is_err());
    assert_eq!(driver.known_leader(), None);

    link.report_appended(2);
    follower.request(2, notice).expect("the follower replies");
}

/// A follower gets the entry that removes its leader while it is forwarding a write to that leader.
#[test]
fn the_link_to_a_removed_node_is_not_cut_in_the_middle_of_an_exchange() {
    let (follower, _link) = follower_of_node_2(&ModelDisk::default());
    let links = &follower.consensus.links;
    let handle = links.handles().pop().expect("the link to node 2");

    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("an address");
    let socket = Arc::new(TcpStream::connect(address).expect("connect"));
    handle.set_socket(Some(Arc::clone(&socket)));

    let alone = Membership::single_voter(0x5EED, OWN_ID, "localhost:1");
    links.update(&alone, &members(), |_| unreachable!("no link is added"));

    assert!(!links.is_connected(2));
    (&*socket).write_all(b"the rest of the write").expect("the socket is still open");
}

#[test]
fn a_follower_stays_until_its_clients_are_answered() {
    let (follower, link) = follower_of_node_2(&ModelDisk::default());
    let departure = follower.consensus.departure();
    let has_unanswered_clients = true;
    assert_eq!(departure.perform_duties(has_unanswered_clients), Some(Duty::AnswerClients));
    assert_eq!(advance(&follower), None);

    // Without a majority, there will be no answer to give.
    link.close(&follower);
    assert_eq!(departure.perform_duties(has_unanswered_clients), None);
}

/// If all nodes are stopped at once, every leader refuses the write.
#[test]
fn a_stopping_follower_does_not_retry_a_refused_write() {
    let (follower, mut link) = follower_of_node_2(&ModelDisk::default());
    let client = TestClient::spawn(&follower, |consensus| {
        consensus.new_batch().write(&set_request(b"k")).map(|_| ())
    });
    link.receive();

    follower.consensus.driver.mark_stopping();
    link.decline();

    wait_for("the refusal", || {
        assert_eq!(link.try_receive(), None);
        client.is_finished().then_some(())
    });
    assert_fails_with(client.result(), "stopping: ask another node (not stored)");
}

/// Forwards a `PEER FORGET` from node 2, and returns whether the leader has appended the removal.
fn ask_to_remove(leader: &TestNode, node_id: NodeId) -> bool {
    let reply = leader.request(2, PeerRequest::Remove { node_id }).expect("not refused");
    matches!(reply, PeerReply::Forward(ForwardReply { appended: Some(_), .. }))
}

/// Node 3 has replied a moment ago, but may have died since.
#[test]
fn a_removal_waits_until_the_remaining_majority_has_replied_again() {
    let (leader, [mut link_to_2, mut link_to_3]) = leader_with_two_followers();
    assert!(!ask_to_remove(&leader, 2));

    link_to_2.accept_append();
    assert!(!ask_to_remove(&leader, 2), "node 2 will not count any more");

    link_to_3.accept_append();
    assert!(ask_to_remove(&leader, 2));
}

#[test]
fn a_second_removal_does_not_restart_the_check_of_the_first() {
    let (leader, [_link_to_2, mut link_to_3]) = leader_with_two_followers();
    assert!(!ask_to_remove(&leader, 2));
    assert!(!ask_to_remove(&leader, 3));

    link_to_3.accept_append();

    assert!(ask_to_remove(&leader, 2));
}

/// A write behind the removal would never be committed by this leader, which would then never hear
/// what has become of it.
#[test]
fn a_leader_that_removes_itself_answers_earlier_writes_refuses_later_ones_and_resigns() {
    let (leader, mut links) = leader_with_two_followers();
    ask_to_remove(&leader, OWN_ID);
    for link in &mut links {
        link.accept_append();
    }
    let mut batch = leader.consensus.new_batch();
    write(&leader, b"earlier", &mut batch);

    assert!(ask_to_remove(&leader, OWN_ID));
    assert_fails_with(batch.write(&set_request(b"later")).map(|_| ()), "not stored");
    let reply = leader.request(2, forwarded_write()).expect("answered");
    assert_matches!(reply, PeerReply::Forward(ForwardReply { appended: None, .. }));

    for link in &mut links {
        link.accept_append();
    }
    finish(&leader, batch).result().expect("the earlier write is committed");
    for link in &mut links {
        link.turn_away();
    }
}

/// Without a successor, no other node could tell the follower.
#[test]
fn a_leader_that_cannot_be_replaced_commits_its_writes_and_tells_their_followers() {
    // Node 3 alone is no majority.
    let (leader, [link_to_2, mut link]) = leader_with_two_followers();
    link_to_2.close(&leader);
    assert_eq!(advance(&leader), None);

    leader.request(3, forwarded_write()).expect("accepted");
    leader.consensus.driver.seal_and_persist();
    assert_eq!(advance(&leader), Some(Duty::ReplicateLog), "the write is not committed");

    link.accept_append();
    assert_eq!(advance(&leader), Some(Duty::ReplicateLog), "node 3 has not heard of the commit");

    link.accept_append();
    assert_eq!(advance(&leader), None);
    assert!(is_leader(&leader));
}

#[test]
fn a_stopping_leader_does_not_wait_to_tell_a_disconnected_follower_of_a_commit() {
    let (leader, [link_to_2, mut link_to_3]) = leader_with_two_followers();
    leader.request(2, forwarded_write()).expect("accepted");
    commit_all(&leader, &mut link_to_3);
    link_to_2.close(&leader);

    assert_eq!(advance(&leader), None);
}

/// This is what the leader sees when all nodes of a busy cluster are stopped at once.
#[test]
fn a_stopping_leader_does_not_wait_for_a_commit_once_the_majority_has_disconnected() {
    let (leader, [link_to_2, link_to_3]) = leader_with_two_followers();
    write(&leader, b"k", &mut leader.consensus.new_batch());

    link_to_2.close(&leader);
    assert_eq!(advance(&leader), Some(Duty::ReplicateLog), "node 3 can still commit the write");

    link_to_3.close(&leader);
    assert_eq!(advance(&leader), None);
}
