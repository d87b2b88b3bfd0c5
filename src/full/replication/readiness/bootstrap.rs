//! Bootstrap and catch-up: a starting node is not ready until it has its cluster's data.
//!
//! Suppose an operator replaces nodes A, B and C one at a time, and moves on whenever `/readyz`
//! succeeds. A's replacement, N, starts empty with `--peer B`. If N reported ready right away, the
//! load balancer would send it reads for keys that it does not have, and the operator would go on
//! to stop B and C, which hold the only copies. So N first waits for an *initial sync*:
//!
//! ```text
//! N                               B
//! │ ─── HELLO (bootstrapping) ──► │   N dials its seed, and B adds N as a member.
//! │ ◄────────── HELLO ─────────── │   B dials back.
//! │ ◄───── DIGESTS, MERGE … ───── │   B runs anti-entropy and sends what N is missing.
//! │ ◄────────── HELLO ─────────── │   This HELLO says that the sync is complete.
//! ```
//!
//! The sender marks the end of the sync ([`crate::replication::link`]). N cannot simply wait until
//! the two stores are equal, because that may never happen while clients keep writing to B.
//!
//! # Two kinds of waiting
//!
//! A node that starts empty must *bootstrap*, until it is *complete*. There are two ways to become
//! complete: a whole sync from a peer that was complete when that sync began, or
//! [founding](super::founding) a new cluster. Keys prove nothing, because they may be a part of a
//! copy. A complete node stays so, also across a restart with a data directory. Each HELLO says
//! whether its sender is complete.
//!
//! A complete node that restarts only has to *catch up* on the writes it missed. It waits for the
//! peers that it reaches within [`CATCH_UP_WINDOW_MS`], and only while they stay connected.
//!
//! While it waits, a node accepts blind writes and serves the keys it has. A command that depends
//! on any other key fails, because "not found" could be the wrong answer ([`super::read_gate`]).
//!
//! # Limitations
//!
//! A node without `--peer` cannot know that it was a member before it lost its data. It waits if a
//! member dials it expecting another node id ([`MemberList::identity_mismatch_reason`]), and its
//! directory remembers that wait. But if its former members stay silent, it founds a cluster, and
//! is then a source like any other. Waiting for every source instead would let one crashed member
//! block each join.

use log::{info, warn};

use super::{Assessment, CATCHING_UP, Readiness};
use crate::base::locks::lock;
use crate::base::reason::Reason;
use crate::base::types::{ClusterId, RunId};
use crate::peers::identity::LinkId;
use crate::peers::members::entry::ListEntry;
use crate::peers::members::list::MemberList;
use crate::peers::messages::hello::{Hello, Standing};

/// A node catches up with every peer that it reaches this soon after starting. Without a limit,
/// the restart of one node would make all the others unready.
const CATCH_UP_WINDOW_MS: u64 = 5_000;

/// For how long after a member has said something new about its data the next step of a bootstrap
/// counts as imminent. Nodes that start together agree within a few round trips.
const NEWS_WINDOW_MS: u64 = 1_000;

/// The uptime at which the log says whom this node is still waiting for.
const LONG_WAIT_MS: u64 = 10_000;

const STILL_CATCHING_UP: &str = "starting: catching up with the other nodes";

// What the peers do.
impl Readiness {
    /// Decides whether to wait for an initial sync from `peer`, which has just answered on a link.
    /// `is_new_incarnation` is true for the link's first handshake with this run of the peer. The
    /// caller must call [`Self::update`] afterwards.
    pub(crate) fn on_handshake(&self, link_id: LinkId, peer: &Hello, is_new_incarnation: bool) {
        let mut assessment = self.assess();
        if assessment.should_wait_for(peer, is_new_incarnation) {
            assessment.state.syncs.set_awaited(link_id, Some(peer.run_id));
            let brings_copy = !assessment.is_complete() || peer.high_watermark > 0;
            assessment.state.has_copy |= is_new_incarnation && brings_copy;
        } else if is_new_incarnation {
            // The previous incarnation is gone, so its initial sync will never come.
            assessment.state.syncs.set_awaited(link_id, None);
        }
    }

