//! Hands this node's last writes to its peers before a graceful stop.
//!
//! Replication is asynchronous, so when node A replies `OK` it may have the only copy of the write.
//! Before A stops, it notes the offset after its newest change, and waits until every peer that it
//! can reach has acknowledged up to that offset.
//!
//! A peer that is down can later get A's writes from any other node that has them. So the stop does
//! not wait for such a peer, unless A has the only copy of a write.
//!
//! # The goodbye
//!
//! An acknowledgement may come from a process that has ended since. Suppose that the in-memory
//! node B has just restarted, and A's idle link has not noticed. If A stopped now, the last copy of
//! all keys would be gone. So each link ends with `PEER GOODBYE`. A dead process cannot answer it,
//! and the link then finds the successor, and sends it the data.
//!
//! If A is in memory, the goodbye also lets its peers drop it as a member, even if its address
//! disappears with its container.
//!
//! # Giving up on a peer
//!
//! A concludes that B is down only from attempts that began during the stop, because B may have
//! started just before it. The attempts start over if another node turns up at B's address.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use log::{info, warn};

use super::changes::ChangeOffset;
use super::cluster::Cluster;
use super::link::handle::LinkHandle;
use super::waiters::POLL_INTERVAL;
use crate::base::locks::lock;
use crate::base::numbers::format_count;
use crate::base::reason::Cause;
use crate::config::SeedSource;
use crate::peers::handshake::handler::PeerHandler;
use crate::peers::identity::{Incarnation, LinkId};
use crate::peers::link::protocol::Target;
use crate::peers::link::status::PeerState;
use crate::peers::members::entry::ListEntry;
use crate::peers::members::list::MemberList;

/// How often a graceful stop dials a peer that is down, while no peer has this node's last writes.
const REDIAL_INTERVAL: Duration = Duration::from_millis(100);

/// How long a graceful stop waits for the answer to a goodbye. The machine of a dead process resets
/// the connection within a round trip, so a peer that takes longer is probably paused.
const GOODBYE_TIMEOUT: Duration = Duration::from_millis(500);

/// An entry of the member list that a graceful stop may have to wait for.
struct DrainingPeer {
    entry: ListEntry,
    /// `None` while the link's thread cannot be started. The maintenance thread keeps trying.
    link: Option<DrainingLink>,
    /// False if the peer has been partitioned.
    may_dial: bool,
    /// Whether a node should be running at the entry's address. True for a member and for a seed
    /// from `--peer`. False for a default seed and for a [`ListEntry::Probe`].
    is_expected: bool,
    /// Whether the peer is bootstrapping, and this node can end that.
    awaits_copy: bool,
}

/// A link, and how long a graceful stop lets it try to connect.
struct DrainingLink {
    handle: Arc<LinkHandle>,
    /// The link's count of failed attempts once it has tried each of the peer's addresses again.
    give_up_at_failures: u64,
    /// Whether the first of those attempts was already in flight when they were allowed.
    includes_old_attempt: bool,
    /// The last process to which a goodbye was due, and since when.
    goodbye: Option<(Incarnation, Instant)>,
}

impl DrainingLink {
    fn new(handle: &Arc<LinkHandle>, entry: &ListEntry, end_offset: ChangeOffset) -> Self {
        let mut link = DrainingLink {
            handle: Arc::clone(handle),
            give_up_at_failures: 0,
            includes_old_attempt: false,
            goodbye: None,
        };
        link.renew_attempts(entry);

        handle.request_goodbye(end_offset);
        link.update_goodbye();
        link
    }

    /// Allows the link one more attempt at each address of `entry`.
    fn renew_attempts(&mut self, entry: &ListEntry) {
        let (failures, is_attempt_in_flight) = self.handle.peer.attempts();
        self.give_up_at_failures = failures + entry.addresses().len() as u64;
        self.includes_old_attempt = is_attempt_in_flight;
    }

