//! A restore whose connection is replaced succeeds only if the server is known to have the keys
//! that were written before. A load balancer stands for an address that moves to another server.
//! The same holds if a Redis master becomes a replica while the connection stays open.

use std::io::Write;
use std::net::TcpStream;

use super::datasets::restore;
use super::unexpected_replies::{CLOSE, Rule, start_dying_mock, start_mock};
use crate::common::resp_mock::serve_requests;
use crate::common::{
    LoadBalancer, Node, Output, RaftCluster, RawConnection, Redis, assert_lacks_message,
    encode_pipeline, have_redis, kvstore, lines_of, listen, require, run, run_client, spawn,
    start_in_memory, wait_for_field, wait_until,
};

const MAY_HAVE_LOST_KEYS: &str = "…may have lost the keys…run the restore again\n";

// What mocks of this store reply to `INFO`.
const NODE_A: &str = "$36\r\nkvstore_version:1\nrun_id:1\nnode_id:a";
const NODE_B: &str = "$36\r\nkvstore_version:1\nrun_id:2\nnode_id:b";
const RESTARTED_NODE_A: &str = "$36\r\nkvstore_version:1\nrun_id:3\nnode_id:a";

const STOPPING: &str = "-CLUSTERDOWN stopping: ask another node (not stored)";
const NO_LEADER: &str = "-CLUSTERDOWN no leader (not stored)";

const ABANDONED: &str = "…then led to another node…may still execute it…";

const ECHO: Rule = ("ECHO", "$4\r\nsent");

/// Eventual mode replicates asynchronously, as Redis does.
#[test]
fn a_restore_fails_if_another_durable_node_takes_over_in_eventual_mode() {
    let first = Node::disk().start();
    let second = Node::disk().start();

    let output = restore_over_connections_to(&[first.port, second.port]);

    output.expect(1, "", MAY_HAVE_LOST_KEYS);
}

#[test]
fn a_restore_may_reconnect_to_the_same_process_repeatedly() {
    let node = Node::memory().start();

    let output = restore_over_connections_to(&[node.port; 3]);

    output.expect(0, "", "…keys written: 3 …");
}

#[test]
fn a_restore_may_move_between_the_nodes_of_a_raft_cluster() {
    let cluster = RaftCluster::start(2, &[]);

    let output = restore_over_connections_to(&[cluster[0].port, cluster[1].port]);

    output.expect(0, "", "…keys written: 2 …");
}

/// That happens when the address of a service moves to a new cluster.
#[test]
fn a_restore_fails_if_a_raft_cluster_takes_over_from_a_node_outside_it() {
    let outsider = Node::disk().start();
    let cluster = RaftCluster::start(2, &[]);

    let from_outside = restore_over_connections_to(&[outsider.port, cluster[0].port]);
    let via_outside =
        restore_over_connections_to(&[cluster[0].port, outsider.port, cluster[1].port]);

    from_outside.expect(1, "", MAY_HAVE_LOST_KEYS);
    via_outside.expect(1, "", MAY_HAVE_LOST_KEYS);
}

/// The restore writes to node A, and then to node B. Both are mocks.
#[test]
fn a_restore_trusts_only_the_replication_within_one_raft_cluster() {
    const TWO_VOTERS: &str = "$23\r\nraft_voters:2\nnode_id:b";
    const ONE_VOTER: &str = "$23\r\nraft_voters:1\nnode_id:b";
    // A proxy has passed the request on to node C.
    const OTHER_NODE: &str = "$23\r\nraft_voters:2\nnode_id:c";

    for (replication, peers, code) in [
        (TWO_VOTERS, "*1\r\n$15\r\nid=a role=voter", 0),
        (TWO_VOTERS, "*1\r\n$18\r\nid=a state=refused", 1),
        (ONE_VOTER, "*1\r\n$17\r\nid=a role=learner", 1),
        (OTHER_NODE, "*1\r\n$15\r\nid=a role=voter", 1),
    ] {
        let first = start_mock(&[ECHO, ("INFO", NODE_A)]);
        let second = start_mock(&[
            ECHO,
            ("INFO replication", replication),
            ("INFO", NODE_B),
            ("PEERS", peers),
        ]);

        restore_over_connections_to(&[first, second]).expect(code, "", "…keys written: 2 …");
    }
}

