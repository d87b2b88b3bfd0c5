//! # Eventual mode: asynchronous multi-leader replication
//!
//! A client runs `PUT name Dylan` on node A while the network to node B is down. A stores the value
//! and replies `OK` anyway. When the network recovers, B must end up with the same value as A, even
//! if one of B's clients wrote `name` in the meantime. This guarantee is *eventual consistency*:
//! once writes stop and the nodes can talk, they all converge to the same data. The design is from
//! the family of DeCandia et al., "Dynamo" (2007), with *last write wins* to resolve conflicts.
//!
//! # Two ways for a write to travel
//!
//! A node has one *link* to each other member: a worker thread with its own socket and its own
//! crossbeam channel.
//!
//! ```text
//! client ─► store the record, reply OK
//!              │ "name" has changed
//!              ▼
//!           channel ─► worker: read the record of "name" ─► PEER MERGE ─► peer: merge
//!                      worker: compare digests, send what is missing ──► peer: merge
//! ```
//!
//! The fast way is the channel ([`changes`]). Each write sends its key to every link, and the
//! worker drains the channel and sends the *current* record of each key. So a key that changes
//! often is sent once per batch.
//!
//! The reliable way is *anti-entropy* ([`crate::peers::anti_entropy`]): the link compares digests
//! with its peer and sends whatever the peer is missing. It does so on every new connection, after
//! its channel has overflowed, after this node has received any batch from another node, and
//! otherwise once a minute. That repairs lost messages, routes writes around a broken link through
//! a third node, and fills an empty node.
//!
//! # Why the nodes converge
//!
//! A merge keeps the record with the larger version, whatever the order of arrival and however
//! often a record arrives ([`crate::store`]). So two nodes that have received the same records are
//! equal, and it is enough that every record arrives eventually. A received record never enters a
//! channel, so records cannot circulate forever.
//!
//! Deletes are the hard part. A delete is a record too, a *tombstone*, but it cannot be kept
//! forever. It is dropped once no member can hold or send an older value
//! ([`tombstones::stability`]).
//!
//! # Invariants
//!
//! - A write never waits for a peer to acknowledge it, unless the client asks with `WAIT`. A node
//!   that has just started may hold back some commands briefly ([`readiness`]).
//! - A write gets its timestamp and enters the channels while its shard is locked. So a worker that
//!   receives the key finds the write, and so does an anti-entropy round that starts later.
//! - A link has one exchange in flight at a time, and TCP delivers in order. So no record that a
//!   link has sent arrives after a later anti-entropy round on the same connection.
//! - When A dials B again, B closes A's older connections and merges no more records from them. So
//!   a delayed batch cannot revive a key whose tombstone has been dropped.
//!
//! # What is left out
//!
//! If two clients write the same key on two nodes at the same time, both get `OK`, and the write
//! with the smaller version is lost. Avoiding that takes consensus ([`crate::consensus`]) or data
//! types that merge (CRDTs). `WAIT` only counts the peers that have a write; it does not make the
//! store linearizable.
//!
//! In-memory nodes lose a write when every node that has it stops. An in-memory node also forgets
//! its last timestamp when it restarts. If that timestamp was ahead of the wall clock (by at most
//! `--max-clock-skew`) and the node can reach no peer, an old write can win over a new one.
//!
//! # Where to start reading
//!
//! Follow a write: [`writer`] stores it, [`changes`] carries its key to each peer's worker, the
//! worker in [`link`] sends the record, and the peer merges it in [`receive`]. None of this code
//! uses sockets, threads or clocks ([`host`] supplies those), so `tests/simulation` can replay any
//! sequence of faults from a seed. The scripts in `tests/simulation/eventual/scripts/` show the
//! code at work, message by message.
//!
//! The state is divided among parts with private fields. A part uses only those above it:
//!
//! | part | owns | file |
//! |---|---|---|
//! | [`Cluster`] | the members, the links' handles and channels, the inbound connections | [`cluster`] |
//! | [`SkewGuard`] | the limit on the timestamps of other nodes | [`clock_skew`] |
//! | [`TombstoneCollector`] | the decision when a tombstone may be dropped | [`tombstones`] |
//! | [`Writer`] | the five steps of a client's write | [`writer`] |
//! | [`Readiness`] | the decision whether this node may serve a request | [`readiness`] |
//! | [`MembershipSaver`] | what a restart must remember about the cluster | [`member_storage`], with [`refused_polls`] |
//!
//! [`ReplicationManager`] holds the parts together, and each kind of thread reaches them through
//! it:
//!
//! | thread | its code |
//! |---|---|
//! | a client's connection | [`session`], with [`transaction`] for several keys, and [`flush`] |
//! | a peer's connection | [`peer_handler`] for handshakes, then [`receive`] |
//! | a link's worker | [`link::protocol`] |
//! | `tombstones`, once a second | [`maintenance`] |
//! | any that starts, stops or asks the node | [`replicator`], with [`drain`] and [`report`] |
//!
//! [`presence`] says what an absent node means, and [`steps`] has the lines of `--verbose`.
//!
//! [`crate::node`](crate::node#lock-order) gives the order in which the parts' locks are taken.

