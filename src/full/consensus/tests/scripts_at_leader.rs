//! What a leader does with the scripts that a follower forwards. The test plays the follower, and
//! can make something happen just before or after a run of the real interpreter.

use std::cell::{Cell, RefCell};

use super::clients::{script_call, serve_clients_with, set_request, write};
use super::links::{TestLink, commit_all, depose, elect, elected_leader};
use super::*;
use crate::command::args::OwnedArgs;
use crate::command::operation::{Mutation, Operation, ResultKind};
use crate::config::VALUE_BYTES_MAX;
use crate::consensus::clients::run_scripts::Interpreter;
use crate::consensus::peer_requests::PeerRequests;
use crate::consensus::state_machine::request::{AtomicRequest, FORWARD_BYTES_MAX, Proposal};
use crate::node::{ConnectionState, Node};
use crate::peers::messages::raft_messages::{AppendedRange, ForwardReply};
use crate::protocol::script::{ScriptCall, ScriptOutcome, ScriptResult, ScriptWrite};

const INCREMENT: &str = "return redis.call('INCR', 'k')";
const READ: &str = "return redis.call('GET', 'k')";

/// Scripts with several keys, each of which returns 1 if `k` exists.
const SCRIPTS_THAT_ONLY_READ_K: [&str; 3] = [
    "return redis.call('EXISTS', 'k', 'z')",
    "return redis.call('EXISTS', 'a', 'k')",
    "redis.call('SET', 'a', 1) return redis.call('EXISTS', 'k')",
];

const FOLLOWER_ID: NodeId = 3;
const MEMORY_BYTES_MAX: u64 = 1_000;

/// The moments at which a test can interfere with a script.
#[derive(Clone, Copy, PartialEq)]
enum Moment {
    BeforeRun,
    BeforeAppend,
}

struct Scene {
    leader: TestNode,
    node: Node,
    link: RefCell<TestLink>,
    time_slice: Duration,
}

impl Scene {
    /// Starts a leader that has time for every script.
    fn start() -> Scene {
        let (leader, link) = elected_leader(&ModelDisk::default());
        let mut configuration = leader.consensus.configuration.clone();
        configuration.memory_bytes_max = MEMORY_BYTES_MAX;

        let node = serve_clients_with(&leader, configuration);
        Scene { leader, node, link: RefCell::new(link), time_slice: TEST_TIMEOUT }
    }

    fn forward(&self, requests: &[Proposal]) -> ForwardReply {
        self.forward_with(requests, |_| ()).expect("the leader replies")
    }

    fn forward_with(
        &self,
        requests: &[Proposal],
        interfere: impl Fn(Moment),
    ) -> Result<ForwardReply> {
        self.forward_to(requests, &|call, reads| {
            interfere(Moment::BeforeRun);
            let result = self.node.interpreter.run_for_follower(&self.node, call, reads);
            interfere(Moment::BeforeAppend);
            result
        })
    }

    /// Sends one message, which has these proposals and asks for a read index.
    fn forward_to(&self, requests: &[Proposal], interpreter: &Interpreter) -> Result<ForwardReply> {
        let proposals = requests.iter().map(Proposal::bytes).collect::<Vec<_>>().concat();
        let message = PeerRequest::Forward { wants_read: true, proposals };

        let handler = PeerRequests {
            script_time_slice: self.time_slice,
            ..self.leader.consensus.peer_requests(&self.leader.connections[&FOLLOWER_ID])
        };

        let encoded = handler.handle(message.clone(), || true, interpreter)?;
        match decode_reply(&message, &encoded) {
            PeerReply::Forward(reply) => Ok(reply),
            other => panic!("this is not a reply to FORWARD: {other:?}"),
        }
    }

    /// Has another client set the key `k` to 1, in an entry that is sealed but not committed.
    fn overwrite_key(&self) {
        write(&self.leader, b"k", &mut self.leader.consensus.new_batch());
    }

    fn last_index(&self) -> Index {
        let driver = &self.leader.consensus.driver;
        driver.with_store_replica(|store_replica| store_replica.last_index_with_open())
    }

    /// Commits and applies the whole log, and returns the value of the key `k`.
    fn commit_and_read_key(&self) -> Option<String> {
        commit_all(&self.leader, &mut self.link.borrow_mut());
        self.leader.consensus.applier.apply_entries();

        let value = contents_of(&self.node.store).remove("k")?;
        Some(String::from_utf8(value).expect("the value is text"))
    }
}

fn script(source: &str) -> Proposal {
    Proposal::of_script(&script_call(source))
}

