//! `SIGTERM` and `SIGINT` stop a server as `SHUTDOWN` does. They are what `kill`, Ctrl-C, systemd,
//! Docker and Kubernetes send.

#![cfg(unix)]

use std::fs;
use std::thread;
use std::time::Duration;

use tempfile::TempDir;

use crate::common::{
    AS_PID_1, ChildGuard, Node, RaftCluster, RawConnection, Server, assert_lacks_message,
    assert_like, binary, command_from, free_ports, have_pid_namespace, kvstore, lines_of, put_all,
    query, replication_field, replication_number, require, run, signal, spawn, start_in_memory,
    start_linked, wait_for_reply, wait_until, wait_until_ready,
};

/// A part of the line that a server logs when it has received the first signal.
const STOPPING: &str = "stopping because of a signal";

/// The exit code of a shell command that `SIGTERM` has ended.
const TERMINATED_EXIT_CODE: i32 = 128 + 15;

#[test]
fn a_signal_sends_the_queued_writes_to_the_peers_and_keeps_the_membership() {
    for name in ["TERM", "INT"] {
        let (mut server, peer) = start_with_queued_writes(200);

        signal(server.pid(), name);
        server.wait_for_log(STOPPING);
        peer.set_paused(false);

        assert_eq!(server.exit_code(), Some(0), "SIG{name}");
        assert_eq!(query(&peer, "DBSIZE"), "200", "SIG{name}");

        // Only a node without other members accepts `INCR`.
        assert_like(query(&peer, "INCR visits"), "ERR …");
    }
}

/// `timeout`, for example, signals its child and then the child's process group.
#[test]
fn a_signal_that_is_delivered_twice_is_one_request() {
    let (mut server, peer) = start_with_queued_writes(1);

    // The kernel would merge two signals of the same kind.
    let pid = server.pid();
    run(&mut command_from(format!("sh -c 'kill -TERM {pid}; kill -INT {pid}'")), "").success();
    server.wait_for_log(STOPPING);
    peer.set_paused(false);

    assert_eq!(server.exit_code(), Some(0));
    assert_eq!(query(&peer, "DBSIZE"), "1");
}

/// An operator who does not want to wait presses Ctrl-C again. Within half a second, a second
/// signal would count as a copy of the first.
#[test]
fn a_later_signal_does_not_wait_for_the_peers() {
    const LONGER_THAN_HALF_A_SECOND: Duration = Duration::from_millis(550);

    let (mut server, _paused_peer) = start_with_queued_writes(1);

    signal(server.pid(), "TERM");
    server.wait_for_log(STOPPING);
    thread::sleep(LONGER_THAN_HALF_A_SECOND);
    signal(server.pid(), "TERM");

    assert_eq!(server.exit_code(), Some(TERMINATED_EXIT_CODE));
}

#[test]
fn a_node_with_the_only_copy_of_a_write_waits_for_a_peer_that_restarts() {
    let (mut server, mut peer) = start_with_writes_that_no_peer_has();

    signal(server.pid(), "TERM");
    server.wait_for_log("waiting for a peer to come back");
    peer.restart();

    assert_eq!(server.exit_code(), Some(0));
    wait_for_reply(&peer, "DBSIZE", "4");
}

#[test]
fn a_node_says_how_many_of_its_writes_no_peer_has() {
    let (mut server, _stopped_peer) = start_with_writes_that_no_peer_has();

    signal(server.pid(), "TERM");

    assert_eq!(server.exit_code(), Some(0));
    server.wait_for_log("stopping with 3 writes that no peer is known to have");
}

#[test]
fn a_node_does_not_wait_for_a_stopped_peer_if_another_has_its_writes() {
    let [mut node, _running_peer, mut stopped_peer] = start_in_memory(&[]);
    stopped_peer.kill();
    write_to_one_peer(&node);
    let server = node.take();

    signal(server.pid(), "TERM");

    server.wait_for_log("stopped by a signal");
    assert_lacks_message(server.log(), "src/full/replication", "waiting for a peer to come back");
    assert_lacks_message(server.log(), "src/full/replication", "stopping with");
}

#[test]
fn a_raft_leader_that_has_lost_its_majority_does_not_wait_for_its_peers() {
    let mut cluster = RaftCluster::start(2, &[]);
    let leader_index = cluster.leader();
    cluster.nodes[1 - leader_index].kill();
    let mut leader = cluster.nodes[leader_index].take();

    // This write can reach no other node. It is refused if the leader has already stepped down.
    let committed_index = replication_number(&leader, "raft_commit_index");
    let mut writer = leader.connect();
    writer.send("PUT name Dylan\n");
    wait_until("the write is in the log", || {
        replication_number(&leader, "raft_last_index") > committed_index
            || replication_field(&leader, "raft_role") != "leader"
    });

    signal(leader.pid(), "TERM");

    assert_eq!(leader.exit_code(), Some(0));
    leader.wait_for_log("stopped by a signal");
    assert_lacks_message(leader.log(), "src/full/consensus", "stopping, although");
}

#[test]
fn a_signal_ends_a_server_that_is_still_opening_its_data_directory() {
    // A second server waits for the owner to release the directory, which makes its start slow.
    let owner = Node::disk().start();

    // It gives up after a second. On a busy machine, the signal may come later than that.
    wait_until("the signal has arrived during the start", || {
        let mut command = kvstore("server 0 --data-dir");
        let mut server = ChildGuard(spawn(command.arg(owner.directory())));
        let mut log = lines_of(server.0.stderr.take());
        log.find(|line| line.contains("using the data directory")).expect("the server starts");

        signal(server.0.id(), "TERM");
        let code = server.0.wait().unwrap().code();
        let rest_of_log: String = log.collect();

        let has_given_up = rest_of_log.contains("it is used by another server");
        if !has_given_up {
            assert_eq!(code, Some(0), "{rest_of_log}");
            assert_like(rest_of_log, "…stopped by a signal while still loading…");
        }
        !has_given_up
    });
}

