//! When a graceful stop gives up on a peer.
//!
//! The node under test has the only copy of the data, and its in-memory seed has just restarted. If
//! the stop gave up too early, all keys would be lost. Each test plays the link's thread, and lets
//! the stopping thread look at the link between two of its steps.

use std::assert_matches;
use std::io::{self, ErrorKind};
use std::sync::Arc;

use super::{TestNode, hello_from};
use crate::base::types::NodeId;
use crate::config::SeedSource;
use crate::peers::link::dialer::Dialer;
use crate::peers::link::protocol::Step;
use crate::peers::messages::hello::{Hello, HelloRecipient};
use crate::peers::messages::requests::PeerReply;
use crate::replication::EventualLinkProtocol;
use crate::replication::drain::Drain;

const SEED: &str = "localhost:3";
const OLD_ID: NodeId = 3;
const NEW_ID: NodeId = 4;

/// Longer than any backoff.
const REDIAL_MS: u64 = 10_000;

/// The link to the seed.
struct SeedLink {
    dialer: Dialer<EventualLinkProtocol>,
    now_ms: u64,
}

impl SeedLink {
    /// Returns a node that knows the member [`OLD_ID`] at its seed, and its disconnected link.
    fn with_node() -> (TestNode, SeedLink) {
        let node = TestNode::with_seeds(None, &[SEED]);
        node.manager.start_links();
        node.receive_hello(&hello_from(OLD_ID));

        let peer = Arc::clone(&node.link_to(OLD_ID).peer);
        let dialer = Dialer::new(node.protocol_for(OLD_ID), node.manager.clone(), peer, 0);
        (node, SeedLink { dialer, now_ms: 0 })
    }

    fn dial(&mut self) {
        self.now_ms += REDIAL_MS;
        assert_matches!(self.dialer.next(self.now_ms), Step::Connect(_));
    }

    fn fail(&mut self, kind: ErrorKind) {
        self.dialer.on_disconnect(self.now_ms, io::Error::from(kind).into());
    }

    fn exchange_hellos(&mut self, reply: Hello) {
        let Step::Send(requests) = self.dialer.next(self.now_ms) else { panic!("no HELLO") };
        self.dialer.handle_replies(self.now_ms, &requests, vec![PeerReply::Hello(reply)]);
    }
}

fn begin_stop(node: &TestNode) -> Drain<'_> {
    let mut drain = Drain::new(&node.manager.cluster, &*node.manager, SeedSource::Operator);
    assert!(!drain.update_and_check_drained());
    drain
}

fn hello_from_successor() -> Hello {
    Hello { address: SEED.into(), ..hello_from(NEW_ID) }
}

/// A second attempt would delay every Ctrl-C beside a stopped node.
#[test]
fn one_attempt_at_a_closed_port_ends_the_wait() {
    let (node, mut link) = SeedLink::with_node();
    let mut drain = begin_stop(&node);

    link.dial();
    link.fail(ErrorKind::ConnectionRefused);

    assert!(drain.update_and_check_drained());
}

#[test]
fn a_closed_port_proves_nothing_if_the_attempt_began_before_the_stop() {
    let (node, mut link) = SeedLink::with_node();
    link.dial();
    let mut drain = begin_stop(&node);

    link.fail(ErrorKind::ConnectionRefused);
    assert!(!drain.update_and_check_drained());

    link.dial();
    link.fail(ErrorKind::ConnectionRefused);
    assert!(drain.update_and_check_drained());
}

/// A link to a silent machine nearly always has an attempt in flight.
#[test]
fn an_attempt_that_times_out_during_the_stop_is_not_repeated() {
    let (node, mut link) = SeedLink::with_node();
    link.dial();
    let mut drain = begin_stop(&node);

    link.fail(ErrorKind::TimedOut);

    assert!(drain.update_and_check_drained());
}

#[test]
fn a_stop_waits_through_each_step_of_the_handshake_with_a_successor() {
    let (node, mut link) = SeedLink::with_node();
    let handle = node.link_to(OLD_ID);
    let mut drain = begin_stop(&node);

    // The successor refuses the first HELLO, which asks for the old id.
    link.dial();
    link.exchange_hellos(Hello { recipient: HelloRecipient::Refused, ..hello_from_successor() });
    assert!(!drain.update_and_check_drained());

    // The second reply makes it a member, a moment before the link counts as connected.
    link.dial();
    node.receive_hello_reply(&handle, &hello_from_successor()).expect("the seed is accepted");
    assert!(!drain.update_and_check_drained());
}
