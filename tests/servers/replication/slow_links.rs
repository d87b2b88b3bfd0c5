//! Writes get through a slow link, and a link that its peer refuses retries cheaply.
//!
//! A link never gives up, because its peer may recover at any time. So it must tell a slow peer
//! from a dead one, and its retries must not flood the network or the log.

use std::thread;
use std::time::{Duration, Instant};

use super::fake_peer::{REFUSED_FOR_CLOCK_SKEW, merge_from_the_future};
use crate::common::{
    MIB, Node, RawConnection, Tmpfs, assert_has, assert_ok, measure_with_retries, put_keys, query,
    replicate, replication_number, serve_in_process, start_linked, wait_for_peer_row,
    wait_for_peer_state, wait_for_reply, wait_for_text, wait_for_value, wait_until,
    wait_until_ready,
};

/// A's batch needs four seconds to reach B, and A's timeout is two seconds. If the timeout covered
/// the whole exchange, and not only the time without progress, A would take B for dead. The data
/// would still arrive, because A redials and sends smaller batches, so count the broken links.
#[test]
fn a_batch_that_takes_longer_than_the_reply_timeout_does_not_break_the_link() {
    // A busy machine can stall B for long enough to cause a real timeout.
    measure_with_retries("broken links", count_links_broken_by_slow_batch, |count| *count == 0);
}

/// B loses its data directory, so A has two links to one address: one for the new B, and one that
/// keeps looking for the old B. If each attempt of the old link closed the new link's connection, a
/// slow transfer would be interrupted again and again.
#[test]
#[ignore = "waits for a slow path"]
fn a_node_that_replaced_another_at_its_address_gets_everything() {
    const KEYS: usize = 2_000;
    const VALUE_BYTES: usize = 1_000;
    const BYTES_PER_SECOND_TO_B: u64 = 400_000;
    // Long enough for several attempts of the old link.
    const RETRY_WINDOW: Duration = Duration::from_secs(3);

    let a = Node::memory().start();
    let (b, proxy_port) = Node::disk().peer(a.port).behind_slow_proxy(BYTES_PER_SECOND_TO_B);
    let mut b = b.start();
    wait_for_peer_state(&a, proxy_port, "live");

    b.wipe();
    put_keys(&a, KEYS, VALUE_BYTES);
    let restarted_at = Instant::now();
    b.restart();
    wait_for_reply(&b, "DBSIZE", KEYS);
    assert!(restarted_at.elapsed() >= RETRY_WINDOW, "the transfer ended before enough retries");

    // The old link keeps trying, and breaks no connection.
    let broken_before = replication_number(&a, "links_broken");
    thread::sleep(RETRY_WINDOW);
    assert_eq!(replication_number(&a, "links_broken"), broken_before);

    // A shows both links, and says how to get rid of the old one.
    let peers = query(&a, "PEERS");
    assert_has(&peers, "state=live");
    assert_has(&peers, "PEER FORGET");
}

/// The disks of A and B both fail, so each refuses the other's records. If they redialed at once
/// each time, they would flood the network and their logs until an operator repaired the disks.
#[test]
fn two_nodes_with_failing_disks_redial_rarely_and_log_it_once() {
    const OBSERVATION_WINDOW: Duration = Duration::from_secs(4);
    // What a node receives in one attempt, roughly: the reply to its HELLO, and a refusal.
    const BYTES_PER_ATTEMPT: u64 = 200;
    const ATTEMPTS_PER_SECOND_MAX: u64 = 10;
    // Attempts that are made before the backoff has grown.
    const EARLY_ATTEMPTS_MAX: u64 = 20;

    let nodes = start_pair_with_failed_disks();
    let log_mentions_before = nodes.each_ref().map(count_log_mentions_of_peers);
    let started_at = Instant::now();
    let received_before = count_received_bytes(&nodes);

    thread::sleep(OBSERVATION_WINDOW);

    let attempts = (count_received_bytes(&nodes) - received_before) / BYTES_PER_ATTEMPT;
    let allowed = EARLY_ATTEMPTS_MAX + ATTEMPTS_PER_SECOND_MAX * started_at.elapsed().as_secs();
    assert!(attempts <= allowed, "{attempts} attempts, but only {allowed} are allowed");
    assert_eq!(nodes.each_ref().map(count_log_mentions_of_peers), log_mentions_before);
}

/// B's timestamps are too far ahead for A, which refuses them until time has caught up. If B sent a
/// full batch at each attempt, it would waste megabytes every few seconds.
#[test]
#[ignore = "waits for seven seconds"]
fn refused_records_are_not_resent_continuously() {
    const KEYS: usize = 2_000;
    const VALUE_BYTES: usize = 1_000;
    // More than A's limit of 10 s, and less than B's default limit of 60 s.
    const AHEAD_MS: i64 = 50_000;
    // Each failed attempt halves the batch, so the first few are still large, and are not measured.
    const WARM_UP: Duration = Duration::from_secs(2);
    const OBSERVATION_WINDOW: Duration = Duration::from_secs(5);
    // Less than a third of one full batch.
    const SENT_BYTES_MAX: u64 = 300_000;

    let [a, b] = start_linked([Node::memory().with(&["--max-clock-skew=10"]), Node::memory()]);
    merge_from_the_future(&b, AHEAD_MS);
    put_keys(&b, KEYS, VALUE_BYTES);
    wait_for_peer_state(&b, a.port, REFUSED_FOR_CLOCK_SKEW);

    thread::sleep(WARM_UP);
    let sent_before = replication_number(&b, "sent_bytes");
    thread::sleep(OBSERVATION_WINDOW);
    let sent = replication_number(&b, "sent_bytes") - sent_before;
    assert!(sent < SENT_BYTES_MAX, "B has sent {sent} bytes in {OBSERVATION_WINDOW:?}");

    // Writes still travel from A to B, and B's queue has not overflowed.
    replicate(&a, "PUT other v", &b);
    assert_eq!(replication_number(&b, "queue_overflows"), 0);
}