#[test]
fn a_node_that_restarts_from_its_directory_lacks_the_writes_of_another_node() {
    let nodes = [NODE_A, NODE_B, RESTARTED_NODE_A];
    let ports = nodes.map(|server_info| start_mock(&[ECHO, ("INFO", server_info)]));

    restore_over_connections_to(&ports).expect(1, "", MAY_HAVE_LOST_KEYS);
}

/// A load balancer closes the connection of a frozen node, which keeps the batch in its socket.
#[test]
fn a_batch_on_a_closed_connection_is_dead_only_if_its_node_has_restarted_or_was_stopping() {
    for (first_reply, next_node, code, message) in [
        (CLOSE, NODE_B, 1, ABANDONED),
        ("+OK", NODE_B, 1, ABANDONED),
        (NO_LEADER, NODE_B, 1, ABANDONED),
        (STOPPING, NODE_B, 0, "keys written: 2 …"),
        (CLOSE, NODE_A, 0, "keys written: 2 …"),
        (CLOSE, RESTARTED_NODE_A, 0, "keys written: 2 …"),
    ] {
        let first = start_mock(&[("INFO", NODE_A), ("SET a", first_reply), ("SET b", CLOSE)]);
        let balancer = LoadBalancer::start(&[first, start_mock(&[("INFO", next_node)])]);

        restore(balancer.port, encode_pipeline("SET a 1; SET b 1")).expect(code, "", message);
    }
}

/// A load balancer whose only node is frozen still accepts connections.
#[test]
fn a_batch_stays_in_doubt_if_its_address_accepts_connections_but_names_no_node() {
    for (reply_to_info, code, message) in [
        (CLOSE, 1, "keys written: 1 …may still execute it…"),
        ("-ERR max number of clients reached", 1, "keys written: 1 …may still execute it…"),
        ("-BUSY a script is running", 1, "…may still execute it…"),
        (NO_LEADER, 1, "keys written: 1 …may still execute it…"),
        ("-LOADING the node is starting", 0, "keys written: 1 …"),
        (STOPPING, 0, "keys written: 1 …"),
    ] {
        let frozen = start_mock(&[("INFO", NODE_A), ("SET", CLOSE)]);
        let balancer = LoadBalancer::start(&[frozen, start_mock(&[("INFO", reply_to_info)])]);

        restore_with_failover_from(balancer.port).expect(code, "", message);
    }
}

/// Node A stops in good order, and hangs only after its restart.
#[test]
fn a_restore_names_the_node_that_a_load_balancer_has_cut_off_after_an_earlier_reconnection() {
    const RESTARTED: &str = "$53\r\nkvstore_version:1\nrun_id:3\nnode_id:a\r\ntcp_port:8081\r\n";

    let stopping = start_mock(&[("INFO", NODE_A), ("SET a", STOPPING), ("SET b", CLOSE)]);
    let frozen = start_mock(&[("INFO", RESTARTED), ("SET", CLOSE)]);
    let balancer = LoadBalancer::start(&[stopping, frozen, start_mock(&[("INFO", NODE_B)])]);

    let output = restore(balancer.port, encode_pipeline("SET a 1; SET b 1"));

    output.expect(1, "", "…the server with node_id:a and tcp_port:8081 in its INFO…");
}