    /// Records that a member has said something new about its data.
    pub(crate) fn record_news(&self) {
        lock(&self.state).news_until_ms = self.cluster.host().uptime_ms() + NEWS_WINDOW_MS;
    }

    /// Records that a stranger has expected another node here. If it has named this address with
    /// `--peer`, its next dial brings the data, which is worth a read's wait.
    pub(crate) fn on_stranger(&self) {
        if !self.is_catching_up() {
            self.record_news();
            self.update();
        }
    }

    /// Records that the link's peer, in its incarnation `run_id`, has finished a sync. The peer
    /// must have been complete when that sync began.
    pub(crate) fn record_completed_sync(&self, link_id: LinkId, run_id: RunId) {
        lock(&self.state).syncs.record_completed(link_id, run_id);
        self.update();
    }
}

// The rules.
impl Assessment<'_> {
    fn is_complete(&self) -> bool {
        self.state.standing == Standing::Complete
    }

    fn should_wait_for(&self, peer: &Hello, is_new_incarnation: bool) -> bool {
        // A bootstrapping peer has nothing to send, and peers send nothing to a removed node.
        if peer.is_bootstrapping() || self.roster.members.is_removed() {
            return false;
        }

        // Links repeat the handshake around every anti-entropy round. That starts no new wait.
        let is_young = self.roster.uptime_ms <= CATCH_UP_WINDOW_MS;
        !self.is_complete() || (is_new_incarnation && is_young)
    }

    /// Ends the bootstrap if it can. Returns whether this node's standing has changed.
    pub(super) fn update_standing(&mut self) -> bool {
        let standing = if self.is_complete() || self.state.syncs.has_any_completed() {
            Standing::Complete
        } else if self.may_found() {
            if !self.roster.members.is_alone() && self.readiness.has_named_seeds {
                info!("none of the running nodes has a copy, so they form a new cluster");
            }
            Standing::Complete
        } else {
            self.standing_of_search()
        };

        self.state.syncs.retain_links(&self.roster.links);
        std::mem::replace(&mut self.state.standing, standing) != standing
    }

    /// Returns whether this node may be missing keys.
    pub(super) fn lacks_data(&self) -> bool {
        (!self.is_complete() && self.expects_data()) || self.has_pending_sync()
    }

    /// Returns whether a connected peer still owes this node an initial sync that is worth waiting
    /// for.
    fn has_pending_sync(&self) -> bool {
        let max_timestamp = self.readiness.skew_guard.max_accepted_timestamp();

        self.roster.peers().any(|peer| {
            let Some(link) = peer.link else { return false };

            // A complete node would rather serve stale data than wait for a sync that cannot
            // finish: the peer's clock is so far ahead that its records are refused, or it cannot
            // dial back.
            let is_too_far_ahead =
                matches!(peer.entry, ListEntry::Node(node) if node.last_timestamp > max_timestamp);
            let can_finish = !is_too_far_ahead && !link.status().cannot_dial_back();

            self.state.syncs.is_pending(peer.link_id)
                && link.peer.connected_id().is_some()
                && can_finish
        })
    }

    /// Returns whether a complete peer is connected to this node. A peer whose records are refused
    /// for their timestamps does not count.
    fn is_data_arriving(&self) -> bool {
        let max_timestamp = self.readiness.skew_guard.max_accepted_timestamp();

        self.roster.members.nodes().any(|node| {
            node.standing == Some(Standing::Complete)
                && node.last_timestamp <= max_timestamp
                && self.roster.is_sending(node.id)
        })
    }

    /// Returns what this node's bootstrap is waiting for, unless a sync is running.
    pub(super) fn stall_reason(&self) -> Option<Reason> {
        let expects_nothing = || self.roster.members.is_alone() && !self.expects_data();
        if self.is_complete() || self.is_data_arriving() || expects_nothing() {
            return None;
        }

        // If no answer is missing, a source does not dial back, or its records are refused.
        let advice = "If this persists, run PEERS on this node and on the others to see why. If a \
                      member is gone for good, remove it with PEER FORGET";
        self.explain_search().or_else(|| Some(Reason::other(STILL_CATCHING_UP).with_advice(advice)))
    }
}

