//! Garbage collection of tombstones.
//!
//! [`TombstoneCollector`] owns this node's state in the [`stability`] protocol, and the
//! [`quiet_timers`]. It guarantees that a tombstone stays while a member could still bring the
//! deleted key back. The maintenance thread calls it once a second, and both ends of a link call it
//! for `PEER STABLE`. Its locks are `stability` and `timers`
//! ([lock order](crate::node#lock-order)).
//!
//! A client deletes a key on node A while node C is offline. A must keep a *tombstone*, or C would
//! bring the old value back when it returns. But tombstones use memory, so A cannot keep them
//! forever. When A may drop a tombstone depends on which other nodes there are:
//!
//! | this node has | a tombstone is dropped |
//! |---|---|
//! | members | when all of them agree that it is safe ([`super::tombstones::stability`]) |
//! | no members, but `--peer` addresses where a node may still respond | after `--tombstone-grace` |
//! | members, and a seed that has never responded | when both of the above hold |
//! | no other node for a [quiet period](super::tombstones::quiet_timers) | at once, and deletes leave no new ones |
//!
//! The quiet period is needed because a node cannot know at once that it is alone. After a restart,
//! a peer may still have this node as a seed, hold data that this node lost with its memory, and
//! need several seconds to notice the restart. After `PEER FORGET` of its last member, a node that
//! only that member knew may still turn up.
//!
//! # Handoffs
//!
//! A node that was removed with `PEER FORGET` may still be running, and may hold writes that no
//! other node has. It is allowed to *hand off* its data. That data may include values that have
//! since been deleted, so a handoff is safe only while this node still has every tombstone that it
//! had at the removal. Collection therefore pauses until the removed node has been silent for the
//! quiet period, and the first sweep after that ends the handoff for good.
//!
//! These are the steps when an operator runs `PEER FORGET` for C on node A:
//!
//! | step | file |
//! |---|---|
//! | 1. A bans C and opens the handoff, under one lock. A member that hears of the ban while the ban is new does the same. | `peers/members/bans.rs` |
//! | 2. A closes its inbound connections, so C dials it again. | `replication/mod.rs` |
//! | 3. A's reply tells C of the ban. It still accepts C if the handoff is open. | `peers/handshake/mod.rs` |
//! | 4. C checks that the ban comes from its own cluster. | `peers/handshake/verdict.rs` |
//! | 5. C refuses writes from now on, but its links keep sending. | `replication/peer_handler.rs` |
//! | 6. A marks C's connection as a handoff, which keeps it out of the view. | `peers/link/inbound.rs` |
//! | 7. A merges each batch through [`TombstoneCollector::merge_handoff`]. | `replication/receive.rs` |
//! | 8. A pauses collection until C has been silent for the quiet period. | `replication/tombstones/quiet_timers.rs` |
//! | 9. A ends the handoff before it drops a tombstone, and refuses C's batches after that. | this file |
//!
//! # Locking
//!
//! The lock of the member list orders a sweep against the events that could make it unsafe: a node
//! joining ([`TombstoneCollector::drop_all_if_alone`]), a handoff beginning
//! ([`TombstoneCollector::sweep`]), and a batch of a handoff being merged
//! ([`TombstoneCollector::merge_handoff`]). The tombstones themselves are dropped without that
//! lock. A member that is removed meanwhile has already agreed that they may go.

mod quiet_timers;
pub mod stability;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use log::info;

use self::quiet_timers::QuietTimers;
use self::stability::{Stability, StabilityPoll, StabilityReport, View};
use super::changes::Checkpoint;
use super::cluster::{Cluster, LinksById, has_silent_seed};
use crate::base::error::Result;
use crate::base::locks::lock;
use crate::base::metrics;
use crate::base::types::{NodeId, Timestamp, timestamp_from_millis, timestamp_to_millis};
use crate::config::ReplicationOptions;
use crate::peers::handshake::verdict::banned_error;
use crate::peers::identity::LinkId;
use crate::peers::members::list::MemberList;
use crate::peers::messages::requests::PeerRequest;
use crate::store::KeyValueStore;
use crate::store::record::Entry;
use crate::store::version::HybridClock;

