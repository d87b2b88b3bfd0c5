//! Handshakes, `PEER FORGET`, and saving the members.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::{OWN, START, TestNode, durable_hello_from, hello_from};
use crate::base::error::Code;
use crate::base::locks::lock;
use crate::base::reason::{Cause, Reason};
use crate::base::types::NodeId;
use crate::command::operation::Operation;
use crate::config::{Configuration, Group};
use crate::peers::faults::cut_silently;
use crate::peers::handshake::accept_hello;
use crate::peers::handshake::handler::PeerHandler;
use crate::peers::handshake::verdict::Verdict;
use crate::peers::link::inbound::InboundPeer;
use crate::peers::link::protocol::LinkProtocol;
use crate::peers::link::status::PeerState;
use crate::peers::messages::hello::{GossipedMember, Hello, HelloRecipient, Standing};

impl TestNode {
    /// Creates a node that has just learned from node 3 that it was removed. Also returns node 3's
    /// connection.
    fn removed_by_node_3() -> (Self, InboundPeer) {
        let (node, connection) = TestNode::joined_by_node_3();

        let reply = Hello { bans: vec![OWN.node_id], ..hello_from(3) };
        node.receive_hello_reply(&node.link_to(3), &reply).expect("the link stays, to hand off");

        assert!(node.is_fenced());
        (node, connection)
    }

    fn is_fenced(&self) -> bool {
        self.manager.readiness.refusal_reason().is_some()
    }

    /// Returns whether the link to a member was woken since the last call.
    fn take_wake_up(&self, node_id: NodeId) -> bool {
        self.link_to(node_id).peer.waker.receiver.try_recv().is_ok()
    }
}

#[test]
fn the_members_are_saved_once_a_full_disk_has_room_again() {
    let has_room = Arc::new(AtomicBool::new(false));
    let is_member_saved = Arc::new(AtomicBool::new(false));
    let node = TestNode::on_disk({
        let has_room = Arc::clone(&has_room);
        let is_member_saved = Arc::clone(&is_member_saved);
        move |membership| {
            if !has_room.load(Ordering::Relaxed) {
                return Err(io::Error::from(io::ErrorKind::StorageFull).into());
            }
            is_member_saved.store(membership.list.members.len() == 1, Ordering::Relaxed);
            Ok(())
        }
    });

    node.receive_hello(&hello_from(3));
    node.manager.run_maintenance();
    assert!(!is_member_saved.load(Ordering::Relaxed));

    has_room.store(true, Ordering::Relaxed);
    node.manager.run_maintenance();
    assert!(is_member_saved.load(Ordering::Relaxed));
}

#[test]
fn peer_forget_disconnects_the_node_even_if_the_ban_cannot_be_saved() {
    let node = TestNode::on_full_disk();
    let connection = node.accept_connection(&durable_hello_from(3));

    let error = node.manager.forget("localhost:3").expect_err("the save fails");

    assert!(error.to_string().contains("full"));
    connection.check_current().expect_err("the connection is closed");
}

#[test]
fn a_peer_forget_that_cannot_be_saved_has_an_unknown_outcome() {
    let node = TestNode::on_full_disk();
    node.receive_hello(&durable_hello_from(3));

    let error = node.manager.forget("localhost:3").expect_err("the save fails").refusal();

    assert!(node.manager.cluster.links().is_empty(), "the member is removed");
    assert_eq!(error.code, Code::OutcomeUnknown);
    assert!(error.message.starts_with("outcome unknown"), "{error:?}");
}

#[test]
fn the_bans_of_a_removed_node_do_not_disconnect_a_member() {
    let (node, _old_connection) = TestNode::joined_by_node_3();
    node.receive_hello(&hello_from(4));
    node.forget(4);
    let connection = node.accept_connection(&hello_from(3));

    // Node 4 responds at node 3's address, and claims that node 3 is banned.
    let reply = Hello { bans: vec![3], ..hello_from(4) };
    node.receive_hello_reply(&node.link_to(3), &reply).expect_err("node 4 is banned");

    connection.check_current().expect("node 3 is still connected");
}

