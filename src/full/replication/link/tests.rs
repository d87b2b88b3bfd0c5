//! Drives one link against a peer that is only a store, without sockets or threads.

use std::assert_matches;

use super::batch_builder::{DEFERRED_KEYS_MAX, LARGE_RECORD_BYTES};
use super::*;
use crate::base::error::Error;
use crate::base::error::{Code, Refusal};
use crate::base::types::timestamp_from_millis;
use crate::command::operation::Change;
use crate::config::VALUE_BYTES_MAX;
use crate::peers::anti_entropy::version_list::{BucketCursor, VersionCache, VersionPage};
use crate::peers::anti_entropy::{bucket_digests, shard_digests};
use crate::replication::changes::ChangeFeed;
use crate::store::record::{Record, decode_all};
use crate::store::version::Version;

/// A link, with the stores at both of its ends.
struct Fixture {
    link: Link,
    feed: ChangeFeed,
    limits: Limits,
    local: KeyValueStore,
    peer: KeyValueStore,
    /// The peer's reply to every HELLO.
    peer_hello: Hello,
}

impl Fixture {
    fn new() -> Self {
        Self::with_queue_capacity(100)
    }

    fn with_queue_capacity(capacity: usize) -> Self {
        let feed = ChangeFeed::new(capacity);
        Fixture {
            link: Link::new(feed.subscribe(), 0),
            feed,
            limits: Limits::default(),
            local: KeyValueStore::new(),
            peer: KeyValueStore::new(),
            peer_hello: Hello::default(),
        }
    }

    /// Writes a key as a client would: into the local store and the change queue.
    fn put(&self, key: &str, value: &[u8], time_ms: u64) {
        merge(&self.local, key, Some(value), time_ms);
        self.feed.publish(key.as_bytes(), false, || timestamp_from_millis(time_ms));
    }

    /// Returns the link's next step, with a HELLO as an ordinary request.
    fn step(&mut self, now_ms: u64) -> ProtocolStep {
        match self.link.choose_step(now_ms, &self.local, &self.limits) {
            ProtocolStep::Handshake => {
                ProtocolStep::Send(vec![PeerRequest::Hello(Hello::default())])
            }
            step => step,
        }
    }

    /// Lets the peer answer `requests`, and passes its replies to the link.
    fn answer(&mut self, requests: &[PeerRequest]) {
        if let [PeerRequest::Hello(_)] = requests {
            self.link.on_handshake(self.link.now_ms, &self.peer_hello);
            return;
        }

        let replies = requests.iter().map(|request| reply_from(&self.peer, request)).collect();
        self.link.handle_replies(requests, replies, &self.local).expect("valid replies");
    }

    /// Drives the link until it has nothing to do before a later time.
    fn run_until_idle(&mut self, now_ms: u64) {
        for _ in 0..100 {
            match self.step(now_ms) {
                ProtocolStep::Send(requests) => self.answer(&requests),
                ProtocolStep::Wait { until_ms } if until_ms > now_ms => return,
                _ => {}
            }
        }
        panic!("the link never becomes idle");
    }

    /// Returns the batch that the link sends next, or an empty one if it sends none.
    fn next_batch(&mut self, now_ms: u64) -> Vec<u8> {
        if let ProtocolStep::Send(requests) = self.step(now_ms)
            && let [PeerRequest::Merge(batch)] = requests.as_slice()
        {
            return batch.clone();
        }
        Vec::new()
    }

    fn next_batch_keys(&mut self, now_ms: u64) -> Vec<String> {
        let mut keys = Vec::new();
        for record in decode_all(&self.next_batch(now_ms)) {
            let record = record.expect("a valid record");
            keys.push(String::from_utf8_lossy(record.key).into_owned());
        }
        keys
    }

    fn reply_to_batch(&mut self, reply: PeerReply) -> Result<()> {
        self.link.handle_replies(&[PeerRequest::Merge(Vec::new())], vec![reply], &self.local)
    }

    fn acknowledge_batch(&mut self) {
        let reply = PeerReply::Merged { merged: 1, missing_values: Vec::new() };
        self.reply_to_batch(reply).expect("a valid reply");
    }