/// How long the links keep sending `PEER STABLE` after this node or a peer last had tombstones.
const POLLING_LINGER_MS: u64 = 3_000;

/// The age at which a tombstone is overdue, which suggests that a member is blocking collection.
/// Tombstones normally go within seconds, or ten seconds later if their shard has only a few
/// ([`crate::store::tombstones`]).
const OVERDUE_AGE_MS: u64 = 20_000;

/// Decides which tombstones are no longer needed, and drops them from the store.
pub struct TombstoneCollector {
    store: Arc<KeyValueStore>,
    clock: Arc<HybridClock>,
    cluster: Arc<Cluster>,
    /// `--tombstone-grace`.
    grace_ms: u64,
    /// `--max-clock-skew`.
    clock_skew_max_ms: u64,
    /// Whether a delete must leave a tombstone. Every delete reads this.
    keeps_tombstones: AtomicBool,
    /// This node's state in the stability protocol. Locked before the member list.
    stability: Mutex<Stability>,
    /// The highest stable watermark that this node has reported, in this run or an earlier one.
    reported_watermark: AtomicU64,
    /// Locked only through [`Self::timers`].
    timers: Mutex<QuietTimers>,
    /// The uptime until which the links send `PEER STABLE`.
    poll_until_ms: AtomicU64,
    /// Whether the store had any tombstone when [`Self::prepare_sweep`] last looked.
    has_tombstones: AtomicBool,
    /// Whether one of them was older than [`OVERDUE_AGE_MS`].
    has_overdue_tombstones: AtomicBool,
    /// The number of tombstones dropped since the process started.
    dropped_count: AtomicU64,
}

// Dropping tombstones.
impl TombstoneCollector {
    /// Creates a collector for a node that has reported stable watermarks up to
    /// `reported_watermark` in earlier runs.
    pub(super) fn new(
        store: Arc<KeyValueStore>,
        clock: Arc<HybridClock>,
        cluster: Arc<Cluster>,
        options: &ReplicationOptions,
        reported_watermark: Timestamp,
    ) -> Self {
        let keeps_tombstones = AtomicBool::new(cluster.has_members());
        TombstoneCollector {
            store,
            clock,
            cluster,
            grace_ms: options.tombstone_grace.as_millis() as u64,
            clock_skew_max_ms: options.clock_skew_max.as_millis() as u64,
            keeps_tombstones,
            stability: Mutex::default(),
            reported_watermark: AtomicU64::new(reported_watermark),
            timers: Mutex::default(),
            poll_until_ms: AtomicU64::new(0),
            has_tombstones: AtomicBool::new(false),
            has_overdue_tombstones: AtomicBool::new(false),
            dropped_count: AtomicU64::new(0),
        }
    }

    /// Returns whether a delete must leave a tombstone.
    #[inline]
    pub(super) fn keeps_tombstones(&self) -> bool {
        self.keeps_tombstones.load(Ordering::SeqCst)
    }

    /// Makes deletes leave tombstones, until this node has been alone for the quiet period.
    pub(super) fn start_keeping(&self) {
        self.keeps_tombstones.store(true, Ordering::SeqCst);
    }

    /// Returns the number of tombstones dropped since the process started.
    pub(super) fn dropped_count(&self) -> u64 {
        metrics::read(&self.dropped_count)
    }

    /// Drops the tombstones that are no longer needed. Must be called once a second.
    pub(super) fn collect(&self) {
        let members = lock(self.cluster.members());
        self.timers(&members).tick(&members);
        drop(members);

        self.drop_all_if_alone();
        if let Some(horizon) = self.prepare_sweep() {
            self.sweep(horizon, |_| true);
        }
    }

    /// Makes this node wait for a whole quiet period before it concludes that it is alone. The
    /// caller must still hold the lock under which it has removed a member.
    pub(super) fn restart_alone_timer(&self, members: &MemberList) {
        self.timers(members).restart_alone_timer();
    }

