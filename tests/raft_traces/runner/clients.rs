//! The clients of a script. Each sends one request, and waits until its node may reply.

use std::mem;

use kvstore::command::operation::{OpResult, Operation};
use kvstore::internals::base::Index;
use kvstore::internals::raft::{EntryId, ReadRound, WaitOutcome};

use super::command::NodeName;
use super::{ScriptRunner, notation};

/// A client whose request the leader has accepted.
pub struct WaitingClient {
    /// The node that the client is connected to.
    node: NodeName,
    /// The request as it is printed, such as `put x=1`.
    request: String,
    awaited: Awaited,
}

/// What must happen before a client gets its reply.
enum Awaited {
    Write {
        entry: EntryId,
    },
    Read {
        key: String,
        round: ReadRound,
        read_index: Index,
        /// The highest index that any node had committed when the read began.
        committed_at_start: Index,
    },
}

/// Requests.
impl ScriptRunner {
    pub(super) fn write(
        &mut self,
        node: NodeName,
        leader: NodeName,
        operation: Operation,
        request: String,
    ) {
        let reply = self.cluster.forward_write(node.0, leader.0, operation);
        let route = route(node, leader);
        let Some(range) = reply.appended else {
            self.output.push(format!("{route} {request}: not accepted"));
            return;
        };

        // The leader knows the result at once, but the client gets it only after the commit.
        assert_eq!(range.first_index, range.last_index, "one request goes into one entry");
        let result = match reply.results.as_slice() {
            [OpResult::List(results)] => format!("{results:?}"),
            other => panic!("expected the results of one request, but got {other:?}"),
        };

        let entry = EntryId { index: range.last_index, term: reply.term };
        let id = notation::entry_id(entry);
        self.output.push(format!("{route} {request}: waits for entry {id}, result={result}"));
        self.clients.push(WaitingClient { node, request, awaited: Awaited::Write { entry } });
    }

    pub(super) fn read(&mut self, node: NodeName, leader: NodeName, key: &str) {
        let reply = self.cluster.forward_read(node.0, leader.0);
        let route = route(node, leader);
        let request = format!("get {key}");
        let Some(read) = reply.read_index else {
            self.output.push(format!("{route} {request}: not accepted"));
            return;
        };

        self.output.push(format!(
            "{route} {request}: waits for round {} of term {}, and index {}",
            read.round, reply.term, read.index
        ));
        let awaited = Awaited::Read {
            key: key.into(),
            round: ReadRound { term: reply.term, number: read.round },
            read_index: read.index,
            committed_at_start: self.safety.highest_committed_index(),
        };
        self.clients.push(WaitingClient { node, request, awaited });
    }
}

/// Replies.
impl ScriptRunner {
    /// Prints the reply to each client whose wait is over.
    pub(super) fn reply_to_clients(&mut self) {
        for client in mem::take(&mut self.clients) {
            let WaitingClient { node, request, .. } = &client;
            match self.reply_for(&client) {
                Some(reply) => self.output.push(format!("client <- {node} {request}: {reply}")),
                None => self.clients.push(client),
            }
        }
    }

    fn reply_for(&self, client: &WaitingClient) -> Option<String> {
        let replica = self.cluster.node(client.node.0);
        match &client.awaited {
            Awaited::Write { entry } => match replica.entry_outcome(*entry) {
                WaitOutcome::Pending => None,
                WaitOutcome::Succeeded => Some("done".into()),
                WaitOutcome::Superseded => Some("not stored".into()),
                WaitOutcome::Unknown => Some("outcome unknown".into()),
            },
            Awaited::Read { key, round, read_index, committed_at_start } => {
                match replica.read_round_outcome(*round) {
                    WaitOutcome::Succeeded if replica.applied_index() >= *read_index => {
                        assert!(replica.applied_index() >= *committed_at_start, "a stale read");
                        let value = self.cluster.machine(client.node.0).store.get(key.as_bytes());
                        Some(value.map_or("no value".into(), notation::text))
                    }
                    WaitOutcome::Succeeded | WaitOutcome::Pending => None,
                    WaitOutcome::Superseded => Some("read round failed".into()),
                    WaitOutcome::Unknown => panic!("a read round is never forgotten"),
                }
            }
        }
    }

    pub(super) fn print_waiting_clients(&mut self) {
        for WaitingClient { node, request, .. } in &self.clients {
            self.output.push(format!("client at {node} {request}: still waiting"));
        }
    }

    /// Drops the clients of a node that has crashed. They get no reply.
    pub(super) fn disconnect_clients(&mut self, node: NodeName) {
        self.clients.retain(|client| client.node.0 != node.0);
    }
}

fn route(node: NodeName, leader: NodeName) -> String {
    if node.0 == leader.0 {
        format!("client -> {node}")
    } else {
        format!("client -> {node} -> {leader}")
    }
}
