//! [`Refusals`] words the errors for requests that the cluster cannot serve, and owns their counts,
//! which are atomics. Its callers, a client's batch and `PEER FORGET`, decide which error is true.
//! They must not hold the replica's lock.
//!
//! A client's `INCR` times out. If the write never entered the log, the client can safely repeat
//! it. If it did, it may still be committed, and repeating it could count twice. So there are two
//! errors: `CLUSTERDOWN … (not stored)` promises that the write did not happen, and `outcome
//! unknown` promises nothing. Cluster clients retry `CLUSTERDOWN` by themselves, so it must never
//! be returned for a write that may have taken effect.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::base::error::{Code, Error, STOPPING};
use crate::base::reason::Reason;
use crate::base::types::NodeId;
use crate::consensus::creation::Creation;
use crate::consensus::creation::second_cluster::SecondClusterGuard;
use crate::consensus::driver::Driver;
use crate::consensus::links::Links;
use crate::raft::Replica;
use crate::raft::membership_change::LOST_MAJORITY_ADVICE;

/// The kind of request that is refused, which decides how the error message ends.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RefusedRequest {
    Read,
    Write,
    RemoveMember,
}

/// Builds and counts the errors.
pub(crate) struct Refusals {
    driver: Arc<Driver>,
    links: Arc<Links>,
    creation: Arc<Creation>,
    guard: Arc<SecondClusterGuard>,
    /// `CLUSTERDOWN` errors, for reads as well as writes.
    unavailable_count: AtomicU64,
    /// `outcome unknown` errors.
    unknown_count: AtomicU64,
}

impl Refusals {
    pub(crate) fn new(
        driver: Arc<Driver>,
        links: Arc<Links>,
        creation: Arc<Creation>,
        guard: Arc<SecondClusterGuard>,
    ) -> Self {
        Refusals {
            driver,
            links,
            creation,
            guard,
            unavailable_count: AtomicU64::new(0),
            unknown_count: AtomicU64::new(0),
        }
    }

    pub(crate) fn unavailable_count(&self) -> u64 {
        self.unavailable_count.load(Ordering::Relaxed)
    }

    pub(crate) fn unknown_count(&self) -> u64 {
        self.unknown_count.load(Ordering::Relaxed)
    }

    /// Returns the `CLUSTERDOWN` error for a request that certainly had no effect.
    pub(crate) fn unavailable_error(&self, request: RefusedRequest) -> Error {
        self.unavailable_count.fetch_add(1, Ordering::Relaxed);

        let reason = if self.driver.is_stopping() {
            Reason::other(STOPPING)
        } else {
            self.unavailable_reason()
        };
        match request {
            RefusedRequest::Read => Error::refused_as(Code::ClusterDown, reason.to_string()),
            RefusedRequest::Write => Error::not_stored(Code::ClusterDown, reason),
            RefusedRequest::RemoveMember => {
                let refusal = Reason::other(format!("{reason} (not removed)"));
                Error::refused_as(Code::ClusterDown, self.advise_operator(refusal).to_string())
            }
        }
    }

    /// Returns the error for a request that may have taken effect, or may still do so.
    pub(crate) fn outcome_unknown_error(&self) -> Error {
        self.unknown_count.fetch_add(1, Ordering::Relaxed);

        // The disk may be the only cause, as in a cluster of one. The WAL is the first to know of a
        // failed write, and the replica also knows of a disk that hangs.
        let disk_failure = self.driver.wal().read_only_reason();
        let disk_failure = disk_failure.or_else(|| {
            self.driver.inspect_replica(|replica| replica.disk_failure().map(String::from))
        });
        let cause = match disk_failure {
            Some(reason) => format!("this node's disk is failing ({reason})"),
            None => "no majority confirmed the request".into(),
        };

        Error::outcome_unknown(format!(
            "{cause}, but the request may still take effect; retry only if it is safe to execute \
             twice"
        ))
    }

    /// Explains why this node cannot serve requests. Assumes that it cannot.
    pub(crate) fn unavailable_reason(&self) -> Reason {
        if let Some(reason) = self.driver.stopped_reason() {
            // If the guard has stopped this node, its advice may have changed since.
            if let Some(warning) = self.guard.identity_mismatch_reason()
                && self.guard.may_be_second_cluster()
            {
                return warning;
            }
            return Reason::other(reason);
        }

        if let Some(reason) = self.creation.waiting_for() {
            let symptom = format!("this node has not joined a cluster yet: {}", reason.symptom());
            return reason.with_symptom(symptom);
        }

        // Collect these first: their locks must not be taken while the replica is locked.
        let connected = self.links.connected_ids();
        let own_address = self.links.advertised_address();
        let closed_seed = self.links.only_address_if_closed();
        let partition_advice = self.partition_advice();

        self.driver.inspect_replica(|replica| {
            diagnose(replica, &connected, &own_address, closed_seed.as_deref(), partition_advice)
        })
    }

    /// Adds the way out to `reason`, if this node has lost its majority. The errors for reads and
    /// writes leave that out, because only an operator can act on it.
    pub(crate) fn advise_operator(&self, reason: Reason) -> Reason {
        if !self.has_lost_majority() {
            return reason;
        }

        let advice = self.partition_advice().unwrap_or_else(|| LOST_MAJORITY_ADVICE.into());
        Reason::other(reason.symptom()).with_advice(advice)
    }

    /// Returns the advice for a node that fault injection has cut off. The network is fine then,
    /// and `--force-new-cluster` would create a second cluster beside a healthy one.
    fn partition_advice(&self) -> Option<String> {
        if self.links.has_partition() {
            // The web pages cut a link at both ends, and `HEAL` repairs only its own node's end.
            return Some("This node is simulating a partition; run HEAL on every node".into());
        }

        let peers = self.links.partitioning_peers();
        if peers.is_empty() {
            return None;
        }
        Some(format!("This node was cut off with PARTITION; run HEAL on {}", peers.join(" and ")))
    }

