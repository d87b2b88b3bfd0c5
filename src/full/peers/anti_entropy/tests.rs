//! Whole rounds between two stores that differ in enough keys to fill the largest exchanges.

use super::query_count::{QUERIES_MAX, QUERIES_MIN, REPLY_BYTES_TARGET};
use super::*;
use crate::base::random::Random;
use crate::base::types::Timestamp;
use crate::config::VALUE_BYTES_MAX;
use crate::store::record::{Record, decode_all};
use crate::store::version::Version;

const FAST_LINK: BatchLimits = BatchLimits { bytes: 1024 * 1024, only_deletes: false };

/// The timestamps of the peer's values, of the writes that it has missed, and of the writes that
/// clients make during the round.
const OLD: Timestamp = 1;
const MISSED: Timestamp = 2;
const CONCURRENT: Timestamp = 3;

/// A round that brings `peer` up to date with `local`.
#[derive(Default)]
struct CatchUp {
    local: KeyValueStore,
    peer: KeyValueStore,
    peer_versions: VersionCache,
    keys: Vec<Vec<u8>>,
    round: AntiEntropyRound,
}

impl CatchUp {
    /// The peer has missed an overwrite of each of `count` random keys. They have at least eight
    /// bytes, and otherwise differ from `key_bytes` by up to a quarter.
    fn new(count: usize, key_bytes: usize, random: &mut Random) -> Self {
        let mut catch_up = CatchUp::default();
        for _ in 0..count {
            let number = random.next_u64();
            let len = key_bytes * 3 / 4 + number as usize % (key_bytes / 2);
            let mut key = number.to_le_bytes().to_vec();
            key.resize(len.max(key.len()), b'k');

            put(&catch_up.peer, &key, OLD);
            put(&catch_up.local, &key, MISSED);
            catch_up.keys.push(key);
        }
        catch_up
    }

    fn next_requests(&mut self, limits: &BatchLimits) -> Option<Vec<PeerRequest>> {
        let requests = self.round.next(&self.local, limits);
        if requests.is_empty() { None } else { Some(requests) }
    }

    /// Passes the peer's replies to the round, and returns their size.
    fn answer(&mut self, requests: &[PeerRequest]) -> usize {
        let mut reply_bytes = 0;
        for request in requests {
            let reply = self.reply_to(request);
            if let PeerReply::Bytes(bytes) | PeerReply::Versions(VersionPage { bytes, .. }) = &reply
            {
                reply_bytes += bytes.len();
            }
            self.round.handle_reply(request, &reply, &self.local).expect("a valid reply");
        }
        reply_bytes
    }

    fn reply_to(&mut self, request: &PeerRequest) -> PeerReply {
        let peer = &self.peer;
        match request {
            PeerRequest::ShardDigests => PeerReply::Bytes(shard_digests(peer)),
            PeerRequest::BucketDigests(shard) => PeerReply::Bytes(bucket_digests(peer, *shard)),
            PeerRequest::Versions(cursor) => {
                PeerReply::Versions(self.peer_versions.reply(peer, cursor, cursor.bytes_max()))
            }
            PeerRequest::Merge(records) => {
                for record in decode_all(records) {
                    peer.merge(&record.expect("a valid record"), |_| 0);
                }
                PeerReply::Merged { merged: 0, missing_values: Vec::new() }
            }
            _ => panic!("a round does not send {request:?}"),
        }
    }

    fn count_old_values(&self) -> usize {
        self.keys.iter().filter(|key| self.peer.version(key) == Some(version_at(OLD))).count()
    }
}

fn version_at(time: Timestamp) -> Version {
    Version { time, origin: 1 }
}

fn put(store: &KeyValueStore, key: &[u8], time: Timestamp) {
    let record = Record { version: version_at(time), key, value: Some(b"v"), expiry_ms: None };
    store.merge(&record, |_| 0);
}

/// The end of a round tells `WAIT`, tombstone collection and a Raft follower that the peer has
/// everything. So a page that the link has dropped must not count as compared.
#[test]
fn a_round_finds_every_missed_write_despite_new_writes_and_dropped_pages() {
    const KEYS: usize = 4 * QUERIES_MAX;
    const WRITES_PER_EXCHANGE: usize = 20;

    for seed in 0..3 {
        let mut random = Random(seed);
        let mut catch_up = CatchUp::new(KEYS, 8, &mut random);

        let mut most_queries = 0;
        while let Some(mut requests) = catch_up.next_requests(&FAST_LINK) {
            most_queries = most_queries.max(requests.len());

            for _ in 0..WRITES_PER_EXCHANGE {
                let store = if random.one_in(2) { &catch_up.local } else { &catch_up.peer };
                put(store, &catch_up.keys[random.below(KEYS as u64) as usize], CONCURRENT);
            }
            if matches!(requests[0], PeerRequest::Versions(_)) && random.one_in(2) {
                let kept = 1 + random.below(requests.len() as u64);
                requests.truncate(kept as usize);
            }
            catch_up.answer(&requests);
        }

        assert_eq!(catch_up.count_old_values(), 0, "seed {seed}");
        assert_eq!(most_queries, QUERIES_MAX, "seed {seed}");
    }
}

