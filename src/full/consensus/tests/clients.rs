//! The clients of the node under test.
//!
//! A test of a wait has to show that a reply is *not* sent yet. Sleeping for a while would prove
//! little, so a [`TestClient`] runs on its own thread, and the test asks the node whether that
//! thread has gone to sleep on the replica.

use std::thread::{self, JoinHandle};

use super::*;
use crate::command::operation::{Mutation, Operation};
use crate::config::Settings;
use crate::consensus::state_machine::request::{AtomicRequest, Proposal};
use crate::lua::Interpreter;
use crate::node::Node;
use crate::protocol::script::ScriptCall;

/// The thread of a client's connection.
pub(super) struct TestClient<T> {
    consensus: Arc<Consensus>,
    thread: JoinHandle<Result<T>>,
}

impl<T: Send + 'static> TestClient<T> {
    pub(super) fn spawn(
        node: &TestNode,
        run: impl FnOnce(&Consensus) -> Result<T> + Send + 'static,
    ) -> Self {
        let consensus = Arc::clone(&node.consensus);
        let thread = thread::spawn(move || run(&consensus));
        TestClient { consensus: Arc::clone(&node.consensus), thread }
    }

    /// Lets the client run until it has either finished or begun to wait for the replica. Returns
    /// whether it waits. No other client may be waiting.
    pub(super) fn is_held_back(&self) -> bool {
        wait_for("the client to wait or finish", || {
            if self.thread.is_finished() {
                return Some(false);
            }
            (self.consensus.driver.count_waiters() > 0).then_some(true)
        })
    }

    pub(super) fn is_finished(&self) -> bool {
        self.thread.is_finished()
    }

    /// Waits until the client has finished by itself, and returns its result.
    pub(super) fn wait_for_result(self) -> Result<T> {
        wait_for("the client to finish", || self.is_finished().then_some(()));
        self.result()
    }

    /// Returns the client's result. Panics if the client is still held back.
    pub(super) fn result(self) -> Result<T> {
        assert!(!self.is_held_back(), "the client is still waiting");
        self.thread.join().expect("the client does not panic")
    }
}

/// Returns a [`Node`] that serves clients with the replica and the store of `member`.
pub(super) fn serve_clients(member: &TestNode) -> Node {
    serve_clients_with(member, member.consensus.configuration.clone())
}

/// Like [`serve_clients`], for a node with a configuration of its own.
pub(super) fn serve_clients_with(member: &TestNode, configuration: Configuration) -> Node {
    let consensus = Arc::clone(&member.consensus);
    let store = Arc::clone(consensus.applier.store());

    let settings = Settings::default();
    let node = Node::from_parts(
        configuration,
        settings,
        INCARNATION,
        store,
        None,
        consensus,
        Box::new(Interpreter::default()),
    );
    node.serving.open();
    node
}

/// Ends `batch`. Once the client has finished without an error, its replies count as sent.
pub(super) fn finish(node: &TestNode, mut batch: ClientBatch) -> TestClient<()> {
    TestClient::spawn(node, move |_| batch.finish())
}

/// Returns a request that sets `key` to `1`, and whose client needs the leader's result.
pub(super) fn set_request(key: &[u8]) -> AtomicRequest<'_> {
    let mutations = vec![Mutation::Key(Operation::put(key, b"1"))];
    AtomicRequest { mutations, wants_results: true, ..AtomicRequest::default() }
}

/// Returns a `SET` whose client needs no result from the leader.
pub(super) fn plain_set<'a>(key: &'a [u8], value: &'a [u8]) -> AtomicRequest<'a> {
    let mutations = vec![Mutation::Key(Operation::put(key, value))];
    AtomicRequest { mutations, ..AtomicRequest::default() }
}

/// Returns a call of a script without arguments, from a client with the default settings.
pub(super) fn script_call(source: &str) -> ScriptCall<'_> {
    ScriptCall {
        source: source.as_bytes(),
        keys: Vec::new(),
        arguments: Vec::new(),
        database: 0,
        format: ReplyFormat::Resp2,
    }
}

/// Returns the message in which a follower forwards a write of its client.
pub(super) fn forwarded_write() -> PeerRequest {
    let mut proposal = Proposal::default();
    proposal.push(&set_request(b"k"));
    PeerRequest::Forward { wants_read: false, proposals: proposal.bytes().to_vec() }
}

/// Sets `key` to `1` on a leader, in an entry of its own. The entry is on the leader's disk, and is
/// not committed yet.
pub(super) fn write(leader: &TestNode, key: &[u8], batch: &mut ClientBatch) {
    batch.write(&set_request(key)).expect("the node is the leader");
    leader.consensus.driver.seal_and_persist();
}

pub(super) fn prepare_linearizable_read(batch: &mut ClientBatch) -> Result<()> {
    let allow_stale = false;
    batch.prepare_read(allow_stale)
}

/// Starts a read on a follower. The client finishes once it may look at the store.
pub(super) fn start_follower_read(follower: &TestNode) -> TestClient<ClientBatch> {
    TestClient::spawn(follower, |consensus| {
        let mut batch = consensus.new_batch();
        prepare_linearizable_read(&mut batch)?;
        Ok(batch)
    })
}

#[track_caller]
pub(super) fn assert_fails_with(result: Result<()>, words: &str) {
    let error = result.expect_err("the request fails").to_string();
    assert!(error.contains(words), "{error}");
}