#[test]
fn a_removed_node_stays_fenced_after_its_last_member_has_left() {
    let (node, connection) = TestNode::removed_by_node_3();

    node.manager.handle_goodbye(&connection);
    drop(connection);
    node.tick_after(1_000);

    assert!(lock(node.manager.cluster.members()).is_alone());
    assert!(node.is_fenced());
}

#[test]
fn a_removed_node_accepts_writes_again_once_it_forgets_all_members() {
    let (node, _connection) = TestNode::removed_by_node_3();
    node.forget(3);
    assert!(!node.is_fenced());
}

#[test]
fn a_misdirected_hello_wakes_only_the_link_to_its_sender() {
    let node = TestNode::on_full_disk();
    node.receive_hello(&durable_hello_from(3));
    node.receive_hello(&durable_hello_from(4));
    assert!(node.take_wake_up(3));
    assert!(node.take_wake_up(4));

    // Node 3 has moved to node 4's address, and dials this node in search of node 9. If this node
    // at once dialed that address in search of node 4, node 3 would respond in kind, without end.
    node.receive_hello(&Hello {
        address: "localhost:4".into(),
        recipient: HelloRecipient::Node(9),
        ..durable_hello_from(3)
    });

    assert_eq!(node.manager.cluster.links().len(), 2);
    assert!(node.take_wake_up(3));
    assert!(!node.take_wake_up(4));
}

#[test]
fn a_suspected_duplicate_still_waits_for_an_initial_sync() {
    let node = TestNode::on_full_disk();
    node.receive_hello(&durable_hello_from(3));
    node.receive_hello(&durable_hello_from(4));

    // Node 4 suspects that this node's id is a duplicate.
    let refusal = Reason::new(Cause::DuplicateCheck, "possible duplicate");
    node.link_to(4).peer.set_state(PeerState::Refused(refusal));
    assert!(node.is_fenced());
    assert!(!node.manager.readiness.is_catching_up());

    let reply = Hello { run_id: 5, ..durable_hello_from(3) };
    node.link_to(3).peer.set_connected(&reply);
    node.protocol_for(3).on_handshake(0, &reply);

    assert!(node.manager.readiness.is_catching_up());
}

/// A link publishes its state only some steps after its handshake. Until then, it shows why its
/// previous attempt failed.
#[test]
fn a_drain_does_not_give_up_on_a_peer_that_has_just_reconnected() {
    const TIMEOUT: Duration = Duration::from_millis(20);

    let (node, _connection) = TestNode::joined_by_node_3();
    let write = Operation::put(b"name", b"Dylan");
    assert!(node.manager.writer.write(&write, START, |_record| 0).is_ok());

    // Node 3 had the write, but was restarted and has lost it.
    let link = node.link_to(3);
    link.edit_status(|status| status.replied_offset = node.manager.cluster.changes().end_offset());
    let refusal = Reason::other("not the expected node");
    link.peer.set_state(PeerState::Refused(refusal));
    link.peer.set_connected(&hello_from(3));

    let started_at = Instant::now();
    node.manager.hand_over_writes(TIMEOUT);

    assert!(started_at.elapsed() >= TIMEOUT, "the drain waits for an acknowledgement");
}

/// Node 3 has acknowledged everything, but perhaps in a round that began before this node was
/// complete. Without another round, it would wait for a source that is gone.
#[test]
fn a_drain_waits_until_a_connected_peer_has_finished_its_bootstrap() {
    for (standing, lagging_count) in [(Standing::Searching, 1), (Standing::Complete, 0)] {
        let node = TestNode::in_memory();
        node.manager.readiness.set_needed(false);
        let hello = Hello { standing, ..hello_from(3) };
        let _connection = node.accept_connection(&hello);

        let link = node.link_to(3);
        link.peer.set_connected(&hello);
        link.peer.set_state(PeerState::Live);
        link.edit_status(|status| status.acked = Some(node.manager.cluster.changes().end()));

        assert_eq!(node.manager.hand_over_writes(Duration::ZERO).len(), lagging_count);
    }
}

