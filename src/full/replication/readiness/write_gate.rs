//! A node refuses writes that it could never replicate.
//!
//! Suppose node C is cut off from A and B, and an operator removes it with `PEER FORGET`. When the
//! network heals, C is still running, and some clients still use it. If C went on replying `OK`,
//! those writes would be lost, because A and B no longer replicate with it. So as soon as C learns
//! of its removal, C *fences* itself: it refuses every write and stops being ready. It refuses
//! reads too, because its data only gets older, unless the client has sent `READONLY`. C still
//! hands off the data that it already has.
//!
//! [`FenceReason`] lists all the reasons for a fence, and
//! [`crate::peers::handshake::verdict`] shows how a node finds out that it is a duplicate or a
//! stale copy.
//!
//! # Read-modify-writes after a restart
//!
//! `INCR` and `SET NX` are safe only on a node without members, since two nodes could each apply
//! one to the same old value. An in-memory node forgets its members when it restarts, so at first
//! it cannot tell whether it has any. For a second, it therefore delays such commands, to give its
//! former peers time to dial it.
//!
//! The node has a new id, so a former peer has to dial twice. The peer first asks for the old id,
//! and is refused. After another backoff, it accepts any node at that address. Each backoff can
//! take most of a second, so a node that has been asked for another id waits twice as long.
//!
//! # Limitations
//!
//! A node is fenced only once another node tells it why. Until then, it accepts writes.
//!
//! If its former peers are cut off, frozen or overloaded for that first second, a restarted
//! in-memory node cannot be told apart from a new one, and `INCR` starts from 0. No timeout can
//! prevent that. A node with `--peer` or `--data-dir` knows from the start that it has members.

use std::fmt;
use std::time::Instant;

use super::{Assessment, FENCED, MEMBERS_UNKNOWN, Readiness};
use crate::base::error::{Code, Error, Result};
use crate::base::locks::lock;
use crate::base::types::NodeId;
use crate::peers::handshake::verdict::{REJOIN_ADVICE, REMOVED};
use crate::replication::waiters::POLL_INTERVAL;

/// Why a node refuses all writes. Its `Display` text is the message for clients and operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FenceReason {
    /// The data directory is an old copy, such as a restored backup. It may hold values whose
    /// tombstones the cluster has dropped, so the node must not replicate at all.
    StaleCopy,
    /// The node was removed with `PEER FORGET`.
    Removed,
    /// Another running process may have this node's id. After a quick restart, this lasts only
    /// until the peers have seen that the old process is gone.
    SuspectedDuplicate(NodeId),
}

impl fmt::Display for FenceReason {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        match self {
            FenceReason::StaleCopy => write!(
                formatter,
                "this node's data directory is an old copy, and would bring deleted keys back. \
                 {REJOIN_ADVICE}"
            ),
            FenceReason::Removed => formatter.write_str(REMOVED),
            FenceReason::SuspectedDuplicate(node_id) => write!(
                formatter,
                "writes are disabled: another running process may be using this node's id \
                 ({node_id:016x}). After a quick restart this clears within seconds. If it does \
                 not, a data directory was copied: run PEERS to see which peer reports the conflict"
            ),
        }
    }
}

/// Whether a node that has members may accept a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WriteKind {
    /// Any node may accept the write, like `SET` or `DEL`. It need not be a blind write. `EXPIRE`
    /// uses the old record, but [loses](crate::store::touch) to any newer value. `SET KEEPTTL` uses
    /// the old expiry, and can undo a concurrent change of that expiry on another node.
    Ordinary,
    /// Only a node without members may accept the write, like `INCR` or `SET NX`.
    ReadModifyWrite,
}

// Checking a write.
impl Readiness {
    /// Fails if this node is fenced, because a write would never be replicated.
    #[inline]
    pub fn check_not_fenced(&self) -> Result<()> {
        self.admit(WriteKind::Ordinary)
    }

    /// Like [`Self::check_not_fenced`], for a read-modify-write. On an in-memory node that has just
    /// started, this first waits until the member list can be trusted. The caller must
    /// still refuse the write if there are members.
    #[inline]
    pub(crate) fn prepare_read_modify_write(&self) -> Result<()> {
        self.admit(WriteKind::ReadModifyWrite)
    }

    /// Fails if this node is fenced for good. Its data only gets older, so it serves no reads.
    #[inline]
    pub(crate) fn check_not_shut_out(&self) -> Result<()> {
        if !self.has_any(FENCED) {
            return Ok(());
        }
        self.check_fence_may_lift()
    }

