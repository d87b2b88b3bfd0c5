//! A [`ClientBatch`] runs the writes and reads of one connection, and keeps track of what their
//! replies wait for. [`ClientBatch::finish`] succeeds only once the writes are committed and the
//! reads are known not to be stale. One thread owns the batch, so it has no lock.
//!
//! A client pipelines a hundred `SET`s and `GET`s to the leader. Waiting for a majority after each
//! would take a hundred round trips. Instead, the connection executes all the requests that have
//! arrived, which form a *batch*, and holds back their replies. Then `finish` waits once:
//!
//! | request | while it is executed | before its reply is sent |
//! |---|---|---|
//! | `SET` on the leader | It joins the next entry of the log. | That entry is committed. |
//! | `SET` on a follower | It is buffered for the leader. | The leader has put it into an entry, and that entry is committed. |
//! | `GET` on the leader | It reads the store at once. | A majority has confirmed that this node still leads (a *read round*). |
//! | `GET` on a follower | It waits until the leader's commit index (the *read index*) is confirmed and applied, and then reads. | Nothing more. |
//!
//! A write waits because a new leader may replace any entry that is not committed. A read waits
//! because the store may lack an acknowledged write: a follower may lag, and a leader may have been
//! deposed without knowing it (the ReadIndex rule of [`crate::consensus`]).
//!
//! A read also sees the earlier writes of its batch. The leader finds those in its log, and a
//! follower first waits for their commit. On the leader, the commit of a write can replace the read
//! round: see [`PendingReads::term_to_confirm`].
//!
//! If the wait fails, the replies that reveal data or acknowledge a write may be wrong. The
//! connection replaces each of those with an error that is true of its own request, and keeps the
//! others: see [`crate::node::effect`].
//!
//! The batch also fails if a *state transfer* overwrites the store with a leader's data between a
//! read and its reply. To notice that, a read notes the [`TransferEpoch`], which every transfer
//! changes.
//!
//! [`crate::node::commit_dependencies`] is the same idea for one node's disk: there a batch's
//! replies wait for a position in the write-ahead log, and here they wait for a majority.
//!
//! To watch this code serve a write and a read, before and after its leader is deposed, run the
//! scenario in `src/full/consensus/tests/walkthrough.rs`:
//!
//! ```text
//! cargo test --lib walkthrough -- --nocapture
//! ```
//!
//! The file has the ordinary case first: a write, a read, and the end of the batch. A first reading
//! can stop where the special cases begin.

use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use log::trace;

use super::forward::{Attempt, Forwarder};
use super::forward_queue::LeaderOutcome;
use super::large_mset;
use crate::base::clock::cluster_time_ms;
use crate::base::error::{Code, Error, Refusal, Result};
use crate::base::types::Term;
use crate::command::operation::OpResult;
use crate::consensus::applier::{Applier, TransferEpoch};
use crate::consensus::driver::Driver;
use crate::consensus::report::unavailable::{Refusals, RefusedRequest};
use crate::consensus::state_machine::StoreReplica;
use crate::consensus::state_machine::evaluate::Proposed;
use crate::consensus::state_machine::request::{AtomicRequest, Proposal};
use crate::consensus::waiters::WaitCondition;
use crate::protocol::script::ScriptOutcome;
use crate::raft::{EntryId, ReadRound, Replica, WaitOutcome};
use crate::store::record;

/// One connection's current batch of requests.
pub(crate) struct ClientBatch {
    parts: Parts,
    pending: PendingBatch,
}

/// The parts of the node that a batch uses. Nothing else lasts from one batch to the next.
struct Parts {
    driver: Arc<Driver>,
    applier: Arc<Applier>,
    forwarder: Arc<Forwarder>,
    refusals: Arc<Refusals>,
}

/// What the replies of one batch wait for. [`ClientBatch::finish`] consumes it.
#[derive(Debug, Default)]
struct PendingBatch {
    writes: PendingWrites,
    reads: PendingReads,
    /// The error with which the whole batch has failed.
    failure: Option<Refusal>,
}

