//! `PEER FORGET` removes a member: the node hands off its last writes, and cannot rejoin.
//!
//! A and B keep their tombstones for as long as a member C may return. Removing C lets them drop
//! those tombstones, and from then on C's old values could bring deleted keys back. So C's node id
//! is *banned* for good. If C is still running, it may have writes that no other node has, so it is
//! given a short time to send them (a *handoff*).

use std::time::Instant;

use crate::common::{
    FAULT_INJECTION, Node, WAIT_TIMEOUT, assert_has, assert_lacks_message, assert_ok, client, get,
    peer_row, put_keys, query, replicate, replication_field, replication_number, signal,
    start_in_memory, start_linked, under_load, wait_for_peer_state, wait_for_reply, wait_for_text,
    wait_for_value, wait_until, wait_until_not_ready, wait_until_ready,
};

/// What a node says once it has learned of its own ban.
const REMOVED: &str = "this id was removed from the cluster";

/// A node that listens on 127.0.0.1 advertises `localhost`.
#[test]
fn a_member_at_localhost_is_found_by_its_ip_address() {
    let [a, mut b] = start_in_memory(&[]);
    b.kill();

    let own_address = format!("127.0.0.1:{}", a.port);
    assert_has(query(&a, &format!("PEER FORGET {own_address}")), "cannot forget itself");
    let refusal = query(&a, &format!("PEER FORGET 127.0.0.2:{}", b.port));
    assert_has(refusal, &format!("name one of localhost:{}", b.port));

    assert_ok(&a, &format!("PEER FORGET 127.0.0.1:{}", b.port));
    assert_has(query(&a, "PEER FORGET localhost:1"), "this node knows no other node");
}

/// If only A forgot C, then B would gossip it back. And if the ban ended with A's process, C could
/// rejoin a month later with values that have long been deleted.
#[test]
fn a_dead_node_is_forgotten_by_all_and_the_ban_survives_a_restart() {
    let [mut a, b, mut c] = start_linked([Node::disk(), Node::memory(), Node::disk()]);
    let id_of_c = replication_field(&c, "node_id");
    c.kill();
    wait_for_peer_state(&a, c.port, "connecting");

    assert_ok(&a, &format!("PEER FORGET {id_of_c}"));
    wait_until("neither A nor B lists C", || {
        peer_row(&a, c.port).is_none() && peer_row(&b, c.port).is_none()
    });

    // A refuses to forget an unknown address, or itself.
    assert_has(query(&a, "PEER FORGET localhost:1"), "no peer has the address");
    let id_of_a = replication_field(&a, "node_id");
    assert_has(query(&a, &format!("PEER FORGET {id_of_a}")), "cannot forget itself");

    // Stop every process that knows of the ban, so that only A's data directory has it.
    drop(b);
    a.restart();
    c.restart();
    wait_for_peer_state(&c, a.port, &format!("refused: {REMOVED}"));

    // The ban does not keep other nodes from joining.
    let d = Node::disk().peer(a.port).start();
    wait_for_peer_state(&d, a.port, "live");
}

/// B is removed while it is running, and some clients still use it. If B went on replying `OK`,
/// their writes would be lost when it is switched off.
#[test]
fn a_forgotten_node_neither_receives_nor_accepts_writes() {
    let [a, b] = start_in_memory(&[]);
    replicate(&a, "PUT k v", &b);

    // Not even the very next write on the same connection reaches B.
    let address_of_b = b.address();
    a.connect()
        .check(&format!("PEER FORGET {address_of_b}; SET later v; WAIT 1 300 -> +OK; +OK; :0"));

    // B refuses writes. Its data only gets older, so it serves only a client that asks for that.
    for command in ["PUT other w", "DELETE other", "FLUSHALL"] {
        wait_for_text(REMOVED, || query(&b, command));
    }
    for command in ["GET k", "MGET k later", "EXISTS k", "TTL k", "DBSIZE", "KEYS *"] {
        assert_has(query(&b, command), REMOVED);
    }
    b.connect().check("READONLY; EXISTS k; EXISTS later -> +OK; :1; :0");

    // Both nodes tell the operator.
    let advice = wait_until_not_ready(&b, REMOVED);
    assert_has(advice, "keep it running until it has handed them off");
    b.wait_for_log(REMOVED);
    a.wait_for_log("was removed with PEER FORGET");
    assert!(replication_number(&a, "peers_refused") > 0);

    // B gives no data to a new node C, which is not banned and could carry deleted keys back to A.
    let c = Node::memory().peer(b.port).start();
    wait_for_peer_state(&c, b.port, "connecting");
    c.wait_for_log("was removed with PEER FORGET, and takes no peers");
    assert_has(query(&c, "GET k"), "no answer yet");
}

