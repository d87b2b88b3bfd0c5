//! A [`ClientBatch`] runs the writes and reads of one connection, and owns the record of what their
//! replies depend on. It guarantees that [`ClientBatch::finish`] succeeds only once the writes are
//! committed and the reads are known not to be stale. It belongs to the connection's session, and
//! so to one thread, and has no lock.
//!
//! A client pipelines a hundred `SET`s and `GET`s to the leader. Waiting for a majority after each
//! would take a hundred round trips. Instead, the connection executes the whole *batch* at once,
//! holds back its replies, and records in a [`PendingBatch`] what they depend on. Before the
//! replies are sent, [`ClientBatch::finish`] waits once for all of that:
//!
//! | request | while it is executed | before its reply is sent |
//! |---|---|---|
//! | write on the leader | It joins the open entry. | That entry is committed. |
//! | write on a follower | It is buffered, or forwarded at once if its result is needed. | Its entry is committed. |
//! | read on the leader | It reads at once. | A majority confirms the leader. |
//! | read on a follower | It waits for a read index to be applied. | No state transfer has interfered. |
//!
//! If that wait fails, the buffered replies may be wrong, so the whole batch fails with one error.
//! The error says `not stored` only if no write of the batch can have taken effect.
//!
//! # A write confirms the reads around it
//!
//! The table has one exception. If the batch's first write is in the same term as the leader's
//! reads, they need no read round. That write entered the log after the whole batch had arrived. If
//! a later leader had committed anything by then, the write could never be committed. So its commit
//! proves that the reads have missed no later leader's write. This lets a leader answer such a
//! batch even after it has resigned, when it can start no round.
//!
//! The commit does not prove that the node was still the leader *while* it read. So a read checks
//! that it can still see the batch's own writes, and that no state transfer has replaced the store.

use std::mem;
use std::sync::Arc;
use std::time::Instant;

use log::trace;

use super::forward::Forwarder;
use super::forward_queue::LeaderOutcome;
use super::large_mset;
use crate::base::error::{Error, Refusal, Result};
use crate::base::types::Term;
use crate::command::operation::OpResult;
use crate::consensus::applier::{Applier, TransferEpoch};
use crate::consensus::driver::Driver;
use crate::consensus::report::unavailable::{Refusals, RefusedRequest};
use crate::consensus::state_machine::evaluate::Proposed;
use crate::consensus::state_machine::request::{AtomicRequest, Proposal};
use crate::consensus::waiters::WaitCondition;
use crate::raft::{EntryId, ReadRound, Replica, WaitOutcome};
use crate::store::record::Entry as StoredRecord;
use crate::store::version::cluster_time_ms;

/// One connection's current batch of requests.
pub(crate) struct ClientBatch {
    driver: Arc<Driver>,
    applier: Arc<Applier>,
    forwarder: Arc<Forwarder>,
    refusals: Arc<Refusals>,
    pending: PendingBatch,
}

/// What the replies of one connection's batch depend on.
#[derive(Debug, Default)]
struct PendingBatch {
    /// The writes that have not been sent to the leader yet.
    unsent: Proposal,
    /// Whether `unsent` has a client's write, and not just checks for expired keys.
    has_unsent_client_write: bool,
    /// The entries that must be committed, as one range per term. Within a term, committing the
    /// last entry commits the others. Across terms it does not, because the later leader may lack
    /// entries of the earlier one.
    awaited_entries: Vec<AwaitedEntries>,
    /// Whether an earlier write of the batch has taken effect, or still may, although neither
    /// `unsent` nor `awaited_entries` lists it any more. If so, the batch must not fail with `not
    /// stored`.
    may_have_committed: bool,
    /// Whether the client asked for a write. A read can cause one too, by deleting an expired key,
    /// but its error must not mention a write that the client knows nothing about.
    has_client_writes: bool,
    /// The term of the entry that holds the client's first write. A check for expired keys does not
    /// count, because it may get no new entry.
    first_write_term: Option<Term>,
    /// The term in which this node served reads as the leader. A majority has yet to confirm it.
    leader_read_term: Option<Term>,
    /// The transfer epoch from before the first of those reads.
    leader_read_epoch: Option<TransferEpoch>,
    /// On a follower, the result of waiting for a read index. All reads of the batch share it.
    follower_read: Option<Result<TransferEpoch, Refusal>>,
    /// The error with which the whole batch has failed.
    failure: Option<Refusal>,
}

/// A copy of a key's latest write, taken from the leader's log.
pub(crate) struct UnappliedCopy {
    /// `None` for a delete.
    pub(crate) record: Option<StoredRecord>,
}

/// A range of entries that were all appended in the same term.
#[derive(Clone, Copy, Debug)]
struct AwaitedEntries {
    first: EntryId,
    last: EntryId,
}