/// The writes of a batch. When it ends, they answer one question: *are they all committed?*
#[derive(Debug, Default)]
struct PendingWrites {
    /// The entries that must be committed, as one range per term. Within a term, committing the
    /// last entry commits the others. Across terms it does not, because the later leader may lack
    /// entries of the earlier one.
    awaited_entries: Vec<EntryRange>,
    /// On a follower, the writes that have not been sent to the leader yet.
    unsent: Proposal,
    /// Whether `unsent` has a client's write: see [`is_client_write`].
    has_unsent_client_write: bool,
    /// The term of the entry that holds the client's first write. The commit of that entry can take
    /// the place of a read round: see [`PendingReads::term_to_confirm`].
    first_write_term: Option<Term>,
    /// If the leader has just aborted a write, the time at which that write began to wait. The next
    /// attempt keeps this age, or a script that conflicts could [starve](super::waiting_line).
    aborted_write_since: Option<Instant>,

    /// Whether the client has asked for a write. If so, the batch waits for the applier's backlog.
    /// Like the next field, this also chooses the error of a batch that fails.
    has_client_write: bool,
    /// Whether a write has taken effect, or still may, although neither `unsent` nor
    /// `awaited_entries` lists it any more.
    may_have_committed: bool,
}

/// The reads of a batch. When it ends, they answer one question: *was the store up to date?* Both
/// fields can be set, because the node's role can change during a batch.
#[derive(Debug, Default)]
struct PendingReads {
    /// Set by the first read that this node serves as the leader.
    as_leader: Option<LeaderReads>,
    /// Set by the first read that it serves as a follower: the transfer epoch in which the read
    /// index was applied, or the error if there is no read index.
    as_follower: Option<Result<TransferEpoch, Refusal>>,
}

/// The state in which a leader began to serve the reads of a batch.
#[derive(Clone, Copy, Debug)]
struct LeaderReads {
    /// The term in which this node believed that it led. A majority has yet to confirm that.
    term: Term,
    epoch: TransferEpoch,
}

/// A range of entries that were all appended in the same term.
#[derive(Clone, Copy, Debug)]
struct EntryRange {
    first: EntryId,
    last: EntryId,
}

/// What has become of a write so far. No result may reach the client until the batch has finished.
#[derive(Debug)]
pub(crate) enum WriteResult {
    /// The leader has evaluated the request. The list is empty unless the request wants results.
    Evaluated(Vec<OpResult>),
    /// The request wants no results, and has not been sent to the leader yet.
    Buffered,
    /// The leader has changed nothing, because a key that the request watches has changed.
    Aborted,
}

impl WriteResult {
    /// Converts the result of the leader's evaluation, which has the form that it has on the wire.
    fn from_leader(result: OpResult) -> Result<WriteResult> {
        match result {
            OpResult::List(results) => Ok(WriteResult::Evaluated(results)),
            // The leader has found the request too large, and has written none of it.
            OpResult::Error(cause) => Err(Error::not_stored(Code::General, cause)),
            // The only other result is null.
            _ => Ok(WriteResult::Aborted),
        }
    }
}

impl ClientBatch {
    pub(crate) fn new(
        driver: Arc<Driver>,
        applier: Arc<Applier>,
        forwarder: Arc<Forwarder>,
        refusals: Arc<Refusals>,
    ) -> Self {
        let parts = Parts { driver, applier, forwarder, refusals };
        ClientBatch { parts, pending: PendingBatch::default() }
    }
}

/// A write.
impl ClientBatch {
    /// Adds a write to the batch. The write is not known to be committed until
    /// [`ClientBatch::finish`] succeeds.
    pub(crate) fn write(&mut self, request: &AtomicRequest) -> Result<WriteResult> {
        request.check_length()?;
        self.check_not_failed()?;
        self.pending.writes.has_client_write |= is_client_write(request);

        let Some(deadline) = self.parts.forwarder.wait_for_leader() else {
            return Err(self.refuse(request));
        };
        if !self.pending.writes.unsent.has_room(request) {
            self.pending.flush_writes(&self.parts, deadline)?;
        }

        // A node that has just been elected may still have writes in the buffer. It then buffers
        // this write too, so that it does not overtake those.
        if self.parts.driver.is_ready_leader() && self.pending.writes.unsent.is_empty() {
            self.write_as_leader(request, deadline)
        } else {
            self.buffer_for_leader(request, deadline)
        }
    }

