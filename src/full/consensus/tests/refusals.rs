//! The requests of peers that must leave the node's log and store unchanged.

use std::assert_matches;

use super::clients::{forwarded_write, prepare_linearizable_read};
use super::links::{FOLLOWER_TERM, elected_leader, follower_of_node_2};
use super::*;

const FIRST_ID: EntryId = EntryId { index: 1, term: FOLLOWER_TERM };

fn last_index(node: &TestNode) -> Index {
    node.consensus.driver.with_store_replica(|store_replica| store_replica.last_index_with_open())
}

/// The follower has told its client that the outcome is unknown, and may have forwarded that
/// client's next write since. The delayed write must not overwrite that one.
#[test]
fn a_write_from_a_replaced_connection_is_not_appended() {
    let (leader, _) = elected_leader(&ModelDisk::default());
    let old_connection = connection_from(&hello_from(3), leader.consensus.peer_handler.clone());
    let new_connection = connection_from(&hello_from(3), leader.consensus.peer_handler.clone());
    let index_before = last_index(&leader);

    leader.request_on(&old_connection, forwarded_write()).expect_err("the connection is fenced");
    assert_eq!(last_index(&leader), index_before);

    leader.request_on(&new_connection, forwarded_write()).expect("accepted");
    assert_eq!(last_index(&leader), index_before + 1);
}

#[test]
fn a_write_is_not_appended_if_its_connection_is_replaced_while_it_is_handled() {
    let (leader, _) = elected_leader(&ModelDisk::default());
    let index_before = last_index(&leader);

    // The leader calls this after its first check of the connection, and before it appends.
    let accepts_writes = || {
        connection_from(&hello_from(3), leader.consensus.peer_handler.clone());
        true
    };
    let connection = &leader.connections[&3];
    let reply = leader.consensus.peer_requests(connection).handle(
        forwarded_write(),
        accepts_writes,
        &|_, _| None,
    );

    reply.expect_err("the connection is fenced");
    assert_eq!(last_index(&leader), index_before);
}

#[test]
fn a_leader_that_accepts_no_writes_says_that_it_has_not_appended_a_forwarded_one() {
    let (leader, _) = elected_leader(&ModelDisk::default());
    let index_before = last_index(&leader);

    let accepts_writes = || false;
    let connection = &leader.connections[&3];
    let reply = leader.consensus.peer_requests(connection).handle(
        forwarded_write(),
        accepts_writes,
        &|_, _| None,
    );

    let reply = decode_reply(&forwarded_write(), &reply.expect("the node replies"));
    assert_matches!(reply, PeerReply::Forward(reply) if reply.appended.is_none());
    assert_eq!(last_index(&leader), index_before);
}

#[test]
fn a_follower_takes_no_entries_from_the_leader_of_another_cluster() {
    let (follower, _) = follower_of_node_2(&ModelDisk::default());
    let stranger = Hello { cluster_id: Some(0xBAD), ..hello_from(9) };
    let connection = connection_from(&stranger, follower.consensus.peer_handler.clone());

    let term = FOLLOWER_TERM + 1;
    let request = append_request(term, FIRST_ID, 2, &[put_entry(2, term, "k", "1")]);
    let request = PeerRequest::Append(encode_append_entries(&request));

    follower.request_on(&connection, request).expect_err("the logs are unrelated");
    assert_eq!(last_index(&follower), FIRST_ID.index);
}

/// A term can have two leaders if a voter has lost its disk. Their entries then have the same ids,
/// so the consistency check cannot tell them apart, and the follower would mix the two logs.
#[test]
fn a_follower_takes_no_entries_from_a_second_leader_of_its_term() {
    const SECOND_LEADER: NodeId = 3;
    let (follower, _) = follower_of_node_2(&ModelDisk::default());
    let state_before = follower.state();

    let entries = [put_entry(2, FOLLOWER_TERM, "k", "1")];
    let request = append_request(FOLLOWER_TERM, FIRST_ID, 2, &entries);
    let encoded = PeerRequest::Append(encode_append_entries(&request));
    let reply = follower.request(SECOND_LEADER, encoded);

    assert_eq!(last_index(&follower), FIRST_ID.index, "the log has the second leader's entry");
    assert_eq!(follower.state(), state_before);
    assert_eq!(follower.consensus.driver.known_leader(), Some(leader_of(FOLLOWER_TERM)));
    reply.expect_err("the term has a leader");
}