#[test]
fn the_replies_of_an_exchange_stay_near_the_target_or_the_batch_size_of_a_slow_link() {
    const KEYS: usize = 3_000;
    const KEY_BYTES: usize = 400;
    const SLOW_LINK: BatchLimits = BatchLimits { bytes: 50_000, ..FAST_LINK };

    for (limits, target) in [(FAST_LINK, REPLY_BYTES_TARGET), (SLOW_LINK, SLOW_LINK.bytes)] {
        let mut catch_up = CatchUp::new(KEYS, KEY_BYTES, &mut Random(0));

        let mut most_bytes = 0;
        while let Some(requests) = catch_up.next_requests(&limits) {
            most_bytes = most_bytes.max(catch_up.answer(&requests));
        }

        assert_eq!(catch_up.count_old_values(), 0);
        assert!(most_bytes.abs_diff(target) < target / 10, "{most_bytes} bytes, not {target}");
    }
}

/// The receiver refuses a batch that is much longer than the largest value, in every round.
#[test]
fn the_largest_value_gets_a_batch_of_its_own_in_a_round() {
    let records = [("before", 1), ("largest", VALUE_BYTES_MAX), ("after", 1)];
    let store = KeyValueStore::new();
    let mut round = AntiEntropyRound::default();
    for (key, value_bytes) in records {
        let key = key.as_bytes();
        store.write(key, Some(&vec![0; value_bytes]), true, |_| version_at(OLD), |_| 0);
        round.keys_to_send.push_back(key.into());
    }

    for (key, _) in records {
        let batch = round.next_batch(&store, &FAST_LINK);

        let sent: Vec<&[u8]> = decode_all(&batch).map(|record| record.unwrap().key).collect();
        assert_eq!(sent, [key.as_bytes()]);
    }
}

/// If a round began with large exchanges, a slow connection could break each time before the first
/// record was sent, and the peer would never catch up.
#[test]
fn a_round_sends_its_first_records_after_three_small_exchanges() {
    const KEYS: usize = 2_000;
    let mut catch_up = CatchUp::new(KEYS, 8, &mut Random(0));

    // The shard digests, some bucket digests, some versions, and then the records.
    for expected_count in [1, QUERIES_MIN, QUERIES_MIN, 1] {
        let requests = catch_up.next_requests(&FAST_LINK).expect("the stores differ");
        assert_eq!(requests.len(), expected_count);
        catch_up.answer(&requests);
    }

    assert!(catch_up.count_old_values() <= KEYS - QUERIES_MIN);
}

/// Each exchange is a round trip. With [`QUERIES_MIN`] queries in each, there would be hundreds.
#[test]
fn catching_up_on_many_writes_takes_few_exchanges() {
    const KEYS: usize = 20_000;
    const EXCHANGES_MAX: usize = 35;

    let mut catch_up = CatchUp::new(KEYS, 8, &mut Random(0));

    let mut exchange_count = 0;
    while let Some(requests) = catch_up.next_requests(&FAST_LINK) {
        catch_up.answer(&requests);
        exchange_count += 1;
    }

    assert_eq!(catch_up.count_old_values(), 0);
    assert!(exchange_count <= EXCHANGES_MAX, "{exchange_count} exchanges");
}

#[test]
fn members_share_the_work_of_filling_an_empty_peer() {
    // A few long keys leave most shards empty, so a single exchange has room for all the others.
    for (key_count, key_bytes) in [(4_000, 8), (300, 10_000), (40, 50_000)] {
        let copies = count_copies_from_six_members(key_count, key_bytes);
        assert!(copies < 2.0, "{key_count} keys are sent {copies:.2} times");
    }
}

/// Fills an empty peer, and returns the bytes of all batches as a multiple of the data. The members
/// take turns with one exchange each, as if they shared a slow link to the peer.
fn count_copies_from_six_members(key_count: usize, key_bytes: usize) -> f64 {
    const MEMBERS: usize = 6;

    // The members have the same records, so one store serves for all of them.
    let mut random = Random(0);
    let mut catch_up = CatchUp::new(key_count, key_bytes, &mut random);
    catch_up.peer = KeyValueStore::new();
    let mut rounds = VecDeque::new();
    for _ in 0..MEMBERS {
        rounds.push_back(AntiEntropyRound::new(random.next_u64()));
    }

    let mut sent_bytes = 0;
    while let Some(round) = rounds.pop_front() {
        catch_up.round = round;
        let Some(requests) = catch_up.next_requests(&FAST_LINK) else { continue };
        if let [PeerRequest::Merge(records)] = requests.as_slice() {
            sent_bytes += records.len();
        }
        catch_up.answer(&requests);
        rounds.push_back(std::mem::take(&mut catch_up.round));
    }

    assert_eq!(shard_digests(&catch_up.peer), shard_digests(&catch_up.local));
    sent_bytes as f64 / catch_up.local.size().bytes as f64
}

/// A new node runs rounds too. It has nothing to push, so a member's lists would be of no use.
#[test]
fn a_node_asks_nothing_about_shards_in_which_it_has_no_records() {
    let mut catch_up = CatchUp::new(100, 8, &mut Random(0));
    catch_up.local = KeyValueStore::new();

    let requests = catch_up.next_requests(&FAST_LINK).expect("a round begins with the digests");
    catch_up.answer(&requests);

    assert!(catch_up.next_requests(&FAST_LINK).is_none());
    assert!(catch_up.round.peer_may_have_more);
}