    /// Proposes the write, and notes the entry that its reply has to wait for.
    fn write_as_leader(
        &mut self,
        request: &AtomicRequest,
        deadline: Instant,
    ) -> Result<WriteResult> {
        let proposed = if large_mset::is_large_mset(request) {
            self.propose_large_mset(request, deadline)
        } else if self.must_line_up() {
            None
        } else {
            self.try_add_to_open_entry(request)
        };
        let Some(Proposed { entry, result }) = proposed else {
            return self.handle_declined_write(request, deadline);
        };
        trace!("added to entry {} in term {}", entry.index, entry.term);

        self.pending.writes.depend_on(entry, entry);
        if is_client_write(request) {
            self.pending.writes.first_write_term.get_or_insert(entry.term);
        }
        WriteResult::from_leader(result)
    }

    /// Evaluates a request, and adds its writes to the *open entry*, the next entry of the log.
    /// Returns `None`, and changes nothing, if the replica accepts no proposals at the moment.
    fn try_add_to_open_entry(&self, request: &AtomicRequest) -> Option<Proposed> {
        let own_id = self.parts.driver.id();
        let store = self.parts.applier.store();

        let attempt = self.parts.forwarder.try_propose(|store_replica| {
            store_replica.add_to_open_entry(own_id, request, cluster_time_ms(), store)
        });
        match attempt {
            Attempt::Accepted(proposed) => Some(proposed),
            Attempt::Full | Attempt::NotLeading => None,
        }
    }

    /// Buffers the write, so that a pipeline of `SET`s reaches the leader in one message. A request
    /// that wants its results, as `INCR` does, is sent at once, because the leader computes them.
    /// So is one that the leader may refuse, because its reply covers only the last request.
    fn buffer_for_leader(
        &mut self,
        request: &AtomicRequest,
        deadline: Instant,
    ) -> Result<WriteResult> {
        self.check_not_removed(request)?;

        // The leader would reject the whole message, which has other writes too. Admission has
        // checked a client's write, but not a read that asks the leader about expired keys.
        request.check_decodable()?;

        self.pending.writes.unsent.push(request);
        self.pending.writes.has_unsent_client_write |= is_client_write(request);
        if !request.wants_results && request.is_sure_to_fit() {
            return Ok(WriteResult::Buffered);
        }

        let result = self.pending.send_writes(&self.parts, deadline)?;
        WriteResult::from_leader(result)
    }
}

/// A read.
impl ClientBatch {
    /// Prepares for a read. When this returns `Ok`, the caller may read the store.
    ///
    /// With `allow_stale` (`READONLY`), a follower does not ask the leader, and waits only for the
    /// batch's own writes. The leader ignores `allow_stale`.
    pub(crate) fn prepare_read(&mut self, allow_stale: bool) -> Result<()> {
        self.check_not_failed()?;

        // The read must see the writes that came before it on this connection.
        if !self.pending.writes.unsent.is_empty() {
            self.pending.send_writes(&self.parts, self.parts.forwarder.request_deadline())?;
        }

        let epoch = self.parts.applier.transfer_epoch();
        match self.parts.driver.ready_leader_term() {
            Some(term) => self.prepare_leader_read(term, epoch)?,
            None => self.prepare_follower_read(allow_stale)?,
        }

        // A write may be acknowledged once it is committed, before it is in the store.
        self.parts.applier.apply_entries_if_needed();
        Ok(())
    }

    /// Notes the term that a majority has to confirm when the batch ends. The read need not wait
    /// now: if this node still leads, it has every committed write.
    #[inline]
    fn prepare_leader_read(&mut self, term: Term, epoch: TransferEpoch) -> Result<()> {
        let first_read = self.pending.reads.as_leader.get_or_insert(LeaderReads { term, epoch });

        // A read round confirms a single term. If an earlier read of this batch was in another
        // term, it can no longer be confirmed.
        if first_read.term != term {
            return Err(self.pending.fail(&self.parts));
        }
        Ok(())
    }