    /// Returns how many writes, counted from the first, the peer is known to have.
    fn acked_count(&self) -> Option<u64> {
        self.link.acked().map(|acked| acked.offset.0)
    }

    fn is_replicated(&self, key: &str) -> bool {
        self.peer.version(key.as_bytes()) == self.local.version(key.as_bytes())
    }
}

/// Stores a value, or a tombstone for `None`, without queueing it.
fn merge(store: &KeyValueStore, key: &str, value: Option<&[u8]>, time_ms: u64) {
    let version = Version::from_timestamp(timestamp_from_millis(time_ms), 1);
    store.merge(&Record { version, key: key.as_bytes(), value, expiry_ms: None }, |_| 0);
}

/// Returns what a peer with this store replies.
fn reply_from(store: &KeyValueStore, request: &PeerRequest) -> PeerReply {
    match request {
        PeerRequest::ShardDigests => PeerReply::Bytes(shard_digests(store)),
        PeerRequest::BucketDigests(shard) => PeerReply::Bytes(bucket_digests(store, *shard)),
        PeerRequest::Versions(cursor) => {
            PeerReply::Versions(VersionCache::default().reply(store, cursor, cursor.bytes_max()))
        }
        PeerRequest::Merge(records) => {
            for record in decode_all(records) {
                store.merge(&record.expect("a valid record"), |_| 0);
            }
            PeerReply::Merged { merged: 1, missing_values: Vec::new() }
        }
        other => panic!("a link does not send {other:?}"),
    }
}

#[test]
fn a_refused_batch_is_not_acknowledged_until_it_is_sent_again() {
    let mut test = Fixture::new();
    test.run_until_idle(0);
    test.put("k", b"v", 1);
    assert!(test.link.is_live());
    assert_eq!(test.next_batch_keys(1), ["k"]);

    let result = test.reply_to_batch(PeerReply::Error(Refusal::new(
        Code::General,
        "the timestamp is in the future",
    )));
    assert_matches!(result, Err(Error::Refused(_)));
    test.link.on_disconnect();
    assert_eq!(test.acked_count(), None);

    test.run_until_idle(2);
    assert!(test.is_replicated("k"));
    assert_eq!(test.acked_count(), Some(1));
}

/// A round that passed over such a reply would count keys as compared that never were.
#[test]
fn a_malformed_reply_fails_a_round() {
    let cursor = BucketCursor { shard: 0, bucket: 0, after: Some(b"k"[..].into()) };
    let truncated = VersionPage { bytes: vec![1], last: None };
    let not_advancing = VersionPage { bytes: Vec::new(), last: cursor.after.clone() };

    for (request, reply) in [
        (PeerRequest::ShardDigests, PeerReply::Installed),
        (PeerRequest::ShardDigests, PeerReply::Bytes(vec![0; 8])),
        (PeerRequest::BucketDigests(0), PeerReply::Bytes(vec![0; 8])),
        (PeerRequest::Versions(cursor.clone()), PeerReply::Versions(truncated)),
        (PeerRequest::Versions(cursor), PeerReply::Versions(not_advancing)),
    ] {
        let mut round = AntiEntropyRound::default();
        let result = round.handle_reply(&request, &reply, &KeyValueStore::new());
        assert!(result.is_err(), "{reply:?} is accepted for {request:?}");
    }
}

#[test]
fn an_acknowledgement_counts_only_while_the_peer_must_still_have_the_write() {
    for is_durable in [false, true] {
        let mut test = Fixture::new();
        test.peer_hello = Hello { node_id: 7, run_id: 1, is_durable, ..Hello::default() };
        test.run_until_idle(0);
        test.put("k", b"v", 5);
        test.run_until_idle(1);
        assert_eq!(test.acked_count(), Some(1));

        // Only a durable peer is sure to keep the write while it is unreachable.
        test.link.on_disconnect();
        assert_eq!(test.acked_count() == Some(1), is_durable);

        // The same incarnation returns.
        test.run_until_idle(2);
        assert_eq!(test.acked_count(), Some(1));

        // The peer restarts empty. Nothing counts until a round has finished.
        test.link.on_disconnect();
        test.peer_hello.run_id = 2;
        test.peer = KeyValueStore::new();
        let ProtocolStep::Send(hello) = test.step(3) else { panic!("a HELLO comes first") };
        test.answer(&hello);
        assert_eq!(test.acked_count(), None);

        test.run_until_idle(3);
        assert_eq!(test.acked_count(), Some(1));
        assert!(test.is_replicated("k"));
    }
}