    fn has_attempts_left(&self) -> bool {
        let failures = self.handle.peer.failures();

        // An old attempt may have found the port closed before the peer started, so repeat it. A
        // timeout is different: the peer was still silent during the stop.
        if self.includes_old_attempt && !self.has_failed_with(Cause::Timeout) {
            return failures <= self.give_up_at_failures;
        }
        failures < self.give_up_at_failures
    }

    /// Starts the timeout if a goodbye to another process has become due.
    fn update_goodbye(&mut self) {
        let status = self.handle.status();
        if status.is_goodbye_due()
            && let Some(peer) = status.incarnation
            && self.goodbye.is_none_or(|(earlier_peer, _)| earlier_peer != peer)
        {
            self.goodbye = Some((peer, Instant::now()));
        }
    }

    /// Returns whether the peer has the writes before `end_offset`, and its goodbye is done.
    fn has_handed_over(&self, end_offset: ChangeOffset) -> bool {
        let status = self.handle.status();
        let has_timed_out = self.goodbye.is_some_and(|(peer, due_at)| {
            status.incarnation == Some(peer) && due_at.elapsed() >= GOODBYE_TIMEOUT
        });
        status.has_acked(end_offset) && (!status.is_goodbye_due() || has_timed_out)
    }

    /// Returns whether the peer has had the writes before `end_offset` during this stop. That
    /// includes a peer that is stopping too, or a whole cluster could not stop quickly.
    fn has_had_copy(&self, end_offset: ChangeOffset, members: &MemberList) -> bool {
        let is_stopping_too =
            self.goodbye.is_some_and(|(peer, _)| members.has_said_goodbye(peer.node_id));
        let has_answered = self.handle.status().goodbye_answered_by.is_some();
        is_stopping_too || has_answered || self.has_handed_over(end_offset)
    }

    fn is_connected(&self) -> bool {
        self.handle.peer.connected_id().is_some()
    }

    fn has_failed_with(&self, cause: Cause) -> bool {
        let state = self.handle.peer.state();
        matches!(state, PeerState::Connecting(Some(reason)) if reason.cause() == cause)
    }
}

impl DrainingPeer {
    fn has_attempts_left(&self) -> bool {
        self.link.as_ref().is_none_or(DrainingLink::has_attempts_left)
    }

    /// Returns how many of the writes before `end_offset` the peer is not known to have.
    fn count_unacked(&self, end_offset: ChangeOffset) -> u64 {
        let acked = self.link.as_ref().and_then(|link| link.handle.status().acked);
        end_offset.0.saturating_sub(acked.unwrap_or_default().offset.0)
    }

    /// Returns whether the peer has the writes before `end_offset`, or more waiting would not get
    /// them there.
    fn is_drained(&self, end_offset: ChangeOffset) -> bool {
        if !self.may_dial {
            return true;
        }
        let Some(link) = &self.link else { return !self.is_expected };

        if link.has_handed_over(end_offset) && !self.awaits_copy {
            return true;
        }

        match link.handle.peer.state() {
            PeerState::Live | PeerState::Syncing => false,
            // A peer with a full disk never acknowledges everything. It is enough that the link has
            // sent what the peer accepts.
            state if state.is_refused_for(Cause::FullDisk) && link.is_connected() => {
                link.handle.status().replied_offset >= end_offset
            }
            // The handshake has just succeeded, and the state does not show that yet.
            PeerState::Connecting(_) | PeerState::Refused(_) if link.is_connected() => false,
            // The peer may still be running although the connection is gone.
            PeerState::Connecting(_) | PeerState::Refused(_) => !self.has_attempts_left(),
            PeerState::Partitioned => true,
        }
    }

    /// Cuts short the backoff of the link, if it is disconnected.
    fn redial(&self) {
        if let Some(link) = &self.link
            && self.may_dial
            && !link.is_connected()
        {
            link.handle.peer.wake();
        }
    }
}