    /// Waits until this node has applied everything that the leader had committed when the batch
    /// arrived. Unlike the leader, a follower has to wait before it reads, because it may lag.
    fn prepare_follower_read(&mut self, allow_stale: bool) -> Result<()> {
        let Parts { driver, forwarder, refusals, .. } = &self.parts;

        // A follower can see the batch's own writes only in its store, so they must be committed.
        self.pending.wait_for_writes(&self.parts, forwarder.request_deadline())?;

        if allow_stale {
            // The empty store of a node that has not joined is not a stale copy of anything.
            if driver.cluster_id().is_none() {
                return Err(refusals.unavailable_error(RefusedRequest::Read));
            }
            return Ok(());
        }

        // One read index serves the whole batch, because all of its requests had arrived before the
        // first was executed.
        let outcome = self.pending.reads.as_follower.get_or_insert_with(|| {
            let epoch = forwarder.wait_for_read_index();
            epoch.ok_or_else(|| refusals.unavailable_error(RefusedRequest::Read).refusal())
        });

        // An error fails only the reads. The batch's other replies are still valid.
        match outcome {
            Ok(_) => Ok(()),
            Err(refusal) => Err(Error::Refused(refusal.clone())),
        }
    }
}

/// The end of a batch.
impl ClientBatch {
    /// Ends the batch: waits until its replies may be sent. After an error, those that depend on
    /// the data must be replaced. Either way, the next request begins a new batch.
    pub(crate) fn finish(&mut self) -> Result<()> {
        // Take the state first, so that the next batch starts empty even after an error. A write of
        // this batch must not confirm the reads of the next, which arrive after its commit.
        let mut ended = mem::take(&mut self.pending);
        ended.wait_for_majority(&self.parts)?;

        // Otherwise clients could commit faster than entries are applied, and reads would wait.
        if ended.writes.has_client_write {
            self.parts.applier.apply_backlog();
        }
        Ok(())
    }
}

impl PendingBatch {
    /// Waits until the writes are committed, and the reads are known not to be stale.
    fn wait_for_majority(&mut self, parts: &Parts) -> Result<()> {
        self.check_not_failed()?;
        self.flush_writes(parts, parts.forwarder.request_deadline())?;

        // The timeout starts again for the commit. Under overload, each write gets into the log
        // just before its deadline. With only the rest of that time, none would be acknowledged.
        let deadline = parts.forwarder.request_deadline();

        // Start the read round before waiting for the writes, so that the two waits overlap.
        let reads = mem::take(&mut self.reads);
        let proof = reads.request_proof(&parts.driver, &self.writes);

        self.wait_for_writes(parts, deadline)?;

        if !reads.wait_until_confirmed(proof, parts, deadline) {
            return Err(self.fail(parts));
        }
        Ok(())
    }

    /// Waits until the writes are committed, and fails the batch if they are not.
    fn wait_for_writes(&mut self, parts: &Parts, deadline: Instant) -> Result<()> {
        if !self.writes.wait_until_committed(&parts.driver, deadline) {
            return Err(self.fail(parts));
        }
        Ok(())
    }

    /// Sends the buffered writes to the leader, if there are any.
    fn flush_writes(&mut self, parts: &Parts, deadline: Instant) -> Result<()> {
        if !self.writes.unsent.is_empty() {
            self.send_writes(parts, deadline)?;
        }
        Ok(())
    }

    /// Sends the buffered writes to the leader, waits until it has appended them, and notes the
    /// entries that their replies have to wait for. Returns the result of the last write.
    fn send_writes(&mut self, parts: &Parts, deadline: Instant) -> Result<OpResult> {
        let proposal = mem::take(&mut self.writes.unsent);
        let has_client_write = mem::take(&mut self.writes.has_unsent_client_write);
        self.check_reads_can_be_confirmed(parts)?;

        let waiting_since = self.writes.take_waiting_since();
        let should_withdraw = || self.should_withdraw_writes(&parts.driver);
        match parts.forwarder.send_proposal(proposal, waiting_since, deadline, should_withdraw) {
            LeaderOutcome::Appended { first, last, result } => {
                trace!(
                    "appended as entries {} to {} in term {}",
                    first.index, last.index, last.term
                );
                self.writes.depend_on(first, last);
                if has_client_write {
                    self.writes.first_write_term.get_or_insert(last.term);
                }

                let is_aborted = result == OpResult::Null;
                if is_aborted {
                    self.writes.aborted_write_since = Some(waiting_since);
                }
                Ok(result)
            }
            LeaderOutcome::NotAccepted => Err(self.fail(parts)),
            // The leader may have appended the writes, although no reply says so.
            _ => {
                self.writes.may_have_committed = true;
                Err(self.fail(parts))
            }
        }
    }
}

