//! When a write waits for the applier: only while more entries are committed than fit into a batch.
//!
//! Each test stalls the applier in its first batch, lets a client finish, and counts the committed
//! entries that are not applied at the moment of the acknowledgment.

use super::clients::{TestClient, plain_set, prepare_linearizable_read, script_call, write};
use super::links::{FOLLOWER_TERM, TestLink, commit_all, elected_leader, follower_of_node_2};
use super::*;
use crate::consensus::applier::APPLY_BATCH_BYTES;
use crate::consensus::clients::forward_script;
use crate::protocol::script::ScriptOutcome;
use crate::raft::Replica;

/// The first two unapplied entries set these keys. Once the store has the first, the applier has
/// chosen its batch. It then stalls, because the test has locked the second.
const FIRST_KEY: &str = "first";
const LOCKED_KEY: &str = "locked";

#[test]
fn a_write_at_the_leader_waits_for_a_backlog() {
    let (leader, mut link) = elected_leader(&ModelDisk::default());
    commit_first_entries(&leader, &mut link);
    commit_two_large_entries(&leader, &mut link);

    let mut batch = leader.consensus.new_batch();
    write(&leader, b"own", &mut batch);
    commit_all(&leader, &mut link);

    assert_eq!(unapplied_at_reply(&leader, move || batch.finish(), || ()), 0);
}

#[test]
fn a_write_at_a_follower_waits_for_a_backlog_but_the_reply_to_the_leader_does_not() {
    let (follower, mut link) = follower_with_backlog();
    let mut batch = follower.consensus.new_batch();
    batch.write(&plain_set(b"own", b"1")).expect("the write is buffered");

    let commit = || commit_forwarded(&follower, &mut link, OpResult::List(Vec::new()));
    assert_eq!(unapplied_at_reply(&follower, move || batch.finish(), commit), 0);
}

#[test]
fn a_forwarded_script_waits_for_a_backlog() {
    let (follower, mut link) = follower_with_backlog();
    let mut batch = follower.consensus.new_batch();
    let run_script = move || {
        forward_script::forward(&script_call("redis.call('SET', 'own', 1)"), &mut batch)?;
        batch.finish()
    };

    let outcome = ScriptOutcome::Appended(b"$-1\r\n".to_vec());
    let commit = || commit_forwarded(&follower, &mut link, outcome.into_result());
    assert_eq!(unapplied_at_reply(&follower, run_script, commit), 0);
}

#[test]
fn a_write_does_not_wait_for_a_single_batch_even_after_a_backlog() {
    let (leader, mut link) = elected_leader(&ModelDisk::default());
    commit_two_large_entries(&leader, &mut link);
    leader.consensus.applier.apply_entries();

    commit_first_entries(&leader, &mut link);
    let mut batch = leader.consensus.new_batch();
    write(&leader, b"own", &mut batch);

    let commit = || commit_all(&leader, &mut link);
    assert_eq!(unapplied_at_reply(&leader, move || batch.finish(), commit), 3);
}

/// A read has already waited for the entries that it needs, and adds none.
#[test]
fn a_read_does_not_wait_for_a_backlog_that_is_newer_than_itself() {
    let (leader, mut link) = elected_leader(&ModelDisk::default());
    let mut batch = leader.consensus.new_batch();
    prepare_linearizable_read(&mut batch).expect("the node is the leader");
    commit_first_entries(&leader, &mut link);
    commit_two_large_entries(&leader, &mut link);

    let confirm_read = || {
        // An AppendEntries from before the start of the read round would not confirm it.
        let driver = &leader.consensus.driver;
        wait_for("the read round", || (driver.count_waiters() > 0).then_some(()));
        link.accept_append();
    };
    assert_eq!(unapplied_at_reply(&leader, move || batch.finish(), confirm_read), 4);
}

fn commit_first_entries(leader: &TestNode, link: &mut TestLink) {
    for key in [FIRST_KEY, LOCKED_KEY] {
        write(leader, key.as_bytes(), &mut leader.consensus.new_batch());
        commit_all(leader, link);
    }
}

/// Each of the two fills a batch of the applier.
fn commit_two_large_entries(leader: &TestNode, link: &mut TestLink) {
    let large_value = vec![b'v'; APPLY_BATCH_BYTES];
    for _ in 0..2 {
        let request = plain_set(b"large", &large_value);
        leader.consensus.new_batch().write(&request).expect("the node is the leader");
        commit_all(leader, link);
    }
}

/// Returns a follower whose entries 2 to 5 are committed, and fill more than one batch.
fn follower_with_backlog() -> (TestNode, TestLink) {
    let (follower, link) = follower_of_node_2(&ModelDisk::default());

    let large_value = "v".repeat(APPLY_BATCH_BYTES);
    let entries = [
        put_entry(2, FOLLOWER_TERM, FIRST_KEY, "1"),
        put_entry(3, FOLLOWER_TERM, LOCKED_KEY, "1"),
        put_entry(4, FOLLOWER_TERM, "large", &large_value),
        put_entry(5, FOLLOWER_TERM, "large", &large_value),
    ];
    append_committed(&follower, &entries);
    (follower, link)
}

/// Plays the leader, which commits the next forwarded request as entry 6.
fn commit_forwarded(follower: &TestNode, link: &mut TestLink, result: OpResult) {
    link.receive();
    link.report_result(6, result);

    // The applier is stalled, so this would never return if the follower's reply waited for it.
    append_committed(follower, &[put_entry(6, FOLLOWER_TERM, "own", "1")]);
}

/// Sends `entries` to a follower, and tells it that they are committed.
fn append_committed(follower: &TestNode, entries: &[Arc<Entry>]) {
    let previous = EntryId { index: entries[0].index - 1, term: FOLLOWER_TERM };
    let request = append_request(FOLLOWER_TERM, previous, last_id(entries).index, entries);

    // `TestNode::append` would also apply the entries.
    let request = PeerRequest::Append(encode_append_entries(&request));
    follower.request(leader_of(FOLLOWER_TERM), request).expect("accepted");
}

/// Runs a client beside a stalled applier, while `play_peer` answers the node's requests. The
/// applier resumes once the client has finished, or waits for it. Returns the number of committed
/// entries that were not applied when the client finished.
fn unapplied_at_reply(
    node: &TestNode,
    run_client: impl FnOnce() -> Result<()> + Send + 'static,
    play_peer: impl FnOnce(),
) -> u64 {
    let applier = &node.consensus.applier;
    let count_unapplied = |replica: &Replica| replica.commit_index() - replica.applied_index();

    thread::scope(|scope| {
        let stall = applier.store().lock_for_write(LOCKED_KEY.as_bytes());
        scope.spawn(|| applier.apply_entries());
        wait_for("the applier's first batch", || applier.store().version(FIRST_KEY.as_bytes()));

        let client = TestClient::spawn(node, move |consensus| {
            run_client()?;
            Ok(consensus.driver.inspect_replica(count_unapplied))
        });
        play_peer();
        wait_for("the client to finish or to wait for the applier", || {
            (client.is_finished() || applier.has_next_in_line()).then_some(())
        });

        drop(stall);
        client.wait_for_result().expect("the batch succeeds")
    })
}
