//! Anti-entropy: finds the records that a peer is missing, and sends them.
//!
//! Nodes A and B each hold ten million keys, and B has missed three writes. A does not know which
//! three, and sending everything would take minutes. So the nodes compare *digests*, which are
//! hashes over groups of keys and their versions, and only look inside the groups that differ:
//!
//! ```text
//! A                                     B
//! │ ───────────── DIGESTS ────────────► │   1,024 shard digests. Those of shard 7 differ.
//! │ ──────────── DIGESTS 7 ───────────► │   64 bucket digests. Those of bucket 9 differ.
//! │ ─────────── VERSIONS 7 9 ─────────► │   The keys and versions in that bucket.
//! │ ────────────── MERGE ─────────────► │   The records that are newer on A, or missing on B.
//! ```
//!
//! This is a Merkle tree with two levels, used as in Amazon's Dynamo (DeCandia et al. 2007, §4.7).
//! Equal stores cost 8 KiB of digests. A difference costs the list of its bucket, which is 1/65,536
//! of all keys, so tens of thousands of differences cost a list of most of the store. An empty
//! bucket has the digest 0. If B's is empty, A sends all of its own without asking for the list.
//!
//! Many shards or buckets share each of these exchanges. `query_count` decides how many.
//!
//! A round only pushes. What A is missing, B sends in a round on its own link.
//!
//! A round saves no progress. If the connection breaks, the next round starts from the top, and
//! skips the records that were already sent because their digests now match.
//!
//! Nothing here does I/O. The caller sends the requests and passes the replies back.
//!
//! # Several senders
//!
//! When an empty B joins six members, all six begin a round with B at once. If each sent what B
//! lacked at that moment, B would receive six copies. Two rules let the members share the work,
//! without any message between them:
//!
//! - Each member visits the shards in a random order of its own.
//! - A member asks for a shard's bucket digests shortly before it sends that shard, even if the
//!   shard was empty at first. If another member has filled it meanwhile, the digests now match.
//!   So one exchange must ask about only a small part of the copy ([`COPY_PARTS`]).
//!
//! A record still arrives twice if two members ask about its shard before either has sent it. If a
//! single value is most of the data, every member is likely to send it. Each member may also send
//! the whole of a store of under a megabyte.
//!
//! A Raft leader is the only sender of a state transfer, and follows neither rule.

mod query_count;
pub mod version_list;

use std::collections::VecDeque;

use self::query_count::QuerySizer;
use self::version_list::{BucketCursor, ENTRY_OVERHEAD_BYTES, VersionCache, VersionPage};
use super::link::batch_size::BatchLimits;
use super::messages::requests::{PeerReply, PeerRequest, unexpected_reply_error};
use crate::base::error::{Error, Result};
use crate::base::random::Random;
use crate::store::KeyValueStore;
use crate::store::digest::{BUCKETS, SHARDS, bucket_of, key_hash};

/// The digest of a shard or bucket that has no records.
const EMPTY_DIGEST: u64 = 0;

/// A round asks about the shards that are empty on the peer in about this many parts, of equal size
/// in bytes. Limiting the number of shards is not enough, because a few can hold all the data. More
/// parts would save little traffic, and each costs a round trip.
const COPY_PARTS: u64 = 16;

/// A smaller part would not be worth its round trip.
const COPY_PART_BYTES_MIN: u64 = 64 * 1024;

/// One anti-entropy round with one peer, from the first request for digests to the last record.
///
/// The round walks the tree depth first, with one queue for each level. It always works on the
/// deepest queue that is not empty, so it holds only the keys of one shard or of one exchange's
/// buckets in memory.
#[derive(Debug, Default)]
pub struct AntiEntropyRound {
    goal: Goal,
    digests_requested: bool,
    /// Shards that differ, and whose bucket digests have not been requested yet.
    differing_shards: VecDeque<DifferingShard>,
    /// An exchange asks about no further shard once their `missing_bytes` add up to this.
    copy_part_bytes: u64,
    /// Buckets that differ, and whose versions have not all been requested yet.
    differing_buckets: VecDeque<BucketCursor>,
    /// The pages of the last exchange that have not been compared yet.
    requested_pages: VecDeque<BucketCursor>,
    /// Buckets that are empty on the peer, and whose keys have not been queued yet.
    missing_buckets: VecDeque<BucketSet>,
    keys_to_send: VecDeque<Box<[u8]>>,
    /// This node's versions in the shard that is being compared.
    local_versions: VersionCache,
    query_sizer: QuerySizer,
    /// Whether the peer may have a record that this node lacks: one of its shards differs and is
    /// not empty.
    pub peer_may_have_more: bool,
}

