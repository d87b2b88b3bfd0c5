//! The link protocol of eventual mode: connects a [`Link`] with the rest of the node.
//!
//! A [`Link`] knows only its own queue and its own peer. But when node A's link to B finishes an
//! anti-entropy round, other parts of A care: a client may be blocked in `WAIT`, A may be waiting
//! for B's data, and tombstone collection needs B's progress. This adapter sits between the dialer,
//! which calls [`LinkProtocol`], and the link. It adds these things:
//!
//! - It publishes the link's progress for other threads after each step.
//! - It slips `PEER STABLE` polls in between the link's exchanges
//!   ([`crate::replication::tombstones::stability`]).
//! - It pauses the link after the peer has refused a batch for a reason other than its disk.
//! - It says goodbye at the end of a graceful stop ([`crate::replication::drain`]).

use std::sync::Arc;

use crossbeam_channel::Select;
use log::info;

use super::full_disk::DiskSpace;
use super::handle::LinkHandle;
use super::{ActiveRound, Link};
use crate::base::error::Result;
use crate::base::metrics;
use crate::base::types::{NodeId, Timestamp};
use crate::peers::identity::LinkId;
use crate::peers::link::failure::is_refusal;
use crate::peers::link::protocol::{LinkProtocol, ProtocolStep, SyncState};
use crate::peers::link::status::PeerState;
use crate::peers::messages::hello::{Hello, Standing};
use crate::peers::messages::requests::{
    PeerReply, PeerRequest, StableReply, unexpected_reply_error,
};
use crate::replication::ReplicationManager;
use crate::replication::changes::ChangeQueue;
use crate::replication::steps::show_acknowledged;
use crate::replication::tombstones::stability::{StabilityPoll, StabilityReport};

/// The usual time between two `PEER STABLE` polls on one connection.
const STABILITY_POLL_MS: u64 = 500;

/// The time between two rounds while both nodes are bootstrapping. Each is waiting for what the
/// other's next reply to a HELLO says about its search.
const BOOTSTRAP_ROUND_INTERVAL_MS: u64 = 1_000;

/// How long the link pauses after a refusal. An immediate retry would only be refused again.
const REFUSAL_PAUSE_MS: u64 = 5_000;

/// What one link does in eventual mode, once the dialer has connected it. The link's worker thread
/// owns this value, so it needs no lock.
pub struct EventualLinkProtocol {
    manager: Arc<ReplicationManager>,
    handle: Arc<LinkHandle>,
    link: Link,

    /// What this node knew when it sent `PEER STABLE`. Set until the link's next step.
    pending_poll: Option<StabilityPoll>,
    /// The earliest time for the next poll.
    next_poll_ms: u64,
    /// The end of the pause after a refusal.
    paused_until_ms: Option<u64>,

    /// The timestamp in the peer's last HELLO, until it has been compared with this node's clock.
    unchecked_timestamp: Option<Timestamp>,
    /// Whether the peer's last HELLO said that it is bootstrapping.
    peer_is_bootstrapping: bool,
    /// What this node's last HELLO said about its own data.
    announced_standing: Option<Standing>,
}

impl EventualLinkProtocol {
    pub(crate) fn new(
        manager: Arc<ReplicationManager>,
        handle: Arc<LinkHandle>,
        queue: ChangeQueue,
    ) -> Self {
        let link = Link::new(queue, manager.cluster.own_run_id());
        EventualLinkProtocol {
            manager,
            handle,
            link,
            pending_poll: None,
            next_poll_ms: 0,
            paused_until_ms: None,
            unchecked_timestamp: None,
            peer_is_bootstrapping: false,
            announced_standing: None,
        }
    }

    /// Returns the id of the node that answered the last HELLO.
    pub fn peer_id(&self) -> Option<NodeId> {
        self.link.peer_id()
    }

    fn link_id(&self) -> LinkId {
        self.handle.peer.link_id
    }

    /// Shares the link's progress, and wakes the threads that may be waiting for it.
    fn publish_status(&mut self) {
        let has_acked_changed = self.handle.publish(&mut self.link);
        if has_acked_changed {
            self.manager.cluster.waiters().wake_all();
        }
    }

    /// Shares that the link has completed a handshake, lost its connection or failed to connect.
    fn publish_connection_change(&mut self) {
        self.publish_status();
        self.handle.record_connection_change(self.manager.cluster.host().uptime_ms());
        self.manager.readiness.update();
    }

