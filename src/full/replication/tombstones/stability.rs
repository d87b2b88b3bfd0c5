//! The stability protocol: how the nodes agree that a tombstone is safe to drop.
//!
//! Nodes A, B and C all hold `k = 1`. At time 20, a client deletes `k` on A. If a node drops the
//! tombstone too early, it treats `k = 1` as a new write when it next receives it, and the deleted
//! key comes back. The old value can come from two places:
//!
//! 1. **A store.** C has not received the delete yet, and sends `k = 1` in an anti-entropy round.
//! 2. **The network.** C sent `k = 1` to B just before it received the delete, and the batch is
//!    delayed. All three stores have the tombstone now, but the old value is still in flight.
//!
//! A timeout rules out neither, because C may be offline for any length of time. So the nodes work
//! out up to which timestamp both dangers have passed. In the literature on group communication, a
//! message is *stable* once it is known to have reached every member (Birman, Schiper and
//! Stephenson, "Lightweight Causal and Atomic Group Multicast", 1991).
//!
//! # Three steps
//!
//! While any node has tombstones, each link polls its peer with `PEER STABLE`, and the peer replies
//! with a [`StabilityReport`] of two watermarks.
//!
//! **Step 1 rules out the stores.** A node's *replicated watermark* is the timestamp up to which
//! every member has acknowledged that node's own writes. Say A reports 25, B 22 and C 30. Each
//! write was made on one of the three, so every write up to the minimum, 22, has reached every
//! store. That includes the delete at 20, so no store holds `k = 1` any more.
//!
//! **Step 2 rules out the network.** Once C knows the minimum of 22, it polls A and B again. A link
//! has only one exchange in flight, so each of these polls comes after the reply to every earlier
//! batch, including the delayed one. Later batches are read from C's store, which no longer has the
//! old value. When both polls are answered, C raises its *stable watermark* to 22. This is a
//! promise never to deliver a value that was overwritten or deleted by then. C fsyncs its log
//! before it reports the watermark, so the promise survives a power loss, except with
//! `--fsync never`.
//!
//! **Step 3 drops the tombstone.** A and B make the same promise. The minimum of all three stable
//! watermarks is the *GC horizon*, and a node drops the tombstones that are older than that.
//!
//! ```text
//!                          A    B    C    minimum
//! replicated watermark    25   22   30      22      no store has k = 1
//! stable watermark        22   22   15      15      C may have k = 1 in flight: keep the tombstone
//! … after C's next polls  22   22   22      22      drop the tombstone, since 20 < 22
//! ```
//!
//! Scripts 06 to 11 in `tests/simulation/eventual/scripts/` show these steps, and views.
//!
//! # Views
//!
//! The argument works only if all nodes mean the same A, B and C. So each report names its
//! [`View`], the set of incarnations that it is about, and a report for another view counts as 0.
//! A node has a view only while its links to all members are live and no other incarnation is
//! connected to it. A single offline member therefore stops collection on every node.
//!
//! When the view changes, the watermarks start again from 0. Suppose C sends a delete to A, and
//! crashes and loses it before B gets it. No watermark in the next view covers that delete, because
//! the incarnation that made it is gone. So each link must first complete an anti-entropy round
//! that started in the new view, in which A passes the delete on to B.
//!
//! # Restarts
//!
//! Dropping a tombstone is not logged, so a node that replays its log gets old tombstones back.
//! Anti-entropy would copy them all to the other nodes. To avoid that, the two ends of a new
//! connection first exchange their GC horizons, and each drops what the other has dropped. A node
//! that was not in the view of that horizon is sent 0 and keeps its tombstones, because it may know
//! another member that needs them.
//!
//! The same exchange detects a restored backup. A node saves its stable watermark before reporting
//! it, so no horizon that it has agreed to can be above the saved value. If a peer's horizon is,
//! the data directory is a stale copy ([`crate::replication::readiness::write_gate`]).
//!
//! # Limitations
//!
//! A node does not refuse an incoming record for being older than its GC horizon. That would be a
//! second defence against stale copies, but it would also refuse the new writes of a node whose
//! clock has been set back.
//!
//! This file only does the bookkeeping, without I/O or clocks. [`super`] drives it.

use std::collections::BTreeMap;

use crate::base::random::Random;
use crate::base::types::{NodeId, Timestamp};
use crate::peers::identity::{Incarnation, LinkId};

/// A hash of the incarnations in a view. Nodes with the same view compute the same id.
pub type ViewId = u64;

/// The view id that a node reports while it has no view.
const NO_VIEW: ViewId = 0;

/// A node's reply to `PEER STABLE`. The watermarks have a meaning only within the view.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StabilityReport {
    /// The view of the reporting node, or 0 if it has none.
    pub view_id: ViewId,
    /// Every member has acknowledged the reporting node's writes up to this timestamp.
    pub replicated_watermark: Timestamp,
    /// Every member has all writes up to this timestamp, and the reporting node has no value in
    /// flight that one of those writes replaced.
    pub stable_watermark: Timestamp,
}

