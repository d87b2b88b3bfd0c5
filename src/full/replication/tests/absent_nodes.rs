//! What a node may do while another is absent, and which `PEER FORGET` it may suggest.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use super::peer_requests::record;
use super::{NoSocket, START, START_MS, TestNode, durable_hello_from, hello_from};
use crate::base::error::{Cause, Error};
use crate::base::locks::lock;
use crate::base::types::NodeId;
use crate::command::operation::Operation;
use crate::config::Configuration;
use crate::peers::faults;
use crate::peers::handshake::accept_hello;
use crate::peers::handshake::handler::PeerHandler;
use crate::peers::handshake::own_hello::{local_hello, local_hello_with_gossip};
use crate::peers::identity::format_id;
use crate::peers::link::dialer::Dialer;
use crate::peers::link::inbound::{InboundPeer, Socket};
use crate::peers::members::entry::ListEntry;
use crate::peers::messages::hello::{GossipedMember, Hello, HelloRecipient, Standing};
use crate::replication::EventualLinkProtocol;
use crate::replication::link::handle::LinkHandle;
use crate::replication::presence::{Unseen, nodes_with};

/// The member that goes away, and its address.
const ABSENT: NodeId = 3;
const ABSENT_ADDRESS: &str = "localhost:3";
/// A member that stays.
const OTHER: NodeId = 4;
const OTHER_ADDRESS: &str = "localhost:4";

/// Longer than a link counts as reconnecting, and than a tombstone takes to become overdue.
const ONE_MINUTE_MS: u64 = 60_000;

/// Something that happens to the member [`ABSENT`].
#[derive(Clone, Copy, Debug)]
enum Event {
    Connects,
    SaysGoodbye,
    HangsUp,
    TimesOut,
    /// This node runs `PARTITION`, and later `HEAL`.
    IsCutOff,
    ReportsFailedDisk,
    PortIsClosed,
    IsReplaced,
}

impl TestNode {
    fn link_at(&self, address: &str) -> Arc<LinkHandle> {
        let link_id = lock(&self.manager.table().members).links_for_target(address)[0];
        Arc::clone(&self.manager.cluster.links()[&link_id])
    }

    /// Lets a real dialer publish that the link to `address` has failed with this error.
    fn fail_link(&self, address: &str, error: ErrorKind) {
        self.fail_link_with(address, io::Error::from(error).into());
    }

    fn fail_link_with(&self, address: &str, error: Error) {
        let link = self.link_at(address);
        let changes = self.manager.cluster.changes().subscribe();
        let protocol = EventualLinkProtocol::new(self.manager.clone(), link.clone(), changes);

        let mut dialer = Dialer::new(protocol, self.manager.clone(), link.peer.clone(), 0);
        dialer.on_disconnect(0, error);
    }

    /// Completes a handshake on the link to the address in `reply`.
    pub(super) fn complete_handshake(&self, reply: &Hello) {
        let link = self.link_at(&reply.address);
        self.receive_hello_reply(&link, reply).expect("a member");
        link.peer.set_connected(reply);
        self.manager.readiness.update();
    }

    fn observe(&self, event: Event, member: &Hello) {
        match event {
            Event::Connects => self.complete_handshake(member),
            Event::SaysGoodbye => self.manager.handle_goodbye(&self.accept_connection(member)),
            Event::HangsUp => self.fail_link(ABSENT_ADDRESS, ErrorKind::ConnectionReset),
            Event::TimesOut => self.fail_link(ABSENT_ADDRESS, ErrorKind::TimedOut),
            Event::IsCutOff => {
                faults::partition(self.manager.table(), ABSENT_ADDRESS).expect("a member");
                self.fail_link(ABSENT_ADDRESS, ErrorKind::ConnectionReset);
                faults::heal(self.manager.table(), ABSENT_ADDRESS).expect("a member");
            }
            Event::ReportsFailedDisk => {
                self.fail_link_with(ABSENT_ADDRESS, Error::for_peer(Cause::PeerFailure, "EIO"));
            }
            Event::PortIsClosed => self.fail_link(ABSENT_ADDRESS, ErrorKind::ConnectionRefused),
            Event::IsReplaced => {
                let recipient = HelloRecipient::Refused;
                let reply = Hello { node_id: 30, recipient, ..member.clone() };
                self.receive_hello_reply(&self.link_to(ABSENT), &reply).expect_err("a wrong id");
            }
        }
    }