impl PendingWrites {
    /// Records that the replies must wait until the entries `first..=last` are committed.
    fn depend_on(&mut self, first: EntryId, last: EntryId) {
        match self.awaited_entries.last_mut() {
            Some(range) if range.last.term == last.term => range.last = last,
            _ => self.awaited_entries.push(EntryRange { first, last }),
        }
    }

    /// Returns the time that decides where the next proposal stands among the waiting ones.
    fn take_waiting_since(&mut self) -> Instant {
        self.aborted_write_since.take().unwrap_or_else(Instant::now)
    }

    /// Waits for the awaited entries, and returns whether they are all committed. A follower learns
    /// that from the leader's AppendEntries.
    ///
    /// They need not be applied, because every read applies the committed entries first. Two limits
    /// keep the unapplied entries few: a full leader appends no more, and after this wait,
    /// [`ClientBatch::finish`] also waits for the applier if that has a backlog. See "Backpressure"
    /// in [`crate::consensus::state_machine::evaluate`].
    #[must_use]
    fn wait_until_committed(&mut self, driver: &Driver, deadline: Instant) -> bool {
        let ranges = mem::take(&mut self.awaited_entries);
        for range in &ranges {
            trace!("waiting for entry {} to be committed", range.last.index);
            let outcome = driver.wait_until(WaitCondition::Committed(range.last), deadline);

            // If the batch fails, now or later, its error has to say whether it had any effect.
            if !are_all_superseded(&ranges, outcome, driver) {
                self.may_have_committed = true;
            }

            if outcome != WaitOutcome::Succeeded {
                return false;
            }
            trace!("entry {} is committed", range.last.index);
        }
        true
    }
}

/// What will prove that this node was still the leader when the reads of a batch arrived.
#[derive(Clone, Copy, Debug)]
enum LeadershipProof {
    /// A majority's replies to this read round.
    ReadRound(ReadRound),
    /// The node has served no read as the leader, or the commit of the batch's write is the proof.
    NotNeeded,
    /// The term of the reads is over, or this node no longer leads it.
    Impossible,
}

impl PendingReads {
    /// Starts a read round if the reads need one. Does not wait for it.
    #[inline]
    fn request_proof(&self, driver: &Driver, writes: &PendingWrites) -> LeadershipProof {
        let Some(term) = self.term_to_confirm(writes) else {
            return LeadershipProof::NotNeeded;
        };

        // A round of a later term proves nothing, because another node may have led in between.
        match driver.change_replica(Replica::start_read_round) {
            Some(round) if round.term == term => LeadershipProof::ReadRound(round),
            _ => LeadershipProof::Impossible,
        }
    }

    /// Waits for `proof`, and returns whether the store was up to date for all of the reads. The
    /// batch's writes must be committed by now.
    #[must_use]
    fn wait_until_confirmed(
        self,
        proof: LeadershipProof,
        parts: &Parts,
        deadline: Instant,
    ) -> bool {
        let is_confirmed = match proof {
            LeadershipProof::ReadRound(round) => {
                trace!("waiting for a majority to confirm read round {}", round.number);
                let condition = WaitCondition::ReadConfirmed(round);
                parts.driver.wait_until(condition, deadline) == WaitOutcome::Succeeded
            }
            LeadershipProof::NotNeeded => true,
            LeadershipProof::Impossible => false,
        };

        is_confirmed && !self.overlap_transfer(&parts.applier)
    }

