//! Refusing the requests that need `--raft` in eventual mode, and warning the operator about them.
//!
//! A client sends `INCR n`, which a node with peers refuses. Some libraries hide the error, and
//! fall back to `GET` and `SET`. Every increment is then acknowledged, although concurrent ones
//! overwrite each other. So the node also reports the refusal in its log, where no library can hide
//! it.
//!
//! # Invariants
//!
//! - In each run, a node warns once for each kind of [`ClientRequest`], so a client cannot flood
//!   the log.
//! - A warning names no key, because a key can be a secret, such as the id of a login session.
//! - The caller has no shard locked. An error can name a peer, and the member list must not be
//!   locked after a shard. Also, the logger of a program that embeds the node may block.

use std::sync::atomic::{AtomicBool, Ordering};

use log::warn;

use super::transaction::{ClientRequest, exec_abort_error};
use super::{Node, PeerStatus};
use crate::base::error::{Code, Error};

/// Explains why a node in eventual mode refuses a `WATCH` or a transaction once it has peers.
const NEEDS_RAFT: &str = "WATCH, and commands that depend on the old value (such as \
    INCR or SET NX), need --raft on a node that has peers, even inside MULTI; nothing was changed. \
    To use them, export the data, and run all nodes with --raft";

impl Node {
    /// Returns the error for a request that would watch a key, and warns if it is the first refusal
    /// of its kind.
    #[cold]
    pub(crate) fn refuse_watch(&self, kind: ClientRequest) -> Error {
        if kind != ClientRequest::Transaction {
            return self.refuse_writes(kind);
        }

        self.refusal_warnings.warn_once(kind);
        Error::refused(format!("WATCH is not supported: {NEEDS_RAFT}"))
    }

    /// Like [`Self::refuse_watch`], for writes that depend on old values.
    #[cold]
    pub(crate) fn refuse_writes(&self, kind: ClientRequest) -> Error {
        self.refusal_warnings.warn_once(kind);

        match kind {
            ClientRequest::Transaction => exec_abort_error(&format!(": {NEEDS_RAFT}")),
            ClientRequest::Script => Error::nothing_changed(
                Code::General,
                "scripts need --raft on a node that has peers, because another node could change \
                 the same keys at the same time. To use them, export the data, and run all nodes \
                 with --raft",
            ),
            ClientRequest::Command => needs_raft_error(&self.peers()),
        }
    }
}

/// Returns the error for a read-modify-write on a node in eventual mode that has peers.
fn needs_raft_error(peers: &[PeerStatus]) -> Error {
    // Name a peer, because the operator may not know that the node has any.
    let example = match peers.first() {
        Some(peer) => format!(" such as {}", peer.address),
        None => String::new(),
    };
    Error::not_stored(
        Code::General,
        format!(
            "a node with peers{example} refuses this, because two nodes could do it at the same \
             time; export the data and start all nodes with --raft, or remove peers that are gone \
             with PEER FORGET"
        ),
    )
}

/// Remembers the kinds of request about which a node has warned.
#[derive(Default)]
pub(super) struct RefusalWarnings {
    transaction: AtomicBool,
    script: AtomicBool,
    command: AtomicBool,
}

impl RefusalWarnings {
    fn warn_once(&self, kind: ClientRequest) {
        let (has_warned, request) = match kind {
            ClientRequest::Transaction => (&self.transaction, "a WATCH or a transaction"),
            ClientRequest::Script => (&self.script, "a Lua script"),
            ClientRequest::Command => (&self.command, "a command or a conditional write"),
        };
        if has_warned.swap(true, Ordering::Relaxed) {
            return;
        }

        warn!(
            "refused {request} that depends on a key's old value, which needs --raft on a node \
             that has peers. A client that ignores the error can lose updates, and some libraries \
             hide it. Export the data and run all nodes with --raft, or remove peers that are gone \
             with PEER FORGET. Further refusals of this kind are not logged"
        );
    }
}
