//! Admission: the checks that can refuse a request before it changes anything.
//!
//! [`Admission`] guarantees that a write which it refuses has changed nothing. The node calls it
//! before passing a client's write to the session, and each replication mode calls it for a peer's
//! writes. It has no state and no lock of its own: it borrows parts of the node, such as the log
//! and the [`MemoryLimit`], for the duration of one check.
//!
//! Suppose the disk fills up. If the node kept executing writes, each one would change the store
//! and then fail to reach the log, and its client could not know whether the write will survive.
//! Refusing up front gives a definite reply instead, which ends in `(not stored)`.
//!
//! A write is refused while the node is stopping, while its log is read-only after a disk error,
//! and while its memory is full. These checks are the same in both replication modes. Each mode
//! adds its own in its session.
//!
//! # What is left out
//!
//! The disk can fail, or a stop can begin, right after a check. The batch's commit notices both.

use std::fmt::Display;

use super::memory_limit::MemoryLimit;
use super::mode::DataSession;
use super::shutdown::GracefulStop;
use crate::base::error::{Code, Error, Outcome, Refusal, Result};
use crate::command::operation::Mutation;
use crate::command::validate_operation;
use crate::durability::write_ahead_log::WriteAheadLog;

/// Decides whether the node accepts a write.
#[derive(Clone, Copy)]
pub(crate) struct Admission<'a> {
    stop: &'a GracefulStop,
    /// `None` for an in-memory node.
    log: Option<&'a WriteAheadLog>,
    /// `None` without `--max-memory`.
    memory_limit: Option<&'a MemoryLimit>,
}

impl<'a> Admission<'a> {
    #[inline]
    pub(super) fn new(
        stop: &'a GracefulStop,
        log: Option<&'a WriteAheadLog>,
        memory_limit: Option<&'a MemoryLimit>,
    ) -> Self {
        Admission { stop, log, memory_limit }
    }

    /// Decides whether the node accepts a request with these mutations.
    #[inline(always)] // A `SET` has one mutation, so once inlined, its checks need no loops.
    pub(super) fn admit_mutations(
        self,
        mutations: &[Mutation],
        data_session: &mut dyn DataSession,
    ) -> Result<()> {
        self.admit_even_if_memory_is_full(mutations)?;

        match self.memory_limit {
            Some(limit) => check_memory(data_session, || limit.check_mutations(mutations)),
            None => Ok(()),
        }
    }

    /// Decides whether the node accepts the `mutations` of a `RENAME`, whose new name is longer
    /// than the old one by `growth_bytes`. The value only moves, so it does not count as new data.
    pub(super) fn admit_rename(
        self,
        mutations: &[Mutation],
        growth_bytes: usize,
        data_session: &mut dyn DataSession,
    ) -> Result<()> {
        self.admit_even_if_memory_is_full(mutations)?;

        match self.memory_limit {
            Some(limit) => check_memory(data_session, || limit.check_rename(growth_bytes as u64)),
            None => Ok(()),
        }
    }

    /// Decides whether a Raft leader accepts the writes of a script that a follower has forwarded.
    pub(crate) fn admit_forwarded_script(self, mutations: &[Mutation]) -> Result<()> {
        self.admit_even_if_memory_is_full(mutations)?;
        self.memory_limit.map_or(Ok(()), |limit| limit.check_mutations(mutations))
    }

    /// Fails if the node is stopping, or if its log is read-only. A Raft leader uses this for
    /// forwarded writes, which the follower has already admitted.
    pub(crate) fn admit_any_write(self) -> Result<()> {
        self.check_not_stopping()?;
        self.check_accepts_writes()
    }

    /// Fails if the log is read-only, which it is after a disk error.
    #[inline]
    pub(crate) fn check_accepts_writes(self) -> Result<()> {
        if let Some(log) = self.log
            && let Some(reason) = log.read_only_reason()
        {
            return Err(read_only_error(Code::ClusterDown, reason, Outcome::NotStored));
        }
        Ok(())
    }

    /// Fails if the log is read-only for any reason but a full disk. A full disk still accepts
    /// deletes, because they shrink the next snapshot until it fits.
    #[inline]
    pub(crate) fn check_accepts_deletes(self) -> Result<()> {
        if let Some(log) = self.log
            && let Some(reason) = log.read_only_reason()
            && !log.is_disk_full()
        {
            return Err(read_only_error(Code::ClusterDown, reason, Outcome::NotStored));
        }
        Ok(())
    }

    /// Makes the checks that every write must pass, apart from the memory limit.
    #[inline(always)] // For the same reason as `admit_mutations`.
    fn admit_even_if_memory_is_full(self, mutations: &[Mutation]) -> Result<()> {
        // A program that embeds the node bypasses the parser. A record with a key or a value over
        // the limit could be stored, but neither a peer nor recovery could decode it.
        for operation in mutations.iter().filter_map(Mutation::operation) {
            validate_operation(operation)?;
        }
        self.check_not_stopping()?;

        if mutations.iter().all(Mutation::is_unconditional_delete) {
            self.check_accepts_deletes()
        } else {
            self.check_accepts_writes()
        }
    }

    #[inline]
    fn check_not_stopping(self) -> Result<()> {
        self.stop.check(Code::ClusterDown, Outcome::NotStored)
    }
}

/// Calls `check`, and if the memory is full, calls it again once the session's earlier writes have
/// freed what they can.
///
/// A client deletes a large value to make room, and then writes another. The limit counts the
/// store, which in Raft mode has the old value until the delete is committed and applied. Waiting
/// for that before every write would cost a pipeline one commit for each of its writes.
fn check_memory(data_session: &mut dyn DataSession, check: impl Fn() -> Result<()>) -> Result<()> {
    if check().is_ok() {
        return Ok(());
    }

    data_session.wait_for_freed_memory()?;
    check()
}

/// Returns the error for a request that failed because of the disk. `outcome` tells the client what
/// became of the request.
pub(crate) fn read_only_error(code: Code, reason: impl Display, outcome: Outcome) -> Error {
    Error::Refused(Refusal::with_outcome(code, format!("read-only: {reason}"), outcome))
}