    /// Fails, and pauses the link, if this node's clock is so far ahead that the peer would refuse
    /// its records. The check runs at the first step after a handshake, not during the handshake,
    /// because the dialer asks a newly connected peer for its wall-clock time in between.
    fn check_clock(&mut self, now_ms: u64) -> Result<()> {
        let Some(peer_timestamp) = self.unchecked_timestamp.take() else { return Ok(()) };

        let result = self.manager.skew_guard.check_own_clock(peer_timestamp);
        if result.is_err() {
            self.paused_until_ms = Some(now_ms + REFUSAL_PAUSE_MS);
        }
        result
    }

    /// Brings the next anti-entropy round forward if there is a reason to.
    fn reschedule_round(&mut self, now_ms: u64) {
        // A round that has begun may be past the records in question, so wait for its end.
        if !self.link.is_between_rounds() {
            return;
        }

        if self.handle.take_round_request() {
            self.link.request_round(now_ms);
        }

        // The peer may be unready until it hears the news, so that round skips the usual pause.
        if self.is_news(self.manager.readiness.standing()) {
            self.link.schedule_round(now_ms);
        }
    }

    /// Returns whether this node's last HELLO has said something other than `standing`.
    fn is_news(&self, standing: Standing) -> bool {
        self.announced_standing.is_some_and(|announced| announced != standing)
    }

    /// Returns a `PEER STABLE` request if one is due.
    fn next_stability_poll(&mut self, now_ms: u64) -> Option<PeerRequest> {
        // Never poll twice in a row, or a slow connection would carry nothing else.
        let has_just_polled = self.pending_poll.take().is_some();
        if has_just_polled || now_ms < self.next_poll_ms || !self.link.can_poll_stability() {
            return None;
        }

        let is_new_connection = !self.link.is_live();
        let (poll, request) =
            self.manager.tombstones.begin_poll(self.peer_id()?, is_new_connection)?;

        self.pending_poll = Some(poll);
        self.next_poll_ms = now_ms + STABILITY_POLL_MS;
        Some(request)
    }

    /// Handles the reply to `PEER STABLE`, which also reveals the state of the peer's disk.
    fn handle_stability_reply(&mut self, poll: StabilityPoll, replies: &[PeerReply]) -> Result<()> {
        let peer_disk = DiskSpace::from_poll_reply(replies);
        self.link.set_peer_disk(peer_disk);
        if peer_disk == DiskSpace::Full {
            return Ok(());
        }

        match replies.first() {
            Some(PeerReply::Stable(reply)) => self.record_report(poll, *reply),
            Some(other) => Err(other.clone().into_error()),
            None => Err(unexpected_reply_error()),
        }
    }

    /// Passes the peer's watermarks to the collector. Fails if this node is a stale copy.
    fn record_report(&self, poll: StabilityPoll, reply: StableReply) -> Result<()> {
        let StableReply { view_id, replicated_watermark, stable_watermark, gc_horizon } = reply;
        let report = StabilityReport { view_id, replicated_watermark, stable_watermark };
        self.manager.tombstones.record_report(self.link_id(), poll, report);

        let is_new_connection = !self.link.is_live();
        if is_new_connection {
            self.manager.handle_peer_horizon(gc_horizon)?;
        }
        Ok(())
    }

    /// Tells the rest of the node that the peer now has everything that this node had when `round`
    /// started.
    fn on_round_finished(&mut self, round: &ActiveRound, now_ms: u64) {
        // The dialer publishes the peer's state after this step, so this is still the old state.
        let was_live = self.handle.peer.state() == PeerState::Live;
        if !was_live && round.records_merged > 0 {
            let address = self.handle.peer.address();
            info!("peer {address} has caught up (records sent: {})", round.records_merged);
        }

        // Tombstone collection needs a round that ran entirely within the current view. And a node
        // that is still catching up may have received records since the round started.
        let readiness = &self.manager.readiness;
        let predates_view = round.started_ms <= self.manager.tombstones.view_changed_ms();
        if predates_view || readiness.is_catching_up() {
            self.handle.request_round();
        }

        metrics::add(&self.manager.counters.syncs_finished, 1);
        self.handle.record_round(round.started_ms, self.manager.cluster.host().uptime_ms());

        // The round also showed what the peer has. If that is nothing new, this node need not wait
        // for the peer's initial sync. A bootstrapping peer is different: it may get data soon.
        if !round.anti_entropy.peer_may_have_more
            && !self.peer_is_bootstrapping
            && let Some(incarnation) = self.link.live_incarnation()
        {
            readiness.record_completed_sync(self.link_id(), incarnation.run_id);
        }

        if self.peer_is_bootstrapping && readiness.needs_bootstrap() {
            self.link.schedule_round(now_ms + BOOTSTRAP_ROUND_INTERVAL_MS);
        }
    }
}

