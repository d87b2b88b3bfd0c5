//! Tests of how a handshake classifies and accepts a peer.

use std::sync::Arc;

use super::{FakeNode, peer_hello};
use crate::base::locks::lock;
use crate::base::reason::Cause;
use crate::peers::faults;
use crate::peers::handshake::accept_hello;
use crate::peers::handshake::own_hello::local_hello;
use crate::peers::handshake::verdict::{Verdict, classify_peer, verdict_error};
use crate::peers::link::failure::LinkError;
use crate::peers::link::inbound::tests::NoSocket;
use crate::peers::link::status::PeerState;
use crate::peers::members::list::AddressSource;
use crate::peers::messages::hello::{GossipedMember, Hello, HelloRecipient};

/// Returns the HELLO of member 2, which says that it has banned the fake node.
fn ban_notice() -> Hello {
    Hello { recipient: HelloRecipient::Node(1), bans: vec![1], ..peer_hello() }
}

/// Classifies `peer` on a node that has node 2 as a member, and has banned node 7.
fn classify(peer: Hello) -> Verdict {
    let node = FakeNode::new();
    let is_durable = true;
    lock(&node.table.members)
        .upsert(2, "a:1", is_durable, AddressSource::Firsthand)
        .expect("a member");
    lock(&node.table.members).forget("0000000000000007").expect("a valid id");

    let own = local_hello(&*node).expect("the node has an address");
    classify_peer(&node.table, &own, &peer)
}

#[test]
fn mismatches_and_duplicates_take_precedence_over_a_ban() {
    let other_cluster = Hello { cluster: "d".into(), ..ban_notice() };
    assert_eq!(classify(Hello { is_raft: true, ..other_cluster.clone() }), Verdict::ModeMismatch);
    assert_eq!(classify(other_cluster), Verdict::NameMismatch);

    assert_eq!(classify(Hello { node_id: 1, run_id: 1, ..ban_notice() }), Verdict::Itself);

    let same_id = Hello { node_id: 1, run_id: 2, ..ban_notice() };
    assert_eq!(classify(same_id.clone()), Verdict::PeerIsDuplicate);
    assert_eq!(classify(Hello { high_watermark: 1, ..same_id }), Verdict::SelfIsDuplicate);

    let recipient = HelloRecipient::DuplicateId;
    assert_eq!(classify(Hello { recipient, ..ban_notice() }), Verdict::SelfIsDuplicate);
}

#[test]
fn only_its_own_cluster_can_ban_a_node() {
    // A member can, and so can a stranger that has also banned a member.
    assert_eq!(classify(ban_notice()), Verdict::SelfRemoved);
    let stranger = Hello { node_id: 3, ..ban_notice() };
    assert_eq!(classify(Hello { bans: vec![1, 2], ..stranger.clone() }), Verdict::SelfRemoved);

    // A banned node cannot, nor can a node that has a banned one as a member.
    assert_eq!(classify(Hello { node_id: 7, ..ban_notice() }), Verdict::PeerRemoved);
    let banned = GossipedMember { node_id: 7, address: "b:1".into(), is_durable: true };
    assert_eq!(classify(Hello { members: vec![banned], ..ban_notice() }), Verdict::PeerRemoved);

    // The claim of any other stranger is ignored.
    assert_eq!(classify(stranger.clone()), Verdict::Member);
    let recipient = HelloRecipient::Node(4);
    assert_eq!(classify(Hello { recipient, ..stranger }), Verdict::Misdirected);
}

/// The check after a restart is routine, and is logged quietly. A real duplicate needs a warning.
#[test]
fn only_the_check_after_a_restart_counts_as_routine() {
    let own = Hello { node_id: 1, ..peer_hello() };
    let state_after_reply_from = |peer: &Hello| {
        let error = verdict_error(Verdict::SelfIsDuplicate, &own, peer);
        let LinkError::Refused(reason) = error else { panic!("{error} is not a refusal") };
        PeerState::Refused(reason)
    };

    let refused_by_peer = state_after_reply_from(&peer_hello());
    assert!(refused_by_peer.suspects_duplicate_id());
    assert!(refused_by_peer.is_refused_for(Cause::DuplicateCheck));

    let refused_by_twin = state_after_reply_from(&own);
    assert!(refused_by_twin.suspects_duplicate_id());
    assert!(!refused_by_twin.is_refused_for(Cause::DuplicateCheck));
}

fn partition_all(node: &FakeNode) {
    faults::partition(&node.table, "*").expect("a valid target");
}

fn ban_peer(node: &FakeNode) {
    lock(&node.table.members).forget("0000000000000002").expect("a valid id");
    node.table.inbound.close(|_| true);
}

#[test]
fn a_peer_that_is_partitioned_or_banned_during_its_handshake_is_not_accepted() {
    for race in [partition_all, ban_peer] {
        let node = FakeNode::new();
        *lock(&node.after_verdict) = race;

        let mut slot = None;
        let _ = accept_hello(node, &peer_hello(), Some(Arc::new(NoSocket)), &mut slot);

        let is_accepted =
            slot.is_some_and(|peer| peer.check_current().is_ok() && !peer.entry.is_handing_off);
        assert!(!is_accepted);
    }
}
