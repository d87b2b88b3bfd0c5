//! The order in which a full leader admits the writes that wait for it.
//!
//! Each client starts only once the previous one is known to wait, so their ages do not depend on
//! the scheduler.

use std::assert_matches;

use super::clients::{
    TestClient, assert_fails_with, plain_set, script_call, set_request, start_follower_read, write,
};
use super::links::{TestLink, commit_all, depose, elected_leader, follower_of_node_2};
use super::*;
use crate::consensus::clients::forward_queue::LeaderRequest;
use crate::consensus::clients::forward_script;
use crate::consensus::state_machine::request::{
    AtomicRequest, FORWARD_BYTES_MAX, ProposalContent, decode_proposals,
};
use crate::protocol::script::ScriptOutcome;

/// What a client sends.
#[derive(Clone, Copy)]
enum Request {
    /// A small `SET`, which needs no result.
    Small,
    /// A `SET` that fills a message to the leader, and is too large for the open entry.
    Large,
    /// A transaction, which needs its results.
    Transaction,
    /// A transaction that is aborted, and then its second attempt, as a script sends them.
    Retried,
}

fn start_client(node: &TestNode, key: &'static str, kind: Request) -> TestClient<()> {
    TestClient::spawn(node, move |consensus| {
        let key = key.as_bytes();
        let large_value = vec![0; FORWARD_BYTES_MAX];
        let mut batch = consensus.new_batch();

        let request = match kind {
            Request::Small => plain_set(key, b"1"),
            Request::Large => plain_set(key, &large_value),
            Request::Transaction => set_request(key),
            Request::Retried => {
                let watched = vec![(key, Some(Version::from_raft(1, 0, 1)))];
                batch.write(&AtomicRequest { watched, ..set_request(key) })?;
                set_request(key)
            }
        };
        batch.write(&request)?;
        batch.finish()
    })
}

/// Starts a client, and returns once its write is in the leader's line or the follower's queue.
fn line_up(node: &TestNode, key: &'static str, kind: Request) -> TestClient<()> {
    let count_before = count_waiting(node);
    let client = start_client(node, key, kind);

    wait_for("the write to line up", || {
        let is_in_log = node
            .consensus
            .driver
            .with_store_replica(|replica| replica.find_unapplied(key.as_bytes()).is_some());
        assert!(!is_in_log, "{key} has skipped the line");
        (count_waiting(node) > count_before).then_some(())
    });
    client
}

fn count_waiting(node: &TestNode) -> usize {
    let forwarder = &node.consensus.forwarder;
    forwarder.waiting_line().count() + forwarder.queue().count()
}

fn wait_until_waiting(node: &TestNode, count: usize) {
    wait_for("the requests to line up or move on", || (count_waiting(node) == count).then_some(()));
}

/// Ends the clients that are still waiting for a commit.
fn stop(node: &TestNode) {
    node.consensus.driver.stop(Instant::now() + TEST_TIMEOUT).expect("no thread hangs");
}

/// Starts a leader with one unapplied entry, which exceeds even the hard limit of its budget.
fn full_leader() -> (TestNode, TestLink) {
    let (leader, link) = elected_leader(&ModelDisk::default());
    write(&leader, b"filler", &mut leader.consensus.new_batch());
    set_budget(&leader, 1);
    (leader, link)
}

fn set_budget(leader: &TestNode, bytes: usize) {
    leader.consensus.driver.change_replica(|replica| replica.set_retained_log_bytes(bytes));
}