mod changed_key;
pub mod changes;
mod clock_skew;
pub mod cluster;
mod drain;
mod flush;
pub mod host;
pub mod link;
mod maintenance;
pub(crate) mod member_storage;
mod peer_handler;
mod presence;
pub mod readiness;
pub mod receive;
mod refused_polls;
pub(crate) mod replicator;
mod report;
mod session;
mod steps;
pub mod tombstones;
mod transaction;
mod waiters;
pub mod writer;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use log::{info, warn};

use crate::base::addresses::parse_id;
use crate::base::error::{Error, Result};
use crate::base::locks::lock;
use crate::base::thread_group::ThreadGroup;
use crate::config::{Configuration, Limits, MEMBERS_MAX, ReplicationOptions, SeedSource};
use crate::peers::identity::{Identity, Incarnation, advertised_address};
use crate::peers::link::dialer::Dialer;
use crate::peers::members::list::MemberList;
use crate::peers::messages::hello::Standing;
use crate::store::KeyValueStore;
use crate::store::version::HybridClock;
use changes::ChangeFeed;
use clock_skew::SkewGuard;
use cluster::{Cluster, NewLink};
use drain::Drain;
use host::Host;
pub use link::protocol::EventualLinkProtocol;
use member_storage::MembershipSaver;
pub use member_storage::{MembershipStorage, SavedMembership};
use readiness::{InitialFacts, Readiness};
pub use report::Counters;
use tombstones::TombstoneCollector;
use writer::Writer;

/// How long a stopping node waits for an answer to a guess. A running node needs milliseconds.
const LAST_GUESS_TIMEOUT: Duration = Duration::from_millis(250);

/// Replicates this node's writes to the other members of its cluster. The threads of all links and
/// of all connections share one manager.
///
/// The manager has no lock of its own. Its methods handle the events that concern several parts: a
/// change of the members, a handshake, a received batch and the passing of a second.
pub struct ReplicationManager {
    /// This node's store.
    pub store: Arc<KeyValueStore>,
    limits: Limits,
    options: ReplicationOptions,
    seed_source: SeedSource,

    /// The members, and the connections to and from them.
    pub cluster: Arc<Cluster>,
    skew_guard: SkewGuard,
    /// Drops the tombstones that no member needs.
    pub tombstones: Arc<TombstoneCollector>,
    /// Executes the clients' writes.
    pub writer: Writer,
    /// Decides whether this node may serve a request.
    pub readiness: Arc<Readiness>,
    saver: MembershipSaver,

    /// Statistics for `INFO` and `/metrics`.
    pub counters: Counters,
}

