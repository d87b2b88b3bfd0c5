//! [`Consensus`] as the node's [`Replicator`].
//!
//! Most methods only forward, or translate Raft's state into the terms of `INFO` and `/readyz`.
//! Clients' reads and writes are in [`super::session`].

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpStream};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use log::info;

use super::report::recorder::is_pre_candidate;
use super::report::trace::trace;
use super::session::RaftSession;
use super::{Consensus, expiry, member_changes};
use crate::base::clock;
use crate::base::clock::cluster_time_ms;
use crate::base::dates::UnixMicros;
use crate::base::error::Result;
use crate::base::reason::Reason;
use crate::base::types::{ClusterId, NodeId};
use crate::command::operation::OpResult;
use crate::node::context::Context;
use crate::node::mode::{DataSession, RaftQueries, Replicator};
use crate::node::shutdown::GracefulStop;
use crate::node::statistics::{Statistic, counter, info_and_metric, info_only, metric_only};
use crate::node::status::{Leadership, MASTER, SLAVE, Status};
use crate::node::{Node, PeerStatus};
use crate::peers::handshake::handler::PeerHandler;
use crate::peers::link::inbound::InboundPeer;
use crate::peers::link::protocol::Target;
use crate::peers::messages::requests::PeerRequest;
use crate::peers::messages::survey::SurveyReport;
use crate::protocol::script::{ScriptCall, WatchAndGet};
use crate::store::Size;
use crate::store::expiry::Pace;

impl Consensus {
    fn new_session(&self) -> RaftSession {
        let Consensus { driver, applier, forwarder, .. } = self;
        let batch = self.new_batch();
        RaftSession::new(Arc::clone(driver), Arc::clone(applier), Arc::clone(forwarder), batch)
    }

    /// Deletes the expired keys at the front of `shards` with one commit, and returns their number.
    pub(super) fn delete_expired(
        &self,
        node: &Node,
        shards: &mut Range<usize>,
        pace: Pace,
    ) -> usize {
        let expired_keys = expiry::collect_keys(&node.store, shards, cluster_time_ms(), pace);
        if expired_keys.is_empty() {
            return 0;
        }
        let keys: Vec<&[u8]> = expired_keys.iter().map(|key| &**key).collect();

        // After a failure, the next search finds the same keys, on this node or on the next leader.
        let mut session = self.new_session();
        if session.remove_expired(&keys).is_err() || session.finish_batch().is_err() {
            return 0;
        }
        keys.len()
    }

    /// Returns the message for `/readyz` if this node is a cluster of one, but a seed outside that
    /// cluster responds. The operator probably meant the two to be one cluster, and clients of this
    /// node would not see the other's data.
    fn foreign_seed_reason(&self, peers: &[PeerStatus]) -> Option<Reason> {
        let is_alone = self.driver.inspect_replica(|replica| replica.members().nodes.len() == 1);
        if !is_alone {
            return None;
        }

        // A twin is no other cluster. One of the two has stopped serving, so the other is needed.
        if self.peer_handler.twins.has_dialed_twin() {
            return None;
        }

        // Look for a seed that has replied, but whose id is unknown because the handshake failed.
        let seed = peers.iter().find(|peer| peer.id.is_none() && peer.received_bytes > 0)?;
        let error = seed.error.as_ref()?;
        Some(Reason::other(format!(
            "this node is a cluster of one, and has no link to its seed {}: {error}",
            seed.address
        )))
    }
}

impl Replicator for Consensus {
    fn session(&self) -> Box<dyn DataSession> {
        Box::new(self.new_session())
    }

    fn start(self: Arc<Self>, node: &Node, listening: SocketAddr) -> Result<()> {
        let advertised = self.start_threads(listening)?;
        info!("listening on {listening}, run id {:016x}; advertised as {advertised}", node.run_id);
        Ok(())
    }

    fn hand_over(&self, stop: &GracefulStop, timeout: Duration) {
        self.departure().wait_until_unneeded(timeout, || stop.has_unanswered_batches());
    }

    fn stop(&self, deadline: Instant) -> Result<()> {
        self.driver.stop(deadline)
    }

    /// Only the leader expires values. It deletes them through the log, as a client would.
    fn expire(&self, node: &Node, shards: &mut Range<usize>, pace: Pace) -> usize {
        // A stopping leader waits for its log to stop growing.
        let accepts_writes = self.driver.is_ready_leader() && !node.stop.is_requested();
        if !accepts_writes || !clock::global().is_confirmed() {
            // Skip the rest of this pass.
            shards.start = shards.end;
            return 0;
        }

        self.delete_expired(node, shards, pace)
    }

    fn status(&self) -> Status {
        let (is_leader, leadership) = self.driver.inspect_replica(|replica| {
            let leadership = Leadership {
                role: replica.role().as_str(),
                last_leader: replica.counts().last_leader,
                is_led: replica.leader().is_some(),
            };
            (replica.is_leader(), leadership)
        });

        Status {
            role: if is_leader { MASTER } else { SLAVE },
            peers: self.peers(),
            advertised: self.links.advertised_address(),
            waiting: self.driver.count_waiters(),
            leadership: Some(leadership),
        }
    }

