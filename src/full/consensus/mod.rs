//! # Consensus: Raft mode
//!
//! A counter is at 0, and two clients send `INCR` to different nodes. If each node added one to its
//! own copy, both would store 1, and one increment would be lost. The versions of an eventual
//! cluster ([`crate::replication`]) cannot help: they decide which of two concurrent writes wins,
//! but neither write sees the other. To count correctly, the nodes have to agree on one order of
//! all writes before they acknowledge any. This is the *consensus* problem.
//!
//! With `--raft`, the cluster is *linearizable*: it behaves like a single node that executes one
//! request at a time. A read never returns an older value than an earlier read did. With the
//! default `--fsync always`, an acknowledged write survives as long as a majority of the disks do.
//! A client can give up the guarantee for its own reads by sending `READONLY`.
//!
//! The guarantee is about single requests. Two clients that each `GET` the counter and then `PUT`
//! the sum can still lose an update, as they can on one node. They need `INCR`, a script, or a
//! transaction with `WATCH`.
//!
//! The algorithm is Raft, which [`crate::raft`] implements on its own. This module makes the store
//! its state machine, and gives it threads, sockets and a disk. "Paper" and "dissertation" refer to
//! the two sources that are listed there.
//!
//! ## The idea
//!
//! One node is the *leader*, and its log defines the order of all writes. The leader sends its log
//! to the *followers*. An entry of the leader's own term is *committed* once a majority has it on
//! disk, and all earlier entries with it. Every node *applies* the committed entries to its store,
//! in order.
//!
//! ```text
//! client ─► leader: evaluate, append to the log in memory ──► AppendEntries to each follower
//!                   │                                              │ append, fsync
//!                   ▼ fsync, in parallel                           ▼
//!                   the entry is on a majority of disks ◄──── "accepted up to 7"
//!                   │
//!                   ▼ committed ─► reply OK, and apply to the store
//! ```
//!
//! When the leader stops responding, a follower asks the other nodes to elect it for a new *term*.
//! Each node votes once per term, and only for a candidate whose log is at least as up to date as
//! its own. Any two majorities have a node in common, so the new leader has every committed entry.
//!
//! On the wire, AppendEntries is `PEER APPEND` and RequestVote is `PEER VOTE`.
//!
//! ## The path of a write
//!
//! These are the functions that a `SET` on the leader passes through. The connection calls
//! [`session`] twice: once for the request, and once when its batch of requests ends. Indentation
//! shows who calls whom. The *replica* is this node's [`crate::raft::Replica`], and the *open
//! entry* is the next entry of the log, to which the leader is still adding writes.
//!
//! ```text
//! function                      file                           what it does
//! [the client's thread, on the leader]
//! write                         session.rs                     gets the SET from the connection
//!  add_write                    session.rs                     passes it to the batch
//!   write                       clients/batch.rs               waits until there is a leader
//!    write_as_leader            clients/batch.rs               notes the entry to wait for
//!     try_add_to_open_entry     clients/batch.rs               offers the write to the replica
//!      try_propose              clients/forward.rs             locks it, and checks for room
//!      add_to_open_entry        state_machine/evaluate.rs      evaluates the write, and adds it
//! finish_batch                  session.rs                     runs before any reply is sent
//!  finish                       clients/batch.rs               ends the batch of requests
//!   wait_for_majority           clients/batch.rs               waits for writes, then for reads
//!    wait_for_writes            clients/batch.rs               fails the batch if a write fails
//!     wait_until_committed      clients/batch.rs               knows the entries of the batch
//!      wait_until               driver.rs                      sleeps until they are committed
//!
//! [the thread `raft-log`, on the leader]
//! seal_and_persist              driver.rs                      runs whenever there are new writes
//!  seal_open_entry              state_machine/store_replica.rs hands the entry to Raft
//!  persist_log                  driver.rs                      waits for the leader's disk
//!
//! [each link's thread, on the leader, at the same time]
//! next_requests                 link_protocol.rs               runs whenever the link is free
//!  choose_request               link_protocol.rs               asks the replica what to send
//!   next_append_entries         state_machine/store_replica.rs seals it, if `raft-log` has not
//!  persist_hard_state           driver.rs                      waits until the term is on disk
//!
//! [the thread of the leader's connection, on a follower]
//! handle                        peer_requests.rs               gets the AppendEntries
//!  handle_append_entries        peer_requests.rs               takes these three steps:
//!   handle_append_entries       ../raft/follower.rs            1. appends the entry in memory
//!   persist_log                 driver.rs                      2. waits for the follower's disk
//!   reply_if_durable            ../raft/follower.rs            3. builds the acknowledgment
//!
//! [the link's thread again, on the leader]
//! handle_append_entries_reply   link_protocol.rs               gets the acknowledgment
//!  handle_append_entries_reply  ../raft/leader.rs              notes how far the follower is
//!   advance_commit              ../raft/leader.rs              commits, and so ends the wait
//!
//! [the thread `raft-apply`, on every node]
//! apply_entries                 applier.rs                     puts the write into the store
//! ```
//!
//! Each step that changes the replica runs inside `with_store_replica`, in `driver.rs`. That
//! function then wakes the thread that takes the next step. On a follower, `buffer_for_leader` has
//! the request [forwarded](clients::forward) instead, and `finish` waits in the same way.
//!
//! ## The path of a read
//!
//! The leader reads first and confirms its leadership afterwards. A follower waits first.
//!
//! ```text
//! function                      file                           what it does
//! [the client's thread, on the leader]
//! read                          session.rs                     gets the GET from the connection
//!  read_local                   session.rs                     takes these two steps:
//!   prepare_read                clients/batch.rs               1. finds that this node leads,
//!    prepare_leader_read        clients/batch.rs                  notes the leader's term,
//!    apply_entries_if_needed    applier.rs                        and applies what is committed
//!   lock_for_read               ../store/locked_key.rs         2. looks the key up
//! finish_batch                  session.rs                     runs before any reply is sent
//!  finish                       clients/batch.rs               ends the batch of requests
//!   wait_for_majority           clients/batch.rs               takes these two steps:
//!    request_proof              clients/batch.rs               1. finds that a round is needed,
//!     start_read_round          ../raft/read_index.rs             and gives it to the links
//!    wait_until_confirmed       clients/batch.rs               2. knows the round of the batch,
//!     wait_until                driver.rs                         and sleeps until it is confirmed
//!
//! [the client's thread, on a follower, before it looks the key up]
//! prepare_read                  clients/batch.rs               finds that this node does not lead
//!  prepare_follower_read        clients/batch.rs               asks once for the whole batch
//!   wait_for_read_index         clients/forward.rs             takes these two steps:
//!    send_to_leader             clients/forward.rs             1. gets a read round and an index
//!    wait_until                 driver.rs                      2. waits for both
//! ```
//!
//! ## The rules
//!
//! For each rule, `tests/mutants/raft` has patches that break it, and each names the test that then
//! fails. Comments cite the rules by name. [`clients::forward`] adds the rules of forwarding, and
//! [`crate::raft::state_transfer`] those of a state transfer.
//!
//! - **The hard-state rule.** *The hard state (term and vote) is on disk before any message reveals
//!   it.* A node that forgot its vote in a restart could vote twice, and so elect two leaders in
//!   one term.
//! - **The acknowledgment rule.** *A follower acknowledges entries only once they are durable, and
//!   only up to the last entry of the request. The leader, too, counts itself only for durable
//!   entries.* If a follower reported the end of its own log instead, it could acknowledge entries
//!   that differ from the leader's.
//! - **The election rule.** *A node votes only for a candidate whose log is at least as up to date
//!   as its own (paper §5.4.1). A candidate starts an election only after winning a pre-vote
//!   (dissertation §9.6).* Without the pre-vote, a partitioned node would return with an inflated
//!   term and depose a working leader.
//! - **The own-term rule.** *A leader commits by counting replicas only for entries of its own
//!   term.* An entry of an earlier term can be replaced even after a majority has stored it (paper,
//!   Figure 8).
//! - **The truncation rule.** *A follower truncates its log only where it conflicts with the
//!   leader's (paper §5.3), and never removes a committed entry.* Otherwise a delayed AppendEntries
//!   could remove entries that the follower has already acknowledged.
//! - **The check-quorum rule.** *A leader steps down when it loses contact with a majority
//!   (dissertation §6.2).* Otherwise it would keep accepting requests that it can never commit.
//!   `raft/check_quorum.rs` says what counts as contact.
//! - **The single-change rule.** *The membership changes by one node at a time (dissertation
//!   §4.1).* With two changes at once, the old and the new membership could have majorities with no
//!   node in common.
//! - **The ReadIndex rule.** *The reply to a read is sent only after a majority has confirmed that
//!   the leader was still the leader when the read arrived (ReadIndex, paper §8).* A leader that
//!   was paused does not know that it has been replaced, and would return stale values. The commit
//!   of a write in the same batch is such a confirmation. After `READONLY`, a node that is not a
//!   ready leader skips this, and answers from its own store.
//! - **The apply rule.** *Only committed entries are applied.* Any other entry may still be
//!   replaced.
//! - **The failed-disk rule.** *After a failed write or fsync, a node steps down, and acknowledges
//!   nothing until its disk has recovered.* The leader relies on what each node claims to have on
//!   disk.
//!
//! If a follower needs entries that the leader no longer has in memory, the leader sends it the
//! differences between their stores instead: see [`state_machine::transfer`].
//!
//! ## What is left out
//!
//! Joint consensus (paper §6), leader leases for reads (paper §8), and the client sessions that
//! would make it safe to retry a write (paper §8).
//!
//! ## Threads
//!
//! A *link* is the connection that this node keeps open to one peer.
//!
//! | thread | job |
//! |---|---|
//! | `raft` | Runs the timers. Also promotes learners, checks the disk, and starts links. |
//! | `raft-log` | Seals the leader's open entry, and writes the write-ahead log (WAL) to disk. |
//! | `raft-apply` | Applies committed entries to the store. |
//! | `raft-seeds` | Asks the `--peer` addresses whether they belong to a cluster. |
//! | `survey` | Asks one of those addresses, and then ends. |
//! | one per link | Sends this node's requests to one peer ([`crate::peers::link::worker`]). |
//! | one per connection | Handles the requests of one client or peer, and waits for their outcome. |
//!
//! ## The parts and their locks
//!
//! Read [`crate::raft`] first. [`state_machine`] says what its entries mean to the store. Neither
//! has threads or does I/O. [`Consensus`] connects the following parts, which do. Each has private
//! fields, and uses only the parts above it.
//!
//! | part | file | owns | lock |
//! |---|---|---|---|
//! | `Links` | `links` | the connections to the peers, and their addresses | `members`, `links` |
//! | `ForwardQueue` | `clients::forward_queue` | the requests on their way to the leader | its own |
//! | `Driver` | `driver` | the replica, its WAL, and the threads that wait for it | the replica's lock, `waiters` |
//! | `Applier` | `applier` | all changes to the store | `turnstile`, `apply_lock` |
//! | `Forwarder` | [`clients::forward`] | the retries of requests, and the line of writes at a full leader | that of `waiting_line` |
//! | `Creation` | [`creation`] | what a node knows before it has a cluster | `founding`, `waiting_for` |
//! | `SecondClusterGuard`, `TwinGuard`, `Surveyor` | [`creation`] | the checks for a cluster that should not exist | `warned_by` |
//! | `Refusals` | [`report`] | the errors of an unavailable cluster, and their counts | none |
//!
//! [`crate::node`](crate::node#lock-order) gives the order in which these locks are taken.
//!
//! ## The code that uses the parts
//!
//! The first four files implement the traits through which the node uses either mode.
//! [`crate::replication`] has a counterpart of each, so the two modes can be compared file by file.
//! For what only Raft mode has, such as the cluster's id or a survey, the node uses the trait
//! [`RaftQueries`](crate::node::mode::RaftQueries).
//!
//! | file | what it handles |
//! |---|---|
//! | [`session`] | a client's reads and writes, with the help of [`clients`] |
//! | [`replicator`] | what the node asks of the mode: start, stop, report, serve a peer's request |
//! | [`link_protocol`] | what this node sends on its connection to a peer |
//! | [`peer_handler`] | what happens when a peer introduces itself |
//! | [`expiry`] | which expired keys the leader deletes with one commit |
//! | `log_budget` | how much memory the log may take |
//! | `peer_requests` | the requests that this node receives from peers |
//! | `ticker` | the timers, and whatever else no message triggers |
//! | `member_changes` | when nodes join and leave |
//! | `call_back` | which followers cannot dial their leader |
//! | `departure` | how a node that is stopped or removed leaves no write in doubt |
//! | [`wal_format`], `snapshot_hooks`, `recovery` | what is written to disk, and how it is read back |

