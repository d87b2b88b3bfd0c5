//! Transactions with optimistic concurrency control: `WATCH`, `EXEC`, and `RENAME` on top of them.
//!
//! To double a number safely, a client runs `WATCH n` and `GET n`, and then a transaction that sets
//! `n` to twice the value. Nothing is locked in between. Instead, `WATCH` records the key's
//! version, and `EXEC` checks that the version is still the same. If another client has written the
//! key, the transaction is aborted, and the client starts over.
//!
//! This file keeps the watched versions. The session does the check and the writes, atomically:
//! a node without peers locks the shards of all keys involved, and in Raft mode the leader decides.
//!
//! # `RENAME`
//!
//! A job runs `RENAME hits hits:monday` while other clients keep running `INCR hits`. If the node
//! simply read the value, stored it under the new name and deleted the old one, an increment
//! between those steps would be lost, and a reader could see both keys.
//!
//! An [`Operation`] changes one key, and cannot use the value of another. So the node does what a
//! client would do: it watches the source, reads it, and submits the delete and the write as one
//! transaction. If the source has changed in between, the transaction is aborted, and the node
//! starts over. A Raft leader sees an ordinary transaction, so it need not know the command.
//!
//! - The destination gets the value and the expiry time that the source has at the instant at which
//!   it is deleted. The destination is not watched, because its old value does not matter.
//! - Only an aborted transaction is repeated. After an error, its outcome may be unknown.
//!
//! # Limitations
//!
//! Versions never repeat, so a key that was changed and changed back still aborts the transaction.
//! A missing key has no version, so the node's store [tracks](crate::store::watching) it instead.
//! A tracker can miss a value that comes and goes within one atomic request, or while the `EXEC` is
//! running. Redis would abort then, but the transaction cannot be based on a read of such a value.
//!
//! In eventual mode, a node with peers refuses `WATCH` and `RENAME`, because it cannot see their
//! latest writes. A source that never stops changing makes `RENAME` fail after [`RENAME_TIMEOUT`].

use std::time::{Duration, Instant};

use super::connection_state::Freshness;
use super::mode::WriteRequest;
use super::{ConnectionState, Node};
use crate::base::error::{Code, Error, Result};
use crate::command::operation::atomic::{REQUEST_OVERHEAD_BYTES, check_atomic_limits};
use crate::command::operation::{Expiry, Mutation, OpResult, Operation};
use crate::protocol::script::{ScriptCall, ScriptOutcome, ScriptWrite};
use crate::store::version::Version;
use crate::store::watching::{KeyTracker, KeyWatch};

pub use crate::protocol::script::FoundValue;

/// How long `RENAME` keeps starting over, which is as long as a script does. A number of attempts
/// would be a worse limit: one takes microseconds on a single node, and a round trip in Raft mode.
const RENAME_TIMEOUT: Duration = Duration::from_secs(5);

/// Redis's error text for the source of a `RENAME` that does not exist.
pub(crate) const NO_SUCH_KEY: &str = "no such key";

/// A watched key, and the version that it had at the `WATCH`; `None` if it had no value.
pub type WatchedKey = (Box<[u8]>, Option<Version>);

/// The results of a transaction, or `None` if it was aborted because a watched key changed.
pub type OpResults = Option<Vec<OpResult>>;

/// The request that a transaction serves. A client that has sent a script would be confused by an
/// error about `WATCH`, so each has a refusal of its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ClientRequest {
    /// `WATCH` or `EXEC`.
    #[default]
    Transaction,
    Script,
    /// A single command, such as `RENAME`, or a conditional write over HTTP.
    Command,
}

/// The keys that one connection is watching.
#[derive(Debug, Default)]
pub struct Watched {
    keys: Vec<WatchedKey>,
    /// A tracker for each key that was missing at its `WATCH`.
    trackers: Vec<KeyTracker>,
    /// How much these keys count towards the size limit of an atomic request.
    bytes: usize,
    kind: ClientRequest,
}

impl Watched {
    pub(crate) fn new(kind: ClientRequest) -> Self {
        Watched { kind, ..Watched::default() }
    }

    /// Returns whether no key is watched.
    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub(super) fn keys(&self) -> &[WatchedKey] {
        &self.keys
    }

    pub(super) fn trackers(&self) -> &[KeyTracker] {
        &self.trackers
    }

    pub(super) fn kind(&self) -> ClientRequest {
        self.kind
    }

    fn add(&mut self, key: &[u8], watch: KeyWatch) {
        match watch {
            KeyWatch::Present(version) => self.keys.push((key.into(), Some(version))),
            KeyWatch::Missing(tracker) => {
                self.keys.push((key.into(), None));
                self.trackers.push(tracker);
            }
        }
    }

    /// Returns the transaction that executes `mutations` unless a watched key has changed.
    fn request_for<'a>(&'a self, mutations: &'a [Mutation<'a>]) -> WriteRequest<'a> {
        WriteRequest {
            mutations,
            watched: Some(self),
            wants_results: true,
            spares_other_databases: false,
        }
    }
}

