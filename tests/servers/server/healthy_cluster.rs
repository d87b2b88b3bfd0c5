//! A newcomer's cluster logs nothing alarming while it is healthy. Its nodes start one after the
//! other, and one of the default seeds may never run. A seed from `--peer` is different: the
//! operator expects it to answer, so its silence is reported.

use tempfile::TempDir;

use super::joined_by_script::ScriptMachine;
use crate::common::{
    Server, Terminal, assert_has, assert_lacks_message, assert_like, binary, free_ports, have,
    kvstore, require, run, shell_quote, signal, start_in_memory, wait_until,
};

const OVERWRITTEN: &str = "may be overwritten by writes from before the restart";
const NEW_CLUSTER: &str = "assumes that the cluster is new";

#[test]
fn a_new_local_cluster_starts_without_a_warning() {
    let directory = TempDir::new().unwrap();
    let on_disk = format!("--data-dir {}", shell_quote(directory.path().display()));

    for options in ["", &on_disk] {
        let port = free_ports(3);

        let shown = start_and_stop_local_cluster(&format!("{port} --nodes 3 {options}"));

        assert_has(&shown, &format!("peer localhost:{} is not listening yet", port + 2));
        assert_lacks_message(&shown, "src/replication", OVERWRITTEN);
        assert_lacks_message(&shown, "src/replication", "peers known");
        let (start, _stop) = shown.split_once("Server started on ports").unwrap();
        assert!(!start.contains("WARN"), "{start}");
    }
}

#[test]
fn a_local_cluster_with_a_peer_of_its_own_keeps_the_warning() {
    let port = free_ports(3);
    let silent_port = port + 2;

    let shown =
        start_and_stop_local_cluster(&format!("{port} --nodes 2 --peer localhost:{silent_port}"));

    assert_has(shown, OVERWRITTEN);
}

#[test]
fn a_node_of_the_script_names_only_the_running_node_as_a_member() {
    let Some(machine) = ScriptMachine::create() else { return };
    let _first = machine.start("8080");

    let second = machine.start("8081");

    assert_has(&second.printed, "Starting node on port 8081, one cluster with localhost:8080\n");
    second.wait_for_log("peer localhost:8082 is not listening yet");
    assert_has(machine.query(8081, "PEERS"), "address=localhost:8082 id=unknown");
}

#[test]
fn a_lone_node_of_the_script_warns_only_if_the_user_has_named_its_peer() {
    let Some(machine) = ScriptMachine::create() else { return };

    let mut guessing = machine.start("8081");
    assert_has(&guessing.printed, "will join any node at localhost:8080 or localhost:8082\n");
    assert_lacks_message(stop_and_read_log(&mut guessing), "src/replication", OVERWRITTEN);

    machine.start("8081 --peer localhost:8080").wait_for_log(OVERWRITTEN);
}

#[test]
fn a_node_that_leaves_is_named_by_its_address() {
    let Some(machine) = ScriptMachine::create() else { return };
    let first = machine.start("8080");
    let mut second = machine.start("8081");
    for node in [&first, &second] {
        node.wait_for_log("is live");
    }

    stop_and_read_log(&mut second);

    first.wait_for_log("from the cluster");
    assert_like(first.log(), "…] removed localhost:8081 (…) from the cluster\n…");
}

#[test]
fn the_table_of_peers_names_what_needs_raft_and_advises_no_export() {
    let [node, _peer] = start_in_memory(&[]);

    let table = run(&mut kvstore(format!("client localhost {}", node.port)), "PEERS\n").success();

    assert_has(&table, "  in a cluster, these features need --raft: counters, locks, watch\n");
    assert!(!table.contains("export"), "{table}");
}

/// In each cluster, the node on 8081 has no keys, and hears nothing from its seed 8082.
#[test]
#[ignore = "waits until the nodes give up on their seeds"]
fn only_a_synced_node_of_the_script_does_not_call_its_cluster_new_in_ci() {
    require!(have("curl", "curl"));
    let Some(readme_machine) = ScriptMachine::create() else { return };
    let Some(lone_machine) = ScriptMachine::create() else { return };
    let Some(operator_machine) = ScriptMachine::create() else { return };
    let _first_nodes = [readme_machine.start("8080"), operator_machine.start("8080")];

    let mut synced = readme_machine.start("8081");
    let lone = lone_machine.start("8081");
    let with_peers = operator_machine.start("8081 --peer localhost:8080,localhost:8082");

    lone.wait_for_log(NEW_CLUSTER);
    with_peers.wait_for_log(NEW_CLUSTER);
    wait_until("the bootstrap is over", || readme_machine.is_ready(8081));
    assert_lacks_message(stop_and_read_log(&mut synced), "src/replication", NEW_CLUSTER);
}

/// Runs `kvstore server` in a terminal, and presses Ctrl-C once all nodes are ready. Returns what
/// the terminal has shown.
fn start_and_stop_local_cluster(args: &str) -> String {
    const CTRL_C: &str = "\x03";

    let program = shell_quote(binary().display());
    let mut terminal = Terminal::start(&format!("unset RUST_LOG; exec {program} server {args}"));
    terminal.wait_for("Server started on ports");
    terminal.type_keys(CTRL_C);
    terminal.finish()
}

/// Stops `server` gracefully, and returns its whole log.
fn stop_and_read_log(server: &mut Server) -> String {
    signal(server.pid(), "INT");
    server.wait_for_log("stopped by a signal");
    assert_eq!(server.exit_code(), Some(0));
    server.log()
}
