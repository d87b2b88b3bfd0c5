//! The two wrappers that tell the demo's [`Recorder`] of each request and its reply.
//!
//! Node A sends AppendEntries to B. On A, [`RecordedLink`] sees the request leave and the reply
//! arrive. On B, [`handle_and_record`] sees the request arrive and the reply leave. The code that
//! they wrap knows nothing of the recorder. Without a recorder, each costs one comparison.

use std::sync::Arc;

use super::recorder::{RecordedMessage, Recorder};
use crate::base::error::Result;
use crate::base::types::NodeId;
use crate::consensus::driver::Driver;
use crate::consensus::link_protocol::{InFlight, RaftLinkProtocol};
use crate::peers::link::protocol::{LinkProtocol, ProtocolStep, SyncState};
use crate::peers::messages::hello::Hello;
use crate::peers::messages::requests::{PeerReply, PeerRequest};

/// The receiving end: records `request`, calls `handle`, and records the reply that it returns.
#[inline]
pub(crate) fn handle_and_record(
    recorder: Option<&Recorder>,
    peer: NodeId,
    request: RecordedMessage,
    handle: impl FnOnce() -> Result<PeerReply>,
) -> Result<PeerReply> {
    let Some(recorder) = recorder else {
        return handle();
    };

    recorder.record_received(peer, request);
    let reply = handle()?;
    if let Some(message) = pair_with_reply(request, &reply) {
        recorder.record_sent(peer, message);
    }
    Ok(reply)
}

/// Returns the message that stands for `reply`, unless that reply does not fit `request`.
fn pair_with_reply<'a>(
    request: RecordedMessage<'a>,
    reply: &'a PeerReply,
) -> Option<RecordedMessage<'a>> {
    match (request, reply) {
        (RecordedMessage::Append(request), PeerReply::Append(reply)) => {
            Some(RecordedMessage::AppendReply(request, reply))
        }
        (RecordedMessage::Vote(request), PeerReply::Vote(reply)) => {
            Some(RecordedMessage::VoteReply(request, reply))
        }
        _ => None,
    }
}

/// The sending end: passes every call on to a link's protocol, and records its messages.
pub(crate) struct RecordedLink {
    protocol: RaftLinkProtocol,
    driver: Arc<Driver>,
}

impl RecordedLink {
    pub(crate) fn new(protocol: RaftLinkProtocol, driver: Arc<Driver>) -> Self {
        RecordedLink { protocol, driver }
    }

    /// Returns the peer and the request in flight, if that is one of Raft's two requests.
    fn request_in_flight(&self) -> Option<(NodeId, RecordedMessage<'_>)> {
        let (peer, in_flight) = self.protocol.in_flight()?;
        match in_flight {
            InFlight::AppendEntries(request) => Some((peer, RecordedMessage::Append(request))),
            InFlight::RequestVote(request) => Some((peer, RecordedMessage::Vote(request))),
            InFlight::Notice(_) | InFlight::Forward(_) | InFlight::TransferStep(_) => None,
        }
    }
}

impl LinkProtocol for RecordedLink {
    fn before_hello(&mut self, now_ms: u64, own: &Hello) {
        self.protocol.before_hello(now_ms, own);
    }

    fn on_handshake(&mut self, now_ms: u64, peer: &Hello) {
        self.protocol.on_handshake(now_ms, peer);
    }

    fn choose_step(&mut self, now_ms: u64) -> Result<ProtocolStep> {
        let step = self.protocol.choose_step(now_ms)?;
        if let Some(recorder) = self.driver.recorder()
            && let Some((peer, request)) = self.request_in_flight()
        {
            recorder.record_sent(peer, request);
        }
        Ok(step)
    }

    fn handle_replies(
        &mut self,
        now_ms: u64,
        sent: &[PeerRequest],
        replies: Vec<PeerReply>,
    ) -> Result<()> {
        // Record the reply before its effects, such as a commit.
        if let Some(recorder) = self.driver.recorder()
            && let Some((peer, request)) = self.request_in_flight()
            && let Some(reply) = replies.first()
            && let Some(message) = pair_with_reply(request, reply)
        {
            recorder.record_received(peer, message);
        }
        self.protocol.handle_replies(now_ms, sent, replies)
    }

    fn on_disconnect(&mut self, peer_id: Option<NodeId>) {
        self.protocol.on_disconnect(peer_id);
        if let Some(recorder) = self.driver.recorder()
            && let Some(peer_id) = peer_id
        {
            recorder.note_link_failure(peer_id);
        }
    }

    fn sync_state(&self) -> SyncState {
        self.protocol.sync_state()
    }
}