    fn statistics(&self, _peers: &[PeerStatus], _size: &Size) -> Vec<Statistic> {
        let Consensus { driver, links, forwarder, refusals, .. } = self;
        // The links must not be locked while the replica is.
        let undialable_count = self.call_backs.count_undialable(links);

        driver.with_store_replica(|store_replica| {
            let replica = &store_replica.raft;
            let members = replica.members();
            let voter_count = members.voters().count();
            let learner_count = members.nodes.len() - voter_count;
            let leader = replica.leader().map(|id| members.display_name(id)).unwrap_or_default();

            vec![
                info_only("raft_role", replica.role().as_str()),
                info_only("raft_leader", leader),
                info_only("raft_joining", u8::from(replica.is_joining())),
                metric_only("raft_is_leader", u8::from(replica.is_leader())),
                info_and_metric("raft_term", replica.term()),
                info_and_metric("raft_commit_index", replica.commit_index()),
                info_and_metric("raft_applied_index", replica.applied_index()),
                info_and_metric("raft_last_index", store_replica.last_index_with_open()),
                info_and_metric("raft_entries_missing", replica.entries_missing()),
                info_and_metric("raft_durable_index", replica.durable_index()),
                info_and_metric("raft_voters", voter_count),
                info_and_metric("raft_learners", learner_count),
                info_and_metric("raft_undialable_peers", undialable_count),
                counter("raft_elections", replica.counts().elections),
                counter("raft_leader_changes", replica.counts().leader_changes),
                counter("raft_states_installed", replica.counts().states_installed),
                counter("raft_read_rounds", replica.counts().read_rounds),
                counter("raft_refused", refusals.unavailable_count()),
                counter("raft_unknown", refusals.unknown_count()),
                counter("raft_forwarded_writes", forwarder.forwarded_writes()),
                counter("raft_forwarded_reads", forwarder.forwarded_reads()),
                counter("links_broken", links.broken_count()),
            ]
        })
    }

    fn reasons_not_ready(&self, peers: &[PeerStatus]) -> Vec<Reason> {
        let reason = self.reason_not_ready().or_else(|| self.foreign_seed_reason(peers));
        Vec::from_iter(reason)
    }

    fn consensus(&self) -> Option<&dyn RaftQueries> {
        Some(self)
    }

    fn forget(&self, peer: &str) -> Result<()> {
        let Consensus { driver, links, forwarder, refusals, .. } = self;
        member_changes::remove_member(driver, links, forwarder, refusals, peer)
    }

    fn peer_handler(&self) -> Arc<dyn PeerHandler> {
        self.peer_handler.clone()
    }

    /// In Raft mode, anti-entropy is how the leader transfers its state to a lagging follower.
    fn begin_anti_entropy_round(&self, peer: &InboundPeer) -> Result<()> {
        self.applier.begin_transfer(peer.id())
    }

    fn handle_peer_request(
        &self,
        context: &mut Context,
        peer: &InboundPeer,
        request: PeerRequest,
    ) -> Result<OpResult> {
        let node = context.node;
        let accepts_writes = || node.admission().admit_any_write().is_ok();
        let interpreter = |call: &ScriptCall, watch_and_get: &mut WatchAndGet| {
            node.interpreter.run_for_follower(node, call, watch_and_get)
        };
        self.peer_requests(peer).handle(request, accepts_writes, &interpreter)
    }
}

impl RaftQueries for Consensus {
    fn cluster_id(&self) -> Option<ClusterId> {
        self.driver.cluster_id()
    }

    fn answer_survey(&self, asker: &SurveyReport) -> Result<SurveyReport> {
        self.surveyor.answer(asker)
    }

    fn find_peers_to_call(&self) -> BTreeMap<NodeId, String> {
        self.call_backs.tick(&self.driver, &self.links)
    }

    fn mark_dialable(&self, peer: NodeId) {
        self.call_backs.mark_dialable(peer);
    }

    fn offer_to_link(&self, caller: NodeId, socket: &Arc<TcpStream>) {
        if let Some(link) = self.links.link_to(caller)
            && let Target::Addresses(addresses) =
                self.peer_handler.table().member_target(link.link_id)
        {
            self.call_backs.accept(caller, &link, socket, addresses);
        }
    }

    fn is_disk_stalled(&self) -> bool {
        // A disk that hangs returns no error, so the WAL has not become read-only.
        let has_given_up = self.driver.inspect_replica(|replica| replica.disk_failure().is_some());
        has_given_up && !self.driver.wal().is_read_only()
    }

    fn is_pre_candidate(&self) -> bool {
        self.driver.inspect_replica(is_pre_candidate)
    }

    fn trace(&self, after: UnixMicros) -> Vec<String> {
        trace(&self.driver, after)
    }
}