mod applier;
mod call_back;
pub mod clients;
pub mod creation;
mod departure;
mod driver;
mod expiry;
mod link_protocol;
mod links;
pub(crate) mod log_budget;
mod member_changes;
mod peer_handler;
mod peer_requests;
mod recovery;
mod replicator;
pub mod report;
mod session;
mod snapshot_hooks;
pub mod state_machine;
mod ticker;
mod waiters;
mod wakeups;
pub mod wal_format;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use self::applier::Applier;
use self::call_back::CallBacks;
use self::clients::batch::ClientBatch;
use self::clients::forward::Forwarder;
use self::clients::forward_queue::ForwardQueue;
use self::creation::Creation;
use self::creation::second_cluster::SecondClusterGuard;
use self::creation::seeds::Surveyor;
use self::creation::twins::TwinGuard;
use self::departure::Departure;
use self::driver::Driver;
use self::link_protocol::RaftLinkProtocol;
use self::links::Links;
use self::peer_handler::RaftPeerHandler;
use self::peer_requests::PeerRequests;
use self::report::recorded_link::RecordedLink;
use self::report::recorder::Recorder;
use self::report::unavailable::Refusals;
use self::snapshot_hooks::RaftSnapshotHooks;
use self::ticker::Ticker;
use crate::base::error::{Error, Result};
use crate::base::random::random_id;
use crate::config::Configuration;
use crate::durability::write_ahead_log::WriteAheadLog;
use crate::peers::identity::{Incarnation, LinkId, advertised_address};
use crate::peers::link::dialer::Dialer;
use crate::peers::link::inbound::InboundPeer;
use crate::peers::link::status::PeerHandle;
use crate::peers::link::worker;
use crate::raft::{PersistentState, Replica};
use crate::store::KeyValueStore;

