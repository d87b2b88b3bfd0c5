//! Holds back the commands that depend on data which this node may not have received yet.
//!
//! The read gate guarantees that no reply calls a key missing while [`super::bootstrap`] says that
//! the node is catching up, with one exception below. A client's session calls the gate before it
//! locks a shard.
//!
//! Node N has just joined, and a client asks it for `session` before the initial sync has delivered
//! that key. "Not found" would log the user out, so the read waits briefly, and then fails. While
//! no sync is running, it fails at once: a seed may be down for hours, and so long a series of slow
//! errors would tie up all of an application's threads.
//!
//! Many writes read as well. `GETEX` would return nil, `DEL` would return 0, and `EXPIRE` would do
//! nothing. So every command waits for its keys, except a *blind write* such as a plain `SET`. That
//! rule also covers any command that is added later.
//!
//! # Rescuing a node's data
//!
//! N accepts a write, and is then removed from the cluster. Its sync will never finish, and the
//! manual tells the operator to save the write with `kvstore export --stale`. That export sends
//! `READONLY`. So the session lets such a connection read without waiting while N [is stranded],
//! knows no member that may have the data, or has a failed disk. Other clients are still refused.
//!
//! A refused handshake does not make N stranded. The refusal may come from any server that now runs
//! at an old address, and N's source may still deliver the rest of the data. An export would
//! report success with only a part of the keys.
//!
//! [is stranded]: Readiness::is_stranded
//!
//! # Limitations
//!
//! A value that this node has is used at once, although a peer may have a newer one. Any node in
//! eventual mode may be stale in that way.

use std::collections::HashSet;
use std::time::Instant;

use super::Readiness;
use crate::base::error::{Code, Error, Result};
use crate::base::reason::Cause;
use crate::command::operation::Mutation;

/// When the requests of one batch stop waiting for data. It is set by the first one that waits.
///
/// No reply of a batch is sent before its last request is done. If each request had a timeout of
/// its own, a pipeline of a thousand reads would stay silent for a thousand timeouts.
#[derive(Debug, Default)]
pub(crate) struct BatchDeadline(Option<Instant>);

impl Readiness {
    /// Returns whether this node tells its operator to save its data and replace it. It is fenced,
    /// or has timestamps that are too far in the future.
    ///
    /// A stranger's claim that this node has lost its data does not count. The stranger may belong
    /// to another cluster, and the member that this node awaits may still return.
    pub(crate) fn is_stranded(&self) -> bool {
        let is_fenced = self.refusal_reason().is_some();

        let links = self.cluster.links();
        let is_too_far_ahead =
            links.values().any(|link| link.peer.state().is_refused_for(Cause::ClockSkew));
        is_fenced || is_too_far_ahead
    }

    /// Waits until this node has the data on which the results and the effects of `mutations`
    /// depend. The caller must hold no lock.
    pub(crate) fn wait_for_inputs(
        &self,
        mutations: &[Mutation],
        deadline: &mut BatchDeadline,
    ) -> Result<()> {
        if !self.is_catching_up() {
            return Ok(());
        }

        // A node with peers refuses a read-modify-write anyway. Let the caller do that at once,
        // because the error after a wait would tell the client to retry.
        if self.cluster.has_members() && mutations.iter().any(Mutation::is_read_modify_write) {
            return Ok(());
        }

        let mut needed_keys = Vec::new();
        let mut overwritten_keys = HashSet::new();
        for mutation in mutations {
            match mutation {
                // A key that has not arrived yet would escape the flush.
                Mutation::FlushAll => return self.wait_for_all_keys(deadline),
                Mutation::Key(operation) if operation.is_blind_write() => {
                    overwritten_keys.insert(operation.key);
                }
                // In a transaction, a later step sees what an earlier one has written.
                Mutation::Key(operation) if overwritten_keys.contains(operation.key) => {}
                Mutation::Key(operation) => needed_keys.push(operation.key),
            }
        }
        self.wait_for_keys(&needed_keys, deadline)
    }

    /// Waits until this node may say what each of `keys` holds. The caller must hold no lock.
    #[cold] // Callers come here only while the node is catching up.
    pub(crate) fn wait_for_keys(&self, keys: &[&[u8]], deadline: &mut BatchDeadline) -> Result<()> {
        self.wait_for_data(deadline, || {
            !self.is_catching_up() || keys.iter().all(|key| self.knows_key(key))
        })
    }

    /// Returns whether this node may answer for `key` before it has caught up: the key has a value,
    /// or a client has removed it on this node since the start.
    ///
    /// Any other tombstone or expired value proves nothing. While this node was down, a client may
    /// have set the key again, or extended its expiry.
    fn knows_key(&self, key: &[u8]) -> bool {
        let now_ms = self.cluster.host().clock().now_ms();

        self.store.with_entry(key, |entry| {
            let Some(entry) = entry else { return false };
            let has_value = entry.record().live_version(now_ms).is_some();
            has_value || entry.version().origin == self.own_run_id
        })
    }

    /// Waits until this node has caught up. For commands that cover all keys, such as `SCAN`.
    #[cold]
    pub(crate) fn wait_for_all_keys(&self, deadline: &mut BatchDeadline) -> Result<()> {
        self.wait_for_data(deadline, || !self.is_catching_up())
    }

    /// Waits for `is_available` to return true. A sync can take minutes, so this gives up after a
    /// short timeout and tells the client to try another node.
    fn wait_for_data(
        &self,
        deadline: &mut BatchDeadline,
        is_available: impl Fn() -> bool,
    ) -> Result<()> {
        if is_available() {
            return Ok(());
        }

        if self.is_making_progress() {
            let now = Instant::now();
            let give_up_at = *deadline.0.get_or_insert(now + self.timeout);
            let timeout = give_up_at.saturating_duration_since(now);
            self.cluster.waiters().wait_until(timeout, &is_available);
        }
        if is_available() {
            return Ok(());
        }

        if let Some(reason) = self.assess().stall_reason() {
            return Err(Error::refused_as(Code::ClusterDown, reason.to_string()));
        }
        let reason = "this node has just started and is still catching up with the other nodes; \
                      retry shortly, or use another node";
        Err(Error::refused_as(Code::ClusterDown, reason))
    }
}
