//! A socket that has connected to itself counts as refused, and leaves its port free.
//!
//! Linux picks the local port of a connection from a range. If it picks the closed port that is
//! being dialed, the socket connects to itself. That takes thousands of attempts, so each test has
//! a network of its own, in which the range is that one port.

use std::process::Command;

use crate::common::{Output, binary, have_network_namespace, have_privilege, require, run};

/// Nothing listens on this port, and it is the local port of every outbound connection.
const PORT: u16 = 8081;

#[test]
fn a_tool_does_not_take_its_own_request_for_a_reply() {
    require!(can_choose_local_port());

    for (tool, arguments) in [("client", "SET k v"), ("export", ""), ("bench", "")] {
        let script = format!("kvstore {tool} 127.0.0.1:{PORT} {arguments}");

        run_in_own_network(&script).expect(1, "…", "…cannot connect to …: Connection refused…");
    }
}

/// An ordinary close would keep the port occupied for a minute.
#[test]
fn a_server_can_start_on_the_port_that_a_client_has_just_tried() {
    require!(can_choose_local_port());
    let script = format!("kvstore client 127.0.0.1:{PORT} PING; kvstore server {PORT} --check");

    run_in_own_network(&script).expect(0, "…", "…Connection refused…");
}

/// A node keeps dialing a peer that is down. If it took that port, the peer could not return.
#[test]
fn a_node_leaves_the_port_of_a_stopped_peer_free() {
    require!(can_choose_local_port());

    // A Raft node that is founding a cluster asks its seeds over separate connections.
    for options in ["", "--raft --bootstrap-expect 2 --data-dir data"] {
        let script = format!(
            "kvstore server 8080 --peer 127.0.0.1:{PORT} {options} >log 2>&1 &
             until grep -qs 'peer .* is not listening yet' log; do sleep 0.1; done
             kvstore server {PORT} --check"
        );

        run_in_own_network(&script).success();
    }
}

/// When it starts, the node on port 8080 dials the next two ports for nodes to join.
#[test]
fn the_server_script_leaves_the_ports_that_it_probes_free() {
    require!(can_choose_local_port());
    let script = format!(
        "STARTED_BY_SCRIPT=yes \"$BINARY\" server 8080 >log 2>&1 &
         until grep -qs 'Server started' log; do sleep 0.1; done
         kvstore server {PORT} --check"
    );

    run_in_own_network(&script).success();
}

fn can_choose_local_port() -> bool {
    have_network_namespace()
        && have_privilege("choose the local ports", &mut command_in_own_network("true"))
}

/// Runs a shell script in a temporary folder. The script can call the binary as `kvstore`.
fn run_in_own_network(script: &str) -> Output {
    let folder = tempfile::tempdir().unwrap();
    run(command_in_own_network(script).current_dir(folder.path()), "")
}

fn command_in_own_network(script: &str) -> Command {
    let script = format!(
        "ip link set lo up && echo {PORT} {PORT} >/proc/sys/net/ipv4/ip_local_port_range || exit
         kvstore() {{ \"$BINARY\" \"$@\"; }}
         {script}"
    );

    // In a PID namespace, the nodes end together with the script.
    let mut command = Command::new("timeout");
    command.args(["--signal=KILL", "60", "unshare", "-rnpf", "--kill-child", "sh", "-c", &script]);
    command.env("BINARY", binary());
    command
}