    /// Returns what an export or a flush could miss.
    fn unseen(&self) -> Option<Unseen> {
        let kinds = [Unseen::NewWrites, Unseen::AllData, Unseen::EarlierWrites];
        let absent = self.manager.absent_nodes();
        kinds.into_iter().find(|kind| !nodes_with(&absent, &[*kind]).is_empty())
    }

    /// Returns the reason that `/readyz` gives for missing data, or an empty string.
    fn bootstrap_advice(&self) -> String {
        let reason = self.manager.readiness.missing_data_reason();
        reason.map(|reason| reason.to_string()).unwrap_or_default()
    }

    /// Creates an empty node whose seeds are `closed_seed`, where nothing listens, and [`OTHER`].
    fn beside_closed_seed(closed_seed: &str) -> Self {
        let node = TestNode::with_seeds(None, &[closed_seed, OTHER_ADDRESS]);
        node.manager.start_links();
        node.fail_link(closed_seed, ErrorKind::ConnectionRefused);
        node
    }

    /// Creates a node whose flush does not wait, and whose link has reached [`ABSENT`].
    fn beside_returning_member() -> Self {
        let mut configuration = Configuration::default();
        configuration.limits.seeds_timeout = Duration::ZERO;
        let node = TestNode::assemble(configuration, &Arc::default(), None, None);
        node.receive_hello(&hello_from(ABSENT));
        node.complete_handshake(&hello_from(ABSENT));
        node
    }

    /// Merges a value or a tombstone that was written at `wall_ms`.
    fn receive_record(&self, connection: &InboundPeer, value: Option<&[u8]>, wall_ms: u64) {
        let mut batch = Vec::new();
        record("key", value, wall_ms).encode(&mut batch);
        self.manager.merge_batch(connection, &batch, |_| 0).expect("a valid batch");
    }

    /// Creates a node that knows [`OTHER`] and [`ABSENT`]. Also returns the latter's connection.
    fn with_two_members() -> (Self, InboundPeer) {
        let node = TestNode::in_memory();
        node.receive_hello(&hello_from(OTHER));
        let connection = node.accept_connection(&hello_from(ABSENT));
        (node, connection)
    }
}

fn empty_hello_from(node_id: NodeId) -> Hello {
    Hello { standing: Standing::FoundNoData, ..hello_from(node_id) }
}

#[test]
fn an_export_or_a_flush_passes_only_on_evidence_about_an_absent_member() {
    use Event::*;
    use Unseen::*;

    // What has happened, and what is unseen if the member is in memory, or has a directory.
    let cases: [(&[Event], _, _); 12] = [
        (&[Connects], None, None),
        (&[Connects, HangsUp], Some(NewWrites), Some(NewWrites)),
        (&[Connects, TimesOut], Some(NewWrites), Some(NewWrites)),
        (&[Connects, HangsUp, PortIsClosed], None, None),
        (&[Connects, HangsUp, PortIsClosed, TimesOut], Some(NewWrites), Some(NewWrites)),
        (&[Connects, TimesOut, PortIsClosed], None, Some(EarlierWrites)),
        (&[Connects, IsCutOff, PortIsClosed], None, Some(EarlierWrites)),
        (&[Connects, ReportsFailedDisk], None, None),
        (&[PortIsClosed], None, Some(EarlierWrites)),
        (&[SaysGoodbye, PortIsClosed], None, None),
        (&[SaysGoodbye, TimesOut], None, Some(EarlierWrites)),
        (&[IsReplaced], None, None),
    ];

    for (events, in_memory, with_directory) in cases {
        for (is_durable, expected) in [(false, in_memory), (true, with_directory)] {
            let node = TestNode::in_memory();
            let member = Hello { is_durable, ..hello_from(ABSENT) };
            node.receive_hello(&member);

            for event in events {
                node.observe(*event, &member);
            }

            assert_eq!(node.unseen(), expected, "{events:?}, is_durable: {is_durable}");
        }
    }
}

