//! Nodes that `run_server.sh` starts on the ports 8080 to 8082 do not always form a cluster. They
//! then say what would make one, and that advice works.

use tempfile::TempDir;

use super::joined_by_script::ScriptMachine;
use crate::common::{Server, assert_has, assert_lacks_message, wait_for_text};

const SEPARATE: &str = "this node has a data directory, so it does not join the node on port ";

#[test]
fn a_node_that_stays_separate_because_of_its_directory_names_the_peer_that_joins_it() {
    let Some(machine) = ScriptMachine::create() else { return };
    let directories = TempDir::new().unwrap();
    let _first = start_on_disk(&machine, &directories, 8080, &[]);
    let mut second = start_on_disk(&machine, &directories, 8081, &[]);
    assert_eq!(machine.query(8080, "PUT name Ada"), "OK\n");
    assert_eq!(machine.query(8081, "PUT age 36"), "OK\n");

    second.wait_for_log("restart this node with --peer localhost:8080\n");
    assert_eq!(machine.query(8081, "SHUTDOWN"), "OK\n");
    assert_eq!(second.exit_code(), Some(0));
    let _second = start_on_disk(&machine, &directories, 8081, &["--peer localhost:8080"]);

    wait_for_text("Ada", || machine.query(8081, "GET name"));
    wait_for_text("36", || machine.query(8080, "GET age"));
}

/// A node asks its neighbours in the order of their ports, and advises the first that it can join.
#[test]
fn a_neighbour_that_would_refuse_the_node_is_not_advised_as_its_peer() {
    for option in ["--raft", "--cluster other"] {
        let Some(machine) = ScriptMachine::create() else { return };
        let directories = TempDir::new().unwrap();
        let _refusing = start_on_disk(&machine, &directories, 8080, &[option]);
        let _joinable = start_on_disk(&machine, &directories, 8081, &[]);

        let node = start_on_disk(&machine, &directories, 8082, &[]);

        node.wait_for_log(SEPARATE);
        assert_has(node.log(), &format!("{SEPARATE}8081"));
    }
}

#[test]
fn a_node_that_its_neighbour_joins_does_not_call_itself_separate() {
    let Some(machine) = ScriptMachine::create() else { return };
    let directories = TempDir::new().unwrap();
    let _in_memory = machine.start("8081");

    let durable = start_on_disk(&machine, &directories, 8080, &[]);

    durable.wait_for_log("The two now share that data");
    assert_lacks_message(durable.log(), "src/tools", SEPARATE);
}

#[test]
fn a_raft_node_that_starts_first_says_which_node_to_start() {
    let Some(machine) = ScriptMachine::create() else { return };
    let directories = TempDir::new().unwrap();
    let _second = start_on_disk(&machine, &directories, 8081, &["--raft --request-timeout 1"]);

    let advice =
        "at localhost:8080, through which this node joins. Start a node there, with --raft";
    wait_for_text(advice, || machine.query(8081, "PUT name Ada"));
    let _first = start_on_disk(&machine, &directories, 8080, &["--raft"]);

    wait_for_text("OK", || machine.query(8081, "PUT name Ada"));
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
