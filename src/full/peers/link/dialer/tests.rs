//! Tests of the dialer, in which the test plays the driver.

use std::assert_matches;
use std::io::ErrorKind;

use super::*;
use crate::base::clock;
use crate::config::{Configuration, Group};
use crate::peers::identity::LinkId;
use crate::peers::messages::hello::Hello;
use crate::peers::tests::{FakeNode, peer_hello};

const HEARTBEAT: [PeerRequest; 1] = [PeerRequest::Ping];

/// A protocol that is live right after the handshake, and never sends anything.
#[derive(Debug, Default)]
struct IdleProtocol {
    sync_state: SyncState,
}

impl LinkProtocol for IdleProtocol {
    fn on_handshake(&mut self, _: u64, _: &Hello) {
        self.sync_state = SyncState::Live;
    }

    fn choose_step(&mut self, _: u64) -> Result<ProtocolStep> {
        Ok(ProtocolStep::Wait { until_ms: u64::MAX })
    }

    fn handle_replies(&mut self, _: u64, _: &[PeerRequest], _: Vec<PeerReply>) -> Result<()> {
        Ok(())
    }

    fn on_disconnect(&mut self, _: Option<u64>) {
        self.sync_state = SyncState::Disconnected;
    }

    fn sync_state(&self) -> SyncState {
        self.sync_state
    }
}

/// A dialer with a simulated clock.
struct Harness {
    node: Arc<FakeNode>,
    dialer: Dialer<IdleProtocol>,
    now_ms: u64,
}

impl Harness {
    fn new() -> Self {
        let node = FakeNode::new();
        let peer = Arc::new(PeerHandle::new(LinkId(1), "a:1"));
        let dialer = Dialer::new(IdleProtocol::default(), node.clone(), peer, 7);
        Harness { node, dialer, now_ms: 0 }
    }

    fn next(&mut self) -> Step {
        self.dialer.next(self.now_ms)
    }

    /// Expects the dialer to dial, and returns the address.
    fn connect(&mut self) -> String {
        let Step::Connect(address) = self.next() else { panic!("expected a dial") };
        address
    }

    /// Completes the handshake, and leaves the first heartbeat in flight.
    fn handshake(&mut self) {
        let Step::Send(hello) = self.next() else { panic!("expected a HELLO") };
        self.dialer.handle_replies(self.now_ms, &hello, vec![PeerReply::Hello(peer_hello())]);
        assert_eq!(self.next(), Step::Send(HEARTBEAT.into()));
    }

    /// Expects the dialer to wait, and returns for how long.
    fn delay_ms(&mut self) -> u64 {
        let Step::Wait { until_ms } = self.next() else { panic!("expected a delay") };
        until_ms - self.now_ms
    }

    /// Fails the connection, waits until the next attempt is due, and returns how long that took.
    fn fail_and_wait(&mut self) -> u64 {
        self.dialer.on_disconnect(self.now_ms, unreachable_error());
        let delay_ms = self.delay_ms();
        self.now_ms += delay_ms;
        delay_ms
    }

    /// Fails so many attempts that the backoff reaches its maximum.
    fn fail_five_times(&mut self) {
        for _ in 0..5 {
            self.connect();
            self.fail_and_wait();
        }
    }
}

fn unreachable_error() -> Error {
    Error::Unreachable("connection refused".into())
}

#[track_caller]
fn assert_jittered(delay_ms: u64, backoff_ms: u64) {
    assert!((backoff_ms / 2..=backoff_ms).contains(&delay_ms), "{delay_ms} of {backoff_ms} ms");
}

#[test]
fn failures_double_the_delay_and_rotate_the_addresses() {
    let mut link = Harness::new();
    for backoff_ms in [100, 200, 400, 800, 800] {
        link.connect();
        assert_jittered(link.fail_and_wait(), backoff_ms);
    }

    assert_eq!(link.connect(), "b:1");
}

#[test]
fn a_short_connection_does_not_reset_the_backoff() {
    let mut link = Harness::new();
    for backoff_ms in [100, 200, 400, 800] {
        link.connect();
        link.handshake();
        assert_jittered(link.fail_and_wait(), backoff_ms);
    }
}

#[test]
fn a_long_connection_without_a_handshake_does_not_reset_the_backoff() {
    let mut link = Harness::new();
    for backoff_ms in [100, 200, 400] {
        link.connect();
        link.now_ms += 2 * BACKOFF_RESET_MS;
        assert_jittered(link.fail_and_wait(), backoff_ms);
    }
}

#[test]
fn a_wake_up_shortens_the_delay_except_after_a_refusal() {
    for (error, is_shortened) in [(unreachable_error(), true), (Error::refused("no"), false)] {
        let mut link = Harness::new();
        link.fail_five_times();
        link.connect();
        link.dialer.on_disconnect(link.now_ms, error);
        let full_delay_ms = link.delay_ms();
        assert!(full_delay_ms > BACKOFF_MIN_MS);

        link.dialer.on_wake(link.now_ms);
        let expected_ms = if is_shortened { BACKOFF_MIN_MS } else { full_delay_ms };
        assert_eq!(link.delay_ms(), expected_ms);
    }
}