/// What the peer's store should look like after a round.
#[derive(Debug)]
enum Goal {
    /// The peer keeps whatever it has that is newer, as in eventual mode. The seed decides in which
    /// order the round visits the shards.
    Merge { order_seed: u64 },
    /// The peer must end up with an exact copy, as a Raft follower does. A Raft store has no
    /// tombstones, so the round collects the keys that the peer must delete.
    ExactCopy { keys_to_delete: Vec<Box<[u8]>> },
}

impl Default for Goal {
    fn default() -> Self {
        Goal::Merge { order_seed: 0 }
    }
}

/// A shard whose digest differs from the peer's.
#[derive(Clone, Copy, Debug)]
struct DifferingShard {
    index: usize,
    /// The size of this node's records if the peer's shard is empty. Otherwise 0, because the peer
    /// may lack very little.
    missing_bytes: u64,
}

/// Some of the buckets of one shard.
#[derive(Clone, Copy, Debug)]
struct BucketSet {
    shard: usize,
    /// Bit `n` is set if bucket `n` is in the set.
    mask: u64,
}

impl AntiEntropyRound {
    /// Creates a round that merges this node's records into the peer's. Nodes that may send to the
    /// same peer should use different seeds.
    pub fn new(order_seed: u64) -> Self {
        AntiEntropyRound { goal: Goal::Merge { order_seed }, ..Self::default() }
    }

    /// Creates a round that turns the peer's store into an exact copy of this node's.
    pub(crate) fn exact_copy() -> Self {
        AntiEntropyRound { goal: Goal::ExactCopy { keys_to_delete: Vec::new() }, ..Self::default() }
    }

    /// Returns the requests of the next exchange, or none if the round is complete. The caller
    /// passes each reply to [`Self::handle_reply`], in order. A MERGE is always sent alone.
    ///
    /// The caller may drop the last replies to an exchange of VERSIONS, to save memory. The round
    /// then asks for those pages again.
    pub fn next(&mut self, store: &KeyValueStore, limits: &BatchLimits) -> Vec<PeerRequest> {
        if !self.digests_requested {
            self.digests_requested = true;
            return vec![PeerRequest::ShardDigests];
        }

        let batch = self.next_batch(store, limits);
        if !batch.is_empty() {
            return vec![PeerRequest::Merge(batch)];
        }

        self.next_queries(limits)
    }

    /// Processes the reply to one request. Fails if the reply is malformed.
    pub fn handle_reply(
        &mut self,
        request: &PeerRequest,
        reply: &PeerReply,
        store: &KeyValueStore,
    ) -> Result<()> {
        match (request, reply) {
            (PeerRequest::ShardDigests, PeerReply::Bytes(digests)) => {
                self.compare_shards(digests, store)
            }
            (PeerRequest::BucketDigests(shard), PeerReply::Bytes(digests)) => {
                self.compare_buckets(*shard, digests, store)
            }
            (PeerRequest::Versions(cursor), PeerReply::Versions(page)) => {
                self.compare_versions(cursor, page, store)
            }
            (PeerRequest::Merge(_), PeerReply::Merged { .. }) => Ok(()),
            _ => Err(unexpected_reply_error()),
        }
    }

    /// Returns a key that the peer must delete to become an exact copy. The caller must delete all
    /// such keys on the peer before it calls [`Self::next`] again.
    pub(crate) fn pop_key_to_delete(&mut self) -> Option<Box<[u8]>> {
        match &mut self.goal {
            Goal::Merge { .. } => None,
            Goal::ExactCopy { keys_to_delete } => keys_to_delete.pop(),
        }
    }