/// A handshake reaches its verdict first, and locks the member list again for each later step.
#[test]
fn a_handshake_that_began_before_peer_forget_does_not_undo_it() {
    const BYSTANDER: NodeId = 4;
    let (node, _connection) = TestNode::joined_by_node_3();
    let members = node.manager.cluster.members();
    let link_id = node.link_to(3).peer.link_id;
    let reply = Hello { bans: vec![OWN.node_id, BYSTANDER], ..hello_from(3) };

    node.forget(3);
    let _ = node.manager.clone().apply_verdict(&reply, Verdict::SelfRemoved);
    let _ = lock(members).handle_member_reply(link_id, &reply.address, &reply);

    assert!(!node.is_fenced(), "a removed node has fenced this one");
    assert!(!lock(members).bans.contains(&BYSTANDER), "a removed node has banned another");
}

/// A member with a data directory may come back elsewhere, with the same id.
#[test]
fn a_new_node_heals_only_the_cut_to_an_in_memory_member_at_its_address() {
    let node = TestNode::in_memory();
    for member in [hello_from(3), durable_hello_from(4), hello_from(5)] {
        node.receive_hello(&member);
    }
    cut_silently(node.manager.table(), "*").expect("the node has members");

    node.receive_hello(&Hello { node_id: 30, ..hello_from(3) });
    node.receive_hello(&Hello { node_id: 40, ..hello_from(4) });

    let cuts = &node.manager.table().silent_cuts;
    assert_eq!([3, 4, 5].map(|id| cuts.is_cut(id)), [false, true, true]);
}

#[test]
fn a_goodbye_drops_only_an_in_memory_member() {
    for is_durable in [false, true] {
        let node = TestNode::in_memory();
        let connection = node.accept_connection(&Hello { is_durable, ..hello_from(3) });

        // This node may restart before its next tick.
        node.manager.handle_goodbye(&connection);
        let saved = lock(node.manager.cluster.members()).to_saved();
        assert_eq!(saved.members.len(), usize::from(is_durable));

        drop(connection);
        node.tick_after(1_000);
        assert_eq!(node.manager.cluster.has_members(), is_durable);
    }
}

/// The address of node 3 may be silent from now on, so it would stay a member for good.
#[test]
fn outdated_gossip_does_not_bring_back_a_member_that_has_left() {
    let (node, connection) = TestNode::joined_by_node_3();
    node.receive_hello(&hello_from(4));
    node.manager.handle_goodbye(&connection);
    drop(connection);
    node.tick_after(1_000);

    let gossip = GossipedMember { node_id: 3, address: "localhost:3".into(), is_durable: false };
    let reply = Hello { members: vec![gossip], ..hello_from(4) };
    node.receive_hello_reply(&node.link_to(4), &reply).expect("a member");

    assert!(node.manager.cluster.link_to(3).is_none());
}

/// Tombstones may have been dropped without node 3 since it left.
#[test]
fn a_delayed_hello_does_not_bring_back_a_member_that_has_left() {
    let (node, connection) = TestNode::joined_by_node_3();
    node.manager.handle_goodbye(&connection);
    drop(connection);
    node.tick_after(1_000);

    let reply = accept_hello(node.manager.clone(), &hello_from(3), None, &mut None);

    assert!(reply.is_err(), "{reply:?}");
    assert!(node.manager.cluster.link_to(3).is_none());
}

/// If node 3 were dropped earlier, this node would accept an `INCR` without node 3's last writes.
#[test]
fn a_closed_port_drops_a_member_of_the_script_only_after_its_handover() {
    let node = TestNode::in_memory();
    let group = Group::of_script(&Configuration::default(), vec!["localhost:3".into()]);
    let hello = Hello { group: Some(group.name.clone()), ..hello_from(3) };
    lock(&node.manager.table().members).identity.group = Some(group);
    let connection = node.accept_connection(&hello);
    let link_id = node.link_to(3).peer.link_id;

    Arc::clone(&node.manager).on_address_vacated(link_id);
    assert!(node.manager.cluster.link_to(3).is_some());

    drop(connection);
    Arc::clone(&node.manager).on_address_vacated(link_id);
    assert!(node.manager.cluster.link_to(3).is_none());
}