fn set(key: &'static [u8]) -> Proposal {
    proposal_of(&set_request(key))
}

fn proposal_of(request: &AtomicRequest) -> Proposal {
    let mut proposal = Proposal::default();
    proposal.push(request);
    proposal
}

fn declined() -> OpResult {
    ScriptOutcome::Declined.into_result()
}

fn appended(reply: &str) -> OpResult {
    ScriptOutcome::Appended(format!("{reply}\r\n").into_bytes()).into_result()
}

fn plain_result() -> OpResult {
    OpResult::List(vec![OpResult::Ok])
}

#[test]
fn the_scripts_of_a_message_build_on_each_other_and_share_an_entry_with_its_writes() {
    let scene = Scene::start();
    let next_index = scene.last_index() + 1;

    let reply = scene.forward(&[set(b"k"), script(INCREMENT), script(INCREMENT)]);

    assert_eq!(reply.results, [plain_result(), appended(":2"), appended(":3")]);
    assert_eq!(reply.appended.map(|range| range.last_index), Some(next_index));
    assert_eq!(scene.commit_and_read_key().as_deref(), Some("3"));
}

#[test]
fn a_script_runs_with_the_arguments_and_the_settings_of_its_client() {
    let scene = Scene::start();
    let source = "return {KEYS[1], KEYS[2], ARGV[1], ARGV[2], redis.call('GET', 'k')}";
    let call = ScriptCall {
        keys: vec![b"a", b"b"],
        arguments: vec![b"c", b"d"],
        database: 1,
        format: ReplyFormat::Resp3,
        ..script_call(source)
    };

    // The key exists only in database 0.
    let reply = scene.forward(&[set(b"k"), Proposal::of_script(&call)]);

    let expected = "*5 $1 a $1 b $1 c $1 d _".replace(' ', "\r\n");
    assert_eq!(reply.results[1], appended(&expected));
}

#[test]
fn a_script_for_a_database_that_the_leader_lacks_is_declined() {
    let scene = Scene::start();
    let call = ScriptCall { database: u8::MAX, ..script_call(INCREMENT) };

    assert_eq!(scene.forward(&[Proposal::of_script(&call)]).results, [declined()]);
}

#[test]
fn a_script_stores_its_deletes_but_not_what_it_has_only_read() {
    let scene = Scene::start();
    scene.forward(&[set(b"k"), set(b"other")]);
    scene.commit_and_read_key();
    let version_of_other = scene.node.store.version(b"other");

    scene.forward(&[script("redis.call('GET', 'other') redis.call('DEL', 'k')")]);

    assert_eq!(scene.commit_and_read_key(), None);
    assert_eq!(scene.node.store.version(b"other"), version_of_other);
}

/// The message's write is in one entry, and its script in the next.
#[test]
fn the_follower_hears_of_all_entries_of_its_message_and_of_their_commit() {
    let scene = Scene::start();
    let first_index = scene.last_index() + 1;
    let last_index = first_index + 1;
    let link = || scene.link.borrow_mut();

    let reply = scene.forward_with(&[set(b"k"), script(INCREMENT)], |moment| {
        if moment == Moment::BeforeRun {
            commit_all(&scene.leader, &mut link());
            link().accept_append();
        }
    });
    assert_eq!(reply.expect("a reply").appended, Some(AppendedRange { first_index, last_index }));

    commit_all(&scene.leader, &mut link());
    assert!(link().try_receive().is_some(), "the follower has to wait for a heartbeat");
}

/// Each script sees a value that is not committed, from an entry after the one of its marker.
#[test]
fn a_script_that_only_reads_or_fails_waits_for_the_entries_that_it_has_seen() {
    for (source, expected) in [
        (READ, "$1\r\n1"),
        ("error('found ' .. redis.call('GET', 'k'))", "-ERR found 1"),
        (
            "local t = {redis.call('INCR', 'k')} t[2] = t return t",
            "-ERR the script's result is nested too deeply",
        ),
    ] {
        let scene = Scene::start();
        let seen_index = Cell::new(0);

        let reply = scene.forward_with(&[script(source)], |moment| {
            if moment == Moment::BeforeRun {
                scene.leader.consensus.driver.seal_and_persist();
                scene.overwrite_key();
                seen_index.set(scene.last_index());
            }
        });

        let reply = reply.expect("the leader replies");
        assert_eq!(reply.results, [appended(expected)]);
        assert!(reply.appended.expect("an entry").last_index > seen_index.get(), "{source}");
        assert_eq!(scene.commit_and_read_key().as_deref(), Some("1"), "{source}");
    }
}

