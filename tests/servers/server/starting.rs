//! How a server starts. It answers probes while it loads its data, and tells clients why they are
//! refused. `--check` reports what a real start would, and changes nothing.

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use kvstore::client::Client;
use kvstore::config::Configuration;
use kvstore::error::{Error, Result};
use kvstore::node::Node;
use kvstore::server::NodeServer;
use tempfile::TempDir;

use crate::common::disk::{self, directory_contents, run_check};
use crate::common::{
    self, RawConnection, Server, Tmpfs, WAIT_TIMEOUT, assert_like, assert_ok, command_from,
    encode_pipeline, free_port, http, kvstore, peer_row, run, run_client, run_kvstore, skip,
    start_in_process, wait_for_peer_state, wait_until_ready,
};

/// `localhost` may resolve to the IPv4 address, the IPv6 address, or both.
#[test]
fn a_server_listens_on_both_loopback_addresses() {
    if TcpListener::bind("[::1]:0").is_err() {
        return skip("this machine has no ::1");
    }
    let server = Server::start(&[]);

    let stream = TcpStream::connect(("::1", server.port)).unwrap();

    RawConnection { stream }.assert_reply("PUT k v\nGET k\n", "OK\nv\n");
}

/// Clients that resolve `localhost` to ::1 would read and write the data of the other program.
#[test]
fn a_port_that_is_in_use_on_the_ipv6_loopback_address_is_taken() {
    let port = free_port();
    let Ok(_other_program) = TcpListener::bind(("::1", port)) else {
        return skip("this machine has no ::1");
    };

    // Without the refusal, this directory would end the server with another error.
    for options in ["--data-dir /dev/null/none", "--check --bind 0.0.0.0 --insecure"] {
        let output = run_kvstore(format!("server {port} {options}"));

        output.expect(1, "…", &format!("…port {port} is in use on ::1…"));
    }
}

/// After `kill -9` and an immediate restart, the old process may still hold the port for a moment.
#[test]
fn startup_waits_for_an_exiting_process_to_release_the_port() {
    const EXIT_TIME: Duration = Duration::from_millis(100);

    let old_listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = old_listener.local_addr().unwrap().port();
    thread::spawn(move || {
        thread::sleep(EXIT_TIME);
        drop(old_listener);
    });

    let server = start_in_process(|configuration| configuration.port = port);

    assert_eq!(server.address.port(), port);
}

/// Loading may take minutes. If the port were closed until then, the server would look dead.
#[test]
fn while_loading_probes_are_answered_and_clients_are_told_why_they_are_refused() {
    let loading = LoadingServer::start(None);
    let port = loading.port;

    http::check(
        port,
        "GET /livez  -> 200 alive
         GET /readyz -> 503 not ready: starting: reading the data…
         GET /keys/k -> 503 reading the data…",
    );
    let metrics = http::request(&mut RawConnection::connect(port), "GET /metrics");
    assert_like(metrics.summary(), "200 …\nkvstore_ready 0\n…");

    for (request, refusal) in [
        (encode_pipeline("SET k v"), "-LOADING reading the data…"),
        (encode_pipeline("INFO"), "-LOADING reading the data…"),
        (b"PUT k v\n".to_vec(), "ERROR reading the data…"),
    ] {
        assert_like(RawConnection::connect(port).send_and_read_to_end(request), refusal);
    }
    let message = run_client(port, "PUT k v").stderr;
    assert_like(message, "Error: the server is starting, try again soon: reading the data…");

    // A client that knows another node sends its write there.
    let other = Server::start(&[]);
    let addresses = vec![format!("localhost:{port}"), other.address()];
    let mut client = Client::connect_any(addresses, None, WAIT_TIMEOUT).unwrap();
    client.put("k", "v").unwrap();
    other.connect().expect_value("k", "v");

    // The server then serves on the same port, and has stored none of the refused writes.
    let server = loading.finish_with(Ok(())).expect("the server starts");
    assert_eq!(server.address.port(), port);
    RawConnection::connect(port).check("GET k; SET k v; GET k -> nil; +OK; 'v'");
    http::check(port, "GET /readyz -> 200");
}

/// A refusal would make the peer unready even if it has data, so the node closes the connection
/// instead, and the peer dials again.
#[test]
fn a_peer_stays_ready_and_redials_until_the_data_is_loaded() {
    let loading = LoadingServer::start(None);
    let port = loading.port;

    let reply = RawConnection::connect(port).send_and_read_to_end(encode_pipeline("PEER HELLO 2"));
    assert_eq!(reply, "");

    let mut peer = common::Node::disk().start();
    wait_until_ready(&peer);
    assert_ok(&peer, "SET k v");
    peer.seeds = vec![format!("localhost:{port}")];
    peer.restart();
    assert_like(peer_row(&peer, port).unwrap(), "…state=connecting…still loading its data…");
    wait_until_ready(&peer);

    let _server = loading.finish_with(Ok(())).expect("the server starts");
    wait_for_peer_state(&peer, port, "live");
}