/// Clients are writing to C when A removes it. Replication is asynchronous, so C has acknowledged
/// writes that it has not sent yet. If A and B refused C from that moment on, those would be lost.
#[test]
fn a_running_node_hands_off_its_last_writes_when_it_is_forgotten() {
    let nodes = start_in_memory(&[FAULT_INJECTION]);

    check_handoff_under_load(&nodes);
}

/// A cannot reach C, so C learns of its ban from B, and B must accept the handoff.
#[test]
fn a_running_node_hands_off_its_last_writes_through_another_member() {
    let nodes = start_in_memory(&[FAULT_INJECTION]);
    let [a, _b, c] = &nodes;
    assert_ok(a, &format!("PARTITION {}", c.address()));

    check_handoff_under_load(&nodes);
}

/// D writes a key that reaches only C, and dies. If C handed off only its own clients' writes, the
/// last copy of that key would leave the cluster with C.
#[test]
fn a_forgotten_node_hands_off_writes_that_only_it_has_received() {
    let [a, b, c, mut d] = start_in_memory(&[FAULT_INJECTION]);
    assert_ok(&d, &format!("PARTITION {}", a.address()));
    assert_ok(&d, &format!("PARTITION {}", b.address()));

    // C relays the first key in an anti-entropy round. It pauses for a few seconds after a round,
    // so the second key stays on C for now.
    replicate(&d, "PUT k v", &a);
    replicate(&d, "PUT last v", &c);
    d.kill();

    forget(&a, &c);

    wait_for_value(&a, "last", Some("v"));
}

/// An operator replaces A with B, and removes A before B has received all the data. Without a
/// handoff, the rest would be lost.
#[test]
fn a_new_node_that_forgets_the_one_with_the_data_still_gets_it() {
    // Enough keys that the transfer is still running when A is removed.
    const KEYS: usize = 20_000;

    let a = Node::memory().start();
    put_keys(&a, KEYS, 1);

    let b = Node::memory().peer(a.port).start();
    forget(&b, &a);

    wait_for_reply(&b, "DBSIZE", KEYS);
}

/// B misses a delete, and is then removed. Its handoff includes the old value. A has no member left
/// that needs the tombstone, but if A dropped it now, the handoff would bring the key back.
#[test]
fn a_forgotten_node_does_not_resurrect_deleted_keys() {
    let [a, b] = start_linked([Node::memory().with(&[FAULT_INJECTION]), Node::disk()]);
    replicate(&a, "PUT k v", &b);
    assert_ok(&a, &format!("PARTITION {}", b.address()));
    assert_ok(&a, "DELETE k");
    assert_ok(&b, "PUT late v");

    forget(&a, &b);
    assert_ok(&a, "HEAL");

    // The arrival of `late` shows that the handoff has taken place.
    wait_for_value(&a, "late", Some("v"));
    assert_eq!(get(&a, "k"), None);
    b.wait_for_log(REMOVED);
}

