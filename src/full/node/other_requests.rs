//! The requests that build on `data`: reads of a whole record, commands with several keys, and
//! `WAIT`.
//!
//! They follow the same rule as a `GET` or a `SET`. Each adds to the batch's commit dependencies,
//! and its result may be sent to the client only after [`Node::commit`].

use std::time::Duration;

use super::connection_state::Freshness;
use super::mode::WriteRequest;
use super::transaction::OpResults;
use super::{ConnectionState, MultiReadCallback, Node};
use crate::base::clock;
use crate::base::error::{Error, Result};
use crate::command::operation::{Action, Mutation, OpResult, Operation};
use crate::store::record::{Entry, Record};

impl Node {
    /// Like [`Node::get`], but passes the whole record, which includes the version. `visit` gets
    /// `None` if the key has no value.
    pub fn get_record<R>(
        &self,
        key: &[u8],
        state: &mut ConnectionState,
        visit: impl FnOnce(Option<Record>) -> R,
    ) -> Result<R> {
        let (data_session, mut context) = self.data_session(state);
        loop {
            let read = data_session.read(&mut context, key)?;
            if let Ok(record) = read.record() {
                context.activity.count_read(record.is_some());
                return Ok(visit(record));
            }

            drop(read);
            clock::global().wait_to_check_expiry()?;
        }
    }

    /// Passes this node's own record of `key` to `visit`, even if it is a tombstone, expired or
    /// stale. This bypasses the session, so that an operator can compare the replicas of a key.
    ///
    /// `visit` runs while the key's shard is locked.
    pub fn inspect_record<R>(
        &self,
        key: &[u8],
        state: &mut ConnectionState,
        visit: impl FnOnce(Option<Record>) -> R,
    ) -> R {
        state.effect_mut().record_read();

        let locked = self.store.lock_for_read(key);
        state.dependencies.depend_on_listing(locked.position());
        visit(locked.entry().map(Entry::record))
    }

    /// Commits the batch, and then reads `key` back from this node. The HTTP interface uses this to
    /// report a key's version after a write. The reply needs another commit, like any read.
    pub fn commit_and_get<R>(
        &self,
        key: &[u8],
        state: &mut ConnectionState,
        visit: impl FnOnce(Option<Record>) -> R,
    ) -> Result<R> {
        let committed = self.commit(state);
        let refusal = committed.as_ref().err().map(Error::refusal);
        state.effect_mut().record_commit(refusal.as_ref());
        committed?;

        // Allow a stale read, which saves a Raft follower a round trip to the leader.
        state.with_internal_reads(Freshness::MayBeStale, |state| self.get_record(key, state, visit))
    }

    /// Reads several keys atomically, and passes the index and the value of each to `visit`.
    ///
    /// The read may start over: see [`MultiReadCallback`].
    pub fn get_many(
        &self,
        keys: &[&[u8]],
        state: &mut ConnectionState,
        visit: &mut MultiReadCallback,
    ) -> Result<()> {
        let (data_session, mut context) = self.data_session(state);
        data_session.read_many(&mut context, keys, visit)
    }

    /// Loads the records of upcoming requests into the processor's cache. See
    /// [`crate::store::prefetch`].
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        self.store.prefetch(keys);
    }

    /// Executes the operations of one command, in order.
    ///
    /// If all are reads, they are atomic, and always return their results. Otherwise they are
    /// atomic as far as [`DataSession::write_many`](super::mode::DataSession::write_many) says, and
    /// may return no results unless `wants_results` is set.
    ///
    /// As in a transaction, an operation that cannot be applied, such as an `INCR` of a word, does
    /// not fail the call. Only its result reports that, so ask for the results of such operations.
    pub fn execute_many(
        &self,
        mutations: &[Mutation],
        wants_results: bool,
        state: &mut ConnectionState,
    ) -> Result<Vec<OpResult>> {
        if !mutations.is_empty() && mutations.iter().all(Mutation::is_read) {
            return self.execute_reads(mutations, state);
        }

        let request =
            WriteRequest { mutations, watched: None, wants_results, spares_other_databases: false };
        let results = state.with_partial_writes(|state| self.submit(&request, state))?;
        Ok(results.unwrap_or_default())
    }

    /// Executes `reads` atomically. All of them must be [`Action::Read`]s.
    fn execute_reads(
        &self,
        reads: &[Mutation],
        state: &mut ConnectionState,
    ) -> Result<Vec<OpResult>> {
        // A single key is atomic by itself, and `get` is cheaper than `get_many`.
        if let [Mutation::Key(Operation { key, action: Action::Read(kind) })] = reads {
            let result =
                self.get(key, state, |current| kind.to_result(current.is_some(), current))?;
            return Ok(vec![result]);
        }

        let mut keys = Vec::with_capacity(reads.len());
        let mut kinds = Vec::with_capacity(reads.len());
        for read in reads {
            if let Mutation::Key(Operation { key, action: Action::Read(kind) }) = *read {
                keys.push(key);
                kinds.push(kind);
            }
        }

        let mut results = vec![OpResult::Null; keys.len()];
        self.get_many(&keys, state, &mut |index, current| {
            results[index] = kinds[index].to_result(current.is_some(), current);
            Ok(())
        })?;
        Ok(results)
    }

    /// Admits a request with several mutations, and passes it to the connection's session.
    pub(super) fn submit(
        &self,
        request: &WriteRequest,
        state: &mut ConnectionState,
    ) -> Result<OpResults> {
        let (data_session, mut context) = self.data_session(state);
        self.admission().admit_mutations(request.mutations, data_session)?;
        context.wait_for_reliable_time(request.mutations)?;

        context.dependencies.rely_on_listings();
        data_session.write_many(&mut context, request)
    }

    /// Executes `WAIT`: blocks until `count` peers have all writes that this node has accepted so
    /// far, on any connection, or until `timeout`. Returns the number of peers that have.
    ///
    /// In Raft mode, this first waits until a majority has the batch's writes, which can take
    /// longer than `timeout`.
    pub fn wait_for_peers(
        &self,
        state: &mut ConnectionState,
        count: usize,
        timeout: Duration,
    ) -> usize {
        let (data_session, _) = self.data_session(state);
        data_session.wait_for_replicas(count, timeout)
    }
}
