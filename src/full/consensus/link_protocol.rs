//! What a Raft node sends to one peer, and what it does with the replies.
//!
//! Node A keeps its link to B whatever their roles are. As the leader, A uses it for AppendEntries
//! and state transfers. As a candidate, it sends RequestVote. As B's follower, it forwards the
//! requests of its clients. The link asks the replica what to send, waits for the reply, and passes
//! the reply back. It sends nothing else in the meantime, so each reply belongs to the last
//! request. `peer_requests` is the other end of the connection.

use std::sync::Arc;

use log::{info, trace};

use super::clients::forward::RETRY_DELAY;
use super::clients::forward_queue::{ForwardBatch, ForwardQueue, LeaderRequest, Sendable};
use super::driver::Driver;
use super::links::Links;
use super::report::steps::show_acknowledged;
use super::state_machine::StoreReplica;
use super::state_machine::entry_format::encode_append_entries;
use super::state_machine::transfer::StateTransfer;
use crate::base::error::{Error, Result};
use crate::base::locks::lock;
use crate::base::types::{NodeId, Term};
use crate::peers::link::protocol::{LinkProtocol, ProtocolStep, SyncState};
use crate::peers::link::status::PeerHandle;
use crate::peers::messages::hello::Hello;
use crate::peers::messages::requests::{PeerReply, PeerRequest, unexpected_reply_error};
use crate::raft::{AppendEntries, RequestVote, SnapshotMeta, TransferOutcome};
use crate::store::KeyValueStore;

/// How often a node that is not a member yet repeats its `Hello`. Only the leader can add it, and
/// the peer may have become the leader since the last one.
const JOIN_RETRY_INTERVAL_MS: u64 = 1_000;

/// How often a member repeats its `Hello`, so that both ends keep checking each other's identity
/// and membership. The dialer's heartbeats, not this, keep an idle connection open.
const HELLO_INTERVAL_MS: u64 = 30_000;

/// The state of the link to one peer. It belongs to the link's thread, and has no lock.
pub(crate) struct RaftLinkProtocol {
    driver: Arc<Driver>,
    links: Arc<Links>,
    forward_queue: Arc<ForwardQueue>,
    store: Arc<KeyValueStore>,
    peer: Arc<PeerHandle>,
    /// When the last handshake on the current connection completed.
    last_hello_ms: Option<u64>,
    /// Whether this node's last `Hello` had a cluster id. The node may have joined since, even
    /// before the reply arrived, but the peer knows only what the `Hello` said.
    had_cluster_at_hello: bool,
    in_flight: Option<InFlight>,
    /// Until this time, the link forwards only reads, because the leader has declined a write.
    writes_paused_until_ms: u64,
    /// The state transfer to the peer, if it needs entries that this leader has discarded.
    transfer: StateTransfer,
}

/// A request that is waiting for its reply.
pub(super) enum InFlight {
    AppendEntries(AppendEntries),
    RequestVote(RequestVote),
    /// The [notice](crate::raft::notice) that this node no longer leads this term.
    Notice(Term),
    Forward(ForwardBatch),
    /// One step of a state transfer, which may consist of several requests.
    TransferStep(SnapshotMeta),
}

impl RaftLinkProtocol {
    pub(super) fn new(
        driver: Arc<Driver>,
        links: Arc<Links>,
        forward_queue: Arc<ForwardQueue>,
        store: Arc<KeyValueStore>,
        peer: Arc<PeerHandle>,
    ) -> Self {
        RaftLinkProtocol {
            driver,
            links,
            forward_queue,
            store,
            peer,
            last_hello_ms: None,
            had_cluster_at_hello: false,
            in_flight: None,
            writes_paused_until_ms: 0,
            transfer: StateTransfer::default(),
        }
    }

    /// Returns the peer's id, and the request that is waiting for its reply, if there is one.
    pub(super) fn in_flight(&self) -> Option<(NodeId, &InFlight)> {
        let in_flight = self.in_flight.as_ref()?;
        Some((self.peer.connected_id()?, in_flight))
    }

    /// Returns when the next `Hello` is due, or `None` if none is needed.
    fn next_hello_ms(&self, now_ms: u64) -> Option<u64> {
        let Some(last_hello_ms) = self.last_hello_ms else {
            return Some(now_ms);
        };

        // This node has joined since its last `Hello`. It may become the leader one day, and the
        // peer accepts AppendEntries only from a node whose `Hello` named the right cluster.
        if !self.had_cluster_at_hello && self.driver.cluster_id().is_some() {
            return Some(now_ms);
        }

        // A `Hello` would delay a leader's heartbeats.
        if self.driver.is_ready_leader() {
            return None;
        }

        if self.driver.is_committed_member() {
            Some(last_hello_ms + HELLO_INTERVAL_MS)
        } else {
            Some(last_hello_ms + JOIN_RETRY_INTERVAL_MS)
        }
    }

