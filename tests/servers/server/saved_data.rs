//! A user has saved data, and tries something out beside it. No guess reaches that data.
//! `random_joins.rs` checks the same for other orders of events.

use tempfile::TempDir;

use super::joined_by_script::ScriptMachine;
use super::script_advice::start_on_disk;
use crate::common::{assert_has, signal, wait_for_text};

/// A node is up only after its first attempt at each seed, so a join would have happened by then.
#[test]
fn a_trial_neither_reads_nor_changes_a_directory() {
    for trial_args in ["8081", "8080 --nodes 2 --only 8081"] {
        let Some(machine) = ScriptMachine::create() else { return };
        let directories = TempDir::new().unwrap();
        let _saved = start_on_disk(&machine, &directories, 8080, &[]);
        assert_eq!(machine.query(8080, "PUT name Ada"), "OK\n");

        let _trial = machine.start(trial_args);

        // A node accepts `INCR` only while it knows no other member.
        assert_eq!(machine.query(8080, "INCR visits"), "1\n");
        assert!(!machine.export_stale(8081).contains("Ada"));
    }
}

#[test]
fn a_guess_does_not_reach_a_directory_through_a_third_node() {
    let Some(machine) = ScriptMachine::create() else { return };
    let directories = TempDir::new().unwrap();
    let _bridge = machine.start("8080");
    let _saved = start_on_disk(&machine, &directories, 9000, &["--peer localhost:8080"]);
    assert_eq!(machine.query(9000, "PUT name Ada"), "OK\n");
    wait_for_text("Ada", || machine.query(8080, "GET name"));

    let _trial = machine.start("8081");

    wait_for_text("1\n", || machine.query(8081, "INCR visits"));
    assert_eq!(machine.query(8081, "GET name"), "NOT_FOUND\n");
}

/// A stopping node guesses once more, which would be the first time that it meets the directory.
#[test]
fn a_stop_does_not_hand_its_writes_to_a_directory() {
    let Some(machine) = ScriptMachine::create() else { return };
    let directories = TempDir::new().unwrap();
    let mut trial = machine.start("8081");
    wait_for_text("OK", || machine.query(8081, "PUT name Ada"));
    let _saved = start_on_disk(&machine, &directories, 8080, &[]);

    signal(trial.pid(), "INT");

    assert_eq!(trial.exit_code(), Some(0));
    assert_eq!(machine.query(8080, "GET name"), "NOT_FOUND\n");
}

/// As the second voter, the trial would take the first node's majority with it when it stops.
#[test]
fn a_raft_node_joins_no_neighbour() {
    let Some(machine) = ScriptMachine::create() else { return };
    let directories = TempDir::new().unwrap();
    let _saved = start_on_disk(&machine, &directories, 8080, &["--raft"]);

    let trial = start_on_disk(&machine, &directories, 8081, &["--raft"]);

    trial.wait_for_log("staying separate from localhost:8080, which has its own Raft cluster");
    wait_for_text("OK", || machine.query(8081, "PUT name Ada"));
    assert_has(machine.query(8080, "INFO"), "raft_voters:1");
}

#[test]
fn a_local_cluster_takes_back_its_own_node_but_no_other() {
    let Some(machine) = ScriptMachine::create() else { return };
    let directory = TempDir::new().unwrap();
    let start = |name: &str, port: u16| {
        let path = directory.path().join(name);
        machine.start(&format!("8080 --nodes 2 --data-dir {} --only {port}", path.display()))
    };
    let _first = start("ours", 8080);
    assert_eq!(machine.query(8080, "PUT name Ada"), "OK\n");

    let stranger = start("theirs", 8081);
    wait_for_text("started by another command", || machine.query(8080, "PEERS"));
    assert!(!machine.export_stale(8081).contains("Ada"));
    drop(stranger);

    let _second = start("ours", 8081);
    wait_for_text("Ada", || machine.query(8081, "GET name"));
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
