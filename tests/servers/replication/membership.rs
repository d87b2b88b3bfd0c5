//! Nodes find each other, and separate clusters stay separate.
//!
//! A new node dials a *seed*, an address that it was given with `--peer`, and learns of the other
//! members from the reply (*gossip*). From then on, members know each other by node id, because an
//! address can pass from one node to another.

use crate::common::{
    FAULT_INJECTION, NIL, Node, RawConnection, WAIT_TIMEOUT, assert_has, assert_like, assert_ok,
    binary, command_from, encode_pipeline, folder_with_scripts, free_port, have_network_namespace,
    http, in_threads, peer_row, query, readiness, replication_field, replication_number, require,
    run, start_in_memory, start_in_process, start_linked, start_slow_proxy, temp_file_with,
    wait_for_peer_row, wait_for_peer_state, wait_for_reply, wait_for_text, wait_for_value,
    wait_until, wait_until_linked, wait_until_not_ready, wait_until_ready,
};

/// B and C dial A at once. If A told each of them only about the members that it had before, and
/// never repeated its gossip, B and C would not hear of each other.
#[test]
fn nodes_that_join_at_the_same_moment_learn_of_each_other() {
    // The handshakes race, so try more than once.
    const ATTEMPTS: usize = 4;

    for _ in 0..ATTEMPTS {
        let a = Node::memory().start();

        let b_and_c = in_threads(2, |_| Node::memory().peer(a.port).start());

        wait_until_linked(&b_and_c);
    }
}

/// Operators often give every node the same list of seeds. If B counted each address as a peer, it
/// would send every write to A twice, and once to itself.
#[test]
fn duplicate_seeds_and_a_seed_for_the_node_itself_yield_one_peer() {
    let a = Node::memory().start();
    let b = Node::memory();
    let seeds = format!("--peer=localhost:{0},127.0.0.1:{0},localhost:{1}", a.port, b.port);

    let b = b.with(&[&seeds]).start();

    wait_for_peer_state(&b, a.port, "live");
    wait_until("B lists one peer", || query(&b, "PEERS").lines().count() == 1);
    assert_eq!(query(&a, "PEERS").lines().count(), 1);
}

/// The node on port 8080 joins one that has started earlier, as it must after a restart.
#[test]
fn the_server_script_joins_the_nodes_that_it_starts() {
    require!(have_network_namespace());
    let scripts = folder_with_scripts();

    // The script's ports are fixed, so run it in a network namespace. `$0` is the script, and `$1`
    // is the binary.
    let steps = "ip link set lo up; \"$0\" 8082 >&2 & \
                 until \"$1\" client 8082 PUT name Ada >&2; do sleep 0.1; done; \
                 \"$0\" 8080 >&2 & \
                 until \"$1\" client 8080 GET name | grep Ada; do sleep 0.1; done; \
                 kill $(jobs -p)";
    let mut command = command_from(format!("timeout 20 unshare -rn bash -c '{steps}'"));
    command.arg(scripts.path().join("run_server.sh")).arg(binary());
    let output = run(&mut command, "");

    assert_eq!(output.stdout, "Ada\n", "{output:?}");
}

#[test]
fn a_peer_that_cannot_be_reached_is_shown_with_the_reason() {
    let unused_port = free_port();
    let node = Node::memory().peer(unused_port).start();

    let row = wait_for_peer_row(&node, unused_port, " error=");
    assert_has(&row, " state=connecting ");
    assert_has(&row, "refused");

    node.wait_for_log(&format!("peer localhost:{unused_port} is not listening yet"));

    let status = http::get(&node, "/status.json").json();
    let peer = &status["peers"][0];
    assert_eq!(peer["state"], "connecting");
    assert_eq!(peer["met"], false);
    assert_has(peer["error"].to_string(), "refused");
}

/// A node receives writes on the connections that its peers open to its advertised address. B and C
/// can dial A, so their own links look healthy, but no write of A would ever reach them.
#[test]
fn a_node_that_advertises_a_wrong_address_is_not_ready_and_says_why() {
    let a = Node::memory().start();

    // Nothing listens at B's address, and C's address is that of A.
    let unused_port = free_port();
    let b = Node::memory().with(&[&format!("--advertise=localhost:{unused_port}")]);
    let b = b.peer(a.port).start();
    let c = Node::memory().with(&[&format!("--advertise=localhost:{}", a.port)]);
    let c = c.peer(a.port).start();

    wait_for_peer_row(&a, a.port, "leads to this node itself");
    a.wait_for_log("--advertise");
    for (node, advertised_port) in [(&b, unused_port), (&c, a.port)] {
        wait_for_peer_state(node, a.port, "live");
        let reason = wait_until_not_ready(node, "--advertise");
        assert_has(reason, &format!("can connect to localhost:{advertised_port}"));
    }
}

