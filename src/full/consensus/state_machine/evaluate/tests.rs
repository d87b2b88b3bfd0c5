//! Evaluating requests on the leader of a single-node cluster.

use std::assert_matches;
use std::collections::HashMap;

use super::*;
use crate::base::key_prefix::stored_key;
use crate::base::random::Random;
use crate::base::types::LogPosition;
use crate::base::uneven::uneven_len;
use crate::command::operation::atomic::ATOMIC_BYTES_MAX;
use crate::command::operation::{Action, Expiry, Mutation, Operation, ResultKind};
use crate::consensus::state_machine::records::changes;
use crate::consensus::state_machine::request::Proposal;
use crate::raft::{
    AppendEntries, AppendEntriesReply, AppendOutcome, Entry, Membership, Payload, PersistentState,
    Replica, WaitOutcome,
};

const FOLLOWER_ID: NodeId = 2;

const KEY: &[u8] = b"a";
const PUT_1: Mutation = Mutation::Key(Operation::put(KEY, b"1"));
const PUT_2: Mutation = Mutation::Key(Operation::put(KEY, b"2"));
const DELETE: Mutation = Mutation::Key(Operation::delete(KEY));
const INCREMENT: Mutation = Mutation::Key(Operation { key: KEY, action: Action::IncrBy(1) });

/// One value of this size fits into a request, but two do not.
const LARGE_VALUE_BYTES: usize = 40 * 1024 * 1024;

/// A ready leader and its store.
struct Leader {
    store_replica: StoreReplica,
    store: KeyValueStore,
    cluster_ms: u64,
}

impl Leader {
    fn new() -> Self {
        let mut replica = Replica::new(1, PersistentState::default(), 1_000, 1, 0);
        replica.create_cluster(Membership::single_voter(1, 1, "h:1"));
        replica.set_time(replica.first_election_delay_ms());
        replica.tick();

        let mut leader = Leader {
            store_replica: StoreReplica::new(replica),
            store: KeyValueStore::new(),
            cluster_ms: 1,
        };
        leader.commit();
        leader.apply();
        leader
    }

    /// Makes all entries durable, which commits them in a cluster of one.
    fn commit(&mut self) {
        self.store_replica.seal_open_entry();
        for record in self.store_replica.raft.take_wal_records() {
            self.store_replica.raft.mark_written(&record, 0);
        }
        self.store_replica.raft.mark_durable(LogPosition::MAX);
    }

    fn apply(&mut self) {
        for entry in self.store_replica.raft.next_committed_entries(usize::MAX) {
            for change in changes(&entry) {
                change.apply_to(&self.store);
            }
            self.store_replica.mark_applied(entry.index);
        }
    }

    fn propose(&mut self, request: &AtomicRequest) -> Proposed {
        self.store_replica.add_to_open_entry(1, request, self.cluster_ms, &self.store)
    }

    /// Handles a message with these encoded proposals, and without a read.
    fn handle_forward(&mut self, proposals: &[u8]) -> ForwardReply {
        let Leader { store_replica, store, cluster_ms } = self;
        let wants_read = false;
        let reply =
            store_replica.handle_forward(FOLLOWER_ID, wants_read, proposals, *cluster_ms, store);
        reply.expect("the proposals are valid")
    }

    /// Proposes the mutations as one request, and returns their results.
    fn execute(&mut self, mutations: &[Mutation]) -> Vec<OpResult> {
        let request = AtomicRequest { wants_results: true, ..request_of(mutations) };
        let Proposed { entry, result } = self.propose(&request);

        // Only the commit of a new entry proves that the results come from the current leader.
        let last_index = self.store_replica.raft.log().last().index;
        assert!(entry.index > last_index, "the results wait for the old entry {}", entry.index);

        match result {
            OpResult::List(results) => results,
            other => panic!("expected a list, got {other:?}"),
        }
    }

    fn unapplied_write(&self) -> Option<UnappliedWrite<'_>> {
        self.store_replica.find_unapplied(KEY)
    }

    fn unapplied_value(&self) -> Option<&[u8]> {
        self.unapplied_write()?.record()?.value
    }
}

