//! A link to a peer whose disk fills up and recovers.
//!
//! The peer is a whole node on a simulated disk, so the link gets the real refusals. The
//! simulation in `tests/simulation` has no full disks in this mode.

use super::durable_node::{DurableNode, PEER};
use super::full_disk::no_space;
use super::rescue::fill_disk;
use super::{START_MS, TestNode, durable_hello_from};
use crate::base::error::{Code, Refusal, Result};
use crate::base::random::Random;
use crate::base::types::timestamp_from_millis;
use crate::config::FsyncPolicy;
use crate::durability::compaction::snapshot::compact;
use crate::durability::tests::disk_model::Faults;
use crate::node::peer_requests::PeerSession;
use crate::peers::link::protocol::{LinkProtocol, ProtocolStep, SyncState};
use crate::peers::messages::hello::{Hello, Standing};
use crate::peers::messages::requests::{PeerReply, PeerRequest};
use crate::protocol::resp::client::Response;
use crate::protocol::{ReplyEncoder, ReplyFormat};
use crate::replication::EventualLinkProtocol;
use crate::store::record::Record;
use crate::store::version::Version;

const REFUSED: SyncState = SyncState::FullDisk;

/// The longest that the worker of a connected link sleeps.
const SLEEP_MAX_MS: u64 = 250;

/// Two nodes, and the link from one to the other. The test takes the place of the link's worker.
struct Pair {
    sender: TestNode,
    receiver: DurableNode,
    link: EventualLinkProtocol,
    session: PeerSession,
    now_ms: u64,
    /// The sender's changes in order. Each has a key of its own.
    changed_keys: Vec<String>,
    poll_count: usize,
}

impl Pair {
    fn connect() -> Pair {
        let sender = TestNode::in_memory();
        sender.receive_hello(&durable_hello_from(PEER));
        let link = sender.protocol_for(PEER);

        let mut pair = Pair {
            sender,
            receiver: DurableNode::new(FsyncPolicy::Always),
            link,
            session: PeerSession::default(),
            now_ms: 0,
            changed_keys: Vec::new(),
            poll_count: 0,
        };
        pair.shake_hands();
        pair
    }

    /// Returns a pair whose link has just finished a round with a full disk.
    fn with_full_disk() -> Pair {
        let mut pair = Pair::connect();
        fill_disk(&pair.receiver);

        while pair.link.sync_state() != REFUSED {
            pair.step().expect("the link stays connected");
        }
        pair
    }

    fn shake_hands(&mut self) {
        self.session = self.receiver.connect_peer();
        self.link.on_handshake(self.now_ms, &durable_hello_from(PEER));
    }

    /// Writes a new key on the sender, or deletes one for `None`.
    fn change_key(&mut self, value: Option<&[u8]>) {
        let key = format!("key{}", self.changed_keys.len());
        let timestamp = timestamp_from_millis(START_MS);
        let version = Version::from_timestamp(timestamp, 1);
        let record = Record { version, key: key.as_bytes(), value, expiry_ms: None };

        let manager = &self.sender.manager;
        let is_expiry_update = false;
        manager.store.merge(&record, |_| 0);
        manager.cluster.changes().publish(key.as_bytes(), is_expiry_update, || timestamp);
        self.changed_keys.push(key);
    }

    fn free_disk(&self) {
        let receiver = &self.receiver;
        receiver.disk.set_faults(Faults::default());
        compact(&receiver.log, &receiver.node.store, None).expect("the snapshot fits");
    }

    /// Executes the link's next step. Fails if the link wants to close its connection.
    fn step(&mut self) -> Result<()> {
        match self.link.choose_step(self.now_ms)? {
            ProtocolStep::Handshake => self.shake_hands(),
            ProtocolStep::Wait { until_ms } => {
                self.now_ms = until_ms.clamp(self.now_ms, self.now_ms + SLEEP_MAX_MS);
            }
            ProtocolStep::Send(requests) => {
                let replies = requests.iter().map(|request| self.reply_to(request)).collect();
                self.link.handle_replies(self.now_ms, &requests, replies)?;
            }
        }
        Ok(())
    }

    fn run_for(&mut self, duration_ms: u64) {
        let end_ms = self.now_ms + duration_ms;
        while self.now_ms < end_ms {
            self.step().expect("the link stays connected");
        }
    }

    /// Returns the receiver's reply as the sender reads it from the wire.
    fn reply_to(&mut self, request: &PeerRequest) -> PeerReply {
        if matches!(request, PeerRequest::Stable { .. }) {
            self.poll_count += 1;
        }

        let result = match self.receiver.serve_peer(&mut self.session, request.clone()) {
            Ok(result) => result,
            Err(error) => {
                return PeerReply::Error(self.receiver.node.refusal_for_peer(error.refusal()));
            }
        };

        let mut wire = Vec::new();
        ReplyEncoder { out: &mut wire, format: ReplyFormat::Resp2 }.result(&result);
        let response = Response::read(&mut wire.as_slice()).expect("valid RESP");
        request.decode_reply(response).expect("a valid reply")
    }

    /// Returns the changes that count as copied, for `WAIT`, a stop and the tombstone collector.
    fn acked_keys(&self) -> &[String] {
        let acked = self.sender.link_to(PEER).status().acked.unwrap_or_default();
        &self.changed_keys[..acked.offset.0 as usize]
    }
}

