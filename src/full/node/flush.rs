//! `FLUSHDB`: deleting the keys of one [database](super::databases).
//!
//! No single [`Mutation`] empties just one database. So unless database 0 is the only one in use,
//! the node [lists](super::scan) the keys page by page, and deletes each page.

use super::connection_state::Freshness;
use super::mode::WriteRequest;
use super::scan::ScanOptions;
use super::{ConnectionState, Node};
use crate::base::error::{Error, Result};
use crate::command::operation::{Mutation, Operation};

/// The number of keys that `FLUSHDB` visits before it deletes those it has found.
pub(crate) const FLUSH_STEP_KEYS: usize = 10_000;

/// A step of `FLUSHDB` ends early once its keys have this many bytes. In Raft mode, the step must
/// fit into one entry of 64 MiB. This is far less, because a long entry delays the heartbeats.
const FLUSH_STEP_BYTES: usize = 8 * 1024 * 1024;

impl Node {
    /// Executes `FLUSHDB`: deletes every key of the client's database.
    ///
    /// Unless database 0 is the only one in use, this takes several steps, and other clients can
    /// see the state between them. If it fails after it has deleted keys, the error is "outcome
    /// unknown".
    ///
    /// This is never inlined, so that the machine code for a `SET` stays compact.
    #[inline(never)]
    pub fn flush_database(&self, state: &mut ConnectionState) -> Result<()> {
        state.with_partial_writes(|state| self.flush_in_steps(state))
    }

    fn flush_in_steps(&self, state: &mut ConnectionState) -> Result<()> {
        // Asking for results makes a Raft session send each step to the leader at once.
        let wants_results = true;

        self.prepare_flush(state)?;
        while self.is_flushdb_same_as_flushall(state) {
            // Another database may get a key right now, so the session checks again, atomically.
            let request = WriteRequest {
                mutations: &[Mutation::FlushAll],
                watched: None,
                wants_results,
                spares_other_databases: true,
            };
            if self.submit(&request, state)?.is_some() {
                return Ok(());
            }

            // Catch up with the write that has caused the abort, and decide again.
            self.prepare_flush(state)?;
        }

        let mut cursor = 0;
        loop {
            let mut options = ScanOptions::scan(cursor, FLUSH_STEP_KEYS, None);
            options.bytes = FLUSH_STEP_BYTES;

            let page = self.list_stored_keys(options, state)?;
            let deletes: Vec<Mutation> =
                page.keys.iter().map(|key| Mutation::Key(Operation::delete(key))).collect();
            self.execute_many(&deletes, wants_results, state)?;

            cursor = page.next;
            if cursor == 0 {
                return Ok(());
            }
        }
    }

    /// Waits until the store is up to date, even for a client that accepts stale reads.
    ///
    /// Otherwise a `FLUSHDB` could miss keys, or misjudge which databases are in use.
    pub(super) fn prepare_flush(&self, state: &mut ConnectionState) -> Result<()> {
        state.with_internal_reads(Freshness::Latest, |state| self.prepare_scan(state))?;

        let (data_session, _context) = self.data_session(state);
        data_session.prepare_flush()
    }

    /// Checks that a `FLUSHDB` may be part of a transaction. It may if it is equivalent to
    /// `FLUSHALL`, because no single [`Mutation`] empties just one database.
    pub fn check_flush(&self, state: &ConnectionState) -> Result<()> {
        if self.is_flushdb_same_as_flushall(state) {
            return Ok(());
        }
        Err(Error::refused(
            "FLUSHDB is not allowed in a transaction, except in database 0 while all other \
             databases are empty",
        ))
    }

    /// Returns whether the client is using database 0, and no other database has keys.
    fn is_flushdb_same_as_flushall(&self, state: &ConnectionState) -> bool {
        state.database == 0 && !self.store.lock_all().has_other_databases()
    }
}