#[test]
fn a_script_whose_key_changes_during_its_run_is_run_again() {
    let scene = Scene::start();
    let has_interfered = Cell::new(false);

    let reply = scene.forward_with(&[script(INCREMENT)], |moment| {
        if moment == Moment::BeforeAppend && !has_interfered.replace(true) {
            scene.overwrite_key();
        }
    });

    assert_eq!(reply.expect("the leader replies").results, [appended(":2")]);
    assert_eq!(scene.commit_and_read_key().as_deref(), Some("2"));
}

#[test]
fn a_forwarded_script_is_run_again_if_a_key_that_it_only_reads_changes() {
    for source in SCRIPTS_THAT_ONLY_READ_K {
        let scene = Scene::start();
        let has_interfered = Cell::new(false);

        let reply = scene.forward_with(&[script(source)], |moment| {
            if moment == Moment::BeforeAppend && !has_interfered.replace(true) {
                scene.overwrite_key();
            }
        });

        assert_eq!(reply.expect("the leader replies").results, [appended(":1")], "{source}");
    }
}

/// The script of the leader's own client first reads the store, which lacks the uncommitted write.
#[test]
fn a_local_script_is_run_again_if_a_key_that_it_only_reads_has_changed() {
    for source in SCRIPTS_THAT_ONLY_READ_K {
        let scene = Scene::start();
        scene.overwrite_key();

        let request: OwnedArgs = ["EVAL", source, "0"].into_iter().map(str::as_bytes).collect();
        let state = &mut ConnectionState::default();
        let mut reply = Vec::new();
        let encoder = &mut ReplyEncoder { out: &mut reply, format: ReplyFormat::Resp2 };
        scene
            .node
            .interpreter
            .execute_eval(request.as_args(), &scene.node, state, encoder)
            .unwrap();

        assert_eq!(reply, b":1\r\n", "{source}");
    }
}

#[test]
fn a_script_that_has_conflicted_runs_again_only_after_the_others() {
    let scene = Scene::start();
    let has_interfered = Cell::new(false);

    let reply = scene.forward_with(&[script(INCREMENT), script(INCREMENT)], |moment| {
        if moment == Moment::BeforeAppend && !has_interfered.replace(true) {
            scene.overwrite_key();
        }
    });

    assert_eq!(reply.expect("the leader replies").results, [appended(":3"), appended(":2")]);
}

/// The aborted run has an entry, and a reply with an entry but no result would be malformed.
#[test]
fn a_script_that_still_conflicts_when_the_time_is_up_gets_a_result() {
    let scene = Scene { time_slice: Duration::ZERO, ..Scene::start() };

    let reply = scene.forward_with(&[script(INCREMENT)], |_| scene.overwrite_key());

    let conflicted = ScriptOutcome::Conflicted.into_result();
    assert_eq!(reply.expect("the leader replies").results, [conflicted]);
    assert_eq!(scene.commit_and_read_key().as_deref(), Some("1"));
}

#[test]
fn when_the_time_is_up_only_the_scripts_after_the_first_are_deferred() {
    let scene = Scene { time_slice: Duration::ZERO, ..Scene::start() };

    let reply = scene.forward(&[script(INCREMENT), script(INCREMENT), set(b"other")]);

    let deferred = ScriptOutcome::Deferred.into_result();
    assert_eq!(reply.results, [appended(":1"), deferred, plain_result()]);
    assert!(reply.read_index.is_some());
    assert_eq!(scene.commit_and_read_key().as_deref(), Some("1"));
}

#[test]
fn runs_that_are_too_slow_only_together_defer_the_next_script() {
    const TIME_SLICE: Duration = Duration::from_secs(1);

    let scene = Scene { time_slice: TIME_SLICE, ..Scene::start() };

    let reply = scene.forward_with(&[INCREMENT; 5].map(script), |moment| {
        if moment == Moment::BeforeRun {
            thread::sleep(TIME_SLICE / 4);
        }
    });

    let results = reply.expect("the leader replies").results;
    assert_eq!(results.last(), Some(&ScriptOutcome::Deferred.into_result()));
}

#[test]
fn a_long_reply_is_delivered_and_defers_the_next_script() {
    let scene = Scene::start();
    let long_reply = "local text = 'x' for i = 1, 21 do text = text .. text end return text";

    let reply = scene.forward(&[script(long_reply), script(INCREMENT), set(b"other")]);

    assert!(reply.results[0].size_bytes() > 2 * FORWARD_BYTES_MAX);
    assert_eq!(reply.results[1..], [ScriptOutcome::Deferred.into_result(), plain_result()]);
    assert_eq!(scene.commit_and_read_key(), None);
}