/// A restarted node refuses `DBSIZE` until it has caught up, but A sends nothing to a removed node.
/// If B waited for A all the same, the operator could never list B's keys to save them.
#[test]
fn the_data_of_a_forgotten_node_can_be_saved_after_its_restart() {
    let [a, mut b] = start_linked([Node::memory(), Node::disk()]);
    wait_until_ready(&b);
    assert_ok(&b, "PUT k v");
    forget(&a, &b);
    b.wait_for_log(REMOVED);
    assert_ok(&a, "PUT later v");

    b.restart();
    b.wait_for_log("is connected; syncing");

    b.connect().check("READONLY; DBSIZE -> +OK; :1");
}

/// The manual tells an operator to look for this in `PEERS` before stopping a removed node.
#[test]
fn a_removed_node_shows_that_its_handoff_has_finished() {
    let [a, b] = remove_node_with_the_only_copy_of_a_write();
    assert!(!has_finished_handoff(&b, &a));

    assert_ok(&a, "HEAL");
    wait_until("the handoff has finished", || has_finished_handoff(&b, &a));

    assert_eq!(query(&a, "GET late"), "v");
}

/// No member accepts the writes of this node any more, so starting it again would not save them.
#[test]
fn a_removed_node_whose_handoff_has_failed_shows_that_and_advises_a_rescue() {
    let [mut a, mut b] = remove_node_with_the_only_copy_of_a_write();

    // A member does not save which handoffs it still accepts.
    a.restart();
    b.wait_for_log(REMOVED);
    assert!(!has_finished_handoff(&b, &a));

    let mut server = b.take();
    signal(server.pid(), "TERM");
    assert_eq!(server.exit_code(), Some(0));
    assert_has(server.log(), "rescue its data as in 'Rejoining a cluster'");
    assert_lacks_message(server.log(), "src/full/replication", "start the node again");
}

/// Cuts B off from A, writes the key `late` to B, and makes A remove B.
fn remove_node_with_the_only_copy_of_a_write() -> [Node; 2] {
    let [a, b] = start_linked([Node::disk().with(&[FAULT_INJECTION]), Node::disk()]);
    replicate(&b, "PUT k v", &a);
    assert_ok(&a, &format!("PARTITION {}", b.address()));
    assert_ok(&b, "PUT late v");

    forget(&a, &b);
    [a, b]
}

fn has_finished_handoff(removed: &Node, member: &Node) -> bool {
    let row = peer_row(removed, member.port).expect("a removed node still lists the members");
    row.contains("state=live") && row.contains("lag_ms=0 ")
}

/// Makes `node` remove `member` from the cluster.
#[track_caller]
fn forget(node: &Node, member: &Node) {
    assert_ok(node, &format!("PEER FORGET {}", member.address()));
}

/// Makes A remove C while clients write to C. Checks that A and B both forget C, and end up with
/// every write that C has acknowledged.
fn check_handoff_under_load(nodes: &[Node; 3]) {
    const WRITERS: usize = 3;
    // Once B has received this many records, the writers are up to speed.
    const WARM_UP_RECORDS: u64 = 2_000;

    let [a, b, c] = nodes;
    let acknowledged_by_writer = under_load(
        WRITERS,
        |writer, _| write_until_refused(c, writer),
        || {
            wait_until("many keys have reached B", || {
                replication_number(b, "records_merged") > WARM_UP_RECORDS
            });
            forget(a, c);
        },
    );

    let acknowledged: usize = acknowledged_by_writer.iter().sum();
    for node in [a, b] {
        wait_for_reply(node, "DBSIZE", acknowledged);
        wait_until("the node has forgotten C", || peer_row(node, c.port).is_none());
    }
}

/// Writes new keys until a write fails or [`WAIT_TIMEOUT`] has passed. Returns how many succeeded.
fn write_until_refused(node: &Node, writer: usize) -> usize {
    let mut client = client(node);
    let started_at = Instant::now();

    let mut acknowledged = 0;
    while started_at.elapsed() < WAIT_TIMEOUT {
        if client.put(format!("{writer}:{acknowledged}"), "v").is_err() {
            break;
        }
        acknowledged += 1;
    }
    acknowledged
}
