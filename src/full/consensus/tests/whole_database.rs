//! The commands that cover a whole database.

use super::clients::serve_clients;
use super::links::{FOLLOWER_TERM, elected_leader, follower_of_node_2};
use super::reads::confirm;
use super::*;
use crate::base::key_prefix::stored_key;
use crate::command::operation::{Mutation, Operation};
use crate::consensus::state_machine::request::{AtomicRequest, Proposal};
use crate::node::ConnectionState;
use crate::raft::ReadRound;
use crate::store::digest::{key_hash, shard_of};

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

/// Likewise, a backup could have half of an `MSET`. Real clients rarely hit that moment.
#[test]
fn no_entry_is_applied_while_an_export_begins() {
    let (leader, _) = elected_leader(&ModelDisk::default());
    let node = serve_clients(&leader);

    thread::scope(|scope| {
        // An export begins by locking every shard, so this holds it up.
        let _locked = node.store.lock_for_write(b"k");
        scope
            .spawn(|| node.begin_export(None, &mut ConnectionState::default()).expect("an export"));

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

/// A read that has already found nothing to apply can lock its shard at any point of a flush.
#[test]
fn a_key_that_one_entry_flushes_and_sets_again_is_never_missing() {
    // A flush visits the shards in ascending order.
    let mut keys = ["a", "b", "c"];
    keys.sort_by_key(|key| shard_of(key_hash(key.as_bytes())));
    let [reloaded_key, flushed_key, locked_key] = keys;

    let node = TestNode::start(&ModelDisk::default());
    let store = node.consensus.applier.store();
    let old_entries =
        [first_entry(1), put_entry(2, 1, reloaded_key, "old"), put_entry(3, 1, flushed_key, "old")];
    node.append(&append_request(1, LOG_START, 3, &old_entries)).expect("accepted");
    let reload = append_request(1, last_id(&old_entries), 4, &[reload_entry(4, 1, reloaded_key)]);

    thread::scope(|scope| {
        // This stops the flush after it has passed the other two keys.
        let _locked = store.lock_for_read(locked_key.as_bytes());
        scope.spawn(|| node.append(&reload).expect("accepted"));
        wait_for("the flush", || store.version(flushed_key.as_bytes()).is_none().then_some(()));

        assert!(store.version(reloaded_key.as_bytes()).is_some(), "the key is missing");
    });

    assert_eq!(contents_of(store), Contents::from([(reloaded_key.into(), b"new".into())]));
}

#[test]
fn a_batch_with_two_flushes_keeps_only_the_keys_after_the_second() {
    let node = TestNode::start(&ModelDisk::default());
    let entries = [first_entry(1), reload_entry(2, 1, "between"), reload_entry(3, 1, "after")];

    node.append(&append_request(1, LOG_START, 3, &entries)).expect("accepted");

    assert_eq!(contents_of(node.consensus.applier.store()), expected_contents(&entries));
}

/// Returns the entry of a transaction that flushes the store, and then sets `key` to `new`.
fn reload_entry(index: Index, term: Term, key: &str) -> Arc<Entry> {
    let mut records = Vec::new();
    RaftRecord::FlushAll(Version::from_raft(index, 0, term)).encode(&mut records);

    let version = Version::from_raft(index, 1, term);
    Record { version, key: key.as_bytes(), value: Some(b"new"), expiry_ms: None }
        .encode(&mut records);
    Arc::new(Entry { index, term, payload: Payload::Command(records) })
}
