//! Creating a cluster: where the first membership comes from.
//!
//! `Creation` owns what a node knows while it has no cluster: its progress in founding one, and the
//! cluster that it has begun to join. It guarantees that a node either creates a cluster or joins
//! one, never both, because the two are decided under the replica's lock. The node's start,
//! the thread `raft-seeds` and a leader's AppendEntries change it. Handshakes, surveys and error
//! messages only read it. Its own two mutexes are held only briefly, and never together with the
//! replica's lock.
//!
//! # The three ways
//!
//! Node A starts with an empty directory. If this is the cluster's first day, A may have to create
//! the cluster. If A has only lost its disk, a second cluster would acknowledge writes that the
//! real one never gets. Raft cannot tell the two apart, because it needs a membership before it can
//! decide anything. So the operator chooses:
//!
//! | started | the first voters | what prevents a second cluster | where |
//! |---|---|---|---|
//! | without `--peer` | this node | a delay in which an existing cluster can object, which is best effort | `Creation::create_alone`, `second_cluster` |
//! | with `--bootstrap-expect N` | N or more empty nodes | all seeds have answered that they have no cluster | `founding`, `seeds`, `survey` |
//! | once with `--force-new-cluster` | one survivor, with its data | the operator, who knows that the majority is lost | [`forced`] |
//!
//! The first two ways both end in `Creation::append_first_entry`. The third needs no entry: it runs
//! before the node starts, and writes the membership into a snapshot. An empty node with only
//! `--peer` creates nothing, and waits until a leader adds it.
//!
//! A copy of a single node's directory makes a second cluster too, which `twins` deals with.

pub mod forced;
mod founding;
pub(super) mod second_cluster;
pub(super) mod seeds;
pub(crate) mod survey;
pub(super) mod twins;

use std::sync::{Arc, Mutex, OnceLock};

use log::info;

use self::founding::{Decision, Founding};
use self::survey::Answer;
use super::driver::Driver;
use crate::base::error::{Error, Result};
use crate::base::locks::lock;
use crate::base::log_limiter::LogLimiter;
use crate::base::random::random_id;
use crate::base::reason::Reason;
use crate::base::types::{ClusterId, NodeId};
use crate::peers::messages::survey::{Roster, Standing, SurveyReport};
use crate::raft::replica::INITIAL_TERM;
use crate::raft::{Membership, Replica};

/// How a node without a cluster gets one.
pub(crate) struct Creation {
    driver: Arc<Driver>,
    /// `None` without `--bootstrap-expect`.
    founding: Mutex<Option<Founding>>,
    /// What the last survey has left this node waiting for.
    waiting_for: Mutex<Wait>,
    log_limiter: LogLimiter,
    /// The first cluster whose leader sent AppendEntries to this node while its log was still
    /// without a membership. It is set only under the replica's lock.
    joining_cluster_id: OnceLock<ClusterId>,
}

/// Why a node has not created a cluster yet.
#[derive(Default)]
struct Wait {
    reason: Option<Reason>,
    logged_reason: Option<Reason>,
}

/// Creating a cluster.
impl Creation {
    pub(super) fn new(driver: Arc<Driver>) -> Self {
        Creation {
            driver,
            founding: Mutex::default(),
            waiting_for: Mutex::default(),
            log_limiter: LogLimiter::default(),
            joining_cluster_id: OnceLock::new(),
        }
    }

    /// Creates a cluster in which this node, at `address`, is the only voter. The replica delays
    /// its first election: see [`second_cluster`].
    pub(super) fn create_alone(&self, address: &str) -> Result<()> {
        let term = self.driver.inspect_replica(Replica::term);
        assert!(term <= INITIAL_TERM, "this node has seen a term of another cluster");

        let delay_ms = self.driver.inspect_replica(|replica| replica.first_election_delay_ms());
        info!(
            "creating a new cluster, because the data directory is new and no --peer was given. \
             This node will become its leader in {} s, unless an existing cluster connects first",
            delay_ms as f64 / 1_000.0
        );

        let is_created = self.append_first_entry(&[(self.driver.id(), address)]);
        assert!(is_created, "a leader has reached this node before it was started");
        self.driver.persist_hard_state()?;

        // Until the entry is applied, an export has to assume that it holds a write.
        self.driver.persist_log()?;
        self.driver.change_replica(Replica::commit_as_only_member);
        Ok(())
    }

    /// Lets this node create a cluster together with others, as `--bootstrap-expect count` does.
    pub(super) fn expect_founders(&self, count: u16) {
        *lock(&self.founding) = Some(Founding::new(count));
    }