    /// Locks the timers. The argument shows that the caller has locked the member list first.
    fn timers(&self, _members: &MemberList) -> MutexGuard<'_, QuietTimers> {
        lock(&self.timers)
    }

    /// Drops all tombstones, and stops keeping new ones, if this node has been alone for the quiet
    /// period.
    fn drop_all_if_alone(&self) {
        let mut members = lock(self.cluster.members());
        if !self.timers(&members).has_stayed_alone(&members) {
            return;
        }

        // A delete that has already read the flag may still leave a tombstone. The next call
        // drops that one.
        members.handoffs.clear();
        self.keeps_tombstones.store(false, Ordering::SeqCst);

        // No node can join while `members` is locked. A delete after a later join gets a timestamp
        // of at least `horizon`, so the sweep spares its tombstone.
        //
        // Taking a new timestamp would be simpler. But if the wall clock is ahead right now, that
        // would move the hybrid clock into the future, and it never goes back.
        let now = timestamp_from_millis(self.cluster.host().clock().now_ms());
        let horizon = now.max(self.clock.latest() + 1);
        drop(members);

        self.sweep(horizon, |_| true);
    }

    /// Returns the timestamp before which no other node needs a tombstone. Returns `None` if this
    /// node is alone, is receiving a handoff, or has no tombstones.
    pub(super) fn prepare_sweep(&self) -> Option<Timestamp> {
        let members = lock(self.cluster.members());
        if members.is_alone() || self.timers(&members).has_active_handoff(&members) {
            return None;
        }
        let has_known_members = !members.member_ids().is_empty();
        let has_silent_seed = has_silent_seed(&members);
        drop(members);

        // Notice a change of the view even if there is nothing to drop.
        self.refresh_report();

        let oldest_tombstone = self.store.oldest_tombstone();
        let now_ms = self.cluster.host().clock().now_ms();
        let has_tombstones = oldest_tombstone < Timestamp::MAX;
        let is_overdue = timestamp_to_millis(oldest_tombstone) + OVERDUE_AGE_MS < now_ms;
        self.has_tombstones.store(has_tombstones, Ordering::Relaxed);
        self.has_overdue_tombstones.store(is_overdue, Ordering::Relaxed);
        if !has_tombstones {
            return None;
        }

        self.extend_polling(self.cluster.host().uptime_ms());
        self.demote_early_tombstones(now_ms);

        // A seed that has not responded cannot take part in the stability protocol, so it gets the
        // grace period to turn up.
        let grace_horizon = timestamp_from_millis(now_ms.saturating_sub(self.grace_ms));
        let horizon = if has_known_members {
            let limit = if has_silent_seed { grace_horizon } else { Timestamp::MAX };
            lock(&self.stability).advance_gc_horizon(limit)
        } else {
            grace_horizon
        };
        Some(horizon)
    }

    /// Undoes expiries that happened too early, because a clock was ahead by more than
    /// `--max-clock-skew`. Their tombstones get a slightly lower version, so a node that still has
    /// the value restores it in its next anti-entropy round.
    fn demote_early_tombstones(&self, now_ms: u64) {
        let count = self.store.demote_early_tombstones(now_ms + self.clock_skew_max_ms);
        if count > 0 {
            info!(
                "{count} keys expired too early because a clock was ahead; they will be restored \
                 if another node still has them"
            );
        }
    }

    /// Drops the tombstones older than `horizon` that match `predicate`, unless a handoff is
    /// active. If any tombstone is that old, this ends the handoffs that have fallen silent.
    pub(super) fn sweep(&self, horizon: Timestamp, predicate: impl Fn(&Entry) -> bool) {
        if self.store.oldest_tombstone() >= horizon {
            return;
        }

        // A `PEER FORGET` may have opened a handoff since the caller chose the horizon. Taking the
        // lock also waits for a batch that `merge_handoff` is merging.
        let mut members = lock(self.cluster.members());
        let is_receiving_handoff = self.timers(&members).has_active_handoff(&members);
        if is_receiving_handoff {
            return;
        }

        // Once a tombstone is gone, a removed node could bring its key back.
        members.handoffs.clear();
        drop(members);

        let count = self.store.drop_tombstones(horizon, predicate);
        metrics::add(&self.dropped_count, count as u64);
    }

    /// Runs `merge` for a batch from the removed node `sender`, or fails if its handoff has ended.
    pub(super) fn merge_handoff<T>(
        &self,
        sender: NodeId,
        merge: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        // The lock is held until the batch is merged, so no sweep can start in between.
        let members = lock(self.cluster.members());
        if !members.handoffs.contains(&sender) {
            return Err(banned_error(sender));
        }

        self.timers(&members).record_handoff_batch(sender);
        self.start_keeping();

        merge()
    }

    /// Returns the links whose peers keep overdue tombstones from being dropped, for `PEERS`.
    pub(super) fn links_blocking_gc(&self) -> Vec<LinkId> {
        if !self.has_overdue_tombstones.load(Ordering::Relaxed) {
            return Vec::new();
        }

        let member_ids = lock(self.cluster.members()).member_ids();
        let links = self.cluster.links();
        let mut not_live = Vec::new();
        for link_id in member_ids.into_keys() {
            let incarnation = links.get(&link_id).and_then(|link| link.status().incarnation);
            if incarnation.is_none() {
                not_live.push(link_id);
            }
        }
        if !not_live.is_empty() {
            return not_live;
        }

        // This node reaches every member, so the problem is at one of them.
        lock(&self.stability).links_in_other_views()
    }
}

