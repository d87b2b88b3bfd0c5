//! `kvstore server --demo`: a local cluster, and a page that breaks it on purpose.
//!
//! - The supervisor causes and records faults, counts lost writes correctly, obeys only its own
//!   page, and leaves nothing behind: this file.
//! - The page's buttons work, and it explains what has really happened: `page.rs`.
//! - The introduction starts still, and each lab shows and grades its outcome: `lessons.rs`.
//! - The counters, entries and traffic in the picture are those of the nodes: `picture.rs`.
//! - A replay shows the past on the nodes' cards, and gives way to the present: `replay.rs`.
//! - Nothing overlaps, with a wide font, long numbers or a narrow screen: `layout.rs`.
//! - The page works with a screen reader, and with forced colours: `accessibility.rs`.
//! - The page stays true whatever its user clicks: `random_actions.rs`.
//! - Each sentence of an explanation agrees with what the nodes report: `sentences.rs`.
//!
//! `running_demo.rs` starts the demo, and talks to its supervisor.

mod accessibility;
mod layout;
mod lessons;
mod page;
mod picture;
mod random_actions;
mod replay;
mod running_demo;
mod sentences;

use std::fs;
use std::net::{TcpListener, TcpStream};

use serde_json::{Value, json};
use tempfile::TempDir;

use self::running_demo::{INCREMENTS_AWAITED, RunningDemo};
use crate::common::{
    RawConnection, Server, assert_has, binary, command_from, free_ports, have_network_namespace,
    http, kvstore, require, run, run_client, signal, temp_file_with, wait_until,
};

/// A check that always reported zero losses would look just like a cluster that loses nothing.
#[test]
fn the_demo_outlives_its_leader_and_notices_a_planted_loss() {
    const GREETING_LINES_MAX: usize = 5;

    let demo = RunningDemo::start("");
    assert!(demo.greeting.len() <= GREETING_LINES_MAX, "{:?}", demo.greeting);
    assert_eq!(demo.state()["counter"]["is_paused"], true);
    demo.wait_for_more_increments();
    assert_only_its_own_page_controls_its_own_nodes(&demo);

    let old_leader = demo.leader();
    demo.post(&format!("/nodes/{old_leader}/kill"));
    http::check(demo.page_port, &format!("POST /nodes/{old_leader}/pause -> 400"));
    assert_a_restart_is_refused_while_the_port_is_taken(&demo, old_leader);
    demo.wait_for_more_increments();

    let new_leader = demo.leader();
    let vote = json!({ "kind": "received", "rpc": "vote", "reply": "granted" });
    assert!(demo.has_event(new_leader, &vote));
    assert!(demo.has_event(old_leader, &json!({ "role": "leader" })), "its events survive it");
    assert_eq!(demo.audit(), 0);
    assert_a_lab_counts_only_its_own_writes(&demo);
    http::check(demo.page_port, "GET /first.md -> 200 # …");

    // The counter is higher than ever, but the increments are gone.
    let run = demo.state()["demo_id"].as_str().unwrap()[8..].to_string();
    let plant = format!("MSET counter 1000000 counter:receipts:{run}:0 none");
    wait_until("the loss is planted", || run_client(new_leader, &plant).stdout == "OK\n");
    assert!(demo.audit() >= 2 * INCREMENTS_AWAITED);
}

/// The attempts of each run are numbered from 0, so what the first run has stored must not pass for
/// the work of the second.
#[test]
#[ignore = "starts four demos"]
fn a_restarted_demo_goes_on_from_the_saved_count_and_still_notices_a_loss() {
    for mode in ["--raft", "--eventual"] {
        let data_dir = TempDir::new().unwrap();
        let options = format!("{mode} --data-dir '{}'", data_dir.path().display());
        let demo = RunningDemo::start(&options);
        run_client(demo.ports[0], "PUT counter mine").success();
        let saved_count = count_and_pause(&demo);

        let demo = demo.restart(&options);
        assert_eq!(demo.audit(), 0, "{mode}");
        assert_eq!(demo.counter("saved_count"), saved_count, "{mode}");

        let count = count_and_pause(&demo);
        let counted = demo.counter("acknowledged") + demo.counter("stored_unknown");
        assert_eq!(count + demo.counter("lost"), saved_count + counted, "{mode}");
        assert_eq!(run_client(demo.ports[0], "GET counter").success(), "mine\n");

        run_client(demo.ports[0], &format!("PUT demo-counter {saved_count}")).success();
        wait_until("this run's increments are lost", || demo.audit() >= INCREMENTS_AWAITED);
    }
}

