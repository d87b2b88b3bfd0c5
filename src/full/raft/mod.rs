//! # The Raft algorithm, on its own
//!
//! Three servers each keep a counter, and any one of them may crash. If all apply the same commands
//! in the same order, they all have the same count. Raft makes them agree on that order.
//!
//! A [`Replica`] is the Raft state of one server. It has no threads, sockets, clocks or files: its
//! caller tells it the time, carries its messages, and stores its records. So a whole cluster can
//! run in one thread:
//!
//! ```
//! use kvstore::internals::raft::{Membership, Payload, PersistentState, Replica, WalRecord};
//!
//! struct Server {
//!     raft: Replica,
//!     disk: Vec<WalRecord>,
//!     /// The state machine. A command is one byte, which is added to it.
//!     counter: u8,
//!     requests_sent: u32,
//! }
//!
//! impl Server {
//!     fn new(id: u64) -> Server {
//!         let cluster_id = 1;
//!         let ids_and_addresses = [(1, "a:1"), (2, "b:1"), (3, "c:1")];
//!         let members = Membership::with_voters(cluster_id, &ids_and_addresses);
//!         let state = PersistentState::with_members(members);
//!
//!         let election_timeout_ms = 1_000;
//!         let random_seed = id;
//!         let now_ms = 0;
//!         let raft = Replica::new(id, state, election_timeout_ms, random_seed, now_ms);
//!         Server { raft, disk: Vec::new(), counter: 0, requests_sent: 0 }
//!     }
//!
//!     /// Writes the term, the vote and new entries to the "disk", a write-ahead log (WAL). Here a
//!     /// record is durable as soon as it is written. A real disk needs an fsync in between.
//!     fn persist(&mut self) {
//!         for record in self.raft.take_wal_records() {
//!             self.disk.push(record.clone());
//!             self.raft.mark_written(&record, self.disk.len() as u64);
//!         }
//!         self.raft.mark_durable(self.disk.len() as u64);
//!     }
//!
//!     /// Applies the entries that are committed.
//!     fn apply(&mut self) {
//!         for entry in self.raft.next_committed_entries(usize::MAX) {
//!             if let Payload::Command(bytes) = &entry.payload {
//!                 self.counter += bytes[0];
//!             }
//!             self.raft.mark_applied(entry.index);
//!         }
//!     }
//!
//!     /// The "network": delivers whatever this server has to say to `peer`, and the reply.
//!     fn call(&mut self, peer: &mut Server) {
//!         let from = self.raft.id();
//!         let to = peer.raft.id();
//!         self.persist();
//!
//!         if let Some(request) = self.raft.next_request_vote(to) {
//!             if self.loses_request(to) {
//!                 return;
//!             }
//!             let reply = peer.raft.handle_request_vote(from, &request).unwrap();
//!             peer.persist();
//!             self.raft.handle_request_vote_reply(to, &request, &reply);
//!         } else if let Some(request) = self.raft.next_append_entries(to) {
//!             if self.loses_request(to) {
//!                 return;
//!             }
//!             let outcome = peer.raft.handle_append_entries(from, &request).unwrap();
//!             peer.persist();
//!             let reply = peer.raft.reply_if_durable(&request, outcome).unwrap();
//!             self.raft.handle_append_entries_reply(to, &request, &reply);
//!         }
//!     }
//!
//!     /// Loses every third request, and tells Raft, which would otherwise wait for the reply.
//!     fn loses_request(&mut self, to: u64) -> bool {
//!         self.requests_sent += 1;
//!         let is_lost = self.requests_sent % 3 == 0;
//!         if is_lost {
//!             self.raft.handle_link_failure(to);
//!         }
//!         is_lost
//!     }
//! }
//!
//! /// Lets three seconds pass, in steps of 10 ms.
//! fn run(servers: &mut [Server]) {
//!     for _ in 0..300 {
//!         for server in servers.iter_mut() {
//!             server.raft.set_time(server.raft.now_ms() + 10);
//!             server.raft.tick();
//!             server.apply();
//!         }
//!
//!         // Each server takes a turn at the front of the slice, and calls the others.
//!         for _ in 0..servers.len() {
//!             let (server, peers) = servers.split_first_mut().unwrap();
//!             for peer in peers {
//!                 server.call(peer);
//!             }
//!             servers.rotate_left(1);
//!         }
//!     }
//! }
//!
//! // One server times out first, and the others elect it.
//! let mut servers = vec![Server::new(1), Server::new(2), Server::new(3)];
//! run(&mut servers);
//! let leader = servers.iter_mut().find(|server| server.raft.is_leader()).unwrap();
//!
//! // Commands go in at the leader, and come out at every server.
//! leader.raft.propose(vec![5]);
//! leader.raft.propose(vec![2]);
//! run(&mut servers);
//! assert!(servers.iter().all(|server| server.counter == 7));
//!
//! // The leader crashes. The other two are a majority, so they elect a new one and carry on.
//! servers.retain(|server| !server.raft.is_leader());
//! run(&mut servers);
//! let leader = servers.iter_mut().find(|server| server.raft.is_leader()).unwrap();
//! leader.raft.propose(vec![1]);
//! run(&mut servers);
//! assert!(servers.iter().all(|server| server.counter == 8));
//! ```
//!
//! This design is known as *sans-I/O*, and etcd's Raft library has it too. It lets a test choose
//! any order of events, such as a crash between a write and its fsync. The scripts in
//! `tests/raft_traces/scripts` do that, and show every message. [`crate::consensus`] drives the
//! same code with real threads, sockets and files, and with the store as its state machine.
//!
//! This module imports only the helpers of `base`, and the limits on the membership from `config`.
//! Like the crate's other internals, it is *unstable*: its interface may change in any release.
//!
//! # Sources
//!
//! Comments cite the *paper* wherever it covers a rule, and the *dissertation* for what it adds.
//!
//! - *paper*: Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm (Extended
//!   Version)", 2014. Its Figure 2 summarizes the algorithm on one page.
//! - *dissertation*: Ongaro, "Consensus: Bridging Theory and Practice", 2014. It adds pre-vote,
//!   single-server membership changes, reads at followers, and the rule that a leader steps down
//!   without a majority.
//!
//! The names *check-quorum*, for that last rule, and *ReadIndex* are from etcd's Raft library. In
//! the dissertation, the first does not occur, and `readIndex` is only a variable.
//!
//! # Figure 2 in this code
//!
//! Read [`replica`], [`election`], [`leader`] and [`follower`] first. They have the basic
//! algorithm. These are the larger differences from the figure:
//!
//! - A replica sends nothing. Where the figure says "send", the caller fetches the request from a
//!   `next_` method, and passes the reply to a `handle_` method.
//! - An election begins with a *pre-vote*: a RequestVote that only asks whether the node could win.
//!   It changes no term, so the rule about higher terms does not apply to that request.
//! - A new leader appends an empty entry, the *no-op* (paper §8).
//!
//! Comments point out the smaller ones where they occur. For example, a higher term restarts the
//! election timer even if the vote is refused, a node that knows its term's leader grants no vote,
//! `matchIndex` can fall, and a client gets its reply once its entry is committed, which may be
//! before it is applied.
//!
//! | state | here |
//! |---|---|
//! | `currentTerm`, `votedFor` | [`Replica::term`], [`Replica::voted_for`] (the *hard state*) |
//! | `log[]` | [`Replica::log`] |
//! | `commitIndex`, `lastApplied` | [`Replica::commit_index`], [`Replica::applied_index`] |
//! | `nextIndex[]`, `matchIndex[]` | a [`PeerProgress`](leader::PeerProgress) for each peer, in [`Role::Leader`] |
//!
//! | RPC field | here |
//! |---|---|
//! | `leaderId`, `candidateId` | the `from` argument of the handler |
//! | `prevLogIndex`, `prevLogTerm` | [`AppendEntries::prev_log`] |
//! | `entries[]`, `leaderCommit` | [`AppendEntries::entries`], [`AppendEntries::leader_commit`] |
//! | `success` | [`AppendEntriesReply::outcome`] is `Accepted` |
//! | `lastLogIndex`, `lastLogTerm` | [`RequestVote::last_log`] |
//! | `voteGranted` | [`RequestVoteReply::vote_granted`] |
//!
//! | box of the figure | rule | function | file |
//! |---|---|---|---|
//! | State | update stable storage before responding | [`Replica::take_wal_records`], [`Replica::reply_if_durable`] | [`replica`], [`follower`] |
//! | | initialize `nextIndex` and `matchIndex` after an election | [`Replica::sync_progress_with_members`] | [`leader`] |
//! | AppendEntries | 1. reply false if `term < currentTerm` | [`Replica::handle_append_entries`] | [`follower`] |
//! | | 2. reply false without a matching entry at `prevLogIndex` | [`Replica::try_append`] | [`follower`] |
//! | | 3. delete a conflicting entry and all that follow it | [`Replica::try_append`] | [`follower`] |
//! | | 4. append the entries that are not in the log yet | [`Replica::try_append`] | [`follower`] |
//! | | 5. advance `commitIndex` towards `leaderCommit` | [`Replica::handle_append_entries`] | [`follower`] |
//! | RequestVote | 1. reply false if `term < currentTerm` | [`Replica::try_grant_vote`] | [`election`] |
//! | | 2. grant one vote, for a log that is at least as up to date | [`Replica::try_grant_vote`], [`Replica::is_up_to_date`] | [`election`] |
//! | All Servers | if `commitIndex > lastApplied`, apply the next entry | [`Replica::next_committed_entries`], [`Replica::mark_applied`] | [`replica`] |
//! | | on a higher term, adopt it and convert to follower | [`Replica::become_follower`] | [`replica`] |
//! | Followers | respond to candidates and leaders | [`Replica::handle_request_vote`], [`Replica::handle_append_entries`] | [`election`], [`follower`] |
//! | | if the election timeout elapses, convert to candidate | [`Replica::tick`], [`Replica::start_pre_vote`] | [`timers`], [`election`] |
//! | Candidates | increment the term, vote for self, reset the timer | [`Replica::start_election`] | [`election`] |
//! | | send RequestVote to all other servers | [`Replica::next_request_vote`] | [`election`] |
//! | | with votes from a majority, become leader | [`Replica::tally_votes`] | [`election`] |
//! | | on AppendEntries from a new leader, convert to follower | [`Replica::accept_leader`] | [`follower`] |
//! | | if the election timeout elapses, start a new election | [`Replica::tick`] | [`timers`] |
//! | Leaders | send heartbeats after the election, and while idle | [`Replica::is_append_due`] | [`leader`] |
//! | | on a command from a client, append an entry | [`Replica::propose`] | [`leader`] |
//! | | respond to that client: here, once the entry is committed | [`Replica::entry_outcome`] | [`queries`] |
//! | | send the entries from `nextIndex` on | [`Replica::next_append_entries`] | [`leader`] |
//! | | on success, update `nextIndex` and `matchIndex` | [`handle_accepted`](leader::PeerProgress::handle_accepted) | [`leader`] |
//! | | on an inconsistency, lower `nextIndex` and retry | [`handle_conflict`](leader::PeerProgress::handle_conflict) | [`leader`] |
//! | | commit an entry of this term that a majority has | [`Replica::advance_commit`] | [`leader`] |
//!
//! # Beyond Figure 2
//!
//! | feature | source | file |
//! |---|---|---|
//! | membership changes, learners | paper §6; one server at a time: dissertation §4.1 | [`membership_change`] |
//! | snapshots, log compaction | paper §7 | [`compaction`] |
//! | InstallSnapshot | paper §7 | [`state_transfer`] |
//! | linearizable reads (ReadIndex) | paper §8; the read index: dissertation §6.4 | [`read_index`] |
//! | pre-vote | dissertation §9.6 | [`election`] |
//! | check-quorum | dissertation §6.2 | [`check_quorum`] |
//! | the size of an AppendEntries | | [`append_limit`] |
//! | telling a follower of a commit without waiting for a heartbeat | | [`notifications`] |
//! | stepping down in order to leave | | [`resignation`] |
//! | making way, if the network loses large packets | | [`abstention`] |
//! | telling followers that they have lost their leader | | [`notice`] |
//! | creating a cluster | | [`cluster_creation`] |
//!
//! The paper's *server* is a node here, and another node is a *peer*. Its *configuration* is a
//! [`membership`], and its *non-voting member* is a *learner*. Its `lastIncludedIndex` and
//! `lastIncludedTerm` are the `base` of a snapshot.
//!
//! The remaining files define data ([`entry`], [`self::log`], [`messages`], [`role`],
//! [`election_timer`]) and accessors ([`queries`]).
//!
//! Joint consensus (paper §6), and the client sessions that would make it safe to retry a command
//! (paper §8), are left out.

mod abstention;
mod append_limit;
mod check_quorum;
pub mod cluster_creation;
pub mod compaction;
pub mod election;
mod election_timer;
pub mod entry;
pub mod follower;
pub mod leader;
pub mod log;
pub mod membership;
pub mod membership_change;
pub mod messages;
pub mod notice;
mod notifications;
pub mod queries;
pub mod read_index;
pub mod replica;
pub mod resignation;
pub mod role;
pub mod state_transfer;
pub mod timers;

pub use self::log::EntryId;
pub use compaction::SnapshotMeta;
pub use entry::{Entry, Payload};
pub use follower::AppendError;
pub use leader::ReadRound;
pub use membership::{Membership, RaftMember};
pub use membership_change::MemberChange;
pub use messages::{
    AppendEntries, AppendEntriesReply, AppendOutcome, RequestVote, RequestVoteReply, VoteKind,
};
pub use queries::WaitOutcome;
pub use replica::{PersistentState, Replica, WalRecord};
pub use role::Role;
pub use state_transfer::TransferOutcome;