/// Without this check, one mistyped `--peer` would merge the data of two clusters for good.
#[test]
fn a_node_with_another_cluster_name_is_refused_and_both_nodes_log_it() {
    let a = Node::memory().with(&["--cluster=one"]).start();

    let b = Node::memory().with(&["--cluster=two"]).peer(a.port).start();

    wait_for_peer_state(&b, a.port, "refused: ");
    a.wait_for_log("--cluster");
    b.wait_for_log("--cluster");
    assert!(replication_number(&a, "peers_refused") > 0);
}

/// A member receives all the data, so a node that could join without the password would bypass it.
#[test]
fn only_a_node_with_the_password_can_join() {
    let file = temp_file_with("secret");
    let password_option = format!("--password-file={}", file.path().display());
    let a = Node::memory().with(&[&password_option]).start();

    // B has no password. It is refused, and both nodes log why.
    let b = Node::memory().peer(a.port).start();
    wait_for_peer_state(&b, a.port, "refused: the dialed node requires a password,");
    b.wait_for_log("give all nodes the same one");
    a.wait_for_log("password");

    // C has the password, so A acknowledges its write.
    let c = Node::memory().with(&[&password_option]).peer(a.port).start();
    c.connect().assert_reply("AUTH secret\nPUT k v\nWAIT 1 10000\n", "OK\nOK\n1\n");
}

/// A and B form one cluster, and C another. B dies, and D, a new node of C's cluster, is given B's
/// address. A is still dialing that address. If A accepted any node there, the two clusters would
/// merge, and a `FLUSHALL` on C would delete A's data.
#[test]
fn two_clusters_do_not_mix_when_an_address_passes_from_one_to_the_other() {
    // This delays D's handshake with C, so that A dials D before D has found its own cluster.
    const BYTES_PER_SECOND_TO_C: u64 = 400;

    for storage in [Storage::Memory, Storage::Disk] {
        let [a, mut b] = start_linked([storage.configure_node(), storage.configure_node()]);
        let c = storage.configure_node().start();
        assert_ok(&a, "PUT from-a 1");
        assert_ok(&c, "PUT from-c 1");
        wait_for_value(&b, "from-a", Some("1"));

        b.kill();
        let proxy_port = start_slow_proxy(c.port, BYTES_PER_SECOND_TO_C);
        let d = storage.configure_node().on_port(b.port).peer(proxy_port).start();
        wait_for_value(&d, "from-c", Some("1"));
        wait_until_stranger_is_noticed(&a, d.port, storage);

        // A and C are unaffected. But the clusters have the same name, so D cannot rule out that it
        // is B and has lost its data. It asks the operator to decide.
        wait_until_ready(&a);
        wait_until_ready(&c);
        assert_has(readiness(&d), "restart it with a different --cluster");
        assert_eq!(peer_row(&d, a.port), None);

        // No data crosses between the clusters.
        assert_ok(&c, "FLUSHALL");
        wait_for_value(&d, "from-c", None);
        assert_eq!(query(&a, "GET from-a"), "1");
        assert_eq!(query(&d, "GET from-a"), NIL);
    }
}

/// B dies, and C, which has another cluster name or mode, is given B's address. C refuses A's
/// handshake. If A took that for a fault of its own, then every node that knew B would become
/// unready at once.
#[test]
fn a_node_stays_ready_when_a_foreign_one_gets_the_address_of_its_peer() {
    let cases = [
        (Storage::Memory, "--cluster=b"),
        (Storage::Disk, "--cluster=b"),
        (Storage::Disk, "--raft"),
    ];

    for (storage, foreign_option) in cases {
        let [a, mut b] = start_linked([storage.configure_node(), storage.configure_node()]);

        b.kill();
        let c = Node::disk().with(&[foreign_option]).on_port(b.port).start();

        wait_until_stranger_is_noticed(&a, c.port, storage);
        wait_until_ready(&a);
    }
}