    /// Returns the term that a read round has to confirm, or `None` if no round is needed.
    ///
    /// Suppose that a batch with a `GET` and a `SET` arrives at A, which believes that it leads
    /// term 3. The `GET` is stale only if a later leader B committed a write before that arrival.
    /// But then a majority had already left term 3, and will never accept the `SET`, which A
    /// appends afterwards. So the commit of a write in the reads' term is as good as a round. This
    /// lets a leader answer such a batch even after it has resigned, when it can start no round.
    ///
    /// The batch notes only the term of its first write. Reads in any other term need a round.
    fn term_to_confirm(&self, writes: &PendingWrites) -> Option<Term> {
        let term = self.as_leader?.term;
        if writes.first_write_term == Some(term) {
            return None;
        }
        Some(term)
    }
}

// The special cases begin here.

/// A copy of a key's latest write, taken from the leader's log.
pub(crate) struct UnappliedCopy {
    /// The record in the form in which the store holds it, or `None` for a delete.
    pub(crate) record: Option<record::Entry>,
}

/// Reads that follow a write of the same batch.
impl ClientBatch {
    /// Whether the batch has writes that it has not yet seen committed.
    #[inline]
    pub(crate) fn has_writes(&self) -> bool {
        let writes = &self.pending.writes;
        !writes.awaited_entries.is_empty() || !writes.unsent.is_empty()
    }

    /// Returns a copy of the leader's latest write to `key` that is not applied yet, if there is
    /// one. This is how a read sees an earlier write of its own batch without waiting for the
    /// commit. If there is none, the caller may read the store.
    pub(crate) fn read_unapplied(&mut self, key: &[u8]) -> Result<Option<UnappliedCopy>> {
        let Parts { driver, applier, forwarder, .. } = &self.parts;
        let read_term = self.pending.reads.as_leader.map(|reads| reads.term);

        let mut is_deposed = false;
        let copy = driver.with_store_replica(|store_replica| {
            is_deposed = store_replica.raft.leader_term() != read_term;
            let write = store_replica.find_unapplied(key)?;

            // The value may come from another client's entry, later than any of this batch. It must
            // not be revealed before it is committed, so make the reply wait for the whole log.
            let newest = EntryId {
                index: store_replica.last_index_with_open(),
                term: store_replica.raft.term(),
            };
            self.pending.writes.depend_on(newest, newest);
            Some(UnappliedCopy { record: write.record().as_ref().map(record::Entry::new) })
        });

        // A node that has stepped down since `prepare_read` can no longer search its entries, so
        // the batch's writes must reach the store first.
        if is_deposed && copy.is_none() {
            self.pending.wait_for_writes(&self.parts, forwarder.request_deadline())?;
            applier.apply_entries_if_needed();
        }
        Ok(copy)
    }

    /// Waits like [`ClientBatch::finish`], but in the middle of a batch. A request such as `SCAN`
    /// needs this, because it can see the batch's writes only in the store. After an error, every
    /// further request of the batch fails.
    pub(crate) fn wait_for_earlier_requests(&mut self) -> Result<()> {
        self.pending.wait_for_majority(&self.parts)
    }
}

/// A read that decides whether a write is sent.
impl ClientBatch {
    /// Waits until the store is known to be up to date, and has the batch's own writes.
    ///
    /// `EXEC` needs this before it decides from the store whether to send its transaction.
    /// [`ClientBatch::prepare_read`] is not enough, because a leader confirms its reads only when
    /// the batch ends. A deposed leader would decide from stale data, and its successor could have
    /// committed the transaction by then.
    pub(crate) fn catch_up(&mut self) -> Result<()> {
        // A program that embeds the node can keep a batch open for long, so the batch's read index
        // may be old. This wait discards it, so that `prepare_read` asks the leader again.
        if self.pending.reads.as_follower.is_some() {
            self.wait_for_earlier_requests()?;
        }

        let allow_stale = false;
        self.prepare_read(allow_stale)?;

        if self.pending.reads.as_leader.is_some() {
            self.wait_for_earlier_requests()?;
            self.parts.applier.apply_entries_if_needed();
        }
        Ok(())
    }
}

