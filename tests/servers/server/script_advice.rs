//! Nodes that `run_server.sh` starts on the ports 8080 to 8082 do not always form a cluster. They
//! then say so in one line, with what would make one. A stopping node also says what to do about
//! writes that no peer has. All of that advice works.

use std::fs;

use tempfile::TempDir;

use super::joined_by_script::ScriptMachine;
use crate::common::{Server, assert_has, in_threads, signal, wait_for_text};

const SEPARATE: &str = "staying separate from localhost:8080, which ";

#[test]
fn a_node_that_stays_separate_names_the_command_that_joins_it() {
    // Whether the first and the second node have a data directory.
    const STORAGES: [[bool; 2]; 3] = [[true, true], [true, false], [false, true]];

    in_threads(STORAGES.len(), |index| {
        let Some(machine) = ScriptMachine::create() else { return };
        let directories = TempDir::new().unwrap();
        let start = |port: u16, is_durable: bool| {
            if is_durable {
                return start_on_disk(&machine, &directories, port, &[]);
            }
            machine.start(&port.to_string())
        };
        let _first = start(8080, STORAGES[index][0]);
        let second = start(8081, STORAGES[index][1]);
        wait_for_text("OK", || machine.query(8080, "PUT name Ada"));

        second.wait_for_log(SEPARATE);
        let log = stop(second);
        assert_eq!(log.matches("localhost:8080,").count(), 1, "{log}");
        assert!(!log.contains("WARN"), "{log}");

        let _second = machine.start(rest_of_line(&log, "restart with: ./run_server.sh "));
        wait_for_text("Ada", || machine.query(8081, "GET name"));
    });
}

#[test]
fn a_neighbour_that_would_refuse_the_node_is_not_advised_as_its_peer() {
    const CASES: [(&str, &str); 3] = [
        ("--raft --data-dir DIR", "runs in the other mode\n"),
        ("--cluster other", "has another --cluster name\n"),
        ("--bind 0.0.0.0 --insecure", "accepts no peers\n"),
    ];

    in_threads(CASES.len(), |index| {
        let (options, reason) = CASES[index];
        let Some(machine) = ScriptMachine::create() else { return };
        let directory = TempDir::new().unwrap();
        let options = options.replace("DIR", &directory.path().display().to_string());
        let refusing = machine.start(&format!("8080 {options}"));

        let node = machine.start("8081");

        node.wait_for_log(&format!("{SEPARATE}{reason}"));
        assert_eq!(machine.query(8081, "INCR visits"), "1\n");
        assert!(!refusing.log().contains("refused"), "{}", refusing.log());
    });
}

/// Two unrelated stores may well have the same password.
#[test]
fn nodes_with_a_password_stay_separate() {
    let Some(machine) = ScriptMachine::create() else { return };
    let directory = TempDir::new().unwrap();
    let password_file = directory.path().join("password");
    fs::write(&password_file, "a long enough secret").unwrap();
    let start =
        |port| machine.start(&format!("{port} --password-file {}", password_file.display()));
    let first = start(8080);

    let second = start(8081);
    let third = machine.start("8082");

    second.wait_for_log(&format!("{SEPARATE}has a password, like this node"));
    third.wait_for_log(&format!("{SEPARATE}has a password\n"));
    let log = stop(first);
    assert!(!log.contains("refused"), "{log}");
}

/// A node asks its neighbours in the order of their ports, so the line about 8082 comes last.
#[test]
fn a_node_that_its_neighbour_has_named_does_not_call_itself_separate() {
    let Some(machine) = ScriptMachine::create() else { return };
    let directories = TempDir::new().unwrap();
    let _member = start_on_disk(&machine, &directories, 8080, &["--peer localhost:8081"]);
    let _separate = start_on_disk(&machine, &directories, 8082, &[]);

    let node = machine.start("8081");

    node.wait_for_log("staying separate from localhost:8082");
    assert!(!node.log().contains(SEPARATE), "{}", node.log());
}

#[test]
fn a_raft_node_that_starts_first_says_which_node_to_start() {
    let Some(machine) = ScriptMachine::create() else { return };
    let directories = TempDir::new().unwrap();
    let options = ["--raft --request-timeout 1 --peer localhost:8080"];
    let _second = start_on_disk(&machine, &directories, 8081, &options);

    let advice =
        "at localhost:8080, through which this node joins. Start a node there, with --raft";
    wait_for_text(advice, || machine.query(8081, "PUT name Ada"));
    let _first = start_on_disk(&machine, &directories, 8080, &["--raft"]);

    wait_for_text("OK", || machine.query(8081, "PUT name Ada"));
}

/// A member with a directory can come back, and a `--peer` can be replaced. Either would then get
/// the writes.
#[test]
fn a_stop_advises_a_restart_for_a_member_that_may_still_get_its_writes() {
    in_threads(2, |index| {
        let Some(machine) = ScriptMachine::create() else { return };
        let directories = TempDir::new().unwrap();
        let is_peer_durable = index == 0;
        let (mut peer, first) = if is_peer_durable {
            let first = start_on_disk(&machine, &directories, 8080, &[]);
            (start_on_disk(&machine, &directories, 8081, &["--peer localhost:8080"]), first)
        } else {
            let peer = machine.start("8081");
            (peer, start_on_disk(&machine, &directories, 8080, &["--peer localhost:8081"]))
        };
        wait_for_text("state=live", || machine.query(8080, "PEERS"));
        peer.kill();
        wait_for_text("OK", || machine.query(8080, "PUT name Grace"));

        let log = stop(first);

        assert_has(&log, "start the node again to replicate its data");
    });
}

/// Presses Ctrl-C, and returns the node's whole log.
fn stop(mut server: Server) -> String {
    signal(server.pid(), "INT");
    assert_eq!(server.exit_code(), Some(0));
    server.wait_for_log("stopped by a signal");
    server.log()
}

/// Returns what follows the first `prefix` in `log`, up to the end of its line.
fn rest_of_line<'a>(log: &'a str, prefix: &str) -> &'a str {
    let found = log.lines().find_map(|line| line.split_once(prefix));
    found.unwrap_or_else(|| panic!("no {prefix:?} in {log}")).1
}

/// Starts a node whose data directory is the one for its port in `directories`.
pub(super) fn start_on_disk(
    machine: &ScriptMachine,
    directories: &TempDir,
    port: u16,
    options: &[&str],
) -> Server {
    let directory = directories.path().join(port.to_string());
    let args = format!("{port} --data-dir {} {}", directory.display(), options.join(" "));
    machine.start(args.trim_end())
}
