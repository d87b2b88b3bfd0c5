//! Commit dependencies: what must be durable before the replies of a batch may be sent.
//!
//! Client A writes `name`. The new value is in the store at once, but its log record, which ends at
//! position 33, is still in the log's buffer. Now client B reads `name`. If B got its reply right
//! away and the process then crashed, B would have seen a value that no longer exists after the
//! restart: a *dirty read*.
//!
//! Keeping the shard locked until the record is on disk would prevent that, but every other client
//! of the shard would wait for the disk too. Instead, A unlocks the shard at once, which databases
//! call *early lock release*. B's read records position 33 as a *commit dependency*, and only B's
//! reply waits until the log is durable up to there.
//!
//! Positions are kept per shard, not per key, so a read may wait for a write to another key.
//!
//! # When the disk fails
//!
//! If the log never reaches position 33, B's commit fails, and B gets an error instead of the
//! value. It makes no difference whether the disk failed before B's read or after it.
//!
//! By that rule alone, a node with a failed disk could serve no key of that shard, and an operator
//! could not find the keys that fill the disk. So a reply can depend on the log in three ways:
//!
//! | the reply | records its dependency with | once the disk has failed |
//! |---|---|---|
//! | shows certain keys, as for `GET` | `depend_on_keys` | It is sent, unless the last write to one of these keys may be lost. |
//! | is a listing, a count, `/records` or `/previews` | `depend_on_listing` | It is sent, although a restart may undo what it shows. |
//! | is any other, such as that of a write | `depend_on` | It is sent only if the log had reached the position. |

use std::mem;

use log::trace;

use super::admission::read_only_error;
use crate::base::error::{Code, Outcome, Result};
use crate::base::types::LogPosition;
use crate::config::FsyncPolicy;
use crate::durability::write_ahead_log::WriteAheadLog;

/// What [`Node::commit`](super::Node::commit) waits for before the replies of the current batch may
/// be sent. Each connection has its own, so no lock protects it.
#[derive(Debug, Default)]
pub struct CommitDependencies {
    /// Whether the client has sent `READONLY`. See [`Self::allows_stale_reads`]. This field is kept
    /// from batch to batch.
    pub(super) allows_stale_reads: bool,
    /// The position up to which the log must be as durable as the fsync policy promises.
    ///
    /// Every read raises this to the position of its shard. That includes a miss, which may be the
    /// result of another client's delete.
    position: LogPosition,
    /// Like `position`, for listings and counts. Their replies wait for the log too, but are sent
    /// even if it fails. `DBSIZE` and the Keyspace section of `INFO` count all keys, so they raise
    /// this to the end of the log.
    listing_position: LogPosition,
    /// The position up to which the log must be fsynced, whatever the fsync policy. A peer that is
    /// told that this node has a record stops sending it, so a power loss must not take it away.
    fsync_position: LogPosition,
    /// On whose behalf the batch has written, which decides the error if the wait fails.
    write_source: WriteSource,
}

/// On whose behalf a batch has written. If several variants apply, the greatest one counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WriteSource {
    /// The batch has only read.
    #[default]
    Nothing,
    /// The batch has merged records from a peer, which still has its own copy.
    Peer,
    /// The batch has executed a client's write.
    Client,
}

impl CommitDependencies {
    /// Returns whether a Raft node may answer reads from its own store, without asking the leader
    /// whether that is up to date. `READONLY` allows this. In eventual mode, it lets reads bypass
    /// the read gate of a node whose missing data may never arrive.
    #[inline]
    pub fn allows_stale_reads(&self) -> bool {
        self.allows_stale_reads
    }

    /// Makes the batch's replies wait until the log is durable up to `position`.
    #[inline]
    pub(crate) fn depend_on(&mut self, position: LogPosition) {
        self.position = self.position.max(position);
    }

    /// Decides whether a reply may show `keys`, and what it must wait for. `position` is that of
    /// their shards.
    #[inline(always)]
    pub(super) fn depend_on_keys(
        &mut self,
        log: Option<&WriteAheadLog>,
        keys: &[&[u8]],
        position: LogPosition,
    ) -> Result<()> {
        if let Some(log) = log
            && log.is_read_only()
        {
            return self.depend_on_keys_after_disk_failure(log, keys, position);
        }

        self.depend_on(position);
        Ok(())
    }