/// The demo refuses `--raft` beside `--eventual`, and has no `--raft` to omit.
#[test]
#[ignore = "starts two demos"]
fn a_demo_on_a_directory_of_the_other_mode_says_what_to_do_about_eventual() {
    for (written_with, started_with, advice) in
        [("", "--eventual", "omit --eventual"), ("--eventual", "", "add --eventual")]
    {
        let data_dir = TempDir::new().unwrap();
        let option = format!("--data-dir '{}'", data_dir.path().display());
        let demo = RunningDemo::start(&format!("{written_with} {option}"));
        let port = demo.ports[0];
        drop(demo);

        let output = run(&mut kvstore(format!("server {port} --demo {started_with} {option}")), "");

        output.expect(1, "…", &format!("…with --demo, {advice}…"));
    }
}

/// The first node that the clients read is on the losing side, and has the highest count.
#[test]
#[ignore = "starts two demos"]
fn a_demo_that_was_stopped_during_a_partition_goes_on_from_the_surviving_count() {
    let data_dir = TempDir::new().unwrap();
    let options = format!("--eventual --data-dir '{}'", data_dir.path().display());
    let demo = RunningDemo::start(&options);
    let [loser, _, winner] = demo.ports;
    demo.post("/clients/pause");
    demo.change_links(winner, "cut");
    run_client(loser, "PUT demo-counter 60").success();
    run_client(winner, "PUT demo-counter 50").success();

    let demo = demo.restart(&options);

    assert_eq!(demo.audit(), 0);
    assert_eq!(demo.counter("saved_count"), 50);
}

/// Audits run only while a page is open. If the first one came after this write, it would take the
/// increment for a saved one, and report the receipt as a loss.
#[test]
#[ignore = "starts a demo"]
fn a_write_before_the_first_audit_is_not_part_of_the_saved_count() {
    let demo = RunningDemo::start("");
    let port = demo.ports[0];

    wait_until("a write is stored", || {
        demo.post(&format!("/clients/write/{port}"));
        run_client(port, "EXISTS counter").stdout.contains('1')
    });

    assert_eq!(demo.audit(), 0);
    assert_eq!(demo.counter("saved_count"), 0);
}

/// `INCR` fails, but the rest of its transaction still stores a receipt. The page must not conclude
/// that a write has timed out, and is in the counter all the same.
#[test]
#[ignore = "starts a demo"]
fn an_increment_of_a_counter_that_is_no_number_counts_as_refused() {
    let demo = RunningDemo::start("");
    let leader = demo.leader();
    run_client(leader, "SET counter hello").success();

    demo.post(&format!("/clients/write/{leader}"));

    assert_eq!(demo.audit(), 0);
    assert_eq!(demo.counter("stored_unknown"), 0);
    assert_eq!(demo.counter("refused"), 1);
}

/// Lets the clients count for a while, and returns the counter once they have stopped.
fn count_and_pause(demo: &RunningDemo) -> u64 {
    demo.wait_for_more_increments();
    demo.post("/clients/pause");
    wait_until("all attempts have ended", || demo.counter("waiting") == 0);
    demo.audit();
    demo.counter("value")
}

fn assert_a_restart_is_refused_while_the_port_is_taken(demo: &RunningDemo, port: u16) {
    let _other_program = TcpListener::bind(("127.0.0.1", port)).unwrap();

    let refusal = format!("400 …port {port}; stop the program that uses it…");
    http::check(demo.page_port, &format!("POST /nodes/{port}/restart -> {refusal}"));
}

