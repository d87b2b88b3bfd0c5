//! How much of its log a node keeps in memory.

use std::assert_matches;

use super::clients::write;
use super::links::{TestLink, commit_all, elected_leader};
use super::*;
use crate::consensus::log_budget::retained_log_bytes;
use crate::raft::compaction::CATCH_UP_FACTOR;

/// A budget for a few dozen entries.
const SMALL_BUDGET_BYTES: usize = 4_000;

fn log_bytes(node: &TestNode) -> usize {
    node.consensus.driver.inspect_replica(|replica| replica.log().bytes)
}

#[test]
fn a_node_with_a_memory_limit_keeps_less_of_its_log() {
    const ENTRY_COUNT: usize = 5;

    let configuration = Configuration { memory_bytes_max: 1, ..Configuration::default() };
    let budget = retained_log_bytes(&configuration);
    let node = TestNode::recover(&ModelDisk::default(), &configuration, INCARNATION).unwrap();

    // Four of these exceed the budget by their headers.
    let mut entries = vec![first_entry(1)];
    for index in (2..).take(ENTRY_COUNT) {
        entries.push(key_entry(index, 1, b"k", Some(&vec![0; budget / 4])));
    }
    let request = append_request(1, LOG_START, last_id(&entries).index, &entries);
    let connection = connection_from(&hello_from(3), node.consensus.peer_handler.clone());
    node.request_on(&connection, PeerRequest::Append(encode_append_entries(&request))).unwrap();
    node.consensus.driver.seal_and_persist();
    node.consensus.applier.apply_entries();

    assert!((budget / 2..=budget).contains(&log_bytes(&node)), "{} bytes", log_bytes(&node));
}

#[test]
fn a_leader_keeps_more_of_its_log_only_while_a_follower_needs_it() {
    let (leader, mut link) = elected_leader(&ModelDisk::default());
    let driver = &leader.consensus.driver;
    driver.change_replica(|replica| replica.set_retained_log_bytes(SMALL_BUDGET_BYTES));

    // Node 2 responds once, and then falls behind.
    let mut slow_link = TestLink::connect(&leader, 2);
    slow_link.accept_append();
    write_many_entries(&leader, &mut link);
    let catch_up_budget = CATCH_UP_FACTOR * SMALL_BUDGET_BYTES;
    assert!((catch_up_budget * 9 / 10..=catch_up_budget).contains(&log_bytes(&leader)));

    // Without node 2, all followers keep up.
    let (leader, mut link) = elected_leader(&ModelDisk::default());
    let driver = &leader.consensus.driver;
    driver.change_replica(|replica| replica.set_retained_log_bytes(SMALL_BUDGET_BYTES));
    write_many_entries(&leader, &mut link);
    assert!((SMALL_BUDGET_BYTES * 9 / 10..=SMALL_BUDGET_BYTES).contains(&log_bytes(&leader)));
}

/// Node 2 lacks only entries that were in flight a moment ago, so it must need no state transfer.
#[test]
fn a_burst_of_writes_leaves_room_for_a_follower_that_is_just_behind() {
    const BURST_LEN: usize = 1_000;

    let (leader, mut link) = elected_leader(&ModelDisk::default());
    let driver = &leader.consensus.driver;
    driver.change_replica(|replica| replica.set_retained_log_bytes(SMALL_BUDGET_BYTES));
    let mut slow_link = TestLink::connect(&leader, 2);
    slow_link.accept_append();
    let last_received = driver.inspect_replica(|replica| replica.log().last());

    for _ in 0..BURST_LEN {
        if driver.with_store_replica(|store_replica| store_replica.can_accept_proposals(OWN_ID)) {
            write(&leader, &[b'k'; 500], &mut leader.consensus.new_batch());
        }
    }
    let has_room = driver.with_store_replica(|store_replica| store_replica.has_room());
    assert!(!has_room, "the burst has not filled the small budget");
    commit_all(&leader, &mut link);
    leader.consensus.applier.apply_entries();

    let term = driver.inspect_replica(|replica| replica.log().term_at(last_received.index));
    assert_eq!(term, Some(last_received.term), "the log no longer reaches back to node 2");
}

/// Commits and applies more entries than even the larger budget has room for.
fn write_many_entries(leader: &TestNode, link: &mut TestLink) {
    for _ in 0..200 {
        write(leader, b"k", &mut leader.consensus.new_batch());
        commit_all(leader, link);
        leader.consensus.applier.apply_entries();
    }
}

/// A command grows in a buffer that doubles, and the budget does not count the unused half.
#[test]
fn a_command_in_the_log_has_no_spare_capacity() {
    let (leader, _link) = elected_leader(&ModelDisk::default());

    let command = Vec::with_capacity(1_000);
    let entry = leader.consensus.driver.change_replica(|replica| replica.propose(command));

    let payload = &entry.expect("the node is the leader").payload;
    assert_matches!(payload, Payload::Command(command) if command.capacity() == 0);
}
