//! One client's `SET`s and `GET`s on a leader, on a deposed leader, and on a follower.
//!
//! The client talks to node 1, which runs the server's own [`Node`], session and [`ClientBatch`].
//! The test plays nodes 2 and 3. At each step it prints, and asserts, what the client's connection
//! waits for. To watch:
//!
//! ```text
//! cargo test --lib walkthrough -- --nocapture
//! ```

use std::assert_matches;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::JoinHandle;

use super::clients::serve_clients;
use super::links::{TestLink, elected_leader};
use super::*;
use crate::base::error::Code;
use crate::command::operation::Operation;
use crate::consensus::waiters::WaitCondition::{self, Applied, Committed, ReadConfirmed};
use crate::node::{ConnectionState, Node};
use crate::peers::messages::raft_messages::{AppendedRange, ForwardReply};
use crate::raft::ReadRound;

/// The term in which node 1 leads. Its log then begins with two entries, which are both committed.
const OLD_TERM: Term = 3;
/// The term in which node 2 leads.
const NEW_TERM: Term = 4;

#[test]
fn what_a_set_and_a_get_wait_for() {
    let (node, mut link_to_3) = elected_leader(&ModelDisk::default());
    let client = Client::connect(&node);

    write_on_the_leader(&node, &mut link_to_3, &client);
    read_on_the_leader(&mut link_to_3, &client);
    write_and_read_in_one_batch(&node, &mut link_to_3, &client);

    read_on_the_deposed_leader(&node, &client);

    let mut link_to_2 = TestLink::connect(&node, 2);
    read_on_the_follower(&node, &mut link_to_2, &client);
    write_on_the_follower(&node, &mut link_to_2, &client);

    client.disconnect();
}

fn write_on_the_leader(node: &TestNode, link_to_3: &mut TestLink, client: &Client) {
    let entry = EntryId { index: 3, term: OLD_TERM };

    println!("\nNode 1 leads. A write waits until a majority has its entry on disk.");
    client.send(&[Request::Set("Ada")]);
    client.assert_waits_for(Committed(entry));

    println!("Node 1 fsyncs the entry. One of three is no majority.");
    node.consensus.driver.seal_and_persist();
    client.assert_waits_for(Committed(entry));

    println!("Node 3 acknowledges the entry.");
    link_to_3.accept_append();
    client.assert_receives(&["OK"]);
}

/// The write of the previous batch was committed before this read arrived, so it proves nothing.
fn read_on_the_leader(link_to_3: &mut TestLink, client: &Client) {
    println!("\nA read needs no entry, but waits for proof that node 1 still leads.");
    client.send(&[Request::Get]);
    client.assert_waits_for(ReadConfirmed(ReadRound { term: OLD_TERM, number: 2 }));

    println!("Node 3 replies to a heartbeat with that round.");
    link_to_3.accept_append();
    client.assert_receives(&["Ada"]);
}

fn write_and_read_in_one_batch(node: &TestNode, link_to_3: &mut TestLink, client: &Client) {
    println!("\nIf the batch also has a write, the commit of that write is the proof.");
    client.send(&[Request::Set("Dylan"), Request::Get]);
    client.assert_waits_for(Committed(EntryId { index: 4, term: OLD_TERM }));

    println!("Node 1 fsyncs the entry, and node 3 acknowledges it.");
    node.consensus.driver.seal_and_persist();
    link_to_3.accept_append();
    client.assert_receives(&["OK", "Dylan"]);
}

fn read_on_the_deposed_leader(node: &TestNode, client: &Client) {
    println!("\nNode 1 is cut off. Nodes 2 and 3 elect node 2, and commit name=Bob as entry 6.");
    println!("Node 1 still believes that it leads, and reads a stale value.");
    client.send(&[Request::Get]);
    client.assert_waits_for(ReadConfirmed(ReadRound { term: OLD_TERM, number: 3 }));

    println!("A heartbeat of node 2 gets through, and node 1 steps down. The round has failed.");
    let last_entry = EntryId { index: 4, term: OLD_TERM };
    node.append(&append_request(NEW_TERM, last_entry, 6, &[])).expect("accepted");
    client.assert_receives_error(Code::ClusterDown);
}

fn read_on_the_follower(node: &TestNode, link_to_2: &mut TestLink, client: &Client) {
    let round = ReadRound { term: NEW_TERM, number: 2 };
    let last_entry = EntryId { index: 4, term: OLD_TERM };

    println!("\nThe client tries again. Node 1 is a follower now, and does not read yet.");
    client.send(&[Request::Get]);
    assert_matches!(link_to_2.receive(), PeerRequest::Forward { wants_read: true, .. });

    println!("Node 1 asks node 2 for a read index, and gets index 6 and a read round.");
    link_to_2.reply_with_read_index(round, 6);
    client.assert_waits_for(ReadConfirmed(round));

    println!("Node 2 reports that a majority has confirmed the round.");
    let mut heartbeat = append_request(NEW_TERM, last_entry, 6, &[]);
    heartbeat.confirmed_read_round = round.number;
    node.append(&heartbeat).expect("accepted");
    client.assert_waits_for(Applied(6));

    println!("Node 2 sends the entries that node 1 has missed.");
    let no_op = Arc::new(Entry { index: 5, term: NEW_TERM, payload: Payload::Noop });
    let entries = [no_op, put_entry(6, NEW_TERM, "name", "Bob")];
    node.append(&append_request(NEW_TERM, last_entry, 6, &entries)).expect("accepted");
    client.assert_receives(&["Bob"]);
}