/// The default ports are fixed, so this runs in a network namespace.
#[test]
#[ignore = "starts three nodes"]
fn without_a_port_the_demo_moves_to_free_ones() {
    require!(have_network_namespace());

    // `$0` is the binary. A lone server takes the last of the three default ports.
    let steps = "ip link set lo up; \"$0\" server 8082 >&2 & \
                 until (: <>/dev/tcp/localhost/8082); do sleep 0.1; done 2>/dev/null; \
                 \"$0\" server --demo & \
                 until (: <>/dev/tcp/localhost/8092) && \"$0\" client localhost 8092 PUT a b; \
                 do sleep 0.1; done 2>/dev/null; \
                 kill $(jobs -p); wait";
    let mut command = command_from(format!("timeout 50 unshare -rn bash -c '{steps}'"));
    let output = run(command.arg(binary()), "");

    assert_has(&output.stdout, "OK\n");
}

#[test]
fn with_a_port_that_is_in_use_the_demo_says_how_to_choose_another() {
    let server = Server::start(&[]);

    let output = run(&mut kvstore(format!("server {} --demo", server.port)), "");

    output.expect(1, "", &format!("…port {} is in use…'server 9000 --demo'…", server.port));
}

/// A shell may have the variables of a real cluster. If the demo's nodes joined that cluster, it
/// could lose its majority when the demo deletes their data. Both modes read the variables in the
/// same way, and eventual mode starts sooner.
#[test]
fn the_demo_ignores_the_cluster_and_the_seeds_of_the_environment() {
    let real_node = Server::start(&["--cluster", "shop"]);
    let seed = format!("localhost:{}", real_node.port);
    let variables = [("KVSTORE_CLUSTER", "shop"), ("KVSTORE_PEER", &seed)];

    let demo = RunningDemo::start_with_variables("--eventual", &variables);

    let peers = run_client(demo.ports[0], "PEERS").success();
    assert_eq!(peers.matches("address=").count(), 2, "{peers}");
    assert_has(run_client(demo.ports[0], "INFO").success(), "cluster:demo");
}

#[test]
fn the_demo_joins_a_cluster_that_its_command_line_names() {
    let other_node = Server::start(&["--cluster", "lab"]);
    let options = format!("--eventual --cluster lab --peer localhost:{}", other_node.port);

    let demo = RunningDemo::start(&options);

    wait_until("the demo's nodes have joined", || {
        let peers = run_client(other_node.port, "PEERS").success();
        peers.matches("address=").count() == demo.ports.len()
    });
}

/// The demo hides the output of its nodes, so the supervisor has to warn. Port 0 then ends it.
#[test]
fn the_demo_warns_of_an_unknown_variable() {
    let output = run(kvstore("server 0 --demo").env("KVSTORE_TYPO", "data"), "");

    output.expect(2, "", "…unknown environment variable KVSTORE_TYPO…cannot be 0\n");
}

/// The supervisor always sets `KVSTORE_PORT` for its nodes, so listing it would mislead the user.
#[test]
fn the_error_of_a_node_does_not_list_the_variable_of_the_port() {
    let temp_dir = TempDir::new().unwrap();
    let mut command = kvstore("server --demo");
    command.env("TMPDIR", temp_dir.path());
    command.env("KVSTORE_PASSWORD_FILE", "/nonexistent");
    command.env("KVSTORE_PORT", free_ports(3).to_string());

    let output = run(&mut command, "");

    output.expect(1, "…", "…(the environment sets KVSTORE_PASSWORD_FILE)\n…");
}

/// The trace shows keys and values, and recording it costs time.
#[test]
fn a_node_without_fault_injection_has_no_trace() {
    let server = Server::start(&[]);

    http::check(server.port, "GET /trace -> 404 …--enable-fault-injection");
}

/// Among other writes, the page would replay the wrong entry.
#[test]
#[ignore = "starts a demo"]
fn a_single_write_that_still_waits_is_given_up_when_the_clients_resume() {
    let demo = RunningDemo::start("");
    let leader = demo.leader();
    let follower = demo.ports.into_iter().find(|port| *port != leader).unwrap();
    demo.post(&format!("/nodes/{follower}/pause"));
    demo.post("/clients/resume");

    // From then on, the last write to the paused node always has seconds left to wait.
    wait_until("a write has timed out", || demo.counter("unknown") > 0);
    demo.post("/clients/pause");

    let mut connection = RawConnection::connect(demo.page_port);
    connection.send(format!("POST /clients/write/{leader} HTTP/1.1\r\nHost: localhost\r\n\r\n"));
    let waiting = demo.counter("waiting");
    wait_until("one more write has ended", || demo.counter("waiting") < waiting);
    demo.post("/clients/resume");

    assert_has(http::read_response(&mut connection, "POST").text(), "pause the clients first");
}

