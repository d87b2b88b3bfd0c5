//! `--verbose` logs writes, and how they reach other nodes. These tests read the lines from a pipe,
//! and `terminal_log.rs` checks when a terminal gets them without the option.

use std::time::Instant;

use crate::common::{
    Node, PATIENT_REQUESTS, RaftCluster, Server, assert_has, assert_lacks_message, assert_like,
    assert_ok, client, get, http, put_all, query, replicate, replication_number, start_in_memory,
    wait_for_peer_state, wait_until, wait_until_ready,
};
use crate::replication::fake_peer::{
    NOWHERE, REFUSED_FOR_CLOCK_SKEW, encode_record, merge_from_the_future, send_record,
};

#[test]
fn a_write_and_a_delete_are_shown_on_both_nodes_without_the_value_or_the_password() {
    const PASSWORD: &str = "open-sesame";

    let a = Server::with_password(PASSWORD, &["-v"]);
    let b = Server::with_password(PASSWORD, &["--verbose", "--peer", &a.address()]);
    a.wait_for_log("is live");
    let mut connection = a.connect();
    connection.check(&format!("AUTH {PASSWORD} -> +OK"));

    connection.check("SET name Dylan -> +OK");
    a.wait_for_log(&format!("] localhost:{} has acknowledged \"name\"\n", b.port));
    b.wait_for_log(&format!("] received \"name\" from localhost:{}\n", a.port));

    connection.check("DEL name -> :1");
    a.wait_for_log(&format!("] localhost:{} has acknowledged the delete of \"name\"\n", b.port));
    b.wait_for_log(&format!("] received the delete of \"name\" from localhost:{}\n", a.port));

    assert_eq!(steps(&a)[0], "stored \"name\"");
    assert_like(steps(&a).join("\n"), "…deleted \"name\"…has acknowledged the delete…");
    for log in [a.log(), b.log()] {
        assert!(!log.contains("Dylan") && !log.contains(PASSWORD), "{log}");
    }
}

#[test]
fn every_kind_of_write_gets_one_plain_line_for_each_key() {
    let node = Node::memory().env("KVSTORE_VERBOSE", "yes").start();
    let mut client = client(&node);

    client.put(b"two\nlines \x1b[2J\"\xff", "v").unwrap();
    for command in ["MSET a 1 b 2", "EXPIRE a 100", "SET a 3 NX", "GET a", "RENAME b c"] {
        client.command(command.split(' ')).unwrap();
    }
    client.command(["SELECT", "3"]).unwrap();
    client.put("last", "v").unwrap();
    node.wait_for_log("\"last\"");

    let mut lines = steps(&node);
    // A transaction's keys change at once, so their order means nothing.
    lines[4..6].sort();
    let expected = [
        r#"stored "two\nlines \x1b[2J\"\xff""#,
        r#"stored "a""#,
        r#"stored "b""#,
        r#"changed the expiry of "a""#,
        r#"deleted "b""#,
        r#"stored "c""#,
        r#"stored "last" in database 3"#,
    ];
    assert_eq!(lines, expected);
}

#[test]
fn both_nodes_show_a_key_as_it_was_typed() {
    let [a, b] = start_in_memory(&["-v"]);

    for (key, shown) in [("größe", "größe"), ("größe\u{200b}", r"größe\xe2\x80\x8b")] {
        client(&a).put(key, "v").unwrap();

        a.wait_for_log(&format!("stored \"{shown}\"\n"));
        a.wait_for_log(&format!("has acknowledged \"{shown}\"\n"));
        b.wait_for_log(&format!("received \"{shown}\" from"));
    }
}

#[test]
fn neither_the_debug_level_nor_the_events_of_the_web_page_name_a_key() {
    let debugged = Node::memory().env("RUST_LOG", "debug,steps=trace").start();
    let verbose = Node::memory().with(&["-v"]).env("RUST_LOG", "warn").peer(debugged.port).start();

    replicate(&debugged, "PUT payroll 1", &verbose);
    verbose.wait_for_log("received \"payroll\"");

    let events = http::get(&verbose, "/events").text();
    assert_has(&events, "listening on");
    assert!(!events.contains("payroll"), "{events}");

    assert_ok(&debugged, "SHUTDOWN");
    debugged.wait_for_log("stopped by SHUTDOWN");
    assert!(!debugged.log().contains("payroll"), "{}", debugged.log());
}

#[test]
fn a_conflict_says_which_write_has_won() {
    const SECOND_MS: i64 = 1_000;

    let node = Node::memory().with(&["-v"]).start();
    assert_ok(&node, "PUT color red");

    let newer = encode_record("color", b"blue", SECOND_MS);
    let older = encode_record("color", b"green", -600 * SECOND_MS);
    for record in [&newer, &newer, &older] {
        send_record(&node, record);
    }
    node.wait_for_log("but kept");

    let received = format!("received \"color\" from {NOWHERE}");
    let expected = [
        format!("{received}, which replaced an older value"),
        received.clone(),
        format!("{received}, but kept the newer version that was here"),
    ];
    assert_eq!(steps(&node)[1..], expected);
}

#[test]
fn a_refused_batch_is_neither_received_nor_acknowledged() {
    // More than A's limit, and less than B's default limit of 60 s.
    const AHEAD_MS: i64 = 55_000;

    let a = Node::disk().with(&["-v", "--max-clock-skew=5"]).start();
    wait_until_ready(&a);
    let b = Node::memory().with(&["-v"]).peer(a.port).start();
    wait_for_peer_state(&b, a.port, "live");

    // From now on, B's writes are stamped too far ahead for A.
    merge_from_the_future(&b, AHEAD_MS);
    assert_ok(&b, "PUT refused v");
    wait_for_peer_state(&b, a.port, REFUSED_FOR_CLOCK_SKEW);

    // Each log is in order, so a line about the refused batch would come before these.
    assert_ok(&a, "PUT accepted v");
    a.wait_for_log("has acknowledged \"accepted\"");
    b.wait_for_log("received \"accepted\"");

    assert_has(b.log(), "stored \"refused\"");
    assert_lacks_message(steps(&b).join("\n"), "src/full/replication", "has acknowledged");
    assert_lacks_message(steps(&a).join("\n"), "src/full/replication", "received ");
}

