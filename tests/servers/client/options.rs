//! The options of `kvstore client`, the ways to name a server, and options that are set in the
//! environment. The unit tests of `src/full/cli/server_name.rs` have the cases that need a host
//! name or the default port.

use std::process::Command;

use super::mocks::{start_mock_that_always_replies, start_mock_that_replies_and_closes};
use crate::common::{
    Node, Output, Server, assert_like, free_port, kvstore, run, run_client, run_kvstore,
    start_and_connect,
};

#[test]
fn every_tool_accepts_every_way_to_name_a_server() {
    let (server, mut connection) = start_and_connect(&[]);
    connection.set("colour", "blue");
    let port = server.port;

    for name in [
        format!("127.0.0.1:{port}"),
        format!("-h 127.0.0.1 -p {port}"),
        format!("-p {port}"),
        format!("{port}"),
        format!("127.0.0.1 --timeout 20 {port}"),
    ] {
        run_kvstore(format!("client {name} GET colour")).expect(0, "blue\n", "");
        run_kvstore(format!("export {name}")).expect(0, "…blue…", "…exported 1 key…");
    }

    // A closed port shows which address is dialed, without running a benchmark.
    let closed = free_port();
    for name in [format!("127.0.0.1:{closed}"), format!("-h 127.0.0.1 -p {closed}")] {
        let message = format!("…cannot connect to 127.0.0.1:{closed}…");
        run_kvstore(format!("bench {name}")).expect(1, "", &message);
    }

    // The colons of an IPv6 address do not introduce a port.
    let message = format!("…cannot connect to [::1]:{closed}…");
    run_kvstore(format!("client ::1 {closed} PING")).expect(1, "", &message);
}

#[test]
fn a_command_and_a_number_are_no_host_and_port() {
    let server = Server::start(&[]);
    let port = server.port.to_string();

    for (command, output) in [("PUT 1 x", "OK\n"), ("GET 1", "x\n"), ("--raw GET 1", "x")] {
        let mut client = kvstore(format!("client {command}"));
        run(client.env("KVSTORE_PORT", &port), "").expect(0, output, "");
    }
}

#[test]
fn a_command_in_one_argument_gets_advice_about_the_quotes() {
    let server = Server::start(&[]);
    let port = server.port;

    for name in [format!("localhost {port}"), format!("localhost:{port}"), format!("{port}")] {
        let output = run(kvstore(format!("client {name}")).arg("GET age"), "");

        output.expect(1, "", "…'GET age'…without quotes around the whole command…");
    }
}

/// `-h` is also the option for the host, as in `redis-cli`.
#[test]
fn only_a_bare_h_prints_the_help() {
    for tool in ["client", "export", "bench"] {
        run_kvstore(format!("{tool} -h")).expect(0, "…Usage:…", "");
        run_kvstore(format!("{tool} -h -p 1")).expect(2, "…", "…-h needs a host…");
        run_kvstore(format!("-h localhost {tool}")).expect(2, "", "…after the subcommand…");
    }
}

#[test]
fn a_database_applies_to_a_command_and_to_a_script() {
    let (server, mut connection) = start_and_connect(&[]);

    run_with_input(&server, "--database 3 PUT a 1", "").expect(0, "OK\n", "");
    run_with_input(&server, "-n 3", "PUT b 2\n").expect(0, "Response: OK\n", "");
    run_with_input(&server, "--database 16 PUT c 3", "").expect(2, "", "…rejected SELECT 16…");

    connection.check("DBSIZE; SELECT 3; MGET a b -> :0; +OK; ['1', '2']");
}

/// With a database, the error is the reply to the client's own `SELECT` instead of to the command.
#[test]
fn a_database_does_not_change_the_error_of_a_server_that_refuses_everything() {
    let protected = Server::with_password("secret", &[]);
    let full = start_mock_that_always_replies("-ERR max number of clients reached");
    let starting = start_mock_that_always_replies("-LOADING reading the data");

    for (address, message) in [
        (protected.address(), "…Pass --password-file FILE…"),
        (full, "Error: max number of clients reached\n…"),
        (starting, "Error: the server is starting, try again soon: reading the data\n…"),
    ] {
        for (command, input) in [("GET k", ""), ("", "GET a\nGET b\n")] {
            let without = run(&mut kvstore(format!("client {address} {command}")), input);
            without.expect(1, "", message);

            let with = run(&mut kvstore(format!("client -n 3 {address} {command}")), input);
            with.expect(1, "", &without.stderr);
        }
    }
}

#[test]
fn a_server_that_refuses_to_select_the_database_for_now_is_skipped() {
    let starting = start_mock_that_replies_and_closes("-LOADING reading the data");
    let (server, mut connection) = start_and_connect(&[]);

    let also = server.address();
    run_kvstore(format!("client -n 3 {starting} --also {also} PUT k v")).expect(0, "OK\n", "");

    connection.check("DBSIZE; SELECT 3; GET k -> :0; +OK; 'v'");
}

/// A command must not reach database 0 while the password keeps the client from selecting another.
#[test]
fn a_database_is_selected_once_the_input_has_given_the_password() {
    let server = Server::with_password("secret", &[]);

    run_with_input(&server, "-n 3", "PUT early 1\n").expect(1, "", "Error: Authentication req…");

    let script = "AUTH secret\nPUT late 1\n";
    run_with_input(&server, "-n 3", script).expect(0, "Response: OK\nResponse: OK\n", "");

    server.connect().check("AUTH secret; DBSIZE; SELECT 3; KEYS * -> +OK; :0; +OK; ['late']");
}

