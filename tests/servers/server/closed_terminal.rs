//! A closing terminal sends `SIGHUP`. A node then stops gracefully, and ends by that signal.
//!
//! These tests start their nodes in a [`Terminal`], which also undoes a `nohup` around the tests.

use tempfile::TempDir;

use super::joined_by_script::ScriptMachine;
use crate::common::{Terminal, assert_has, assert_like, shell_quote, signal, wait_for_text};

/// What a shell reports for a process that `SIGHUP` has ended.
const ENDED_BY_SIGHUP: &str = "exit code 129";

/// A node accepts `INCR` only while it knows no other member.
#[test]
fn a_node_that_the_script_has_joined_leaves_when_its_terminal_is_closed() {
    let Some(machine) = ScriptMachine::create() else { return };
    let _first = machine.start("8080");
    let terminal = start_in_terminal(&format!("exec {}", machine.shell_command("8081")));
    wait_until_joined(&machine);

    drop(terminal);

    wait_for_text("1\n", || machine.query(8080, "INCR visits"));
}

/// The node waits five seconds for its peer, in which another Ctrl-C would end it at once.
#[test]
fn repeated_sighups_do_not_cut_the_stop_short() {
    let Some(machine) = ScriptMachine::create() else { return };
    let first = machine.start("8080");
    let mut terminal = start_in_terminal(&format!(
        "{} & read line; while kill -HUP $!; do sleep 1; done; wait $!; echo exit code $?",
        machine.shell_command("8081")
    ));
    wait_until_joined(&machine);
    signal(first.pid(), "STOP");
    assert_eq!(machine.query(8081, "PUT name Grace"), "OK\n");

    terminal.type_line("");

    assert_like(terminal.finish(), format!("…stopped by a signal…{ENDED_BY_SIGHUP}…"));
}

#[test]
fn every_kind_of_node_stops_gracefully_and_then_ends_by_sighup() {
    let Some(machine) = ScriptMachine::create() else { return };
    let directories = TempDir::new().unwrap();
    let path = shell_quote(directories.path().display());

    for args in [
        "8080".to_string(),
        "8081 --peer localhost:8080".to_string(),
        "8081 --nodes 2 --only 8081".to_string(),
        "8081 --nodes 2".to_string(),
        format!("8081 --data-dir {path}/eventual"),
        format!("8081 --data-dir {path}/raft --raft"),
    ] {
        let server = machine.shell_command(&args);
        let mut terminal = start_in_terminal(&format!(
            "{server} & read line; kill -HUP $!; wait $!; echo exit code $?"
        ));

        terminal.type_line("");

        assert_like(terminal.finish(), format!("…stopped by a signal…{ENDED_BY_SIGHUP}…"));
    }
}

/// `nohup` makes its command ignore `SIGHUP`, as this `trap` does.
#[test]
fn a_node_under_nohup_ignores_sighup() {
    let Some(machine) = ScriptMachine::create() else { return };
    let _first = machine.start("8080");
    let mut terminal = start_in_terminal(&format!(
        "(trap '' HUP; exec {}) & read line; kill -HUP $!; echo signalled; wait",
        machine.shell_command("8081")
    ));
    wait_until_joined(&machine);

    terminal.type_line("");
    terminal.wait_for("signalled");

    assert_eq!(machine.query(8081, "SHUTDOWN"), "OK\n");
    assert_has(terminal.finish(), "stopped by SHUTDOWN");
}

fn start_in_terminal(shell_command: &str) -> Terminal {
    let mut terminal = Terminal::start(shell_command);
    terminal.wait_for("Server started");
    terminal
}

/// Waits until the node on 8081 has replicated a write to the one on 8080.
fn wait_until_joined(machine: &ScriptMachine) {
    wait_for_text("OK", || machine.query(8081, "PUT name Ada"));
    wait_for_text("Ada", || machine.query(8080, "GET name"));
}