#[test]
#[ignore = "waits for election timeouts"]
fn a_leader_that_is_cut_off_or_paused_loses_no_acknowledged_write() {
    let demo = RunningDemo::start("");
    demo.wait_for_more_increments();

    let isolated = demo.leader();
    demo.change_links(isolated, "cut");
    wait_until("its clients are left in doubt", || demo.counter("unknown") > 0);
    demo.wait_for_more_increments();

    // The cut is silent, so no follower has seen a connection close.
    for port in demo.ports {
        assert!(!demo.has_event(port, &json!({ "kind": "leader_disconnected" })), "{port}");
    }

    demo.change_links(isolated, "heal");
    let truncation = json!({ "kind": "truncated" });
    wait_until("its entries are replaced", || demo.has_event(isolated, &truncation));

    let paused = demo.leader();
    demo.post(&format!("/nodes/{paused}/pause"));
    assert_ne!(demo.leader(), paused);
    demo.wait_for_more_increments();
    demo.post(&format!("/nodes/{paused}/resume"));

    assert_eq!(demo.audit(), 0);
}

/// The page explains elections from the recorded faults, so it must learn of those that it has not
/// caused. A cut must also outlast the nodes, which forget it when they die.
#[test]
#[ignore = "starts three nodes"]
fn a_cut_made_on_a_node_is_recorded_and_survives_restarts() {
    let demo = RunningDemo::start("");
    let [first, second, _] = demo.ports;

    http::check(first, &format!("POST /links/localhost:{second}/silence -> 204"));
    wait_until("the cut is recorded", || demo.has_event(first, &json!({ "kind": "cut" })));

    for action in ["kill", "restart"] {
        demo.post(&format!("/nodes/{first}/{action}"));
        demo.post(&format!("/nodes/{second}/{action}"));
    }
    wait_until("the node is back", || demo.state()["nodes"][0]["process"] == "running");
    wait_until("it knows of the cut", || {
        let status = http::request(&mut RawConnection::connect(first), "GET /status.json").json();
        status["cut_peers"].as_array().is_some_and(|peers| peers.len() == 1)
    });
    assert_eq!(demo.state()["cuts"], json!([[first, second]]));
}

/// After `PARTITION *`, a node refuses to heal a single link.
#[test]
#[ignore = "starts three nodes"]
fn a_link_that_a_node_refuses_to_heal_is_reported_as_cut() {
    let demo = RunningDemo::start("--eventual");
    let [first, second, third] = demo.ports;
    let both_links = json!([[first, second], [first, third]]);
    RawConnection::connect(first).check("PARTITION * -> +OK");
    wait_until("the cuts are recorded", || demo.state()["cuts"] == both_links);

    demo.post(&format!("/links/{first}/{second}/heal"));

    wait_until("the link is reported as cut again", || demo.state()["cuts"] == both_links);
}

#[test]
#[ignore = "starts three nodes"]
fn a_partition_loses_acknowledged_writes_in_eventual_mode() {
    const LOSSES_AWAITED: u64 = 2;

    let demo = RunningDemo::start("--eventual");
    demo.wait_for_more_increments();
    assert_eq!(demo.state()["mode"], "eventual");
    let lost_before = demo.audit();

    demo.change_links(demo.ports[0], "cut");
    wait_until("increments are lost", || demo.counter("lost") >= lost_before + LOSSES_AWAITED);
    demo.change_links(demo.ports[0], "heal");

    // Each acknowledged increment is either in the counter or lost. An increment with an unknown
    // outcome may be in the counter too.
    wait_until("the numbers add up", || {
        let counter = demo.state()["counter"].take();
        let value = counter["value"].as_u64().unwrap();
        let lost = counter["lost"].as_u64().unwrap();
        let acknowledged = counter["acknowledged"].as_u64().unwrap();
        let unknown = counter["unknown"].as_u64().unwrap();
        (acknowledged..=acknowledged + unknown).contains(&(value + lost))
    });
}