    /// Refuses keys that are *in doubt*: their last write is in the store, but writing it to the
    /// log failed, so a restart may or may not undo it.
    #[cold]
    fn depend_on_keys_after_disk_failure(
        &mut self,
        log: &WriteAheadLog,
        keys: &[&[u8]],
        position: LogPosition,
    ) -> Result<()> {
        match log.is_any_in_doubt(keys) {
            Some(true) => {
                let reason = log.read_only_reason().unwrap_or_default();
                let reason = format!(
                    "{reason} (the last write to this key may not have reached the disk, so its \
                     value cannot be served; read it from another node, or retry when the disk has \
                     recovered)"
                );
                return Err(read_only_error(Code::ClusterDown, reason, Outcome::NotApplied));
            }
            // These keys are durable. The shard's position may belong to another key, which is not.
            Some(false) => {}
            // The disk has just recovered.
            None => self.depend_on(position),
        }
        Ok(())
    }

    /// Like [`Self::depend_on`], but requires an fsync, whatever the fsync policy.
    pub(super) fn depend_on_fsync(&mut self, position: LogPosition) {
        self.fsync_position = self.fsync_position.max(position);
    }

    /// Like [`Self::depend_on`], but lets the replies be sent if the disk has failed.
    pub(crate) fn depend_on_listing(&mut self, position: LogPosition) {
        self.listing_position = self.listing_position.max(position);
    }

    /// Turns the batch's listings into ordinary dependencies, because a write is about to act on
    /// what was listed. A `FLUSHDB` that finds no keys must not reply `OK` if a restart could bring
    /// them back.
    pub(crate) fn rely_on_listings(&mut self) {
        self.depend_on(self.listing_position);
    }

    /// Records that the batch has written, so that a failed commit has an unknown outcome.
    #[inline]
    pub(super) fn add_write_source(&mut self, source: WriteSource) {
        self.write_source = self.write_source.max(source);
    }

    /// Returns whether the batch has executed a client's write.
    #[inline]
    pub(super) fn has_client_writes(&self) -> bool {
        self.write_source == WriteSource::Client
    }

    /// Returns the dependencies of the current batch, and resets `self` for the next one.
    #[inline]
    pub(super) fn take(&mut self) -> Self {
        let next =
            CommitDependencies { allows_stale_reads: self.allows_stale_reads, ..Self::default() };
        mem::replace(self, next)
    }

    /// Blocks until `log` is durable up to every position on which the batch depends.
    #[inline]
    pub(super) fn wait_for_log(&self, log: &WriteAheadLog, policy: FsyncPolicy) -> Result<()> {
        let has_written = self.write_source != WriteSource::Nothing;

        let fsync_position = self.fsync_position;
        let needs_fsync = fsync_position > 0 && !log.is_synced(fsync_position);
        if needs_fsync && let Err(error) = log.fsync() {
            if self.has_client_writes() {
                return Err(read_only_error(Code::BecameReadOnly, error, Outcome::Unknown));
            }
            let reason = format!("{error} (cannot reply to this peer)");
            return Err(read_only_error(Code::ClusterDown, reason, Outcome::NotApplied));
        }

        let position = self.position;
        if let Err(error) = log.persist(position) {
            if has_written {
                return Err(read_only_error(Code::BecameReadOnly, error, Outcome::Unknown));
            }
            let reason = format!("{error}; the reply would rely on a write that may be lost");
            return Err(read_only_error(Code::ClusterDown, reason, Outcome::NothingChanged));
        }

        // An operator needs listings to free a full disk, so they are sent even if this fails.
        if self.listing_position > position {
            let _ = log.persist(self.listing_position);
        }

        // In Raft mode, the session has waited for its entries instead, and the position is 0.
        if !has_written || position == 0 {
            return Ok(());
        }
        let is_on_disk = policy == FsyncPolicy::Always;
        let state = if is_on_disk { "on the disk" } else { "handed to the operating system" };
        trace!("committed up to position {position}: {state}");
        Ok(())
    }
}
