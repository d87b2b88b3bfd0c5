//! The [`Replicator`] of eventual mode, which adapts a [`ReplicationManager`] to the node.
//!
//! Most methods only forward to the manager or to one of its parts. The exception is the receiving
//! end of replication. When node A sends its writes to node B with `PEER MERGE`, they must go into
//! B's log as well as its store, and the log belongs to the node. Start with
//! [`EventualReplicator::handle_merge`].

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use log::{info, trace, warn};

use super::ReplicationManager;
use super::link::full_disk::DiskSpace;
use super::presence::{Unseen, nodes_with};
use super::session::EventualSession;
use super::steps::ReceivedBatch;
use crate::base::clock::cluster_time_ms;
use crate::base::error::{Code, Error, Outcome, Result};
use crate::base::metrics::read;
use crate::base::numbers::format_count;
use crate::base::reason::{Cause, Reason};
use crate::base::thread_group::ThreadGroup;
use crate::base::types::Timestamp;
use crate::command::operation::OpResult;
use crate::node::admission::read_only_error;
use crate::node::commit_dependencies::WriteSource;
use crate::node::context::Context;
use crate::node::mode::{DataSession, Replicator};
use crate::node::shutdown::GracefulStop;
use crate::node::statistics::{Statistic, counter, info_and_metric, info_only, with_names};
use crate::node::status::{MASTER, Status};
use crate::node::{Node, PeerStatus};
use crate::peers::handshake::handler::PeerHandler;
use crate::peers::link::inbound::InboundPeer;
use crate::peers::messages::hello::mode_mismatch_error;
use crate::peers::messages::requests::{PeerReply, PeerRequest, StableReply};
use crate::store::Size;
use crate::store::digest::SHARDS;
use crate::store::expiry::Pace;

/// Eventual mode: every node accepts writes, and sends them to its peers in the background.
pub(crate) struct EventualReplicator {
    manager: Arc<ReplicationManager>,
    /// The threads `link-N` and `tombstones`.
    threads: ThreadGroup,
}

impl EventualReplicator {
    pub(crate) fn new(manager: Arc<ReplicationManager>, threads: ThreadGroup) -> Self {
        EventualReplicator { manager, threads }
    }

    /// Handles `PEER MERGE`: merges a batch of a peer's records into the store and the log. The
    /// records are not queued for other peers, because their sender has its own links to those.
    fn handle_merge(
        &self,
        context: &mut Context,
        peer: &InboundPeer,
        batch: Vec<u8>,
    ) -> Result<PeerReply> {
        let node = context.node;

        // After any disk error but a full disk, the node refuses the whole batch.
        let write_refusal = node.admission().check_accepts_writes().err();
        node.admission().check_accepts_deletes()?;
        let batch_len = batch.len();
        let disk = if write_refusal.is_some() { DiskSpace::Full } else { DiskSpace::Available };
        let accepted = disk.accepted_records(batch);

        let received = ReceivedBatch::compare(&self.manager, &accepted);
        let append = |record: &[u8]| node.append_to_log(record);
        let outcome = self.manager.merge_batch(peer, &accepted, append)?;
        trace!("merged {} from a peer", format_count(outcome.merged, "record"));
        if let Some(received) = received {
            received.show(&self.manager.store, &peer.entry.hello.address);
        }
        context.record_write(outcome.position, WriteSource::Peer);

        // A successful reply acknowledges the whole batch, so fail if any record was left out.
        if let Some(refusal) = write_refusal
            && accepted.len() < batch_len
        {
            return Err(refusal);
        }
        Ok(PeerReply::Merged { merged: outcome.merged, missing_values: outcome.missing_values })
    }

    /// Handles `PEER STABLE`. The reply is a stability report, which promises that this node's
    /// tombstones are on disk. A read-only node cannot promise that, and refuses.
    fn handle_poll(
        &self,
        context: &mut Context,
        peer: &InboundPeer,
        has_tombstones: bool,
        gc_horizon: Timestamp,
    ) -> Result<PeerReply> {
        let outcome = self.prepare_report(context, peer, has_tombstones, gc_horizon);
        let report = outcome.map_err(|error| {
            // If the disk is full, the peer goes on with a round of deletes.
            peer.expect_only_deletes();

            match error {
                // Saving the membership has just made the log read-only. Say so, because a peer
                // whose links are refused for other reasons stops being ready.
                Error::Fatal(reason) => {
                    read_only_error(Code::ClusterDown, reason, Outcome::NotStored)
                }
                other => other,
            }
        })?;
        Ok(PeerReply::Stable(report))
    }

    /// Returns the report for a poll, which the batch's commit will make durable.
    fn prepare_report(
        &self,
        context: &mut Context,
        peer: &InboundPeer,
        has_tombstones: bool,
        gc_horizon: Timestamp,
    ) -> Result<StableReply> {
        context.node.admission().check_accepts_writes()?;
        let report =
            self.manager.handle_stability_request(peer.id(), has_tombstones, gc_horizon)?;

        // The peer may drop tombstones because of this report, so a power loss must not take this
        // node's copies of them away.
        context.require_fsync_for(0..SHARDS)?;
        Ok(report)
    }
}

impl Replicator for EventualReplicator {
    fn session(&self) -> Box<dyn DataSession> {
        Box::new(EventualSession::new(Arc::clone(&self.manager)))
    }

    fn start(self: Arc<Self>, node: &Node, listening: SocketAddr) -> Result<()> {
        let advertised = self.manager.advertise(listening);
        info!("listening on {listening}, run id {:016x}; advertised as {advertised}", node.run_id);
        self.manager.start(&self.threads)
    }