/// A request that watches nothing, and whose client does not need the results.
fn request_of<'a>(mutations: &[Mutation<'a>]) -> AtomicRequest<'a> {
    AtomicRequest { mutations: mutations.to_vec(), ..AtomicRequest::default() }
}

/// The counters that a leader must have once its whole log is applied.
type Counters = HashMap<&'static [u8], i64>;

/// Draws a mutation and applies it to `counters`. Also returns the result that it must have.
fn draw_mutation(random: &mut Random, counters: &mut Counters) -> (Mutation<'static>, OpResult) {
    let key = if random.one_in(2) { KEY } else { b"b" };

    match random.below(10) {
        0 => {
            counters.clear();
            (Mutation::FlushAll, OpResult::Ok)
        }
        1 => {
            counters.insert(key, 1);
            (Mutation::Key(Operation::put(key, b"1")), OpResult::Ok)
        }
        2 => {
            let existed = counters.remove(key).is_some();
            (Mutation::Key(Operation::delete(key)), OpResult::Integer(existed.into()))
        }
        3 => {
            let exists = counters.contains_key(key);
            let read = Operation::read(key, ResultKind::Flag);
            (Mutation::Key(read), OpResult::Integer(exists.into()))
        }
        _ => {
            let counter = counters.entry(key).or_default();
            *counter += 1;
            let increment = Operation { key, action: Action::IncrBy(1) };
            (Mutation::Key(increment), OpResult::Integer(*counter))
        }
    }
}

/// An earlier write may be in the same request, the open entry, a sealed entry or the store.
#[test]
fn an_operation_sees_earlier_unapplied_writes() {
    const STEPS: usize = 2_000;
    const MUTATIONS_PER_REQUEST_MAX: u64 = 3;

    let mut random = Random(1);
    let mut leader = Leader::new();
    let mut counters = Counters::new();
    let mut limits_reached = LimitsReached::default();

    for step in 0..STEPS {
        match random.below(10) {
            0 => leader.apply(),
            1 => leader.commit(),
            2 | 3 => leader.store_replica.seal_open_entry(),
            4 if random.one_in(10) => {
                forward_large_requests(
                    &mut leader,
                    &mut random,
                    &mut counters,
                    &mut limits_reached,
                );
            }
            5 => check_watch(&mut leader, &mut random),
            _ => {
                let mutation_count = 1 + random.below(MUTATIONS_PER_REQUEST_MAX);
                let (mutations, expected): (Vec<_>, Vec<_>) =
                    (0..mutation_count).map(|_| draw_mutation(&mut random, &mut counters)).unzip();
                assert_eq!(leader.execute(&mutations), expected, "step {step}");
            }
        }
    }

    assert!(limits_reached.full_entries > 0, "no message needed a second entry");
    assert!(limits_reached.full_replies > 0, "every reply had room for all results");
}

/// Proposes a transaction that watches [`KEY`] at its latest version, or at one that differs in a
/// single part. Only the first may succeed.
fn check_watch(leader: &mut Leader, random: &mut Random) {
    let latest = match leader.unapplied_write() {
        Some(write) => write.record().map(|record| record.version),
        None => leader.store.version(KEY),
    };
    let Some(latest) = latest else { return };

    let watched = match random.below(3) {
        0 => latest,
        // Another write of the same entry.
        1 => Version { time: latest.time + 1, ..latest },
        // A write of another term, at the same index.
        _ => Version { origin: latest.origin + 1, ..latest },
    };
    let request = AtomicRequest { watched: vec![(KEY, Some(watched))], ..request_of(&[]) };

    let is_aborted = leader.propose(&request).result == OpResult::Null;
    assert_eq!(is_aborted, watched != latest, "{watched:?} is watched, and the key has {latest:?}");
}

/// How often the leader has had to split the work of one forwarded message.
#[derive(Default)]
struct LimitsReached {
    full_entries: u64,
    full_replies: u64,
}