// Running the stability protocol.
impl TombstoneCollector {
    /// Returns the uptime at which the view last changed. Only anti-entropy rounds that start
    /// later count for the stability protocol.
    pub(super) fn view_changed_ms(&self) -> u64 {
        lock(&self.stability).view_changed_ms()
    }

    /// Builds the `PEER STABLE` request for a link to `peer`, or returns `None` if there is no need
    /// to ask. A link polls on every new connection, and then only while some node has tombstones.
    pub(super) fn begin_poll(
        &self,
        peer: NodeId,
        is_new_connection: bool,
    ) -> Option<(StabilityPoll, PeerRequest)> {
        if !is_new_connection && !self.is_polling(self.cluster.host().uptime_ms()) {
            return None;
        }

        self.refresh_report();
        let has_tombstones = self.has_tombstones.load(Ordering::Relaxed);
        let stability = lock(&self.stability);

        // The peer may have restarted, and recovered tombstones that both nodes had dropped.
        let gc_horizon = if is_new_connection { stability.gc_horizon_shared_with(peer) } else { 0 };

        let request = PeerRequest::Stable { has_tombstones, gc_horizon };
        Some((stability.begin_poll(), request))
    }

    /// Records the report with which the peer of a link replied to `poll`.
    pub(super) fn record_report(
        &self,
        link_id: LinkId,
        poll: StabilityPoll,
        report: StabilityReport,
    ) {
        lock(&self.stability).record_report(link_id, poll, report);
    }

    /// Returns this node's report for a peer that has sent `PEER STABLE`. The caller must save
    /// [`Self::reported_watermark`] before it replies.
    pub(super) fn report_to_peer(&self, peer_has_tombstones: bool) -> StabilityReport {
        // This node's watermarks advance only while it polls, and the peer is waiting for them.
        if peer_has_tombstones {
            self.extend_polling(self.cluster.host().uptime_ms());
        }
        let report = self.refresh_report();

        // The saved watermark is how this node later recognizes a stale copy of its directory.
        self.reported_watermark.fetch_max(report.stable_watermark, Ordering::SeqCst);

        report
    }

    /// Returns this node's report without bringing it up to date.
    pub fn last_report(&self) -> StabilityReport {
        lock(&self.stability).report()
    }

    /// Returns the highest stable watermark that this node has ever reported to a peer.
    pub(super) fn reported_watermark(&self) -> Timestamp {
        self.reported_watermark.load(Ordering::SeqCst)
    }

    /// Returns the GC horizon that this node has agreed on with `peer`, or 0 if there is none.
    pub(super) fn gc_horizon_shared_with(&self, peer: NodeId) -> Timestamp {
        lock(&self.stability).gc_horizon_shared_with(peer)
    }