impl LinkProtocol for EventualLinkProtocol {
    fn ends_sync(&self) -> bool {
        // A round follows a HELLO, so the last one says whether this node was complete before it.
        self.link.has_sent_everything && self.announced_standing == Some(Standing::Complete)
    }

    fn before_hello(&mut self, now_ms: u64, own: &Hello) {
        // The peer may be unready until a round that began after this HELLO has ended.
        if self.is_news(own.standing) {
            self.link.schedule_round(now_ms);
        }
        self.announced_standing = Some(own.standing);
    }

    fn on_handshake(&mut self, now_ms: u64, hello: &Hello) {
        self.unchecked_timestamp = Some(hello.high_watermark);
        self.peer_is_bootstrapping = hello.is_bootstrapping();

        let is_new_incarnation = self.link.on_handshake(now_ms, hello);

        // Poll before this round, however recent the last poll was. A peer with a full disk takes
        // part in a round only if it has refused a poll since this HELLO.
        if self.link.is_peer_disk_full() {
            self.next_poll_ms = 0;
        }

        self.manager.readiness.on_handshake(self.link_id(), hello, is_new_incarnation);

        self.publish_connection_change();
    }

    fn choose_step(&mut self, now_ms: u64) -> Result<ProtocolStep> {
        if let Some(until_ms) = self.paused_until_ms
            && now_ms < until_ms
        {
            return Ok(ProtocolStep::Wait { until_ms });
        }
        self.paused_until_ms = None;
        self.check_clock(now_ms)?;

        if self.handle.status().is_goodbye_due() {
            return Ok(ProtocolStep::Send(vec![PeerRequest::Goodbye]));
        }
        if let Some(request) = self.next_stability_poll(now_ms) {
            return Ok(ProtocolStep::Send(vec![request]));
        }

        self.reschedule_round(now_ms);
        let step = self.link.choose_step(now_ms, &self.manager.store, &self.manager.limits);
        if let ProtocolStep::Send(requests) = &step
            && matches!(requests[..], [PeerRequest::Merge(_)])
        {
            self.manager.writer.persist_atomic_writes();
        }
        if let Some(round) = self.link.take_finished_round() {
            self.on_round_finished(&round, now_ms);
        }

        self.publish_status();
        Ok(step)
    }

    fn handle_replies(
        &mut self,
        now_ms: u64,
        sent: &[PeerRequest],
        replies: Vec<PeerReply>,
    ) -> Result<()> {
        if matches!(sent, [PeerRequest::Stable { .. }])
            && let Some(poll) = self.pending_poll
        {
            return self.handle_stability_reply(poll, &replies);
        }

        if let ([PeerRequest::Goodbye], [PeerReply::Goodbye]) = (sent, &replies[..]) {
            self.handle.record_goodbye_answered();
            self.manager.cluster.waiters().wake_all();
            return Ok(());
        }

        if let [PeerRequest::Merge(batch)] = sent
            && let [PeerReply::Merged { missing_values, .. }] = &replies[..]
        {
            show_acknowledged(&self.manager, &self.handle.peer, batch, missing_values);
        }

        if let Err(error) = self.link.handle_replies(sent, replies, &self.manager.store) {
            let was_batch = matches!(sent, [PeerRequest::Merge(_)]);
            if was_batch && is_refusal(&error) {
                self.paused_until_ms = Some(now_ms + REFUSAL_PAUSE_MS);
            }
            return Err(error);
        }

        self.publish_status();
        Ok(())
    }

    fn on_disconnect(&mut self, peer_id: Option<NodeId>) {
        if let Some(peer_id) = peer_id {
            self.manager.cluster.inbound().suspect_half_open(peer_id);
        }
        if self.link.is_live() {
            metrics::add(&self.manager.counters.links_broken, 1);
        }
        self.link.on_disconnect();

        // The next connection must poll before its first round, however recent the last poll was,
        // and even if that poll got no reply.
        self.pending_poll = None;
        self.next_poll_ms = 0;

        self.publish_connection_change();
    }

    fn sync_state(&self) -> SyncState {
        self.link.sync_state()
    }

    fn prepare_to_sleep<'a>(&'a self, select: &mut Select<'a>) -> bool {
        // A paused link sends nothing, so a new change is no reason to wake up.
        if self.paused_until_ms.is_some() {
            return true;
        }
        self.link.batches().queue().prepare_to_sleep(select)
    }
}