/// The restore leaves its first address either before its first batch, or with that batch.
#[test]
fn a_batch_is_in_doubt_at_a_later_address_too() {
    for refused in ["TIME", "SET"] {
        let leaderless = start_mock(&[("INFO", NODE_B), (refused, NO_LEADER)]);
        let frozen = start_mock(&[("INFO", NODE_A), ("SET", CLOSE)]);
        let balancer = LoadBalancer::start(&[frozen, start_mock(&[("INFO", NODE_B)])]);
        let address = format!("127.0.0.1:{}", balancer.port);

        let mut client = kvstore(format!("client 127.0.0.1:{leaderless} --also {address}"));
        let output = run(&mut client, encode_pipeline("SET a 1"));

        output.expect(1, "", &format!("keys written: 1 …{address} closed{ABANDONED}"));
    }
}

/// The line could be a write that the abandoned batch would undo. If node A has also acknowledged a
/// key, the user must learn of both problems.
#[test]
fn no_line_is_executed_after_an_abandoned_batch() {
    for (requests, stdout, message) in [
        ("SET b 1", "", ABANDONED.to_string()),
        (
            "SET a 1; ECHO sent; SET b 1",
            "Response: sent\n",
            [ABANDONED, MAY_HAVE_LOST_KEYS].concat(),
        ),
    ] {
        let frozen = start_mock(&[ECHO, ("INFO", NODE_A), ("SET b", CLOSE)]);
        let balancer = LoadBalancer::start(&[frozen, start_mock(&[ECHO, ("INFO", NODE_B)])]);

        let input = [encode_pipeline(requests), b"ECHO late\n".to_vec()].concat();

        restore(balancer.port, input).expect(1, stdout, &message);
    }
}

#[test]
fn a_batch_is_dead_if_its_address_refuses_connections() {
    for late_connection_count in [0, 1] {
        let port = start_dying_mock(&[("INFO", NODE_A), ("SET", CLOSE)], late_connection_count);

        restore_with_failover_from(port).expect(0, "", "keys written: 1 …");
    }
}

/// Restores one key into the server at `port`, with a mock of node B as the second address.
fn restore_with_failover_from(port: u16) -> Output {
    let node_b = start_mock(&[("INFO", NODE_B)]);
    let mut client = kvstore(format!("client 127.0.0.1:{port} --also 127.0.0.1:{node_b}"));
    run(&mut client, encode_pipeline("SET a 1"))
}

#[test]
fn a_restore_may_leave_a_server_that_has_accepted_no_write() {
    let node = Node::memory().start();
    let first = Node::memory().start();
    let balancer = LoadBalancer::start(&[first.port, node.port]);
    let mut client = spawn(&mut kvstore(format!("client 127.0.0.1:{}", balancer.port)));
    let mut input = client.stdin.take().unwrap();
    let mut replies = lines_of(client.stdout.take());

    // An expiry time of zero is invalid.
    input.write_all(&encode_pipeline("SET refused v EX 0; ECHO sent")).unwrap();
    assert_eq!(replies.next().unwrap(), "Response: sent");
    balancer.disconnect();
    input.write_all(&encode_pipeline("ECHO moved")).unwrap();
    drop(input);

    let output = Output::wait_for(client);
    output.expect(1, "", "…keys written: 0 …not written: 1 key, 'refused'…");
    assert_lacks_message(output.stderr, "src/full/tools", "may have lost");
}

#[test]
fn deleting_a_prefix_may_leave_a_server_that_refuses_the_scan() {
    let refusing_port = listen(refuse_all_but_info);
    let node = Node::memory().start();
    node.connect().check("MSET a1 v a2 v b v -> +OK");

    let options = format!("--also 127.0.0.1:{} --delete-prefix a", node.port);

    run_client(refusing_port, &options).expect(0, "2\n", "");
}

/// Both addresses lead to the same process, so the cursor stays valid.
#[test]
fn deleting_a_prefix_takes_a_refused_page_to_the_next_address() {
    let refusing = start_mock(&[("SCAN", NO_LEADER)]);
    let healthy = start_mock(&[("SCAN 0 COUNT 1 ", "-ERR a refusal must not shorten the page")]);

    let options = format!("--also 127.0.0.1:{healthy} --delete-prefix s");

    run_client(refusing, &options).expect(0, "1\n", "");
}