#[test]
fn shutdown_with_the_password_aborts_startup() {
    let loading = LoadingServer::start(Some("secret"));

    let mut stranger = RawConnection::connect(loading.port);
    stranger.assert_reply("SHUTDOWN\n", "ERROR Authentication required.\n");

    let mut operator = RawConnection::connect(loading.port);
    operator.assert_reply("AUTH secret\n", "OK\n");
    operator.send("SHUTDOWN\n");

    loading.stop_requested.recv_timeout(WAIT_TIMEOUT).expect("the stop does not wait for the data");
}

#[test]
fn a_failure_to_load_the_data_is_reported() {
    let loading = LoadingServer::start(None);

    let result = loading.finish_with(Err(Error::Fatal("damaged".into())));

    assert_eq!(result.unwrap_err().to_string(), "damaged");
}

#[test]
fn check_refuses_what_startup_refuses() {
    let port_owner = Server::start(&[]);
    let directory = TempDir::new().unwrap();
    fs::write(directory.path().join("file"), "").unwrap();
    let parent = directory.path().display();

    // `--nodes` gives each node a subdirectory that is named after its port.
    let node_port = free_port();
    disk::start(&directory.path().join(format!("cluster/{node_port}")), &[]).kill();

    for (args, reason) in [
        (format!("{node_port} --data-dir '{parent}/cluster'"), "was started with --nodes"),
        (port_owner.port.to_string(), "is in use"),
        ("0 --bind 192.0.2.1 --insecure".to_string(), "is not an address of this machine"),
        (format!("0 --data-dir '{parent}/file'"), "Not a directory"),
        (format!("0 --data-dir '{parent}/file/data'"), "cannot use the data directory"),
        (
            format!("0 --data-dir '{parent}/data' --bind 0.0.0.0 --insecure --raft"),
            "other nodes cannot be told where this node is",
        ),
    ] {
        assert_check_and_start_fail(&args, reason);
    }
}

#[test]
fn check_tests_writing_like_startup_and_leaves_no_files() {
    const DISK_MIB: u32 = 1;

    let Some(tmpfs) = Tmpfs::mount(DISK_MIB) else { return };
    let existing = tmpfs.path().join("old");
    let missing = tmpfs.path().join("new/data");
    disk::start(&existing, &[]).kill();
    let contents_before = directory_contents(&existing);

    run_check(&existing, "").success();
    run_check(&missing, "").success();

    // On a full disk, a node starts and serves its data, but refuses writes.
    tmpfs.set_full(true);
    run_check(&existing, "").expect(0, "…", "…the node would start read-only…");
    tmpfs.set_full(false);

    run(command_from("mount -o remount,ro").arg(tmpfs.path()), "").success();
    let args = format!("0 --data-dir '{}'", existing.display());
    assert_check_and_start_fail(&args, "Read-only file system");

    assert_eq!(directory_contents(&existing), contents_before);
}

/// A server in this process that is loading its data, until the test lets it finish.
struct LoadingServer {
    port: u16,
    /// Receives a message when the server asks its program to exit.
    stop_requested: Receiver<()>,
    /// Ends the loading, with success or with an error.
    load_result: Sender<Result<()>>,
    thread: JoinHandle<Result<NodeServer>>,
}

impl LoadingServer {
    /// Starts a server, and waits until it has opened its port and begun to load.
    fn start(password: Option<&str>) -> LoadingServer {
        let port = free_port();
        let mut configuration = Configuration { port, ..Configuration::default() };
        configuration.passwords.first = password.map(Into::into);

        let (started_sender, loading_started) = mpsc::channel();
        let (load_result, result_receiver) = mpsc::channel();
        let (stop_sender, stop_requested) = mpsc::channel();
        let thread = thread::spawn(move || {
            NodeServer::open(
                configuration,
                |configuration| {
                    started_sender.send(()).unwrap();
                    result_receiver.recv().unwrap()?;
                    Node::open(configuration)
                },
                move || stop_sender.send(()).unwrap(),
            )
        });

        loading_started.recv().expect("the server begins to load");
        LoadingServer { port, stop_requested, load_result, thread }
    }

    /// Ends the loading with `result`, and returns the outcome of the start.
    fn finish_with(self, result: Result<()>) -> Result<NodeServer> {
        self.load_result.send(result).unwrap();
        self.thread.join().expect("the server panicked")
    }
}

/// Asserts that `--check` and a real start fail with the same exit code and the same message, which
/// contains `reason`.
#[track_caller]
fn assert_check_and_start_fail(args: &str, reason: &str) {
    let check = run_kvstore(format!("server {args} --check"));
    let start_failure =
        Server::spawn(kvstore(format!("server {args}"))).expect_err("the server must not start");

    let (_, message) = check.stderr.split_once("Check failed: ").expect("the check fails");
    assert_like(message, format!("…{reason}…"));
    assert_like(start_failure, format!("exit status: {}…{message}", check.code.unwrap()));
}