/// The incarnations that currently make up the cluster, as one node sees it.
#[derive(Debug)]
pub(super) struct View {
    id: ViewId,
    /// The other members, by the link that leads to each.
    members: BTreeMap<LinkId, NodeId>,
}

impl View {
    /// Creates a view. `incarnations` includes this node, and `members` does not.
    pub(super) fn new(
        mut incarnations: Vec<Incarnation>,
        members: BTreeMap<LinkId, NodeId>,
    ) -> Self {
        // Each node lists the incarnations in another order, but all must get the same hash.
        incarnations.sort_unstable();

        let mut hash = 0;
        for Incarnation { node_id, run_id } in incarnations {
            hash = Random(hash ^ node_id).next_u64();
            hash = Random(hash ^ run_id).next_u64();
        }

        // The id must fit in a signed RESP integer, and differ from `NO_VIEW`.
        View { id: (hash >> 1).max(1), members }
    }

    /// Returns the links to the other members.
    pub(super) fn link_ids(&self) -> impl Iterator<Item = LinkId> {
        self.members.keys().copied()
    }
}

/// One node's state in the stability protocol.
#[derive(Debug, Default)]
pub(super) struct Stability {
    view_id: ViewId,
    /// The uptime at which `view_id` last changed.
    view_changed_ms: u64,
    /// The other members of the view, by link. Empty while there is no view.
    members: BTreeMap<LinkId, MemberStability>,
    /// This node's replicated watermark in the current view.
    replicated_watermark: Timestamp,
    /// The highest GC horizon so far, in any view.
    gc_horizon: Timestamp,
    /// The other members of the view in which `gc_horizon` was reached.
    gc_horizon_members: Vec<NodeId>,
}

/// What this node knows about one other member of the view.
#[derive(Debug, Default)]
struct MemberStability {
    node_id: NodeId,
    /// The member's latest report.
    report: StabilityReport,
    /// Step 2 for this link. If a write up to this timestamp has overwritten or deleted a value,
    /// that old value is no longer in flight to the member. This node's stable watermark is the
    /// minimum over all links.
    flushed_watermark: Timestamp,
}

/// What this node knew when a link sent `PEER STABLE`. The link keeps it until the reply arrives.
///
/// The reply only proves that the batches sent *before* the poll have arrived. So it confirms the
/// minimum that was known at that point, not a higher one that this node has learned since.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StabilityPoll {
    view_id: ViewId,
    min_replicated: Timestamp,
}

impl Stability {
    /// Returns the uptime at which the view last changed.
    pub(super) fn view_changed_ms(&self) -> u64 {
        self.view_changed_ms
    }

    #[cfg(test)]
    pub(super) fn set_view_changed_ms(&mut self, uptime_ms: u64) {
        self.view_changed_ms = uptime_ms;
    }

    /// Switches to `view` and resets the watermarks, unless it is the current view already.
    /// Returns true if a new view has begun, in which every link must run an anti-entropy round.
    pub(super) fn install_view(&mut self, view: Option<&View>, uptime_ms: u64) -> bool {
        let view_id = view.map_or(NO_VIEW, |view| view.id);
        if view_id == self.view_id {
            return false;
        }

        // The GC horizon is kept, because the dropped tombstones are gone in any view.
        self.view_id = view_id;
        self.view_changed_ms = uptime_ms;
        self.replicated_watermark = 0;
        self.members.clear();

        let Some(view) = view else { return false };
        for (&link_id, &node_id) in &view.members {
            self.members.insert(link_id, MemberStability { node_id, ..MemberStability::default() });
        }
        true
    }

    /// Step 1: records that every member has acknowledged this node's writes up to `watermark`, and
    /// has everything that this node had when the view began.
    pub(super) fn advance_replicated(&mut self, watermark: Timestamp) {
        self.replicated_watermark = self.replicated_watermark.max(watermark);
    }

    /// Starts step 2 for one link, which must have no batch in flight.
    pub(super) fn begin_poll(&self) -> StabilityPoll {
        StabilityPoll { view_id: self.view_id, min_replicated: self.min_replicated() }
    }

    /// Completes step 2 for one link, and records the report with which its peer replied.
    pub(super) fn record_report(
        &mut self,
        link_id: LinkId,
        poll: StabilityPoll,
        report: StabilityReport,
    ) {
        // A poll from an earlier view proves nothing about this one.
        if poll.view_id != self.view_id {
            return;
        }

        if let Some(member) = self.members.get_mut(&link_id) {
            member.flushed_watermark = member.flushed_watermark.max(poll.min_replicated);
            member.report = report;
        }
    }

    /// Step 3: returns the timestamp before which tombstones may be dropped, at most `limit`.
    ///
    /// The GC horizon advances even if a new handoff then postpones the sweep. It records what the
    /// members have agreed to, so older tombstones may be gone, but need not be.
    pub(super) fn advance_gc_horizon(&mut self, limit: Timestamp) -> Timestamp {
        let horizon = self.min_stable().min(limit);

        if horizon > self.gc_horizon {
            self.gc_horizon = horizon;
            self.gc_horizon_members = self.members.values().map(|member| member.node_id).collect();
        }
        horizon
    }

