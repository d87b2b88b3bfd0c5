//! When a link pauses, and when it starts an anti-entropy round.

use crossbeam_channel::Select;

use super::{TestNode, durable_hello_from};
use crate::base::error::{Cause, Code, Refusal};
use crate::peers::link::protocol::{LinkProtocol, ProtocolStep};
use crate::peers::messages::hello::{Hello, Standing};
use crate::peers::messages::requests::{PeerReply, PeerRequest, StableReply};
use crate::replication::{EventualLinkProtocol, ReplicationManager};
use crate::store::digest::{BUCKETS, SHARDS};

/// The digest of an empty shard, like all of the node under test.
const EMPTY_DIGEST: u8 = 0;
/// The digest of a shard that has some records.
const OTHER_DIGEST: u8 = 7;

#[test]
fn a_connection_that_closes_without_sending_records_requests_no_round() {
    let (node, connection) = TestNode::joined_by_node_3();
    let link = node.link_to(3);
    link.take_round_request();

    drop(connection);

    assert!(!link.take_round_request());
}

#[test]
fn a_link_pauses_after_a_refusal_even_if_there_are_new_changes() {
    let node = TestNode::on_full_disk();
    let hello = durable_hello_from(3);
    node.receive_hello(&hello);
    let mut protocol = node.protocol_for(3);

    // The peer refuses a batch.
    protocol.on_handshake(0, &hello);
    let requests = [PeerRequest::Merge(Vec::new())];
    let replies = vec![PeerReply::Error(Refusal::new(Code::General, "no"))];
    protocol.handle_replies(0, &requests, replies).expect_err("the batch is refused");
    assert_pauses(&node, &mut protocol, 0);

    // This node's clock is so far ahead that the peer would refuse any batch.
    protocol.on_handshake(10_000, &hello);
    node.manager.skew_guard.clock().observe(u64::MAX >> 1);
    protocol.choose_step(10_000).expect_err("the clock check fails");
    assert_pauses(&node, &mut protocol, 10_000);
}

/// Reconnects the link, writes a key, and checks that the link sleeps until five seconds after the
/// refusal.
fn assert_pauses(node: &TestNode, protocol: &mut EventualLinkProtocol, refused_at_ms: u64) {
    let now_ms = refused_at_ms + 100;
    protocol.on_disconnect(None);
    protocol.on_handshake(now_ms, &durable_hello_from(3));

    let is_expiry_update = false;
    node.manager.cluster.changes().publish(b"k", is_expiry_update, || 1);

    let step = protocol.choose_step(now_ms).expect("a paused link does not fail");
    assert_eq!(step, ProtocolStep::Wait { until_ms: refused_at_ms + 5_000 });
    assert!(protocol.prepare_to_sleep(&mut Select::new()), "the worker would spin");
}

#[test]
fn an_idle_link_waits_a_minute_between_rounds() {
    let starts = round_start_times(EMPTY_DIGEST, |manager, _| {
        manager.readiness.set_needed(false);
    });
    assert_eq!(starts, [0, 1_000, 61_000]);
}

#[test]
fn a_link_repeats_its_round_soon_while_the_node_waits_for_the_peers_data() {
    let starts = round_start_times(OTHER_DIGEST, |manager, _| {
        manager.readiness.set_needed(true);
    });
    assert_eq!(starts, [0, 1_000, 6_000]);
}

#[test]
fn a_link_repeats_a_round_that_did_not_start_after_the_view_changed() {
    // The view changes in the millisecond in which the second round starts.
    let starts = round_start_times(EMPTY_DIGEST, |manager, now_ms| {
        manager.tombstones.set_view_changed_ms(now_ms.min(1_000));
    });
    assert_eq!(starts, [0, 1_000, 6_000]);
}

