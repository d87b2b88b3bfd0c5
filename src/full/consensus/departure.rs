//! How a node leaves its cluster without leaving a write in doubt.
//!
//! Follower B forwards an `INCR` to leader A, and A exits before it replies. B cannot know whether
//! A had appended the write, so B's client is told `outcome unknown`. The same happens to that
//! client if B exits first. After a crash, that cannot be helped. But a node that is stopped or
//! removed follows one rule: **it refuses new writes, and stays until nobody waits for it.**
//!
//! A refused write is safe to retry, so a follower keeps it for the next leader. [`Duty`] lists who
//! may be waiting. A follower only has its own clients. A leader also has to
//! [resign](crate::raft::resignation), and to keep refusing until each follower has turned away.
//!
//! A read of an expired key counts as a write here, because the leader has to append a delete. On a
//! stopping leader, such a read fails with `CLUSTERDOWN`, or goes to the successor if the leader
//! has already resigned.
//!
//! A leader that removes itself refuses writes from the moment it appends its removal, and resigns
//! when that entry is committed. If it is then stopped, it finishes the remaining duties.
//!
//! The other nodes do their part, by never abandoning a forwarded write:
//!
//! - A follower replies to the leader's notice only when its last write to that leader has been
//!   answered (`peer_requests`). So the leader cannot exit while a large write is still on its way.
//! - The link to a removed node finishes its exchange before it ends (`links`).
//!
//! # The path of a leader's stop
//!
//! These are the functions that run after a leader gets `SIGTERM`. Indentation shows who calls
//! whom. The steps above `hand_over` are [the same in both modes](crate::node::shutdown). The
//! leader's *notice* that it has resigned is `PEER RESIGN`.
//!
//! ```text
//! function                          file in src/full/          what it does
//! [the thread `main`, on the leader]
//! run_server                        cli/server.rs              runs the `kvstore` server
//!  wait_for_shutdown                node/shutdown.rs           returns once a stop is requested
//!  drain                            server/mod.rs              takes these two steps:
//!   stop_accepting                  server/mod.rs              1. has the port closed
//!   close                           node/shutdown.rs           2. makes the last writes safe
//!    finish_pending_requests        node/shutdown.rs           first ends the long polls
//!     hand_over                     consensus/replicator.rs    enters Raft mode's code
//!      wait_until_unneeded          consensus/departure.rs     polls until no duty is left
//!       perform_duties              consensus/departure.rs     picks a case of the next table
//!        resign_and_await_successor consensus/departure.rs     takes these three steps:
//!         can_be_replaced           raft/resignation.rs        1. do the others have the log?
//!         resign                    raft/resignation.rs        2. steps down for good
//!         awaits_successor          raft/resignation.rs        3. is there no new leader yet?
//!        refuse_writes              consensus/departure.rs     can a write still be forwarded?
//!    fsync_with_timeout             durability/mod.rs          does the last fsync
//!
//! [each link's thread, on the leader, once it has resigned]
//! choose_request                    consensus/link_protocol.rs asks the replica what to send
//!  due_notice                       raft/notice.rs             finds that it has resigned
//!
//! [the thread of the leader's connection, on each follower]
//! handle_notice                     consensus/peer_requests.rs replies once no write is in flight
//!  handle_notice                    raft/notice.rs             forgets the leader
//!   handle_inbound_closed           raft/timers.rs             schedules an early election
//!
//! [the link's thread again, on the former leader]
//! handle_notice_reply               consensus/link_protocol.rs gets the reply
//!  handle_notice_reply              raft/notice.rs             notes the follower's answer
//!
//! [the thread `raft`, on a follower]
//! tick                              raft/timers.rs             finds that the election is due
//!  start_pre_vote                   raft/election.rs           campaigns to be the successor
//! ```
//!
//! # When too few nodes are left
//!
//! A node does not wait for what cannot happen. So a leader's duties depend on how many other
//! voters it is connected to:
//!
//! | the connected voters | of three nodes | what the leader does |
//! |---|---|---|
//! | are a majority without the leader | both others are up | It resigns, and waits for a successor. |
//! | are a majority only with the leader | one other is up | It commits its pending writes, and tells the followers so. It does not resign, because the cluster has no majority once it has left. |
//! | are no majority even with the leader | all are stopped at once | It stops at once, because it can commit nothing more. |
//!
//! In the first two cases, the leader also waits until it has answered its own clients.
//!
//! # Limits
//!
//! All duties share one timeout. If it expires, a write that is still under way ends as it would
//! after a crash. An acknowledged write is not at risk: it is already on a majority of the disks.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use log::{info, warn};

