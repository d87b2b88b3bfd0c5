//! How a replication mode tells the node what a request has read and written.
//!
//! A session executes a `GET`, but the node decides when the reply may be sent. So the session
//! reports what the reply reveals to a [`Context`], which turns that into commit dependencies. The
//! node creates a context for each call of a session, and for each peer's request that it passes to
//! the mode. The context only borrows, and has no lock.

use std::ops::Range;

use super::Node;
use super::commit_dependencies::{CommitDependencies, WriteSource};
use super::connection_state::Activity;
use crate::base::clock;
use crate::base::error::Result;
use crate::base::types::LogPosition;
use crate::command::operation::{Mutation, Operation};
use crate::config::Configuration;
use crate::peers::link::inbound::InboundPeer;

/// The log's buffer may take `--max-memory` divided by this. The share is small, because the log
/// fills a second buffer while it writes the first.
const LOG_BUFFER_DIVISOR: u64 = 32;

/// Even a tiny memory limit leaves the buffer this size, because a full buffer can cost an fsync.
const LOG_BUFFER_BYTES_MIN: u64 = 8 * 1024 * 1024;

/// What a replication mode needs from outside in order to execute one request.
pub(crate) struct Context<'a> {
    /// The node, which owns the store and the log.
    pub node: &'a Node,
    /// The batch's commit dependencies. The session adds whatever the request's reply reveals.
    pub dependencies: &'a mut CommitDependencies,
    /// The connection's bookkeeping.
    pub activity: &'a mut Activity,
}

impl Context<'_> {
    /// Records that the reply shows `keys`, whose shards are at `position`. Fails if a disk error
    /// has left one of the keys in doubt.
    ///
    /// The caller must hold the locks of those shards. A node with a full disk still accepts
    /// deletes, so a key could otherwise fall into doubt between this check and the read.
    #[inline(always)]
    pub(crate) fn reveal_keys(&mut self, keys: &[&[u8]], position: LogPosition) -> Result<()> {
        debug_assert!(keys.iter().all(|key| self.node.store.is_locked(key)));
        self.dependencies.depend_on_keys(self.node.log(), keys, position)
    }

    /// Records that the batch has appended to the log up to `position`, so that [`Node::commit`]
    /// waits for it. Blocks on the disk if the log's buffer has grown too large.
    #[inline]
    pub(crate) fn record_write(&mut self, position: LogPosition, source: WriteSource) {
        self.dependencies.depend_on(position);
        self.mark_written(source);

        // One request, such as `FLUSHALL`, can append millions of records before its commit. And
        // in a pipeline of short `APPEND`s, each appends a whole value.
        if let Some(log) = self.node.log()
            && log.unwritten_bytes(position) > log_buffer_budget(&self.node.configuration)
        {
            // If this fails, the batch's own commit fails too, and reports the error.
            let _ = log.persist(position);
        }
    }

    /// After a suspend, waits for a peer's clock if one of `mutations` depends on the time. Fails
    /// if no peer answers. The caller must hold no lock.
    #[inline]
    pub(super) fn wait_for_reliable_time(&mut self, mutations: &[Mutation]) -> Result<()> {
        // Only a reading of the clock notices a jump. One for each batch is enough, because a later
        // suspend comes after the batch's requests were sent.
        self.activity.batch_time();

        let mut operations = mutations.iter().filter_map(Mutation::operation);
        if clock::global().may_lag() && operations.any(|operation| self.needs_time(operation)) {
            self.activity.forget_batch_time();
            clock::global().wait_while_lagging()?;
        }
        Ok(())
    }

    /// Returns whether `operation` computes an expiry, or uses a value that may have expired.
    /// `GETEX k PERSIST` would return such a value, and even keep it for good.
    #[cold]
    fn needs_time(&self, operation: &Operation) -> bool {
        if operation.has_relative_expiry() {
            return true;
        }

        // `DEL` removes the value whether or not that has expired, so a user can still log out.
        if operation.is_blind_write() || *operation == Operation::delete(operation.key) {
            return false;
        }

        // A Raft leader may find the value in an entry that has not reached the store yet.
        if self.node.configuration.raft.is_on {
            return true;
        }

        let expiry_ms =
            self.node.store.with_entry(operation.key, |entry| entry?.record().expiry_ms);
        clock::global().now_bounds().is_in_doubt(expiry_ms)
    }

    /// Records that the batch has written, so that a failed commit has an unknown outcome.
    #[inline]
    pub(crate) fn mark_written(&mut self, source: WriteSource) {
        self.dependencies.add_write_source(source);
        if source == WriteSource::Client {
            self.activity.record_client_write();
        }
    }

    /// Prepares to send `peer` the digests or versions of `shards`. The peer will not send records
    /// that it sees there, and `WAIT` will count them as copies, so they must be fsynced first.
    pub(super) fn expose_shards(&mut self, peer: &InboundPeer, shards: Range<usize>) -> Result<()> {
        // A node with a full disk cannot fsync, but needs the peer's deletes to free space. The
        // peer sends those only after it has compared the stores, so it needs a reply. That is
        // safe once the peer knows of the full disk, because its `WAIT` then leaves this node out.
        // Any other peer is refused. It reconnects, and its first poll tells it of the full disk.
        let is_disk_full = self.node.log().is_some_and(|log| log.is_disk_full());
        if is_disk_full && peer.sends_only_deletes() {
            return Ok(());
        }
        self.require_fsync_for(shards)
    }

    /// Makes [`Node::commit`] fsync all changes to `shards` so far, whatever the fsync policy. The
    /// requests of a batch share that one fsync. Fails if the log is read-only.
    pub(crate) fn require_fsync_for(&mut self, shards: Range<usize>) -> Result<()> {
        if !self.node.is_durable() {
            return Ok(());
        }
        self.node.admission().check_accepts_writes()?;

        for shard in shards {
            self.dependencies.depend_on_fsync(self.node.store.position(shard));
        }
        Ok(())
    }
}

/// Returns how many bytes may wait in the buffer of the write-ahead log.
#[inline]
fn log_buffer_budget(configuration: &Configuration) -> u64 {
    let bytes_max = configuration.limits.log_buffer_bytes_max;
    let has_memory_limit = configuration.memory_bytes_max > 0;
    if !has_memory_limit {
        return bytes_max;
    }

    let share = configuration.memory_bytes_max / LOG_BUFFER_DIVISOR;
    share.max(LOG_BUFFER_BYTES_MIN).min(bytes_max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_small_memory_limit_shrinks_the_log_buffer() {
        const MIB: u64 = 1024 * 1024;

        for (limit_mib, budget_mib) in [(0, 64), (1, 8), (256, 8), (1_024, 32), (100_000, 64)] {
            let configuration =
                Configuration { memory_bytes_max: limit_mib * MIB, ..Configuration::default() };

            assert_eq!(log_buffer_budget(&configuration), budget_mib * MIB);
        }
    }
}