/// The peer stays unready until a round that began after that HELLO has ended.
#[test]
fn a_round_follows_the_first_hello_that_announces_no_bootstrap() {
    for last_step in 0..20 {
        let node = TestNode::on_full_disk();
        let hello = durable_hello_from(3);
        node.receive_hello(&hello);
        node.manager.readiness.set_needed(true);
        let mut protocol = node.protocol_for(3);

        let mut now_ms = 0;
        let mut has_announced_end = false;
        for step_number in 0.. {
            match protocol.choose_step(now_ms).expect("a step") {
                ProtocolStep::Wait { until_ms } => now_ms = until_ms,
                ProtocolStep::Send(requests) => {
                    if has_announced_end && matches!(requests[0], PeerRequest::ShardDigests) {
                        break;
                    }
                    let reply = reply_to(&requests[0], OTHER_DIGEST);
                    protocol.handle_replies(now_ms, &requests, vec![reply]).expect("a valid reply");
                }
                ProtocolStep::Handshake => {
                    assert!(!has_announced_end, "no round after a bootstrap of {last_step} steps");
                    has_announced_end = step_number >= last_step;

                    let own = Hello {
                        standing: if has_announced_end {
                            Standing::Complete
                        } else {
                            Standing::Searching
                        },
                        ..Hello::default()
                    };
                    protocol.before_hello(now_ms, &own);
                    protocol.on_handshake(now_ms, &hello);
                }
            }
        }
    }
}

/// Each HELLO makes the peer forget that it has refused a poll. And a round that carries only
/// deletes is no complete sync.
#[test]
fn every_round_to_a_full_disk_follows_a_poll() {
    let node = TestNode::on_full_disk();
    let hello = durable_hello_from(3);
    node.receive_hello(&hello);
    node.manager.readiness.set_needed(true);
    let mut protocol = node.protocol_for(3);

    let mut has_polled = false;
    let mut round_count = 0;
    for _ in 0..20 {
        match protocol.choose_step(0).expect("a step") {
            ProtocolStep::Send(requests) => {
                let reply = if matches!(requests[0], PeerRequest::Stable { .. }) {
                    has_polled = true;
                    PeerReply::Error(Refusal::new(Code::ForPeer(Cause::FullDisk), "full"))
                } else {
                    assert!(has_polled, "round {round_count} has no poll after its HELLO");
                    round_count += 1;
                    reply_to(&requests[0], EMPTY_DIGEST)
                };
                protocol.handle_replies(0, &requests, vec![reply]).expect("a valid reply");
            }
            // The end of the bootstrap starts a second round at once.
            ProtocolStep::Wait { .. } => node.manager.readiness.set_needed(false),
            ProtocolStep::Handshake => {
                assert!(!protocol.ends_sync(), "after round {round_count}");
                has_polled = false;
                let standing = node.manager.readiness.standing();
                protocol.before_hello(0, &Hello { standing, ..Hello::default() });
                protocol.on_handshake(0, &hello);
            }
        }
    }
    assert_eq!(round_count, 2);
}

/// Drives a link, and returns the times at which its first three anti-entropy rounds start.
/// `before_step` is called with the current time before each step of the link.
fn round_start_times(
    first_shard_digest: u8,
    before_step: impl Fn(&ReplicationManager, u64),
) -> Vec<u64> {
    let node = TestNode::on_full_disk();
    let hello = durable_hello_from(3);
    node.receive_hello(&hello);
    let mut protocol = node.protocol_for(3);

    let mut now_ms = 0;
    let mut starts = Vec::new();
    while starts.len() < 3 {
        before_step(&node.manager, now_ms);

        match protocol.choose_step(now_ms).expect("a step") {
            ProtocolStep::Wait { until_ms } => now_ms = until_ms,
            ProtocolStep::Send(requests) => {
                if matches!(requests[0], PeerRequest::ShardDigests) {
                    starts.push(now_ms);
                }
                let reply = reply_to(&requests[0], first_shard_digest);
                protocol.handle_replies(now_ms, &requests, vec![reply]).expect("a valid reply");
            }
            ProtocolStep::Handshake => protocol.on_handshake(now_ms, &hello),
        }
    }
    starts
}

/// Returns the reply of a peer whose digests are all zero, except that of its first shard.
fn reply_to(request: &PeerRequest, first_shard_digest: u8) -> PeerReply {
    match request {
        PeerRequest::ShardDigests => {
            let mut digests = vec![0; 8 * SHARDS];
            digests[0] = first_shard_digest;
            PeerReply::Bytes(digests)
        }
        PeerRequest::BucketDigests(_) => PeerReply::Bytes(vec![0; 8 * BUCKETS]),
        _ => PeerReply::Stable(StableReply::default()),
    }
}
