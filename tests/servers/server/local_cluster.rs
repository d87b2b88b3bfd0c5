//! `--nodes` and `--demo` run a cluster in one terminal. A supervisor starts one process for each
//! node, so a node can fail and restart alone, and all of them end with the supervisor.

use std::fs;
use std::io::Write;
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::thread;

use tempfile::TempDir;

use crate::common::{
    ChildGuard, RawConnection, Server, Terminal, assert_has, assert_lacks_message, assert_like,
    binary, free_ports, have, http, kvstore, lines_of, replicate, require, run, run_client,
    shell_quote, signal, skip, spawn, wait_until,
};

#[test]
fn several_nodes_in_one_terminal_outlive_one_of_them() {
    let port = free_ports(3);
    let directory = TempDir::new().unwrap();
    // A shell would need quotes around this path.
    let data_dir = format!("{}/it's $HOME (1)", directory.path().display());
    let cluster_args = format!("server {port} --nodes 3 --raft");
    let mut supervisor = start_supervisor(kvstore(&cluster_args).args(["--data-dir", &data_dir]));
    let mut log = lines_of(supervisor.0.stderr.take());
    wait_until("there is a leader", || run_client(port + 1, "PUT name Dylan").stdout == "OK\n");
    wait_until("all are voters", || RawConnection::connect(port).info_number("raft_voters") == 3);

    // The other two nodes keep serving when the first one crashes.
    let first_pid = RawConnection::connect(port).info("process_id").parse().unwrap();
    signal(first_pid, "KILL");
    assert_eq!(run_client(port + 2, "GET name").stdout, "Dylan\n");

    // Repeating the whole command would start a second cluster, so it is refused.
    run(&mut kvstore(&cluster_args), "").expect(1, "", &format!("…port {} is in use…", port + 1));
    check_that_data_directories_are_not_confused(&data_dir, port);

    // The log says how to restart the node, and that advice works.
    let stopped_prefix = format!("{port} | stopped (");
    let advice = log.find(|line| line.starts_with(&stopped_prefix)).expect("the crash is logged");
    assert_like(advice, format!("…the same command with --only {port}"));
    let mut restart = kvstore(&cluster_args);
    restart.args(["--data-dir", &data_dir, "--only", &port.to_string()]);
    let restarted = Server::spawn(restart).expect("the node restarts");
    assert_eq!(restarted.port, port);

    // The other nodes end when their supervisor is killed.
    drop(supervisor);
    wait_until("the nodes have ended", || TcpStream::connect(("127.0.0.1", port + 2)).is_err());
}

/// After a mistyped path, the data would otherwise seem to be lost.
#[test]
fn a_node_says_that_its_data_directory_is_new_only_if_it_creates_it() {
    const NOTE: &str = "which is new and empty";

    let parent = TempDir::new().unwrap();
    let log_of_start = || {
        let mut command = kvstore("server 0 --data-dir");
        command.arg(parent.path().join("data"));
        let server = Server::spawn(command).expect("the server starts");
        server.wait_for_log("using the data directory");
        server.log()
    };

    assert_has(log_of_start(), NOTE);
    assert_lacks_message(log_of_start(), "src/full/startup", NOTE);
}

/// Stores may share a directory on purpose, so a wrong port or number of nodes is not refused.
#[test]
fn a_start_names_the_nodes_of_its_directory_that_it_leaves_out() {
    let first = free_ports(5);
    let second = first + 1;
    let third = first + 2;
    let other_first = first + 3;
    let directory = TempDir::new().unwrap();
    // This looks like a port, but no node has run in it.
    fs::create_dir(directory.path().join("2024")).unwrap();
    let command = |options: String| {
        let mut command = kvstore(format!("server {options} --data-dir"));
        command.arg(directory.path());
        command
    };
    let run_cluster = |port: u16, count: u16| {
        let mut supervisor = start_supervisor(&mut command(format!("{port} --nodes {count}")));
        signal(supervisor.0.id(), "TERM");
        lines_of(supervisor.0.stderr.take()).collect::<String>()
    };

    assert_lacks_message(run_cluster(first, 3), "src/full/startup", "also has the data of");

    // The user passes too few nodes, then another port, and then no `--nodes`.
    assert_has(run_cluster(first, 2), &format!("does not start ({third})"));
    assert_has(
        run_cluster(other_first, 2),
        &format!("does not start ({first}, {second}, {third})"),
    );
    let single_node = Server::spawn(command("0".into())).expect("the server starts");
    single_node.wait_for_log(&format!("does not start ({first}, {second}, {third}, "));
    drop(single_node);

    // None of that locks out the right command.
    assert_has(run_cluster(first, 3), "also has the data of a single node");
}

