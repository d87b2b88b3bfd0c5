//! At a terminal, the server and the client say what to do next. These tests follow that advice. A
//! program that reads a pipe gets none that only a person could follow.

use std::fs;
use std::net::TcpStream;
use std::process::Command;

use tempfile::TempDir;

use super::terminal_log::start_server;
use crate::common::{
    RawConnection, Server, Terminal, assert_has, assert_lacks_message, binary, folder_with_scripts,
    free_ports, kvstore, run, run_client, shell_quote, wait_until,
};

const HOW_TO_STOP: &str = "To stop one node, send it SHUTDOWN from another terminal: ";
const HOW_TO_RESTART: &str = "If yours has stopped, restart it with the same options; with \
                              --nodes, press Enter in its terminal";
const NOT_RUN: &str = "That was not run";
const HOW_TO_SIGN_IN: &str = "In a browser, sign in as the user ";
const HOW_TO_AUTHENTICATE: &str = "at this prompt, type AUTH <password>";

/// A plain new server on the stopped node's port would be empty, and the write would seem lost.
#[test]
fn the_advice_stops_one_node_of_a_local_cluster_and_brings_it_back_with_its_data() {
    let port = free_ports(3);
    let scripts = folder_with_scripts();
    let mut cluster = start_server("", &format!("{port} --nodes 3"));
    cluster.wait_for(HOW_TO_STOP);
    cluster.wait_for("SHUTDOWN\n");
    let (_, stop_command) = cluster.shown.split_once(HOW_TO_STOP).unwrap();
    let mut prompt = Terminal::start_kvstore(&format!("client localhost {port}"));
    prompt.enter("PUT name Dylan");
    prompt.wait_for("Response: OK");

    let mut shell = Command::new("sh");
    run(shell.args(["-c", stop_command]).current_dir(&scripts), "").expect(0, "OK\n", "");
    cluster.wait_for("To restart it, press Enter");

    prompt.enter("GET name");
    prompt.wait_for(HOW_TO_RESTART);
    assert_has(run_client(port, "GET name").stderr, HOW_TO_RESTART);

    cluster.type_line("");
    wait_until("the node is back", || run_client(port, "GET name").stdout == "Dylan\n");
}

/// The user has forgotten the cluster, and takes its terminal for a shell.
#[test]
fn text_that_is_typed_at_a_local_cluster_gets_a_hint_and_counts_as_enter() {
    for options in ["--nodes 2", "--demo --eventual"] {
        let port = free_ports(3);
        let temp_dir = TempDir::new().unwrap();
        let variables = format!("TMPDIR={}", shell_quote(temp_dir.path().display()));
        let mut cluster = start_server(&variables, &format!("{port} {options}"));
        cluster.wait_for("Server started on ports");

        for line in ["", "  ", "./run_server.sh 9000"] {
            run_client(port, "SHUTDOWN").success();
            cluster.wait_for("To restart it, press Enter");
            assert_lacks_message(&cluster.shown, "src/full/tools", NOT_RUN);

            cluster.type_line(line);
            wait_until("the node is back", || run_client(port, "PING").stdout == "PONG\n");
        }

        cluster.wait_for(NOT_RUN);
        cluster.wait_for("stop the cluster with Ctrl-C\n");
    }
}

/// Ctrl-C signals the whole process group, unlike the `kill` with which other tests stop the demo.
#[test]
fn ctrl_c_stops_the_demo_after_enter_has_restarted_a_node_and_deletes_its_data() {
    const CTRL_C: &str = "\x03";

    let first_port = free_ports(3);
    let temp_dir = TempDir::new().unwrap();
    let mut demo = Terminal::start(&format!(
        "exec env TMPDIR={} {} server {first_port} --demo --eventual",
        shell_quote(temp_dir.path().display()),
        shell_quote(binary().display())
    ));
    demo.wait_for("Open http://localhost:");

    run_client(first_port, "SHUTDOWN").success();
    demo.wait_for("To restart it, press Enter");
    demo.type_line("");
    wait_until("the node is back", || run_client(first_port, "PING").stdout == "PONG\n");

    demo.type_keys(CTRL_C);
    demo.finish();

    for port in first_port..first_port + 3 {
        assert!(TcpStream::connect(("127.0.0.1", port)).is_err(), "{port} is still open");
    }
    assert_eq!(fs::read_dir(&temp_dir).unwrap().count(), 0);
}

/// At a terminal, Ctrl-D ends only one read, and not the input.
#[test]
fn enter_restarts_a_node_after_ctrl_d() {
    const CTRL_D: &str = "\x04";

    let port = free_ports(2);
    let mut cluster = start_server("", &format!("{port} --nodes 2"));
    cluster.wait_for("Server started on ports");
    cluster.type_keys(CTRL_D);
    run_client(port, "SHUTDOWN").success();
    cluster.wait_for("To restart it, press Enter");

    cluster.type_line("");

    cluster.wait_for(&format!("Server started on port {port}"));
}

#[test]
fn a_piped_line_restarts_a_node_without_a_hint() {
    let port = free_ports(2);
    let program = shell_quote(binary().display());
    let mut cluster = Terminal::start(&format!("cat | {program} server {port} --nodes 2"));
    cluster.wait_for("Server started on ports");
    run_client(port, "SHUTDOWN").success();
    cluster.wait_for("To restart it, press Enter");

    cluster.type_line("restart");
    wait_until("the node is back", || run_client(port, "PING").stdout == "PONG\n");

    // A hint would come before this later line.
    run_client(port, "SHUTDOWN").success();
    cluster.wait_for("To restart it, press Enter");
    assert_lacks_message(&cluster.shown, "src/full/tools", NOT_RUN);
}

