//! The digests with which a follower begins a state transfer include every committed entry.
//!
//! Follower B has committed `PUT name Dylan`, but not applied it yet. Leader A has since deleted
//! `name`, and compacted its log. If B computed its digests before it applied the entry, the two
//! stores would look equal. A would send no delete, and B would keep `name` for good.
//!
//! The order of those two steps is decided in [`Node::handle_peer_request`], which
//! [`TestNode::request`] bypasses. So the requests here enter through a [`Node`].

use super::clients::serve_clients;
use super::*;
use crate::consensus::state_machine::transfer::StateTransfer;
use crate::node::peer_requests::PeerSession;
use crate::node::{ConnectionState, Node};
use crate::protocol::resp::Parser;
use crate::raft::compaction::SnapshotMeta;

const TERM: Term = 1;

#[test]
fn a_transfer_deletes_a_key_that_the_follower_had_yet_to_apply() {
    let follower = TestNode::start(&ModelDisk::default());
    let follower_store = follower.consensus.applier.store();

    // Unlike `TestNode::append`, a bare request gives the thread `raft-apply` no turn.
    let entries = [first_entry(TERM), put_entry(2, TERM, "name", "Dylan")];
    let commit_index = last_id(&entries).index;
    let append = encode_append_entries(&append_request(TERM, LOG_START, commit_index, &entries));
    follower.request(leader_of(TERM), PeerRequest::Append(append)).expect("accepted");
    assert_eq!(contents_of(follower_store), Contents::new(), "the entry is not applied yet");

    // The leader's store is empty again, and the entry with the delete is only in its snapshot.
    let leader_store = KeyValueStore::new();
    let base = EntryId { index: commit_index + 1, term: TERM };
    run_transfer(&leader_store, base, &follower);

    assert_eq!(contents_of(follower_store), Contents::new(), "the follower keeps a deleted key");
}

/// Plays the leader's link, until `follower` has installed `leader_store` as the state at `base`.
fn run_transfer(leader_store: &KeyValueStore, base: EntryId, follower: &TestNode) {
    const NOW_MS: u64 = 0;

    let node = serve_clients(follower);
    let handler = follower.consensus.peer_handler.clone();
    let connection = connection_from(&hello_from(leader_of(TERM)), handler);
    let mut session = PeerSession::after_handshake(connection);

    let meta = SnapshotMeta { base, members: members() };
    let mut transfer = StateTransfer::default();
    loop {
        let requests = transfer.next_requests(meta.clone(), leader_store, NOW_MS);
        let mut replies = Vec::new();
        for request in &requests {
            replies.push(serve_request(&node, &mut session, request));
        }

        transfer.handle_replies(&requests, &replies, leader_store, NOW_MS).expect("valid replies");
        if !transfer.is_active() {
            return;
        }
    }
}

/// Passes `request` to `node` as the thread of a peer's connection does, and returns the reply.
fn serve_request(node: &Node, session: &mut PeerSession, request: &PeerRequest) -> PeerReply {
    let bytes = request.encode();
    let mut parser = Parser::default();
    parser.parse(&bytes, &node.configuration.limits).expect("valid RESP");

    let mut state = ConnectionState::default();
    let reply = node.handle_peer_request(parser.args(&bytes), session, None, &mut state);
    decode_reply(request, &reply.expect("accepted"))
}