/// The parts of a Raft node. This type connects them, starts their threads, and is the node's
/// [`replicator`]. It has no state of its own, and no part refers back to it.
pub struct Consensus {
    configuration: Configuration,
    links: Arc<Links>,
    driver: Arc<Driver>,
    applier: Arc<Applier>,
    forwarder: Arc<Forwarder>,
    creation: Arc<Creation>,
    guard: Arc<SecondClusterGuard>,
    surveyor: Arc<Surveyor>,
    refusals: Arc<Refusals>,
    peer_handler: Arc<RaftPeerHandler>,
    call_backs: CallBacks,
}

/// Starting and stopping.
impl Consensus {
    /// Creates the Raft state of a node from what was recovered from its data directory. No thread
    /// runs until [`Consensus::start_threads`] is called.
    pub fn new(
        configuration: &Configuration,
        incarnation: Incarnation,
        store: Arc<KeyValueStore>,
        wal: Arc<WriteAheadLog>,
        persistent_state: PersistentState,
    ) -> Arc<Self> {
        let id = incarnation.node_id;
        let options = &configuration.replication;
        let election_timeout_ms = configuration.raft.election_timeout.as_millis() as u64;
        let now_ms = 0;
        let mut replica =
            Replica::new(id, persistent_state, election_timeout_ms, random_id(), now_ms);
        replica.set_retained_log_bytes(log_budget::retained_log_bytes(configuration));
        let recorder = options.fault_injection.then(|| Recorder::new(&replica));

        let links = Arc::new(Links::new(configuration, incarnation));
        let queue = Arc::new(ForwardQueue::default());
        let driver = Arc::new(Driver::new(replica, wal, links.clone(), queue.clone(), recorder));
        let applier = Arc::new(Applier::new(driver.clone(), store.clone()));
        let timeout = configuration.raft.request_timeout;
        let forwarder = Arc::new(Forwarder::new(
            driver.clone(),
            links.clone(),
            applier.clone(),
            queue,
            timeout,
        ));

        let creation = Arc::new(Creation::new(driver.clone()));
        let guard = Arc::new(SecondClusterGuard::new(driver.clone(), store));
        let threads = driver.threads().clone();
        let surveyor = Arc::new(Surveyor::new(
            configuration,
            links.clone(),
            creation.clone(),
            guard.clone(),
            threads,
        ));

        let refusals =
            Arc::new(Refusals::new(driver.clone(), links.clone(), creation.clone(), guard.clone()));
        let peer_handler = Arc::new(RaftPeerHandler {
            driver: driver.clone(),
            links: links.clone(),
            creation: creation.clone(),
            guard: guard.clone(),
            twins: TwinGuard::new(driver.clone()),
            refusals: refusals.clone(),
            seeds: options.seeds.clone(),
        });

        Arc::new(Consensus {
            configuration: configuration.clone(),
            links,
            driver,
            applier,
            forwarder,
            creation,
            guard,
            surveyor,
            refusals,
            peer_handler,
            call_backs: CallBacks::default(),
        })
    }