/// While the tombstone is collected, the nodes exchange polls and rounds of anti-entropy.
#[test]
fn an_idle_cluster_shows_nothing() {
    let nodes: [Node; 3] = start_in_memory(&["-v"]);
    assert_ok(&nodes[0], "DELETE name");
    for node in &nodes[1..] {
        nodes[0].wait_for_log(&format!("{} has acknowledged the delete", node.port));
    }
    assert_ok(&nodes[0], "PUT before v");

    for node in &nodes {
        node.wait_for_log("\"before\"");
        wait_until("the tombstone is gone", || replication_number(node, "tombstones") == 0);
    }

    assert_ok(&nodes[0], "PUT after v");
    for node in &nodes {
        node.wait_for_log("\"after\"");
        assert_only_shows_keys_from(node, "before", "after");
    }
}

#[test]
fn a_catch_up_is_counted() {
    const KEY_COUNT: usize = 30;

    let a = Node::memory().start();
    put_all(&a, (0..KEY_COUNT).map(|number| format!("key{number} v")));

    let b = Node::memory().with(&["-v"]).peer(a.port).start();

    b.wait_for_log(&format!("] received {KEY_COUNT} writes from localhost:{}\n", a.port));
}

#[test]
fn most_lines_are_skipped_under_load_and_they_return_afterwards() {
    const WRITE_COUNT: usize = 10_000;
    // Even a second in which the machine is too busy to run the client renews only this many.
    const LINES_PER_SECOND_MAX: usize = 50;

    let started_at = Instant::now();
    let node = Node::memory().with(&["-v"]).start();

    put_all(&node, (0..WRITE_COUNT).map(|number| format!("key{number} v")));
    node.wait_for_log("skipping some lines");
    wait_until("writes are shown again", || {
        assert_ok(&node, "PUT later v");
        node.log().contains("stored \"later\"")
    });

    let line_count = steps(&node).len();
    let seconds = started_at.elapsed().as_secs() as usize + 1;
    assert!(line_count <= seconds * LINES_PER_SECOND_MAX, "{line_count} lines in {seconds} s");
}

#[test]
fn a_raft_entry_is_shown_as_it_is_appended_acknowledged_and_applied() {
    let cluster =
        RaftCluster::start_together(2, &["-v", "--election-timeout=60000", PATIENT_REQUESTS]);
    let leader = &cluster[cluster.leader()];
    let follower = &cluster[cluster.follower()];
    leader.wait_for_log("(a no-op)");
    leader.wait_for_log("(a membership)");

    assert_ok(follower, "PUT name Dylan");
    let index = replication_number(leader, "raft_commit_index");
    let term = replication_number(leader, "raft_term");
    let entry = format!("entry {index} of term {term} (\"name\")");
    let appended = format!("appended {entry}");
    let applied = format!("applied the committed {entry}");
    let acknowledged = format!("localhost:{} has acknowledged {entry}", follower.port);

    // Each read makes the leader send a heartbeat, which must not get a line.
    for node in [leader, follower] {
        assert_eq!(get(node, "name").as_deref(), Some("Dylan"));
        node.wait_for_log(&applied);
    }
    query(leader, "DEL name");

    for node in [leader, follower] {
        node.wait_for_log(&format!("appended entry {} of term {term} (the delete of", index + 1));
        assert!(!node.log().contains("Dylan"), "{}", node.log());
    }
    assert_has(
        steps(leader).join("\n"),
        &format!("{appended}\n{acknowledged}\n{applied}\nappended"),
    );
    assert_has(steps(follower).join("\n"), &format!("{appended}\n{applied}\nappended"));
}

#[test]
fn a_node_says_that_it_leads_before_it_appends_its_no_op() {
    let mut cluster = RaftCluster::start_together(3, &["-v"]);
    let founder = cluster.leader();
    assert_leads_before_its_no_op(&cluster[founder]);

    cluster[founder].kill();

    assert_leads_before_its_no_op(&cluster[cluster.leader()]);
}

/// Asserts that `server` has said that it leads before any line about the no-op of that term.
fn assert_leads_before_its_no_op(server: &Server) {
    const LEADS: &str = "this node is the leader in term ";

    server.wait_for_log(LEADS);
    let log = server.log();
    let (_, after_first_win) = log.split_once(LEADS).unwrap();
    let term = after_first_win.lines().next().unwrap();
    let no_op = format!(" of term {term} (a no-op)");
    server.wait_for_log(&no_op);

    let log = server.log();
    assert!(log.find(LEADS) < log.find(&no_op), "{log}");
}

/// Returns the lines of `--verbose` so far, without their prefixes.
fn steps(server: &Server) -> Vec<String> {
    let mut steps = Vec::new();
    for line in server.log().lines() {
        if let Some((_prefix, step)) = line.split_once(" steps] ") {
            steps.push(step.to_string());
        }
    }
    steps
}

/// Asserts that every line since the first one about the key `first` names that key or `last`.
fn assert_only_shows_keys_from(server: &Server, first: &str, last: &str) {
    let steps = steps(server);
    for step in steps.iter().skip_while(|step| !step.contains(first)) {
        assert!(step.contains(first) || step.contains(last), "{steps:#?}");
    }
}