/// A flush right after `HEAL` would miss the keys that the member has not sent yet.
#[test]
fn a_member_is_back_once_it_has_sent_a_copy_on_its_current_connection() {
    let node = TestNode::in_memory();
    let member = hello_from(ABSENT);
    let socket: Arc<dyn Socket> = Arc::new(NoSocket);
    let mut connection = None;
    let mut is_awaited_after = |socket: &Arc<dyn Socket>, ends_sync: bool| {
        let hello = Hello { ends_sync, ..member.clone() };
        accept_hello(node.manager.clone(), &hello, Some(Arc::clone(socket)), &mut connection)
            .expect("a member");
        node.manager.awaits_returning_member()
    };
    node.receive_hello(&member);
    node.complete_handshake(&member);
    assert!(node.manager.awaits_returning_member(), "it has not dialed this node");

    assert!(is_awaited_after(&socket, false), "its first round is beginning");
    assert!(!is_awaited_after(&socket, true), "that round has ended");
    assert!(!is_awaited_after(&socket, false), "a routine round is beginning");

    let new_socket: Arc<dyn Socket> = Arc::new(NoSocket);
    assert!(is_awaited_after(&new_socket, false), "it has reconnected");
}

/// The network has dropped all packets for a while, and this node's link reconnects first. The
/// member's old connection still looks open. Each member takes its turn, beside one that is fine.
#[test]
fn after_a_timeout_a_members_sync_counts_only_once_its_connection_has_shown_life() {
    let node = TestNode::in_memory();
    let members = [ABSENT, OTHER].map(|id| Hello { ends_sync: true, ..hello_from(id) });
    let connections = members.each_ref().map(|member| node.accept_connection(member));
    for member in &members {
        node.complete_handshake(member);
    }
    assert!(!node.manager.awaits_returning_member());

    for (member, connection) in members.iter().zip(&connections) {
        node.fail_link(&member.address, ErrorKind::TimedOut);
        node.complete_handshake(member);
        assert!(node.manager.awaits_returning_member(), "{}", member.address);

        connection.record_activity();
        assert!(!node.manager.awaits_returning_member(), "only the other direction had failed");
    }
}

#[test]
fn a_sender_fails_no_flush_that_has_not_waited_for_it() {
    let node = TestNode::in_memory();
    let connection = node.accept_connection(&Hello { high_watermark: START, ..hello_from(ABSENT) });
    node.observe(Event::PortIsClosed, &hello_from(ABSENT));

    node.receive_record(&connection, Some(b"missed"), START_MS);

    assert!(!node.manager.awaits_returning_member());
    assert_eq!(node.manager.sending_member(), None);
}

#[test]
fn a_flush_is_refused_from_the_first_missed_value_until_the_next_handshake() {
    let node = TestNode::beside_returning_member();
    let hello = Hello { high_watermark: START, ..hello_from(ABSENT) };
    let connection = node.accept_connection(&hello);

    node.receive_record(&connection, Some(b"missed"), START_MS);
    node.receive_record(&connection, Some(b"new"), START_MS + 1);
    let refusal = node.manager.prepare_flush().expect_err("more keys may follow").to_string();
    assert!(refusal.contains("localhost:3 is still sending"), "{refusal}");

    // A member that is bootstrapping never says that it has ended a sync.
    let _next_round = node.accept_connection(&hello);
    node.manager.prepare_flush().expect("the round has ended");
}

/// Each of these can last for ever, and a refusal would keep the operator from ever flushing.
#[test]
fn a_member_that_sends_no_missed_values_does_not_prevent_a_flush() {
    let node = TestNode::beside_returning_member();
    node.manager.prepare_flush().expect("the member cannot dial back");

    let hello = Hello { high_watermark: START, ..hello_from(ABSENT) };
    let connection = node.accept_connection(&hello);
    node.manager.prepare_flush().expect("the member is empty, or has the same keys");

    node.receive_record(&connection, Some(b"new"), START_MS + 1);
    node.manager.prepare_flush().expect("its clients are writing");

    node.receive_record(&connection, None, START_MS);
    node.manager.prepare_flush().expect("a full disk gets only deletes");

    // Keep a second member unsynced, so that only the first one's sync explains the result.
    node.receive_hello(&hello_from(OTHER));
    node.complete_handshake(&hello_from(OTHER));
    let connection = node.accept_connection(&Hello { ends_sync: true, ..hello });
    node.receive_record(&connection, Some(b"repaired"), START_MS);
    node.manager.prepare_flush().expect("a routine round passes on another node's write");
}