    /// Queues the shards whose digests differ.
    fn compare_shards(&mut self, digests: &[u8], store: &KeyValueStore) -> Result<()> {
        let is_exact_copy = matches!(self.goal, Goal::ExactCopy { .. });

        for (shard, peer_digest) in decode_digests(digests, SHARDS)?.enumerate() {
            let local_digest = store.shard_digest(shard);
            if peer_digest == local_digest {
                continue;
            }

            if peer_digest != EMPTY_DIGEST {
                self.peer_may_have_more = true;
            }

            // No other node sends to a Raft follower, so its empty shards stay empty.
            if is_exact_copy && peer_digest == EMPTY_DIGEST {
                self.missing_buckets.push_back(BucketSet::all(shard));
                continue;
            }

            // An empty shard has nothing to push, but an exact copy needs the keys to delete.
            if local_digest == EMPTY_DIGEST && !is_exact_copy {
                continue;
            }

            let is_missing = peer_digest == EMPTY_DIGEST;
            let missing_bytes = if is_missing { store.shard_bytes(shard) } else { 0 };
            self.differing_shards.push_back(DifferingShard { index: shard, missing_bytes });
        }

        let copy_bytes: u64 = self.differing_shards.iter().map(|shard| shard.missing_bytes).sum();
        self.copy_part_bytes = (copy_bytes / COPY_PARTS).max(COPY_PART_BYTES_MIN);

        // Sorting by a hash shuffles the shards, and the same seed always gives the same order.
        if let Goal::Merge { order_seed } = self.goal {
            let shards = self.differing_shards.make_contiguous();
            shards.sort_by_key(|shard| Random(order_seed ^ shard.index as u64).next_u64());
        }
        Ok(())
    }

    /// Queues the buckets of `shard` whose digests differ.
    fn compare_buckets(
        &mut self,
        shard: usize,
        digests: &[u8],
        store: &KeyValueStore,
    ) -> Result<()> {
        let local_digests = store.bucket_digests(shard);
        let mut missing = BucketSet::none(shard);

        for (bucket, peer_digest) in decode_digests(digests, BUCKETS)?.enumerate() {
            if peer_digest == local_digests[bucket] {
                continue;
            }

            if peer_digest == EMPTY_DIGEST {
                missing.insert(bucket);
            } else {
                self.differing_buckets.push_back(BucketCursor { shard, bucket, after: None });
            }
        }

        if !missing.is_empty() {
            self.missing_buckets.push_back(missing);
        }
        self.query_sizer.record_digests();
        Ok(())
    }

    /// Compares a page of the peer's versions with the same range of keys on this node, and queues
    /// the keys that the peer needs.
    fn compare_versions(
        &mut self,
        cursor: &BucketCursor,
        page: &VersionPage,
        store: &KeyValueStore,
    ) -> Result<()> {
        let mut peer_versions = version_list::parse(&page.bytes)?;
        let last_key = page.last.as_deref();
        self.requested_pages.pop_front();

        // If the bucket has another page, ask for it next. A peer that does not advance the cursor
        // would keep this round going forever.
        if let Some(last_key) = last_key {
            if !cursor.covers(last_key, None) {
                return Err(Error::Corrupt(
                    "the peer sent a page of versions that does not advance".into(),
                ));
            }
            let next_page = BucketCursor { after: Some(last_key.into()), ..cursor.clone() };
            self.differing_buckets.push_front(next_page);
        }

        let mut needed_keys = Vec::new();
        let mut local_bytes = 0;
        self.local_versions.for_each(store, cursor, |key, local_version| {
            local_bytes += key.len() + ENTRY_OVERHEAD_BYTES;

            let peer_version = peer_versions.remove(key);
            if !cursor.covers(key, last_key) || peer_version == Some(local_version) {
                return;
            }

            if let Some(peer_version) = peer_version {
                match &mut self.goal {
                    // The peer's record is newer, and its own link will send it here.
                    Goal::Merge { .. } if peer_version > local_version => return,
                    // The follower has a write that the cluster has lost. It would keep that record
                    // instead of the leader's, so the record must be deleted first.
                    Goal::ExactCopy { keys_to_delete }
                        if peer_version.raft_order() > local_version.raft_order() =>
                    {
                        keys_to_delete.push(key.into());
                    }
                    _ => {}
                }
            }
            needed_keys.push(key.into());
        });
        self.queue_keys(needed_keys);

        // Even if the peer's list is short, this node's takes time to read and memory to queue.
        self.query_sizer.record_page(page.bytes.len().max(local_bytes));

        // The keys that are left exist only on the peer.
        if let Goal::ExactCopy { keys_to_delete } = &mut self.goal {
            keys_to_delete.extend(peer_versions.into_keys().map(Box::from));
        }
        Ok(())
    }

