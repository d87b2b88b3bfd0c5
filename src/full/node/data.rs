//! Writing a key, reading a key and committing: the three methods that an ordinary request needs.
//! The files that [`super`] lists have those for several keys, listings and transactions.
//!
//! A client pipelines 100 `SET`s, and one read from the socket returns them all. The connection
//! executes them one by one with [`Node::execute`], which returns before the write is safe. In
//! eventual mode, it changes the store and buffers the log record. In Raft mode, it proposes the
//! write, and the store changes after the commit. The connection then calls [`Node::commit`] once,
//! and sends the 100 replies. The requests between two commits are a *batch*, and they share one
//! write to the disk, or one round of Raft.
//!
//! `execute` can still block. In eventual mode, it waits for the disk if the log's buffer is full,
//! and for the peers if it needs an old value that this node has yet to receive. In Raft mode, it
//! waits for an election if there is no leader, and a follower waits for the leader to send the
//! result of anything but a plain `SET`. If the memory is full, a Raft node also waits for the
//! batch's earlier writes, if they may make room.
//!
//! The methods here do what is the same in both replication modes. They leave the rest to the
//! connection's [`DataSession`].

use std::time::Duration;

use super::context::Context;
use super::mode::{Copies, DataSession};
use super::{ConnectionState, Node};
use crate::base::clock;
use crate::base::error::{Code, Outcome, Result};
use crate::command::operation::{CurrentValue, Mutation, OpResult, Operation};

impl Node {
    /// Executes one operation on one key. The result may be sent to the client only after
    /// [`Node::commit`].
    ///
    /// The key must have 1 to 65,536 bytes, including the prefix of its database, and a value at
    /// most 64 MiB. Like the other methods that write, this refuses any other key or value.
    pub fn execute(&self, operation: &Operation, state: &mut ConnectionState) -> Result<OpResult> {
        let (data_session, mut context) = self.data_session(state);
        self.admission().admit_mutations(&[Mutation::Key(*operation)], data_session)?;
        if !operation.is_put() {
            context.wait_for_reliable_time(&[Mutation::Key(*operation)])?;
        }
        data_session.write(&mut context, operation)
    }

    /// Passes the value of `key` to `visit`, and returns what `visit` returns.
    ///
    /// `visit` runs while the key's shard is locked, so it should do no more than copy the value.
    #[inline(always)]
    pub fn get<R>(
        &self,
        key: &[u8],
        state: &mut ConnectionState,
        visit: impl FnOnce(Option<CurrentValue>) -> R,
    ) -> Result<R> {
        let (data_session, mut context) = self.data_session(state);
        loop {
            let read = data_session.read(&mut context, key)?;
            if let Ok(current) = read.current() {
                context.activity.count_read(current.is_some());
                return Ok(visit(current));
            }

            // The machine may have been suspended, and the value may have expired meanwhile.
            drop(read);
            clock::global().wait_to_check_expiry()?;
        }
    }

    /// Ends a batch: blocks until everything that its replies reveal is as safe as the server
    /// promises.
    ///
    /// In Raft mode, a batch's reads are current as of its first request. A read that must see
    /// other clients' later writes belongs in a new batch.
    ///
    /// If this fails, the caller must replace every reply that reveals data or acknowledges a
    /// write. The error says whether the batch's writes may have taken effect.
    pub fn commit(&self, state: &mut ConnectionState) -> Result<()> {
        let dependencies = state.dependencies.take();
        state.activity.finish_batch(&self.metrics);

        let copies = match &mut state.data_session {
            Some(data_session) => data_session.finish_batch()?,
            None => Copies::ThisNodeOnly,
        };
        if let Some(log) = self.log() {
            dependencies.wait_for_log(log, self.configuration.fsync)?;
        }

        // If a graceful stop has begun, it may have drained the links before these writes were
        // queued, so they may never reach a peer. See `shutdown`.
        if dependencies.has_client_writes() && copies == Copies::ThisNodeOnly {
            self.stop.check(Code::BecameReadOnly, Outcome::Unknown)?;
        }
        Ok(())
    }

    /// Returns the connection's session, and the context to pass to its methods.
    #[inline]
    pub(crate) fn data_session<'b>(
        &'b self,
        state: &'b mut ConnectionState,
    ) -> (&'b mut dyn DataSession, Context<'b>) {
        state.effect_mut().record_read();

        let data_session = state.data_session.get_or_insert_with(|| self.open_data_session());
        let context = Context {
            node: self,
            dependencies: &mut state.dependencies,
            activity: &mut state.activity,
        };
        (data_session.as_mut(), context)
    }

    /// Opens a session, after waiting for [`Node::start`] to finish. Until then the node may not
    /// know that it has peers, so a delete would leave no tombstone for them.
    #[cold]
    fn open_data_session(&self) -> Box<dyn DataSession> {
        self.serving.wait_timeout(Duration::MAX);
        self.replicator.session()
    }
}