#[test]
fn a_refused_flush_suggests_forgetting_a_member_unless_its_link_is_cut_on_purpose() {
    let node = TestNode::beside_returning_member();
    node.observe(Event::TimesOut, &hello_from(ABSENT));
    let refusal = || node.manager.prepare_flush().expect_err("the member is silent").to_string();
    assert!(refusal().contains("PEER FORGET"));

    faults::cut_silently(node.manager.table(), ABSENT_ADDRESS).expect("a member");

    assert!(refusal().contains("HEAL") && !refusal().contains("PEER FORGET"));
}

/// A lone empty node is usually a replacement, and a remote machine may be rebooting.
#[test]
fn new_nodes_go_on_without_a_closed_seed_only_together_and_on_its_machine() {
    for (closed_seed, may_go_on) in [(ABSENT_ADDRESS, true), ("192.0.2.3:3", false)] {
        let node = TestNode::beside_closed_seed(closed_seed);
        node.fail_link(OTHER_ADDRESS, ErrorKind::ConnectionRefused);
        assert!(node.bootstrap_advice().contains("Nothing listens there, so start that node"));

        node.complete_handshake(&empty_hello_from(OTHER));

        assert_eq!(node.bootstrap_advice().is_empty(), may_go_on, "{closed_seed}");
    }
}

/// Node 4 names this node, which names the stopped node with the data.
#[test]
fn a_member_that_is_no_seed_does_not_end_the_wait_for_a_closed_seed() {
    let node = TestNode::with_seeds(None, &[ABSENT_ADDRESS]);
    node.manager.start_links();
    node.fail_link(ABSENT_ADDRESS, ErrorKind::ConnectionRefused);

    node.receive_hello(&empty_hello_from(OTHER));
    node.complete_handshake(&empty_hello_from(OTHER));

    assert!(node.manager.readiness.is_catching_up());
}

#[test]
fn an_unstarted_seed_fails_an_export_even_after_the_other_founder_has_left() {
    let node = TestNode::beside_closed_seed(ABSENT_ADDRESS);
    node.complete_handshake(&empty_hello_from(OTHER));
    assert_eq!(node.unseen(), Some(Unseen::AllData));

    node.manager.handle_goodbye(&node.accept_connection(&hello_from(OTHER)));
    node.tick_after(1_000);

    assert!(node.manager.cluster.link_to(OTHER).is_none());
    assert_eq!(node.unseen(), Some(Unseen::AllData));
}

#[test]
fn a_seed_that_is_forgotten_at_one_node_is_forgotten_at_the_next() {
    const SEED: &str = "192.0.2.3:3";
    let [first, second] = [(); 2].map(|()| TestNode::beside_closed_seed(SEED));

    first.manager.forget(SEED).expect("a seed");
    let bans = lock(&first.manager.table().members).bans();
    second.complete_handshake(&Hello { bans, ..empty_hello_from(OTHER) });

    assert_eq!(second.bootstrap_advice(), "");
}

#[test]
fn the_id_of_a_seed_does_not_remove_a_node_that_has_started_there() {
    let node = TestNode::beside_closed_seed(ABSENT_ADDRESS);
    let advice = node.bootstrap_advice();
    let (_, rest) = advice.split_once("PEER FORGET ").expect("a command");
    let seed_id = rest.split(' ').next().expect("an id");

    node.complete_handshake(&hello_from(ABSENT));
    node.manager.forget(seed_id).expect("any id can be banned");

    assert!(node.manager.cluster.link_to(ABSENT).is_some());
}

/// Nodes of different releases exchange these ids, and directories store them.
#[test]
fn the_id_of_a_seed_never_changes() {
    let id_of = |address: &str| {
        let seed = ListEntry::Seed { address: address.into(), may_have_data: true };
        format_id(seed.id_to_forget())
    };

    assert_eq!(
        [id_of("kv3:8080"), id_of("localhost:9002")],
        ["35fda9eb095ddbf5", "6bab0d9da368febd"]
    );
    assert_eq!(id_of("127.0.0.1:9002"), id_of("localhost:9002"));
}