#[test]
fn a_node_outside_the_ports_of_its_cluster_warns_and_still_joins() {
    const WARNING: &str = "is not a port of this cluster";

    let first = free_ports(3);
    let last = first + 1;
    let outside = first + 2;
    let [member, outsider] = [last, outside].map(|port| {
        Server::spawn(kvstore(format!("server {first} --nodes 2 --only {port}"))).unwrap()
    });

    outsider.wait_for_log(WARNING);
    assert_like(outsider.log(), format!("…'kvstore server {outside}'…"));
    replicate(&outsider, "SET name Dylan", &member);
    assert_lacks_message(member.log(), "src/full/config", WARNING);
}

#[test]
fn the_nodes_find_each_other_at_the_address_that_they_listen_on() {
    const HOST: &str = "127.0.0.2";

    // macOS has only one loopback address by default.
    if TcpListener::bind((HOST, 0)).is_err() {
        return skip("127.0.0.2 is not an address of this machine");
    }

    for options in ["--bind 127.0.0.2", "--bind 127.0.0.2 --raft", "--bind 0.0.0.0 --insecure"] {
        let port = free_ports(2);
        let directory = TempDir::new().unwrap();
        let mut command = kvstore(format!("server {port} --nodes 2 {options}"));
        let _supervisor = start_supervisor(command.arg("--data-dir").arg(directory.path()));

        let ask = |port, request| run(&mut kvstore(format!("client {HOST} {port} {request}")), "");
        wait_until("a write succeeds", || ask(port, "PUT name Dylan").stdout == "OK\n");
        wait_until("the write arrives", || ask(port + 1, "GET name").stdout == "Dylan\n");
    }
}

#[test]
fn the_demo_survives_the_loss_of_its_leader() {
    let port = free_ports(3);
    let temp_dir = TempDir::new().unwrap();
    let mut command = kvstore(format!("server {port} --demo"));
    let mut demo = start_supervisor(command.env("TMPDIR", temp_dir.path()));
    let mut log = lines_of(demo.0.stderr.take());
    assert_eq!(run_client(port + 1, "PUT name Dylan").stdout, "OK\n");

    // The first node has founded the cluster, and is its leader.
    assert_eq!(run_client(port, "SHUTDOWN").stdout, "OK\n");
    wait_until("another node leads", || run_client(port + 2, "GET name").stdout == "Dylan\n");

    // Pressing Enter restarts the stopped node.
    let advice = log.find(|line| line.contains("| stopped")).expect("the stop is logged");
    discard_in_background(log);
    assert_like(advice, format!("{port} | stopped (…). To restart it, press Enter"));
    wait_until("the node has restarted", || {
        demo.0.stdin.as_mut().unwrap().write_all(b"\n").unwrap();
        run_client(port, "GET name").stdout == "Dylan\n"
    });

    // Even a demo that is killed leaves no data behind.
    drop(demo);
    wait_until("the data is deleted", || fs::read_dir(&temp_dir).unwrap().next().is_none());
}

