//! A node that cannot write to its data directory says so itself. A first reading can skip this.
//!
//! A wrong `chown` keeps node B from creating files. Its log is open already, and still takes
//! writes. But B cannot save its stable watermark, so it must refuse `PEER STABLE`, and its peer A
//! then stops sending it writes. A node whose links are mostly refused suspects itself. So with an
//! ordinary refusal, a load balancer would drop the healthy A, and keep the outdated B.
//!
//! B therefore refuses with [`Code::ClusterDown`], which tells A that the fault is B's. If that
//! lasts, B's own `/readyz` fails, and names the error.
//!
//! B's log stays writable, or one wrong command on all machines would stop every write. Only a
//! [full disk](crate::durability::write_ahead_log::failure) makes it read-only.

use std::io;
use std::sync::Mutex;

use log::warn;

use crate::base::error::{Code, Error};
use crate::base::locks::lock;
use crate::durability::disk::files::describe_with_advice;

/// For how long a node may refuse polls and stay ready. A brief lack of file descriptors must not
/// take it out of a load balancer.
const GRACE_MS: u64 = 3_000;

/// The polls that this node has refused since it last saved its state.
#[derive(Default)]
pub(super) struct RefusedPolls {
    first: Mutex<Option<RefusedPoll>>,
}

struct RefusedPoll {
    uptime_ms: u64,
    reason: String,
}

impl RefusedPolls {
    /// Notes that the save before a reply has failed with `cause`. Returns the error for the peer.
    pub(super) fn refuse(&self, cause: &io::Error, uptime_ms: u64) -> Error {
        let cause = describe_with_advice(cause);
        let reason = format!("cannot save the cluster's state in the data directory: {cause}");

        let mut first = lock(&self.first);
        if first.is_none() {
            warn!("{reason}. Until then, this node misses the writes of its peers");
            *first = Some(RefusedPoll { uptime_ms, reason: reason.clone() });
        }
        Error::refused_as(Code::ClusterDown, reason)
    }

    /// Notes that a save has succeeded.
    pub(super) fn clear(&self) {
        *lock(&self.first) = None;
    }

    /// Returns the message for `/readyz` once the refusals have outlasted the grace period.
    pub(super) fn reason_not_ready(&self, uptime_ms: u64) -> Option<String> {
        let first = lock(&self.first);
        let first = first.as_ref()?;
        (uptime_ms >= first.uptime_ms + GRACE_MS).then(|| first.reason.clone())
    }
}
