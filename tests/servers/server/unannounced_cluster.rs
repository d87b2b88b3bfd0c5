//! A local cluster is announced only when all of its nodes are ready. A node can stop before that,
//! so the supervisor already has to react to its nodes and to the user.

use std::fs;
use std::process::Command;

use tempfile::TempDir;

use crate::common::{
    RawConnection, Terminal, assert_has, assert_lacks_message, binary, command_from, free_ports,
    kvstore, run, run_client, shell_quote, signal, wait_until,
};

const ANNOUNCEMENT: &str = "Server started on ports";
const ADVICE: &str = "To restart it, press Enter";
const CTRL_C: &str = "\x03";

const NODE_COUNT: u16 = 3;

/// The nodes wait for a fourth founder, so they run but never become ready.
const NEVER_READY: &str = "--nodes 3 --raft --bootstrap-expect 4";
const NEVER_READY_DEMO: &str = "--demo --bootstrap-expect 4";

#[test]
fn enter_restarts_a_node_while_the_cluster_is_not_ready() {
    let directory = TempDir::new().unwrap();
    let port = free_ports(NODE_COUNT);
    let mut cluster = start_cluster(&directory, port, NEVER_READY);
    wait_for_start(&mut cluster, port + 2);
    run_client(port, "SHUTDOWN").success();
    cluster.wait_for(ADVICE);

    cluster.type_line("");

    wait_for_start(&mut cluster, port);
    assert_lacks_message(&cluster.shown, "src/full/tools", ANNOUNCEMENT);
}

#[test]
fn the_announcement_waits_for_a_node_that_has_failed_to_start() {
    let directory = TempDir::new().unwrap();
    let port = free_ports(NODE_COUNT);
    let obstacle = directory.path().join((port + 1).to_string());
    fs::write(&obstacle, "not a directory").unwrap();
    let mut cluster = start_cluster(&directory, port, "--nodes 3");
    cluster.wait_for(ADVICE);
    wait_until("the last node is ready", || run_client(port + 2, "PUT k v").stdout == "OK\n");

    fs::remove_file(&obstacle).unwrap();
    cluster.type_line("");

    cluster.wait_for(&format!("Starting node on port {}", port + 1));
    assert_lacks_message(&cluster.shown, "src/full/tools", ANNOUNCEMENT);
    cluster.wait_for(ANNOUNCEMENT);
}

/// A node may take minutes to load its data. Here it waits for its password instead.
#[test]
fn enter_restarts_a_node_while_another_is_still_starting() {
    let directory = TempDir::new().unwrap();
    let port = free_ports(NODE_COUNT);
    let pipe = directory.path().join("password");
    run(command_from("mkfifo").arg(&pipe), "").success();
    let mut cluster = start_cluster(&directory, port, "--nodes 3 --password-file password");

    // Only the first node gets the password.
    fs::write(&pipe, "secret").unwrap();
    cluster.wait_for(&format!("Starting node on port {}", port + 1));
    let mut shutdown = kvstore(format!("client localhost {port} SHUTDOWN"));
    run(shutdown.env("KVSTORE_PASSWORD", "secret"), "").success();
    cluster.wait_for(ADVICE);

    cluster.type_line("");

    cluster.wait_for(&format!("Starting node on port {port}"));

    // The last node must still be waiting for its turn.
    cluster.type_keys(CTRL_C);
    let shown = cluster.finish();
    assert!(!shown.contains(&format!("{} | ", port + 2)), "{shown}");
}

#[test]
fn a_cluster_whose_nodes_all_exit_succeeds_only_if_they_were_asked_to_stop() {
    for (options, signal_name, exit_code) in
        [(NEVER_READY, "KILL", 1), (NEVER_READY_DEMO, "KILL", 1), (NEVER_READY, "TERM", 0)]
    {
        let directory = TempDir::new().unwrap();
        let first_port = free_ports(NODE_COUNT);
        let mut cluster = start_cluster(&directory, first_port, options);
        let ports = first_port..first_port + NODE_COUNT;
        for port in ports.clone() {
            wait_until("the node serves", || run_client(port, "PING").stdout == "PONG\n");
        }

        for port in ports {
            let pid = RawConnection::connect(port).info("process_id").parse().unwrap();
            signal(pid, signal_name);
        }

        cluster.wait_for(&format!("exit code {exit_code}\n"));
        assert_lacks_message(&cluster.shown, "src/full/tools", ANNOUNCEMENT);
    }
}

#[test]
fn ctrl_c_ends_the_wait_for_readiness() {
    let directory = TempDir::new().unwrap();
    let port = free_ports(NODE_COUNT);
    let mut cluster = start_cluster(&directory, port, NEVER_READY);
    wait_for_start(&mut cluster, port + 2);

    cluster.type_keys(CTRL_C);

    cluster.wait_for("exit code 0\n");
    assert_lacks_message(&cluster.shown, "src/full/tools", ANNOUNCEMENT);
}

/// A user may already have typed the next command for the shell.
#[test]
fn a_cluster_that_cannot_start_leaves_its_input_unread() {
    let program = shell_quote(binary().display());
    let port = free_ports(NODE_COUNT);
    let script =
        format!("{program} server {port} --nodes 3 --data-dir /dev/null/data; echo $?; cat");

    let stdout = run(Command::new("sh").args(["-c", &script]), "next command\n").success();

    assert_has(stdout, "\n1\nnext command\n");
}

/// Starts a cluster in a terminal, which shows its exit code at the end. `directory` is both its
/// working directory and its data directory.
fn start_cluster(directory: &TempDir, port: u16, options: &str) -> Terminal {
    let directory = shell_quote(directory.path().display());
    let program = shell_quote(binary().display());
    Terminal::start(&format!(
        "trap : INT; cd {directory}; {program} server {port} {options} --data-dir .; \
         echo exit code $?"
    ))
}

#[track_caller]
fn wait_for_start(cluster: &mut Terminal, port: u16) {
    cluster.wait_for(&format!("Server started on port {port}"));
}
