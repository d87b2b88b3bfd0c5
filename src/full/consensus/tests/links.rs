//! The links of the node under test, with the test at their other end.
//!
//! A [`TestLink`] stands in for the link's thread and its socket. The shipped [`RaftLinkProtocol`]
//! decides what is sent and what it waits for first. The test only chooses the peer's replies.

use std::assert_matches;

use super::*;
use crate::consensus::clients::forward::RETRY_DELAY;
use crate::consensus::link_protocol::RaftLinkProtocol;
use crate::peers::identity::LinkId;
use crate::peers::link::protocol::{LinkProtocol, ProtocolStep, SyncState};
use crate::peers::link::status::PeerHandle;
use crate::peers::messages::raft_messages::{AppendedRange, ForwardReply, ReadIndex};
use crate::raft::{AppendEntriesReply, ReadRound, RequestVoteReply};

/// The term in which [`follower_of_node_2`] follows node 2.
pub(super) const FOLLOWER_TERM: Term = 2;

/// The connection from the node under test to one peer.
pub(super) struct TestLink {
    protocol: RaftLinkProtocol,
    handle: Arc<PeerHandle>,
    peer: NodeId,
    /// The link's clock. It does not run by itself, so that no handshake is ever repeated.
    now_ms: u64,
    /// The request that awaits the peer's reply.
    in_flight: Vec<PeerRequest>,
}

/// The node's end.
impl TestLink {
    pub(super) fn connect(node: &TestNode, peer: NodeId) -> TestLink {
        let link_id = LinkId(peer);
        let handle = Arc::new(PeerHandle::new(link_id, ""));
        handle.set_connected(&hello_from(peer));
        node.consensus.links.insert(Arc::clone(&handle));

        let mut protocol = node.consensus.new_link_protocol(Arc::clone(&handle));
        let now_ms = 0;
        protocol.before_hello(now_ms, &hello_from(OWN_ID));
        protocol.on_handshake(now_ms, &hello_from(peer));
        TestLink { protocol, handle, peer, now_ms, in_flight: Vec::new() }
    }

    /// Returns whether the node has woken the link's thread since the last call.
    pub(super) fn take_wake_up(&self) -> bool {
        self.handle.waker.receiver.try_recv().is_ok()
    }

    /// Returns the state from which `PEERS` and the metrics describe the peer.
    pub(super) fn sync_state(&self) -> SyncState {
        self.protocol.sync_state()
    }

    /// Waits until the node sends a request, and returns it.
    pub(super) fn receive(&mut self) -> PeerRequest {
        wait_for("a request on the link", || self.try_receive())
    }

    /// Returns the request that the node has to send now, if any.
    pub(super) fn try_receive(&mut self) -> Option<PeerRequest> {
        self.poll().expect("the disk is healthy")
    }

    /// Like [`TestLink::try_receive`], but returns the error with which the node breaks the link.
    pub(super) fn poll(&mut self) -> Result<Option<PeerRequest>> {
        let ProtocolStep::Send(requests) = self.protocol.choose_step(self.now_ms)? else {
            return Ok(None);
        };
        self.in_flight = requests;
        Ok(self.in_flight.first().cloned())
    }

    /// Asserts that the link sleeps for as long as it should after a declined write, and lets that
    /// time pass.
    pub(super) fn end_pause(&mut self) {
        let step = self.protocol.choose_step(self.now_ms).expect("the disk is healthy");
        self.now_ms += RETRY_DELAY.as_millis() as u64;

        let is_paused = matches!(step, ProtocolStep::Wait { until_ms } if until_ms == self.now_ms);
        assert!(is_paused, "the link does not wait until the retry is due");
    }

    pub(super) fn reply(&mut self, reply: PeerReply) {
        let sent = mem::take(&mut self.in_flight);
        self.protocol.handle_replies(self.now_ms, &sent, vec![reply]).expect("a valid reply");
    }

