//! The receiving end of replication: a peer's batches of records, and its `PEER STABLE` polls.
//!
//! Node A sends B a `PEER MERGE` with the current records of some keys. For each key, B keeps the
//! record with the higher version, its own or A's (*last writer wins*). The result does not depend
//! on the order of the batches, or on how often each arrives, so A can safely send a batch again.
//!
//! [`ReplicationManager::merge_batch`] takes a batch apart, and [`KeyValueStore::merge`] decides
//! about each record.
//!
//! B does not queue these records for its own links, so they cannot circle through the cluster. If
//! A cannot reach C, the records reach C in B's next anti-entropy round with C.
//!
//! A poll asks for B's watermarks ([`super::tombstones::stability`]). B saves its stable watermark
//! before it replies. Either node stops replicating if the other's GC horizon shows that its own
//! data directory is a stale copy.

use std::sync::atomic::Ordering;

use log::warn;

use super::ReplicationManager;
use super::clock_skew::clock_skew_error;
use super::readiness::write_gate::stale_copy_error;
use crate::base::error::{Error, Result};
use crate::base::locks::lock;
use crate::base::metrics;
use crate::base::types::{LogPosition, NodeId, Timestamp};
use crate::peers::handshake::handler::PeerHandler;
use crate::peers::link::inbound::InboundPeer;
use crate::peers::messages::requests::StableReply;
use crate::store::KeyValueStore;
use crate::store::expiry_update::{EncodedUpdate, decode_log};
use crate::store::version::HybridClock;

/// The result of merging a batch of records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Merged {
    /// The number of records merged, including those that lost against the stored version.
    pub merged: u64,
    /// The log position that must be committed before the batch is acknowledged.
    pub position: LogPosition,
    /// The keys for which the batch had only a new expiry, but this node does not have the value.
    /// The peer must send their full records.
    pub missing_values: Vec<Vec<u8>>,
}

/// Merges a batch of encoded records into `store`. `append` writes a record to the log and returns
/// the position after it.
///
/// Fails at the first record that is malformed or newer than `max_timestamp`. The records before it
/// stay merged.
pub fn merge(
    store: &KeyValueStore,
    clock: &HybridClock,
    records: &[u8],
    max_timestamp: Timestamp,
    mut append: impl FnMut(&[u8]) -> LogPosition,
) -> Result<Merged> {
    let mut result = Merged::default();

    for update in store.decode_for_merge(records) {
        let update = update?;

        // A hybrid clock never goes back, so a single record from the far future would move the
        // clock of every node that accepts it for good.
        let timestamp = update.record.version.time;
        if timestamp > max_timestamp {
            return Err(clock_skew_error(timestamp));
        }
        clock.observe(timestamp);

        match store.merge_update(&update, &mut append) {
            Some(outcome) => {
                result.position = result.position.max(outcome.position);
                result.merged += 1;
            }
            None => result.missing_values.push(update.record.key.into()),
        }
    }

    Ok(result)
}

impl ReplicationManager {
    /// Merges a batch of encoded records from `peer`. `append_to_log` copies a record into the
    /// log's buffer, and returns the position after it.
    ///
    /// Fails as [`merge`] does, and if the peer is a removed node whose handoff has ended.
    pub fn merge_batch(
        &self,
        peer: &InboundPeer,
        batch: &[u8],
        append_to_log: impl FnMut(&[u8]) -> LogPosition,
    ) -> Result<Merged> {
        let clock = self.skew_guard.clock();
        let max_timestamp = self.skew_guard.max_accepted_timestamp();

        // A flush must not overtake the keys that a returning member has accepted alone. Ordinary
        // writes are newer than its HELLO, and a node with a full disk gets no values.
        let is_backlog = |update: EncodedUpdate| {
            update.record.value.is_some()
                && update.record.version.time <= peer.entry.hello.high_watermark
        };
        if !peer.entry.has_synced && decode_log(batch).map_while(Result::ok).any(is_backlog) {
            peer.entry.is_sending_backlog.store(true, Ordering::Relaxed);
        }

        let outcome = if peer.entry.is_handing_off {
            // The collector runs the merge, because no tombstone may be dropped meanwhile.
            self.tombstones.merge_handoff(peer.id(), || {
                merge(&self.store, clock, batch, max_timestamp, append_to_log)
            })
        } else {
            merge(&self.store, clock, batch, max_timestamp, append_to_log)
        };

        self.on_batch_merged(peer, &outcome);
        outcome
    }

    /// Records the outcome of a batch from `peer`, and schedules anti-entropy to pass it on.
    pub(super) fn on_batch_merged(&self, peer: &InboundPeer, outcome: &Result<Merged>) {
        // The sender may be unable to reach one of this node's other peers.
        self.cluster.request_rounds();

        match outcome {
            Ok(result) => metrics::add(&self.counters.records_merged, result.merged),
            Err(error @ Error::Refused(_)) => {
                let hello = &peer.entry.hello;
                metrics::add(&self.counters.records_refused, 1);
                self.cluster.inbound().refused.record(&hello.address, &error.to_string());

                // This peer's sync cannot finish while its records are refused. A node that has
                // data stops waiting for it. A node without data has nothing to serve anyway.
                if !self.readiness.needs_bootstrap() {
                    self.on_sync_complete(hello);
                }
            }
            Err(_) => {}
        }
    }

    /// Answers `PEER STABLE` from `peer` with this node's watermarks and the GC horizon that it
    /// shares with the peer. The caller must fsync the log before sending the reply.
    pub fn handle_stability_request(
        &self,
        peer: NodeId,
        peer_has_tombstones: bool,
        peer_horizon: Timestamp,
    ) -> Result<StableReply> {
        self.handle_peer_horizon(peer_horizon)?;
        let report = self.tombstones.report_to_peer(peer_has_tombstones);

        // The stable watermark must be on disk before the peer can act on it.
        self.saver.save_for_poll()?;

        Ok(StableReply {
            view_id: report.view_id,
            replicated_watermark: report.replicated_watermark,
            stable_watermark: report.stable_watermark,
            gc_horizon: self.tombstones.gc_horizon_shared_with(peer),
        })
    }

    /// Handles `PEER GOODBYE`. An in-memory peer's id and data end with its process, so the
    /// maintenance thread drops that member as soon as its connection has ended.
    pub fn handle_goodbye(&self, peer: &InboundPeer) {
        let mut members = lock(self.cluster.members());
        if !peer.entry.hello.is_durable {
            members.record_goodbye(peer.id());
        } else if let Some(member) = members.node_mut(peer.id()) {
            member.stopped_run_id = Some(peer.entry.hello.run_id);
        }
        drop(members);

        // This node may be stopping too, and must not wait for the member after its restart.
        if let Err(error) = self.saver.save() {
            warn!("cannot save the member list: {error}");
        }
    }

    /// Drops the tombstones that a peer has dropped, or fences this node if the peer's GC horizon
    /// shows that the data directory is a stale copy.
    pub(super) fn handle_peer_horizon(&self, peer_horizon: Timestamp) -> Result<()> {
        // The horizon needed this node's agreement. If the directory has no record of that, it was
        // copied earlier, and may hold values whose tombstones are gone.
        let agreed = self.tombstones.reported_watermark();
        if self.saver.is_durable() && peer_horizon > agreed {
            self.readiness.mark_stale_copy();
            self.cluster.inbound().close(|_| true);
            return Err(stale_copy_error());
        }

        self.tombstones.adopt_gc_horizon(peer_horizon);
        Ok(())
    }
}