impl PendingBatch {
    /// Records that the replies must wait until the entries `first..=last` are committed.
    fn depend_on(&mut self, first: EntryId, last: EntryId) {
        match self.awaited_entries.last_mut() {
            Some(range) if range.last.term == last.term => range.last = last,
            _ => self.awaited_entries.push(AwaitedEntries { first, last }),
        }
    }

    /// Returns the term of the leader's reads, unless the commit of a write will confirm them.
    fn term_to_confirm(&self) -> Option<Term> {
        self.leader_read_term.filter(|&term| self.first_write_term != Some(term))
    }
}

impl ClientBatch {
    pub(crate) fn new(
        driver: Arc<Driver>,
        applier: Arc<Applier>,
        forwarder: Arc<Forwarder>,
        refusals: Arc<Refusals>,
    ) -> Self {
        ClientBatch { driver, applier, forwarder, refusals, pending: PendingBatch::default() }
    }

    /// Forgets this batch, whether or not it has failed, and begins the connection's next one.
    #[inline]
    pub(crate) fn clear(&mut self) {
        self.pending = PendingBatch::default();
    }

    /// Whether the batch has writes that it has not yet seen committed.
    #[inline]
    pub(crate) fn has_writes(&self) -> bool {
        !self.pending.awaited_entries.is_empty() || !self.pending.unsent.is_empty()
    }

    /// Returns the error with which the whole batch has failed, if it has.
    #[inline]
    pub(crate) fn check_not_failed(&self) -> Result<()> {
        match &self.pending.failure {
            Some(refusal) => Err(Error::Refused(refusal.clone())),
            None => Ok(()),
        }
    }
}

/// Writes.
impl ClientBatch {
    /// Adds a write to the batch. The write is not committed until [`ClientBatch::finish`]
    /// succeeds.
    ///
    /// The leader proposes the write at once. A follower forwards it at once if the request wants
    /// its results, and otherwise buffers it with later writes.
    ///
    /// Returns `None` if a watched key has changed. The list is empty if no results were wanted.
    pub(crate) fn write(&mut self, request: &AtomicRequest) -> Result<Option<Vec<OpResult>>> {
        request.check_length()?;
        self.check_not_failed()?;

        // A read-only request comes here when the leader has to evaluate it, as for an expired key.
        let is_client_write = !request.is_read_only();
        let kind = if is_client_write { RefusedRequest::Write } else { RefusedRequest::Read };
        self.pending.has_client_writes |= is_client_write;

        let deadline = self
            .forwarder
            .wait_for_leader()
            .ok_or_else(|| self.refusals.unavailable_error(kind))?;

        if !self.pending.unsent.has_room(request) {
            self.flush_proposal(deadline)?;
        }

        // A node that has just been elected may still have writes in the buffer, and a later write
        // must not overtake those.
        if self.driver.is_ready_leader() && self.pending.unsent.is_empty() {
            let mut proposed = None;
            if large_mset::is_large_mset(request) {
                proposed = large_mset::propose(&self.driver, request, deadline);
            }
            if proposed.is_none() {
                proposed = self.propose_as_leader(request);
            }

            if let Some(Proposed { entry, result }) = proposed {
                trace!("added to entry {} in term {}", entry.index, entry.term);
                self.pending.depend_on(entry, entry);
                if is_client_write {
                    self.pending.first_write_term.get_or_insert(entry.term);
                }
                return into_results(result);
            }

            // A stopping leader may never get a successor. Waiting for one could fail the whole
            // batch, and put its earlier writes in doubt, so refuse this request on its own.
            if self.driver.is_stopping() {
                return Err(self.refusals.unavailable_error(kind));
            }
        }

        // No leader will take this write from a removed node. Refuse it on its own, because failing
        // the whole batch would put the batch's earlier writes in doubt.
        if self.driver.is_removed() {
            return Err(self.refusals.unavailable_error(kind));
        }

        self.pending.unsent.push(request);
        self.pending.has_unsent_client_write |= is_client_write;
        if !request.wants_results {
            return Ok(Some(Vec::new()));
        }
        into_results(self.send_proposal(deadline)?)
    }

    /// Evaluates a request, and adds its writes to the open entry. Returns `None`, and changes
    /// nothing, if this node has just stepped down, is leaving, or has too many unapplied entries.
    fn propose_as_leader(&self, request: &AtomicRequest) -> Option<Proposed> {
        self.driver.with_store_replica(|store_replica| {
            if !store_replica.can_accept_proposals() {
                return None;
            }
            Some(store_replica.propose(request, cluster_time_ms(), self.applier.store()))
        })
    }

    /// Sends the batch's buffered writes to the leader, if there are any.
    fn flush_proposal(&mut self, deadline: Instant) -> Result<()> {
        if !self.pending.unsent.is_empty() {
            self.send_proposal(deadline)?;
        }
        Ok(())
    }