impl Node {
    /// Executes `WATCH`: adds the keys and their current versions to `watched`. After an error,
    /// none of them has been added.
    pub fn watch<'k>(
        &self,
        keys: impl Iterator<Item = &'k [u8]>,
        watched: &mut Watched,
        state: &mut ConnectionState,
    ) -> Result<()> {
        let (data_session, mut context) = self.data_session(state);
        data_session.prepare_watch(self, watched.kind)?;

        let mut added = Vec::new();
        let mut total_bytes = watched.bytes;
        for key in keys {
            total_bytes += REQUEST_OVERHEAD_BYTES + key.len();
            check_atomic_limits(total_bytes, watched.keys.len() + added.len() + 1)?;

            let watch = data_session.watch(&mut context, key)?;
            added.push((key, watch));
        }

        for (key, watch) in added {
            watched.add(key, watch);
        }
        watched.bytes = total_bytes;
        Ok(())
    }

    /// Watches a key, and returns its value. Scripts and `RENAME` read their keys this way.
    ///
    /// If the key is missing, the transaction checks only that it is missing then too. So base the
    /// transaction on this result, and not on a later read of the key.
    ///
    /// On a Raft leader, the value may come from an entry that is not committed yet, which lets
    /// many scripts on one key share a commit. So **the version and the value come from one read.**
    /// Suppose that the version were the committed one, and that the next leader discarded the
    /// entry. It would find the key unchanged, and store the result of a write that never happened.
    pub fn watch_and_get(
        &self,
        key: &[u8],
        watched: &mut Watched,
        state: &mut ConnectionState,
    ) -> Result<Option<FoundValue>> {
        let total_bytes = watched.bytes + REQUEST_OVERHEAD_BYTES + key.len();
        check_atomic_limits(total_bytes, watched.keys.len() + 1)?;

        let (data_session, _context) = self.data_session(state);
        data_session.prepare_watch(self, watched.kind)?;

        let mut version = None;
        let found = self.get_record(key, state, |record| {
            let record = record?;
            version = Some(record.version);
            Some((record.value?.to_vec(), record.expiry_ms))
        })?;

        watched.keys.push((key.into(), version));
        watched.bytes = total_bytes;
        Ok(found)
    }

    /// Executes `EXEC`: runs the mutations atomically, and returns their results. If a watched key
    /// has changed, this does nothing and returns `None`.
    pub fn execute_watched(
        &self,
        watched: &Watched,
        mutations: &[Mutation],
        state: &mut ConnectionState,
    ) -> Result<OpResults> {
        let request = watched.request_for(mutations);
        self.submit(&request, state)
    }

    /// Like [`Node::execute_watched`], for the writes of a script.
    pub(crate) fn execute_script_writes(
        &self,
        watched: &Watched,
        writes: &[ScriptWrite],
        state: &mut ConnectionState,
    ) -> Result<OpResults> {
        let (data_session, mut context) = self.data_session(state);
        let charged: Vec<Mutation> = writes.iter().map(ScriptWrite::to_charged_mutation).collect();
        self.admission().admit_mutations(&charged, data_session)?;
        context.dependencies.rely_on_listings();

        let mutations: Vec<Mutation> = writes.iter().map(ScriptWrite::to_mutation).collect();
        data_session.write_many(&mut context, &watched.request_for(&mutations))
    }

    /// On a Raft follower, asks the leader to run a script whose transaction was aborted.
    pub(crate) fn forward_script(
        &self,
        call: &ScriptCall,
        state: &mut ConnectionState,
    ) -> Result<ScriptOutcome> {
        let (data_session, mut context) = self.data_session(state);
        data_session.forward_script(&mut context, call)
    }

    /// Like [`Node::execute_watched`], for a transaction that contains a `FLUSHDB`, in the form of
    /// a [`Mutation::FlushAll`]. Fails unless database 0 is selected, and is the only one in use.
    pub(crate) fn execute_watched_with_flushdb(
        &self,
        watched: &Watched,
        mutations: &[Mutation],
        state: &mut ConnectionState,
    ) -> Result<OpResults> {
        let request =
            WriteRequest { spares_other_databases: true, ..watched.request_for(mutations) };

        loop {
            self.prepare_flush(state)?;
            if let Err(refusal) = self.check_flush(state) {
                // The refusal reveals a key of another database, which may not be durable yet.
                self.depend_on_whole_log(state);
                return Err(refusal);
            }

            // Another database may get a key right now, so the session checks again, atomically.
            // Only a client that watches keys expects an abort. For any other, start over.
            let results = self.submit(&request, state)?;
            if results.is_some() || !watched.keys.is_empty() {
                return Ok(results);
            }
        }
    }

    /// A compare-and-set: executes `operation` only if its key has the given version, where `None`
    /// stands for no value. Returns whether the operation was executed.
    ///
    /// Fails if the operation cannot be applied to the value, as with an `INCR` of a word.
    pub fn execute_if_version(
        &self,
        version: Option<Version>,
        operation: &Operation,
        state: &mut ConnectionState,
    ) -> Result<bool> {
        let keys = vec![(operation.key.into(), version)];
        let watched = Watched { keys, ..Watched::new(ClientRequest::Command) };
        let mutations = [Mutation::Key(*operation)];

        let Some(mut results) = self.execute_watched(&watched, &mutations, state)? else {
            // In Raft mode, the conflicting write may not be applied yet. `prepare_scan` waits
            // until the store is up to date, so the caller's next read sees that write.
            self.prepare_scan(state)?;
            return Ok(false);
        };

        match results.pop() {
            Some(OpResult::Error(reason)) => Err(Error::refused(reason)),
            _ => Ok(true),
        }
    }

    /// Executes `RENAME`. Both keys already have the prefix of their database.
    pub(crate) fn rename(
        &self,
        source: &[u8],
        destination: &[u8],
        state: &mut ConnectionState,
    ) -> Result<()> {
        // `READONLY` does not apply to a write. A stale read could miss a source that exists.
        state.with_internal_reads(Freshness::Latest, |state| {
            retry_for(RENAME_TIMEOUT, || self.try_rename(source, destination, state))
        })
    }

    /// Makes one attempt at a `RENAME`. Returns `false`, and changes nothing, if another client has
    /// changed the source between the read and the write.
    fn try_rename(
        &self,
        source: &[u8],
        destination: &[u8],
        state: &mut ConnectionState,
    ) -> Result<bool> {
        let mut watched = Watched::new(ClientRequest::Command);
        let Some((value, expiry_ms)) = self.watch_and_get(source, &mut watched, state)? else {
            return Err(Error::refused(NO_SUCH_KEY));
        };
        if source == destination {
            return Ok(true);
        }

        let mutations = &rename_mutations(source, destination, &value, expiry_ms);
        let growth_bytes = destination.len().saturating_sub(source.len());
        let (data_session, mut context) = self.data_session(state);
        self.admission().admit_rename(mutations, growth_bytes, data_session)?;

        let request = watched.request_for(mutations);
        let results = data_session.write_many(&mut context, &request)?;
        Ok(results.is_some())
    }
}