    fn hand_over(&self, _stop: &GracefulStop, timeout: Duration) {
        let lagging_peers = self.manager.hand_over_writes(timeout);
        if !lagging_peers.is_empty() {
            warn!(
                "stopping, although these peers have not acknowledged the latest writes within \
                 {timeout:?} and may be missing them: {}",
                lagging_peers.join(", ")
            );
        }
    }

    fn stop(&self, deadline: Instant) -> Result<()> {
        self.threads.join(deadline)
    }

    fn expire(&self, node: &Node, shards: &mut Range<usize>, pace: Pace) -> usize {
        let Some(shard) = shards.next() else { return 0 };
        if !node.store.is_search_due(shard, cluster_time_ms(), pace) {
            return 0;
        }
        self.manager.writer.expire(shard)
    }

    fn status(&self) -> Status {
        Status {
            role: MASTER,
            peers: self.manager.peers(),
            advertised: self.manager.table().advertised_address(),
            waiting: self.manager.cluster.waiters().count(),
            leadership: None,
        }
    }

    fn statistics(&self, peers: &[PeerStatus], size: &Size) -> Vec<Statistic> {
        let counters = &self.manager.counters;
        let queued_keys: usize = peers.iter().map(|peer| peer.queued_keys).sum();
        let lag_ms_max = peers.iter().map(|peer| peer.lag_ms).max().unwrap_or(0);
        let records_refused = read(&counters.records_refused);
        let awaits_former_peers = self.manager.awaits_former_peers();

        // Make both lists from one snapshot, or a node whose port has just closed could be in none.
        let absent = self.manager.absent_nodes();
        let stopped = nodes_with(&absent, &[Unseen::EarlierWrites]);
        let silent = nodes_with(&absent, &[Unseen::NewWrites, Unseen::AllData]);

        // Ask this after that snapshot, or a member that has just reconnected could go unnoticed.
        let awaits_returning_member = self.manager.awaits_returning_member();

        vec![
            info_only("queued_keys", queued_keys),
            info_only("lag_ms_max", lag_ms_max),
            counter("records_merged", read(&counters.records_merged)),
            with_names("records_refused_clock_skew", "records_refused_total", records_refused),
            counter("links_broken", read(&counters.links_broken)),
            info_only("queue_overflows", self.manager.queue_overflows()),
            counter("syncs_finished", read(&counters.syncs_finished)),
            info_and_metric("tombstones", size.tombstones),
            counter("tombstones_dropped", self.manager.tombstones.dropped_count()),
            // An export and `--delete-prefix` could miss keys unless these are empty and 0.
            info_only("silent_members", silent.join(",")),
            info_only("awaits_former_peers", u64::from(awaits_former_peers)),
            info_only("sending_member", self.manager.sending_member().unwrap_or_default()),
            // They also wait for this to be 0, but do not fail if it stays 1.
            info_only("awaits_returning_member", u64::from(awaits_returning_member)),
            // An export needs this one to be empty too.
            info_only("stopped_members", stopped.join(",")),
        ]
    }

    /// Returns only the first reason that applies, because it often causes the later ones.
    fn reasons_not_ready(&self, peers: &[PeerStatus]) -> Vec<Reason> {
        let reason = self
            .manager
            .readiness
            .refusal_reason()
            .or_else(|| self.manager.saver.refusal_reason())
            .or_else(|| majority_refused_reason(peers))
            .map(Reason::other)
            .or_else(|| self.manager.unreachable_reason())
            .or_else(|| self.manager.readiness.missing_data_reason());
        Vec::from_iter(reason)
    }

    fn tombstone_advice(&self) -> String {
        self.manager.tombstone_advice()
    }

    fn forget(&self, peer: &str) -> Result<()> {
        self.manager.forget(peer)
    }

    fn peer_handler(&self) -> Arc<dyn PeerHandler> {
        self.manager.clone()
    }

    fn handle_peer_request(
        &self,
        context: &mut Context,
        peer: &InboundPeer,
        request: PeerRequest,
    ) -> Result<OpResult> {
        match request {
            PeerRequest::Merge(batch) => {
                // A batch from an old connection must not be merged after the peer has reconnected.
                // It may hold values whose tombstones have been dropped since.
                let reply = peer.while_current(|| self.handle_merge(context, peer, batch))?;
                Ok(reply.encode())
            }
            PeerRequest::Stable { has_tombstones, gc_horizon } => {
                peer.check_current()?;
                let reply = self.handle_poll(context, peer, has_tombstones, gc_horizon)?;
                Ok(reply.encode())
            }
            PeerRequest::Goodbye => {
                self.manager.handle_goodbye(peer);
                Ok(PeerReply::Goodbye.encode())
            }
            _ => Err(mode_mismatch_error()),
        }
    }
}

/// Returns the message for `/readyz` if more than half of this node's links are refused, by either
/// end. Then the fault is more likely this node's than that of all those peers.
fn majority_refused_reason(peers: &[PeerStatus]) -> Option<String> {
    let mut refused = Vec::new();
    for peer in peers {
        // A peer's full disk says nothing about this node. Nor does its `PARTITION`, which stands
        // for a broken network: both sides of that stay available.
        let is_cut_off = peer.link_state.is_refused_for(Cause::PartitionedByPeer);
        if peer.is_refused() && !peer.has_full_disk() && !is_cut_off {
            refused.push(peer);
        }
    }

    let count = refused.len();
    let total = peers.len();
    if 2 * count <= total {
        return None;
    }

    let example = refused[0];
    Some(format!("{count} of {total} peers are refused; {}: {}", example.address, example.state))
}