/// Node A gets SIGTERM while its replacement is copying its data, and exits as soon as everything
/// is acknowledged. By then the replacement must know that its copy is complete.
#[test]
fn a_round_is_not_acknowledged_before_its_closing_hello() {
    let mut test = Fixture::new();
    test.put("k", b"v", 1);
    while let ProtocolStep::Send(requests) = test.step(0) {
        test.answer(&requests);
    }
    assert!(test.link.is_live());
    assert!(test.is_replicated("k"));

    let ProtocolStep::Send(hello) = test.step(0) else { panic!("a HELLO follows the round") };
    assert_eq!(test.acked_count(), None);

    test.answer(&hello);
    assert_eq!(test.acked_count(), Some(1));
}

#[test]
fn evicted_changes_arrive_through_anti_entropy() {
    let mut test = Fixture::with_queue_capacity(10);
    test.limits.batch_bytes = 1;
    let keys: Vec<String> = (0..16).map(|number| format!("key{number}")).collect();

    // With one record per batch, most changes are evicted before the link can send them.
    let mut has_synced = false;
    for step in 0..2_000 {
        if has_synced && step % 10 == 0 && step < 200 {
            for key in &keys {
                test.put(key, b"v", step);
            }
        }

        match test.step(0) {
            ProtocolStep::Send(requests) => test.answer(&requests),
            ProtocolStep::Wait { .. } => has_synced |= test.link.take_finished_round().is_some(),
            other => panic!("unexpected step {other:?}"),
        }
    }

    assert!(test.link.gap_end > ChangeOffset(0));
    assert_eq!(test.link.acked(), Some(test.feed.end()));
    for key in &keys {
        assert!(test.is_replicated(key), "{key}");
    }
}

#[test]
fn a_round_does_not_acknowledge_changes_that_were_evicted_while_it_ran() {
    let mut test = Fixture::with_queue_capacity(1);

    // The handshake, and then the round's only query, which finds both stores empty.
    for _ in 0..2 {
        let ProtocolStep::Send(requests) = test.step(0) else { panic!("the link has work to do") };
        test.answer(&requests);
    }
    test.put("evicted", b"v", 1);
    test.put("queued", b"v", 2);

    assert_eq!(test.step(0), ProtocolStep::Wait { until_ms: 0 }, "the round finishes");
    let ProtocolStep::Send(hello) = test.step(0) else { panic!("a HELLO follows the round") };
    test.answer(&hello);
    assert_eq!(test.acked_count(), None);

    test.run_until_idle(0);
    assert!(test.is_replicated("evicted"));
    assert_eq!(test.acked_count(), Some(2));
}

/// A live link goes on acknowledging during a round, so it cannot leave its backlog to that round.
#[test]
fn a_write_that_is_queued_when_a_round_starts_is_not_acknowledged_before_it_arrives() {
    let mut test = Fixture::new();
    test.run_until_idle(0);
    test.put("k", b"v", 1);
    assert!(test.link.is_live());

    // The next round is due, so it starts before the link looks at its queue.
    while !test.is_replicated("k") {
        let ProtocolStep::Send(requests) = test.step(ROUND_DELAY_MS) else {
            panic!("the write is unsent")
        };
        assert_eq!(test.acked_count(), Some(0), "the peer lacks the write");
        test.answer(&requests);
    }
    assert!(!test.link.is_between_rounds());

    test.run_until_idle(ROUND_DELAY_MS);
    assert_eq!(test.acked_count(), Some(1));
}

#[test]
fn the_acknowledged_timestamp_stays_below_every_write_that_the_peer_lacks() {
    let mut test = Fixture::new();
    test.run_until_idle(0);
    test.put("small", b"v", 10);
    test.put("large", &[0; 100_000], 20);
    test.put("later", b"v", 30);

    assert_eq!(test.next_batch_keys(1), ["small", "later"]);
    test.acknowledge_batch();
    let acked = test.link.acked().expect("the link is live");
    assert!(acked.timestamp >= timestamp_from_millis(10));
    assert!(acked.timestamp < timestamp_from_millis(20));

    assert_eq!(test.next_batch_keys(1), ["large"]);
    test.acknowledge_batch();
    assert_eq!(test.link.acked(), Some(test.feed.end()));
}