// Queries.
impl Readiness {
    /// Returns what this node's HELLO says about its data.
    pub(crate) fn standing(&self) -> Standing {
        lock(&self.state).standing
    }

    /// Returns whether this node started empty and is not complete yet.
    pub(crate) fn needs_bootstrap(&self) -> bool {
        self.standing() != Standing::Complete
    }

    /// Returns whether this node has more than what was written since it founded a cluster.
    pub(crate) fn has_copy(&self) -> bool {
        lock(&self.state).has_copy
    }

    /// Pretends that this node does or does not need to bootstrap.
    #[cfg(test)]
    pub(crate) fn set_needed(&self, is_needed: bool) {
        lock(&self.state).standing =
            if is_needed { Standing::Searching } else { Standing::Complete };
    }

    /// Returns whether this node may be missing keys, as of the last [`Self::update`].
    #[inline]
    pub fn is_catching_up(&self) -> bool {
        self.has_any(CATCHING_UP)
    }

    /// Returns whether this node is not complete, and knows no member that may be.
    pub(crate) fn lacks_source(&self) -> bool {
        let assessment = self.assess();
        !assessment.is_complete() && !assessment.knows_source()
    }

    /// Returns whether a sync is running or is about to, so that a read may as well wait for it.
    pub(crate) fn is_making_progress(&self) -> bool {
        let assessment = self.assess();
        assessment.roster.uptime_ms < assessment.state.news_until_ms
            || assessment.stall_reason().is_none()
    }

    /// Logs once whom this node is waiting for, if its bootstrap has been stuck for a while.
    pub(crate) fn warn_of_long_wait(&self) {
        let mut assessment = self.assess();
        let is_due =
            !assessment.state.has_warned_of_wait && assessment.roster.uptime_ms >= LONG_WAIT_MS;
        if is_due && let Some(reason) = assessment.stall_reason() {
            assessment.state.has_warned_of_wait = true;
            warn!("{reason}");
        }
    }

    /// Returns the id of this node's cluster, and first makes one up if that is due.
    pub(crate) fn cluster_id(&self, members: &mut MemberList) -> Option<ClusterId> {
        if !self.needs_bootstrap() && self.skew_guard.clock().latest() > 0 {
            members.ensure_cluster_id();
        }
        members.cluster_id
    }

    /// Returns whether this node is waiting for data that a named seed or a stranger may have. The
    /// data directory saves this flag, and the next run reads it back as `was_unsynced`. Otherwise,
    /// a client's write and a restart would make this node pass for one that has that data.
    ///
    /// [`Self::needs_bootstrap`] is wider. It also holds for a new node that has no sign of data
    /// elsewhere, and that must serve at once after a restart.
    pub(crate) fn is_unsynced(&self, members: &MemberList) -> bool {
        let has_reason_to_wait =
            self.has_named_seeds || self.was_unsynced || members.has_active_stranger();
        self.needs_bootstrap() && has_reason_to_wait
    }

    /// Returns the message for `/readyz` if this node may be missing data.
    pub fn missing_data_reason(&self) -> Option<Reason> {
        // The cached state may be a second old, and a timeout may have passed since then.
        self.update();
        self.explain_cached_state()
    }

    /// Returns why this node was waiting for data at the last [`Self::update`], if it was.
    ///
    /// The member list may be newer than that state, so the list must not be used to end the wait.
    pub(crate) fn explain_cached_state(&self) -> Option<Reason> {
        let assessment = self.assess();
        let members = &assessment.roster.members;
        let mismatch = members.identity_mismatch_reason().map(Reason::other);
        if let Some(reason) = mismatch.or_else(|| assessment.stall_reason()) {
            return Some(reason);
        }

        if assessment.is_complete() {
            return self.is_catching_up().then(|| Reason::other(STILL_CATCHING_UP));
        }
        if !members.is_alone() {
            return Some(Reason::other(STILL_CATCHING_UP));
        }

        // An empty data directory may have replaced that of a member. An in-memory node starts
        // empty every time, so it does not delay readiness for this.
        let reason = "starting: this node has no data yet and knows no other node; waiting briefly \
                      in case an existing cluster connects to it";
        members.identity.is_durable.then(|| Reason::other(reason))
    }
}