#[test]
fn a_local_cluster_stops_cleanly_before_a_node_has_its_signal_handler() {
    // A node reads its password before it installs the handler. Nothing writes to this pipe, so the
    // node gets no further.
    let directory = TempDir::new().unwrap();
    let pipe = directory.path().join("password");
    run(command_from("mkfifo").arg(&pipe), "").success();

    let mut command = kvstore(format!("server {} --nodes 2 --password-file", free_ports(2)));
    let mut supervisor = ChildGuard(spawn(command.arg(&pipe)));
    let mut lines = lines_of(supervisor.0.stdout.take());
    lines.find(|line| line.contains("Starting node")).expect("the supervisor starts a node");

    signal(supervisor.0.id(), "TERM");

    assert_eq!(supervisor.0.wait().unwrap().code(), Some(0));
}

/// A terminal sends Ctrl-C to the supervisor's process group. Each node has a group of its own, so
/// the supervisor must forward the signal.
#[test]
fn one_ctrl_c_stops_every_node_of_a_local_cluster_gracefully() {
    let mut command = kvstore(format!("server {} --nodes 2", free_ports(2)));
    kvstore::internals::base::isolate_from_terminal_signals(command.env_remove("RUST_LOG"));
    let mut supervisor = ChildGuard(spawn(&mut command));
    let mut lines = lines_of(supervisor.0.stdout.take());
    lines.find(|line| line.starts_with("Server started on ports ")).expect("the nodes start");

    let group = supervisor.0.id();
    run(&mut command_from(format!("sh -c 'kill -s INT -- -{group}'")), "").success();

    let log: Vec<String> = lines_of(supervisor.0.stderr.take()).collect();
    let status = supervisor.0.wait().unwrap();
    assert!(status.success(), "{log:#?}");
    assert_eq!(log.iter().filter(|line| line.contains("stopped by")).count(), 2, "{log:#?}");
}

/// systemd signals every process of a service, and the supervisor forwards its own signal too.
#[test]
fn a_signal_to_every_process_of_a_local_cluster_is_one_request() {
    let port = free_ports(2);
    let mut supervisor = ChildGuard(spawn(&mut kvstore(format!("server {port} --nodes 2"))));
    let mut lines = lines_of(supervisor.0.stdout.take());
    lines.find(|line| line.starts_with("Server started on ports")).expect("the nodes start");
    let mut first = RawConnection::connect_to(&format!("127.0.0.1:{port}"));
    let mut second = RawConnection::connect_to(&format!("127.0.0.1:{}", port + 1));
    let first_pid = first.info("process_id");
    let second_pid = second.info("process_id");

    // The first node is still waiting for the second when the supervisor's signal arrives.
    signal(second_pid.parse().unwrap(), "STOP");
    first.set("name", "Dylan");
    let kill = format!("sh -c 'kill -INT {first_pid} {second_pid} {}'", supervisor.0.id());
    run(&mut command_from(kill), "").success();

    let log: Vec<String> = lines_of(supervisor.0.stderr.take()).collect();
    let graceful_stops = log.iter().filter(|line| line.contains("stopped by a signal")).count();
    assert_eq!(graceful_stops, 2, "{log:#?}");
    assert_eq!(supervisor.0.wait().unwrap().code(), Some(0));
}

/// The first process of a container has PID 1. Once such a server runs, it ignores all but the stop
/// signals, so that a stray one cannot rob it of its graceful stop.
#[test]
fn a_server_that_is_pid_1_survives_other_signals_and_stops_on_sigterm() {
    require!(have_pid_namespace());

    let mut command = command_from(AS_PID_1);
    command.arg(binary()).args(["server", "0"]);
    let mut unshare = Server::spawn(command).expect("the server starts");
    assert_eq!(unshare.connect().info("process_id"), "1");

    // Outside its namespace, the server has an ordinary process id.
    let children_path = format!("/proc/{0}/task/{0}/children", unshare.pid());
    let server_pid = fs::read_to_string(children_path).unwrap().trim().parse().unwrap();
    for name in ["QUIT", "USR1"] {
        signal(server_pid, name);
        unshare.connect().check("PING -> +PONG");
    }

    signal(server_pid, "TERM");

    assert_eq!(unshare.exit_code(), Some(0));
    unshare.wait_for_log("stopped by a signal");
}

/// Starts two linked nodes, pauses the second, and writes `key_count` keys to the first. They stay
/// queued there until the second node is resumed.
fn start_with_queued_writes(key_count: usize) -> (Server, Node) {
    let [mut node, peer] = start_in_memory(&[]);
    wait_until_ready(&node);
    peer.set_paused(true);

    put_all(&node, (0..key_count).map(|key| format!("key{key} value")));
    (node.take(), peer)
}

/// Starts two linked nodes, stops the second, and then writes three keys to the first.
fn start_with_writes_that_no_peer_has() -> (Server, Node) {
    let [mut node, mut peer] = start_linked([Node::memory(), Node::disk()]);
    write_to_one_peer(&node);
    peer.stop();

    put_all(&node, (0..3).map(|key| format!("key{key} value")));
    (node.take(), peer)
}

/// Writes a key, and waits until one peer has it.
fn write_to_one_peer(node: &Server) {
    node.connect().check("SET replicated value; WAIT 1 0 -> +OK; :1");
}