fn write_on_the_follower(node: &TestNode, link_to_2: &mut TestLink, client: &Client) {
    let entry = EntryId { index: 7, term: NEW_TERM };

    println!("\nA follower forwards a write, and then waits for the same thing as a leader.");
    client.send(&[Request::Set("Eve")]);
    assert_matches!(link_to_2.receive(), PeerRequest::Forward { wants_read: false, .. });

    println!("Node 2 replies that it has appended the write as entry 7.");
    link_to_2.reply(PeerReply::Forward(ForwardReply {
        term: NEW_TERM,
        appended: Some(AppendedRange { first_index: entry.index, last_index: entry.index }),
        results: vec![OpResult::List(Vec::new())],
        ..ForwardReply::default()
    }));
    client.assert_waits_for(Committed(entry));

    println!("Node 2 sends the entry, which is committed because node 3 has acknowledged it.");
    let last_entry = EntryId { index: 6, term: NEW_TERM };
    let entries = [put_entry(entry.index, NEW_TERM, "name", "Eve")];
    node.append(&append_request(NEW_TERM, last_entry, entry.index, &entries)).expect("accepted");
    client.assert_receives(&["OK"]);
}

/// A request for the key `name`.
#[derive(Clone, Copy, Debug)]
enum Request {
    Set(&'static str),
    Get,
}

/// The replies to a batch, or the error that replaces them.
type Replies = Result<Vec<String>>;

/// A client with one connection, which has a thread of its own, as in the server.
struct Client {
    consensus: Arc<Consensus>,
    batches: Sender<Vec<Request>>,
    replies: Receiver<Replies>,
    thread: JoinHandle<()>,
}

impl Client {
    fn connect(member: &TestNode) -> Client {
        let node = serve_clients(member);
        let (batches, received_batches) = mpsc::channel::<Vec<Request>>();
        let (reply_sender, replies) = mpsc::channel();

        let thread = thread::spawn(move || {
            let mut state = ConnectionState::default();
            for batch in received_batches {
                let replies = serve_batch(&node, &mut state, &batch);
                reply_sender.send(replies).expect("the client is connected");
            }
        });
        Client { consensus: Arc::clone(&member.consensus), batches, replies, thread }
    }

    fn disconnect(self) {
        drop(self.batches);
        self.thread.join().expect("the connection does not panic");
    }

    fn send(&self, batch: &[Request]) {
        println!("    client -> {batch:?}");
        self.batches.send(batch.to_vec()).expect("the connection is open");
    }

    #[track_caller]
    fn assert_waits_for(&self, expected: WaitCondition) {
        let condition = wait_for("the connection to wait", || {
            if let Ok(replies) = self.replies.try_recv() {
                panic!("the client got {replies:?} without waiting for {expected:?}");
            }
            self.consensus.driver.awaited_conditions().pop()
        });

        println!("    node 1 waits for {condition:?}");
        assert_eq!(condition, expected);
    }

    #[track_caller]
    fn assert_receives(&self, expected: &[&str]) {
        let replies = self.receive().expect("the batch succeeds");
        println!("    client <- {replies:?}");
        assert_eq!(replies, expected);
    }

    #[track_caller]
    fn assert_receives_error(&self, expected: Code) {
        let refusal = self.receive().expect_err("the batch fails").refusal();
        println!("    client <- {:?}: {}", refusal.code, refusal.message);
        assert_eq!(refusal.code, expected);
    }

    fn receive(&self) -> Replies {
        wait_for("the replies", || {
            let conditions = self.consensus.driver.awaited_conditions();
            assert!(conditions.is_empty(), "the connection still waits for {conditions:?}");
            self.replies.try_recv().ok()
        })
    }
}

/// Does what a connection does: executes each request, and commits the batch before it replies.
fn serve_batch(node: &Node, state: &mut ConnectionState, batch: &[Request]) -> Replies {
    let mut replies = Vec::new();
    for request in batch {
        let reply = match request {
            Request::Set(value) => {
                node.execute(&Operation::put(b"name", value.as_bytes()), state)?;
                "OK".to_string()
            }
            Request::Get => node.get(b"name", state, |current| {
                let value = current.expect("the key exists").value;
                String::from_utf8_lossy(value).into_owned()
            })?,
        };
        replies.push(reply);
    }
    println!("    node 1 holds back {replies:?}");

    node.commit(state)?;
    Ok(replies)
}
