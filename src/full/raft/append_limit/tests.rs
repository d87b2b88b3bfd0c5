//! The sizes of a real leader's requests. Each test plays the followers and the clock.

use crate::base::types::NodeId;
use crate::raft::entry::ENTRY_HEADER_BYTES;
use crate::raft::{
    AppendEntries, AppendEntriesReply, AppendOutcome, Membership, PersistentState, Replica,
};

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

const LEADER: NodeId = 1;
const FOLLOWER: NodeId = 2;
const OTHER_FOLLOWER: NodeId = 3;

const ELECTION_TIMEOUT_MS: u64 = 1_000;
const QUICK_MS: u64 = 60;
const SLOW_MS: u64 = 600;

#[test]
fn requests_double_after_quick_replies_and_halve_after_slow_ones() {
    let mut leader = elect_leader(ELECTION_TIMEOUT_MS);
    propose_mib(&mut leader, 48);

    assert_eq!(send_mib(&mut leader, FOLLOWER, [QUICK_MS; 5]), [1, 2, 4, 8, 8]);
    assert_eq!(send_mib(&mut leader, FOLLOWER, [SLOW_MS; 5]), [8, 4, 2, 1, 1]);
    assert_eq!(send_mib(&mut leader, FOLLOWER, [QUICK_MS; 2]), [1, 2]);
}

#[test]
fn each_follower_has_its_own_limit() {
    let mut leader = elect_leader(ELECTION_TIMEOUT_MS);
    propose_mib(&mut leader, 16);

    assert_eq!(send_mib(&mut leader, FOLLOWER, [QUICK_MS; 3]), [1, 2, 4]);
    assert_eq!(send_mib(&mut leader, OTHER_FOLLOWER, [SLOW_MS; 2]), [1, 1]);
    assert_eq!(send_mib(&mut leader, FOLLOWER, [QUICK_MS]), [8]);
}

#[test]
fn a_quick_reply_takes_under_250_ms_and_under_a_quarter_of_the_election_timeout() {
    for (timeout_ms, slow_ms) in [(200, 50), (1_000, 250), (60_000, 250)] {
        let mut leader = elect_leader(timeout_ms);
        propose_mib(&mut leader, 8);

        let sizes = send_mib(&mut leader, FOLLOWER, [slow_ms - 1, slow_ms, 0]);

        assert_eq!(sizes, [1, 2, 1], "with an election timeout of {timeout_ms} ms");
    }
}

#[test]
fn a_request_has_at_most_an_eighth_of_the_logs_budget() {
    for (budget_mib, expected) in [(8, [1, 1, 1, 1]), (48, [1, 2, 4, 6])] {
        let mut leader = elect_leader(ELECTION_TIMEOUT_MS);
        leader.set_retained_log_bytes(budget_mib * MIB);
        propose_mib(&mut leader, 16);

        assert_eq!(send_mib(&mut leader, FOLLOWER, [QUICK_MS; 4]), expected);
    }
}

/// Otherwise an idle link would earn the highest limit, however slow it is.
#[test]
fn a_heartbeat_resets_the_limit() {
    let mut leader = elect_leader(ELECTION_TIMEOUT_MS);
    propose_mib(&mut leader, 7);
    assert_eq!(send_mib(&mut leader, FOLLOWER, [QUICK_MS; 3]), [1, 2, 4]);

    leader.set_time(leader.next_heartbeat_ms(FOLLOWER).unwrap());
    assert_eq!(send_mib(&mut leader, FOLLOWER, [QUICK_MS]), [0]);

    propose_mib(&mut leader, 8);
    assert_eq!(send_mib(&mut leader, FOLLOWER, [QUICK_MS]), [1]);
}

#[test]
fn a_failed_link_resets_the_limit() {
    let mut leader = elect_leader(ELECTION_TIMEOUT_MS);
    propose_mib(&mut leader, 16);
    assert_eq!(send_mib(&mut leader, FOLLOWER, [QUICK_MS; 3]), [1, 2, 4]);

    leader.next_append_entries(FOLLOWER).expect("the request that is lost");
    leader.handle_link_failure(FOLLOWER);

    assert_eq!(send_mib(&mut leader, FOLLOWER, [QUICK_MS]), [1]);
}

#[test]
fn an_entry_above_the_limit_is_sent_on_its_own() {
    let mut leader = elect_leader(ELECTION_TIMEOUT_MS);
    propose_entry(&mut leader, 20 * MIB);
    propose_mib(&mut leader, 16);

    assert_eq!(send_mib(&mut leader, FOLLOWER, [QUICK_MS; 2]), [20, 8]);
}

/// Returns the leader of three voters. Both followers have acknowledged its no-op.
fn elect_leader(timeout_ms: u64) -> Replica {
    let mut leader = start_replica(LEADER, timeout_ms);
    let mut voter = start_replica(FOLLOWER, timeout_ms);
    leader.set_time(leader.next_tick_ms());
    leader.tick();

    // The pre-vote comes first, and then the real vote.
    while let Some(request) = leader.next_request_vote(FOLLOWER) {
        let reply = voter.handle_request_vote(LEADER, &request).unwrap();
        leader.handle_request_vote_reply(FOLLOWER, &request, &reply);
    }

    for follower in [FOLLOWER, OTHER_FOLLOWER] {
        exchange(&mut leader, follower, 0);
    }
    leader
}

fn start_replica(id: NodeId, timeout_ms: u64) -> Replica {
    let cluster_id = 1;
    let voters = [(LEADER, "a:1"), (FOLLOWER, "b:1"), (OTHER_FOLLOWER, "c:1")];
    let state = PersistentState::with_members(Membership::with_voters(cluster_id, &voters));

    let random_seed = id;
    let now_ms = 0;
    Replica::new(id, state, timeout_ms, random_seed, now_ms)
}

/// Appends entries of 256 KiB that add up to `mib`.
fn propose_mib(leader: &mut Replica, mib: usize) {
    for _ in 0..4 * mib {
        propose_entry(leader, 256 * KIB);
    }
}

fn propose_entry(leader: &mut Replica, encoded_len: usize) {
    leader.propose(vec![0; encoded_len - ENTRY_HEADER_BYTES]).expect("this node is the leader");
}

/// Runs one exchange for each of the reply times, and returns the size of each request in MiB.
fn send_mib<const N: usize>(
    leader: &mut Replica,
    follower: NodeId,
    reply_times_ms: [u64; N],
) -> [usize; N] {
    reply_times_ms.map(|reply_ms| {
        let request = exchange(leader, follower, reply_ms);
        let bytes: usize = request.entries.iter().map(|entry| entry.encoded_len()).sum();
        assert_eq!(bytes % MIB, 0, "the request has {bytes} bytes");
        bytes / MIB
    })
}

/// Has `follower` accept the leader's next request after `reply_ms`, and returns that request.
fn exchange(leader: &mut Replica, follower: NodeId, reply_ms: u64) -> AppendEntries {
    let request = leader.next_append_entries(follower).expect("a request is due");
    leader.set_time(leader.now_ms() + reply_ms);

    let outcome = AppendOutcome::Accepted(request.last_index());
    let reply = AppendEntriesReply { term: request.term, read_round: request.read_round, outcome };
    leader.handle_append_entries_reply(follower, &request, &reply);
    request
}