#[test]
fn lag_is_measured_from_the_oldest_unacknowledged_write() {
    let mut test = Fixture::new();
    test.run_until_idle(0);
    assert_eq!(test.link.oldest_unacked_ms(), None);

    test.put("small", b"v", 10);
    test.put("large", &[0; 100_000], 20);
    assert_eq!(test.link.oldest_unacked_ms(), Some(10), "queued");

    test.next_batch(1);
    assert_eq!(test.link.oldest_unacked_ms(), Some(10), "in flight");

    test.acknowledge_batch();
    assert_eq!(test.link.oldest_unacked_ms(), Some(20), "deferred");

    test.run_until_idle(1);
    assert_eq!(test.link.oldest_unacked_ms(), None);
}

#[test]
fn an_expiry_update_sends_the_value_only_if_the_peer_asks_for_it() {
    const VALUE_BYTES: usize = 5_000;

    for peer_lacks_value in [false, true] {
        let mut test = Fixture::new();
        test.put("k", &[7; VALUE_BYTES], 1);
        test.run_until_idle(0);

        let version = Version::from_timestamp(timestamp_from_millis(2), 1);
        test.local.change(b"k", &Change::Expiry(None), true, |_| version, |_| 0);
        test.feed.publish(b"k", true, || version.time);
        assert!(test.next_batch(1).len() < VALUE_BYTES);

        let missing_values = if peer_lacks_value { vec![b"k".to_vec()] } else { Vec::new() };
        test.reply_to_batch(PeerReply::Merged { merged: 1, missing_values }).unwrap();
        assert_eq!(test.link.acked() == Some(test.feed.end()), !peer_lacks_value);
        assert_eq!(test.next_batch(2).len() > VALUE_BYTES, peer_lacks_value);

        test.acknowledge_batch();
        assert_eq!(test.link.acked(), Some(test.feed.end()));
    }
}

#[test]
fn a_small_write_waits_for_at_most_one_large_record() {
    let mut test = Fixture::new();
    test.run_until_idle(0);
    test.limits.batch_bytes = 200;
    for number in 1..=3 {
        test.put(&format!("large{number}"), &[0; 100_000], number);
    }

    // Each entry is a batch, followed by the number of writes that then count as acknowledged.
    let mut sent = Vec::new();
    for number in 1..=3 {
        test.put(&format!("small{number}"), b"v", 10 + number);
        for _ in 0..2 {
            let keys = test.next_batch_keys(1).concat();
            test.acknowledge_batch();
            sent.push(format!("{keys} {}", test.acked_count().expect("the link is live")));
        }
    }

    assert_eq!(sent, ["small1 0", "large1 1", "small2 1", "large2 2", "small3 2", "large3 6"]);
}

/// The receiver refuses a batch that is much longer than the largest value.
#[test]
fn the_largest_value_gets_a_batch_of_its_own_among_deferred_records() {
    let records = [
        ("before", LARGE_RECORD_BYTES),
        ("largest", VALUE_BYTES_MAX),
        ("after", LARGE_RECORD_BYTES),
    ];
    let mut test = Fixture::new();
    test.run_until_idle(0);
    for (time, (key, value_bytes)) in (1..).zip(records) {
        test.put(key, &vec![0; value_bytes], time);
    }

    for (count, (key, _)) in (1..).zip(records) {
        assert_eq!(test.next_batch_keys(1), [key]);

        test.acknowledge_batch();
        assert_eq!(test.acked_count(), Some(count), "a record that waits is not acknowledged");
    }
}