/// B loses its data directory, so A knows two node ids at one address. The metrics are labelled by
/// address, and Prometheus's format does not allow a series to appear twice. But the old id is
/// still a member, and an alert has to fire until it is removed.
#[test]
fn metrics_show_a_replaced_member_beside_its_replacement() {
    let [a, mut b] = start_linked([Node::memory(), Node::disk()]);
    let old_id = replication_field(&b, "node_id");

    b.restart_empty();
    wait_until("A lists both ids", || query(&a, "PEERS").lines().count() == 2);

    let b_is_up = format!("_up{{peer=\"{}\"}} 1", b.address());
    let old_b_is_down = format!("_up{{peer=\"{}\",id=\"{old_id}\"}} 0", b.address());
    wait_for_text(&old_b_is_down, || http::get(&a, "/metrics").text());
    let metrics = wait_for_text(&b_is_up, || http::get(&a, "/metrics").text());
    assert_has(&metrics, &old_b_is_down);
    assert_eq!(metrics.matches("replication_up{peer").count(), 2, "{metrics}");

    assert_ok(&a, &format!("PEER FORGET {old_id}"));
    let metrics = http::get(&a, "/metrics").text();
    assert_eq!(metrics.matches("replication_up{peer").count(), 1, "{metrics}");
}

/// A has neither a seed nor a data directory, so after a restart it does not know that B exists. A
/// node without peers may execute `INCR`. If A did so at once, it would count from 0, and its 1
/// would overwrite B's 100. So A delays such commands until B has had time to dial it.
#[test]
fn a_restarted_in_memory_founder_refuses_read_modify_write_commands() {
    let [mut a, b] = start_in_memory(&[FAULT_INJECTION]);
    assert_ok(&b, "PUT count 100");
    b.set_partitioned(true);
    a.kill();

    // On a busy machine, B could miss the default delay of one second. Only the library can set a
    // longer one.
    let restarted_a = start_in_process(|configuration| {
        configuration.port = a.port;
        configuration.limits.seeds_timeout = WAIT_TIMEOUT;
    });

    // Send the commands before B can dial A.
    let mut connections = Vec::new();
    for command in ["INCR count", "SET lock mine NX"] {
        let mut connection = RawConnection::connect(a.port);
        connection.send(encode_pipeline(command));
        connections.push(connection);
    }
    b.set_partitioned(false);

    for mut connection in connections {
        assert_like(connection.read_reply(), "…a node with peers …refuses this…");
    }
    assert_eq!(query(&b, "GET count"), "100");
    restarted_a.stop().expect("the node stops");
}

/// A restarts with a new node id and a new IP address, but keeps its host name, as a pod does in
/// Kubernetes. A has no seed. If B dialed only the address that A had advertised, and not its own
/// seed as well, the two would never meet again.
#[test]
fn an_in_memory_founder_is_found_by_host_name_after_its_address_changes() {
    let mut a = Node::memory().with(&["--advertise=127.0.0.2:1"]).start();
    let b = Node::memory().peer(a.port).start();
    wait_for_peer_state(&b, a.port, "live");
    assert_ok(&b, "PUT k v");

    a.options = vec!["--advertise=127.0.0.3:1".into()];
    a.restart();

    wait_for_reply(&a, "GET k", "v");
}

/// A restarts in memory, and so gets a new node id. B accepts an unknown id only at a `--peer`
/// address. Any node may have taken A's address since the operator last named it.
#[test]
fn a_peer_address_counts_only_while_it_is_on_the_command_line() {
    // B's seed says `127.0.0.1`, so it differs from the `localhost` that A advertises.
    let mut a = Node::memory().start();
    let peer_option = format!("--peer=127.0.0.1:{}", a.port);
    let mut b = Node::disk().with(&[&peer_option]).start();
    wait_for_peer_state(&a, b.port, "live");
    assert_ok(&b, "PUT k v");

    // A member stays one, by its id.
    b.options.clear();
    b.restart();
    wait_for_peer_state(&b, a.port, "live");

    a.restart();
    wait_until("B has dropped A", || peer_row(&b, a.port).is_none());
    assert_eq!(query(&b, "INCR visits"), "1");

    b.options.push(peer_option);
    b.restart();
    wait_for_reply(&a, "GET k", "v");
}

/// Where a node keeps its data, and with it its node id.
#[derive(Clone, Copy, PartialEq)]
enum Storage {
    Memory,
    Disk,
}

impl Storage {
    /// Configures a node with this kind of storage.
    fn configure_node(self) -> Node {
        match self {
            Storage::Memory => Node::memory(),
            Storage::Disk => Node::disk(),
        }
    }
}

/// Waits until `node` has noticed that a stranger responds at `port`, where it had a peer with
/// `peer_storage`.
#[track_caller]
fn wait_until_stranger_is_noticed(node: &Node, port: u16, peer_storage: Storage) {
    wait_until("the node notices the stranger", || match peer_row(node, port) {
        Some(row) => row.contains("is new or belongs to another cluster; run PEER FORGET"),
        // An in-memory peer cannot return with its id, so the node may drop it from its list.
        None => peer_storage == Storage::Memory,
    });
}
