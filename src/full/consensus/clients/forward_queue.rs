//! The queue in which a follower's clients wait for the link to the leader.
//!
//! A link has one message in flight at a time. While it waits for the leader's reply, twenty more
//! clients may each add a request to the [`ForwardQueue`]. The link then takes all twenty as one
//! [`ForwardBatch`], so the busier a follower is, the more requests share a round trip.
//!
//! A [full] leader declines some of the writes. Their clients put them back at once, ahead of all
//! newer requests, while the link pauses its writes for a moment. So the next message starts with
//! the oldest write again. Requests for a read index need no room at the leader, so they pass the
//! queued writes, and go on during the pause.
//!
//! [full]: crate::consensus::state_machine::evaluate#backpressure
//!
//! [`super::forward`] has the rules that decide the outcome of each request.

use std::collections::BTreeMap;
use std::mem;
use std::sync::{Arc, Mutex, Weak};
use std::time::Instant;

use crate::base::error::{Error, Outcome, Result};
use crate::base::locks::{Latch, lock};
use crate::base::types::{Index, NodeId};
use crate::command::operation::OpResult;
use crate::consensus::state_machine::request::{FORWARD_BYTES_MAX, Proposal};
use crate::peers::messages::raft_messages::ForwardReply;
use crate::peers::messages::requests::{PeerReply, PeerRequest};
use crate::raft::{EntryId, ReadRound};

/// Limits the proposals in one batch. The reply has a result for each, and should stay small.
const BATCH_PROPOSALS_MAX: usize = 512;

/// The size charged for each request on top of its bytes, which enforces [`BATCH_PROPOSALS_MAX`].
const REQUEST_OVERHEAD_BYTES: usize = FORWARD_BYTES_MAX / BATCH_PROPOSALS_MAX;

/// A request that only the leader can handle.
#[derive(Clone, Debug)]
pub enum LeaderRequest {
    /// Append these writes to the log.
    Propose(Arc<Proposal>),
    /// Return a read index.
    ReadIndex,
    /// Remove this member from the cluster.
    RemoveMember(NodeId),
}

impl LeaderRequest {
    #[inline]
    pub(crate) fn is_read_index(&self) -> bool {
        matches!(self, LeaderRequest::ReadIndex)
    }

    #[inline]
    pub(crate) fn is_proposal(&self) -> bool {
        matches!(self, LeaderRequest::Propose(_))
    }

    /// Returns how much of a batch's [`FORWARD_BYTES_MAX`] this request uses.
    fn charged_bytes(&self) -> usize {
        match self {
            LeaderRequest::Propose(proposal) => REQUEST_OVERHEAD_BYTES + proposal.bytes().len(),
            LeaderRequest::ReadIndex => REQUEST_OVERHEAD_BYTES,
            // A removal has its own kind of message, so it must be alone in its batch.
            LeaderRequest::RemoveMember(_) => FORWARD_BYTES_MAX,
        }
    }
}

/// What became of a [`LeaderRequest`].
#[derive(Clone, Debug, Default)]
pub enum LeaderOutcome {
    /// The leader has appended the writes or the removal. They may not be committed yet.
    Appended {
        /// The first entry that may hold one of the writes.
        first: EntryId,
        /// The last entry that may hold one of the writes.
        last: EntryId,
        /// The result of the proposal's last request.
        result: OpResult,
    },
    /// The leader has returned a read index.
    Read {
        /// The read round that a majority must confirm before `index` can be trusted.
        round: ReadRound,
        /// The index up to which the log must be applied before the read.
        index: Index,
        /// The match index of each member other than the leader, for `WAIT`.
        matched: Vec<Index>,
    },
    /// The leader refuses to remove the member, for this reason. Retrying will not help.
    Refused(String),
    /// The request may have reached the leader, but no reply arrived.
    #[default]
    Unknown,
    /// The request had no effect and never will, so it is safe to retry.
    NotAccepted,
}

/// The latch on which a client's thread waits for the outcome of its request.
pub type CompletionHandle = Latch<LeaderOutcome>;

#[derive(Debug)]
struct ForwardedRequest {
    request: LeaderRequest,
    completion: CompletionHandle,
    /// When the client first tried to send the request. The queue is sorted by this time.
    waiting_since: Instant,
}

