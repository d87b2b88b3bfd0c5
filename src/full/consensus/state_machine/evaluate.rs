//! How the leader turns a client's request into a log entry.
//!
//! A client sends `INCR visits`. The leader *evaluates* the request at once: it finds the latest
//! value, 41, in its [unapplied entries](super::unapplied) or its store, and appends the record
//! `visits = 42`. It thus knows the result before the entry is committed, but the client must not
//! get that result any earlier. If the entry is overwritten, the increment never happened.
//!
//! The leader adds the writes of all connections to its [open entry](super::store_replica), in the
//! order in which it evaluates them.
//!
//! A request is never split between entries, so it is committed entirely or not at all. If it
//! changes a key several times, only the last value is recorded.
//!
//! # Backpressure
//!
//! Two limits slow down clients that write faster than the cluster can follow. The first applies
//! after the commit. With a slow [applier](crate::consensus::applier), every read would wait for a
//! long backlog of committed entries. So while a node has more of those than it applies in one
//! batch, it acknowledges a client's write only once that is applied. This wait has no timeout, and
//! never fails the write. Replies to other nodes are not delayed, as that could depose the leader.
//!
//! The second limit applies before a write enters the log, and is this module's job. With slow
//! followers, unapplied entries could fill the memory. So the leader is *full* while they take up
//! the log's [budget](crate::consensus::log_budget), and its clients then have to wait. It checks
//! that before it adds a request, so a request that exceeds the whole budget still gets in.
//!
//! Each node offers its waiting writes oldest first: see [`crate::consensus::clients`]. But the
//! leader's own clients would take any new room long before a follower's retry arrives. So each
//! node has a small *reserve*: that many bytes are accepted from it even beyond the budget. The
//! reserves are renewed whenever applying entries leaves the leader with room. At twice the budget,
//! the leader accepts nothing.

use super::request::{AtomicRequest, FORWARD_BYTES_MAX, ProposalContent, decode_proposals};
use super::store_replica::StoreReplica;
use super::unapplied::{OpenEntry, UnappliedWrite};
use crate::base::error::{Error, Result};
use crate::base::types::NodeId;
use crate::command::operation::atomic::{WriteSet, evaluate_all};
use crate::command::operation::{CurrentValue, OpResult};
use crate::peers::messages::raft_messages::{AppendedRange, ForwardReply, ReadIndex};
use crate::protocol::script::ScriptOutcome;
use crate::raft::{EntryId, MemberChange};
use crate::store::KeyValueStore;
use crate::store::record::Record;
use crate::store::version::Version;

/// The size limit for an entry that holds several requests. A larger request gets its own entry.
pub(crate) const OPEN_ENTRY_BYTES_MAX: usize = 1024 * 1024;

/// How many bytes of records a full leader still accepts from each node: about one message. A
/// proposal is accepted before it is evaluated, so a large one or a script can exceed this.
const RESERVE_BYTES: usize = FORWARD_BYTES_MAX;

/// A request that the leader has evaluated and added to its log.
#[derive(Debug)]
pub(crate) struct Proposed {
    /// The entry that must be committed before the client gets `result`.
    pub(crate) entry: EntryId,
    pub(crate) result: OpResult,
}

/// Requests on behalf of clients.
impl StoreReplica {
    /// Handles the requests of the clients of `from`, which is a follower or this node itself.
    /// Appends the encoded `proposals`, and returns a read index if `wants_read` is set.
    ///
    /// This never waits. The reply leaves out what cannot be done now, and the sender may try that
    /// again. `cluster_ms` is the cluster's time, which decides whether a value has expired.
    pub fn handle_forward(
        &mut self,
        from: NodeId,
        wants_read: bool,
        proposals: &[u8],
        cluster_ms: u64,
        store: &KeyValueStore,
    ) -> Result<ForwardReply> {
        let proposals = decode_proposals(proposals)?;
        let mut reply = ForwardReply { term: self.raft.term(), ..ForwardReply::default() };

        let mut result_bytes = 0;
        for content in proposals {
            // Small requests can have large results, so the size of the reply needs a limit too.
            if !self.can_accept_proposals(from) || result_bytes > FORWARD_BYTES_MAX {
                break;
            }

            // A script runs later, without the replica's lock, and may append nothing. But the
            // sender waits for an entry for each accepted proposal, so add an empty request.
            let (requests, script_result) = match content {
                ProposalContent::Requests(requests) => (requests, None),
                ProposalContent::Script(_) => {
                    let empty = AtomicRequest { wants_results: true, ..AtomicRequest::default() };
                    (vec![empty], Some(ScriptOutcome::Deferred.into_result()))
                }
            };

            // A connection sends its proposal as soon as it adds a request whose result it needs.
            // So only the last result matters.
            let mut last_result = OpResult::Null;
            for request in &requests {
                let Proposed { entry, result } =
                    self.add_to_open_entry(from, request, cluster_ms, store);
                let first_index = reply.appended.map_or(entry.index, |range| range.first_index);
                reply.appended = Some(AppendedRange { first_index, last_index: entry.index });
                last_result = result;
            }

            result_bytes += last_result.size_bytes();
            reply.results.push(script_result.unwrap_or(last_result));
        }
        if let Some(range) = reply.appended {
            self.raft.notify_on_commit(from, range.last_index);
        }

        if wants_read && let Some(round) = self.raft.start_read_round() {
            reply.read_index =
                Some(ReadIndex { round: round.number, index: self.raft.commit_index() });

            // `WAIT` uses these to count the copies of a write.
            reply.match_indexes = self.raft.match_indexes();
            self.raft.notify_on_confirmation(from, round.number);
        }
        Ok(reply)
    }