/// Each new connection would begin with a delay and a round, and halve the size of the batches.
#[test]
fn deletes_reach_a_full_disk_on_one_connection_but_do_not_count_as_copied() {
    let mut pair = Pair::with_full_disk();

    for _ in 0..10 {
        pair.change_key(None);
        pair.run_for(SLEEP_MAX_MS);
    }

    for key in &pair.changed_keys {
        assert!(pair.receiver.node.store.version(key.as_bytes()).is_some(), "{key} is missing");
    }
    assert!(pair.acked_keys().is_empty());

    // A graceful stop has nothing more to send.
    let end_offset = pair.sender.manager.cluster.changes().end_offset();
    assert_eq!(pair.sender.link_to(PEER).status().replied_offset, end_offset);
}

/// Any other error may mean that the peer has not merged the batch, or no longer accepts this node.
#[test]
fn a_link_to_a_full_disk_still_closes_after_another_error() {
    let mut pair = Pair::with_full_disk();
    pair.change_key(None);
    let Ok(ProtocolStep::Send(requests)) = pair.link.choose_step(pair.now_ms) else {
        panic!("the link sends nothing");
    };
    assert!(matches!(requests[..], [PeerRequest::Merge(_)]), "the link sends no batch");

    let replies =
        vec![PeerReply::Error(Refusal::new(Code::General, "this connection has been replaced"))];

    assert!(pair.link.handle_replies(pair.now_ms, &requests, replies).is_err());
}

/// The peer is ready as soon as its disk recovers, and serves old values until it gets a round.
#[test]
fn a_recovered_disk_gets_the_missing_values_within_a_second() {
    let mut pair = Pair::with_full_disk();
    pair.change_key(Some(b"v"));
    pair.run_for(SLEEP_MAX_MS);

    pair.free_disk();
    pair.run_for(1_000);

    assert_eq!(pair.acked_keys(), ["key0"]);
}

/// A graceful stop does not wait for the values to reach a peer that it takes for full.
#[test]
fn a_link_stops_reporting_a_full_disk_before_it_sends_the_missing_values() {
    let mut pair = Pair::with_full_disk();
    pair.change_key(Some(b"v"));
    pair.free_disk();

    while pair.link.sync_state() == REFUSED {
        pair.step().expect("the link stays connected");
    }

    assert_eq!(pair.link.sync_state(), SyncState::CatchingUp);
    assert!(!pair.receiver.has_value("key0"));
}

#[test]
fn only_a_round_of_a_complete_node_that_has_sent_the_values_ends_a_sync() {
    for (standing, is_disk_full, expected) in [
        (Standing::Complete, false, true),
        (Standing::Complete, true, false),
        (Standing::Searching, false, false),
    ] {
        let mut pair = Pair::connect();
        pair.link.before_hello(0, &Hello { standing, ..Hello::default() });
        if is_disk_full {
            fill_disk(&pair.receiver);
        }

        while ![SyncState::Live, REFUSED].contains(&pair.link.sync_state()) {
            assert!(!pair.link.ends_sync(), "the round has not finished");
            pair.step().expect("the link stays connected");
        }

        assert_eq!(pair.link.ends_sync(), expected, "{standing:?}, full disk: {is_disk_full}");
    }
}

/// A poll before every batch would halve the speed of the deletes.
#[test]
fn batches_to_a_full_disk_bring_no_extra_polls() {
    let mut pair = Pair::with_full_disk();
    let polls_before = pair.poll_count;

    // The link is never idle, so no time passes.
    for _ in 0..10 {
        pair.change_key(None);
        pair.step().expect("the link stays connected");
    }

    assert_eq!(pair.poll_count, polls_before);
}

/// The disk fills up and recovers at random steps of the link, also in the middle of a round.
#[test]
fn a_change_counts_as_copied_only_when_it_is_on_the_peers_disk() {
    const SEEDS: u64 = 10;
    const EVENTS_PER_SEED: usize = 400;

    for seed in 0..SEEDS {
        let mut random = Random(seed);
        let mut pair = Pair::connect();

        for _ in 0..EVENTS_PER_SEED {
            match random.below(20) {
                0 => pair.receiver.disk.set_faults(no_space()),
                1 => pair.free_disk(),
                2 | 3 => pair.change_key(Some(b"v")),
                4 | 5 => pair.change_key(None),
                6 | 7 => pair.now_ms += random.below(5_000),
                _ => step_and_check(&mut pair, seed),
            }
        }

        pair.free_disk();
        pair.run_for(2_000);
        assert_eq!(pair.acked_keys(), pair.changed_keys, "seed {seed}");
    }
}

/// Executes one step, reconnects if it fails, and checks what the link has counted as copied.
fn step_and_check(pair: &mut Pair, seed: u64) {
    let acked_count = pair.acked_keys().len();
    let knew_of_full_disk = pair.link.sync_state() == REFUSED;

    if let Err(error) = pair.step() {
        assert!(!knew_of_full_disk, "seed {seed}: the link has closed its connection: {error}");
        pair.link.on_disconnect(Some(PEER));
        pair.shake_hands();
    }

    let newly_acked = &pair.acked_keys()[acked_count..];
    if newly_acked.is_empty() {
        return;
    }

    let disk = pair.receiver.disk.after_power_loss(&mut Random(seed));
    let restarted = DurableNode::start(disk, FsyncPolicy::Always);
    for key in newly_acked {
        let version = restarted.node.store.version(key.as_bytes());
        assert!(version.is_some(), "seed {seed}: {key} is not on disk");
    }
}