    /// Passes the answers to one survey to [`Founding`], and creates the cluster if it decides so.
    fn handle_survey_answers(&self, own: &SurveyReport, answers: &[Answer]) {
        let decision = lock(&self.founding).as_mut().map(|founding| founding.decide(own, answers));

        match decision {
            Some(Decision::Create(founders)) => self.create_with_founders(&founders),
            Some(Decision::Wait(reason)) if self.driver.cluster_id().is_none() => {
                self.record_wait(reason);
            }
            _ => {}
        }
    }

    /// Creates a cluster of the nodes with these ids and addresses, which have agreed to that.
    pub(super) fn create_with_founders(&self, founders: &[(NodeId, String)]) {
        let voters: Vec<(NodeId, &str)> =
            founders.iter().map(|(id, address)| (*id, address.as_str())).collect();

        if self.append_first_entry(&voters) {
            let addresses: Vec<&str> = voters.iter().map(|(_, address)| *address).collect();
            info!("creating a new cluster of {}, which have no data", addresses.join(", "));
        }
    }

    /// Appends the first entry of a new cluster of `voters`. Returns false, and does nothing, if
    /// this node has a cluster or has begun to join one.
    fn append_first_entry(&self, voters: &[(NodeId, &str)]) -> bool {
        // A lone creator has asked no other node, so its cluster may be a mistake. It marks the
        // cluster for the `SecondClusterGuard`, by giving the cluster this node's id.
        let cluster_id = if voters.len() == 1 { self.driver.id() } else { random_id() };
        let members = Membership::with_voters(cluster_id, voters);

        // A leader may have reached this node since the survey. Its AppendEntries sets
        // `joining_cluster_id` with the replica locked, so it cannot come between the check and the
        // append.
        self.driver.change_replica(|replica| {
            let is_empty =
                replica.members().nodes.is_empty() && self.joining_cluster_id.get().is_none();
            if is_empty {
                replica.create_cluster(members);
            }
            is_empty
        })
    }

    /// Stores a reason to wait, and logs it once.
    fn record_wait(&self, reason: Reason) {
        // Nodes that are started together wait briefly for each other, which needs no advice.
        let quiet_ms = self.driver.inspect_replica(|replica| replica.first_election_delay_ms());
        let is_long_wait = self.driver.now_ms() >= quiet_ms;

        let mut wait = lock(&self.waiting_for);
        wait.reason = Some(reason.clone());
        if is_long_wait
            && wait.logged_reason != wait.reason
            && let Some(suppressed) = self.log_limiter.try_acquire()
        {
            info!("this node has no cluster yet: {reason}{suppressed}");
            wait.logged_reason = Some(reason);
        }
    }
}

/// Joining a cluster.
impl Creation {
    /// Fails unless this node belongs to the leader's cluster, or is joining it. The caller holds
    /// the replica's lock.
    ///
    /// If a new node's seeds are in two different clusters, both may add it. It must not mix their
    /// logs, so it stays with the cluster whose leader reached it first.
    pub(super) fn check_same_cluster(
        &self,
        replica: &Replica,
        leader_cluster: Option<ClusterId>,
    ) -> Result<()> {
        let mut own_cluster = replica.members().joined_cluster_id();
        if own_cluster.is_none()
            && let Some(offered) = leader_cluster
        {
            own_cluster = Some(*self.joining_cluster_id.get_or_init(|| offered));
        }

        if own_cluster != leader_cluster {
            return Err(Error::refused(
                "the new node has already started to join a different cluster; if that cluster no \
                 longer exists, restart the new node",
            ));
        }
        Ok(())
    }
}

/// Queries.
impl Creation {
    /// Whether the node has `--bootstrap-expect`.
    pub(super) fn expects_founders(&self) -> bool {
        lock(&self.founding).is_some()
    }

    /// Returns why the node has not created a cluster, once it has made a survey. Returns `None` if
    /// it has a cluster, or has begun to join one.
    pub(super) fn waiting_for(&self) -> Option<Reason> {
        if self.driver.cluster_id().is_some() || self.joining_cluster_id.get().is_some() {
            return None;
        }
        lock(&self.waiting_for).reason.clone()
    }

    /// Returns whether this node belongs to a cluster, in the terms of a survey.
    fn standing(&self) -> Standing {
        // Read the roster, which lists the empty nodes that this node has found, before checking
        // for a cluster. `Empty` promises that this node had no cluster even after it found them.
        let mut standing = match &*lock(&self.founding) {
            Some(founding) => founding.standing(),
            None => Standing::Empty { expected: None, roster: Roster::new() },
        };
        if let Some(&id) = self.joining_cluster_id.get() {
            standing = Standing::Joining(id);
        }
        if let Some(id) = self.driver.cluster_id() {
            standing = Standing::Member(id);
        }
        standing
    }
}