/// One graceful stop. Only the thread that stops the node uses it, so it needs no lock.
pub(super) struct Drain<'a> {
    cluster: &'a Cluster,
    handler: &'a dyn PeerHandler,
    seed_source: SeedSource,
    /// The writes before this offset should reach the peers.
    end_offset: ChangeOffset,
    peers: BTreeMap<LinkId, DrainingPeer>,
    /// Whether any entry has been [expected](DrainingPeer::is_expected) during the stop. If not,
    /// this node has been running alone, and needs no warning that no peer has its writes.
    has_expected_peer: bool,
    /// Whether a peer has acknowledged all writes, even if it has disconnected since.
    has_first_copy: bool,
}

impl<'a> Drain<'a> {
    /// Notes the writes to hand over. `handler` tells whether a link may dial.
    pub(super) fn new(
        cluster: &'a Cluster,
        handler: &'a dyn PeerHandler,
        seed_source: SeedSource,
    ) -> Self {
        Drain {
            cluster,
            handler,
            seed_source,
            end_offset: cluster.changes().end_offset(),
            peers: BTreeMap::new(),
            has_expected_peer: false,
            has_first_copy: false,
        }
    }

    /// First waits until some peer has the writes, even one that is down now, and then until every
    /// reachable peer has them.
    ///
    /// Returns the addresses of the reachable peers that still lacked writes after `timeout`.
    pub(super) fn wait(mut self, timeout: Duration) -> Vec<String> {
        let deadline = Instant::now() + timeout;
        self.wait_for_first_copy(deadline);
        self.wait_for_reachable_peers(deadline);

        let unreplicated_count = self.count_unreplicated();
        // The last node of the script is on its own, even if it has only just found that out.
        let is_last = self.seed_source == SeedSource::Script && self.peers.is_empty();
        if self.has_expected_peer && !is_last && !self.has_first_copy && unreplicated_count > 0 {
            self.warn_of_unreplicated_writes(unreplicated_count);
        }
        if lock(self.cluster.members()).is_removed() {
            warn!(
                "stopping: this id was removed from the cluster by PEER FORGET; see 'Rejoining a \
                 cluster' in the manual"
            );
        }

        let mut lagging_addresses = Vec::new();
        for peer in self.peers.values() {
            if !peer.is_drained(self.end_offset) {
                lagging_addresses.push(match &peer.link {
                    Some(link) => link.handle.peer.address(),
                    None => peer.entry.preferred_address().to_string(),
                });
            }
        }
        lagging_addresses
    }

    /// Waits until some peer has all writes.
    ///
    /// Whatever state a link is in, its peer may recover in time. So this gives up early only if
    /// this node may not dial any peer that it expects.
    fn wait_for_first_copy(&mut self, deadline: Instant) {
        let mut has_announced_wait = false;

        loop {
            // Compute this before `update`. In the other order, an attempt could fail between the
            // two calls, and this node would announce a wait for a peer that it has just dropped.
            let has_tried_all_peers = !self.peers.is_empty() && self.is_drained();
            self.update();

            let may_wait = self.peers.values().any(|peer| peer.is_expected && peer.may_dial);
            if self.has_first_copy || !may_wait || Instant::now() >= deadline {
                return;
            }
            if has_tried_all_peers && !has_announced_wait {
                has_announced_wait = true;
                info!("waiting for a peer to come back, because none has this node's last writes");
            }

            for peer in self.peers.values() {
                if peer.is_expected || peer.has_attempts_left() {
                    peer.redial();
                }
            }
            self.cluster.waiters().wait_until(REDIAL_INTERVAL, || self.has_copy_elsewhere());
        }
    }

    /// Waits until each peer has all writes, or its link has failed to connect.
    fn wait_for_reachable_peers(&mut self, deadline: Instant) {
        while !self.update_and_check_drained() && Instant::now() < deadline {
            for peer in self.peers.values() {
                if peer.has_attempts_left() {
                    peer.redial();
                }
            }
            self.cluster.waiters().wait_until(POLL_INTERVAL, || self.is_drained());
        }
    }