/// Calls `attempt` until it returns `true` or an error, or until `timeout` has passed.
fn retry_for(timeout: Duration, mut attempt: impl FnMut() -> Result<bool>) -> Result<()> {
    let started_at = Instant::now();

    while !attempt()? {
        if started_at.elapsed() >= timeout {
            return Err(Error::nothing_changed(
                Code::General,
                format!(
                    "the key could not be renamed within {timeout:?}, because other clients kept \
                 changing it; retry later"
                ),
            ));
        }
    }
    Ok(())
}

/// Returns the writes that move `value` and its expiry time from `source` to `destination`.
pub(crate) fn rename_mutations<'a>(
    source: &'a [u8],
    destination: &'a [u8],
    value: &'a [u8],
    expiry_ms: Option<u64>,
) -> [Mutation<'a>; 2] {
    let store = Operation::set(destination, value, Expiry::from_stored(expiry_ms));
    [Mutation::Key(Operation::delete(source)), Mutation::Key(store)]
}

/// Returns Redis's `EXECABORT` error, for a transaction of which nothing was executed. `reason` is
/// appended as it is, so it must begin with its own separator.
pub(crate) fn exec_abort_error(reason: &str) -> Error {
    Error::refused_as(Code::TransactionAborted, format!("Transaction discarded{reason}"))
}

#[cfg(test)]
mod tests {
    use std::iter;

    use super::*;
    use crate::command::operation::atomic::ATOMIC_BYTES_MAX;
    use crate::config::Configuration;

    #[test]
    fn a_watch_that_fails_adds_none_of_its_keys() {
        const FREE_BYTES: usize = 1_000;

        let node = Node::new(Configuration::default());
        node.serving.open();
        let mut state = ConnectionState::default();
        let mut watched = Watched { bytes: ATOMIC_BYTES_MAX - FREE_BYTES, ..Watched::default() };

        let keys: [&[u8]; 2] = [b"fits", &[b'k'; FREE_BYTES]];
        let error = node.watch(keys.into_iter(), &mut watched, &mut state).unwrap_err();

        assert!(error.to_string().contains("too large"), "{error}");
        assert_eq!(watched.keys, []);
        assert_eq!(watched.bytes, ATOMIC_BYTES_MAX - FREE_BYTES);

        node.watch(iter::once(keys[0]), &mut watched, &mut state).expect("the first key fits");
    }

    #[test]
    fn endless_conflicts_end_in_an_error() {
        let error = retry_for(Duration::from_millis(1), || Ok(false)).unwrap_err();
        assert!(error.to_string().ends_with("(nothing was changed)"), "{error}");
    }

    /// The write of the failed attempt may still take effect, and must not be applied twice.
    #[test]
    fn a_conflict_is_retried_but_an_error_is_not() {
        let mut outcomes = [Ok(false), Err(Error::refused("no majority")), Ok(true)].into_iter();

        let error = retry_for(Duration::MAX, || outcomes.next().unwrap()).unwrap_err();
        assert_eq!(error.to_string(), "no majority");
    }
}