/// Forwards several proposals in one message, and checks their results. Each has a random mutation,
/// and also writes and reads a value that may be empty, or too large for an entry or a reply.
///
/// Like a follower, this sends a proposal again if the reply has no result for it. If the leader
/// has executed that proposal all the same, a counter ends up too high.
fn forward_large_requests(
    leader: &mut Leader,
    random: &mut Random,
    counters: &mut Counters,
    limits_reached: &mut LimitsReached,
) {
    const PROPOSAL_COUNT: usize = 4;

    let mean_len = random.below(FORWARD_BYTES_MAX as u64) as usize;
    let get_large = Mutation::Key(Operation::read(b"large", ResultKind::OldValue));

    let mut proposals = Vec::new();
    let mut expected = Vec::new();
    for number in 0..PROPOSAL_COUNT {
        let value = vec![0; uneven_len(number, mean_len)];
        let put_large = Mutation::Key(Operation::put(b"large", &value));
        let (mutation, result) = draw_mutation(random, counters);
        let request = request_of(&[mutation, put_large, get_large]);
        proposals.push(encode_proposal(&AtomicRequest { wants_results: true, ..request }));
        expected.push(result);
    }

    let mut results = Vec::new();
    while results.len() < PROPOSAL_COUNT {
        let unanswered = &proposals[results.len()..];
        let reply = leader.handle_forward(&unanswered.concat());

        let appended = reply.appended.expect("the leader accepts at least one proposal");
        limits_reached.full_entries += appended.last_index - appended.first_index;
        if reply.results.len() < unanswered.len() {
            limits_reached.full_replies += 1;
        }

        for result in reply.results {
            let OpResult::List(list) = result else { panic!("the request failed: {result:?}") };
            results.push(list[0].clone());
        }
    }
    assert_eq!(results, expected);
}

/// Encodes a proposal that consists of one request.
fn encode_proposal(request: &AtomicRequest) -> Vec<u8> {
    let mut proposal = Proposal::default();
    proposal.push(request);
    proposal.bytes().to_vec()
}

#[test]
fn a_leader_with_too_many_unapplied_bytes_executes_nothing_until_it_has_applied_them() {
    const BUDGET_BYTES: usize = 1_000;

    let mut leader = Leader::new();
    leader.store_replica.raft.set_retained_log_bytes(BUDGET_BYTES);
    let value = vec![0; 2 * BUDGET_BYTES];
    let large = encode_proposal(&request_of(&[Mutation::Key(Operation::put(b"large", &value))]));
    assert_eq!(leader.handle_forward(&large).results.len(), 1, "a request may exceed the budget");
    leader.commit();
    let increment = encode_proposal(&request_of(&[INCREMENT]));

    let declined = leader.handle_forward(&increment);
    assert_eq!(declined.appended, None);
    assert_eq!(declined.results, []);

    leader.apply();
    assert_eq!(leader.handle_forward(&increment).results.len(), 1);
    assert_eq!(leader.unapplied_value(), Some(&b"1"[..]));
}

/// Each `APPEND` is short, but its record has the whole value, which is half a reserve.
#[test]
fn a_full_leader_gives_each_node_one_reserve_until_it_has_room_again() {
    const OTHER_NODE: NodeId = 3;

    let mut leader = Leader::new();
    leader.store_replica.raft.set_retained_log_bytes(2 * RESERVE_BYTES);
    leader.execute(&[Mutation::Key(Operation::put(KEY, &vec![0; RESERVE_BYTES / 2]))]);
    let append = Mutation::Key(Operation { key: KEY, action: Action::Append(b"x") });
    let three_appends = encode_proposal(&request_of(&[append])).repeat(3);

    for _ in 0..2 {
        while leader.store_replica.has_room() {
            leader.execute(&[append]);
        }

        assert_eq!(leader.handle_forward(&three_appends).results.len(), 2);
        assert_eq!(leader.handle_forward(&three_appends).results.len(), 0);
        assert!(leader.store_replica.can_accept_proposals(OTHER_NODE));

        leader.commit();
        leader.apply();
    }
}