/// A node that takes the value for its supervisor finds that process gone, and exits silently.
#[test]
fn a_node_ignores_a_started_by_variable_of_another_program() {
    let port = free_ports(2);
    let start = |only: u16| {
        let mut command = kvstore(format!("server {port} --nodes 2 --only {only}"));
        command.env("STARTED_BY", "4194304");
        Server::spawn(command).expect("the node starts")
    };

    let first = start(port);
    let second = start(port + 1);

    replicate(&first, "SET name Dylan", &second);
}

#[test]
fn a_node_can_be_restarted_after_the_program_was_rebuilt() {
    // A hard link is cheaper than a copy, but must be on the same file system.
    let directory = TempDir::new_in(binary().parent().unwrap()).unwrap();
    let program = directory.path().join("kvstore");
    fs::hard_link(binary(), &program).unwrap();
    let port = free_ports(2);
    let mut command = Command::new(&program);
    command.args(["server", &port.to_string(), "--nodes", "2"]);
    let mut supervisor = start_supervisor(&mut command);

    // Cargo too removes the program, and links the new one to its path.
    fs::remove_file(&program).unwrap();
    fs::hard_link(binary(), &program).unwrap();
    run_client(port, "SHUTDOWN").success();

    wait_until("the node has restarted", || {
        supervisor.0.stdin.as_mut().unwrap().write_all(b"\n").unwrap();
        run_client(port, "PING").stdout == "PONG\n"
    });
}

/// The supervisor reads the terminal, for which the system normally stops a background job. The
/// nodes would run on, so only a report of the supervisor shows that the job is still running.
#[test]
fn a_cluster_runs_as_a_background_job() {
    const CTRL_C: &str = "\x03";
    const CTRL_Z: &str = "\x1a";

    require!(have("bash", "bash"));
    let port = free_ports(2);
    let mut shell = Terminal::start("exec env PS1=shell: HISTFILE=/dev/null bash --norc -i");
    shell.wait_for("shell:");

    shell.type_line(&format!("{} server {port} --nodes 2 &", shell_quote(binary().display())));
    shell.wait_for("Server started on ports");
    stop_node_and_restart_in_foreground(&mut shell, port);

    shell.type_keys(CTRL_Z);
    shell.wait_for("shell:");
    shell.type_line("bg");
    shell.wait_for(" &");
    stop_node_and_restart_in_foreground(&mut shell, port);

    shell.type_keys(CTRL_C);
    shell.wait_for("shell:");
}

/// Stops a node of the cluster that is a background job of `shell`, and waits for the supervisor's
/// report. Then types `fg`, and restarts the node with Enter.
fn stop_node_and_restart_in_foreground(shell: &mut Terminal, port: u16) {
    run_client(port, "SHUTDOWN").success();
    shell.wait_for("press Enter");

    // The shell prints the command of the job that it continues.
    shell.type_line("fg");
    shell.wait_for("--nodes 2");
    shell.type_line("");
    wait_until("the node has restarted", || run_client(port, "PING").stdout == "PONG\n");
}

/// The page recommends `--advertise` when it refuses a host name.
#[test]
fn the_demo_works_under_an_advertised_name() {
    let port = free_ports(3);
    let temp_dir = TempDir::new().unwrap();
    let mut command = kvstore(format!("server {port} --demo --advertise lab.localhost:{port}"));
    let mut demo = ChildGuard(spawn(command.env("TMPDIR", temp_dir.path())));
    let mut output = lines_of(demo.0.stdout.take());
    let page_port = read_page_port(&mut output);

    for (host, response) in
        [("other.localhost", "HTTP/1.1 403 …--advertise…"), ("lab.localhost", "HTTP/1.1 200 …")]
    {
        let page = RawConnection::connect(page_port);
        let request = format!("GET / HTTP/1.0\r\nHost: {host}\r\n\r\n");
        assert_like(page.send_and_read_to_end(request), response);
    }
    wait_until("a write succeeds", || run_client(port + 1, "PUT name Dylan").stdout == "OK\n");
}