// Starting and stopping.
impl ReplicationManager {
    /// Creates a manager that has no links yet. Once the node is listening, call
    /// [`Self::advertise`] and then [`Self::start`].
    pub fn new(
        configuration: &Configuration,
        seed_source: SeedSource,
        incarnation: Incarnation,
        store: Arc<KeyValueStore>,
        clock: Arc<HybridClock>,
        storage: Option<MembershipStorage>,
        host: Box<dyn Host>,
    ) -> Arc<Self> {
        let options = &configuration.replication;
        let limits = configuration.limits.clone();

        let saved = load_saved(storage.as_ref(), &clock);
        let identity = Identity::new(incarnation, &options.cluster, storage.is_some());
        let members = restore_members(configuration, identity, &saved);

        let host: Arc<dyn Host> = Arc::from(host);
        let changes = ChangeFeed::new(limits.queue_keys_max);
        let cluster = Arc::new(Cluster::new(members, changes, host.clone()));
        let skew_guard = SkewGuard::new(clock.clone(), options.clock_skew_max, host);
        let tombstones = Arc::new(TombstoneCollector::new(
            store.clone(),
            clock.clone(),
            cluster.clone(),
            options,
            saved.stable_watermark,
        ));
        let writer = Writer::new(store.clone(), clock, cluster.clone(), tombstones.clone());

        // Keys prove no sync, because this node's own clients may have written them.
        let needs_bootstrap = saved.needs_bootstrap || saved.seeds.is_unsynced;
        let facts = InitialFacts {
            standing: if needs_bootstrap { Standing::Searching } else { Standing::Complete },
            has_named_seeds: !options.seeds.is_empty() && seed_source != SeedSource::Script,
            was_unsynced: saved.seeds.is_unsynced,
        };
        let readiness = Arc::new(Readiness::new(
            facts,
            limits.seeds_timeout,
            store.clone(),
            cluster.clone(),
            skew_guard.clone(),
        ));
        let saver = MembershipSaver::new(
            storage,
            options.seeds.clone(),
            cluster.clone(),
            tombstones.clone(),
            readiness.clone(),
        );

        Arc::new(ReplicationManager {
            store,
            limits,
            options: options.clone(),
            seed_source,
            cluster,
            skew_guard,
            tombstones,
            writer,
            readiness,
            saver,
            counters: Counters::default(),
        })
    }

    /// Sets the address at which peers are told to dial this node, given the address on which it
    /// listens. Returns that address for the log, or `nothing` if there is no usable one.
    pub fn advertise(&self, listening: SocketAddr) -> String {
        let address = advertised_address(self.options.advertise.as_deref(), listening);
        let description = address.clone().unwrap_or_else(|_| "nothing".into());
        lock(self.cluster.members()).set_own_address(address);
        description
    }

    /// Starts the links and the maintenance thread, and waits up to [`Limits::seeds_timeout`] for
    /// the first handshakes. The maintenance thread runs in `threads`.
    ///
    /// The wait matters to a node that restarts empty. Its hybrid clock may have been ahead of the
    /// wall clock, and only its peers remember how far. A write that it accepts before it has heard
    /// from one of them could lose against its own writes from before the restart.
    pub fn start(self: &Arc<Self>, threads: &ThreadGroup) -> Result<()> {
        self.start_links();
        self.start_maintenance(threads)?;

        let deadline = Instant::now() + self.limits.seeds_timeout;
        for link in self.cluster.links().values() {
            let is_silent = link.peer.first_attempt.wait(deadline).is_none();
            if is_silent && self.seed_source == SeedSource::Script {
                warn!(
                    "{} is open, but does not answer. If a node is paused there, this one may lack \
                     its keys until it resumes",
                    link.peer.address()
                );
            }
        }

        // A peer may still be checking that this node's previous process has exited, and the peers
        // may yet show that this machine's clock is wrong.
        let remaining = deadline.saturating_duration_since(Instant::now());
        self.cluster.waiters().wait_until(remaining, || {
            self.readiness.refusal_reason().is_none() && self.cluster.host().clock().is_confirmed()
        });

        self.log_known_peers();
        Ok(())
    }

    /// Starts the links to the seeds and to the saved members. From now on deletes leave
    /// tombstones, because a peer may turn up even if the member list is empty.
    pub fn start_links(self: &Arc<Self>) {
        self.readiness.start_discovery();
        self.tombstones.start_keeping();
        self.update_links();
    }

    /// Hands this node's writes over before a graceful stop. Returns the addresses of the reachable
    /// peers that still lacked writes after `timeout`.
    fn hand_over_writes(self: &Arc<Self>, timeout: Duration) -> Vec<String> {
        self.guess_again();

        // A cluster id may have become due since the last save. A failure was reported earlier.
        let _ = self.saver.save();
        Drain::new(&self.cluster, &**self, self.seed_source).wait(timeout)
    }