/// The disks of A and B are both full, and an operator runs `FLUSHALL` on A. If B refused the
/// deletes like any other record, or if they waited behind a value that B has no room for, B would
/// stay full forever.
#[test]
#[ignore = "fills two disks of 24 MiB"]
fn deletes_at_one_full_node_free_memory_on_all() {
    const DISK_MIB: u32 = 24;

    let Some(disk_of_a) = Tmpfs::mount(DISK_MIB) else { return };
    let Some(disk_of_b) = Tmpfs::mount(DISK_MIB) else { return };
    let [a, b] = start_linked([
        Node::disk().on_tmpfs(Some(disk_of_a)),
        Node::disk().on_tmpfs(Some(disk_of_b)),
    ]);
    let value = "v".repeat(MIB);

    // A node reserves room for a snapshot in the background, once its log has grown a little. Wait
    // for that, or this test would fill the disk faster than a real client does.
    assert_ok(&a, &format!("SET first {value}"));
    assert_ok(&a, &format!("SET second {value}"));
    for node in [&a, &b] {
        wait_until("the node has reserved room", || node.directory().join("room").exists());
    }

    // Fill A with new keys. Fill B by overwriting a key that A has, so that A's deletes cover all
    // of B's data.
    let mut key = 0;
    while query(&a, &format!("SET {key} {value}")) == "OK" {
        key += 1;
    }
    while query(&b, &format!("SET first {value}")) == "OK" {}

    // Follow the deletes with a value that B cannot store yet.
    wait_for_reply(&a, "FLUSHALL", "OK");
    assert_ok(&a, &format!("SET new {value}"));

    for node in [&a, &b] {
        wait_for_reply(node, &format!("SET another {value}"), "OK");
        wait_for_reply(node, "GET new", &value);
    }
}

/// Starts A and B, and replicates a large batch from A to B through a slow proxy. Waits until B has
/// all of it, and returns how often A's link has lost its connection.
fn count_links_broken_by_slow_batch() -> u64 {
    const KEYS: usize = 400;
    const VALUE_BYTES: usize = 1_000;
    const BYTES_PER_SECOND_TO_B: u64 = 100_000;

    let (b, proxy_port) = Node::disk().behind_slow_proxy(BYTES_PER_SECOND_TO_B);
    let b = b.start();
    wait_until_ready(&b);
    // A runs in this process, because only the library can set the timeout.
    let port_of_a = serve_in_process(|configuration| {
        configuration.replication.seeds = vec![format!("localhost:{proxy_port}")];
        configuration.limits.link_reply_timeout = Duration::from_secs(2);
    });
    let mut connection = RawConnection::connect(port_of_a);
    // Only a link that was live counts as broken.
    wait_for_text("state=live", || connection.query("PEERS"));

    let value = "v".repeat(VALUE_BYTES);
    let pairs: String = (0..KEYS).map(|key| format!(" key{key} {value}")).collect();
    connection.check(&format!("MSET{pairs}; SET late v -> +OK; +OK"));

    wait_for_value(&b, "late", Some("v"));
    wait_for_reply(&b, "DBSIZE", KEYS + 1);
    connection.info_number("replication links_broken")
}

/// Starts two linked nodes, makes the disks of both fail, and waits until each refuses the other.
fn start_pair_with_failed_disks() -> [Node; 2] {
    // More than the file size limit of `Node::small_disk`.
    const VALUE_BYTES: usize = 100_000;

    let [a, b] = start_linked([
        Node::small_disk().with(&["--fsync=always"]),
        Node::small_disk().with(&["--fsync=always"]),
    ]);

    let oversized_write = format!("SET k {}", "v".repeat(VALUE_BYTES));
    assert_has(query(&a, &oversized_write), "read-only");
    assert_has(query(&b, &oversized_write), "read-only");

    for (node, peer) in [(&a, &b), (&b, &a)] {
        wait_for_peer_row(node, peer.port, "error=read-only");
        node.wait_for_log("lost the connection to peer ");
    }
    [a, b]
}

/// Returns the bytes that the links of all these nodes have received.
fn count_received_bytes(nodes: &[Node]) -> u64 {
    nodes.iter().map(|node| replication_number(node, "received_bytes")).sum()
}

/// Returns how often the node's log has the word `peer`.
fn count_log_mentions_of_peers(node: &Node) -> usize {
    node.log().matches("peer").count()
}
