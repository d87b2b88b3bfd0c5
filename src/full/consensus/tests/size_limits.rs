//! Writes that do not fit into one entry, one request, or one message to the leader.

use super::clients::{TestClient, assert_fails_with, finish, serve_clients, set_request};
use super::links::{FOLLOWER_TERM, commit_all, depose, elected_leader, follower_of_node_2};
use super::*;
use crate::command::operation::{Mutation, Operation};
use crate::consensus::session::EXPIRED_KEYS_PER_REQUEST;
use crate::consensus::state_machine::evaluate::OPEN_ENTRY_BYTES_MAX;
use crate::consensus::state_machine::request::{AtomicRequest, FORWARD_BYTES_MAX, Proposal};
use crate::node::ConnectionState;
use crate::node::scan::ScanOptions;
use crate::peers::messages::raft_messages::AppendedRange;

/// The entries in which the leader of a test's follower has put the writes of its client.
const ENTRIES: AppendedRange = AppendedRange { first_index: 2, last_index: 3 };

/// Returns a request that sets all `keys` to `value`, and whose client needs no result.
fn mset_request<'a>(keys: &[&'a str], value: &'a [u8]) -> AtomicRequest<'a> {
    let mut request = AtomicRequest::default();
    for key in keys {
        request.mutations.push(Mutation::Key(Operation::put(key.as_bytes(), value)));
    }
    request
}

/// Commits `committed_count` of the two [`ENTRIES`], and has a new leader replace the rest. Checks
/// that the client's reply is true of both entries.
fn check_reply(follower: &TestNode, client: TestClient<()>, committed_count: u64) {
    assert!(client.is_held_back(), "nothing is committed yet");

    let prev_log = EntryId { index: 1, term: FOLLOWER_TERM };
    let entries = [
        put_entry(ENTRIES.first_index, FOLLOWER_TERM, "first", "1"),
        put_entry(ENTRIES.last_index, FOLLOWER_TERM, "second", "1"),
    ];
    let commit_index = prev_log.index + committed_count;
    let request = append_request(FOLLOWER_TERM, prev_log, commit_index, &entries);
    follower.append(&request).expect("accepted");
    depose(follower);

    match committed_count {
        0 => assert_fails_with(client.result(), "(not stored)"),
        1 => assert_fails_with(client.result(), "outcome unknown"),
        _ => client.result().expect("both entries are committed"),
    }
}

/// The leader names the entries of a whole message, so the write may be in either of them.
#[test]
fn a_forwarded_write_is_reported_as_not_stored_only_if_all_its_entries_are_replaced() {
    for committed_count in 0..=2 {
        let (follower, mut link) = follower_of_node_2(&ModelDisk::default());
        let mut batch = follower.consensus.new_batch();
        batch.write(&mset_request(&["first"], b"1")).expect("there is a leader");
        let client = finish(&follower, batch);

        link.receive();
        link.report_range(ENTRIES, OpResult::List(Vec::new()));

        check_reply(&follower, client, committed_count);
    }
}

/// The last write would fit into the first message, but must not overtake the large one before it.
#[test]
fn a_long_pipeline_is_forwarded_in_order_and_its_reply_depends_on_every_message() {
    static VALUE: [u8; FORWARD_BYTES_MAX / 2] = [0; _];

    for committed_count in 0..=2 {
        let (follower, mut link) = follower_of_node_2(&ModelDisk::default());
        let client = TestClient::spawn(&follower, |consensus| {
            let mut batch = consensus.new_batch();
            for key in ["first", "second"] {
                batch.write(&mset_request(&[key], &VALUE))?;
                batch.write(&mset_request(&[key], b"1"))?;
            }
            batch.finish()
        });

        for (key, index) in [("first", ENTRIES.first_index), ("second", ENTRIES.last_index)] {
            let mut proposal = Proposal::default();
            proposal.push(&mset_request(&[key], &VALUE));
            proposal.push(&mset_request(&[key], b"1"));
            let proposals = proposal.bytes().to_vec();

            let expected = PeerRequest::Forward { wants_read: false, proposals };
            assert!(link.receive() == expected, "the {key} key needs a message of its own");
            link.report_appended(index);
        }

        check_reply(&follower, client, committed_count);
    }
}

/// The entry of a large `MSET` is built before its index is known, and gets its versions later.
#[test]
fn a_large_mset_takes_effect_between_the_writes_before_and_after_it() {
    const ENTRY_COUNT: usize = 3;

    let (leader, mut link) = elected_leader(&ModelDisk::default());
    let value = vec![0; OPEN_ENTRY_BYTES_MAX / 2];
    let large_mset = mset_request(&["before", "after"], &value);
    assert!(large_mset.len() > OPEN_ENTRY_BYTES_MAX);

    let mut batch = leader.consensus.new_batch();
    for request in [set_request(b"before"), large_mset, set_request(b"after")] {
        batch.write(&request).expect("the node is the leader");
    }

    // The large entry shares its AppendEntries with neither of the others.
    let client = finish(&leader, batch);
    for _ in 0..ENTRY_COUNT {
        assert!(client.is_held_back(), "the follower lacks an entry");
        commit_all(&leader, &mut link);
    }
    client.result().expect("all entries are committed");

    leader.consensus.applier.apply_entries();
    let contents = contents_of(leader.consensus.applier.store());
    assert!(contents["before"] == value, "the `MSET` has lost to an earlier write");
    assert!(contents["after"] == b"1", "the `MSET` has overwritten a later write");
}

#[test]
fn a_listing_leaves_out_more_expired_keys_than_one_request_can_delete() {
    let (leader, mut link) = elected_leader(&ModelDisk::default());
    let node = serve_clients(&leader);
    let version = Version::from_raft(1, 0, FOLLOWER_TERM);
    let lasting = Record { version, key: b"lasting", value: Some(b"1"), expiry_ms: None };
    node.store.apply_record(&lasting);
    for number in 0..=EXPIRED_KEYS_PER_REQUEST {
        let key = format!("expired{number}");
        node.store.apply_record(&Record { key: key.as_bytes(), expiry_ms: Some(1), ..lasting });
    }

    let client = TestClient::spawn(&leader, move |_| {
        let all_keys = ScanOptions::scan(0, 2 * EXPIRED_KEYS_PER_REQUEST, None);
        node.list(all_keys, &mut ConnectionState::default())
    });
    while client.is_held_back() {
        commit_all(&leader, &mut link);
    }

    let page = client.result().expect("the deletes are committed");
    assert_eq!(page.keys, [Box::from(lasting.key)]);
    assert_eq!(page.next, 0, "the listing is complete");
}