/// Which of the queued requests a link is ready to send.
#[derive(Clone, Copy, Debug)]
pub enum Sendable {
    /// Reads and writes.
    All,
    /// The writes stay in the queue.
    OnlyReads,
}

/// The requests that no link has taken yet, oldest first.
#[derive(Debug, Default)]
pub struct ForwardQueue {
    requests: Mutex<Vec<ForwardedRequest>>,
    /// For each leader, the last batch that was taken for it. A batch is in flight until it is
    /// dropped, which a `Weak` can observe.
    last_batches: Mutex<BTreeMap<NodeId, Weak<()>>>,
}

impl ForwardQueue {
    /// Whether any request is waiting to be sent.
    pub fn has_requests(&self) -> bool {
        !lock(&self.requests).is_empty()
    }

    /// Adds a request ahead of those that are newer than `waiting_since`. Returns the handle on
    /// which to wait for its outcome.
    pub fn insert(&self, request: &LeaderRequest, waiting_since: Instant) -> CompletionHandle {
        let completion = CompletionHandle::default();
        let forwarded = ForwardedRequest {
            request: request.clone(),
            completion: completion.clone(),
            waiting_since,
        };

        let mut queue = lock(&self.requests);
        let position = queue.partition_point(|queued| queued.waiting_since <= waiting_since);
        queue.insert(position, forwarded);
        completion
    }

    /// Removes the oldest requests that fit in one message. The first is taken however large it is.
    ///
    /// A link calls `take_batch_for`, which adds the reads from the rest of the queue.
    pub fn take_batch(&self) -> ForwardBatch {
        let mut queue = lock(&self.requests);

        let mut count = 0;
        let mut bytes = 0;
        for forwarded in queue.iter() {
            bytes += forwarded.request.charged_bytes();
            if count > 0 && bytes > FORWARD_BYTES_MAX {
                break;
            }
            count += 1;
        }

        ForwardBatch { requests: queue.drain(..count).collect(), in_flight: Arc::default() }
    }

    /// Takes the requests for the next message to `leader`, if there are any, and records that they
    /// are in flight.
    pub fn take_batch_for(&self, leader: NodeId, sendable: Sendable) -> Option<ForwardBatch> {
        let mut batch = match sendable {
            Sendable::All => self.take_batch(),
            Sendable::OnlyReads => ForwardBatch::default(),
        };

        // Any number of reads fit into a message, because they share one read index.
        if !batch.is_removal() {
            batch.requests.extend(self.remove_where(LeaderRequest::is_read_index));
        }
        if batch.requests.is_empty() {
            return None;
        }

        lock(&self.last_batches).insert(leader, Arc::downgrade(&batch.in_flight));
        Some(batch)
    }

    fn remove_where(&self, is_wanted: fn(&LeaderRequest) -> bool) -> Vec<ForwardedRequest> {
        lock(&self.requests).extract_if(.., |forwarded| is_wanted(&forwarded.request)).collect()
    }

    /// Returns the number of requests that are waiting to be sent.
    #[cfg(test)]
    pub(crate) fn count(&self) -> usize {
        lock(&self.requests).len()
    }

    /// Whether a batch for `peer` is still waiting for its reply.
    pub(crate) fn is_in_flight_to(&self, peer: NodeId) -> bool {
        lock(&self.last_batches).get(&peer).is_some_and(|batch| batch.strong_count() > 0)
    }

    /// Completes all queued requests with [`LeaderOutcome::NotAccepted`]. Called when this node has
    /// become the leader, so that their clients retry locally.
    pub fn reject_all(&self) {
        self.reject_where(|_| true);
    }

    /// Like [`ForwardQueue::reject_all`], but only for the requests that `is_rejected` selects.
    pub(crate) fn reject_where(&self, is_rejected: fn(&LeaderRequest) -> bool) {
        for forwarded in self.remove_where(is_rejected) {
            forwarded.completion.open_with(LeaderOutcome::NotAccepted);
        }
    }

    /// Takes a request out of the queue, and returns what is known of its outcome now. A request
    /// that a link has already taken cannot be cancelled (the cancellation rule).
    pub fn cancel(&self, completion: &CompletionHandle) -> LeaderOutcome {
        let mut queue = lock(&self.requests);
        let position = queue.iter().position(|forwarded| forwarded.completion == *completion);
        if let Some(position) = position {
            queue.remove(position);
            return LeaderOutcome::NotAccepted;
        }

        // The reply may have arrived just after the client stopped waiting.
        completion.wait(Instant::now()).unwrap_or(LeaderOutcome::Unknown)
    }
}