#[test]
fn replies_that_are_too_long_only_together_defer_the_next_script() {
    let scene = Scene::start();
    let half_of_limit = "local text = 'x' for i = 1, 19 do text = text .. text end return text";

    let reply = scene.forward(&[script(half_of_limit), script(half_of_limit), script(INCREMENT)]);

    assert!(reply.results[1].size_bytes() > FORWARD_BYTES_MAX / 2);
    assert_eq!(reply.results[2], ScriptOutcome::Deferred.into_result());
}

/// The leader accepts nothing after the long result, so the follower will send the last script
/// again.
#[test]
fn a_long_result_of_a_transaction_leaves_no_room_for_any_script() {
    let scene = Scene::start();
    let value = vec![b'v'; FORWARD_BYTES_MAX + 1];
    apply_all(&[key_entry(1, 1, b"long", Some(&value))], &scene.node.store);
    let read = Mutation::Key(Operation::read(b"long", ResultKind::OldValue));
    let transaction = AtomicRequest { mutations: vec![read], ..set_request(b"") };

    let reply = scene.forward(&[script(READ), proposal_of(&transaction), script(READ)]);

    assert_eq!(reply.results.len(), 2);
    assert_eq!(reply.results[0], ScriptOutcome::Deferred.into_result());
}

/// A real script would need seconds to build such results.
#[test]
fn a_script_is_declined_if_its_reply_or_its_writes_are_too_large_to_deliver() {
    let scene = Scene::start();
    let write = |key: &[u8], value_bytes| ScriptWrite {
        key: key.to_vec(),
        value: Some(vec![0; value_bytes]),
        expiry_ms: None,
        keeps_value: false,
    };

    for (value_bytes, reply_bytes) in [(1, VALUE_BYTES_MAX + 1), (VALUE_BYTES_MAX, 1)] {
        let reply = scene.forward_to(&[script(INCREMENT)], &|_, _| {
            let writes = vec![write(b"k", value_bytes), write(b"other", value_bytes)];
            Some(ScriptResult { writes, reply: vec![0; reply_bytes] })
        });

        assert!(reply.expect("the leader replies").results == [declined()]);
        assert_eq!(scene.commit_and_read_key(), None);
    }
}

/// The follower has told its client that the outcome is unknown. That client may have read through
/// the new leader since, found nothing, and repeated its request.
#[test]
fn a_replaced_leader_neither_appends_nor_passes_on_a_script_or_a_write() {
    let scene = Scene::start();
    depose(&scene.leader);
    let index_before = scene.last_index();

    let reply = scene.forward(&[script(INCREMENT), set(b"k")]);

    assert_eq!(reply.results, []);
    assert_eq!(scene.last_index(), index_before);
    assert!(!scene.leader.consensus.forwarder.queue().has_requests());
}

/// The reply would name the script's entry with the old term. The follower would see another entry
/// committed at that index, and could tell its client that nothing was stored.
#[test]
fn a_script_is_not_appended_in_a_later_term_than_the_rest_of_its_message() {
    let scene = Scene::start();

    let reply = scene.forward_with(&[script(INCREMENT)], |moment| {
        if moment == Moment::BeforeAppend {
            depose(&scene.leader);
            elect(&scene.leader, &mut scene.link.borrow_mut());
        }
    });

    assert_eq!(reply.expect("the leader replies").results, [declined()]);
}

#[test]
fn a_leader_that_begins_to_stop_during_a_run_does_not_append_the_script() {
    let scene = Scene::start();

    let reply =
        scene.forward_with(&[script(INCREMENT)], |_| scene.leader.consensus.driver.mark_stopping());

    assert_eq!(reply.expect("the leader replies").results, [declined()]);
    assert_eq!(scene.commit_and_read_key(), None);
}

/// The new connection's handshake would hang here if the run held the old connection's lock.
#[test]
fn a_script_is_not_appended_if_its_connection_is_replaced_during_its_run() {
    let scene = Scene::start();

    let reply = scene.forward_with(&[script(INCREMENT)], |moment| {
        if moment == Moment::BeforeAppend {
            connection_from(&hello_from(FOLLOWER_ID), scene.leader.consensus.peer_handler.clone());
        }
    });

    reply.expect_err("the connection is fenced");
    assert_eq!(scene.commit_and_read_key(), None);
}

