//! A follower compacts its log in the middle of a state transfer, and then crashes.
//!
//! The snapshot has the follower's old base, but a store in which some keys are already ahead. That
//! mixture never existed on any leader, so no linearizable read and no election may expose it.

use super::clients::start_follower_read;
use super::links::{FOLLOWER_TERM, TestLink, wins_pre_vote};
use super::*;

/// How many entries of [`leaders_log`] the follower has.
const SHARED_LEN: usize = 3;

fn leaders_log() -> Vec<Arc<Entry>> {
    vec![
        first_entry(FOLLOWER_TERM),
        put_entry(2, FOLLOWER_TERM, "early", "old"),
        put_entry(3, FOLLOWER_TERM, "late", "old"),
        put_entry(4, FOLLOWER_TERM, "late", "middle"),
        put_entry(5, FOLLOWER_TERM, "early", "new"),
        delete_entry(6, FOLLOWER_TERM, "late"),
        put_entry(7, FOLLOWER_TERM, "late", "new"),
    ]
}

/// Returns a restarted follower whose store has the newest write, but lacks earlier ones.
fn follower_with_half_a_transfer(log: &[Arc<Entry>]) -> TestNode {
    let disk = ModelDisk::default();
    let follower = TestNode::start(&disk);
    let shared = &log[..SHARED_LEN];
    let request = append_request(FOLLOWER_TERM, LOG_START, last_id(shared).index, shared);
    follower.append(&request).expect("accepted");

    let mut half = shared.to_vec();
    half.extend(log.last().cloned());
    follower.receive_records(FOLLOWER_TERM, &half).expect("accepted");
    follower.compact().expect("the snapshot is written");

    let restarted = TestNode::start(&disk.after_power_loss(&mut Random(0)));
    assert_eq!(restarted.recovered.base, last_id(shared));
    assert_eq!(restarted.recovered_contents["early"], b"old");
    assert_eq!(restarted.recovered_contents["late"], b"new");
    restarted
}

/// The leader had applied everything that it transferred, so any later read index covers it.
#[test]
fn a_read_waits_until_the_log_has_caught_up_with_a_half_merged_store() {
    let log = leaders_log();
    let commit_index = last_id(&log).index;
    let follower = follower_with_half_a_transfer(&log);
    let heartbeat = append_request(FOLLOWER_TERM, last_id(&log[..SHARED_LEN]), commit_index, &[]);
    follower.append(&heartbeat).expect("accepted");

    let client = start_follower_read(&follower);
    let round =
        TestLink::connect(&follower, leader_of(FOLLOWER_TERM)).give_read_index(commit_index);

    for len in SHARED_LEN..log.len() {
        assert!(client.is_held_back(), "only {len} entries are applied");

        let entries = &log[len..=len];
        let request = append_request(FOLLOWER_TERM, last_id(&log[..len]), commit_index, entries);
        let request = AppendEntries { confirmed_read_round: round.number, ..request };
        follower.append(&request).expect("accepted");
    }

    client.result().expect("the read index is applied");
    assert_eq!(contents_of(follower.consensus.applier.store()), expected_contents(&log));
}

/// The transferred entries are committed, so a majority has them, and refuses its votes.
#[test]
fn a_node_with_a_half_merged_store_campaigns_with_its_old_log_and_loses() {
    let log = leaders_log();
    let candidate = follower_with_half_a_transfer(&log);

    assert!(!wins_pre_vote(&candidate, &log));
}