/// Requests that are sent to the leader in one message.
///
/// If the batch is dropped without a valid reply, as when the connection breaks, all of its
/// requests complete with [`LeaderOutcome::Unknown`].
#[derive(Debug, Default)]
pub struct ForwardBatch {
    requests: Vec<ForwardedRequest>,
    /// Lives as long as the batch, for [`ForwardQueue::is_in_flight_to`].
    in_flight: Arc<()>,
}

impl ForwardBatch {
    /// Builds the message for the leader. All reads in the batch share one read index.
    pub fn request(&self) -> PeerRequest {
        let mut wants_read = false;
        let mut proposals = Vec::new();
        for forwarded in &self.requests {
            match &forwarded.request {
                LeaderRequest::Propose(proposal) => proposals.extend_from_slice(proposal.bytes()),
                LeaderRequest::ReadIndex => wants_read = true,
                LeaderRequest::RemoveMember(id) => return PeerRequest::Remove { node_id: *id },
            }
        }
        PeerRequest::Forward { wants_read, proposals }
    }

    /// Completes each request with its part of the leader's reply. Fails if the reply does not fit
    /// the requests.
    pub fn handle_reply(mut self, reply: PeerReply) -> Result<()> {
        let mut reply = match reply {
            PeerReply::Forward(reply) => reply,
            PeerReply::Error(refusal)
                if self.is_removal() && refusal.outcome != Outcome::Unknown =>
            {
                self.complete_all(|_| LeaderOutcome::Refused(refusal.message.clone()));
                return Ok(());
            }
            unexpected => return Err(unexpected.into_error()),
        };

        let writes = self.requests.iter().filter(|forwarded| !forwarded.request.is_read_index());
        if reply.results.len() > writes.count() {
            return Err(Error::Corrupt("PEER FORWARD: more results than proposals".into()));
        }

        // The results are in the order of the proposals, and `take_outcome` pops from the end.
        reply.results.reverse();
        self.complete_all(|request| reply.take_outcome(request));
        Ok(())
    }

    /// Whether `reply` shows that the leader accepts no more writes at the moment.
    pub fn is_declined_by(&self, reply: &PeerReply) -> bool {
        let PeerReply::Forward(reply) = reply else {
            return false;
        };
        let writes = self.requests.iter().filter(|forwarded| forwarded.request.is_proposal());
        let has_left_out_writes = reply.results.len() < writes.count();

        // The leader also leaves out writes once its reply is too large. Those can follow at once.
        let result_bytes: usize = reply.results.iter().map(OpResult::size_bytes).sum();
        has_left_out_writes && result_bytes <= FORWARD_BYTES_MAX
    }

    fn is_removal(&self) -> bool {
        matches!(
            self.requests.as_slice(),
            [ForwardedRequest { request: LeaderRequest::RemoveMember(_), .. }]
        )
    }

    /// Wakes the client of each request, in order, and leaves the batch empty.
    fn complete_all(&mut self, mut outcome_of: impl FnMut(&LeaderRequest) -> LeaderOutcome) {
        for forwarded in mem::take(&mut self.requests) {
            forwarded.completion.open_with(outcome_of(&forwarded.request));
        }
    }
}

impl Drop for ForwardBatch {
    fn drop(&mut self) {
        self.complete_all(|_| LeaderOutcome::Unknown);
    }
}