#[test]
fn a_restore_fails_if_its_redis_is_demoted_and_discards_the_keys() {
    require!(have_redis());
    let master = Redis::start(&[]);
    let successor = Redis::start(&["--repl-diskless-sync", "no"]);
    let mut connection = RawConnection::connect(master.port);

    let output = restore_one_key_and_then(master.port, || {
        connection.check(&format!("REPLICAOF 127.0.0.1 {} -> +OK", successor.port));
        wait_until("the copy is complete", || connection.info("master_link_status") == "up");
    });

    connection.check("EXISTS key -> :0");
    output.expect(1, "", MAY_HAVE_LOST_KEYS);
}

#[test]
fn a_restore_survives_a_planned_failover_of_redis() {
    require!(have_redis());
    let master = Redis::start(&["--repl-diskless-sync", "no"]);
    let successor = Redis::start(&["--replicaof", "127.0.0.1", &master.port.to_string()]);
    let mut connection = RawConnection::connect(master.port);
    let mut to_successor = RawConnection::connect(successor.port);
    wait_until("the replica is in sync", || to_successor.info("master_link_status") == "up");

    let output = restore_one_key_and_then(master.port, || {
        connection.check("FAILOVER -> +OK");
        wait_until("the failover ends", || {
            connection.info("master_failover_state") == "no-failover"
        });
        wait_until("the link is up", || connection.info("master_link_status") == "up");
    });

    to_successor.check("EXISTS key -> :1");
    output.expect(0, "", "keys written: 1 …");
}

/// This store reports its live peers as `connected_slaves`, but no peer ever takes over.
#[test]
fn a_restore_survives_the_loss_of_a_peer() {
    let [node, mut peer] = start_in_memory(&[]);

    let output = restore_one_key_and_then(node.port, || {
        peer.kill();
        wait_for_field(&node, "connected_slaves", "0");
    });

    output.expect(0, "", "keys written: 1 …");
}

/// Acts as a node that is cut off from its cluster.
fn refuse_all_but_info(stream: TcpStream) {
    serve_requests(&stream, |request| {
        let is_info = request[0] == b"INFO";
        Some(if is_info { "$8\r\nrun_id:1\r\n" } else { "-CLUSTERDOWN no leader\r\n" })
    });
}

/// Runs a restore that ends only after the server has stored a key and `event` has returned.
fn restore_one_key_and_then(port: u16, event: impl FnOnce()) -> Output {
    let mut client = spawn(&mut kvstore(format!("client 127.0.0.1:{port}")));
    let mut input = client.stdin.take().unwrap();
    let mut replies = lines_of(client.stdout.take());

    input.write_all(&encode_pipeline("SET key v; ECHO sent")).unwrap();
    assert_eq!(replies.next().unwrap(), "Response: sent");
    event();

    drop(input);
    Output::wait_for(client)
}

/// Runs one restore that writes a key to each of `ports` in turn, each on a new connection.
fn restore_over_connections_to(ports: &[u16]) -> Output {
    let balancer = LoadBalancer::start(ports);
    let mut client = spawn(&mut kvstore(format!("client 127.0.0.1:{}", balancer.port)));
    let mut input = client.stdin.take().unwrap();
    let mut replies = lines_of(client.stdout.take());

    for number in 0..ports.len() {
        if number > 0 {
            balancer.disconnect();
        }

        // The client prints nothing for a key, but it sends the key before the next request.
        input.write_all(&encode_pipeline(&format!("SET key{number} v; ECHO sent"))).unwrap();
        assert_eq!(replies.next().unwrap(), "Response: sent");
    }

    drop(input);
    Output::wait_for(client)
}