    /// Returns the requests to send now, if any, and records them as in flight.
    fn next_requests(&mut self, peer_id: NodeId, now_ms: u64) -> Result<Vec<PeerRequest>> {
        let (in_flight, is_behind) = self.driver.with_store_replica(|store_replica| {
            let in_flight = self.choose_request(store_replica, peer_id, now_ms);
            (in_flight, store_replica.raft.is_behind(peer_id))
        });
        self.in_flight = in_flight;

        // The peer stops counting as behind if this node is deposed or elected again, or if the log
        // turns out to be enough for it. If the transfer then stayed active, the peer would show as
        // `syncing` for good, and a later transfer would reuse this one's outdated base.
        if self.transfer.is_active() && !is_behind {
            self.transfer.abort();
        }

        // Encode the request after the replica is unlocked.
        let request = match &self.in_flight {
            None => return Ok(Vec::new()),
            Some(InFlight::TransferStep(snapshot)) => {
                return Ok(self.transfer.next_requests(snapshot.clone(), &self.store, now_ms));
            }
            Some(InFlight::AppendEntries(request)) => {
                PeerRequest::Append(encode_append_entries(request))
            }
            Some(InFlight::RequestVote(request)) => PeerRequest::Vote(*request),
            // Neither shows a term or a vote that may be unsynced, so neither waits for the disk.
            Some(InFlight::Notice(term)) => return Ok(vec![PeerRequest::Resign { term: *term }]),
            Some(InFlight::Forward(batch)) => return Ok(vec![batch.request()]),
        };

        // The hard-state rule: the request may reveal a new term, or a candidate's own vote.
        self.driver.persist_hard_state()?;
        Ok(vec![request])
    }

    fn choose_request(
        &self,
        store_replica: &mut StoreReplica,
        peer_id: NodeId,
        now_ms: u64,
    ) -> Option<InFlight> {
        if let Some(snapshot) = store_replica.raft.next_transfer_step(peer_id) {
            return Some(InFlight::TransferStep(snapshot));
        }
        if let Some(request) = store_replica.next_append_entries(peer_id) {
            return Some(InFlight::AppendEntries(request));
        }
        if let Some(request) = store_replica.raft.next_request_vote(peer_id) {
            return Some(InFlight::RequestVote(request));
        }
        if let Some(term) = store_replica.raft.due_notice(peer_id) {
            return Some(InFlight::Notice(term));
        }

        let replica = &store_replica.raft;
        let peer_is_leader = replica.leader() == Some(peer_id);
        if peer_is_leader && replica.can_forward_to_leader() {
            let sendable =
                if self.are_writes_paused(now_ms) { Sendable::OnlyReads } else { Sendable::All };
            return self.forward_queue.take_batch_for(peer_id, sendable).map(InFlight::Forward);
        }
        None
    }

    fn are_writes_paused(&self, now_ms: u64) -> bool {
        now_ms < self.writes_paused_until_ms
    }

    fn handle_forward_reply(
        &mut self,
        now_ms: u64,
        batch: ForwardBatch,
        reply: PeerReply,
    ) -> Result<()> {
        if batch.is_declined_by(&reply) {
            self.writes_paused_until_ms = now_ms + RETRY_DELAY.as_millis() as u64;

            // A stopping node gives up a write once it is declined. With a pause after each
            // message, a long queue would delay the stop, so count all its writes as declined.
            if self.driver.is_stopping() {
                self.forward_queue.reject_where(LeaderRequest::is_proposal);
            }
        }
        batch.handle_reply(reply)
    }

    fn handle_append_entries_reply(
        &self,
        peer_id: NodeId,
        request: &AppendEntries,
        reply: PeerReply,
    ) -> Result<()> {
        let PeerReply::Append(reply) = reply else {
            return Err(reply.into_error());
        };

        if !request.entries.is_empty() {
            let address = self.peer.address();
            let last_index = request.last_index();
            trace!("{address} replied to the entries up to {last_index}: {:?}", reply.outcome);
            show_acknowledged(&self.peer, &request.entries, &reply.outcome);
        }

        self.driver.change_replica(|replica| {
            replica.handle_append_entries_reply(peer_id, request, &reply)
        });
        Ok(())
    }

    fn handle_request_vote_reply(
        &self,
        peer_id: NodeId,
        request: &RequestVote,
        reply: PeerReply,
    ) -> Result<()> {
        let PeerReply::Vote(reply) = reply else {
            return Err(reply.into_error());
        };

        self.driver
            .change_replica(|replica| replica.handle_request_vote_reply(peer_id, request, &reply));
        Ok(())
    }

