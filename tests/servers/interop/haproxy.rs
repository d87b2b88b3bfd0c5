//! HAProxy in front of a cluster: its health checks detect which nodes are available, and it
//! forwards both RESP and HTTP requests.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};

use kvstore::client::Response;
use tempfile::TempDir;

use crate::common::sources::read;
use crate::common::{
    ChildGuard, FAULT_INJECTION, Node, PASSWORD, RaftCluster, Server, WAIT_TIMEOUT, assert_has,
    assert_like, encode_pipeline, find_block, have, poll, query, require, run, start_in_memory,
    under_load, wait_for_text, wait_until,
};

const MANUAL_PAGE: &str = "src/book/manual/balancing.md";
const MANUAL_CONFIGURATION: &str = "src/book/manual/deploy/haproxy.conf";

/// A configuration with one proxy for each kind of health check. `redis` sends `PING`, `http` gets
/// `/readyz`, and `named` gets `/readyz` with a `Host` that no node knows.
const CHECKS: &str = r#"
defaults
  timeout connect 5s
  timeout client 20s
  timeout server 20s
  default-server inter 100ms rise 1 fall 2
listen redis
  mode tcp
  bind "unix@FOLDER/redis"
  option redis-check
  SERVERS
listen http
  mode http
  bind "unix@FOLDER/http"
  option httpchk GET /readyz
  SERVERS
listen named
  mode http
  bind "unix@FOLDER/named"
  option httpchk
  http-check send meth GET uri /readyz ver HTTP/1.1 hdr Host kvstore.internal
  SERVERS
"#;

#[test]
#[ignore = "drives a program that a base system lacks"]
fn health_checks_detect_which_nodes_are_available() {
    const HTTP_GET: &str = "GET /keys/k HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";

    require!(have("haproxy", "haproxy"));
    let [first, mut second] = start_in_memory(&[]);
    let proxy = HaProxy::start_with_all_checks(&[first.port, second.port]);
    proxy.wait_for_states(second.port, ["UP"; 3]);

    second.kill();
    proxy.wait_for_states(second.port, ["DOWN"; 3]);
    proxy.wait_for_states(first.port, ["UP"; 3]);

    // If the dead node were still in the rotation, it would get some of these requests.
    for _ in 0..4 {
        assert_eq!(proxy.send("redis", encode_pipeline("SET k v; QUIT")), "+OK\r\n+OK\r\n");
        assert_like(proxy.send("http", HTTP_GET), "HTTP/1.1 200 …\r\n\r\nv");
    }

    second.restart();
    proxy.wait_for_states(second.port, ["UP"; 3]);
}

/// `PING` needs the password, so `redis-check` finds the node down, as it does with Redis.
#[test]
#[ignore = "drives a program that a base system lacks"]
fn only_the_http_checks_work_without_the_password() {
    require!(have("haproxy", "haproxy"));
    let server = Server::with_password(PASSWORD, &[]);

    let proxy = HaProxy::start_with_all_checks(&[server.port]);

    proxy.wait_for_states(server.port, ["DOWN", "UP", "UP"]);
}

/// A node gets no clients while it cannot write or is dead.
#[test]
#[ignore = "drives a program that a base system lacks"]
fn the_documented_configuration_works_without_raft() {
    require!(have("haproxy", "haproxy"));
    let [first, mut third] = start_in_memory(&[]);
    let second = Node::small_disk().peer(first.port).start();
    let proxy = HaProxy::start_as_documented([first.port, second.port, third.port]);
    proxy.wait_until_served_by(&[first.port, second.port, third.port]);

    let too_large_for_disk = format!("PUT k {}", "v".repeat(100_000));
    wait_for_text("read-only", || query(&second, &too_large_for_disk));
    proxy.wait_until_served_by(&[first.port, third.port]);

    third.kill();
    proxy.wait_until_served_by(&[first.port]);

    third.restart();
    proxy.wait_until_served_by(&[first.port, third.port]);
}

