//! A node with `--raft`: every write goes through a leader, and happens when a majority has it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use log::info;

use crate::clock;
use crate::command::operation::{Answer, Current, Operation, Shape};
use crate::consensus::core::proposal::Request as Proposed;
use crate::consensus::{Consensus, Unsettled};
use crate::error::{Error, Result};
use crate::metrics::read;
use crate::node::commit_point::Marks;
use crate::node::replicator::{
    Answers, ChangeRequest, Context, DataSession, Leadership, Look, LookAt, Replicator, Status,
};
use crate::node::statistics::{Statistic, both, counter, info, metric};
use crate::node::{Node, PeerStatus, wall_clock_ms};
use crate::peers::acceptor::Acceptor;
use crate::peers::inbound::Greeted;
use crate::peers::requests::PeerRequest;
use crate::store::version::Version;
use crate::store::{KeyValueStore, Size};

/// A node of a cluster with a leader.
pub(super) struct Raft(pub(super) Arc<Consensus>);

/// The session of a connection.
struct RaftSession {
    consensus: Arc<Consensus>,
    /// The pending proposals and reads of the batch.
    unsettled: Unsettled,
    /// For `WAIT`: the log up to which others must have it.
    index: Option<u64>,
}

impl RaftSession {
    /// Passes what a key holds on this node to `look`, expired or not.
    fn look_up<R>(
        &mut self,
        context: &mut Context,
        key: &[u8],
        look: impl FnOnce(Option<Current>) -> R,
    ) -> R {
        // After a write in the same batch, the read also sees entries that are not applied yet.
        if self.unsettled.has_writes() {
            return self.consensus.read_newest(key, &mut self.unsettled, look);
        }
        let (result, position) = context.node.store.get(key, look);
        context.marks.touched(position);
        result
    }

    /// Makes the leader delete those keys whose values have expired by its clock. The leader
    /// appends nothing if none has expired.
    fn remove_expired(&mut self, keys: &[&[u8]]) -> Result<()> {
        // The leader deletes every expired value that an operation finds, even if it only reads.
        let operations = keys.iter().map(|key| Operation::read(key, Shape::Count)).collect();
        let request = Proposed { operations, ..Proposed::default() };
        self.consensus.write(&request, &mut self.unsettled).map(drop)
    }
}

impl DataSession for RaftSession {
    /// A value that has expired by this node's clock is read again when the leader has deleted it,
    /// or not.
    fn read(&mut self, context: &mut Context, key: &[u8], look: &mut Look) -> Result<()> {
        let mut shows_expired = context.marks.is_read_only;
        loop {
            self.consensus.read(context.marks.is_read_only, &mut self.unsettled)?;
            let is_hit = self.look_up(context, key, |found| {
                if !shows_expired && found.is_some_and(|found| found.has_expired(wall_clock_ms)) {
                    return None;
                }
                look(found);
                Some(found.is_some())
            });
            if let Some(is_hit) = is_hit {
                context.marks.count(is_hit);
                return Ok(());
            }
            self.remove_expired(&[key])?;
            shows_expired = true;
        }
    }

    /// During a pass, no entry is applied. So a transaction is seen as a whole or not at all. There
    /// is a second pass if values had expired, because the leader could not delete them during the
    /// first.
    fn read_all(&mut self, context: &mut Context, keys: &[&[u8]], look: &mut LookAt) -> Result<()> {
        let consensus = Arc::clone(&self.consensus);
        let (mut is_again, mut expired, mut hits) = (false, Vec::new(), 0);
        loop {
            self.list(context)?;
            let applies_nothing = consensus.apply_nothing();
            for (place, &key) in keys.iter().enumerate() {
                self.look_up(context, key, |found| {
                    hits += usize::from(found.is_some());
                    if found.is_some_and(|found| found.has_expired(wall_clock_ms)) {
                        expired.push(key);
                    }
                    look(place, found)
                })?;
            }
            drop(applies_nothing);
            if is_again || expired.is_empty() || context.marks.is_read_only {
                (0..keys.len()).for_each(|place| context.marks.count(place < hits));
                return Ok(());
            }
            self.remove_expired(&std::mem::take(&mut expired))?;
            (is_again, hits) = (true, 0);
        }
    }

    fn change(&mut self, context: &mut Context, operation: &Operation) -> Result<Answer> {
        // A follower sends plain puts later, together.
        let wants_answers = *operation != Operation::FLUSH && !operation.is_plain_set();
        let request = ChangeRequest { operations: &[*operation], watched: None, wants_answers };
        let answers = self.change_all(context, &request)?.unwrap_or_default();
        Ok(answers.into_iter().next().unwrap_or(Answer::Done))
    }

    fn change_all(&mut self, context: &mut Context, request: &ChangeRequest) -> Result<Answers> {
        let watched = request.watched.unwrap_or_default();
        let proposed = Proposed {
            watched: watched.iter().map(|(key, version)| (&**key, *version)).collect(),
            operations: request.operations.to_vec(),
            wants_answers: request.wants_answers,
        };
        let answer = self.consensus.write(&proposed, &mut self.unsettled)?;
        context.marks.wrote_elsewhere();
        match answer {
            Answer::List(answers) => Ok(Some(answers)),
            Answer::Refused(reason) => Err(Error::refused(reason)),
            // A follower has sent nothing yet, and no answer is wanted.
            Answer::Done => Ok(Some(Vec::new())),
            _ => Ok(None),
        }
    }

    /// Expired values are deleted first, and the deletes applied, so that their keys have no
    /// version.
    fn watch(&mut self, context: &mut Context, key: &[u8]) -> Result<Option<Version>> {
        self.read(context, key, &mut |_| ())?;
        self.list(context)?;
        Ok(context.node.store.version(key))
    }