    /// Lets a stopping node of `run_server.sh` find one that started while it was paused.
    ///
    /// Node A is paused, node B starts, and A gets Ctrl-C. When A resumes, it may close its port
    /// before it has accepted B's guess. Unless A dials B now, A's data ends with its process.
    fn guess_again(self: &Arc<Self>) {
        let guesses = lock(self.cluster.members()).guess_again();
        if guesses.is_empty() {
            return;
        }
        self.update_links();

        let deadline = Instant::now() + LAST_GUESS_TIMEOUT;
        let links = self.cluster.links();
        for link in guesses.iter().filter_map(|link_id| links.get(link_id)) {
            link.peer.first_attempt.wait(deadline);
        }

        // A neighbour that has answered is a member by now. Remove the other guesses, so that a
        // silent one does not hold up the stop.
        let mut members = lock(self.cluster.members());
        members.by_link.retain(|link_id, entry| entry.id().is_some() || !guesses.contains(link_id));
        drop(members);
        self.update_links();
    }
}

// Changes of the membership. Members are added in `peer_handler`.
impl ReplicationManager {
    /// `PEER FORGET`: removes the member with the given address or node id, and bans it for good.
    pub fn forget(self: &Arc<Self>, target: &str) -> Result<()> {
        let mut members = lock(self.cluster.members());
        let name = name_for_log(&members, target);
        members.forget(target)?;

        // There may be nodes that only the banned one knew about. Give them time to dial this one.
        self.tombstones.restart_alone_timer(&members);
        drop(members);

        info!("removed {name} from the cluster");
        self.update_links();

        // Every peer redials at once, and learns of the ban from the reply to its HELLO.
        self.cluster.inbound().close(|_| true);

        self.saver.save().map_err(|error| {
            Error::outcome_unknown(format!(
                "the member is removed, but a restart may bring it back: {error}"
            ))
        })
    }

    /// Brings the links, their workers and the other parts in line with the member list. Call this
    /// after every change of that list.
    fn update_links(self: &Arc<Self>) {
        lock(self.cluster.members()).drop_cluster_id_if_alone();
        let workers = self.cluster.update_links(|| self.tombstones.start_keeping());

        self.readiness.update();
        if let Err(error) = self.saver.save() {
            warn!("cannot save the member list: {error}");
        }

        // An interrupted worker looks up its member again, and exits if there is none.
        for link in workers.to_interrupt {
            link.peer.interrupt();
        }
        for link in workers.to_start {
            self.start_worker(link);
        }
    }

    /// Starts the worker thread that drains the link's queue.
    fn start_worker(self: &Arc<Self>, link: NewLink) {
        let peer = Arc::clone(&link.handle.peer);
        let link_id = peer.link_id;

        // Each link gets its own random sequence, so that links do not all redial at once.
        let random_seed = self.cluster.own_run_id() ^ link_id.0;
        let protocol = EventualLinkProtocol::new(Arc::clone(self), link.handle, link.queue);
        let dialer = Dialer::new(protocol, self.clone(), peer, random_seed);

        if let Err(error) = self.cluster.host().start(dialer) {
            // The maintenance thread notices the missing link, and calls `update_links` again.
            warn!("cannot start a link; trying again: {error}");
            self.cluster.discard_link(link_id);
        }
    }
}

/// Names the `target` of `PEER FORGET`. A node that leaves sends its id, but the user knows it by
/// its address.
fn name_for_log(members: &MemberList, target: &str) -> String {
    let target_id = parse_id(target);
    match members.by_link.values().find(|entry| Some(entry.id_to_forget()) == target_id) {
        Some(entry) => format!("{} ({target})", entry.preferred_address()),
        None => target.to_string(),
    }
}

/// Returns what an earlier run has saved, and advances `clock` past that run's writes.
fn load_saved(storage: Option<&MembershipStorage>, clock: &HybridClock) -> SavedMembership {
    let Some(storage) = storage else {
        return SavedMembership { needs_bootstrap: true, ..SavedMembership::default() };
    };

    // New writes must win over recovered ones, even if the wall clock was set back.
    clock.observe(storage.max_timestamp);
    lock(&storage.last_saved).clone()
}

/// Builds the member list from the `--peer` addresses and from what an earlier run has saved.
fn restore_members(
    configuration: &Configuration,
    identity: Identity,
    saved: &SavedMembership,
) -> MemberList {
    let seeds = &configuration.replication.seeds;
    let dial_policy = configuration.dial_policy();

    let mut members = MemberList::new(identity, seeds, dial_policy, &saved.list, MEMBERS_MAX);
    members.restore_forgotten_seeds(&saved.seeds.forgotten);
    members.cluster_id = saved.seeds.cluster_id;
    members
}

#[cfg(test)]
mod tests;