    /// Handles a request by a client of `from` to remove the member `id`.
    ///
    /// If the reply names no entry, the removal is not possible yet, and the sender may try again.
    /// An error is final, and is passed on to the client.
    pub fn handle_remove(&mut self, from: NodeId, id: NodeId) -> Result<ForwardReply> {
        let mut reply = ForwardReply { term: self.raft.term(), ..ForwardReply::default() };
        if !self.raft.is_ready_leader() || self.raft.has_pending_membership_change() {
            return Ok(reply);
        }
        if !self.raft.confirm_removal(id).map_err(Error::refused)? {
            return Ok(reply);
        }

        let index = self.change_members(&MemberChange::Remove(id)).map_err(Error::refused)?;
        self.raft.notify_on_commit(from, index);

        reply.appended = Some(AppendedRange { first_index: index, last_index: index });
        reply.results = vec![OpResult::Ok];
        Ok(reply)
    }
}

/// Deciding whether to accept a request.
impl StoreReplica {
    /// Whether this node is a ready leader, and has room or a reserve for the clients of `from`,
    /// which is a follower or this node itself.
    pub(crate) fn can_accept_proposals(&self, from: NodeId) -> bool {
        self.can_append() && (self.has_room() || self.has_reserve(from))
    }

    /// Whether this node is a ready leader that is not leaving, and is below its hard limit.
    pub(crate) fn can_append(&self) -> bool {
        // One request can be far larger than a reserve, so the unapplied entries need a hard limit.
        let is_overfull = self.unapplied.bytes >= 2 * self.raft.retained_log_bytes();
        self.is_staying_leader() && !is_overfull
    }

    pub(crate) fn has_room(&self) -> bool {
        self.unapplied.bytes < self.raft.retained_log_bytes()
    }

    fn has_reserve(&self, node: NodeId) -> bool {
        let used_bytes = self.used_reserves.get(&node).copied().unwrap_or(0);
        used_bytes < RESERVE_BYTES
    }

    /// Writes that find room count too. Otherwise the quickest node would get both the new room and
    /// its reserve, and the clients of the other nodes would wait longer.
    fn charge_reserve(&mut self, node: NodeId, bytes: usize) {
        *self.used_reserves.entry(node).or_default() += bytes;
    }

    /// Whether this node is a ready leader, and is not leaving.
    ///
    /// A leader that is leaving accepts no proposal, not even the delete of an expired key:
    ///
    /// - If it is stopping, it resigns once its followers have the whole log. They might never
    ///   catch up with a log that keeps growing.
    /// - If it is removing itself, it resigns as soon as the removal is committed. It would never
    ///   learn what has become of a later entry.
    pub(crate) fn is_staying_leader(&self) -> bool {
        let is_leaving = self.is_stopping || self.raft.is_removed();
        self.raft.is_ready_leader() && !is_leaving
    }
}

/// Evaluating a request.
impl StoreReplica {
    /// Evaluates a request from a client of the node `from`, and adds its writes to the open entry.
    /// The caller has made sure that this node is a ready leader, and may accept the request.
    pub(crate) fn add_to_open_entry(
        &mut self,
        from: NodeId,
        request: &AtomicRequest,
        cluster_ms: u64,
        store: &KeyValueStore,
    ) -> Proposed {
        let (writes, result) = self.evaluate(request, cluster_ms, store);

        // Only the leader can delete an expired value. A node that finds one therefore proposes a
        // read of the key, without asking for the result, and evaluating that read deletes the
        // value. If the leader finds nothing to delete, no entry is needed.
        let is_expiry_check = !request.wants_results && request.is_read_only();
        if is_expiry_check && writes.changes.list.is_empty() {
            let entry = EntryId { index: self.last_index_with_open(), term: self.raft.term() };
            return Proposed { entry, result };
        }

        self.charge_reserve(from, writes.bytes);

        let open_bytes = self.open_entry().map_or(0, OpenEntry::payload_len);
        if open_bytes + writes.bytes > OPEN_ENTRY_BYTES_MAX {
            self.seal_open_entry();
        }

        // Any other request needs an entry even if it writes nothing, such as `SET NX` on an
        // existing key. Its result is valid only if this node is still the leader, and committing
        // the entry proves that.
        let open_entry = self.ensure_open_entry();
        open_entry.add(&writes);
        Proposed { entry: open_entry.id(), result }
    }

