//! A user has saved data, and tries something out beside it. The nodes avoid what harm they can,
//! and say what has happened.

use tempfile::TempDir;

use super::joined_by_script::{SHARING_WARNING, ScriptMachine};
use super::script_advice::start_on_disk;
use crate::common::{assert_has, assert_lacks_message, signal, wait_for_text, wait_until};

const NOT_JOINING: &str = "not joining the node on port";

#[test]
fn an_in_memory_node_joins_only_one_of_two_directories_and_says_how_to_merge_them() {
    // The first port is that of the in-memory node.
    for [own, lower, higher] in [[8082, 8080, 8081], [8081, 8080, 8082], [8080, 8081, 8082]] {
        let Some(machine) = ScriptMachine::create() else { return };
        let directories = TempDir::new().unwrap();
        let _joined = start_on_disk(&machine, &directories, lower, &[]);
        let mut left_out = start_on_disk(&machine, &directories, higher, &[]);
        assert_eq!(machine.query(lower, "PUT name Ada"), "OK\n");
        assert_eq!(machine.query(higher, "PUT name Grace"), "OK\n");

        let in_memory = machine.start(&own.to_string());

        // A node accepts `INCR` only while it knows no other member.
        wait_for_text("Ada", || machine.query(own, "GET name"));
        assert_eq!(machine.query(higher, "INCR visits"), "1\n");
        assert_eq!(machine.query(higher, "GET name"), "Grace\n");

        let option = format!("--peer localhost:{lower}");
        in_memory.wait_for_log(&format!("restart the node on port {higher} with {option}\n"));
        signal(left_out.pid(), "INT");
        assert_eq!(left_out.exit_code(), Some(0));
        let _merged = start_on_disk(&machine, &directories, higher, &[&option]);
        wait_for_text("Grace", || machine.query(lower, "GET name"));
    }
}

/// The first node's `PEERS` then names the new id on 8081, but in an error, and not as a member.
#[test]
fn an_in_memory_node_does_not_merge_a_directory_that_has_taken_the_port_of_a_member() {
    let Some(machine) = ScriptMachine::create() else { return };
    let directories = TempDir::new().unwrap();
    let other_directories = TempDir::new().unwrap();
    let _first = start_on_disk(&machine, &directories, 8080, &[]);
    let mut member = start_on_disk(&machine, &directories, 8081, &["--peer localhost:8080"]);
    wait_for_text("state=live", || machine.query(8080, "PEERS"));
    member.kill();
    let _unrelated = start_on_disk(&machine, &other_directories, 8081, &[]);
    wait_for_text("but found", || machine.query(8080, "PEERS"));

    let third = machine.start("8082");

    assert_has(&third.printed, "one cluster with localhost:8080\n");
    third.wait_for_log(NOT_JOINING);
}

#[test]
fn an_in_memory_node_merges_two_directories_that_the_user_names_as_its_peers() {
    let Some(machine) = ScriptMachine::create() else { return };
    let directories = TempDir::new().unwrap();
    let _first = start_on_disk(&machine, &directories, 8080, &[]);
    let _second = start_on_disk(&machine, &directories, 8081, &[]);
    assert_eq!(machine.query(8081, "PUT name Ada"), "OK\n");

    let _third = machine.start("8082 --peer localhost:8080 --peer localhost:8081");

    wait_for_text("Ada", || machine.query(8080, "GET name"));
}

/// With the first option, the two directories are one cluster already. With the others, the node on
/// 8080 refuses to be joined, and leaving out 8081 would leave the new node alone.
#[test]
fn an_in_memory_node_leaves_out_no_directory_if_it_could_not_merge_two() {
    for option in ["--peer localhost:8081", "--raft", "--cluster other"] {
        let Some(machine) = ScriptMachine::create() else { return };
        let directories = TempDir::new().unwrap();
        let _second = start_on_disk(&machine, &directories, 8081, &[]);
        let _first = start_on_disk(&machine, &directories, 8080, &[option]);
        if option.starts_with("--peer") {
            wait_for_text("state=live", || machine.query(8080, "PEERS"));
        }

        let third = machine.start("8082");

        third.wait_for_log("peer localhost:8081 is live");
        assert_lacks_message(third.log(), "src/tools", NOT_JOINING);
    }
}

#[test]
fn an_in_memory_node_joins_both_a_directory_and_a_separate_in_memory_node() {
    let Some(machine) = ScriptMachine::create() else { return };
    let directories = TempDir::new().unwrap();
    let _first = machine.start("8080");
    let _second = start_on_disk(&machine, &directories, 8081, &[]);
    assert_eq!(machine.query(8081, "PUT name Ada"), "OK\n");

    let _third = machine.start("8082");

    wait_for_text("Ada", || machine.query(8080, "GET name"));
}

/// The in-memory node was left running. Its writes reach the directory at each start of that node.
#[test]
fn both_nodes_warn_at_each_start_of_a_directory_that_an_in_memory_node_joins() {
    for (in_memory_args, port) in [("8081", 8080), ("9000 --nodes 2 --only 9001", 9000)] {
        let Some(machine) = ScriptMachine::create() else { return };
        let directories = TempDir::new().unwrap();
        let in_memory = machine.start(in_memory_args);

        for start_count in 1..=2 {
            let durable = start_on_disk(&machine, &directories, port, &[]);

            durable.wait_for_log(SHARING_WARNING);
            wait_until("the in-memory node has warned once for each start", || {
                in_memory.log().matches(SHARING_WARNING).count() == start_count
            });
        }
    }
}

/// A node looks for members with a directory once more when it stops, so its whole log is checked.
#[test]
fn a_local_cluster_does_not_warn_of_a_directory_that_has_asked_to_join() {
    let Some(machine) = ScriptMachine::create() else { return };
    let directories = TempDir::new().unwrap();
    let in_memory = machine.start("9000 --nodes 2 --only 9000");
    let _durable = start_on_disk(&machine, &directories, 9005, &["--peer localhost:9000"]);
    wait_for_text("state=live", || machine.query(9000, "PEERS"));

    signal(in_memory.pid(), "INT");

    in_memory.wait_for_log("stopped by a signal");
    assert_lacks_message(in_memory.log(), "src/node", SHARING_WARNING);
}

/// Ctrl-C comes before the node's next attempt to dial, so the stop is the first to find the other.
#[test]
fn a_node_of_a_local_cluster_warns_of_a_directory_that_it_reaches_while_it_stops() {
    let Some(machine) = ScriptMachine::create() else { return };
    let directories = TempDir::new().unwrap();
    let in_memory = machine.start("9000 --nodes 2 --only 9001");
    wait_for_text("OK", || machine.query(9001, "PUT name Ada"));

    signal(in_memory.pid(), "STOP");
    let durable = start_on_disk(&machine, &directories, 9000, &[]);
    signal(in_memory.pid(), "INT");
    signal(in_memory.pid(), "CONT");

    in_memory.wait_for_log(SHARING_WARNING);
    durable.wait_for_log(SHARING_WARNING);
}