    #[cold]
    fn check_fence_may_lift(&self) -> Result<()> {
        match self.assess().fence_reason() {
            Some(reason @ (FenceReason::StaleCopy | FenceReason::Removed)) => {
                Err(Error::refused_as(Code::ClusterDown, reason.to_string()))
            }
            Some(FenceReason::SuspectedDuplicate(_)) | None => Ok(()),
        }
    }

    #[inline]
    fn admit(&self, kind: WriteKind) -> Result<()> {
        let obstacles = match kind {
            WriteKind::Ordinary => FENCED,
            WriteKind::ReadModifyWrite => FENCED | MEMBERS_UNKNOWN,
        };
        if self.has_any(obstacles) { self.admit_slow(kind) } else { Ok(()) }
    }

    /// Admits or refuses a write while the gate is closed. After a restart, first waits briefly for
    /// former members to dial this node, and for peers to see that the old process has exited.
    #[cold]
    fn admit_slow(&self, kind: WriteKind) -> Result<()> {
        // Poll, because the end of the discovery window is not an event that wakes this thread.
        let started_at = Instant::now();
        let is_pending = || self.assess().is_admission_pending(kind);
        while is_pending() && started_at.elapsed() < 2 * self.timeout {
            self.cluster.waiters().wait_until(POLL_INTERVAL, || !is_pending());
        }

        match self.assess().fence_reason() {
            Some(reason) => Err(Error::not_stored(Code::ClusterDown, reason)),
            None => Ok(()),
        }
    }
}

// The rules.
impl Assessment<'_> {
    /// Returns why this node must refuse writes.
    pub(super) fn fence_reason(&self) -> Option<FenceReason> {
        let members = &self.roster.members;
        if self.state.is_stale_copy {
            return Some(FenceReason::StaleCopy);
        }
        if members.is_removed() {
            return Some(FenceReason::Removed);
        }
        let own_id = members.identity.node_id;
        self.is_suspected_duplicate().then_some(FenceReason::SuspectedDuplicate(own_id))
    }

    /// Returns whether a peer has refused this node because another process may be using its id.
    fn is_suspected_duplicate(&self) -> bool {
        self.roster.links.values().any(|link| link.peer.state().suspects_duplicate_id())
    }

    /// Returns whether admitting a write depends on news that should arrive from a peer soon.
    fn is_admission_pending(&self, kind: WriteKind) -> bool {
        let awaits_members = kind == WriteKind::ReadModifyWrite && self.may_have_unknown_members();
        awaits_members || self.is_suspected_duplicate()
    }

    /// Returns whether this node has no members, but a node that knew it before its restart may
    /// still dial it.
    pub(super) fn may_have_unknown_members(&self) -> bool {
        let remembers_members = self.roster.members.identity.is_durable;
        !remembers_members && self.is_discovering() && !self.readiness.cluster.has_members()
    }

    /// Returns whether this node has started so recently that a former peer may not have dialed it.
    fn is_discovering(&self) -> bool {
        // A peer that has asked for this node's former id needs time for a second attempt.
        let was_asked_for_another_id = self.roster.members.identity_mismatch_reason().is_some();
        let attempts = if was_asked_for_another_id { 2 } else { 1 };
        let window = attempts * self.readiness.timeout;

        self.roster.uptime_ms < self.state.discovery_start_ms + window.as_millis() as u64
    }
}

// Events and queries.
impl Readiness {
    /// Starts the wait for former members. Call this once other nodes can dial this one.
    pub(crate) fn start_discovery(&self) {
        lock(&self.state).discovery_start_ms = self.cluster.host().uptime_ms();
    }

    /// Fences this process for good, because its data directory is a stale copy.
    pub(crate) fn mark_stale_copy(&self) {
        lock(&self.state).is_stale_copy = true;
        self.update();
    }

    /// Returns the message for `/readyz` if this node refuses writes.
    pub fn refusal_reason(&self) -> Option<String> {
        self.assess().fence_reason().map(|reason| reason.to_string())
    }

    /// Returns whether the data directory is known to be a stale copy.
    pub(crate) fn is_stale_copy(&self) -> bool {
        lock(&self.state).is_stale_copy
    }

    /// Returns whether this node has been removed from its cluster with `PEER FORGET`.
    pub(crate) fn is_removed(&self) -> bool {
        // A removed node is fenced, so the usual case needs no lock.
        self.has_any(FENCED) && lock(self.cluster.members()).is_removed()
    }

    pub(crate) fn is_discovering(&self) -> bool {
        self.assess().is_discovering()
    }

    #[cfg(test)]
    pub(crate) fn may_have_unknown_members(&self) -> bool {
        self.assess().may_have_unknown_members()
    }
}

/// Returns the error with which a node on a stale copy refuses to talk to its peers.
pub(crate) fn stale_copy_error() -> Error {
    Error::refused_as(Code::ClusterDown, FenceReason::StaleCopy.to_string())
}
