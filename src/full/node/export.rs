//! `EXPORT`: sends `kvstore export` the values of one instant, in pages.
//!
//! `EXPORT BEGIN` fixes the instant, and each `EXPORT NEXT` returns a page. The connection owns the
//! [`Export`], so closing it frees everything, and a new connection cannot continue by mistake.
//!
//! In Raft mode, only the leader may decide that a value has expired. So unless stale reads are
//! allowed, the pages include expired values that it has not deleted yet. A restore skips them.

use std::slice;

use super::{ConnectionState, Node};
use crate::base::error::{Error, Result};
use crate::base::key_prefix::{NAMES, split_stored_key};
use crate::command::operation::OpResult;
use crate::store::export::{Export, UndoLogsDiscarded};
use crate::store::record::Entry;

/// A page ends with the record that brings it to this size.
const PAGE_BYTES: usize = 256 * 1024;

impl Node {
    /// Executes `EXPORT BEGIN [database]`. Returns whether it covers a database other than 0.
    pub(crate) fn begin_export(
        &self,
        only_database: Option<u8>,
        state: &mut ConnectionState,
    ) -> Result<OpResult> {
        state.end_export();
        let databases = match only_database {
            Some(database) => vec![database],
            None => (0..NAMES.len() as u8).collect(),
        };

        let (data_session, mut context) = self.data_session(state);
        let export = data_session.begin_export(&mut context, &databases)?;
        self.depend_on_whole_log(state);

        let has_other_databases = export.has_other_databases();
        state.export = Some(export);
        Ok(OpResult::flag(has_other_databases))
    }

    /// Fixes the instant of an export. The caller ensures that no write is half done.
    pub(crate) fn export_store(&self, databases: &[u8], now_ms: u64) -> Export {
        let bytes_max = self.configuration.memory_bytes_max;
        Export::begin(&self.store, databases, now_ms, (bytes_max > 0).then_some(bytes_max))
    }

    /// Executes `EXPORT NEXT`. Returns the encoded records of a page, and then a key and an error
    /// for each record that is left out. After the last page, the records are null.
    pub(crate) fn next_export_page(&self, state: &mut ConnectionState) -> Result<OpResult> {
        let export = state.export.as_mut().ok_or_else(no_export_error)?;
        let entries = export.next_page(PAGE_BYTES).map_err(out_of_memory_error)?;
        if entries.is_empty() {
            state.end_export();
            return Ok(OpResult::List(vec![OpResult::Null]));
        }

        // Checking a whole page at once is much faster after a disk error.
        let is_page_durable = self.check_not_in_doubt(&entries, state).is_ok();

        let mut records = Vec::new();
        let mut refusals = Vec::new();
        for entry in &entries {
            if !is_page_durable
                && let Err(error) = self.check_not_in_doubt(slice::from_ref(entry), state)
            {
                let (_database, key) = split_stored_key(entry.key());
                refusals.extend([OpResult::Bytes(key.into()), OpResult::Error(error.to_string())]);
            } else {
                records.extend_from_slice(entry.bytes());
            }
        }
        Ok([OpResult::Bytes(records)].into_iter().chain(refusals).collect())
    }

    /// Executes `EXPORT MEMORY`: returns how many bytes this node keeps for the export.
    pub(crate) fn export_memory(&self, state: &ConnectionState) -> OpResult {
        let bytes = state.export.as_ref().map_or(0, Export::undo_bytes);
        OpResult::Integer(bytes as i64)
    }

    /// Fails if the last write to one of these keys may not have reached the disk. A Raft node
    /// applies only committed writes, so it has no such keys.
    fn check_not_in_doubt(&self, entries: &[Entry], state: &mut ConnectionState) -> Result<()> {
        if self.replicator.consensus().is_some() {
            return Ok(());
        }

        // `EXPORT BEGIN` has waited for the log already.
        let position = 0;
        let keys: Vec<&[u8]> = entries.iter().map(Entry::key).collect();
        state.dependencies.depend_on_keys(self.log(), &keys, position)
    }
}

fn no_export_error() -> Error {
    Error::refused("no export is running on this connection; if an earlier one broke, export again")
}

fn out_of_memory_error(_: UndoLogsDiscarded) -> Error {
    Error::refused(
        "the node has ended this export, because clients replaced values faster than it was read, \
         and the old values took too much memory; export again, into a file near the node and \
         while no other export runs. If that fails too, let clients write less, or raise \
         --max-memory",
    )
}