#[test]
fn an_unapplied_flushall_hides_the_store() {
    use OpResult::{Integer, Ok};

    let mut leader = Leader::new();
    let stored =
        Record { version: Version::default(), key: KEY, value: Some(b"1"), expiry_ms: None };
    leader.store.apply_record(&stored);

    let results = leader.execute(&[INCREMENT, Mutation::FlushAll, INCREMENT]);
    assert_eq!(results, [Integer(2), Ok, Integer(1)]);
    assert_eq!(leader.execute(&[Mutation::FlushAll, DELETE]), [Ok, Integer(0)]);
    assert_eq!(leader.unapplied_write(), Some(UnappliedWrite::Delete));

    leader.commit();
    leader.apply();
    assert_eq!(leader.unapplied_write(), None);
    assert_eq!(leader.store.size().keys, 0);
}

#[test]
fn a_write_stays_searchable_until_its_own_entry_is_applied() {
    let mut leader = Leader::new();
    leader.execute(&[PUT_1]);
    leader.commit();
    let first_index = leader.store_replica.raft.commit_index();
    leader.execute(&[PUT_2]);
    leader.commit();
    let second_index = leader.store_replica.raft.commit_index();

    leader.store_replica.mark_applied(first_index);
    assert_eq!(leader.unapplied_value(), Some(&b"2"[..]));

    leader.store_replica.mark_applied(second_index);
    assert_eq!(leader.unapplied_write(), None);
    assert_eq!(leader.store_replica.unapplied.bytes, 0);
}

#[test]
fn a_leader_that_steps_down_forgets_its_unapplied_writes() {
    let mut leader = Leader::new();
    leader.execute(&[PUT_1]);

    leader.store_replica.raft.set_disk_failure(Some("no space left".into()));

    assert_eq!(leader.unapplied_write(), None);
}

#[test]
fn a_write_without_effect_still_gets_an_entry() {
    let mut leader = Leader::new();

    let proposed = leader.propose(&request_of(&[DELETE]));
    leader.store_replica.seal_open_entry();

    let entry =
        leader.store_replica.raft.log().get(proposed.entry.index).expect("the entry was appended");
    assert_eq!(entry.payload, Payload::Command(Vec::new()));
}

/// Commits a value that expires at `expiry_ms`, and proposes an expiry check at time 5. Returns how
/// many entries the check has added.
fn entries_added_by_expiry_check(leader: &mut Leader, expiry_ms: i64) -> u64 {
    let action = Action::Set {
        value: b"1",
        expiry: Expiry::At(expiry_ms),
        must_exist: None,
        answer: ResultKind::OkOrNull,
    };
    leader.cluster_ms = 1;
    let write = leader.propose(&request_of(&[Mutation::Key(Operation { key: KEY, action })]));
    leader.commit();

    leader.cluster_ms = 5;
    let read = Mutation::Key(Operation::read(KEY, ResultKind::Flag));
    let check = leader.propose(&request_of(&[read]));

    check.entry.index - write.entry.index
}

#[test]
fn an_expiry_check_gets_an_entry_only_if_the_value_has_expired() {
    let mut leader = Leader::new();

    assert_eq!(entries_added_by_expiry_check(&mut leader, 9), 0);
    assert!(leader.unapplied_value().is_some());

    assert_eq!(entries_added_by_expiry_check(&mut leader, 2), 1);
    assert_eq!(leader.unapplied_write(), Some(UnappliedWrite::Delete));
}

fn put_if_unchanged(watched_version: Option<Version>) -> AtomicRequest<'static> {
    AtomicRequest {
        watched: vec![(KEY, watched_version)],
        mutations: vec![PUT_1],
        wants_results: true,
        spares_other_databases: false,
    }
}

#[test]
fn a_request_is_aborted_if_a_watched_key_has_changed() {
    let mut leader = Leader::new();
    let succeeded = OpResult::List(vec![OpResult::Ok]);
    let aborted = OpResult::Null;

    // The key was watched while it did not exist. The first request creates it.
    assert_eq!(leader.propose(&put_if_unchanged(None)).result, succeeded);
    assert_eq!(leader.propose(&put_if_unchanged(None)).result, aborted);

    leader.commit();
    leader.apply();

    // The second request is aborted although the store still has the watched version.
    let version = leader.store.version(KEY);
    assert_eq!(leader.propose(&put_if_unchanged(version)).result, succeeded);
    assert_eq!(leader.propose(&put_if_unchanged(version)).result, aborted);
}