    /// Returns whether the peers are drained, both before and after an [update](Self::update).
    ///
    /// A link changes the member list first, and counts its failure afterwards. So the list must be
    /// read after the counts, or this node could give up on a link that has just found a successor.
    pub(super) fn update_and_check_drained(&mut self) -> bool {
        let was_drained = self.is_drained();
        self.update();
        was_drained && self.is_drained()
    }

    fn is_drained(&self) -> bool {
        self.peers.values().all(|peer| peer.is_drained(self.end_offset))
    }

    /// Returns whether there is nothing to hand over, or some peer has had all of it.
    fn has_copy_elsewhere(&self) -> bool {
        let members = lock(self.cluster.members());
        let mut links = self.peers.values().filter_map(|peer| peer.link.as_ref());
        self.end_offset.0 == 0 || links.any(|link| link.has_had_copy(self.end_offset, &members))
    }

    /// Returns the number of writes that no peer has acknowledged.
    fn count_unreplicated(&self) -> u64 {
        let counts = self.peers.values().map(|peer| peer.count_unacked(self.end_offset));
        counts.min().unwrap_or(self.end_offset.0)
    }

    /// Rebuilds `peers` from the member list, and notes whether a peer has all writes.
    /// Handshakes go on during a stop, so entries and links may have come and gone.
    fn update(&mut self) {
        let entries = lock(self.cluster.members()).by_link.clone();
        let handles = self.cluster.links();
        let mut previous_peers = mem::take(&mut self.peers);

        let is_complete = self.handler.hello_template().is_ok_and(|own| !own.is_bootstrapping());

        for (link_id, entry) in entries {
            let previous = previous_peers.remove(&link_id);
            let has_new_id = previous.as_ref().is_some_and(|peer| peer.entry.id() != entry.id());
            let previous_link = previous.and_then(|peer| peer.link);
            let link = handles.get(&link_id).map(|handle| match previous_link {
                Some(mut link) if Arc::ptr_eq(&link.handle, handle) => {
                    // A restarted in-memory node takes two attempts. The first turns its old entry
                    // back into a seed, and the second turns the seed into the new member.
                    if has_new_id {
                        link.renew_attempts(&entry);
                    }
                    link.update_goodbye();
                    link
                }
                _ => DrainingLink::new(handle, &entry, self.end_offset),
            });

            // An entry can lack a link for two reasons. If the link's thread could not be started,
            // the link was discarded and will be created again, so keep the entry. Otherwise this
            // node has never started its links, and has nothing to hand over.
            if link.is_none() && !self.cluster.has_discarded_link() {
                continue;
            }

            let is_expected = match entry {
                ListEntry::Node(_) => true,
                ListEntry::Seed { .. } => self.seed_source != SeedSource::Script,
                ListEntry::Probe { .. } => false,
            };
            let may_dial =
                matches!(self.handler.table().member_target(link_id), Target::Addresses(_));

            let awaits_copy = match &entry {
                ListEntry::Node(node) => is_complete && !node.may_be_complete(),
                ListEntry::Seed { .. } | ListEntry::Probe { .. } => false,
            };

            // A default seed that is silent may be a paused node, which the user expects to get
            // the writes.
            let is_silent = link.as_ref().is_some_and(|link| link.has_failed_with(Cause::Timeout));
            self.has_expected_peer |= is_expected || is_silent;
            let peer = DrainingPeer { entry, link, may_dial, is_expected, awaits_copy };
            self.peers.insert(link_id, peer);
        }

        self.has_first_copy |= self.has_copy_elsewhere();
    }

    fn warn_of_unreplicated_writes(&self, count: u64) {
        let writes = format_count(count, "write");
        let members = lock(self.cluster.members());
        let consequence = if !members.identity.is_durable {
            "this node has no data directory, so any data that only it has is lost"
        } else if members.is_removed() {
            "keep this node's data directory, and rescue its data as in 'Rejoining a cluster' in \
             the manual"
        } else {
            "keep this node's data directory, and start the node again to replicate its data, or \
             to run PEER FORGET if its peers are gone for good"
        };
        drop(members);

        warn!("stopping with {writes} that no peer is known to have; {consequence}");
    }
}