#[test]
fn the_page_of_the_demo_refuses_a_malformed_head_request_without_a_body() {
    let temp_dir = TempDir::new().unwrap();
    let mut command = kvstore(format!("server {} --demo --eventual", free_ports(3)));
    let mut demo = ChildGuard(spawn(command.env("TMPDIR", temp_dir.path())));
    let mut output = lines_of(demo.0.stdout.take());
    let mut page = RawConnection::connect(read_page_port(&mut output));

    http::check_request(&mut page, "HEAD / | Content-Length: invalid", "400");

    http::assert_closed(&mut page);
}

#[test]
fn a_password_in_a_pipe_gets_an_error_that_names_the_cause() {
    for cluster in ["--nodes 2", "--demo"] {
        let args = format!("server {} {cluster} --password-file /dev/stdin", free_ports(3));

        let output = run(&mut kvstore(args), "secret\n");

        output.expect(1, "…", "…/dev/stdin. A pipe can be read only once…KVSTORE_PASSWORD…");
    }
}

#[test]
fn a_check_of_the_demo_covers_the_directory_of_each_node() {
    let first = free_ports(3);
    let second = first + 1;
    let last = first + 2;
    let directory = TempDir::new().unwrap();
    let demo_command = |options: &str| {
        let mut command = kvstore(format!("server {first} --demo {options}"));
        command.arg("--data-dir").arg(directory.path());
        command
    };
    let mut demo = start_supervisor(&mut demo_command(""));
    signal(demo.0.id(), "TERM");
    wait_until("the demo has stopped", || !demo.is_running());

    let report = run(&mut demo_command("--check"), "").success();
    assert_like(report, format!("…/{first} are valid…/{second} are valid…/{last} are valid…"));

    // Damage to the last node matters unless `--only` selects another one.
    fs::write(directory.path().join(format!("{last}/node")), "damaged").unwrap();
    let failure = format!("…Check failed: …/{last}…");
    run(&mut demo_command("--check"), "").expect(1, "…", &failure);
    run(&mut demo_command(&format!("--check --only {last}")), "").expect(1, "", &failure);
    run(&mut demo_command(&format!("--check --only {second}")), "").success();

    // The demo would not start in the directory of one node.
    let mut check = kvstore(format!("server {first} --demo --check --data-dir"));
    let output = run(check.arg(directory.path().join(first.to_string())), "");
    output.expect(1, "", "…has the data of a single node…");
}

/// Reads the demo's output until it names its page, and returns the port of that page.
fn read_page_port(output: &mut impl Iterator<Item = String>) -> u16 {
    let invitation = output.find(|line| line.starts_with("Open ")).expect("the demo starts");
    invitation.trim_matches(|character: char| !character.is_ascii_digit()).parse().unwrap()
}

/// The directory of a cluster has one subdirectory for each node, such as that of the stopped node
/// at `port`. Mistaking one kind for the other would start empty nodes beside the real data.
fn check_that_data_directories_are_not_confused(cluster_dir: &str, port: u16) {
    let node_dir = format!("{cluster_dir}/{port}");

    let mut single_node = kvstore(format!("server {port} --raft --data-dir"));
    let output = run(single_node.arg(cluster_dir), "");
    assert_like(output.stderr, format!("…pass --data-dir {}…", shell_quote(&node_dir)));

    let mut cluster = kvstore(format!("server {} --nodes 3 --data-dir", free_ports(3)));
    let output = run(cluster.arg(&node_dir), "");
    assert_like(output.stderr, "…has the data of a single node…");
}

/// Runs a command that starts several nodes, and waits until they serve.
fn start_supervisor(command: &mut Command) -> ChildGuard {
    let mut supervisor = ChildGuard(spawn(command));

    let mut output = lines_of(supervisor.0.stdout.take());
    output.find(|line| line.starts_with("Server started on ports ")).expect("the nodes start");
    discard_in_background(output);
    supervisor
}

/// Keeps reading a child's output, so that the child never writes to a closed or full pipe.
fn discard_in_background(lines: impl Iterator<Item = String> + Send + 'static) {
    thread::spawn(move || for _line in lines {});
}