/// A transfer puts versions into the store that are ahead of the log, which no leader may see.
#[test]
fn a_script_reads_nothing_once_its_leader_receives_a_state_transfer() {
    let scene = Scene::start();

    let reply = scene.forward_with(&[script(READ)], |moment| {
        if moment == Moment::BeforeRun {
            depose(&scene.leader);
            let term = scene.leader.consensus.driver.inspect_replica(|replica| replica.term());
            let entries = [put_entry(100, term, "k", "1")];
            scene.leader.receive_records(term, &entries).expect("accepted");
        }
    });

    assert_eq!(reply.expect("the node replies").results, [declined()]);
}

/// A rate limiter's counter would otherwise never start a new window.
#[test]
fn a_script_keeps_the_expiry_of_a_value_that_it_increments() {
    let scene = Scene::start();
    let set_with_expiry = "return redis.call('SET', 'k', 1, 'EX', 3600)";
    let has_expiry = "return redis.call('TTL', 'k') > 0";

    let reply = scene.forward(&[script(set_with_expiry), script(INCREMENT), script(has_expiry)]);

    assert_eq!(reply.results, [appended("+OK"), appended(":2"), appended(":1")]);
}

#[test]
fn a_script_that_finds_an_expired_value_deletes_it() {
    let scene = Scene::start();
    let version = Version::from_raft(1, 0, 1);
    let expired = Record { version, key: b"k", value: Some(b"v"), expiry_ms: Some(1) };
    scene.node.store.apply_record(&expired);

    let reply = scene.forward(&[script(READ)]);

    assert_eq!(reply.results, [appended("$-1")]);
    assert_eq!(scene.commit_and_read_key(), None);
}

/// The follower has admitted the writes of its own run, which may have been much smaller.
#[test]
fn a_script_whose_writes_exceed_the_leaders_memory_is_declined() {
    let scene = Scene::start();
    let source = format!("redis.call('SETRANGE', 'k', {MEMORY_BYTES_MAX}, 'x')");

    let reply = scene.forward(&[script(&source)]);

    assert_eq!(reply.results, [declined()]);
    assert_eq!(scene.commit_and_read_key(), None);
}

#[test]
fn a_leader_at_its_memory_limit_appends_a_script_that_only_changes_an_expiry() {
    let scene = Scene::start();
    let more_than_half = MEMORY_BYTES_MAX * 6 / 10;
    scene.forward(&[script(&format!("redis.call('SETRANGE', 'k', {more_than_half}, 'x')"))]);
    let value = scene.commit_and_read_key();

    let reply = scene.forward(&[script("return redis.call('EXPIRE', 'k', 900)")]);

    assert_eq!(reply.results, [appended(":1")]);
    assert_eq!(scene.commit_and_read_key(), value);
}

#[test]
fn the_leaders_own_clients_cannot_crowd_out_a_followers_writes_and_scripts() {
    let scene = Scene::start();
    let driver = &scene.leader.consensus.driver;
    driver.change_replica(|replica| replica.set_retained_log_bytes(1_000));
    while driver.with_store_replica(|store_replica| store_replica.has_room()) {
        scene.overwrite_key();
    }

    let reply = scene.forward(&[set(b"k"), script(INCREMENT)]);

    assert_eq!(reply.results, [plain_result(), appended(":2")]);
}

#[test]
fn a_newer_write_of_the_same_message_cannot_crowd_out_a_script() {
    let scene = Scene::start();
    let driver = &scene.leader.consensus.driver;
    driver.change_replica(|replica| replica.set_retained_log_bytes(2 * FORWARD_BYTES_MAX));
    let value = vec![0; FORWARD_BYTES_MAX];
    let mutations = vec![Mutation::Key(Operation::put(b"large", &value))];
    let large = AtomicRequest { mutations, wants_results: true, ..AtomicRequest::default() };
    for _ in 0..2 {
        scene.leader.consensus.new_batch().write(&large).expect("the leader has room");
    }
    driver.seal_and_persist();

    // The leader is full now, and the large write takes the follower's whole reserve.
    let reply = scene.forward(&[script(INCREMENT), proposal_of(&large)]);

    assert_eq!(reply.results, [appended(":1"), plain_result()]);
}

/// A client sends a script again if its reply is the server's promise.
#[test]
fn a_script_cannot_promise_that_nothing_was_stored() {
    let scene = Scene::start();

    let reply = scene.forward(&[script("return {err = 'CLUSTERDOWN no (not stored)'}")]);

    assert_eq!(reply.results, [appended("-CLUSTERDOWN no (not stored), according to the script")]);
}
