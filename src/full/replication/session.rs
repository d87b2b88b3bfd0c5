//! Reads and writes in eventual mode, which includes a node that runs alone.
//!
//! A client runs `PUT name Dylan` on node A. A changes its own store and replies, without waiting
//! for any peer to acknowledge the write. The write only adds its key to each link's change queue,
//! and the links send it in the background ([`crate::replication`]). This is *multi-leader*
//! replication: it is fast and survives any partition, but a read on node B may still be stale.
//!
//! Start with [`EventualSession::write`], which is the path of a `PUT`. A request first passes the
//! gates of [`super::readiness`], which may block, so they come before any shard is locked. Atomic
//! operations on several keys are in [`super::transaction`].

use std::sync::Arc;
use std::time::Duration;

use super::ReplicationManager;
use super::changes::ChangeOffset;
use super::readiness::read_gate::BatchDeadline;
use super::transaction::{
    can_overwrite_atomically, execute_transaction, overwrite_atomically, read_atomically,
};
use crate::base::clock::cluster_time_ms;
use crate::base::error::Result;
use crate::base::key_prefix::split_stored_key;
use crate::command::operation::{Action, Mutation, OpResult, Operation};
use crate::node::Node;
use crate::node::commit_dependencies::WriteSource;
use crate::node::context::Context;
use crate::node::key_read::{KeyRead, MultiReadCallback};
use crate::node::mode::{Copies, DataSession, WriteRequest};
use crate::node::transaction::{ClientRequest, OpResults};
use crate::store::digest::SHARDS;
use crate::store::expiry_update::log_record;
use crate::store::record::Entry;
use crate::store::watching::KeyWatch;

/// One client connection's access to the data in eventual mode.
pub(super) struct EventualSession {
    replication: Arc<ReplicationManager>,
    /// The end of the change feed when the current `WAIT` began. A write or a commit clears it, so
    /// that the next `WAIT` covers the connection's latest write.
    wait_offset: Option<ChangeOffset>,
    /// How long the current batch may still wait for this node to catch up.
    data_deadline: BatchDeadline,
}

impl DataSession for EventualSession {
    fn read<'n: 'k, 'k>(
        &mut self,
        context: &mut Context<'n>,
        key: &'k [u8],
    ) -> Result<KeyRead<'k>> {
        if self.must_wait_to_read(context)? {
            self.replication.readiness.wait_for_keys(&[key], &mut self.data_deadline)?;
        }

        let locked = context.node.store.lock_for_read(key);

        // The reply must not reveal a write that a crash could still undo. That goes for a miss
        // too, which may be the result of a recent delete.
        context.reveal_keys(&[key], locked.position())?;

        // Expired values stay in the store until the `expiry` thread gets to them.
        Ok(KeyRead::UnlessExpired(locked))
    }

    fn read_many(
        &mut self,
        context: &mut Context,
        keys: &[&[u8]],
        visit: &mut MultiReadCallback,
    ) -> Result<()> {
        if self.must_wait_to_read(context)? {
            self.replication.readiness.wait_for_keys(keys, &mut self.data_deadline)?;
        }
        read_atomically(context, keys, visit)
    }

    /// Admits one operation, and executes it with [`Writer::write`](super::writer::Writer::write).
    ///
    /// The record may still be in the log's buffer when this returns. The connection calls
    /// [`Node::commit`](crate::node::Node::commit) before it sends the reply.
    fn write(&mut self, context: &mut Context, operation: &Operation) -> Result<OpResult> {
        let node = context.node;
        let replication = &*self.replication;
        self.wait_offset = None;

        if operation.is_read_modify_write() {
            replication.readiness.prepare_read_modify_write()?;
        } else {
            replication.readiness.check_not_fenced()?;
        }

        // A node that is still catching up may not have the old value yet. A `PUT` needs none.
        if !operation.is_put() {
            let mutations = [Mutation::Key(*operation)];
            replication.readiness.wait_for_inputs(&mutations, &mut self.data_deadline)?;
        }

        // For a new expiry, the log gets a hash of the value in place of the value. Without a log,
        // computing that hash would be wasted work.
        let append = |entry: &Entry| {
            if !node.is_durable() {
                return 0;
            }
            let is_expiry_update = matches!(operation.action, Action::SetExpiry { .. });
            node.append_to_log(&log_record(entry, is_expiry_update))
        };

        let batch_time = context.activity.batch_time();
        let Ok(written) = replication.writer.write(operation, batch_time, append) else {
            // The error is built here because it needs the member list, which must not be
            // locked after a shard.
            return Err(node.refuse_writes(ClientRequest::Command));
        };

        if written.version.is_some() {
            context.record_write(written.position, WriteSource::Client);
        } else {
            // Nothing changed, but the reply still reveals the state of the key, like a read.
            context.dependencies.depend_on(written.position);
        }
        Ok(written.result)
    }

    fn write_many(&mut self, context: &mut Context, request: &WriteRequest) -> Result<OpResults> {
        self.wait_offset = None;

        let is_transaction = request.watched.is_some();
        let has_read_modify_write = request.mutations.iter().any(Mutation::is_read_modify_write);
        let needs_transaction = is_transaction || has_read_modify_write;
        if needs_transaction {
            self.replication.readiness.prepare_read_modify_write()?;
        } else {
            self.replication.readiness.check_not_fenced()?;
        }

        // Ask the read gate second. The write gate may have waited for a peer, whose data this node
        // now has to catch up with.
        self.replication.readiness.wait_for_inputs(request.mutations, &mut self.data_deadline)?;
        if request.mutations.iter().any(|mutation| matches!(mutation, Mutation::FlushAll)) {
            self.prepare_flush()?;
        }

        if needs_transaction {
            return execute_transaction(&self.replication.writer, context, request);
        }
        if request.mutations.len() > 1 && can_overwrite_atomically(request.mutations) {
            return Ok(Some(overwrite_atomically(&self.replication.writer, context, request)));
        }

        // A single key is atomic by itself. `FLUSHALL` and a huge `MSET` or `DEL` give up
        // atomicity, because they would block all other clients for too long.
        let mut results = Vec::new();
        for mutation in request.mutations {
            let result = match mutation {
                Mutation::Key(operation) => self.write(context, operation)?,
                Mutation::FlushAll => self.flush_all(context, request)?,
            };
            if request.wants_results {
                results.push(result);
            }
        }
        Ok(Some(results))
    }

    fn prepare_flush(&mut self) -> Result<()> {
        self.replication.prepare_flush()
    }

    fn prepare_watch(&mut self, node: &Node, kind: ClientRequest) -> Result<()> {
        // `WATCH` begins a read-modify-write. With peers, it could not see a conflicting write that
        // another node has accepted but not sent yet.
        self.replication.readiness.prepare_read_modify_write()?;
        if self.replication.cluster.has_members() {
            return Err(node.refuse_watch(kind));
        }
        Ok(())
    }

    fn watch(&mut self, context: &mut Context, key: &[u8]) -> Result<KeyWatch> {
        // No reply shows the version, so there is no commit dependency until `EXEC` compares it.
        Ok(context.node.store.watch(key, cluster_time_ms()))
    }

    fn prepare_scan(&mut self, context: &mut Context) -> Result<u64> {
        if self.must_wait_to_read(context)? {
            self.replication.readiness.wait_for_all_keys(&mut self.data_deadline)?;
        }
        Ok(cluster_time_ms())
    }

    fn finish_batch(&mut self) -> Result<Copies> {
        self.wait_offset = None;
        self.data_deadline = BatchDeadline::default();

        // Replication is asynchronous, so this node may have the only copy of the batch's writes.
        Ok(Copies::ThisNodeOnly)
    }

    /// Executes `WAIT`: notes the offset after this node's newest change, and blocks until `count`
    /// peers have acknowledged everything before that offset. That covers the writes of all
    /// connections, because a pool may send a write and its `WAIT` on different ones.
    fn wait_for_replicas(&mut self, count: usize, timeout: Duration) -> usize {
        let cluster = &self.replication.cluster;

        // The connection calls this repeatedly with short timeouts, to notice a client that hangs
        // up. Keep the first offset, or writes by other clients would keep moving the target.
        let offset = *self.wait_offset.get_or_insert_with(|| cluster.changes().end_offset());

        let count_replicas = || {
            if self.replication.readiness.is_removed() {
                // A removed node cannot rely on its former peers to take its writes.
                0
            } else {
                cluster.links_acked_up_to(offset).len()
            }
        };

        cluster.waiters().wait_until(timeout, || count_replicas() >= count);
        count_replicas()
    }
}

