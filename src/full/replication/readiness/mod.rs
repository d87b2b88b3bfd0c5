//! Whether this node may serve a request, and whether `/readyz` succeeds.
//!
//! A node in eventual mode normally answers from its own store, whatever its peers are doing. There
//! are three exceptions:
//!
//! - A node that has just started may lack most of the data, so its "not found" would be wrong.
//! - A node that its peers have shut out would acknowledge writes that never spread.
//! - An in-memory node that has just started without `--peer` cannot tell yet whether it is alone.
//!   Only a lone node may accept `INCR`, so such a command waits, although `/readyz` succeeds.
//!
//! | file | decides |
//! |---|---|
//! | [`bootstrap`] | whether this node is still waiting for data |
//! | [`initial_syncs`] | which peers have sent all of their data |
//! | [`founding`] | whether nodes without data may conclude that their cluster is new |
//! | [`read_gate`] | which commands must wait meanwhile |
//! | [`write_gate`] | whether this node must refuse or delay writes |
//!
//! They decide from one [`Assessment`], which holds the locks `members` and `state`
//! ([lock order](crate::node#lock-order)). Every request passes a gate, so [`Readiness::update`]
//! caches the verdict in one atomic. Outside the three cases, a gate lets a request pass without
//! taking a lock.

pub mod bootstrap;
pub(super) mod founding;
mod initial_syncs;
pub(super) mod read_gate;
pub mod write_gate;

use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use self::initial_syncs::InitialSyncs;
use super::clock_skew::SkewGuard;
use super::cluster::Cluster;
use super::presence::Roster;
use crate::base::locks::lock;
use crate::base::types::RunId;
use crate::peers::messages::hello::Standing;
use crate::store::KeyValueStore;

// The flags of the verdict, one for each of the three cases.
const CATCHING_UP: u8 = 1;
const FENCED: u8 = 2;
const MEMBERS_UNKNOWN: u8 = 4;

/// Decides whether this node may serve a request.
pub struct Readiness {
    /// The flags that held at the last [`Self::update`].
    verdict: AtomicU8,
    state: Mutex<State>,
    /// Whether the user has named the seeds, with `--peer` or `--nodes`.
    has_named_seeds: bool,
    /// What [`Self::is_unsynced`] was when the previous run ended.
    was_unsynced: bool,
    /// How long a peer may take to dial a node that has just started, and a batch may wait.
    timeout: Duration,
    own_run_id: RunId,
    store: Arc<KeyValueStore>,
    cluster: Arc<Cluster>,
    skew_guard: SkewGuard,
}

/// What a node knows from its options and its data directory, before it has met a peer. Each
/// fact becomes the field of the same name in [`Readiness`] or its `State`.
pub(super) struct InitialFacts {
    pub(super) standing: Standing,
    pub(super) has_named_seeds: bool,
    pub(super) was_unsynced: bool,
}

/// What this node knows about itself. The [`Roster`] has what it knows about the others.
#[derive(Default)]
struct State {
    /// What this node's HELLO says. It never changes again once it is [`Standing::Complete`].
    standing: Standing,
    syncs: InitialSyncs,
    /// Whether this node has started with data, or gets a copy from a peer. Nodes that found a
    /// cluster together only exchange their empty stores, which does not count.
    has_copy: bool,
    /// Whether a peer has shown that the data directory is a stale copy. Never cleared.
    is_stale_copy: bool,
    /// The uptime from which peers could dial this node.
    discovery_start_ms: u64,
    /// The uptime until which a member's latest news makes progress likely.
    news_until_ms: u64,
    has_warned_of_wait: bool,
}

/// Everything on which the verdict depends, locked.
struct Assessment<'a> {
    roster: Roster<'a>,
    state: MutexGuard<'a, State>,
    readiness: &'a Readiness,
}

impl Readiness {
    pub(super) fn new(
        facts: InitialFacts,
        timeout: Duration,
        store: Arc<KeyValueStore>,
        cluster: Arc<Cluster>,
        skew_guard: SkewGuard,
    ) -> Self {
        let InitialFacts { standing, has_named_seeds, was_unsynced } = facts;
        let has_copy = skew_guard.clock().latest() > 0;
        Readiness {
            verdict: AtomicU8::new(0),
            state: Mutex::new(State { standing, has_copy, ..State::default() }),
            has_named_seeds,
            was_unsynced,
            timeout,
            own_run_id: cluster.own_run_id(),
            store,
            cluster,
            skew_guard,
        }
    }

    /// Ends the bootstrap if it can, and refreshes the verdict. Runs when a link or the member list
    /// changes, and once a second to notice timeouts.
    pub(crate) fn update(&self) {
        let mut assessment = self.assess();
        let has_news = assessment.update_standing();

        let mut verdict = 0;
        if assessment.lacks_data() {
            verdict |= CATCHING_UP;
        }
        if assessment.fence_reason().is_some() {
            verdict |= FENCED;
        }
        if assessment.may_have_unknown_members() {
            verdict |= MEMBERS_UNKNOWN;
        }

        // Store it under the locks, so that a slower thread cannot overwrite a newer verdict.
        self.verdict.store(verdict, Ordering::SeqCst);

        // Unlock first: a waiting thread may lock `members` while it holds the waiters' mutex.
        drop(assessment);
        self.cluster.waiters().wake_all();

        // The peers may be waiting for this news.
        if has_news {
            let links = self.cluster.links();
            for link in links.values().filter(|link| link.peer.connected_id().is_some()) {
                link.peer.wake();
            }
        }
    }

    fn assess(&self) -> Assessment<'_> {
        Assessment {
            roster: Roster::lock(&self.cluster),
            state: lock(&self.state),
            readiness: self,
        }
    }

    /// Returns whether the cached verdict has one of these flags.
    #[inline]
    fn has_any(&self, flags: u8) -> bool {
        self.verdict.load(Ordering::SeqCst) & flags != 0
    }
}