/// Each request begins with a valid entry that conflicts with the follower's log. A follower that
/// checked the entries one by one would have dropped an acknowledged entry before it noticed.
#[test]
fn a_follower_takes_no_entry_of_a_request_with_a_gap_or_an_impossible_term() {
    const TERM: Term = FOLLOWER_TERM + 1;
    let cases = [
        ("a term after the leader's", put_entry(3, TERM + 1, "k", "3")),
        ("a term that decreases", put_entry(3, TERM - 1, "k", "3")),
        ("a gap", put_entry(4, TERM, "k", "3")),
        ("a repeated index", put_entry(2, TERM, "k", "3")),
    ];

    for (case, invalid_entry) in cases {
        let (follower, _) = follower_of_node_2(&ModelDisk::default());
        let acknowledged = [put_entry(2, FOLLOWER_TERM, "k", "1")];
        follower.append(&append_request(FOLLOWER_TERM, FIRST_ID, 1, &acknowledged)).expect(case);
        let state_before = follower.state();

        let entries = [put_entry(2, TERM, "k", "2"), invalid_entry];
        let outcome = follower.append(&append_request(TERM, FIRST_ID, 1, &entries));

        assert!(follower.state() == state_before, "{case} has changed the log");
        outcome.expect_err(case);
    }
}

/// The deposed leader has sent a store in which `k` is deleted. The next leader sends entries
/// instead, and the first of them sets `k` again. If the follower accepted the delayed INSTALL now,
/// it would skip the delete, and keep `k` forever.
#[test]
fn a_deposed_leader_cannot_finish_its_transfer_once_the_follower_has_committed_more() {
    const NEXT_TERM: Term = FOLLOWER_TERM + 1;
    let (follower, _) = follower_of_node_2(&ModelDisk::default());
    let log = [
        first_entry(FOLLOWER_TERM),
        put_entry(2, FOLLOWER_TERM, "k", "deleted later"),
        delete_entry(3, FOLLOWER_TERM, "k"),
    ];
    follower.receive_records(FOLLOWER_TERM, &log).expect("accepted");
    follower.append(&append_request(NEXT_TERM, LOG_START, 2, &log[..2])).expect("accepted");

    let reply = follower.request(leader_of(FOLLOWER_TERM), install_request(last_id(&log)));
    follower.compact().expect("the snapshot is written");
    follower.append(&append_request(NEXT_TERM, LOG_START, 3, &log)).expect("accepted");

    let contents = contents_of(follower.consensus.applier.store());
    assert_eq!(contents, Contents::new(), "the deleted key is back");
    reply.expect_err("the transfer is over");
}

/// The delayed records could bring back a key whose delete the follower has applied since.
#[test]
fn a_follower_merges_no_records_once_it_has_committed_an_entry_since_the_transfer_began() {
    let (follower, _) = follower_of_node_2(&ModelDisk::default());
    follower.begin_transfer(FOLLOWER_TERM).expect("accepted");
    let delete = delete_entry(2, FOLLOWER_TERM, "k");
    follower.append(&append_request(FOLLOWER_TERM, FIRST_ID, 2, &[delete])).expect("accepted");

    let mut records = Vec::new();
    let version = Version::from_raft(1, 0, FOLLOWER_TERM);
    Record { version, key: b"k", value: Some(b"old"), expiry_ms: None }.encode(&mut records);
    let reply = follower.request(leader_of(FOLLOWER_TERM), PeerRequest::Merge(records));

    reply.expect_err("the transfer is over");
    assert_eq!(contents_of(follower.consensus.applier.store()), Contents::new());
}

#[test]
fn a_follower_whose_committed_entry_is_contradicted_stops_serving() {
    let (follower, _) = follower_of_node_2(&ModelDisk::default());

    let term = FOLLOWER_TERM + 1;
    let request = append_request(term, LOG_START, 1, &[first_entry(term)]);
    follower.append(&request).expect_err("entry 1 is committed");

    assert!(follower.consensus.driver.has_stopped_serving());
    let read = prepare_linearizable_read(&mut follower.consensus.new_batch());
    assert!(read.is_err_and(|error| error.to_string().contains("diverged")));
}

/// The replica knows nothing of this, and goes on leading.
#[test]
fn a_leader_that_has_stopped_serving_does_not_resume_when_its_replica_changes() {
    let (leader, _) = elected_leader(&ModelDisk::default());
    let driver = &leader.consensus.driver;

    driver.stop_serving("a second cluster".into());
    driver.change_replica(|replica| replica.tick());

    assert!(driver.inspect_replica(|replica| replica.is_ready_leader()));
    assert!(!driver.is_ready_leader());
}