    /// Sends the batch's buffered writes to the leader, and waits until it has appended them.
    /// Returns the result of the last one.
    fn send_proposal(&mut self, deadline: Instant) -> Result<OpResult> {
        let proposal = mem::take(&mut self.pending.unsent);
        let has_client_write = mem::take(&mut self.pending.has_unsent_client_write);

        // An unconfirmed read from a leadership that has ended will fail the batch. Fail it now,
        // while that puts none of these writes in doubt.
        let read_term = self.pending.term_to_confirm();
        if read_term.is_some() && read_term != self.driver.ready_leader_term() {
            return Err(self.fail());
        }

        // If all nodes are stopped at once, no leader will accept the writes, and retrying would
        // hold up the stop. But giving up fails the batch, which must not put a write in doubt.
        let should_withdraw = || self.driver.is_stopping() && !self.may_take_effect();

        match self.forwarder.send_proposal(proposal, deadline, should_withdraw) {
            LeaderOutcome::Appended { first, last, result } => {
                trace!(
                    "appended as entries {} to {} in term {}",
                    first.index, last.index, last.term
                );
                self.pending.depend_on(first, last);
                if has_client_write {
                    self.pending.first_write_term.get_or_insert(last.term);
                }
                Ok(result)
            }
            LeaderOutcome::NotAccepted => Err(self.fail()),
            _ => {
                self.pending.may_have_committed = true;
                Err(self.fail())
            }
        }
    }
}

/// Converts what the leader's evaluation has returned into the result of [`ClientBatch::write`].
fn into_results(result: OpResult) -> Result<Option<Vec<OpResult>>> {
    match result {
        OpResult::List(results) => Ok(Some(results)),
        OpResult::Error(reason) => Err(Error::refused(reason)),
        // The only other result is null, which means that a watched key has changed.
        _ => Ok(None),
    }
}

/// Reads.
impl ClientBatch {
    /// Prepares for a read. When this returns `Ok`, the caller may read the store.
    ///
    /// The leader reads first and confirms its leadership afterwards, in
    /// [`ClientBatch::finish`]. A follower waits here until it has applied everything that the
    /// leader has committed.
    ///
    /// With `allow_stale` (`READONLY`), a follower does not ask the leader, and waits only for the
    /// batch's own writes. The leader ignores `allow_stale`.
    pub(crate) fn prepare_read(&mut self, allow_stale: bool) -> Result<()> {
        self.check_not_failed()?;

        // The read must see the writes that came before it on this connection.
        if !self.pending.unsent.is_empty() {
            self.flush_proposal(self.forwarder.request_deadline())?;
        }

        let epoch = self.applier.transfer_epoch();
        if let Some(term) = self.driver.ready_leader_term() {
            self.pending.leader_read_epoch.get_or_insert(epoch);

            // A read round confirms a single term. If an earlier read of this batch was in another
            // term, it can no longer be confirmed.
            let first_read_term = *self.pending.leader_read_term.get_or_insert(term);
            if first_read_term != term {
                return Err(self.fail());
            }
        } else {
            self.prepare_follower_read(allow_stale)?;
        }

        self.applier.apply_entries_if_needed();
        Ok(())
    }

    fn prepare_follower_read(&mut self, allow_stale: bool) -> Result<()> {
        // Unlike the leader, a follower cannot look up keys in uncommitted entries.
        self.wait_for_writes(self.forwarder.request_deadline())?;

        if allow_stale {
            // The empty store of a node that has not joined is not a stale copy of anything.
            if self.driver.cluster_id().is_none() {
                return Err(self.refusals.unavailable_error(RefusedRequest::Read));
            }
            return Ok(());
        }

        // One read index serves the whole batch, because all of its requests had arrived before the
        // first was executed.
        let read_index = self.pending.follower_read.get_or_insert_with(|| {
            let epoch = self.forwarder.wait_for_read_index();
            epoch.ok_or_else(|| self.refusals.unavailable_error(RefusedRequest::Read).refusal())
        });

        // An error fails only the reads. The batch's other replies are still valid.
        match read_index {
            Ok(_) => Ok(()),
            Err(refusal) => Err(Error::Refused(refusal.clone())),
        }
    }