/// Returns `keys` in the order of their writes in the leader's log.
fn sort_by_log_order<const N: usize>(
    leader: &TestNode,
    mut keys: [&'static str; N],
) -> [&'static str; N] {
    keys.sort_by_key(|key| {
        wait_for("the write to be admitted", || {
            leader.consensus.driver.with_store_replica(|store_replica| {
                let record = store_replica.find_unapplied(key.as_bytes())?.record()?;
                Some(record.version.raft_order())
            })
        })
    });
    keys
}

/// Returns the keys of the writes in the follower's next message.
fn receive_keys(link: &mut TestLink) -> Vec<String> {
    let PeerRequest::Forward { proposals, .. } = link.receive() else {
        panic!("the node is not a follower");
    };

    let mut keys = Vec::new();
    for content in decode_proposals(&proposals).expect("valid proposals") {
        let ProposalContent::Requests(requests) = content else {
            keys.push("a script".into());
            continue;
        };
        for request in requests {
            let operation = request.mutations[0].operation().expect("a write of one key");
            keys.push(String::from_utf8_lossy(operation.key).into_owned());
        }
    }
    keys
}

#[test]
fn a_leader_admits_writes_of_every_kind_oldest_first() {
    let (leader, _link) = full_leader();
    line_up(&leader, "a", Request::Large);
    line_up(&leader, "b", Request::Small);
    line_up(&leader, "c", Request::Transaction);
    line_up(&leader, "d", Request::Large);
    line_up(&leader, "e", Request::Small);

    set_budget(&leader, RETAINED_LOG_BYTES);

    let by_age = ["a", "b", "c", "d", "e"];
    assert_eq!(sort_by_log_order(&leader, by_age), by_age);
    stop(&leader);
}

#[test]
fn applying_entries_lets_the_waiting_write_succeed() {
    let (leader, mut link) = full_leader();
    let client = line_up(&leader, "a", Request::Small);

    commit_all(&leader, &mut link);
    leader.consensus.applier.apply_entries();
    assert!(client.is_held_back(), "the write is not committed yet");
    commit_all(&leader, &mut link);

    client.result().expect("the write is committed");
}

#[test]
fn large_writes_use_up_the_leaders_reserve_and_leave_that_of_a_follower() {
    let (leader, _link) = elected_leader(&ModelDisk::default());
    set_budget(&leader, 2 * FORWARD_BYTES_MAX);
    let value = vec![0; FORWARD_BYTES_MAX];

    for _ in 0..2 {
        leader.consensus.new_batch().write(&plain_set(b"k", &value)).expect("accepted");
    }

    leader.consensus.driver.with_store_replica(|store_replica| {
        assert!(!store_replica.can_accept_proposals(OWN_ID));
        assert!(store_replica.can_accept_proposals(2));
    });
}

#[test]
fn new_writes_line_up_even_if_there_is_room_but_a_begun_batch_goes_on() {
    let (leader, _link) = elected_leader(&ModelDisk::default());
    let mut batch = leader.consensus.new_batch();
    write(&leader, b"first", &mut batch);

    // The test takes the front of the line, so that the line cannot move.
    let now = Instant::now();
    let line = leader.consensus.forwarder.waiting_line();
    let ticket = line.wait_for_turn(now, now);
    line.note_full();
    line_up(&leader, "small", Request::Small);
    line_up(&leader, "large", Request::Large);
    batch.write(&plain_set(b"second", b"1")).expect("the leader has room");
    drop(ticket);

    let by_age = ["first", "second", "small", "large"];
    assert_eq!(sort_by_log_order(&leader, by_age), by_age);
    stop(&leader);
}

#[test]
fn the_line_is_blocked_until_the_last_write_that_has_lacked_room_leaves() {
    let (leader, _link) = full_leader();
    let line = leader.consensus.forwarder.waiting_line();
    line_up(&leader, "a", Request::Small);
    wait_for("a blocked write", || line.has_blocked_write().then_some(()));

    set_budget(&leader, RETAINED_LOG_BYTES);
    let now = Instant::now();
    wait_until_waiting(&leader, 0);
    let _latecomer = line.wait_for_turn(now, now).expect("the line is empty");

    assert!(!line.has_blocked_write());
    stop(&leader);
}

#[test]
fn a_write_that_times_out_leaves_the_line_and_an_older_one_goes_to_the_front() {
    let (leader, _link) = elected_leader(&ModelDisk::default());
    let line = leader.consensus.forwarder.waiting_line();
    let deadline = Instant::now();
    let [old, middle, new] = [1, 2, 3].map(|seconds| deadline + Duration::from_secs(seconds));
    let _ticket = line.wait_for_turn(middle, deadline).expect("the line is empty");

    assert!(line.wait_for_turn(new, deadline).is_none());
    assert_eq!(line.count(), 1);
    assert!(line.wait_for_turn(old, deadline).is_some());
}

#[test]
fn a_stopping_leader_refuses_the_writes_in_its_line() {
    let (leader, _link) = full_leader();
    let kinds = [Request::Small, Request::Large, Request::Transaction];
    let clients = kinds.map(|kind| line_up(&leader, "k", kind));

    leader.consensus.driver.mark_stopping();

    for client in clients {
        assert_fails_with(client.wait_for_result(), "not stored");
    }
}

#[test]
fn a_deposed_leader_forwards_the_writes_in_its_line_oldest_first() {
    let (leader, _link) = full_leader();
    line_up(&leader, "a", Request::Small);
    line_up(&leader, "b", Request::Transaction);

    depose(&leader);
    let queue = leader.consensus.forwarder.queue();
    wait_for("both writes to be queued", || (queue.count() == 2).then_some(()));

    let successor = leader.consensus.driver.known_leader().expect("there is a new leader");
    assert_eq!(receive_keys(&mut TestLink::connect(&leader, successor)), ["a", "b"]);
}

#[test]
fn a_follower_offers_a_declined_write_again_before_any_newer_one() {
    let (follower, mut link) = follower_of_node_2(&ModelDisk::default());
    line_up(&follower, "a", Request::Large);
    line_up(&follower, "b", Request::Transaction);
    line_up(&follower, "c", Request::Small);

    assert_eq!(receive_keys(&mut link), ["a"]);
    link.decline();
    wait_until_waiting(&follower, 3);
    link.end_pause();
    assert_eq!(receive_keys(&mut link), ["a"]);
    link.report_appended(2);

    // The leader accepts only the first write of the next message.
    assert_eq!(receive_keys(&mut link), ["b", "c"]);
    line_up(&follower, "d", Request::Small);
    link.report_appended(3);
    wait_until_waiting(&follower, 2);
    link.end_pause();
    assert_eq!(receive_keys(&mut link), ["c", "d"]);
    stop(&follower);
}

#[test]
fn the_second_attempt_of_an_aborted_write_keeps_its_age() {
    let (follower, mut link) = follower_of_node_2(&ModelDisk::default());
    line_up(&follower, "old", Request::Retried);
    assert_eq!(receive_keys(&mut link), ["old"]);
    line_up(&follower, "new", Request::Small);

    link.report_conflict(2);
    wait_until_waiting(&follower, 2);

    assert_eq!(receive_keys(&mut link), ["old", "new"]);
    stop(&follower);
}

#[test]
fn a_script_keeps_its_age_until_it_is_appended() {
    let (follower, mut link) = follower_of_node_2(&ModelDisk::default());
    TestClient::spawn(&follower, |consensus| {
        let mut batch = consensus.new_batch();
        batch.write(&set_request(b"aborted"))?;
        for _ in 0..3 {
            forward_script::forward(&script_call("return"), &mut batch)?;
        }
        batch.write(&set_request(b"next"))
    });
    assert_eq!(receive_keys(&mut link), ["aborted"]);
    line_up(&follower, "large", Request::Large);
    link.report_conflict(2);

    for outcome in
        [ScriptOutcome::Deferred, ScriptOutcome::Declined, ScriptOutcome::Appended(Vec::new())]
    {
        wait_until_waiting(&follower, 2);
        assert_ne!(receive_keys(&mut link), ["large"]);
        link.report_result(2, outcome.into_result());
    }

    wait_until_waiting(&follower, 2);
    assert_eq!(receive_keys(&mut link), ["large"]);
    stop(&follower);
}

#[test]
fn a_removal_passes_the_queued_writes_and_is_sent_alone() {
    let (follower, mut link) = follower_of_node_2(&ModelDisk::default());
    line_up(&follower, "a", Request::Small);
    start_follower_read(&follower);
    TestClient::spawn(&follower, |consensus| {
        let deadline = consensus.forwarder.request_deadline();
        Ok(consensus.forwarder.send_to_leader(&LeaderRequest::RemoveMember(3), deadline))
    });
    wait_until_waiting(&follower, 3);

    assert_eq!(link.receive(), PeerRequest::Remove { node_id: 3 });
    assert_eq!(count_waiting(&follower), 2);
    stop(&follower);
}

#[test]
fn a_followers_reads_wait_neither_for_queued_writes_nor_for_the_pause() {
    let (follower, mut link) = follower_of_node_2(&ModelDisk::default());
    line_up(&follower, "a", Request::Large);
    line_up(&follower, "b", Request::Large);
    start_follower_read(&follower);
    wait_until_waiting(&follower, 3);

    assert_matches!(link.receive(), PeerRequest::Forward { wants_read: true, .. });
    link.decline();
    wait_until_waiting(&follower, 3);

    let only_a_read = PeerRequest::Forward { wants_read: true, proposals: Vec::new() };
    assert!(link.try_receive() == Some(only_a_read), "the read is not sent by itself");
    stop(&follower);
}

#[test]
fn a_reply_that_is_merely_too_large_causes_no_pause() {
    let (follower, mut link) = follower_of_node_2(&ModelDisk::default());
    line_up(&follower, "a", Request::Transaction);
    line_up(&follower, "b", Request::Transaction);
    assert_eq!(receive_keys(&mut link), ["a", "b"]);

    link.report_result(2, OpResult::List(vec![OpResult::Bytes(vec![0; 2 * FORWARD_BYTES_MAX])]));
    wait_until_waiting(&follower, 1);

    assert!(link.try_receive().is_some(), "the link has paused");
    stop(&follower);
}

#[test]
fn a_stopping_follower_gives_up_all_queued_writes_once_the_leader_declines_one() {
    let (follower, mut link) = follower_of_node_2(&ModelDisk::default());
    let clients = ["a", "b"].map(|key| line_up(&follower, key, Request::Large));
    follower.consensus.driver.mark_stopping();

    assert_eq!(receive_keys(&mut link), ["a"]);
    link.decline();

    assert_eq!(count_waiting(&follower), 0);
    for client in clients {
        assert_fails_with(client.wait_for_result(), "not stored");
    }
}
