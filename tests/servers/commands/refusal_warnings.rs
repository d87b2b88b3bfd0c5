//! A node warns once about each kind of request that it refuses for lack of `--raft`, because a
//! client's library may hide the error. `src/full/replication/tests/refusals.rs` tests the same for
//! a program that embeds the node.

use crate::common::{Node, Server, assert_like, http, in_threads, start_linked};

const TRANSACTION: &str = "a WATCH or a transaction";
const SCRIPT: &str = "a Lua script";
const COMMAND: &str = "a command or a conditional write";

/// Transcripts with a refusal, and the kind that its warning names.
const REFUSALS: [(&str, &str); 7] = [
    ("INCR secret -> -ERR a node with peers…", COMMAND),
    ("MSETNX secret 1 other 2 -> -ERR a node with peers…", COMMAND),
    ("RENAME secret other -> -ERR a node with peers…", COMMAND),
    ("WATCH secret -> -ERR WATCH is not supported…", TRANSACTION),
    ("MULTI; INCR secret; EXEC -> +OK; +QUEUED; -EXECABORT …", TRANSACTION),
    (r#"EVAL 'redis.call("GET", "secret")' 0 -> -ERR scripts need --raft…"#, SCRIPT),
    (r#"EVAL 'redis.pcall("INCR", "secret")' 0 -> -ERR scripts need --raft…"#, SCRIPT),
];

#[test]
fn each_refusal_over_resp_is_logged_with_its_kind() {
    for (transcript, kind) in REFUSALS {
        let [node, _peer] = start_linked([Node::memory(), Node::memory()]);

        node.connect().check(transcript);

        assert_warnings(&node, &[kind]);
    }
}

/// The line protocol lacks these commands in every mode, so `--raft` would be the wrong advice.
#[test]
fn a_command_that_needs_resp_causes_no_warning() {
    let [node, _peer] = start_linked([Node::memory(), Node::memory()]);

    node.connect().assert_reply("INCR secret\n", "ERROR use RESP\n");

    assert_warnings(&node, &[]);
}

#[test]
fn a_refusal_over_http_is_logged() {
    let [node, _peer] = start_linked([Node::memory(), Node::memory()]);

    http::check(node.port, "PUT /keys/secret v | If-None-Match: * -> …a node with peers…");

    assert_warnings(&node, &[COMMAND]);
}

#[test]
fn many_clients_cause_one_warning_of_each_kind() {
    const CLIENTS: usize = 4;

    let [node, peer] = start_linked([Node::memory(), Node::memory()]);

    in_threads(CLIENTS, |_| {
        for (transcript, _kind) in REFUSALS {
            node.connect().check(transcript);
        }
    });
    peer.connect().check("MULTI; SET secret 1; EXEC -> +OK; +QUEUED; [+OK]");

    assert_warnings(&node, &[COMMAND, TRANSACTION, SCRIPT]);
    assert_warnings(&peer, &[]);
}

/// Stops `node`, and checks that it has warned once about each of `kinds`, and named no key.
#[track_caller]
fn assert_warnings(node: &Server, kinds: &[&str]) {
    // The log is written in the background, so wait for a line that comes after the warnings.
    node.connect().send("SHUTDOWN\n");
    node.wait_for_log("stopped by SHUTDOWN");
    let log = node.log();

    assert_eq!(log.matches("can lose updates").count(), kinds.len(), "{log}");
    for kind in kinds {
        let warning = log.lines().find(|line| line.contains(kind)).expect(kind);
        assert_like(warning, "…WARN…ignores the error can lose updates…all nodes with --raft…");
    }
    assert!(!log.contains("secret"), "{log}");
}