    /// A listing shows only applied entries, so it waits for the connection's own writes. It shows
    /// expired values, because a value exists until the leader deletes it, whatever the clock says.
    fn list(&mut self, context: &mut Context) -> Result<u64> {
        if self.unsettled.has_writes() {
            self.consensus.settle(&mut self.unsettled)?;
        }
        self.consensus.read(context.marks.is_read_only, &mut self.unsettled)?;
        Ok(0)
    }

    /// A write that a majority has is safe, even if this node stops.
    fn settle(&mut self) -> Result<bool> {
        self.index = None;
        let mut unsettled = std::mem::take(&mut self.unsettled);
        self.consensus.settle(&mut unsettled)?;
        Ok(true)
    }

    fn wait(&mut self, marks: &Marks, count: usize, timeout: Duration) -> usize {
        let consensus = &self.consensus;
        // No write that this node has acknowledged is in a later entry. Later ones may be replaced,
        // so that no member ever has them.
        let committed = || consensus.with(|replica| replica.commit_index);
        let newest = || if marks.has_written { committed() } else { 0 };
        let index = *self.index.get_or_insert_with(newest);
        consensus.wait_for_holders(index, count, timeout)
    }
}

impl Replicator for Raft {
    fn session(&self) -> Box<dyn DataSession> {
        let consensus = Arc::clone(&self.0);
        Box::new(RaftSession { consensus, unsettled: Unsettled::default(), index: None })
    }

    fn start(&self, node: &Node, listening: SocketAddr) -> Result<()> {
        let advertised = self.0.start(listening)?;
        info!("listening on {listening}, run id {:016x}; advertised as {advertised}", node.run_id);
        Ok(())
    }

    fn drain(&self, timeout: Duration) -> Vec<String> {
        self.0.drain(timeout)
    }

    /// Only the leader asks. What fails is tried again in a second, here or at the next leader.
    fn expire(&self, node: &Node, shard: usize) -> usize {
        if !self.0.leads() || !clock::of_this_process().is_confirmed() {
            return 0;
        }
        let keys = node.store.expired(shard, wall_clock_ms());
        let keys: Vec<&[u8]> = keys.iter().map(|key| &**key).collect();
        let consensus = Arc::clone(&self.0);
        let mut session = RaftSession { consensus, unsettled: Unsettled::default(), index: None };
        let is_done =
            !keys.is_empty() && session.remove_expired(&keys).is_ok() && session.settle().is_ok();
        if is_done { keys.len() } else { 0 }
    }

    fn status(&self) -> Status {
        let leadership = self.0.with(|replica| Leadership {
            role: replica.role.word(),
            last_leader: replica.counts.last_leader,
            is_led: replica.leader.is_some(),
        });
        Status {
            role: if leadership.role == "leader" { "master" } else { "slave" },
            peers: self.0.peers(),
            advertised: self.0.advertised_address(),
            waiting: self.0.waiting(),
            leadership: Some(leadership),
        }
    }

    fn statistics(&self, _: &[PeerStatus], _: &Size) -> Vec<Statistic> {
        let counters = &self.0.counters;
        self.0.with(|replica| {
            let (members, counts) = (replica.members(), replica.counts);
            let (all, voters) = (members.nodes.len(), members.voters().count());
            let leader = replica.leader.map(|id| members.name_of(id)).unwrap_or_default();
            vec![
                info("raft_role", replica.role.word()),
                info("raft_leader", leader),
                metric("raft_is_leader", u64::from(replica.is_leader())),
                both("raft_term", replica.term),
                both("raft_commit_index", replica.commit_index),
                both("raft_applied_index", replica.applied_index),
                both("raft_last_index", replica.last_begun()),
                both("raft_entries_missing", replica.entries_missing()),
                both("raft_durable_index", replica.durable_index),
                both("raft_voters", voters),
                both("raft_learners", all - voters),
                counter("raft_elections", counts.elections),
                counter("raft_leader_changes", counts.leader_changes),
                counter("raft_states_installed", counts.states_installed),
                counter("raft_read_rounds", counts.read_rounds),
                counter("raft_refused", read(&counters.proposals_refused)),
                counter("raft_unknown", read(&counters.outcomes_unknown)),
                counter("raft_forwarded_writes", read(&counters.writes_forwarded)),
                counter("raft_forwarded_reads", read(&counters.reads_forwarded)),
                counter("links_broken", read(&counters.links_broken)),
            ]
        })
    }

    /// A cluster of one that names another one with `--peer` is not what its clients expect.
    fn reasons_not_ready(&self, peers: &[PeerStatus]) -> Vec<String> {
        let is_alone = self.0.with(|replica| replica.members().nodes.len() == 1);
        let is_outside = |peer: &&PeerStatus| peer.id.is_none() && peer.received_bytes > 0;
        let outside = || peers.iter().find(is_outside).filter(|_| is_alone)?.error.clone();
        Vec::from_iter(self.0.reason_not_ready().or_else(outside))
    }

    fn cluster_id(&self) -> Option<u64> {
        self.0.cluster_id()
    }

    fn forget(&self, peer: &str) -> Result<()> {
        self.0.forget(peer)
    }

    fn acceptor(&self) -> Arc<dyn Acceptor> {
        Arc::clone(&self.0) as _
    }

    fn compared(&self, peer: &Greeted, begins: bool) -> Result<&KeyValueStore> {
        self.0.compared(peer, begins)
    }

    fn answer(
        &self,
        context: &mut Context,
        peer: &Greeted,
        request: PeerRequest,
    ) -> Result<Answer> {
        self.0.answer(peer, request, || context.node.admit_write().is_ok())
    }
}