#[test]
fn a_request_whose_writes_grow_too_large_changes_nothing() {
    let mut leader = Leader::new();
    let large_value = vec![b'x'; LARGE_VALUE_BYTES];
    let put_large = Mutation::Key(Operation::put(KEY, &large_value));
    let append = Mutation::Key(Operation { key: KEY, action: Action::Append(b"y") });

    let proposed = leader.propose(&request_of(&[PUT_1, put_large, append]));

    assert_matches!(proposed.result, OpResult::Error(_));
    assert_eq!(leader.unapplied_write(), None);
}

/// A client that does not wait for the results would never see the leader's error. So the leader
/// must accept every plain write that passes `check_length`.
#[test]
fn the_largest_request_that_passes_the_length_check_is_accepted() {
    let mut leader = Leader::new();
    let large_value = vec![b'x'; LARGE_VALUE_BYTES];

    let largest = (0..=ATOMIC_BYTES_MAX - LARGE_VALUE_BYTES)
        .rev()
        .map(|second_len| {
            let first = Operation::put(b"a", &large_value);
            let second = Operation::put(b"b", &large_value[..second_len]);
            request_of(&[Mutation::Key(first), Mutation::Key(second)])
        })
        .find(|request| request.check_length().is_ok())
        .expect("some length passes the check");

    assert_eq!(leader.propose(&largest).result, OpResult::List(Vec::new()));
}

/// If the last entry is overwritten, the first may still be committed. A follower that knew only
/// of the last would tell its clients that none of their writes has happened.
#[test]
fn a_forward_reply_names_the_first_and_the_last_entry_of_its_requests() {
    let value = vec![0; OPEN_ENTRY_BYTES_MAX];
    let mut proposal = Proposal::default();
    proposal.push(&request_of(&[PUT_1]));
    proposal.push(&request_of(&[Mutation::Key(Operation::put(KEY, &value))]));

    let mut leader = Leader::new();
    let first_index = leader.store_replica.last_index_with_open() + 1;
    let appended = leader.handle_forward(proposal.bytes()).appended;

    assert_eq!(appended, Some(AppendedRange { first_index, last_index: first_index + 1 }));
}

/// The client waits for an index and a term. If the membership change took them, the client would
/// be told that its write was committed.
#[test]
fn a_membership_change_does_not_take_the_index_of_the_open_entry() {
    let mut leader = Leader::new();
    let write = leader.propose(&request_of(&[PUT_1]));

    let join = MemberChange::Join { id: 2, address: "h:2".into() };
    let change_index = leader.store_replica.change_members(&join).expect("accepted");

    assert_eq!(change_index, write.entry.index + 1);
    let entry =
        leader.store_replica.raft.log().get(write.entry.index).expect("the entry was appended");
    assert_eq!(changes(entry).count(), 1);
}

/// A busy leader makes these calls all the time. If they sealed, each write would get an entry.
#[test]
fn routine_calls_do_not_end_a_batch() {
    const PEER: NodeId = 2;
    let mut leader = Leader::new();
    let join = MemberChange::Join { id: PEER, address: "h:2".into() };
    leader.store_replica.change_members(&join).expect("accepted");
    let in_flight = leader.store_replica.next_append_entries(PEER).expect("a heartbeat is due");
    let first = leader.propose(&request_of(&[PUT_1]));

    let store_replica = &mut leader.store_replica;
    assert_eq!(store_replica.next_append_entries(PEER), None);
    assert_eq!(store_replica.raft.next_transfer_step(PEER), None);
    assert_eq!(store_replica.raft.next_request_vote(PEER), None);
    let outcome = AppendOutcome::Accepted(in_flight.last_index());
    let reply = AppendEntriesReply { term: in_flight.term, read_round: 1, outcome };
    store_replica.raft.handle_append_entries_reply(PEER, &in_flight, &reply);
    store_replica.raft.record_contact(PEER);
    store_replica.raft.start_read_round();
    store_replica.raft.mark_durable(LogPosition::MAX);
    store_replica.raft.set_disk_failure(None);
    store_replica.raft.tick();
    store_replica.raft.begin_snapshot();
    leader.apply();

    let second = leader.propose(&request_of(&[PUT_2]));
    assert_eq!(second.entry, first.entry);
}