    /// Drops the tombstones that a peer has already dropped with this node's agreement. They are
    /// here again if this node has restarted and replayed its log.
    pub(super) fn adopt_gc_horizon(&self, peer_horizon: Timestamp) {
        let own_run_id = self.cluster.own_run_id();

        // Spare the deletes of this incarnation. If the clock was set back during the restart, they
        // can be older than the horizon although no other node has seen them. The same goes for a
        // value that has expired after a touch, whose version does not say who made it.
        self.sweep(peer_horizon, |entry| {
            let version = entry.version();
            !version.is_touch() && version.run_id() != own_run_id
        });
    }

    /// Brings the view and the replicated watermark up to date, and returns this node's report.
    fn refresh_report(&self) -> StabilityReport {
        let mut stability = lock(&self.stability);

        let view = current_view(&self.cluster);
        let needs_rounds = stability.install_view(view.as_ref(), self.cluster.host().uptime_ms());
        if needs_rounds {
            self.cluster.request_rounds();
        }

        // Advancing the watermark may take a new timestamp, which would move the hybrid clock into
        // the future if the wall clock is ahead. So do it only while a tombstone is waiting.
        if self.is_polling(self.cluster.host().uptime_ms())
            && let Some(view) = &view
            && let Some(acked) = min_acked(view, &self.cluster.links(), &stability)
        {
            let next_timestamp = || self.clock.next_timestamp(self.cluster.host().clock().now(), 0);
            stability
                .advance_replicated(self.cluster.changes().covered_until(acked, next_timestamp));
        }

        stability.report()
    }

    /// Keeps the links polling for another [`POLLING_LINGER_MS`].
    fn extend_polling(&self, uptime_ms: u64) {
        self.poll_until_ms.fetch_max(uptime_ms + POLLING_LINGER_MS, Ordering::Relaxed);
    }

    /// Returns whether this node or a peer has had tombstones recently.
    fn is_polling(&self, uptime_ms: u64) -> bool {
        uptime_ms < self.poll_until_ms.load(Ordering::Relaxed)
    }

    /// Pretends that the view changed at the given uptime.
    #[cfg(test)]
    pub(super) fn set_view_changed_ms(&self, uptime_ms: u64) {
        lock(&self.stability).set_view_changed_ms(uptime_ms);
    }
}

/// Returns the current view. There is none if this node has no members, if the link to one of them
/// is not live, or if an incarnation outside the view is connected to this node.
fn current_view(cluster: &Cluster) -> Option<View> {
    let members = lock(cluster.members());
    let own_incarnation = members.identity.incarnation();
    let member_ids = members.member_ids();
    drop(members);
    if member_ids.is_empty() {
        return None;
    }

    let links = cluster.links();
    let mut incarnations = vec![own_incarnation];
    for (link_id, node_id) in &member_ids {
        let link = links.get(link_id)?;
        let incarnation = link.status().incarnation?;
        if incarnation.node_id != *node_id {
            return None;
        }
        incarnations.push(incarnation);
    }

    // No watermark covers an incarnation outside the view, so it could still send an old value.
    for sender in cluster.inbound().incarnations() {
        if !incarnations.contains(&sender) {
            return None;
        }
    }

    Some(View::new(incarnations, member_ids))
}

/// Returns the checkpoint up to which every member of `view` has acknowledged this node's changes,
/// or `None` if that is not known yet for one of them.
fn min_acked(view: &View, links: &LinksById, stability: &Stability) -> Option<Checkpoint> {
    let mut checkpoints = Vec::new();
    for link_id in view.link_ids() {
        let status = links.get(&link_id)?.status();

        // This node may hold writes of an incarnation that has left the view. Only an anti-entropy
        // round passes those on, so one must have run from start to end in this view.
        let has_synced_in_view = status.last_round_start_ms > stability.view_changed_ms();
        if !has_synced_in_view {
            return None;
        }
        checkpoints.push(status.acked?);
    }
    checkpoints.into_iter().min()
}