#[test]
#[ignore = "starts three nodes"]
fn the_page_needs_the_password_of_the_nodes() {
    let password_file = temp_file_with("secret\n");
    let demo = RunningDemo::start(&format!("--password-file '{}'", password_file.path().display()));

    http::check(demo.page_port, &format!("POST /nodes/{}/kill -> 401", demo.ports[0]));

    // This is `default:secret`.
    let credentials = "Authorization: Basic ZGVmYXVsdDpzZWNyZXQ=";
    http::check(demo.page_port, &format!("POST /clients/resume | {credentials} -> 204"));

    let request = format!("GET /state.json | {credentials}");
    wait_until("the supervisor polls the nodes and increments the counter", || {
        let state = http::request(&mut RawConnection::connect(demo.page_port), &request).json();
        state["nodes"][0]["process"] == "running" && state["counter"]["value"].as_u64() > Some(0)
    });
}

#[cfg(unix)]
#[test]
#[ignore = "starts three nodes"]
fn the_demo_stops_even_a_paused_node_before_it_deletes_the_data() {
    let mut demo = RunningDemo::start("");
    demo.post(&format!("/nodes/{}/pause", demo.ports[1]));

    signal(demo.supervisor.0.id(), "TERM");

    let status = demo.supervisor.0.wait().unwrap();
    assert!(status.success());
    for port in demo.ports {
        assert!(TcpStream::connect(("127.0.0.1", port)).is_err(), "{port} is still open");
    }
    assert_eq!(fs::read_dir(&demo.temp_dir).unwrap().count(), 0);
}

fn assert_a_lab_counts_only_its_own_writes(demo: &RunningDemo) {
    let counter = demo.state()["counter"].take();
    let lab_start = counter["recent"].as_array().unwrap().last().unwrap()["id"].as_u64().unwrap();

    let request = format!("GET /state.json?lab_start={lab_start}");
    let state = http::request(&mut RawConnection::connect(demo.page_port), &request).json();

    let count_writes = |outcomes: &Value| -> u64 {
        let names = ["acknowledged", "unknown", "refused", "waiting"];
        names.iter().map(|name| outcomes[name].as_u64().unwrap()).sum()
    };
    assert_eq!(count_writes(&state["counter"]["lab"]), count_writes(&state["counter"]) - lab_start);
}

/// Any web site that the user visits can send requests to the demo's port.
fn assert_only_its_own_page_controls_its_own_nodes(demo: &RunningDemo) {
    let port = demo.ports[0];
    let peer = demo.ports[1];
    let stranger = demo.page_port;
    let transcript = format!(
        "POST /nodes/{port}/kill | Origin: http://evil.example -> 403
         POST /nodes/{port}/kill | Sec-Fetch-Site: cross-site -> 403
         POST /nodes/{port}/kill | Host: evil.example -> 403
         GET /state.json | Host: evil.example -> 403
         GET /nodes/{port}/kill -> 405
         POST /nodes/{port}/kill body -> 413
         POST /nodes/{port}/kill?if=leader -> 400 …accepts no query…
         POST /links/{port}/{peer}/cut?seconds=5 -> 400 …accepts no query…
         POST /nodes/{port}/explode -> 404
         POST /nodes/{stranger}/kill -> 404
         POST /clients/write/{port} -> 400 …pause the clients first…
         POST /clients/write/{stranger} -> 404
         POST /labs/1/solved | Origin: http://evil.example -> 403
         POST /labs/256/solved -> 404
         POST /links/{port}/{port}/cut -> 404"
    );
    http::check(demo.page_port, &transcript);

    // A node has no such route.
    http::check(port, &format!("POST /nodes/{port}/kill -> 404"));

    // The page replays the recorded actions, so one without an effect must not be recorded.
    demo.post(&format!("/nodes/{port}/restart"));
    demo.post(&format!("/nodes/{port}/resume"));
    for kind in ["kill", "cut", "restart", "resume"] {
        assert!(!demo.has_event(port, &json!({ "kind": kind })), "a {kind} was recorded");
    }
}
