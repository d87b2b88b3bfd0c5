//! What the node remembers about one connection.
//!
//! A connection's thread owns its [`ConnectionState`], and passes it to every method of the node
//! that reaches the data. No other thread sees the state, so no lock protects it. Apart from the
//! session, it has two parts: the [`CommitDependencies`], which say what the replies must wait for,
//! and the [`Activity`], which is the connection's bookkeeping.

use std::mem;

use super::commit_dependencies::CommitDependencies;
use super::effect::{Effect, outcome_unknown};
use super::mode::DataSession;
use crate::base::clock;
use crate::base::error::{Error, Result};
use crate::base::metrics::{self, Metrics};
use crate::base::types::Timestamp;
use crate::command::operation::{Action, OpResult, Operation, ResultKind};
use crate::store::export::Export;

/// One connection's state in the node. The connection reuses it for all of its batches.
#[derive(Default)]
pub struct ConnectionState {
    /// The number of requests executed in the current batch.
    pub commands: u64,
    /// The database that the client has chosen with `SELECT`, from 0 to 15. Only the methods that
    /// take no key use it, such as [`Node::keys`](super::Node::keys). The others, such as `execute`
    /// and `get`, need a key that has the prefix of its database. To get that, pass a request such
    /// as `GET key` to [`prefix_keys`](super::databases::prefix_keys).
    pub database: u8,
    /// The commit dependencies of the current batch.
    pub(super) dependencies: CommitDependencies,
    pub(super) activity: Activity,
    /// The connection's session, which is opened at its first request for data.
    pub(super) data_session: Option<Box<dyn DataSession>>,
    /// The export that the client has begun, and not yet read to its end.
    pub(super) export: Option<Export>,
}

/// How up to date the result of a read must be.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Freshness {
    /// The read sees every write that was acknowledged before it.
    Latest,
    /// The node may answer from its own store: in Raft mode without asking the leader, and in
    /// eventual mode without waiting for data that may never arrive.
    MayBeStale,
}

impl ConnectionState {
    /// Returns what must be durable before the replies of the current batch may be sent.
    #[inline]
    pub fn dependencies(&self) -> &CommitDependencies {
        &self.dependencies
    }

    /// Returns what the current request has done so far.
    #[inline]
    pub(crate) fn effect_mut(&mut self) -> &mut Effect {
        &mut self.activity.effect
    }

    /// Allows or forbids stale reads, as `READONLY` and `READWRITE` do, and returns the previous
    /// setting. See [`CommitDependencies::allows_stale_reads`].
    pub(crate) fn set_allows_stale_reads(&mut self, is_allowed: bool) -> bool {
        mem::replace(&mut self.dependencies.allows_stale_reads, is_allowed)
    }

    /// Returns whether the client has begun an export, and not yet read it to its end.
    pub(crate) fn is_exporting(&self) -> bool {
        self.export.is_some()
    }

    /// Frees what the node keeps for this connection's export, if it has begun one.
    pub(crate) fn end_export(&mut self) {
        self.export = None;
    }

    /// Counts a hit or a miss for a read that was executed like a write: inside `MULTI`, or as part
    /// of a command such as `GETDEL`.
    ///
    /// Another node may have evaluated `operation`, so only its `result` tells whether the key had
    /// a value. `STRLEN` of an empty value returns 0, and therefore counts as a miss.
    pub(crate) fn count_if_read(&mut self, operation: &Operation, result: &OpResult) {
        let kind = match operation.action {
            Action::Read(kind) => kind,
            Action::Set { answer: ResultKind::OldValue, .. }
            | Action::Delete { answer: ResultKind::OldValue, .. }
            | Action::SetExpiry { answer: ResultKind::OldValue, .. } => ResultKind::OldValue,
            _ => return,
        };

        // Compare with the result that a missing key would have given.
        let has_value = false;
        let result_of_miss = kind.to_result(has_value, None);
        self.activity.count_read(*result != result_of_miss);
    }

    /// Runs `steps`, whose reads the node needs in order to execute a command. The client did not
    /// ask for those reads, so its `READONLY` does not apply, and they count as neither hits nor
    /// misses. `steps` must not commit the batch.
    pub(super) fn with_internal_reads<R>(
        &mut self,
        freshness: Freshness,
        steps: impl FnOnce(&mut Self) -> R,
    ) -> R {
        let allowed_stale_reads = self.set_allows_stale_reads(freshness == Freshness::MayBeStale);
        let client_reads = self.activity.reads;

        let result = steps(self);

        self.activity.reads = client_reads;
        self.set_allows_stale_reads(allowed_stale_reads);
        result
    }

    /// Runs `steps`, which may write several times. If they fail after a write, the error becomes
    /// "outcome unknown", because "not stored" would be true only of the last step.
    ///
    /// The server does that for each request, with its [`Effect`]. But a program that embeds the
    /// node gets the error directly.
    pub(super) fn with_partial_writes<R>(
        &mut self,
        steps: impl FnOnce(&mut Self) -> Result<R>,
    ) -> Result<R> {
        let count_before = self.activity.write_count;
        let result = steps(self);
        let has_written = self.activity.write_count > count_before;

        match result {
            Err(error) if has_written => Err(Error::Refused(outcome_unknown(error.refusal()))),
            result => result,
        }
    }
}

/// What a connection has done, apart from what its replies wait for.
#[derive(Default)]
pub(crate) struct Activity {
    /// What the current request has done. It is reset for each request, and not by a commit.
    effect: Effect,
    /// How often the connection has written, in this batch and in the earlier ones.
    write_count: u64,
    /// The reads of the current batch. Counting here, and adding to the node's counters once per
    /// batch, saves an atomic operation per read.
    reads: ReadCounts,
    /// The cache of [`Self::batch_time`].
    cached_time: Option<Timestamp>,
}

/// The numbers of reads that found a value, and that found none.
#[derive(Clone, Copy, Default)]
struct ReadCounts {
    hits: u64,
    misses: u64,
}

impl Activity {
    /// Records that the current request has executed a client's write.
    #[inline]
    pub(super) fn record_client_write(&mut self) {
        self.write_count += 1;
        self.effect.record_write();
    }

    /// Counts a read as a hit or a miss.
    #[inline]
    pub(crate) fn count_read(&mut self, is_hit: bool) {
        if is_hit {
            self.reads.hits += 1;
        } else {
            self.reads.misses += 1;
        }
    }

    /// Counts several reads at once.
    pub(crate) fn count_reads(&mut self, hits: usize, misses: usize) {
        self.reads.hits += hits as u64;
        self.reads.misses += misses as u64;
    }

    /// Returns the cluster time, reading the clock only once per batch.
    ///
    /// That is accurate enough for timestamps: the reading comes after all requests of the batch
    /// have arrived, and before any of them has a reply. It is not meant for expiry.
    #[inline]
    pub(crate) fn batch_time(&mut self) -> Timestamp {
        *self.cached_time.get_or_insert_with(clock::now)
    }

    /// Makes the next call of [`Self::batch_time`] read the clock again.
    #[inline]
    pub(super) fn forget_batch_time(&mut self) {
        self.cached_time = None;
    }

    /// Adds the batch's reads to the node's counters, and prepares for the next batch.
    #[inline]
    pub(super) fn finish_batch(&mut self, metrics: &Metrics) {
        let reads = mem::take(&mut self.reads);
        metrics::add(&metrics.hits, reads.hits);
        metrics::add(&metrics.misses, reads.misses);

        self.forget_batch_time();
    }
}
