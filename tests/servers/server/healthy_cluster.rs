//! A newcomer's cluster logs nothing alarming while it is healthy. Its nodes start one after the
//! other, and one of the default seeds may never run. A seed from `--peer` is different: the
//! operator expects it to answer, so its silence is reported.

use tempfile::TempDir;

use super::joined_by_script::ScriptMachine;
use crate::common::{
    Server, Terminal, assert_has, assert_lacks_message, binary, free_ports, kvstore, run,
    shell_quote, signal, start_in_memory,
};

const OVERWRITTEN: &str = "may be overwritten by writes from before the restart";

#[test]
fn a_new_local_cluster_starts_without_a_warning() {
    let directory = TempDir::new().unwrap();
    let on_disk = format!("--data-dir {}", shell_quote(directory.path().display()));

    for options in ["", &on_disk] {
        let port = free_ports(3);

        let shown = start_and_stop_local_cluster(&format!("{port} --nodes 3 {options}"));

        assert_has(&shown, &format!("peer localhost:{} is not listening yet", port + 2));
        assert_lacks_message(&shown, "src/full/replication", OVERWRITTEN);
        assert_lacks_message(&shown, "src/full/replication", "peers known");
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
fn a_node_of_the_script_lists_only_the_running_node() {
    let Some(machine) = ScriptMachine::create() else { return };
    let _first = machine.start("8080");

    let second = machine.start("8081");

    second.wait_for_log("peer localhost:8080 is live");
    assert!(!machine.query(8081, "PEERS").contains("8082"));
    assert!(!second.log().contains("8082"), "{}", second.log());
}

#[test]
fn a_lone_node_of_the_script_warns_only_if_the_user_has_named_its_peer() {
    let Some(machine) = ScriptMachine::create() else { return };

    let log = stop_and_read_log(&mut machine.start("8081"));
    assert!(!log.contains("WARN"), "{log}");

    machine.start("8081 --peer localhost:8080").wait_for_log(OVERWRITTEN);
}

#[test]
fn the_two_nodes_of_the_readme_stop_without_a_warning() {
    let Some(machine) = ScriptMachine::create() else { return };
    let mut first = machine.start("8080");
    let mut second = machine.join("8081", "Ada");
    first.wait_for_log("is live");

    let second_log = stop_and_read_log(&mut second);
    first.wait_for_log("localhost:8081 has stopped, and is no longer a member");
    assert_eq!(machine.query(8080, "PUT name Grace"), "OK\n");
    let first_log = stop_and_read_log(&mut first);

    for log in [first_log, second_log] {
        assert!(!log.contains("WARN"), "{log}");
    }
}

#[test]
fn the_table_of_peers_names_what_needs_raft_and_advises_no_export() {
    let [node, _peer] = start_in_memory(&[]);

    let table = run(&mut kvstore(format!("client localhost {}", node.port)), "PEERS\n").success();

    assert_has(&table, "  in a cluster, these features need --raft: counters, locks, watch\n");
    assert!(!table.contains("export"), "{table}");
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
