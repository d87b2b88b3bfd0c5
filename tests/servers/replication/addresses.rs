//! Unusual addresses: a link-local IPv6 address works, so does a `localhost` that does not resolve,
//! a node recognizes its own host name, and a password in an address is never printed.
//!
//! Redis clients accept URLs such as `redis://user:password@host:port`. This store refuses
//! them. If its error repeated the address, the password would end up in logs and bug reports.

use std::fs;
use std::path::Path;
use std::process::Command;

use kvstore::client::Client;

use crate::common::network::Network;
use crate::common::{
    FAULT_INJECTION, Node, Output, Server, assert_like, binary, command_from, have,
    have_network_namespace, have_privilege, kvstore, query, require, run, run_kvstore, split_args,
    wait_for_text, wait_until_ready,
};

/// Ways to put a password into an address. Each password contains `hunter`.
const ADDRESSES_WITH_PASSWORDS: [&str; 5] = [
    "redis://user:hunter2@localhost:1",
    "redis://:2@hunter,2@localhost:1",
    "user:hunter,2@localhost:1",
    "redis://localhost:1?password=hunter2",
    "localhost/?password=hunter:1",
];

/// A node on 127.0.0.1 advertises `localhost`, even if its user never names that host.
#[test]
fn clients_and_peers_reach_localhost_even_if_it_does_not_resolve() {
    // The mounts and the ports are private to these namespaces, which reach no name server.
    let isolated = "timeout --signal=KILL 30 unshare -rnmpf --kill-child sh -c";
    let hide_name = "mount --bind /dev/null /etc/hosts \
                     && mount --bind /dev/null /etc/nsswitch.conf && ! getent hosts localhost";
    let mut probe = command_from(format!("{isolated} '{hide_name}'"));
    require!(have_network_namespace() && have_privilege("hide the name localhost", &mut probe));

    // `$0` is the binary.
    let steps = "ip link set lo up; \
                 \"$0\" server 9000 >&2 & \"$0\" server 9001 --peer 127.0.0.1:9000 >&2 & \
                 until \"$0\" client 127.0.0.1:9000 PEERS | grep -q state=live; \
                 do sleep 0.1; done; \
                 until \"$0\" client 127.0.0.1:9000 SET colour blue >&2; do sleep 0.1; done; \
                 until \"$0\" client localhost:9001 GET colour | grep blue; do sleep 0.1; done";
    let output = run(command_from(format!("{isolated} '{hide_name}; {steps}'")).arg(binary()), "");

    assert_eq!(output.stdout, "blue\n", "{output:?}");
}

/// Debian maps a machine's own name to 127.0.1.1, where the node does not listen. If every node has
/// the same seeds, each would wait for itself. An operator who lists all machines in `/etc/hosts`
/// adds the address on which the node does listen.
#[test]
fn a_node_does_not_wait_for_its_own_host_name_in_either_mode() {
    require!(have("unshare", "util-linux") && have("hostname", "hostname"));
    let directory = tempfile::tempdir().unwrap();
    let hosts = directory.path().join("hosts");

    for listening_line in ["", "127.0.0.1 kv1\n"] {
        fs::write(&hosts, format!("127.0.0.1 localhost\n127.0.1.1 kv1\n{listening_line}")).unwrap();
        require!(have_privilege("name a machine", &mut on_machine_kv1(&hosts, Path::new("true"))));

        let raft_node = || Node::raft().with(&["--bootstrap-expect=2"]);
        for [a, b] in [[Node::memory(), Node::memory()], [raft_node(), raft_node()]] {
            let own_seed = format!("--peer=kv1:{}", a.port);
            let program = on_machine_kv1(&hosts, binary());

            let a = a.with_program(program).with(&[&own_seed]).peer(b.port).start();
            let _b = b.peer(a.port).start();

            wait_until_ready(&a);
        }
    }
}

/// Returns a command that runs `program` with the host name `kv1`, and `hosts` as `/etc/hosts`.
fn on_machine_kv1(hosts: &Path, program: &Path) -> Command {
    let script = "mount --bind \"$0\" /etc/hosts && hostname kv1 && exec \"$@\"";
    let mut command = command_from("unshare --map-root-user --mount --uts sh -c");
    command.arg(script).arg(hosts).arg(program);
    command
}

