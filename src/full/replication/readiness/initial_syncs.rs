//! Which peers still owe this node their data.
//!
//! A peer's *initial sync* is the anti-entropy round that it runs when it connects to this node.
//! [`InitialSyncs`] owns what this node knows about those rounds. Only [`super::bootstrap`] calls
//! it, under the lock `state`.
//!
//! Usually a peer marks the end of its sync in its next HELLO. A sync also counts as finished if
//! this node's own anti-entropy round shows that the peer has nothing new, or if this node refuses
//! one of the peer's batches while it does not need to bootstrap.
//!
//! Each fact names the incarnation of the peer, because a peer may have other data after a restart.

use std::collections::BTreeMap;

use crate::base::types::RunId;
use crate::peers::identity::LinkId;
use crate::replication::cluster::LinksById;

/// The state of one peer's initial sync.
#[derive(Debug, Default)]
struct InitialSync {
    /// The incarnation from which this node expects a sync.
    awaited_run: Option<RunId>,
    /// The last incarnation that has finished a sync.
    completed_run: Option<RunId>,
}

/// The initial syncs of all peers, by the link that leads to each.
#[derive(Debug, Default)]
pub(super) struct InitialSyncs {
    by_link: BTreeMap<LinkId, InitialSync>,
}

impl InitialSyncs {
    /// Starts waiting for a sync from the incarnation `run_id`, or stops waiting if it is `None`.
    pub(super) fn set_awaited(&mut self, link_id: LinkId, run_id: Option<RunId>) {
        self.by_link.entry(link_id).or_default().awaited_run = run_id;
    }

    pub(super) fn record_completed(&mut self, link_id: LinkId, run_id: RunId) {
        self.by_link.entry(link_id).or_default().completed_run = Some(run_id);
    }

    /// Forgets the peers that no longer have a link.
    pub(super) fn retain_links(&mut self, links: &LinksById) {
        self.by_link.retain(|link_id, _| links.contains_key(link_id));
    }

    /// Returns whether this node expects a sync that the link's peer has not completed.
    pub(super) fn is_pending(&self, link_id: LinkId) -> bool {
        let Some(sync) = self.by_link.get(&link_id) else { return false };
        sync.awaited_run.is_some() && sync.awaited_run != sync.completed_run
    }

    /// Returns whether any complete peer has finished a sync.
    pub(super) fn has_any_completed(&self) -> bool {
        self.by_link.values().any(|sync| sync.completed_run.is_some())
    }
}