/// Whether `request` is a client's write. Otherwise it is an *expiry check*, which only reads, and
/// goes to the leader so that the leader deletes any expired key that it finds.
///
/// An expiry check confirms no read, because it gets no new entry unless a key has expired. And its
/// error must not mention a write, of which the client knows nothing.
#[inline]
fn is_client_write(request: &AtomicRequest) -> bool {
    !request.is_read_only()
}

/// Writes that cannot take the ordinary path.
impl ClientBatch {
    /// Builds the entry of a [large `MSET`](large_mset) without holding the replica's lock. If that
    /// fails, tries the ordinary way, which also reports an invalid request.
    fn propose_large_mset(&self, request: &AtomicRequest, deadline: Instant) -> Option<Proposed> {
        let Some(mut entry) = large_mset::build_entry(request) else {
            return self.try_add_to_open_entry(request);
        };

        let mut append = |leader: &mut StoreReplica| leader.append_prebuilt(mem::take(&mut entry));

        let forwarder = &self.parts.forwarder;
        if !self.must_line_up()
            && let Attempt::Accepted(proposed) = forwarder.try_propose(&mut append)
        {
            return Some(proposed);
        }
        forwarder.propose_in_turn(Instant::now(), deadline, append)
    }

    /// Whether the next write would overtake others that [wait for room](super::waiting_line). A
    /// batch that already has a write in the log has had its turn, and may go on.
    #[inline]
    fn must_line_up(&self) -> bool {
        !self.has_writes() && self.parts.forwarder.waiting_line().has_blocked_write()
    }

    /// Sends the proposal of a [script](super::forward_script) to the leader, whose reply may take
    /// `extra_time` longer than any other.
    ///
    /// If no leader accepts the script, it is refused alone. The error of a failed batch would be
    /// `outcome unknown`, because the batch awaits the entry of the script's last attempt.
    pub(super) fn write_script(
        &mut self,
        proposal: Proposal,
        extra_time: Duration,
    ) -> Result<ScriptOutcome> {
        let Parts { driver, forwarder, refusals, .. } = &self.parts;
        let refuse = || refusals.unavailable_error(RefusedRequest::Write);
        self.check_not_failed()?;
        self.pending.writes.has_client_write = true;

        let deadline = forwarder.wait_for_leader().ok_or_else(refuse)?;
        self.pending.flush_writes(&self.parts, deadline)?;

        let waiting_since = self.pending.writes.take_waiting_since();
        let deadline = deadline + extra_time;
        match forwarder.send_proposal(proposal, waiting_since, deadline, || driver.is_stopping()) {
            LeaderOutcome::Appended { first, last, result } => {
                self.pending.writes.depend_on(first, last);
                let outcome = ScriptOutcome::from_result(result)?;
                if outcome.keeps_its_age() {
                    self.pending.writes.aborted_write_since = Some(waiting_since);
                }
                Ok(outcome)
            }
            LeaderOutcome::NotAccepted => Err(refuse()),
            _ => {
                self.pending.writes.may_have_committed = true;
                Err(self.pending.fail(&self.parts))
            }
        }
    }

    /// Handles a write that the leader could not propose, because it has just stepped down, is
    /// leaving, is full, or has older writes waiting. The write is buffered, and retried until some
    /// leader accepts it, which may be this node again.
    fn handle_declined_write(
        &mut self,
        request: &AtomicRequest,
        deadline: Instant,
    ) -> Result<WriteResult> {
        // A stopping leader may never get a successor, so the retries could fail the whole batch.
        if self.parts.driver.is_stopping() {
            return Err(self.refuse(request));
        }

        // A large `MSET` may have timed out in the line. In the buffer, it would get a new timeout.
        if self.parts.driver.must_give_up(deadline) {
            return Err(self.pending.fail(&self.parts));
        }
        self.buffer_for_leader(request, deadline)
    }

    /// Refuses `request` on a node that has been removed, because no leader would take it.
    fn check_not_removed(&self, request: &AtomicRequest) -> Result<()> {
        if self.parts.driver.is_removed() {
            return Err(self.refuse(request));
        }
        Ok(())
    }