use super::driver::Driver;
use super::links::Links;
use crate::base::locks::poll;
use crate::base::types::NodeId;
use crate::raft::Replica;

/// What keeps a node from leaving, in the order in which a leader meets them.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Duty {
    /// This node is the leader, and the others cannot do without it yet.
    ReplicateLog,
    /// This node has resigned, and the election may need its vote.
    AwaitSuccessor,
    /// This node has resigned, and writes may still arrive from the followers at these addresses.
    RefuseWrites(Vec<String>),
    /// Requests that began before the stop have not been answered yet.
    AnswerClients,
}

impl fmt::Display for Duty {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Duty::ReplicateLog => write!(formatter, "too few voters have confirmed the whole log"),
            Duty::AwaitSuccessor => write!(formatter, "no new leader has reached this node"),
            Duty::RefuseWrites(addresses) => {
                write!(formatter, "{} may still forward writes to this node", addresses.join(", "))
            }
            Duty::AnswerClients => write!(formatter, "some clients have not been answered"),
        }
    }
}

/// The parts that a stopping node needs. The caller already refuses new writes.
pub(super) struct Departure<'a> {
    pub(super) driver: &'a Driver,
    pub(super) links: &'a Links,
}

impl Departure<'_> {
    /// Blocks until this node has no duty left, or logs the one that remains after `timeout`.
    pub(super) fn wait_until_unneeded(
        &self,
        timeout: Duration,
        has_unanswered_clients: impl Fn() -> bool,
    ) {
        self.driver.mark_stopping();

        let duty = poll(timeout, || self.perform_duties(has_unanswered_clients()), Option::is_none);
        if let Some(duty) = duty {
            warn!("stopping, although {duty} after {timeout:?}; some writes may be left in doubt");
        }
    }

    /// Resigns if it is time to, and returns the first duty that remains.
    pub(super) fn perform_duties(&self, has_unanswered_clients: bool) -> Option<Duty> {
        // Collect these first: their locks must not be taken while the replica is locked.
        let connected = self.links.connected_ids();
        let inbound = self.links.inbound().incarnations();
        let callers: BTreeSet<NodeId> = inbound.iter().map(|caller| caller.node_id).collect();

        // Check and resign under one lock, so that no write can come between.
        self.driver.with_store_replica(|store_replica| {
            store_replica.seal_open_entry();
            let replica = &mut store_replica.raft;
            let own_id = replica.id();

            // The peers disconnect from a removed node because they do not need it, so that is no
            // sign of a lost majority.
            let members = replica.members();
            let is_removed = replica.is_removed() && !replica.is_leader();
            let can_commit = members.has_majority(|id| id == own_id || connected.contains(&id));
            let can_have_successor = members.has_majority(|id| connected.contains(&id));

            let duty_to_peers = if is_removed {
                refuse_writes(replica, &callers)
            } else if can_have_successor {
                resign_and_await_successor(replica).or_else(|| refuse_writes(replica, &callers))
            } else if can_commit {
                finish_writes(replica, &connected)
            } else {
                return None;
            };
            duty_to_peers.or(has_unanswered_clients.then_some(Duty::AnswerClients))
        })
    }
}

/// Makes a leader resign once the others can do without it, and then waits for a successor.
///
/// The successor tells the followers which of their writes are committed. So this node need not
/// wait to tell them, and a hung follower does not delay the election.
fn resign_and_await_successor(replica: &mut Replica) -> Option<Duty> {
    if replica.is_leader() {
        if !replica.can_be_replaced() {
            return Some(Duty::ReplicateLog);
        }
        info!("resigning as the leader; waiting for the other nodes to elect a successor");
        replica.resign();
    }
    replica.awaits_successor().then_some(Duty::AwaitSuccessor)
}

/// Waits for the followers of a resigned leader to turn away. Only `callers`, the peers that have a
/// connection to this node, can still send it a write.
fn refuse_writes(replica: &Replica, callers: &BTreeSet<NodeId>) -> Option<Duty> {
    let mut addresses = Vec::new();
    for id in replica.followers_still_forwarding() {
        if callers.contains(&id) {
            addresses.push(replica.members().display_name(id));
        }
    }

    if addresses.is_empty() { None } else { Some(Duty::RefuseWrites(addresses)) }
}

/// Has a leader that will get no successor commit its writes, and tell its followers so.
fn finish_writes(replica: &Replica, connected: &BTreeSet<NodeId>) -> Option<Duty> {
    let has_writes = replica.is_leader() && !replica.has_finished_writes(connected);
    has_writes.then_some(Duty::ReplicateLog)
}