impl EventualSession {
    pub(super) fn new(replication: Arc<ReplicationManager>) -> Self {
        EventualSession { replication, wait_offset: None, data_deadline: BatchDeadline::default() }
    }

    /// Returns whether a read has to pass the read gate. Fails if this node will never get another
    /// write, unless the client has asked for this node's own data.
    #[inline(always)] // A call would add 2 % to the instructions of a `GET`.
    fn must_wait_to_read(&self, context: &Context) -> Result<bool> {
        if !context.dependencies.allows_stale_reads() {
            self.replication.readiness.check_not_shut_out()?;
        }
        Ok(self.replication.readiness.is_catching_up() && !self.is_rescuing_data(context))
    }

    /// Returns whether the client has asked for this node's own data, as `kvstore export --stale`
    /// does, in a state in which the operator has to save the node. The rest of the data may never
    /// arrive then.
    #[cold]
    fn is_rescuing_data(&self, context: &Context) -> bool {
        if !context.dependencies.allows_stale_reads() {
            return false;
        }
        let has_disk_failed = context.node.admission().check_accepts_writes().is_err();
        let lacks_source = self.replication.readiness.lacks_source();
        has_disk_failed || lacks_source || self.replication.readiness.is_stranded()
    }

    /// Executes `FLUSHALL` as an ordinary delete of each key, so that peers get tombstones and need
    /// no special message. It is not atomic: a key that is written meanwhile may survive.
    ///
    /// For a `FLUSHDB`, `request` limits this to the keys of database 0.
    #[cold]
    fn flush_all(&mut self, context: &mut Context, request: &WriteRequest) -> Result<OpResult> {
        for shard in 0..SHARDS {
            // Collect the keys first, because `write` takes the lock that the iteration holds.
            let mut keys: Vec<Box<[u8]>> = Vec::new();
            let position = context.node.store.for_each_in_shard(shard, |entry| {
                let (database, _key) = split_stored_key(entry.key());
                let is_spared = request.spares_other_databases && database != 0;
                if !entry.is_tombstone() && !is_spared {
                    keys.push(entry.key().into());
                }
            });

            // The reply says that the shard is empty, so it also depends on other clients' deletes.
            context.dependencies.depend_on(position);

            for key in keys {
                self.write(context, &Operation::delete(&key))?;
            }
        }

        // Count this as a write even if there were no keys. An earlier `FLUSHALL` may have emptied
        // the store and then failed to reach the disk, and a retry must not report success.
        context.mark_written(WriteSource::Client);
        Ok(OpResult::Ok)
    }
}