    /// Returns the error that refuses `request` alone. Failing the whole batch instead would leave
    /// the client in doubt about the batch's earlier writes.
    fn refuse(&self, request: &AtomicRequest) -> Error {
        let kind =
            if is_client_write(request) { RefusedRequest::Write } else { RefusedRequest::Read };
        self.parts.refusals.unavailable_error(kind)
    }
}

/// Reads during a state transfer.
impl PendingReads {
    /// Whether a state transfer has changed the store since the reads began. A transfer changes
    /// keys in no particular order, so a read could have seen a later write and missed an earlier
    /// one (the undisturbed-read rule of [`crate::raft::state_transfer`]).
    ///
    /// The leader's reads need this check too. The commit of a write proves that this node led when
    /// the batch arrived, but not that it still led while it read.
    fn overlap_transfer(&self, applier: &Applier) -> bool {
        let has_changed_since = |epoch| applier.transfer_epoch() != epoch;

        let overlaps_as_leader = self.as_leader.is_some_and(|reads| has_changed_since(reads.epoch));
        let overlaps_as_follower = match self.as_follower {
            Some(Ok(epoch)) => has_changed_since(epoch),
            // Reads without a read index have already failed on their own.
            Some(Err(_)) | None => false,
        };
        overlaps_as_leader || overlaps_as_follower
    }
}

/// Failing a batch.
impl ClientBatch {
    /// Returns the error with which the whole batch has failed, if it has.
    #[inline]
    pub(crate) fn check_not_failed(&self) -> Result<()> {
        self.pending.check_not_failed()
    }
}

impl PendingBatch {
    /// Marks the whole batch as failed, and returns its error. The error replaces the replies to
    /// its writes, so it has to be true of each of them: it says `not stored` only if none of them
    /// can have taken effect.
    fn fail(&mut self, parts: &Parts) -> Error {
        let error = if !self.writes.has_client_write {
            parts.refusals.unavailable_error(RefusedRequest::Read)
        } else if self.writes.may_take_effect() {
            parts.refusals.outcome_unknown_error()
        } else {
            parts.refusals.unavailable_error(RefusedRequest::Write)
        };

        self.failure = Some(error.refusal());
        error
    }

    #[inline]
    fn check_not_failed(&self) -> Result<()> {
        match &self.failure {
            Some(refusal) => Err(Error::Refused(refusal.clone())),
            None => Ok(()),
        }
    }

    /// Fails the batch before it forwards a write, if one of its reads is bound to fail it later.
    ///
    /// A client pipelines `GET` and `SET` to leader A, which steps down between the two. No round
    /// can confirm the `GET` now, so the batch will fail. If A forwarded the `SET` first, the error
    /// would have to be `outcome unknown`. By failing now, A can say `not stored`.
    fn check_reads_can_be_confirmed(&mut self, parts: &Parts) -> Result<()> {
        let read_term = self.reads.term_to_confirm(&self.writes);
        if read_term.is_some() && read_term != parts.driver.ready_leader_term() {
            return Err(self.fail(parts));
        }
        Ok(())
    }

    /// Whether to stop offering writes that no leader has accepted. If all nodes are stopped at
    /// once, no leader ever will, and retrying would hold up the stop. But giving up fails the
    /// batch, so keep trying if that would put an earlier write in doubt.
    fn should_withdraw_writes(&self, driver: &Driver) -> bool {
        driver.is_stopping() && !self.writes.may_take_effect()
    }
}

impl PendingWrites {
    /// Whether a write of the batch has taken effect, or still may.
    fn may_take_effect(&self) -> bool {
        self.may_have_committed || !self.awaited_entries.is_empty()
    }
}

/// Whether it is certain that a new leader has replaced every entry in `ranges`. `last_outcome` is
/// that of the last entry of a range. With several ranges, the answer is a cautious no.
fn are_all_superseded(ranges: &[EntryRange], last_outcome: WaitOutcome, driver: &Driver) -> bool {
    let [range] = ranges else {
        return false;
    };
    if last_outcome != WaitOutcome::Superseded {
        return false;
    }

    // The new leader may have kept the first entry and replaced the last, so check both.
    let first_outcome = driver.inspect_replica(|replica| replica.entry_outcome(range.first));
    first_outcome == WaitOutcome::Superseded
}