    /// Ends the link for good, as if the peer had exited.
    pub(super) fn close(mut self, node: &TestNode) {
        self.protocol.on_disconnect(Some(self.peer));
        node.consensus.links.remove(self.handle.link_id);
    }

    /// Breaks the connection, which loses the reply to the request in flight, and connects again.
    pub(super) fn break_and_reconnect(&mut self) {
        self.protocol.on_disconnect(Some(self.peer));
        self.protocol.before_hello(self.now_ms, &hello_from(OWN_ID));
        self.protocol.on_handshake(self.now_ms, &hello_from(self.peer));
    }
}

/// The peer as a voter or a follower.
impl TestLink {
    /// Grants the next pre-vote or vote that the node asks for.
    pub(super) fn grant_vote(&mut self) {
        let PeerRequest::Vote(request) = self.receive() else {
            panic!("the node is not a candidate");
        };

        // A pre-vote names the next term, which the voter does not enter.
        let term = match request.kind {
            VoteKind::PreVote => request.term - 1,
            VoteKind::Vote => request.term,
        };
        self.reply(PeerReply::Vote(RequestVoteReply { term, vote_granted: true }));
    }

    /// Receives the notice of a former leader, and replies to it.
    pub(super) fn turn_away(&mut self) {
        let request = self.receive();
        assert!(matches!(request, PeerRequest::Resign { .. }), "not a notice: {request:?}");
        self.reply(PeerReply::TurnedAway);
    }

    pub(super) fn receive_append(&mut self) -> AppendEntries {
        let PeerRequest::Append(encoded) = self.receive() else {
            panic!("the node is not the leader");
        };
        decode_append_entries(&encoded).expect("a valid request")
    }

    /// Replies to `request` that the peer has the log up to `index`.
    pub(super) fn acknowledge(&mut self, request: &AppendEntries, index: Index) {
        self.reply(PeerReply::Append(AppendEntriesReply {
            term: request.term,
            read_round: request.read_round,
            outcome: AppendOutcome::Accepted(index),
        }));
    }

    /// Replies to each AppendEntries that the peer's log is empty, and returns the first request of
    /// another kind.
    pub(super) fn receive_transfer_step(&mut self) -> PeerRequest {
        loop {
            let request = self.receive();
            let PeerRequest::Append(encoded) = &request else {
                return request;
            };

            let append = decode_append_entries(encoded).expect("a valid request");
            self.reply(PeerReply::Append(AppendEntriesReply {
                term: append.term,
                read_round: append.read_round,
                outcome: AppendOutcome::Conflict(1),
            }));
        }
    }

    /// Accepts the next AppendEntries with all of its entries, which also confirms its read round.
    pub(super) fn accept_append(&mut self) {
        let request = self.receive_append();
        self.acknowledge(&request, request.last_index());
    }
}

/// The peer as the leader, by default of [`FOLLOWER_TERM`].
impl TestLink {
    /// Answers the next forwarded read with the read index `index`. Returns its read round, which
    /// is not confirmed yet.
    pub(super) fn give_read_index(&mut self, index: Index) -> ReadRound {
        let request = self.receive();
        assert_matches!(request, PeerRequest::Forward { wants_read: true, .. });

        let round = ReadRound { term: FOLLOWER_TERM, number: 5 };
        self.reply_with_read_index(round, index);
        round
    }

    /// Replies to the forwarded read in flight, as the leader of the term of `round`.
    pub(super) fn reply_with_read_index(&mut self, round: ReadRound, index: Index) {
        self.reply(PeerReply::Forward(ForwardReply {
            term: round.term,
            read_index: Some(ReadIndex { round: round.number, index }),
            ..ForwardReply::default()
        }));
    }

    /// Replies to the forwarded write in flight that it is in the entry at `index`.
    pub(super) fn report_appended(&mut self, index: Index) {
        self.report_result(index, OpResult::List(vec![OpResult::Ok]));
    }

    /// Replies to the forwarded writes in flight that none of them was appended.
    pub(super) fn decline(&mut self) {
        self.reply(PeerReply::Forward(ForwardReply {
            term: FOLLOWER_TERM,
            ..ForwardReply::default()
        }));
    }