    /// Computes the writes of a request, and its result.
    ///
    /// The result is normally a list. It is null if a watched key has changed, and an error if the
    /// request turns out to be too large. In both cases, there are no writes.
    fn evaluate<'a>(
        &self,
        request: &AtomicRequest<'a>,
        cluster_ms: u64,
        store: &KeyValueStore,
    ) -> (WriteSet<'a>, OpResult) {
        for (key, watched_version) in &request.watched {
            let version =
                self.with_latest_record(key, store, |record| record?.live_version(cluster_ms));
            if version != *watched_version {
                return (WriteSet::default(), OpResult::Null);
            }
        }

        if request.spares_other_databases && self.may_have_other_databases(store) {
            return (WriteSet::default(), OpResult::Null);
        }

        let mut read_key = |key: &[u8], visit: &mut dyn FnMut(Option<CurrentValue>)| {
            self.with_latest_record(key, store, |record| {
                visit(record.and_then(|record| record.current()));
            });
        };
        match evaluate_all(&request.mutations, request.wants_results, cluster_ms, &mut read_key) {
            Ok((writes, results)) => (writes, OpResult::List(results)),
            Err(error) => (WriteSet::default(), OpResult::Error(error.refusal().cause().into())),
        }
    }

    /// Returns whether a database other than 0 may have a key once the whole log is applied.
    ///
    /// A key in the store counts even if an unapplied entry deletes it. The request's node then
    /// tries again, and succeeds once this leader has applied that entry.
    fn may_have_other_databases(&self, store: &KeyValueStore) -> bool {
        let open_keys = self.open_entry().into_iter().flat_map(OpenEntry::other_database_keys);
        for key in open_keys.chain(self.unapplied.other_database_keys()) {
            // A key that was deleted again must not count. It may never show in the store of the
            // request's node, which would keep trying for as long as such keys are written.
            if matches!(self.find_unapplied(key), Some(UnappliedWrite::Put(_))) {
                return true;
            }
        }

        store.lock_all().has_other_databases()
    }

    /// Calls `visit` with the record that `key` will have once the whole log is applied. The record
    /// may have expired.
    pub(crate) fn with_latest_record<R>(
        &self,
        key: &[u8],
        store: &KeyValueStore,
        visit: impl FnOnce(Option<Record>) -> R,
    ) -> R {
        if let Some(write) = self.find_unapplied(key) {
            return visit(write.record());
        }

        let next_entry = self.raft.next_entry_id();
        let next_version = Version::from_raft(next_entry.index, 0, next_entry.term);

        store.with_entry(key, |stored| {
            let record = stored.map(|stored| stored.record());

            // The store ignores a record that is older than the one it has. If the next entry's
            // version were too low, its write would be acknowledged and then lost.
            if let Some(record) = &record {
                let is_older = record.version.raft_order() < next_version.raft_order();
                assert!(is_older, "a new version must exceed the one that it replaces");
            }
            visit(record)
        })
    }

    /// Returns this leader's latest unapplied write to `key`, if there is one.
    pub fn find_unapplied(&self, key: &[u8]) -> Option<UnappliedWrite<'_>> {
        if let Some(open_entry) = self.open_entry()
            && let Some(write) = open_entry.find(key)
        {
            return Some(write);
        }
        self.unapplied.find(key, self.raft.leader_term())
    }
}

/// Requests that are too large for the open entry.
impl StoreReplica {
    /// Appends the entry of a request that wants no results. The caller has built it without
    /// holding the replica's lock, because encoding it there would hold up heartbeats.
    pub(crate) fn append_prebuilt(&mut self, mut prebuilt: OpenEntry) -> Proposed {
        self.charge_reserve(self.raft.id(), prebuilt.payload_len());
        self.seal_open_entry();

        let entry = self.raft.next_entry_id();
        prebuilt.assign_versions(entry);
        self.seal(prebuilt);
        Proposed { entry, result: OpResult::List(Vec::new()) }
    }
}

#[cfg(test)]
mod tests;