/// A node gets no clients while it is partitioned from the others or is dead.
#[test]
#[ignore = "drives a program that a base system lacks"]
fn the_documented_configuration_works_with_raft() {
    require!(have("haproxy", "haproxy"));
    let mut cluster = RaftCluster::start(3, &[FAULT_INJECTION]);
    let leader = cluster.leader();
    let leader_port = cluster[leader].port;
    let follower_port = cluster[(leader + 1) % 3].port;
    let isolated = &cluster[(leader + 2) % 3];
    let isolated_port = isolated.port;

    let all_ports = [leader_port, follower_port, isolated_port];
    let proxy = HaProxy::start_as_documented(all_ports);
    proxy.wait_until_served_by(&all_ports);

    isolated.set_partitioned(true);
    proxy.wait_until_served_by(&[leader_port, follower_port]);

    isolated.set_partitioned(false);
    proxy.wait_until_served_by(&all_ports);

    cluster[leader].kill();
    proxy.wait_until_served_by(&[follower_port, isolated_port]);
}

#[test]
#[ignore = "drives a program that a base system lacks"]
fn the_documented_check_sends_all_clients_to_the_leader() {
    require!(have("haproxy", "haproxy"));
    let cluster = RaftCluster::start_patient(3, WAIT_TIMEOUT);
    let ports = [0, 1, 2].map(|index| cluster[index].port);
    let check = find_block(MANUAL_PAGE, "haproxy", "kvstore_raft_is_leader");
    let configuration = read(MANUAL_CONFIGURATION).replace("option httpchk GET /readyz", &check);

    let proxy = HaProxy::start_on_ports(configuration, ports);

    for (port, state) in ports.into_iter().zip(["UP", "DOWN", "DOWN"]) {
        proxy.wait_for_states(port, [state]);
    }
}

/// The followers are not ready during a handover. Each stop has a chance that a check sees that.
#[test]
#[ignore = "drives a program that a base system lacks"]
fn a_graceful_stop_of_the_leader_cuts_no_client_of_a_follower() {
    const STOPS: usize = 6;

    require!(have("haproxy", "haproxy"));
    let mut cluster = RaftCluster::start(3, &["--request-timeout=60"]);
    let ports = [0, 1, 2].map(|index| cluster[index].port);
    let proxy = HaProxy::start_as_documented(ports);

    for _ in 0..STOPS {
        // Until a node has passed its first check, a single failure marks it as down.
        for port in ports {
            proxy.wait_for_states(port, ["UP"]);
        }
        let leader = cluster.leader();
        let follower_ports = [ports[(leader + 1) % 3], ports[(leader + 2) % 3]];
        let connections = follower_ports.map(|port| proxy.connect_to_node(port));

        under_load(
            connections.len(),
            |index, should_continue| {
                while should_continue() {
                    assert_like(request_line(&connections[index], "INCR visits"), ":…");
                }
            },
            || {
                cluster[leader].stop();

                // HAProxy has not given up on the old leader yet, but no new client may notice.
                for _ in 0..ports.len() {
                    assert!(proxy.find_serving_port().is_some(), "a new connection has failed");
                }
            },
        );

        cluster[leader].restart();
        cluster.wait_until_converged();
    }
}

/// Sends a request whose reply is one line, and returns that line. It is empty if the connection
/// was closed.
fn request_line(mut stream: &UnixStream, request: &str) -> String {
    stream.write_all(&encode_pipeline(request)).expect("send the request");

    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).expect("read the reply");
    line
}

/// An HAProxy process, which is killed when dropped. It listens on Unix sockets in a temporary
/// folder, so it needs no port.
struct HaProxy {
    folder: TempDir,
    _process: ChildGuard,
}

impl HaProxy {
    /// Starts the proxies of [`CHECKS`] in front of the nodes at `ports`.
    fn start_with_all_checks(ports: &[u16]) -> HaProxy {
        let mut servers = String::new();
        for port in ports {
            servers += &format!("server {port} 127.0.0.1:{port} check\n");
        }
        HaProxy::start(&CHECKS.replace("SERVERS", &servers))
    }

    /// Starts the manual's proxy, which is named `kvstore`, in front of the nodes at `ports`.
    /// Each node is named after its port.
    fn start_as_documented(ports: [u16; 3]) -> HaProxy {
        HaProxy::start_on_ports(read(MANUAL_CONFIGURATION), ports)
    }

    /// Like [`Self::start_as_documented`], for a variant of the manual's configuration.
    fn start_on_ports(mut configuration: String, ports: [u16; 3]) -> HaProxy {
        for (documented, actual) in [
            ("node0 localhost:8080", format!("{0} localhost:{0}", ports[0])),
            ("node1 localhost:8081", format!("{0} localhost:{0}", ports[1])),
            ("node2 localhost:8082", format!("{0} localhost:{0}", ports[2])),
            ("127.0.0.1:8000", "\"unix@FOLDER/kvstore\"".to_string()),
        ] {
            assert_has(&configuration, documented);
            configuration = configuration.replace(documented, &actual);
        }
        HaProxy::start(&configuration)
    }