/// The member hangs up, as it does after each `PEER FORGET`. Later, only its own link works.
#[test]
fn no_advice_names_a_member_that_is_reconnecting_or_connected_to_this_node() {
    let node = TestNode::in_memory();
    let member = durable_hello_from(ABSENT);
    node.receive_hello(&Hello { standing: Standing::Searching, ..member.clone() });
    node.receive_hello(&hello_from(OTHER));
    node.manager.writer.write(&Operation::delete(b"key"), START, |_| 0).expect("a tombstone");
    node.tick_after(ONE_MINUTE_MS);
    let id = format_id(ABSENT);
    let is_named_by = || {
        let export = nodes_with(&node.manager.absent_nodes(), &[Unseen::NewWrites]).concat();
        [export, node.manager.tombstone_advice()].map(|advice| advice.contains(&id))
    };

    node.link_to(ABSENT).edit_status(|status| status.disconnected_since_ms = None);
    node.observe(Event::HangsUp, &member);
    assert_eq!(is_named_by(), [false; 2]);

    node.tick_after(ONE_MINUTE_MS);
    assert_eq!(is_named_by(), [true; 2]);

    let _connection = node.accept_connection(&member);
    assert_eq!(is_named_by(), [false; 2]);
}

#[test]
fn an_empty_node_suggests_forgetting_its_source_only_after_it_has_failed_to_reconnect() {
    let node = TestNode::in_memory();
    node.receive_hello(&hello_from(ABSENT));
    node.fail_link(ABSENT_ADDRESS, ErrorKind::ConnectionReset);
    let command = format!("PEER FORGET {}", format_id(ABSENT));
    assert!(!node.bootstrap_advice().contains(&command));

    node.tick_after(ONE_MINUTE_MS);

    assert!(node.bootstrap_advice().contains(&command));
}

/// Node 4 was restarting when node 3 stopped. It would keep tombstones for node 3 for ever.
#[test]
fn gossip_of_a_member_that_has_left_is_answered_with_a_ban() {
    let (node, connection) = TestNode::with_two_members();
    let gossip =
        GossipedMember { node_id: ABSENT, address: ABSENT_ADDRESS.into(), is_durable: false };
    let reply = Hello { members: vec![gossip], ..hello_from(OTHER) };
    let bans_after_gossip = || {
        node.complete_handshake(&reply);
        local_hello_with_gossip(&*node.manager).expect("an address").bans
    };

    // While it is still connected, it may be about to say goodbye to node 4 too.
    node.manager.handle_goodbye(&connection);
    assert!(bans_after_gossip().is_empty());

    drop(connection);
    node.tick_after(1_000);
    assert_eq!(bans_after_gossip(), [ABSENT]);
}

/// Both seeds have restarted empty, and a third member has not dialed either of them again.
#[test]
fn an_export_waits_for_former_peers_although_the_node_has_founded_a_cluster() {
    let node = TestNode::with_seeds(None, &[OTHER_ADDRESS]);
    node.manager.start_links();

    node.complete_handshake(&empty_hello_from(OTHER));
    assert_eq!(node.bootstrap_advice(), "");
    assert!(node.manager.awaits_former_peers());

    node.tick_after(1_000);
    assert!(!node.manager.awaits_former_peers());
}

/// It is common to give every node the same seeds, and a firewall may keep a node from itself.
#[test]
fn a_node_does_not_wait_for_a_seed_that_has_its_own_address() {
    const OWN_ADDRESS: &str = "127.0.0.1:1";
    let node = TestNode::with_seeds(None, &[OWN_ADDRESS, OTHER_ADDRESS]);
    node.manager.start_links();
    node.fail_link(OWN_ADDRESS, ErrorKind::TimedOut);

    node.complete_handshake(&empty_hello_from(OTHER));

    assert_eq!(node.bootstrap_advice(), "");
}

/// A name may list only the nodes that are running, and the one with the data starts later.
#[test]
fn no_key_is_missing_while_a_name_that_leads_to_this_node_is_searched() {
    let node = TestNode::with_seeds(None, &["db:1"]);
    node.manager.start_links();
    let own_reply = local_hello(&*node.manager).expect("an address");
    node.receive_hello_reply(&node.link_at("db:1"), &own_reply).expect_err("it is this node");

    node.tick_after(5_000);
    assert!(node.manager.readiness.is_catching_up());

    node.tick_after(5_000);
    assert!(!node.manager.readiness.is_catching_up());
}