#[test]
fn a_second_local_cluster_on_the_same_ports_says_how_to_stop_the_first() {
    let args = format!("{} --nodes 2", free_ports(2));
    let mut cluster = start_server("", &args);
    cluster.wait_for("Server started on ports");

    let output = run(&mut kvstore(format!("server {args}")), "");

    output.expect(1, "", "…is in use…press Ctrl-C in its terminal to stop it, or Enter…");
}

/// The supervisor ends with its last node, so Enter would reach the shell.
#[test]
fn the_exit_of_the_last_node_does_not_advise_enter() {
    for (options, node_count) in [("--nodes 2", 2), ("--demo --eventual", 3)] {
        let first_port = free_ports(node_count);
        let last_port = first_port + node_count - 1;
        let temp_dir = TempDir::new().unwrap();
        let variables = format!("TMPDIR={}", shell_quote(temp_dir.path().display()));
        let mut cluster = start_server(&variables, &format!("{first_port} {options}"));
        cluster.wait_for("Server started on ports");
        for port in first_port..last_port {
            run_client(port, "SHUTDOWN").success();
            cluster.wait_for(&format!("{port} | stopped (exit status: 0). To restart it"));
        }

        run_client(last_port, "SHUTDOWN").success();

        assert_has(cluster.finish(), &format!("{last_port} | stopped (exit status: 0)\n"));
    }
}

#[test]
fn a_server_with_a_password_names_the_user_that_its_page_accepts() {
    // This is `default:secret` in Base64.
    const REQUEST: &str = "GET / HTTP/1.0\r\nAuthorization: Basic ZGVmYXVsdDpzZWNyZXQ=\r\n\r\n";

    for options in ["", "--nodes 2", "--demo --eventual"] {
        let port = free_ports(3);
        let temp_dir = TempDir::new().unwrap();
        let variables =
            format!("KVSTORE_PASSWORD=secret TMPDIR={}", shell_quote(temp_dir.path().display()));

        let mut server = start_server(&variables, &format!("{port} {options}"));

        server.wait_for(&format!("{HOW_TO_SIGN_IN}\"default\"\n"));
        assert_has(RawConnection::connect(port).send_and_read_to_end(REQUEST), "HTTP/1.1 200");
    }
}

#[test]
fn a_server_gives_no_advice_that_does_not_apply() {
    for (variables, options) in [
        ("", ""),
        ("", "--demo --eventual"),
        ("KVSTORE_PASSWORD=secret", "2>&1 | cat"),
        ("KVSTORE_PASSWORD=secret", "--nodes 2 2>&1 | cat"),
    ] {
        let port = free_ports(3);
        let temp_dir = TempDir::new().unwrap();
        let variables = format!("{variables} TMPDIR={}", shell_quote(temp_dir.path().display()));
        let mut server = start_server(&variables, &format!("{port} {options}"));
        server.wait_for("\nServer started");

        // The advice goes to stderr, so wait for a later line there.
        let mut client = kvstore(format!("client localhost {port} SHUTDOWN"));
        if variables.contains("KVSTORE_PASSWORD") {
            client.env("KVSTORE_PASSWORD", "secret");
        }
        run(&mut client, "").success();
        server.wait_for("stopped ");

        assert_lacks_message(&server.shown, "src/full/tools", HOW_TO_STOP);
        assert_lacks_message(&server.shown, "src/full/tools", HOW_TO_SIGN_IN);
    }
}

/// The user takes the client's prompt for the shell.
#[test]
fn only_the_prompt_says_how_to_run_a_program() {
    const HOW_TO_RUN: &str = "To run a program, QUIT or use another terminal";

    let server = Server::start(&[]);
    let client_args = format!("client localhost {}", server.port);
    let mut prompt = Terminal::start_kvstore(&client_args);

    for line in ["./run_server.sh", "./run_server.sh --demo", "./run_client.sh localhost 8080"] {
        prompt.enter(line);
        prompt.wait_for(HOW_TO_RUN);

        let piped = run(&mut kvstore(&client_args), format!("{line}\n")).stdout;
        assert_has(&piped, "Unknown command");
        assert_lacks_message(piped, "src/full/tools", HOW_TO_RUN);
    }
}

#[test]
fn only_the_prompt_advises_auth() {
    let server = Server::with_password("secret", &[]);
    let client_args = format!("client localhost {}", server.port);

    for options in ["", "--database 3"] {
        let mut prompt = Terminal::start_kvstore(&format!("{client_args} {options}"));
        prompt.enter("PUT name Dylan");
        prompt.wait_for(HOW_TO_AUTHENTICATE);
        prompt.enter("AUTH secret");
        prompt.enter("GET name");
        prompt.wait_for("Value: NOT_FOUND");
    }

    let single_command = Terminal::start_kvstore(&format!("{client_args} GET name")).finish();
    let piped = run(&mut kvstore(&client_args), "GET name\n").stderr;
    for output in [single_command, piped] {
        assert_has(&output, "Authentication required");
        assert_lacks_message(output, "src/full/tools", HOW_TO_AUTHENTICATE);
    }
}
