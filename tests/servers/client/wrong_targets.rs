//! A tool changes only the server and the database that the user means, wherever the options stand
//! and whatever the environment has.

use crate::common::{Server, free_port, kvstore, run, run_client, start_and_connect};

#[test]
fn an_option_after_the_command_changes_nothing() {
    let (server, mut connection) = start_and_connect(&[]);
    connection.set("b", "kept");

    for command in ["DEL b -n 3", "DEL b --database=3", "PUT b v -p9000", "SET b --stdin"] {
        run_client(server.port, command).expect(2, "", "…Put options before the command…");
        connection.expect_value("b", "kept");
    }

    for command in ["SET flag -n", "SET t -5", "-- PUT b -n 3"] {
        run_client(server.port, command).expect(0, "OK\n", "");
    }
    connection.check("MGET flag t b -> ['-n', '-5', '-n 3']");
}

#[test]
fn the_tools_find_the_local_server_at_the_port_of_its_variable() {
    let (server, mut connection) = start_and_connect(&[]);
    connection.set("colour", "blue");
    let port = server.port.to_string();

    for args in ["client GET colour", "client localhost GET colour", "export -h 127.0.0.1"] {
        run(kvstore(args).env("KVSTORE_PORT", &port), "").expect(0, "…blue…", "…");
    }

    // An invalid port is no reason to try the default one, but the command line overrides it.
    for (args, code) in [("client PING", 2), ("client --help", 0), (&format!("export {port}"), 0)] {
        run(kvstore(args).env("KVSTORE_PORT", "eighty"), "").expect(code, "…", "…");
    }
}

/// The user means to empty a trial server that is down. The variable lists the real cluster.
#[test]
fn a_named_server_fails_over_to_the_variable_only_if_that_lists_it() {
    let real = Server::start(&[]);
    let down = free_port();

    for (listed, code, value) in
        [(real.address(), 1, "'new'"), (format!("127.0.0.1:{down},{}", real.address()), 0, "nil")]
    {
        for (command, input) in [("FLUSHALL", ""), ("", "FLUSHALL\n"), ("--delete-prefix o", "")] {
            real.connect().set("order", "new");

            let mut client = kvstore(format!("client localhost:{down} {command}"));
            run(client.env("KVSTORE_ALSO", &listed), input).expect(code, "…", "…");

            real.connect().check(&format!("GET order -> {value}"));
        }
    }
}

#[test]
fn the_variable_of_the_port_names_a_server_too() {
    let (real, mut connection) = start_and_connect(&[]);
    connection.set("order", "new");

    let mut client = kvstore("client FLUSHALL");
    client.env("KVSTORE_PORT", free_port().to_string()).env("KVSTORE_ALSO", real.address());

    run(&mut client, "").expect(1, "", "…cannot connect…");
    connection.expect_value("order", "new");
}
