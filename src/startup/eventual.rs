//! A node of an eventual cluster: it takes writes by itself, and sends them to the others later.
//! Without members, such a node does what one that is alone does.

use std::net::SocketAddr;
use std::sync::{Arc, Once};
use std::time::Duration;

use log::{info, trace};

use crate::command::operation::Answer;
use crate::error::Result;
use crate::metrics::read;
use crate::node::commit_point::Changed;
use crate::node::local::LocalSession;
use crate::node::replicator::{Context, DataSession, Replicator, Status};
use crate::node::statistics::{Statistic, both, counter, info, named};
use crate::node::{Node, PeerStatus, wall_clock_ms};
use crate::peers::acceptor::Acceptor;
use crate::peers::hello::other_mode;
use crate::peers::inbound::Greeted;
use crate::peers::requests::PeerRequest;
use crate::replication::link::FULL_DISK;
use crate::replication::{ReplicationManager, receive};
use crate::store::digest::SHARDS;
use crate::store::expiry_update::decode_log;
use crate::store::{KeyValueStore, Size};

/// A node of an eventual cluster, and whether its log says what it refuses since it has a member.
pub(super) struct Eventual(pub(super) Arc<ReplicationManager>, pub(super) Once);

impl Replicator for Eventual {
    fn session(&self) -> Box<dyn DataSession> {
        Box::new(LocalSession { replication: Arc::clone(&self.0), place: None })
    }

    fn start(&self, node: &Node, listening: SocketAddr) -> Result<()> {
        let advertised = self.0.advertise(listening);
        info!("listening on {listening}, run id {:016x}; advertised as {advertised}", node.run_id);
        self.0.start()
    }

    fn drain(&self, timeout: Duration) -> Vec<String> {
        self.0.drain(timeout)
    }

    fn expire(&self, node: &Node, shard: usize) -> usize {
        if !self.0.expires_values() {
            return 0;
        }
        let (now_ms, keeps_tombstones) = (wall_clock_ms(), || self.0.keeps_tombstones());
        let keys = node.store.expired(shard, now_ms).into_iter();
        keys.filter(|key| node.store.expire(key, now_ms, keeps_tombstones)).count()
    }

    fn status(&self) -> Status {
        Status {
            role: "master",
            peers: self.0.peers(),
            advertised: self.0.advertised_address(),
            waiting: self.0.waiting(),
            leadership: None,
        }
    }

    fn statistics(&self, peers: &[PeerStatus], size: &Size) -> Vec<Statistic> {
        let (replication, counters) = (&self.0, &self.0.counters);
        let refused = read(&counters.records_refused);
        vec![
            info("queued_keys", peers.iter().map(|peer| peer.queued_keys).sum::<usize>()),
            info("lag_ms_max", peers.iter().map(|peer| peer.lag_ms).max().unwrap_or(0)),
            counter("records_merged", read(&counters.records_merged)),
            named("records_refused_clock_skew", "records_refused_total", refused),
            counter("links_broken", read(&counters.links_broken)),
            info("queue_overflows", replication.queue_overflows()),
            counter("syncs_finished", read(&counters.syncs_finished)),
            both("tombstones", size.tombstones),
            counter("tombstones_dropped", read(&counters.tombstones_dropped)),
        ]
    }

    fn reasons_not_ready(&self, peers: &[PeerStatus]) -> Vec<String> {
        let refusal = self.0.removal().or_else(|| is_refused(peers));
        let reason = refusal.or_else(|| self.0.why_not_called());
        Vec::from_iter(reason.or_else(|| self.0.why_without_data()))
    }

    fn forget(&self, peer: &str) -> Result<()> {
        self.0.forget(peer)
    }

    fn acceptor(&self) -> Arc<dyn Acceptor> {
        Arc::clone(&self.0) as _
    }

    /// A new member compares as soon as it has introduced itself.
    fn compared(&self, peer: &Greeted, _: bool) -> Result<&KeyValueStore> {
        self.1.call_once(|| {
            info!(
                "this node has the peer {}, so it refuses counters, locks and WATCH: two \
                 nodes could each execute one at the same time; to have them, start all nodes \
                 with --raft",
                peer.entry.introduction.address
            );
        });
        Ok(&self.0.store)
    }

    /// `PEER MERGE`: merges a batch of a peer's records, without forwarding them.
    fn answer(
        &self,
        context: &mut Context,
        peer: &Greeted,
        request: PeerRequest,
    ) -> Result<Answer> {
        let node = context.node;
        let records = match request {
            PeerRequest::Merge(records) => records,
            PeerRequest::Agree { name: "STABLE", numbers, .. } => {
                peer.check_current()?;
                // A full disk would refuse to store the claim, and the peer must know the reason.
                node.check_writable(|| false).inspect_err(|_| peer.leave_values_out())?;
                let numbers = self.0.claim_for_peer(peer.id(), numbers[0] == 1, numbers[1])?;
                node.show_to_peer(0..SHARDS, context.marks)?;
                return Ok(numbers.into_iter().collect());
            }
            _ => return Err(other_mode()),
        };
        peer.while_current(|| {
            let writable = node.check_writable(|| false);
            node.check_writable(|| true)?;
            let len = records.len();
            let taken = if writable.is_ok() { records } else { deletes_among(&records) };
            let journal = |record: &[u8]| node.journal(record);
            let latest = self.0.latest_taken();
            let merge = || receive::merge(&node.store, &node.clock, &taken, latest, journal);
            let done = self.0.take_from(peer, merge);
            self.0.merged(peer, &done);
            let done = done?;
            trace!("merged {} records from a peer", done.merged);
            node.wrote(done.position, Changed::ForPeer, context.marks);
            if taken.len() < len {
                writable?;
            }
            let lacking = done.lacking.into_iter().map(Answer::Value);
            Ok([done.merged, 0].map(Answer::from).into_iter().chain(lacking).collect())
        })
    }
}

/// The deletes in a batch. A full disk takes them, because they make room.
fn deletes_among(records: &[u8]) -> Vec<u8> {
    let mut deletes = Vec::new();
    let records = decode_log(records).map_while(Result::ok);
    let deleted = records.filter(|it| it.record.value.is_none());
    deleted.for_each(|it| it.encode(&mut deletes));
    deletes
}

/// The reason, if more than half of the peers refuse this node, or are refused by it.
fn is_refused(peers: &[PeerStatus]) -> Option<String> {
    let is_meant = |state: &str| state.strip_prefix("refused: ").is_some_and(|it| it != FULL_DISK);
    let refused = peers.iter().filter(|peer| is_meant(&peer.state));
    let first = refused.clone().next()?;
    let (count, all) = (refused.count(), peers.len());
    (2 * count > all)
        .then(|| format!("{count} of {all} peers are refused; {}: {}", first.address, first.state))
}