/// The old entries have higher indexes than the new leader has applied, so their indexes alone do
/// not show that they are obsolete.
#[test]
fn a_reelected_leader_does_not_evaluate_against_entries_that_were_overwritten() {
    let mut leader = Leader::new();
    let last_committed = leader.store_replica.raft.log().last();
    for _ in 0..3 {
        leader.execute(&[INCREMENT]);
        leader.store_replica.seal_open_entry();
    }

    // Another leader replaces the three entries with its no-op. Then this node is elected again.
    let term = last_committed.term + 1;
    let noop = Entry { index: last_committed.index + 1, term, payload: Payload::Noop };
    let request = AppendEntries {
        term,
        prev_log: last_committed,
        leader_commit: last_committed.index,
        read_round: 1,
        confirmed_read_round: 0,
        entries: vec![noop.into()],
    };
    let replica = &mut leader.store_replica.raft;
    replica.handle_append_entries(2, &request).expect("accepted");
    replica.set_time(replica.next_tick_ms());
    replica.tick();
    leader.commit();
    leader.apply();

    assert_eq!(leader.store_replica.unapplied.bytes, 0);
    assert_eq!(leader.execute(&[INCREMENT]), [OpResult::Integer(1)]);
}

#[test]
fn a_flushdb_is_aborted_wherever_the_key_of_another_database_is() {
    let mut flushdb = request_of(&[Mutation::FlushAll]);
    flushdb.spares_other_databases = true;
    let other_key = stored_key(1, KEY);

    let mut leader = Leader::new();
    leader.execute(&[PUT_1, Mutation::Key(Operation::put(&other_key, b"1"))]);
    assert_eq!(leader.propose(&flushdb).result, OpResult::Null, "in the open entry");
    leader.commit();
    assert_eq!(leader.propose(&flushdb).result, OpResult::Null, "in an unapplied entry");
    leader.apply();
    assert_eq!(leader.propose(&flushdb).result, OpResult::Null, "in the store");

    leader.execute(&[Mutation::Key(Operation::delete(&other_key))]);
    leader.commit();
    leader.apply();
    assert_eq!(leader.propose(&flushdb).result, OpResult::List(Vec::new()));
    assert_eq!(leader.unapplied_write(), Some(UnappliedWrite::Delete));
}

/// The request's node never sees such a key, so it would start over for as long as the client of
/// the other database keeps writing.
#[test]
fn a_flushdb_is_not_aborted_by_a_key_that_was_set_and_deleted_again() {
    let mut flushdb = request_of(&[Mutation::FlushAll]);
    flushdb.spares_other_databases = true;
    let other_key = stored_key(1, KEY);

    for is_set_in_earlier_entry in [false, true] {
        let mut leader = Leader::new();
        leader.execute(&[Mutation::Key(Operation::put(&other_key, b"1"))]);
        if is_set_in_earlier_entry {
            leader.commit();
        }
        leader.execute(&[Mutation::Key(Operation::delete(&other_key))]);

        assert_eq!(leader.propose(&flushdb).result, OpResult::List(Vec::new()));
    }
}

/// The thread `raft-log` may be stuck in an fsync, so that nothing seals between the two terms.
#[test]
fn an_open_entry_does_not_survive_into_the_next_leadership() {
    let mut leader = Leader::new();
    let lost = leader.propose(&request_of(&[INCREMENT]));

    let replica = &mut leader.store_replica.raft;
    replica.set_disk_failure(Some("the disk hangs".into()));
    replica.set_disk_failure(None);
    replica.set_time(replica.next_tick_ms());
    replica.tick();
    assert!(replica.is_leader());

    assert_eq!(leader.execute(&[INCREMENT]), [OpResult::Integer(1)]);
    leader.commit();
    assert_eq!(leader.store_replica.raft.entry_outcome(lost.entry), WaitOutcome::Superseded);
}