    /// Encodes the next records to send. Returns an empty batch if there are none.
    fn next_batch(&mut self, store: &KeyValueStore, limits: &BatchLimits) -> Vec<u8> {
        let mut batch = Vec::new();

        while batch.len() < limits.bytes {
            if let Some(key) = self.keys_to_send.pop_front() {
                // This copies the current record, which may be newer than the one compared.
                if !limits.try_add(&key, store, &mut batch) {
                    self.keys_to_send.push_front(key);
                    break;
                }
            } else if let Some(buckets) = self.missing_buckets.pop_front() {
                self.queue_all_keys(buckets, store);
            } else {
                break;
            }
        }

        batch
    }

    fn queue_all_keys(&mut self, buckets: BucketSet, store: &KeyValueStore) {
        let mut keys = Vec::new();
        store.for_each_in_shard(buckets.shard, |entry| {
            if buckets.contains(bucket_of(key_hash(entry.key()))) {
                keys.push(entry.key().into());
            }
        });
        self.queue_keys(keys);
    }

    fn queue_keys(&mut self, mut keys: Vec<Box<[u8]>>) {
        // The order of a shard's keys differs from process to process. Without sorting, a seed of
        // the simulation would not always give the same run.
        keys.sort_unstable();
        self.keys_to_send.extend(keys);
    }

    /// Returns the next VERSIONS requests, or if there are none, the next DIGESTS requests.
    fn next_queries(&mut self, limits: &BatchLimits) -> Vec<PeerRequest> {
        // Ask again for the pages that the caller has dropped.
        self.differing_buckets.append(&mut self.requested_pages);

        if self.differing_buckets.is_empty() {
            return self.next_digest_queries(limits);
        }

        // First pages are short, and are requested together. A later page may be much longer, so if
        // one is at the front of the queue, it is requested alone.
        let candidates = self.differing_buckets.iter().take(self.query_sizer.pages_max(limits));
        let first_pages = candidates.take_while(|cursor| cursor.is_first_page()).count();
        let count = first_pages.max(1);
        self.requested_pages.extend(self.differing_buckets.drain(..count));
        self.requested_pages.iter().cloned().map(PeerRequest::Versions).collect()
    }

    /// Returns the requests for the bucket digests of the next shards.
    fn next_digest_queries(&mut self, limits: &BatchLimits) -> Vec<PeerRequest> {
        let count_max = self.query_sizer.shards_max(limits);
        let mut requests = Vec::new();
        let mut missing_bytes = 0;

        while requests.len() < count_max
            && missing_bytes < self.copy_part_bytes
            && let Some(shard) = self.differing_shards.pop_front()
        {
            requests.push(PeerRequest::BucketDigests(shard.index));
            missing_bytes += shard.missing_bytes;
        }
        requests
    }
}

impl BucketSet {
    fn all(shard: usize) -> Self {
        BucketSet { shard, mask: u64::MAX }
    }

    fn none(shard: usize) -> Self {
        BucketSet { shard, mask: 0 }
    }

    fn insert(&mut self, bucket: usize) {
        self.mask |= 1 << bucket;
    }

    fn contains(self, bucket: usize) -> bool {
        self.mask & (1 << bucket) != 0
    }

    fn is_empty(self) -> bool {
        self.mask == 0
    }
}

/// Returns the reply to `PEER DIGESTS`: 1,024 little-endian `u64`.
pub fn shard_digests(store: &KeyValueStore) -> Vec<u8> {
    (0..SHARDS).flat_map(|shard| store.shard_digest(shard).to_le_bytes()).collect()
}

/// Returns the reply to `PEER DIGESTS shard`: 64 little-endian `u64`.
pub fn bucket_digests(store: &KeyValueStore, shard: usize) -> Vec<u8> {
    store.bucket_digests(shard).into_iter().flat_map(u64::to_le_bytes).collect()
}

/// Decodes a reply that must consist of exactly `count` digests.
fn decode_digests(bytes: &[u8], count: usize) -> Result<impl Iterator<Item = u64>> {
    if bytes.len() != count * size_of::<u64>() {
        return Err(unexpected_reply_error());
    }

    let (digests, _) = bytes.as_chunks();
    Ok(digests.iter().copied().map(u64::from_le_bytes))
}

#[cfg(test)]
mod tests;