    /// Starts HAProxy, and waits until it accepts connections. In `configuration`, `FOLDER` stands
    /// for the folder of the sockets.
    fn start(configuration: &str) -> HaProxy {
        let folder = tempfile::tempdir().expect("create a temporary directory");
        let text = format!("global\n stats socket \"FOLDER/stats\" mode 600\n{configuration}\n");
        let file = folder.path().join("haproxy.cfg");
        fs::write(&file, text.replace("FOLDER", folder.path().to_str().unwrap())).unwrap();

        // Check the file first, so that a failure shows what is wrong with it.
        run(Command::new("haproxy").arg("-c").arg("-f").arg(&file), "").success();

        let mut command = Command::new("haproxy");
        command.args(["-db", "-f"]).arg(&file).stdout(Stdio::null()).stderr(Stdio::null());
        let mut process = ChildGuard(command.spawn().expect("run haproxy"));
        poll("HAProxy accepts connections", || {
            assert!(process.is_running(), "HAProxy has exited");
            UnixStream::connect(folder.path().join("stats")).ok()
        });
        HaProxy { folder, _process: process }
    }

    fn connect(&self, socket: &str) -> UnixStream {
        let path = self.folder.path().join(socket);
        let stream = UnixStream::connect(path).expect("connect to HAProxy");
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("set the timeout");
        stream
    }

    /// Returns a connection through the manual's proxy that leads to the node at `port`.
    fn connect_to_node(&self, port: u16) -> UnixStream {
        poll(&format!("a connection reaches {port}"), || {
            let mut stream = self.connect("kvstore");
            stream.write_all(&encode_pipeline("INFO server")).expect("send the request");

            let info = Response::read(&mut BufReader::new(&stream)).ok()?.value()?;
            let is_wanted = String::from_utf8_lossy(&info).contains(&format!("tcp_port:{port}\r"));
            is_wanted.then_some(stream)
        })
    }

    /// Sends `request` on a new connection to one of HAProxy's sockets, and returns all that
    /// arrives until the connection is closed.
    fn send(&self, socket: &str, request: impl AsRef<[u8]>) -> String {
        let mut stream = self.connect(socket);
        stream.write_all(request.as_ref()).expect("send the request");

        let mut reply = String::new();
        stream.read_to_string(&mut reply).expect("read the reply");
        reply
    }

    /// Waits until new connections through the manual's proxy reach these nodes, and no others.
    #[track_caller]
    fn wait_until_served_by(&self, ports: &[u16]) {
        // Enough to go round three nodes several times.
        const CONNECTIONS: usize = 12;

        let expected: BTreeSet<Option<u16>> = ports.iter().copied().map(Some).collect();
        wait_until(&format!("exactly {ports:?} get connections"), || {
            let mut reached = BTreeSet::new();
            for _ in 0..CONNECTIONS {
                reached.insert(self.find_serving_port());
            }
            reached == expected
        });
    }

    /// Returns the port of the node that a new connection reaches, or `None` if no node replies.
    fn find_serving_port(&self) -> Option<u16> {
        let info = self.send("kvstore", encode_pipeline("INFO server; QUIT"));
        let port = info.lines().find_map(|line| line.strip_prefix("tcp_port:"))?;
        port.parse().ok()
    }

    /// Waits until the proxies, in their order, see the node at `port` in exactly
    /// these states. Until its first check is done, a node has a longer state such as `UP 1/2`.
    #[track_caller]
    fn wait_for_states<const N: usize>(&self, port: u16, states: [&str; N]) {
        wait_until(&format!("{port} is {states:?}"), || self.read_states(port) == states);
    }

    /// Returns the state of the node at `port` in each proxy.
    fn read_states(&self, port: u16) -> Vec<String> {
        // The statistics are CSV. The second column is a server's name, which is its port here.
        let table = self.send("stats", "show stat\n");
        let header = table.lines().next().expect("the table has a header");
        let status_column = header.split(',').position(|name| name == "status");
        let status_column = status_column.expect("the table has a status column");
        let server_name = port.to_string();

        let mut states = Vec::new();
        for row in table.lines() {
            let cells: Vec<&str> = row.split(',').collect();
            if cells.get(1) == Some(&server_name.as_str()) {
                states.push(cells[status_column].to_string());
            }
        }
        states
    }
}
