//! What the links contribute to a call back: noticing silence, and using an offered connection.

use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use super::{FakeNode, peer_hello};
use crate::base::reason::Reason;
use crate::peers::identity::LinkId;
use crate::peers::link::inbound::tests::connection_from;
use crate::peers::link::status::{PeerHandle, PeerState};

/// Otherwise a leader would call each of its healthy followers once a second.
#[test]
fn a_peer_counts_as_silent_only_until_its_next_bytes_arrive() {
    const TICKS_MAX: u64 = 3;
    let node = FakeNode::new();
    let connection = connection_from(&peer_hello(), node.clone());

    for _ in 0..2 {
        for _ in 0..TICKS_MAX {
            assert_eq!(node.table.inbound.tick_silence(TICKS_MAX), [connection.id()]);
        }
        assert!(node.table.inbound.tick_silence(TICKS_MAX).is_empty());

        connection.record_activity();
    }
}

/// A link that got an answer at `b:1` would record that its peer has moved there.
#[test]
fn a_link_uses_an_offer_only_in_place_of_a_dial_to_its_peers_own_address() {
    let link = PeerHandle::new(LinkId(1), "a:1");
    link.set_state(PeerState::Connecting(Some(Reason::other("timed out"))));

    offer_connection(&link);

    assert!(link.take_offer("b:1").is_none());
    assert!(link.take_offer("a:1").is_some());
    assert!(link.take_offer("a:1").is_none(), "the next attempt dials again");
}

/// The link would warn of a firewall that does not exist.
#[test]
fn a_link_that_has_not_failed_yet_ignores_an_offer() {
    let link = PeerHandle::new(LinkId(1), "a:1");

    offer_connection(&link);

    assert!(link.take_offer("a:1").is_none());
}

/// The same false warning would follow the link's next broken connection.
#[test]
fn a_link_that_connects_by_itself_drops_its_offer() {
    let link = PeerHandle::new(LinkId(1), "a:1");
    link.set_state(PeerState::Connecting(Some(Reason::other("timed out"))));
    offer_connection(&link);

    link.set_connected(&peer_hello());

    assert!(link.take_offer("a:1").is_none());
}

/// Offers `link` a connection from the peer at `a:1`.
fn offer_connection(link: &PeerHandle) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let socket = TcpStream::connect(listener.local_addr().expect("an address")).expect("connected");
    link.offer(&Arc::new(socket), vec!["a:1".into()]);
}