    /// Returns this node's own report.
    pub(super) fn report(&self) -> StabilityReport {
        let flushed = self.members.values().map(|member| member.flushed_watermark);
        StabilityReport {
            view_id: self.view_id,
            replicated_watermark: self.replicated_watermark,
            stable_watermark: flushed.min().unwrap_or(0),
        }
    }

    /// Returns the highest GC horizon so far if `node_id` agreed to it, and 0 otherwise.
    pub(super) fn gc_horizon_shared_with(&self, node_id: NodeId) -> Timestamp {
        if self.gc_horizon_members.contains(&node_id) { self.gc_horizon } else { 0 }
    }

    /// Returns the links to the members that have not reported this node's view. Such a member
    /// usually cannot reach some third node, or does not reply to polls.
    pub(super) fn links_in_other_views(&self) -> Vec<LinkId> {
        let mut link_ids = Vec::new();
        for (link_id, member) in &self.members {
            if member.report.view_id != self.view_id {
                link_ids.push(*link_id);
            }
        }
        link_ids
    }

    /// Returns the timestamp up to which every write has reached every member.
    fn min_replicated(&self) -> Timestamp {
        self.min_over_view(|report| report.replicated_watermark)
    }

    /// Returns the timestamp up to which every write is stable: the value that it replaced is in no
    /// member's store, and is not in flight either.
    fn min_stable(&self) -> Timestamp {
        self.min_over_view(|report| report.stable_watermark)
    }

    /// Returns the minimum of one watermark over the reports of all nodes, including this one.
    /// Returns 0 unless all of them have reported the same view.
    fn min_over_view(&self, watermark: impl Fn(&StabilityReport) -> Timestamp) -> Timestamp {
        let mut minimum = watermark(&self.report());
        for member in self.members.values() {
            if member.report.view_id != self.view_id {
                return 0;
            }
            minimum = minimum.min(watermark(&member.report));
        }
        minimum
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINK: LinkId = LinkId(7);
    const PEER: NodeId = 70;
    const STRANGER: NodeId = 80;

    #[test]
    fn the_gc_horizon_is_the_lowest_stable_watermark_in_the_view() {
        let own = Incarnation { node_id: 1, run_id: 1 };
        let peer = Incarnation { node_id: PEER, run_id: 2 };
        let view = View::new(vec![own, peer], BTreeMap::from([(LINK, PEER)]));
        let mut stability = Stability::default();
        assert!(stability.install_view(Some(&view), 100));
        stability.advance_replicated(50);

        // The first poll was sent before the peer's watermark was known, so it confirms nothing.
        let poll = stability.begin_poll();
        let report =
            StabilityReport { view_id: view.id, replicated_watermark: 40, stable_watermark: 30 };
        stability.record_report(LINK, poll, report);
        assert_eq!(stability.report().stable_watermark, 0);
        assert_eq!(stability.advance_gc_horizon(Timestamp::MAX), 0);

        // The second poll confirms 40, which was known when it was sent, and not yet 45.
        let poll = stability.begin_poll();
        stability.record_report(LINK, poll, StabilityReport { replicated_watermark: 45, ..report });
        assert_eq!(stability.report().stable_watermark, 40);
        assert_eq!(stability.advance_gc_horizon(Timestamp::MAX), 30);

        // Watermarks of another view do not count, however high they are.
        let other_view = StabilityReport {
            view_id: view.id + 1,
            replicated_watermark: 60,
            stable_watermark: 60,
        };
        stability.record_report(LINK, poll, other_view);
        assert_eq!(stability.advance_gc_horizon(Timestamp::MAX), 0);
        assert_eq!(stability.links_in_other_views(), [LINK]);

        // The horizon outlives its view, but is shared only with the members of that view.
        assert!(!stability.install_view(None, 200));
        assert_eq!(stability.gc_horizon_shared_with(PEER), 30);
        assert_eq!(stability.gc_horizon_shared_with(STRANGER), 0);
    }

    /// The peer may have lost writes in its restart, although the members are the same.
    #[test]
    fn nothing_that_was_known_before_a_peers_restart_counts_after_it() {
        let own = Incarnation { node_id: 1, run_id: 1 };
        let [before, after] = [2, 3].map(|run_id| {
            let peer = Incarnation { node_id: PEER, run_id };
            View::new(vec![own, peer], BTreeMap::from([(LINK, PEER)]))
        });
        let mut stability = Stability::default();
        stability.install_view(Some(&before), 100);
        stability.advance_replicated(50);
        let report =
            StabilityReport { view_id: before.id, replicated_watermark: 50, stable_watermark: 50 };
        stability.record_report(LINK, stability.begin_poll(), report);
        let old_poll = stability.begin_poll();

        assert!(stability.install_view(Some(&after), 200));
        stability.record_report(LINK, old_poll, StabilityReport { view_id: after.id, ..report });

        assert_eq!(stability.report(), StabilityReport { view_id: after.id, ..Default::default() });
    }
}