    /// Lets this node create a cluster together with others, as `--bootstrap-expect count` does.
    /// Must be called before [`Consensus::start_threads`].
    pub(crate) fn expect_founders(&self, count: u16) {
        self.creation.expect_founders(count);
    }

    /// Starts the links and threads of a node that listens at `listening`. Creates a new cluster if
    /// the data directory is new and no `--peer` was given.
    ///
    /// Returns the address that this node advertises to its peers.
    pub fn start_threads(self: &Arc<Self>, listening: SocketAddr) -> Result<String> {
        let options = &self.configuration.replication;
        let address =
            advertised_address(options.advertise.as_deref(), listening).map_err(Error::Fatal)?;
        self.prepare_start(&address)?;

        let consensus = Arc::clone(self);
        let start_link = move |link_id| consensus.start_link(link_id);
        let mut ticker = self.new_ticker();
        ticker.update_links(&start_link);

        let threads = self.driver.threads();
        threads.spawn("raft", move || ticker.run(start_link))?;
        let driver = Arc::clone(&self.driver);
        threads.spawn("raft-log", move || driver.run_log_writer())?;
        let applier = Arc::clone(&self.applier);
        threads.spawn("raft-apply", move || applier.run())?;
        if !options.seeds.is_empty() {
            let surveyor = Arc::clone(&self.surveyor);
            threads.spawn("raft-seeds", move || surveyor.run())?;
        }

        Ok(address)
    }