    fn handle_notice_reply(&self, peer_id: NodeId, term: Term, reply: PeerReply) -> Result<()> {
        if reply != PeerReply::TurnedAway {
            return Err(reply.into_error());
        }

        self.driver.change_replica(|replica| replica.handle_notice_reply(peer_id, term));
        Ok(())
    }

    fn handle_transfer_replies(
        &mut self,
        peer_id: NodeId,
        now_ms: u64,
        sent: &[PeerRequest],
        replies: &[PeerReply],
    ) -> Result<()> {
        let outcome = self.transfer.handle_replies(sent, replies, &self.store, now_ms)?;

        if let TransferOutcome::Installed(base) = outcome {
            let address = self.peer.address();
            let index = base.index;
            let bytes = self.transfer.sent_bytes;
            info!("transferred the state up to entry {index} to {address} ({bytes} bytes)");
        }

        self.driver.change_replica(|replica| replica.handle_transfer_reply(peer_id, outcome));
        Ok(())
    }

    fn peer_id(&self) -> Result<NodeId> {
        self.peer.connected_id().ok_or_else(|| Error::Corrupt("the peer has no node id".into()))
    }
}

impl LinkProtocol for RaftLinkProtocol {
    fn before_hello(&mut self, _now_ms: u64, own: &Hello) {
        self.had_cluster_at_hello = own.cluster_id.is_some();
    }

    fn on_handshake(&mut self, now_ms: u64, _peer: &Hello) {
        self.last_hello_ms = Some(now_ms);
    }

    fn choose_step(&mut self, now_ms: u64) -> Result<ProtocolStep> {
        let next_hello_ms = self.next_hello_ms(now_ms);
        if next_hello_ms.is_some_and(|due_ms| now_ms >= due_ms) {
            self.in_flight = None;
            return Ok(ProtocolStep::Handshake);
        }

        let peer_id = self.peer_id()?;
        let requests = self.next_requests(peer_id, now_ms)?;
        if !requests.is_empty() {
            return Ok(ProtocolStep::Send(requests));
        }

        let heartbeat_ms =
            self.driver.inspect_replica(|replica| replica.next_heartbeat_ms(peer_id));

        let mut until_ms = heartbeat_ms.or(next_hello_ms).unwrap_or(u64::MAX);
        if self.are_writes_paused(now_ms) {
            until_ms = until_ms.min(self.writes_paused_until_ms);
        }
        Ok(ProtocolStep::Wait { until_ms })
    }

    fn handle_replies(
        &mut self,
        now_ms: u64,
        sent: &[PeerRequest],
        replies: Vec<PeerReply>,
    ) -> Result<()> {
        let in_flight = self.in_flight.take();
        let peer_id = self.peer_id()?;

        match in_flight {
            Some(InFlight::AppendEntries(request)) => {
                self.handle_append_entries_reply(peer_id, &request, first_reply(replies)?)
            }
            Some(InFlight::RequestVote(request)) => {
                self.handle_request_vote_reply(peer_id, &request, first_reply(replies)?)
            }
            Some(InFlight::Notice(term)) => {
                self.handle_notice_reply(peer_id, term, first_reply(replies)?)
            }
            Some(InFlight::Forward(batch)) => {
                self.handle_forward_reply(now_ms, batch, first_reply(replies)?)
            }
            Some(InFlight::TransferStep(_)) => {
                self.handle_transfer_replies(peer_id, now_ms, sent, &replies)
            }
            None => Err(unexpected_reply_error()),
        }
    }

    fn on_disconnect(&mut self, peer_id: Option<NodeId>) {
        if let Some(peer_id) = peer_id {
            self.driver.change_replica(|replica| replica.handle_link_failure(peer_id));

            // A node that has not joined yet is not tied to this peer. Forget its id, so that the
            // link accepts whichever node is at the seed's address next.
            if !self.driver.is_committed_member() {
                lock(self.links.member_list()).remove_member(self.peer.link_id);
            }
        }

        if self.last_hello_ms.take().is_some() {
            self.links.note_broken();
        }

        self.transfer.abort();

        // Dropping a `ForwardBatch` tells its clients that their outcome is unknown.
        self.in_flight = None;
    }

    fn sync_state(&self) -> SyncState {
        if self.last_hello_ms.is_none() {
            SyncState::Disconnected
        } else if self.transfer.is_active() {
            SyncState::CatchingUp
        } else {
            SyncState::Live
        }
    }
}

#[inline]
fn first_reply(replies: Vec<PeerReply>) -> Result<PeerReply> {
    replies.into_iter().next().ok_or_else(unexpected_reply_error)
}