    /// Returns a copy of the leader's latest write to `key` that is not applied yet, if there is
    /// one. This is how a read sees an earlier write of its own batch without waiting for the
    /// commit. If there is none, the caller may read the store.
    pub(crate) fn read_unapplied(&mut self, key: &[u8]) -> Result<Option<UnappliedCopy>> {
        let mut is_deposed = false;
        let copy = self.driver.with_store_replica(|store_replica| {
            is_deposed = store_replica.raft.leader_term() != self.pending.leader_read_term;
            let write = store_replica.find_unapplied(key)?;

            // The value may come from another client's entry, later than any of this batch. It must
            // not be revealed before it is committed, so make the reply wait for the whole log.
            let newest = EntryId {
                index: store_replica.last_index_with_open(),
                term: store_replica.raft.term(),
            };
            self.pending.depend_on(newest, newest);
            Some(UnappliedCopy { record: write.record().as_ref().map(StoredRecord::new) })
        });

        // A node that has stepped down since `prepare_read` can no longer search its entries, so
        // the batch's writes must reach the store first.
        if is_deposed && copy.is_none() {
            self.wait_for_writes(self.forwarder.request_deadline())?;
            self.applier.apply_entries_if_needed();
        }
        Ok(copy)
    }
}

/// Finishing a batch.
impl ClientBatch {
    /// Waits until the replies of the batch may be sent: its writes are committed, and its reads
    /// are known not to be stale.
    ///
    /// After an error, none of the replies may be sent, and any further request in the batch fails.
    pub(crate) fn finish(&mut self) -> Result<()> {
        self.check_not_failed()?;
        let deadline = self.forwarder.request_deadline();
        self.flush_proposal(deadline)?;

        let leader_read_term = self.pending.term_to_confirm();
        self.pending.leader_read_term = None;

        // Start the read round before waiting for the writes, so that the two waits overlap.
        let read_round = leader_read_term.and_then(|term| self.start_read_round_in(term));

        self.wait_for_writes(deadline)?;

        let leader_reads_are_valid = match read_round {
            Some(round) => {
                trace!("waiting for a majority to confirm read round {}", round.number);
                let outcome = self.driver.wait_until(WaitCondition::ReadConfirmed(round), deadline);
                outcome == WaitOutcome::Succeeded
            }
            // Either no read needs a round, or this node has lost its leadership since.
            None => leader_read_term.is_none(),
        };
        let follower_reads_are_valid = match self.pending.follower_read.take() {
            Some(Ok(epoch)) => self.applier.transfer_epoch() == epoch,
            // Reads without a read index have already failed on their own.
            Some(Err(_)) | None => true,
        };

        let leader_read_epoch = self.pending.leader_read_epoch.take();
        let is_store_replaced =
            leader_read_epoch.is_some_and(|epoch| self.applier.transfer_epoch() != epoch);

        if !leader_reads_are_valid || !follower_reads_are_valid || is_store_replaced {
            return Err(self.fail());
        }
        Ok(())
    }

    /// Starts a read round to confirm that this node is still the leader of `term`. Returns `None`
    /// if it already knows that it is not.
    #[inline]
    fn start_read_round_in(&self, term: Term) -> Option<ReadRound> {
        let round = self.driver.change_replica(Replica::start_read_round);
        round.filter(|round| round.term == term)
    }

    /// Waits until the entries that the batch depends on are committed.
    ///
    /// They need not be applied, because every read applies the committed entries first. So a write
    /// is not delayed while another client's large `MSET` is being applied.
    fn wait_for_writes(&mut self, deadline: Instant) -> Result<()> {
        let ranges = mem::take(&mut self.pending.awaited_entries);
        for range in &ranges {
            trace!("waiting for entry {} to be committed", range.last.index);
            let outcome = self.driver.wait_until(WaitCondition::Committed(range.last), deadline);

            // The writes certainly had no effect only if a new leader has replaced all of them. It
            // may have kept the first entry and replaced the last, so check both. Remember a write
            // that was committed too, so that a later failure of the batch does not say `not
            // stored`.
            let all_superseded = outcome == WaitOutcome::Superseded
                && ranges.len() == 1
                && self.is_superseded(range.first);
            if !all_superseded {
                self.pending.may_have_committed = true;
            }

            if outcome != WaitOutcome::Succeeded {
                return Err(self.fail());
            }
            trace!("entry {} is committed", range.last.index);
        }
        Ok(())
    }

    fn is_superseded(&self, entry: EntryId) -> bool {
        self.driver.inspect_replica(|replica| replica.entry_outcome(entry))
            == WaitOutcome::Superseded
    }

    /// Whether a write of the batch has taken effect, or still may.
    fn may_take_effect(&self) -> bool {
        self.pending.may_have_committed || !self.pending.awaited_entries.is_empty()
    }

    /// Marks the whole batch as failed, and returns its error. The error replaces the replies of
    /// writes that are already buffered, so it has to be true of every write in the batch.
    fn fail(&mut self) -> Error {
        let error = if !self.pending.has_client_writes {
            self.refusals.unavailable_error(RefusedRequest::Read)
        } else if self.may_take_effect() {
            self.refusals.outcome_unknown_error()
        } else {
            self.refusals.unavailable_error(RefusedRequest::Write)
        };

        self.pending.failure = Some(error.refusal());
        error
    }
}
