//! Which peers have sent this node all of their data.
//!
//! A peer's *initial sync* is the anti-entropy round that it runs when it connects to this node.
//! [`InitialSyncs`] owns what this node knows about those rounds. Only [`super::bootstrap`] calls
//! it, under the lock `sources`.
//!
//! Usually a peer marks the end of its sync with a second HELLO. A sync also counts as complete if
//! this node's own anti-entropy round shows that the peer has nothing new, or if this node refuses
//! one of the peer's batches while it does not need to bootstrap.
//!
//! Each fact names the incarnation of the peer, because a peer may have other data after a restart.

use std::collections::BTreeMap;

use crate::base::types::RunId;
use crate::peers::identity::LinkId;
use crate::replication::cluster::LinksById;

/// Records that this node has nothing more to wait for from one incarnation of a peer.
#[derive(Clone, Copy, Debug)]
pub(super) struct CompletedSync {
    pub(super) run_id: RunId,
    /// Whether the peer had data of its own when the sync completed. An empty peer may itself be
    /// new, so its sync is not enough to end a bootstrap.
    pub(super) has_data: bool,
}

/// The state of one peer's initial sync.
#[derive(Debug, Default)]
struct InitialSync {
    /// The incarnation from which this node expects a sync.
    awaited_run: Option<RunId>,
    /// The last incarnation that has shown records which this node did not send it.
    run_with_data: Option<RunId>,
    /// The last sync that the peer has completed.
    completed: Option<CompletedSync>,
}

/// The initial syncs of all peers, by the link that leads to each.
#[derive(Debug)]
pub(super) struct InitialSyncs {
    by_link: BTreeMap<LinkId, InitialSync>,
    /// Whether this node started with keys or members. Before its restart, it may then have reached
    /// a member with data, even if no key has arrived.
    may_have_met_source: bool,
}

impl InitialSyncs {
    pub(super) fn new(may_have_met_source: bool) -> Self {
        InitialSyncs { by_link: BTreeMap::new(), may_have_met_source }
    }

    /// Starts waiting for a sync from the incarnation `run_id`, or stops waiting if it is `None`.
    pub(super) fn set_awaited(&mut self, link_id: LinkId, run_id: Option<RunId>) {
        self.by_link.entry(link_id).or_default().awaited_run = run_id;
    }

    /// Records that the incarnation `run_id` has shown records which this node did not send it.
    pub(super) fn record_data(&mut self, link_id: LinkId, run_id: RunId) {
        self.by_link.entry(link_id).or_default().run_with_data = Some(run_id);
    }

    pub(super) fn record_completed(&mut self, link_id: LinkId, sync: CompletedSync) {
        self.by_link.entry(link_id).or_default().completed = Some(sync);
    }

    /// Forgets the completed sync of a peer that has begun to bootstrap, and expects none from it
    /// for now. That bootstrap may never end, and another peer's copy is just as good.
    pub(super) fn reset(&mut self, link_id: LinkId) {
        let sync = self.by_link.entry(link_id).or_default();
        sync.completed = None;
        sync.awaited_run = None;
    }

    /// Forgets the peers that no longer have a link.
    pub(super) fn retain_links(&mut self, links: &LinksById) {
        self.by_link.retain(|link_id, _| links.contains_key(link_id));
    }

    /// Returns whether this node expects a sync that the link's peer has not completed.
    pub(super) fn is_pending(&self, link_id: LinkId) -> bool {
        let Some(sync) = self.by_link.get(&link_id) else { return false };
        let completed_run = sync.completed.map(|completed| completed.run_id);
        sync.awaited_run.is_some() && sync.awaited_run != completed_run
    }

    pub(super) fn has_shown_data(&self, link_id: LinkId, run_id: RunId) -> bool {
        self.by_link.get(&link_id).is_some_and(|sync| sync.run_with_data == Some(run_id))
    }

    /// Returns whether any incarnation of the link's peer has completed a sync.
    pub(super) fn has_completed(&self, link_id: LinkId) -> bool {
        self.last_completed(link_id).is_some()
    }

    /// Returns the last sync that the link's peer has completed.
    pub(super) fn last_completed(&self, link_id: LinkId) -> Option<CompletedSync> {
        self.by_link.get(&link_id)?.completed
    }

    /// Returns the last completed sync of each peer.
    pub(super) fn completed(&self) -> impl Iterator<Item = CompletedSync> {
        self.by_link.values().filter_map(|sync| sync.completed)
    }

    /// Returns whether a peer that has data has sent all of it.
    pub(super) fn has_full_copy(&self) -> bool {
        self.completed().any(|sync| sync.has_data)
    }

    /// Returns whether a peer has completed a sync without data, and nothing from before this
    /// node's start suggests that other members have some.
    pub(super) fn cluster_looks_empty(&self) -> bool {
        !self.may_have_met_source && self.completed().any(|sync| !sync.has_data)
    }
}