/// A link-local address such as `fe80::1%peers` is usable only together with the name of its
/// interface. If A dropped that name from the address that B advertises, it could not dial B.
#[test]
fn clients_and_peers_reach_a_node_at_a_link_local_address() {
    let Some(network) = Network::create(2) else { return };
    let a = start_at_link_local_address(&network, 0, "fe80::1");
    let _b = start_at_link_local_address(&network, 1, "fe80::2");
    a.wait_for_log("is live");

    // The client accepts the host with or without brackets.
    wait_for_text("OK", || query_from_first_machine(&network, "fe80::1%peers", "SET name Dylan"));
    wait_for_text("Dylan", || query_from_first_machine(&network, "[fe80::2%peers]", "GET name"));
}

#[test]
fn no_option_repeats_a_password_in_an_address() {
    let commands = [
        "",
        "server",
        "server 0 --peer",
        "server 0 --advertise",
        "server 0 --bind",
        "client",
        "client --also",
        "export localhost 1",
        "bench --compare",
    ];

    for command in commands {
        for address in ADDRESSES_WITH_PASSWORDS {
            let output = run(kvstore(command).arg(address), "");

            assert_eq!(output.code, Some(2), "{command} {address}");
            assert_no_password(&output);
        }
    }
}

#[test]
fn a_password_in_a_variable_appears_neither_in_an_error_nor_in_the_help() {
    for address in ADDRESSES_WITH_PASSWORDS {
        let error = run(kvstore("server 0").env("KVSTORE_PEER", address), "");
        error.expect(2, "", "…KVSTORE_PEER (from the environment)…not HOST:PORT…");
        assert_no_password(&error);

        let help = run(kvstore("server --help").env("KVSTORE_PEER", address), "");
        assert_no_password(&help);
    }
}

#[test]
fn the_error_for_a_url_says_where_the_password_belongs() {
    let output = run_kvstore("server 0 --peer redis://user:hunter2@localhost:1");

    output.expect(2, "", "…invalid value 'redis://***'…--password-file FILE…");
}

#[test]
fn no_command_repeats_a_password_in_an_address() {
    for node in [Node::memory(), Node::raft().with(&["--election-timeout=100"])] {
        let node = node.with(&[FAULT_INJECTION]).start();

        for command in ["PEER FORGET", "PARTITION"] {
            let reply = query(&node, &format!("{command} {}", ADDRESSES_WITH_PASSWORDS[0]));
            assert_like(reply, "ERR …'redis://***'…");
        }
        assert!(!node.log().contains("hunter"), "{}", node.log());
    }
}

#[test]
fn the_library_does_not_repeat_a_password_in_an_address() {
    // This is not a URL, and it does not end in a port, so nothing is looked up or dialed.
    let error = Client::connect("user:hunter2@localhost").unwrap_err();

    assert_like(error.to_string(), "cannot connect to ***: …");
}

/// Asserts that a process has printed none of the passwords in [`ADDRESSES_WITH_PASSWORDS`].
#[track_caller]
fn assert_no_password(output: &Output) {
    let printed = format!("{}{}", output.stdout, output.stderr);
    assert!(!printed.contains("hunter"), "{printed}");
}

/// Gives `machine` the link-local address `ip`, and starts a node there whose seed is `fe80::1`.
/// Each machine has its own network namespace, so the port can be fixed.
fn start_at_link_local_address(network: &Network, machine: usize, ip: &str) -> Server {
    // Each machine's interface to the other one is called `peers`.
    let add_address = format!("address add {ip}/64 dev peers nodad");
    run(network.run_on(machine, Path::new("ip")).args(split_args(&add_address)), "").success();

    let host = format!("{ip}%peers");
    let mut server = network.run_on(machine, binary());
    server.args(["server", "7000", "--insecure", "--bind", &host]);
    server.args(["--advertise", &format!("[{host}]:7000"), "--peer", "[fe80::1%peers]:7000"]);
    Server::spawn(server).expect("start the server")
}

/// Sends `command` to the node at `host` with `kvstore client`, and returns what the client prints.
fn query_from_first_machine(network: &Network, host: &str, command: &str) -> String {
    let mut client = network.run_on(0, binary());
    client.args(["client", host, "7000"]).args(split_args(command));
    run(&mut client, "").stdout
}