#[test]
fn more_large_records_than_can_be_deferred_are_all_sent_before_they_are_acknowledged() {
    let mut keys: Vec<String> =
        (0..=DEFERRED_KEYS_MAX).map(|number| format!("large{number}")).collect();
    let mut test = Fixture::with_queue_capacity(keys.len() + 1);
    test.run_until_idle(0);
    for key in &keys {
        // One record exceeds a whole batch. The smaller ones after it must not overtake it.
        let len = if key == "large5" { test.limits.batch_bytes } else { LARGE_RECORD_BYTES };
        test.put(key, &vec![0; len], 1);
    }
    test.put("small", b"v", 2);
    keys.push("small".into());

    let mut sent = Vec::new();
    while sent.len() < keys.len() {
        let batch = test.next_batch_keys(1);
        assert!(!batch.is_empty(), "only {} keys are sent", sent.len());
        sent.extend(batch);
        test.acknowledge_batch();

        let acked_count = test.acked_count().expect("the link is live") as usize;
        assert!(sent.contains(&keys[acked_count - 1]), "an unsent write is acknowledged");
    }

    assert_ne!(sent[0], "small", "the link has drained its whole queue at once");
    assert_eq!(test.link.acked(), Some(test.feed.end()));

    // Only the small record may be out of order.
    assert_eq!(sent.len(), keys.len());
    sent.retain(|key| key != "small");
    keys.retain(|key| key != "small");
    assert_eq!(sent, keys);
}

#[test]
fn a_peer_with_a_full_disk_gets_only_deletes_and_acknowledges_nothing() {
    // Even equal stores prove nothing, because the peer may have its records in memory only.
    for stores_differ in [false, true] {
        let mut test = Fixture::new();
        merge(&test.local, "both", Some(b"v"), 1);
        merge(&test.peer, "both", Some(b"v"), 1);
        if stores_differ {
            merge(&test.local, "new", Some(b"v"), 2);
            merge(&test.peer, "deleted", Some(b"v"), 1);
            merge(&test.local, "deleted", None, 2);
        }

        test.link.set_peer_disk(DiskSpace::Full);
        test.run_until_idle(0);
        assert_eq!(test.link.sync_state(), SyncState::FullDisk);
        assert_eq!(test.acked_count(), None);
        assert!(test.peer.version(b"new").is_none());
        assert!(test.is_replicated("deleted"));

        test.link.set_peer_disk(DiskSpace::Available);
        test.run_until_idle(ROUND_PAUSE_MIN_MS);
        assert!(test.link.is_live());
        assert!(test.acked_count().is_some());
        assert!(test.is_replicated("new"));
    }
}

#[test]
fn constant_requests_for_rounds_leave_a_pause_between_them() {
    const ROUND_TRIP_MS: u64 = 1_000;
    let mut test = Fixture::new();
    let mut now_ms = 0;
    let mut hellos = 0;
    let mut idle_ms = 0;

    // Ten rounds, each with a HELLO before and after it.
    while hellos < 20 {
        if test.link.is_between_rounds() {
            test.link.request_round(now_ms);
        }

        match test.step(now_ms) {
            ProtocolStep::Send(requests) => {
                if matches!(requests[..], [PeerRequest::Hello(_)]) {
                    hellos += 1;
                }
                now_ms += ROUND_TRIP_MS;
                test.answer(&requests);
            }
            ProtocolStep::Wait { until_ms } => {
                idle_ms += until_ms - now_ms;
                now_ms = until_ms;
            }
            other => panic!("unexpected step {other:?}"),
        }
    }

    // Eight of the nine pauses are long: the first round on a connection is repeated early. The
    // HELLO after a round uses up one round trip of each pause.
    let expected_ms = 8 * (ROUND_PAUSE_FACTOR - 1) * ROUND_TRIP_MS;
    assert!(idle_ms >= expected_ms, "idle for {idle_ms} of {now_ms} ms");
}

#[test]
fn a_full_disk_at_a_live_peer_brings_the_next_round_forward() {
    let mut test = Fixture::new();
    test.run_until_idle(0);
    test.run_until_idle(ROUND_DELAY_MS);
    assert!(test.link.is_live());

    test.link.set_peer_disk(DiskSpace::Full);
    let step = test.step(ROUND_DELAY_MS);
    let ProtocolStep::Wait { until_ms } = step else { panic!("unexpected step {step:?}") };
    assert!(until_ms <= ROUND_DELAY_MS + ROUND_PAUSE_MIN_MS, "{until_ms}");
}
