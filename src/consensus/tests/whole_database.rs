//! The commands that cover a whole database. They are tested through a `Node`, because their
//! rules are in the node and in its session.

use super::clients::serve_clients;
use super::links::{FOLLOWER_TERM, elected_leader, follower_of_node_2};
use super::reads::confirm;
use super::*;
use crate::base::key_prefix::stored_key;
use crate::command::operation::{Mutation, Operation};
use crate::consensus::state_machine::request::{AtomicRequest, Proposal};
use crate::node::ConnectionState;
use crate::raft::ReadRound;

/// An entry is applied one key at a time, so a count meanwhile could include half of an `MSET`.
#[test]
fn no_entry_is_applied_while_dbsize_counts_the_keys() {
    let (leader, _) = elected_leader(&ModelDisk::default());
    let node = serve_clients(&leader);

    thread::scope(|scope| {
        // This keeps the count from finishing.
        let _locked = node.store.lock_for_write(b"k");
        scope.spawn(|| node.count_keys(&mut ConnectionState::default()).expect("a count"));

        wait_for("the pause", || leader.consensus.applier.is_locked().then_some(()));
    });
}

/// `READONLY` allows stale reads, but `FLUSHDB` is a write. A key that it overlooked would survive.
#[test]
fn flushdb_after_readonly_deletes_a_key_that_has_not_reached_the_follower_yet() {
    const DATABASE: u8 = 1;
    let (follower, mut link) = follower_of_node_2(&ModelDisk::default());
    let node = serve_clients(&follower);
    let key = stored_key(DATABASE, b"acknowledged");
    let entry = key_entry(2, FOLLOWER_TERM, &key, Some(b"1"));

    let client = thread::spawn(move || {
        let mut state = ConnectionState::default();
        state.database = DATABASE;
        state.set_allows_stale_reads(true);
        node.flush_database(&mut state)
    });

    let request = wait_for("a request on the link", || {
        assert!(!client.is_finished(), "the follower has found nothing to delete");
        link.try_receive()
    });
    let asks_for_read_index = matches!(request, PeerRequest::Forward { wants_read: true, .. });
    assert!(asks_for_read_index, "the follower has listed the keys of its stale store");

    let round = ReadRound { term: FOLLOWER_TERM, number: 1 };
    link.reply_with_read_index(round, entry.index);
    confirm(&follower, round);
    let prev_log = EntryId { index: 1, term: FOLLOWER_TERM };
    follower.append(&append_request(FOLLOWER_TERM, prev_log, 2, &[entry])).expect("accepted");

    let mutations = vec![Mutation::Key(Operation::delete(&key))];
    let mut delete = Proposal::default();
    delete.push(&AtomicRequest { mutations, wants_results: true, ..AtomicRequest::default() });
    let proposals = delete.bytes().to_vec();
    assert_eq!(link.receive(), PeerRequest::Forward { wants_read: false, proposals });

    link.report_appended(3);
    client.join().expect("the client does not panic").expect("the leader has appended the delete");
}
