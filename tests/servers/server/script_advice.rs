//! Nodes that `run_server.sh` starts on the ports 8080 to 8082 do not always form a cluster. They
//! then say what would make one. A stopping node also says how to undo a join that has become a
//! burden. All of that advice works.

use tempfile::TempDir;

use super::joined_by_script::ScriptMachine;
use crate::common::{Server, assert_has, assert_lacks_message, in_threads, signal, wait_for_text};

const SEPARATE: &str = "this node has a data directory, so it does not join the node on port ";
const NO_MAJORITY: &str = "has no majority while this node";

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

#[test]
fn a_stop_that_has_waited_for_a_dead_in_memory_member_says_how_to_forget_it() {
    let Some(machine) = ScriptMachine::create() else { return };
    let directories = TempDir::new().unwrap();
    let first = start_on_disk(&machine, &directories, 8080, &[]);
    machine.join("8081", "Ada").kill();
    assert_eq!(machine.query(8080, "PUT name Grace"), "OK\n");

    let log = stop(first);

    let command = rest_of_line(&log, "start it again and run ");
    assert!(!command.contains(':'), "another node may have that address by then: {command}");
    let _first = start_on_disk(&machine, &directories, 8080, &[]);
    assert_eq!(machine.query(8080, command), "OK\n");
    wait_for_text("1\n", || machine.query(8080, "INCR visits"));
}

/// A member with a directory can come back, and a `--peer` can be replaced. Either would then get
/// the writes.
#[test]
fn a_stop_does_not_advise_forgetting_a_member_that_may_still_get_its_writes() {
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

#[test]
fn the_second_of_two_voters_says_at_its_stop_how_to_remove_it() {
    let Some(machine) = ScriptMachine::create() else { return };
    let directories = TempDir::new().unwrap();
    let _first = start_on_disk(&machine, &directories, 8080, &["--raft"]);
    let second = start_on_disk(&machine, &directories, 8081, &["--raft"]);
    wait_for_text("raft_voters:2", || machine.query(8081, "INFO"));

    let log = stop(second);

    assert_has(&log, NO_MAJORITY);
    let command = rest_of_line(&log, "run: ./run_client.sh localhost:8080 ");
    let second = start_on_disk(&machine, &directories, 8081, &["--raft"]);
    wait_for_text("OK", || machine.query(8080, command));

    second.wait_for_log("was removed from the cluster");
    assert_lacks_message(stop(second), "src/tools", NO_MAJORITY);
    wait_for_text("OK", || machine.query(8080, "PUT name Ada"));
}

#[test]
fn one_of_three_voters_does_not_say_that_the_others_need_it() {
    let Some(machine) = ScriptMachine::create() else { return };
    let directories = TempDir::new().unwrap();
    let [_first, _second, third] =
        [8080, 8081, 8082].map(|port| start_on_disk(&machine, &directories, port, &["--raft"]));
    wait_for_text("raft_voters:3", || machine.query(8082, "INFO"));

    assert_lacks_message(stop(third), "src/tools", NO_MAJORITY);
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