#[test]
fn a_database_that_is_rejected_after_auth_exits_with_2() {
    let server = Server::with_password("secret", &[]);
    let address = server.address();

    for (command, input) in [("AUTH secret", ""), ("", "AUTH secret\nPUT k v\n")] {
        let output = run(&mut kvstore(format!("client -n 99 {address} {command}")), input);
        output.expect(2, "", "Error: … rejected SELECT 99: DB index is out of range\n");
    }
}

#[test]
fn a_value_passes_through_stdin_and_stdout_unchanged() {
    let server = Server::start(&[]);
    let all_bytes: Vec<u8> = (0..=255).collect();

    for value in [&all_bytes[..], b"line\n", b""] {
        run_with_input(&server, "--stdin PUT k", value).expect(0, "OK\n", "");

        // `Output` would replace the bytes that are not UTF-8.
        let output = command_for(&server, "--raw GET k").output().unwrap();
        assert_eq!(output.stdout, value);
    }

    // The exit code tells a missing key from an empty value.
    run_with_input(&server, "--raw GET missing", "").expect(1, "", "NOT_FOUND\n");
}

#[test]
fn an_option_that_does_not_fit_the_command_is_a_usage_error() {
    let server = Server::start(&[]);

    for args in ["-x PUT k other", "-x", "--raw", "--salvage GET k"] {
        run_with_input(&server, args, "value").expect(2, "", "…");
    }
}

/// The client finds the keys with a glob pattern, in which `*` and `[` have a special meaning.
#[test]
fn a_prefix_is_plain_bytes_and_only_its_keys_are_deleted() {
    let (server, mut connection) = start_and_connect(&[]);
    let glob_prefix = "a*[1]\\ ";
    for number in 0..250 {
        connection.set(format!("{glob_prefix}{number}"), "v");
    }
    // A prefix of this length does not fit into a glob pattern, which has at most 1,024 bytes.
    // Each `*` takes two of those, because it is escaped.
    let long = "*".repeat(2_000);
    for key in ["ab1 0", "a*", &format!("{long}1"), &format!("{long}2")] {
        connection.set(key, "v");
    }

    delete_prefix(&server, "--database 1", "a").expect(0, "0\n", "");
    delete_prefix(&server, "", glob_prefix).expect(0, "250\n", "");
    delete_prefix(&server, "", &format!("{long}1")).expect(0, "1\n", "");
    delete_prefix(&server, "", "").expect(2, "", "…is empty…");

    connection.check("DBSIZE -> :3");
}

#[test]
fn options_come_from_the_environment_too_and_empty_is_unset() {
    let data_dir = tempfile::tempdir().unwrap();

    let server = Node::memory()
        .env("KVSTORE_MAX_CONNECTIONS", "7")
        .env("KVSTORE_DATA_DIR", data_dir.path())
        .env("KVSTORE_FSYNC", "never")
        .env("KVSTORE_SALVAGE", "0")
        .env("KVSTORE_BIND", "")
        .env("RUST_LOG", "")
        // Kubernetes sets such a value if a service is named `kvstore`. It counts as unset too.
        .env("KVSTORE_PORT", "tcp://10.0.0.1:80")
        .start();

    server.wait_for_log("listening on 127.0.0.1");
    run_client(server.port, "CONFIG GET maxclients").expect(0, "maxclients\n7\n", "");
    assert_eq!(server.connect().info("fsync_policy"), "never");
}

#[test]
fn a_flag_in_the_environment_may_be_a_digit_or_a_word() {
    for value in ["1", "true", "0", "false"] {
        let server = Node::memory().env("KVSTORE_INSECURE", value).start();
        server.connect().check("PING -> +PONG");
    }
}

#[test]
fn the_port_comes_from_the_environment_too() {
    let port = free_port();
    // The server prints its port, and then exits because it cannot create this directory.
    let mut server = kvstore("server --data-dir /dev/null/none");

    let output = run(server.env("KVSTORE_PORT", port.to_string()), "");

    assert_like(output.stdout, format!("…port {port}…"));
}

/// One `DEL` has at most 1 MiB of keys.
#[test]
fn a_page_of_long_keys_is_deleted_in_several_requests() {
    const KEY_COUNT: usize = 20;
    const PADDING_BYTES: usize = 60_000;

    let server = Server::start(&[]);
    let mut connection = server.connect();
    for number in 0..KEY_COUNT {
        connection.set(format!("k{number}{}", ".".repeat(PADDING_BYTES)), "v");
    }

    delete_prefix(&server, "", "k").expect(0, &format!("{KEY_COUNT}\n"), "");
    connection.check("DBSIZE -> :0");
}

/// Returns a command that runs `kvstore client` with `args`, and names `server` as `host:port`.
fn command_for(server: &Server, args: &str) -> Command {
    kvstore(format!("client localhost:{} {args}", server.port))
}

/// Runs the command of [`command_for`] with `input` on its standard input.
fn run_with_input(server: &Server, args: &str, input: impl AsRef<[u8]>) -> Output {
    run(&mut command_for(server, args), input)
}

/// Runs `kvstore client --delete-prefix`, with `options` in front.
fn delete_prefix(server: &Server, options: &str, prefix: &str) -> Output {
    run(command_for(server, options).args(["--delete-prefix", prefix]), "")
}