    /// Like [`TestLink::report_appended`], for a transaction whose watched key has changed.
    pub(super) fn report_conflict(&mut self, index: Index) {
        self.report_result(index, OpResult::Null);
    }

    pub(super) fn report_result(&mut self, index: Index, result: OpResult) {
        self.report_range(AppendedRange { first_index: index, last_index: index }, result);
    }

    /// Replies to the forwarded write in flight that it is in one of the entries of `range`.
    pub(super) fn report_range(&mut self, range: AppendedRange, result: OpResult) {
        self.reply(PeerReply::Forward(ForwardReply {
            term: FOLLOWER_TERM,
            appended: Some(range),
            results: vec![result],
            ..ForwardReply::default()
        }));
    }
}

/// Starts a follower whose log is the committed entry 1. Returns it with its link to the leader.
pub(super) fn follower_of_node_2(disk: &ModelDisk) -> (TestNode, TestLink) {
    let node = TestNode::start(disk);
    let link = follow_node_2(&node);
    (node, link)
}

/// Turns a new node into the follower that [`follower_of_node_2`] describes.
pub(super) fn follow_node_2(node: &TestNode) -> TestLink {
    let request = append_request(FOLLOWER_TERM, LOG_START, 1, &[first_entry(FOLLOWER_TERM)]);
    node.append(&request).expect("accepted");

    TestLink::connect(node, leader_of(FOLLOWER_TERM))
}

/// Starts a ready leader whose whole log is committed and applied. Returns it with its link to
/// node 3, which completes its majority. Node 2 never replies.
pub(super) fn elected_leader(disk: &ModelDisk) -> (TestNode, TestLink) {
    let (node, _) = follower_of_node_2(disk);
    let mut link = TestLink::connect(&node, 3);
    elect(&node, &mut link);
    (node, link)
}

/// Has the node win the next election with the vote at the end of `link`, and commit its no-op.
pub(super) fn elect(node: &TestNode, link: &mut TestLink) {
    node.let_election_timer_expire();
    link.grant_vote();
    link.grant_vote();

    commit_all(node, link);
    node.consensus.applier.apply_entries();
    assert!(node.consensus.driver.is_ready_leader());
}

/// Commits all of a leader's entries. Its thread `raft-log` takes a turn, and a follower accepts.
pub(super) fn commit_all(leader: &TestNode, link: &mut TestLink) {
    leader.consensus.driver.seal_and_persist();
    link.accept_append();
}

/// Has a leader of the next term commit its own entry in place of the node's uncommitted ones.
pub(super) fn depose(node: &TestNode) {
    depose_by_writing(node, "other");
}

/// Like [`depose`], with an entry that writes `key`. If the replaced entry has written that key
/// too, the two versions differ only in their terms.
pub(super) fn depose_by_writing(node: &TestNode, key: &str) {
    let last_committed = node
        .consensus
        .driver
        .inspect_replica(|replica| EntryId { index: replica.commit_index(), term: replica.term() });

    let term = last_committed.term + 1;
    let entry = put_entry(last_committed.index + 1, term, key, "1");
    node.append(&append_request(term, last_committed, entry.index, &[entry])).expect("accepted");
}

/// Lets `candidate` campaign, and returns whether a second node with `voters_log` grants the
/// pre-vote.
pub(super) fn wins_pre_vote(candidate: &TestNode, voters_log: &[Arc<Entry>]) -> bool {
    let disk = ModelDisk::default();
    let request = append_request(last_id(voters_log).term, LOG_START, 0, voters_log);
    TestNode::start(&disk).append(&request).expect("accepted");

    candidate.let_election_timer_expire();
    let pre_vote = TestLink::connect(candidate, 3).receive();

    // After a restart, the voter knows no leader, and so judges by the logs alone.
    let reply = TestNode::start(&disk).request(3, pre_vote).expect("the voter replies");
    matches!(reply, PeerReply::Vote(reply) if reply.vote_granted)
}