impl ForwardReply {
    /// Returns the outcome of `request`. For a write, this pops its result from the end of
    /// `results`, so the caller must have reversed them if there are several.
    ///
    /// The leader returns one result for each proposal that it has appended. So if no result is
    /// left, this write was not appended.
    pub(crate) fn take_outcome(&mut self, request: &LeaderRequest) -> LeaderOutcome {
        if request.is_read_index() {
            let Some(read_index) = self.read_index else {
                return LeaderOutcome::NotAccepted;
            };
            return LeaderOutcome::Read {
                round: ReadRound { term: self.term, number: read_index.round },
                index: read_index.index,
                matched: self.match_indexes.clone(),
            };
        }

        let Some(range) = self.appended else {
            return LeaderOutcome::NotAccepted;
        };
        let Some(result) = self.results.pop() else {
            return LeaderOutcome::NotAccepted;
        };
        LeaderOutcome::Appended {
            first: EntryId { index: range.first_index, term: self.term },
            last: EntryId { index: range.last_index, term: self.term },
            result,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::base::error::{Code, Refusal};
    use crate::command::operation::{Mutation, Operation};
    use crate::consensus::state_machine::request::AtomicRequest;
    use crate::peers::messages::raft_messages::{AppendedRange, ReadIndex};

    const LEADER_ID: NodeId = 2;

    /// Returns a proposal that sets `key` to a value of `len` bytes.
    fn write(key: &[u8], len: usize) -> LeaderRequest {
        let value = vec![0; len];
        let mutations = vec![Mutation::Key(Operation::put(key, &value))];

        let mut proposal = Proposal::default();
        proposal.push(&AtomicRequest { mutations, ..AtomicRequest::default() });
        LeaderRequest::Propose(Arc::new(proposal))
    }

    /// Returns the reply of a leader that has appended `count` proposals to entry 7 of term 2.
    fn appended_reply(count: usize) -> PeerReply {
        PeerReply::Forward(ForwardReply {
            term: 2,
            appended: Some(AppendedRange { first_index: 7, last_index: 7 }),
            results: vec![OpResult::Ok; count],
            ..ForwardReply::default()
        })
    }

    /// Returns the outcome of a request, or `None` if it is still waiting.
    fn outcome(completion: &CompletionHandle) -> Option<LeaderOutcome> {
        completion.wait(Instant::now())
    }

    /// Queues a request that has just arrived.
    fn enqueue(queue: &ForwardQueue, request: &LeaderRequest) -> CompletionHandle {
        queue.insert(request, Instant::now())
    }

    fn next_batch(queue: &ForwardQueue) -> ForwardBatch {
        queue.take_batch_for(LEADER_ID, Sendable::All).expect("a request is queued")
    }

    /// Queues `requests`, and returns the batches that a link takes, as indexes into `requests`.
    fn split_into_batches(requests: &[LeaderRequest]) -> Vec<Vec<usize>> {
        let queue = ForwardQueue::default();
        let completions: Vec<CompletionHandle> =
            requests.iter().map(|request| enqueue(&queue, request)).collect();

        let mut batches = Vec::new();
        while let Some(batch) = queue.take_batch_for(LEADER_ID, Sendable::All) {
            let mut indexes = Vec::new();
            for forwarded in &batch.requests {
                let index = completions.iter().position(|queued| *queued == forwarded.completion);
                indexes.push(index.expect("the request was queued"));
            }
            batches.push(indexes);
        }
        batches
    }

    #[test]
    fn batches_are_limited_in_bytes_and_a_removal_is_sent_alone() {
        let batches = split_into_batches(&[
            LeaderRequest::ReadIndex,
            write(b"a", 600_000),
            write(b"b", 600_000),
            LeaderRequest::RemoveMember(7),
            LeaderRequest::ReadIndex,
            write(b"a", 2 * FORWARD_BYTES_MAX),
        ]);

        // The second read passes the requests that do not fit into the first batch.
        assert_eq!(batches, [vec![0, 1, 4], vec![2], vec![3], vec![5]]);
    }

    #[test]
    fn a_batch_has_at_most_512_proposals_but_any_number_of_reads() {
        assert_eq!(split_into_batches(&vec![write(b"a", 1); 500]).len(), 1);
        assert_eq!(split_into_batches(&vec![write(b"a", 1); 513]).len(), 2);
        assert_eq!(split_into_batches(&vec![LeaderRequest::ReadIndex; 513]).len(), 1);
    }

    #[test]
    fn a_request_can_be_cancelled_only_until_a_link_takes_it() {
        let queue = ForwardQueue::default();
        let queued = enqueue(&queue, &write(b"a", 1));
        let in_flight = enqueue(&queue, &write(b"b", 1));
        let replied = enqueue(&queue, &write(b"c", 1));

        assert_matches!(queue.cancel(&queued), LeaderOutcome::NotAccepted);

        let batch = next_batch(&queue);
        assert_matches!(queue.cancel(&in_flight), LeaderOutcome::Unknown);
        let PeerRequest::Forward { proposals, .. } = batch.request() else {
            panic!("expected PEER FORWARD");
        };
        assert_eq!(proposals.len(), 2 * (5 + 31), "two of the three writes are sent");

        batch.handle_reply(appended_reply(2)).expect("valid reply");
        assert_matches!(queue.cancel(&replied), LeaderOutcome::Appended { .. });
    }

    #[test]
    fn a_broken_link_leaves_in_flight_requests_unknown_and_queued_ones_waiting() {
        let queue = ForwardQueue::default();
        let in_flight_write = enqueue(&queue, &write(b"a", 1));
        let in_flight_read = enqueue(&queue, &LeaderRequest::ReadIndex);

        drop(next_batch(&queue));
        let queued = enqueue(&queue, &write(b"b", 2));

        assert_matches!(outcome(&in_flight_write), Some(LeaderOutcome::Unknown));
        assert_matches!(outcome(&in_flight_read), Some(LeaderOutcome::Unknown));
        assert!(outcome(&queued).is_none());
        assert!(queue.has_requests());
    }

    #[test]
    fn the_leader_may_accept_only_part_of_a_batch() {
        let queue = ForwardQueue::default();
        let first_write = enqueue(&queue, &write(b"a", 1));
        let read = enqueue(&queue, &LeaderRequest::ReadIndex);
        let second_write = enqueue(&queue, &write(b"a", 1));

        next_batch(&queue).handle_reply(appended_reply(1)).expect("valid reply");

        let Some(LeaderOutcome::Appended { first, last, result }) = outcome(&first_write) else {
            panic!("the first write was appended");
        };
        assert_eq!(first, EntryId { index: 7, term: 2 });
        assert_eq!(last, first);
        assert_eq!(result, OpResult::Ok);
        assert_matches!(outcome(&read), Some(LeaderOutcome::NotAccepted));
        assert_matches!(outcome(&second_write), Some(LeaderOutcome::NotAccepted));
    }

    #[test]
    fn a_read_gets_the_round_and_the_index_of_the_reply() {
        let queue = ForwardQueue::default();
        let read = enqueue(&queue, &LeaderRequest::ReadIndex);
        let reply = PeerReply::Forward(ForwardReply {
            term: 2,
            read_index: Some(ReadIndex { round: 12, index: 6 }),
            ..ForwardReply::default()
        });

        next_batch(&queue).handle_reply(reply).expect("valid reply");

        let Some(LeaderOutcome::Read { round, index, matched }) = outcome(&read) else {
            panic!("the leader returned a read index");
        };
        assert_eq!(round, ReadRound { term: 2, number: 12 });
        assert_eq!(index, 6);
        assert!(matched.is_empty());
    }

    #[test]
    fn a_reply_with_more_results_than_writes_is_rejected() {
        let queue = ForwardQueue::default();
        let completions = [enqueue(&queue, &write(b"a", 1)), enqueue(&queue, &write(b"a", 1))];

        assert!(next_batch(&queue).handle_reply(appended_reply(3)).is_err());

        for completion in &completions {
            assert_matches!(outcome(completion), Some(LeaderOutcome::Unknown));
        }
    }

    /// The leader's disk can fail between appending a write and replying.
    #[test]
    fn an_error_from_the_leader_leaves_the_outcome_unknown() {
        for (request, refusal) in [
            (write(b"a", 1), Refusal::new(Code::General, "read-only")),
            (LeaderRequest::RemoveMember(7), Refusal::outcome_unknown("read-only")),
        ] {
            let queue = ForwardQueue::default();
            let completion = enqueue(&queue, &request);

            assert!(next_batch(&queue).handle_reply(PeerReply::Error(refusal)).is_err());

            assert_matches!(outcome(&completion), Some(LeaderOutcome::Unknown));
        }
    }

    #[test]
    fn rejected_requests_leave_the_queue_and_are_safe_to_retry() {
        let queue = ForwardQueue::default();
        let completions =
            [write(b"a", 1), LeaderRequest::ReadIndex, LeaderRequest::RemoveMember(7)]
                .map(|request| enqueue(&queue, &request));

        queue.reject_all();

        for completion in &completions {
            assert_matches!(outcome(completion), Some(LeaderOutcome::NotAccepted));
        }
        assert!(!queue.has_requests());
    }
}