#[test]
fn a_live_connection_resets_the_backoff_and_keeps_its_address() {
    let mut link = Harness::new();
    link.fail_five_times();
    assert_eq!(link.connect(), "b:1");
    link.handshake();

    let time_ms = clock::global().local_ms();
    let replies = vec![PeerReply::Pong { release: "9.9.9".into(), time_ms }];
    link.dialer.handle_replies(link.now_ms, &HEARTBEAT, replies);
    assert_eq!(link.dialer.peer.status(None, clock::global()).version.as_deref(), Some("9.9.9"));
    assert_eq!(link.delay_ms(), HEARTBEAT_INTERVAL_MS);
    assert!(link.dialer.is_active());
    assert_eq!(link.dialer.peer.state(), PeerState::Live);

    link.now_ms += BACKOFF_RESET_MS + 1;
    link.dialer.on_disconnect(link.now_ms, unreachable_error());
    assert!(!link.dialer.is_active());

    link.now_ms += BACKOFF_MIN_MS;
    assert_eq!(link.connect(), "b:1");
}

#[test]
fn a_slow_heartbeat_does_not_look_like_clock_skew() {
    let mut link = Harness::new();
    link.connect();
    link.handshake();

    // The reply spends four seconds in the network.
    let clock = clock::global();
    let time_ms = clock.local_ms() - 4_000;
    let replies = vec![PeerReply::Pong { release: "9.9.9".into(), time_ms }];
    link.dialer.handle_replies(4_000, &HEARTBEAT, replies);

    assert!(clock.ahead_ms(&peer_hello().address).abs() < 100);
}

#[test]
fn no_hello_is_sent_to_a_peer_that_was_partitioned_while_connecting() {
    let mut link = Harness::new();
    link.connect();

    lock(&link.node.table.members).partition("*").expect("a valid target");
    *lock(&link.node.target) = Target::Partitioned;
    assert_matches!(link.dialer.next(10), Step::Wait { .. });
}

#[test]
fn no_hello_is_sent_to_a_peer_that_was_removed_while_connecting() {
    let mut link = Harness::new();
    link.connect();

    lock(&link.node.table.members).by_link.clear();
    *lock(&link.node.target) = Target::Removed;
    assert_eq!(link.dialer.next(10), Step::End);
}

#[test]
fn a_partition_or_removal_is_noticed_in_every_stage() {
    let mut link = Harness::new();
    link.connect();

    *lock(&link.node.target) = Target::Partitioned;
    link.dialer.on_wake(10);
    assert!(!link.dialer.is_active());
    assert_eq!(link.dialer.peer.state(), PeerState::Partitioned);
    assert_matches!(link.dialer.next(10), Step::Wait { .. });
    assert!(matches!(link.dialer.next(10_000), Step::Wait { .. }), "still partitioned");

    *lock(&link.node.target) = Target::Removed;
    assert_eq!(link.dialer.next(20_000), Step::End);
}

#[test]
fn a_peer_that_has_dialed_is_not_searched_for_at_other_addresses() {
    let mut link = Harness::new();
    assert_eq!(link.connect(), "a:1");
    link.fail_and_wait();

    link.dialer.peer.redirect(vec!["a:1".into()]);
    assert_eq!(link.connect(), "a:1");

    // If the peer is not there after all, the search continues.
    link.fail_and_wait();
    assert_eq!(link.connect(), "b:1");
}

#[test]
fn a_timeout_is_published_only_for_the_own_address_and_until_it_responds() {
    let mut link = Harness::new();
    for address in ["a:1", "b:1"] {
        assert_eq!(link.connect(), address);
        link.dialer.on_disconnect(link.now_ms, Error::Io(ErrorKind::TimedOut.into()));
        link.now_ms += link.delay_ms();
    }
    assert!(link.dialer.peer.has_timed_out_at("a:1"));
    assert!(!link.dialer.peer.has_timed_out_at("b:1"), "the link has only searched there");

    assert_eq!(link.connect(), "a:1");
    link.fail_and_wait();
    assert!(!link.dialer.peer.has_timed_out_at("a:1"));
}

/// A search may lead anywhere, even to this node under another name.
#[test]
fn a_failed_search_is_not_reported_as_the_state_of_the_member() {
    let mut link = Harness::new();
    link.connect();
    link.handshake();
    link.fail_and_wait();

    assert_eq!(link.connect(), "a:1");
    link.dialer.on_disconnect(link.now_ms, Error::refused("wrong password"));
    link.now_ms += link.delay_ms();

    assert_eq!(link.connect(), "b:1");
    link.fail_and_wait();

    assert_eq!(link.dialer.peer.state(), PeerState::refused("wrong password"));
    assert_eq!(link.dialer.peer.address(), "a:1");
}

/// The node refuses `INCR` until it has dropped the member, for which it must find the port closed.
#[test]
fn a_node_of_the_script_checks_at_once_whether_a_member_has_stopped() {
    let mut link = Harness::new();
    let group = Group::of_script(&Configuration::default(), vec!["a:1".into()]);
    lock(&link.node.table.members).identity.group = Some(group.clone());
    link.connect();
    let Step::Send(hello) = link.next() else { panic!("expected a HELLO") };
    let reply = Hello { group: Some(group.name), ..peer_hello() };
    link.dialer.handle_replies(0, &hello, vec![PeerReply::Hello(reply)]);
    assert_eq!(link.next(), Step::Send(HEARTBEAT.into()));

    // The end of the member's own connection wakes the link.
    link.dialer.on_wake(0);
    assert_eq!(link.next(), Step::Send(HEARTBEAT.into()));
    link.dialer.on_disconnect(0, Error::Io(ErrorKind::ConnectionReset.into()));
    link.connect();

    // The fake node keeps the member, as a real one does while the member is still sending.
    link.dialer.on_disconnect(0, Error::Io(ErrorKind::ConnectionRefused.into()));
    assert!(link.delay_ms() > 0);
    link.dialer.on_wake(0);
    link.connect();
}