    /// Whether this node is a working member that follows no leader, and reaches too few voters.
    pub(crate) fn has_lost_majority(&self) -> bool {
        if self.driver.has_stopped_serving() || self.driver.is_stopping() {
            return false;
        }

        let connected = self.links.connected_ids();
        self.driver.inspect_replica(|replica| {
            let members = replica.members();
            let is_working_member =
                members.nodes.contains_key(&replica.id()) && replica.disk_failure().is_none();
            let follows_leader = replica.leader().is_some() && !replica.is_leader();
            let reaches_majority = members.has_majority(|id| is_reachable(replica, &connected, id));

            is_working_member && !follows_leader && !reaches_majority
        })
    }
}

/// Returns the most specific explanation of why `replica` cannot serve requests. `connected` holds
/// the peers to which this node has a working link.
fn diagnose(
    replica: &Replica,
    connected: &BTreeSet<NodeId>,
    own_address: &str,
    closed_seed: Option<&str>,
    partition_advice: Option<String>,
) -> Reason {
    let members = replica.members();

    // First, the problems of this node itself.
    if let Some(reason) = replica.disk_failure() {
        let advice = if members.nodes.len() == 1 {
            "check the disk and its free space; the node recovers by itself"
        } else {
            "use another node"
        };
        return Reason::other(format!("this node's disk is failing: {reason}")).with_advice(advice);
    }

    // A state transfer delivers the membership last, so an empty one does not show that no leader
    // has reached this node.
    let is_reached = replica.leader().is_some() || replica.is_installing();
    if members.nodes.is_empty() && !is_reached {
        return diagnose_unjoined_node(own_address, closed_seed);
    }
    if replica.is_removed() {
        return Reason::other("this node was removed from the cluster by PEER FORGET");
    }

    // A new node replays the log from its start, where the membership does not list it yet. Or it
    // receives a state transfer, and has no membership until that is installed.
    if replica.is_joining() {
        let symptom = "this node is joining the cluster, and is still receiving its data";
        return Reason::other(symptom).with_advice(
            "use another node meanwhile. If this persists, check that the cluster has a leader",
        );
    }

    if let Some(leader) = replica.leader()
        && leader != replica.id()
    {
        return diagnose_follower(replica, leader, connected);
    }

    let reachable = members.voters().filter(|id| is_reachable(replica, connected, *id)).count();
    let needed = members.majority();
    if reachable < needed {
        let voters = members.voters().count();
        return Reason::other(format!(
            "no leader: {reachable} of {voters} voters answer, {needed} are needed"
        ));
    }

    if replica.is_leader() {
        let symptom =
            "this node is the leader, but is still committing or applying earlier log entries";
        return Reason::other(symptom).with_advice(
            "retry shortly. If this persists, check the disks and run PEERS to see whether the \
             followers are keeping up",
        );
    }

    let awaits_first_election = replica.leaderless_since_ms() > replica.now_ms();
    if awaits_first_election {
        let symptom = "no leader yet: this node is creating a new cluster, and first waits briefly \
                       in case an existing cluster connects to it";
        return Reason::other(symptom).with_advice("retry shortly");
    }

    let symptom = "no leader: an election may be in progress";
    let retry = "retry shortly, or use another node";
    if let Some(heal) = partition_advice {
        return Reason::other(symptom).with_advice(format!("{retry}. {heal}"));
    }
    Reason::other(symptom).with_advice(format!(
        "{retry}. If this persists, check that this node can reach the leader, and that the leader \
         can reach this node at {own_address} (--advertise)"
    ))
}

/// Explains why no leader has reached a new node. `closed_seed` is the node's only seed, if nothing
/// listens there, as when the user has started the nodes in the wrong order.
fn diagnose_unjoined_node(own_address: &str, closed_seed: Option<&str>) -> Reason {
    let advice = match closed_seed {
        Some(seed) => format!(
            "Nothing is listening at {seed}, through which this node joins. Start a node there, \
             with --raft and a --data-dir of its own"
        ),
        None => format!(
            "Run PEERS to see whether its --peer addresses are reachable. The leader must also be \
             able to connect to this node at {own_address} (--advertise)"
        ),
    };
    Reason::other("this node has not joined a cluster yet").with_advice(advice)
}

/// A follower that cannot serve requests is behind or cut off, or its leader is slow.
fn diagnose_follower(replica: &Replica, leader: NodeId, connected: &BTreeSet<NodeId>) -> Reason {
    let missing = replica.entries_missing();
    if missing > 0 {
        let symptom = format!("this node is {missing} committed entries behind");
        return Reason::other(symptom).with_advice("use another node");
    }
    if replica.is_receiving() {
        let symptom = "this node is catching up through a state transfer";
        return Reason::other(symptom).with_advice("use another node");
    }

    let name = replica.members().display_name(leader);
    if !connected.contains(&leader) {
        let symptom = format!("this node cannot connect to the leader, {name}");
        let advice = "run PEERS to see why, or use another node. If this persists, check the \
                      leader's firewall and --advertise";
        return Reason::other(symptom).with_advice(advice);
    }
    Reason::other(format!("the leader, {name}, has not answered in time"))
}

/// Only a leader tracks the replies of its peers. Any other node has to judge by its links.
fn is_reachable(replica: &Replica, connected: &BTreeSet<NodeId>, id: NodeId) -> bool {
    if replica.is_leader() {
        replica.is_recently_active(id)
    } else {
        id == replica.id() || connected.contains(&id)
    }
}
