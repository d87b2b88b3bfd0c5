//! The workload: which requests the clients make, and of which node.
//!
//! A stale read shows only if another client has just written the same key, so there are very few
//! keys. Every put has a value of its own, so a read tells exactly which write it saw.

use std::sync::Arc;

use kvstore::command::operation::{Action, Mutation, Operation as StoreOperation, ResultKind};
use kvstore::internals::consensus::{AtomicRequest, LeaderRequest, Proposal};

use super::Bug;
use super::checker::{Operation, Value};
use super::clients::{Awaiting, Call, ClientId};
use super::cluster::Cluster;
use super::machine::Machine;
use crate::coverage::Event;
use crate::network::NodeIndex;

/// All keys that clients use.
pub const KEYS: [&str; 3] = ["a", "b", "c"];

/// A put of `value`, or a delete if there is none.
struct Write {
    key: &'static str,
    value: Option<Vec<u8>>,
}

/// Returns the number that a stored value stands for.
pub fn decode_value(bytes: &[u8]) -> Value {
    Value::from_le_bytes(*bytes.first_chunk().expect("a value starts with its number"))
}

impl Cluster {
    /// Has an idle client start a random read or write, if any node would accept one.
    pub fn start_call(&mut self, client: ClientId) {
        let Some(node) = self.pick_server() else {
            return;
        };

        let mut call = Call {
            client,
            node,
            incarnation: self.nodes[node].incarnation,
            started_at: self.clients.next_moment(),
            started_ms: self.net.now_ms,
            // Six in ten calls are writes.
            is_write: self.net.below(10) >= 4,
            deadline_ms: 1_000 + self.net.time_within(10_000),
            ..Call::default()
        };
        if call.is_write {
            self.start_write(&mut call);
        } else {
            call.add(self.net.pick(&KEYS), Operation::Get(None));
            self.submit(&mut call, LeaderRequest::ReadIndex);
        }

        self.clients.calls[client] = Some(call);
        self.after_core_call(node);
    }

    /// Draws a node of the current cluster that believes it is the leader, or knows who is. It may
    /// well be wrong, which is what makes the call interesting.
    fn pick_server(&mut self) -> Option<NodeIndex> {
        let mut servers = Vec::new();
        for node in self.node_indexes() {
            let replica = self.replica(node);
            let can_serve = replica.is_ready_leader() || replica.can_forward_to_leader();
            let is_in_current_cluster = self.cluster_id_of(node) == self.current_cluster_id;
            if self.is_running(node) && is_in_current_cluster && can_serve {
                servers.push(node);
            }
        }
        if servers.is_empty() {
            return None;
        }

        let follower = servers.iter().find(|&&node| !self.replica(node).is_ready_leader());
        let any_server = match follower {
            Some(&follower) if self.clients.share_a_follower => follower,
            _ => self.net.pick(&servers),
        };
        let leader = servers.into_iter().find(|&node| self.replica(node).is_ready_leader());
        let prefers_leader = self.net.one_in(3);
        if prefers_leader && leader.is_some() { leader } else { Some(any_server) }
    }

    /// Submits an atomic request: one or two writes, a transaction, or a `FLUSHALL`.
    fn start_write(&mut self, call: &mut Call) {
        let is_flush = self.net.one_in(30);
        let writes = self.draw_writes();

        let mut request = AtomicRequest { wants_results: true, ..AtomicRequest::default() };
        if is_flush {
            // To the checker, a flush is a delete of every key.
            self.net.count(Event::Flushed);
            request.mutations.push(Mutation::FlushAll);
            for key in KEYS {
                call.add(key, Operation::Delete(None));
            }
        } else {
            for write in &writes {
                add_write(call, &mut request, write);
            }
            if let [Write { key, value: Some(_) }] = writes[..]
                && self.net.one_in(3)
            {
                self.turn_into_transaction(call, &mut request, key);
            }
        }

        let mut proposal = Proposal::default();
        proposal.push(&request);
        self.submit(call, LeaderRequest::Propose(Arc::new(proposal)));

        if !is_flush && self.accepts_writes(call.node) {
            self.follow_up_at_leader(call);
        }
    }

    /// Draws one write, or sometimes two with different keys.
    fn draw_writes(&mut self) -> Vec<Write> {
        let count = self.net.pick(&[1, 1, 1, 2]);
        let mut writes = Vec::new();
        for _ in 0..count {
            let mut new_value = self.clients.next_value().to_le_bytes().to_vec();
            new_value.extend_from_slice(&self.clients.padding);

            let is_delete = self.net.one_in(3);
            let value = if is_delete { None } else { Some(new_value) };
            writes.push(Write { key: self.net.pick(&KEYS), value });
        }
        writes.dedup_by_key(|write| write.key);
        writes
    }

    /// Makes a put of `key` conditional, as `WATCH` does, and adds a read of another key. The
    /// watched version comes from the store of the client's node, so it may be out of date.
    fn turn_into_transaction(
        &self,
        call: &mut Call,
        request: &mut AtomicRequest,
        key: &'static str,
    ) {
        call.watched_version = self.machines[call.node].store.version(key.as_bytes());
        if self.bug != Bug::WatchedKeysIgnored {
            request.watched.push((key.as_bytes(), call.watched_version));
        }

        let other_key = if key == KEYS[0] { KEYS[1] } else { KEYS[0] };
        request.mutations.push(Mutation::Key(StoreOperation {
            key: other_key.as_bytes(),
            action: Action::Read(ResultKind::OldValue),
        }));
        call.add(other_key, Operation::Get(None));
    }

    /// Covers two special cases of a write that the client's own node has just evaluated.
    fn follow_up_at_leader(&mut self, call: &mut Call) {
        // The delete of a missing key changes nothing, but its reply says that the key is missing.
        // That is a read, and a deposed leader would get it wrong.
        if let [only] = &call.operations[..]
            && only.operation == Operation::Delete(Some(false))
        {
            self.net.count(Event::MissingKeyDeleted);
            if self.bug == Bug::NoopDeleteSkipsCommit {
                call.awaiting = Awaiting::Nothing;
            }
            return;
        }

        // The client may pipeline a read after the write. That read sees the unapplied entries, and
        // needs no read round, because its reply waits for the write to commit.
        if !self.net.one_in(4) {
            return;
        }
        let key = self.net.pick(&KEYS);
        if call.operations.iter().any(|earlier| earlier.key == key) {
            return;
        }

        self.net.count(Event::ReadPipelinedAfterWrite);
        let Machine { store_replica, store, .. } = &self.machines[call.node];
        let value = match store_replica.find_unapplied(key.as_bytes()) {
            Some(write) => write.record().and_then(|record| record.value),
            None => store.get(key.as_bytes()),
        };
        call.add(key, Operation::Get(value.map(decode_value)));
    }
}

/// Adds `write` both to the request for the store and to the call's record for the checker.
fn add_write<'a>(call: &mut Call, request: &mut AtomicRequest<'a>, write: &'a Write) {
    let key = write.key.as_bytes();
    match &write.value {
        Some(value) => {
            request.mutations.push(Mutation::Key(StoreOperation::put(key, value)));
            call.add(write.key, Operation::Put(decode_value(value)));
        }
        None => {
            request.mutations.push(Mutation::Key(StoreOperation::delete(key)));
            call.add(write.key, Operation::Delete(None));
        }
    }
}