    /// The part of the start that comes before Raft's own threads. `address` is the advertised one.
    fn prepare_start(&self, address: &str) -> Result<()> {
        self.links.set_advertised_address(address.into());

        let is_new = self.driver.members().nodes.is_empty();
        if !is_new {
            self.guard.handle_restart();
        } else if self.configuration.replication.seeds.is_empty() {
            self.creation.create_alone(address)?;
        }
        Ok(())
    }

    /// Spawns the thread of a link, and returns the handle through which to reach it.
    fn start_link(&self, link_id: LinkId) -> io::Result<Arc<PeerHandle>> {
        // The link has no address until it first dials.
        let peer = Arc::new(PeerHandle::new(link_id, ""));
        let protocol = self.new_link_protocol(Arc::clone(&peer));
        let protocol = RecordedLink::new(protocol, Arc::clone(&self.driver));
        let handler = Arc::clone(&self.peer_handler);
        let dialer = Dialer::new(protocol, handler, Arc::clone(&peer), random_id());

        let driver = Arc::clone(&self.driver);
        let now_ms = move || driver.now_ms();
        worker::start(dialer, &self.configuration, self.driver.threads(), now_ms)?;
        Ok(peer)
    }
}

/// Handing each thread the parts that it needs.
impl Consensus {
    fn new_batch(&self) -> ClientBatch {
        ClientBatch::new(
            Arc::clone(&self.driver),
            Arc::clone(&self.applier),
            Arc::clone(&self.forwarder),
            Arc::clone(&self.refusals),
        )
    }

    fn departure(&self) -> Departure<'_> {
        Departure { driver: &self.driver, links: &self.links }
    }

    fn new_ticker(&self) -> Ticker {
        Ticker::new(
            Arc::clone(&self.driver),
            Arc::clone(&self.links),
            Arc::clone(&self.refusals),
            self.configuration.fsync,
        )
    }

    fn new_link_protocol(&self, peer: Arc<PeerHandle>) -> RaftLinkProtocol {
        RaftLinkProtocol::new(
            Arc::clone(&self.driver),
            Arc::clone(&self.links),
            Arc::clone(self.forwarder.queue()),
            Arc::clone(self.applier.store()),
            peer,
        )
    }

    #[inline]
    fn peer_requests<'a>(&'a self, from: &'a InboundPeer) -> PeerRequests<'a> {
        PeerRequests {
            from,
            driver: &self.driver,
            applier: &self.applier,
            creation: &self.creation,
            forward_queue: self.forwarder.queue(),
            reply_timeout: self.configuration.limits.link_reply_timeout,
            script_time_slice: clients::run_scripts::TIME_SLICE,
        }
    }

    /// Returns what adds Raft's own state to a snapshot of the store.
    pub(crate) fn snapshot_hooks(&self) -> RaftSnapshotHooks {
        RaftSnapshotHooks::new(Arc::clone(&self.driver))
    }
}

#[cfg(test)]
mod tests;
