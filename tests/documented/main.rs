//! A program that follows the user docs compiles, and gets the documented results.
//!
//! This is what the library promises from one release to the next. So a change that makes a test
//! here fail, or stop compiling, breaks users' programs, and needs a step in the changelog.
//!
//! This file uses what the manual and the examples in the source show. `reference.rs` uses the
//! other documented methods of the five root types. Like any such program, the tests import nothing
//! but the library.

mod reference;

use std::hash::{BuildHasher, RandomState};
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use kvstore::client::{ClientBuilder, KeyScan, Response, SILENCE_TIMEOUT, Ttl};
use kvstore::config::{FsyncPolicy, Limits, RaftOptions, ReplicationOptions, Settings};
use kvstore::error::{Code, Refusal, Result};
use kvstore::node::PeerStatus;
use kvstore::passwords::Passwords;
use kvstore::{Client, Configuration, Error, Node, NodeServer};
use tempfile::TempDir;

const HOUR: Duration = Duration::from_secs(3600);

/// The root types are also shown under their modules.
const _: fn(Client) -> kvstore::client::Client = |client| client;
const _: fn(Configuration) -> kvstore::config::Configuration = |configuration| configuration;
const _: fn(Error) -> kvstore::error::Error = |error| error;
const _: fn(Node) -> kvstore::node::Node = |node| node;
const _: fn(NodeServer) -> kvstore::server::NodeServer = |server| server;

/// `library.md`, "Connecting", and the example of the crate.
#[test]
fn a_client_connects_by_address() -> Result<()> {
    let server = start(any_port())?;
    let address: SocketAddr = server.address;

    let mut client = Client::connect(&format!("localhost:{}", address.port()))?;
    client.put("name", "Dylan")?;
    assert_eq!(client.get("name")?, Some(b"Dylan".to_vec()));

    // A `&str`, a `String`, a `&[u8]` or a `Vec<u8>`.
    client.put(String::from("bytes"), vec![0, 255])?;
    assert_eq!(client.get(&b"bytes"[..])?, Some(vec![0, 255]));

    // Each thread has a client of its own, which may have been created elsewhere.
    thread::spawn(move || client.delete("name")).join().unwrap()?;
    assert_eq!(Client::connect(&address.to_string())?.get("name")?, None);
    server.stop()
}

/// `library.md`, "Reading and writing", and the examples of `Client`.
#[test]
fn the_typed_methods_read_and_write() -> Result<()> {
    let server = start(any_port())?;
    let mut client = connect(&server)?;

    client.put_with_ttl("session:1", "Dylan", HOUR)?;
    assert!(matches!(client.ttl("session:1")?, Ttl::Remaining(left) if left <= HOUR));
    assert!(client.persist("session:1")?);
    assert_eq!(client.ttl("session:1")?, Ttl::Persistent);
    assert!(client.expire("session:1", HOUR)?);
    assert_eq!(client.ttl("session:2")?, Ttl::Missing);
    assert!(client.exists("session:1")? && !client.exists("session:2")?);

    assert_eq!(client.increment("visits")?, 1);
    assert_eq!(client.increment_by("visits", 6)?, 7);

    let scan: KeyScan = client.scan("session:*");
    assert_eq!(scan.collect::<Result<Vec<_>, _>>()?, [b"session:1"]);

    let lock_value = RandomState::new().hash_one(()).to_string();
    assert!(client.put_if_absent_with_ttl("lock", &lock_value, Duration::from_secs(30))?);
    assert!(!client.put_if_absent("lock", "another")?);
    assert!(!client.delete_if_equal("lock", "another")?);
    assert!(client.delete_if_equal("lock", &lock_value)?);

    assert_eq!(client.command(["APPEND", "greeting", "hello"])?, Response::Integer(5));
    assert_eq!(client.command(["GET", "greeting"])?, Response::Bulk(b"hello".to_vec()));
    assert_eq!(client.command(["GET", "greeting"])?.value(), Some(b"hello".to_vec()));
    assert_eq!(client.command(["PING"])?, Response::Simple("PONG".into()));
    assert!(client.command(["INCR", "greeting"]).is_err());
    server.stop()
}

/// `library.md`, "Transactions".
#[test]
fn a_transaction_is_sent_with_command() -> Result<()> {
    let server = start(any_port())?;
    let mut client = connect(&server)?;

    client.command(["MULTI"])?;
    client.command(["DECRBY", "ann", "10"])?;
    client.command(["INCRBY", "bob", "10"])?;
    let replies = client.command(["EXEC"])?;
    assert_eq!(replies, Response::Array(vec![Response::Integer(-10), Response::Integer(10)]));

    // A command that fails is an element of the reply.
    client.put("word", "hello")?;
    client.command(["MULTI"])?;
    client.command(["INCR", "word"])?;
    assert!(matches!(client.increment("ann"), Err(Error::Usage(_))));
    let Response::Array(replies) = client.command(["EXEC"])? else { panic!("EXEC gives a list") };
    assert!(matches!(&replies[..], [Response::Error(code, _)] if code == "ERR"));

    client.command(["WATCH", "ann"])?;
    connect(&server)?.put("ann", "0")?;
    client.command(["MULTI"])?;
    client.command(["SET", "ann", "1"])?;
    assert_eq!(client.command(["EXEC"])?, Response::Null);

    client.command(["MULTI"])?;
    client.command(["SET", "ann", "2"])?;
    client.command(["DISCARD"])?;
    assert_eq!(client.get("ann")?, Some(b"0".to_vec()));
    server.stop()
}

/// `library.md`, "Connecting", `balancing.md`, and the example of `ClientBuilder`.
#[test]
fn the_builder_takes_a_password_a_database_and_a_url() -> Result<()> {
    let passwords = Passwords { first: Some(b"correct horse".to_vec()), second: None };
    let server = start(Configuration { passwords, ..any_port() })?;

    let builder: ClientBuilder = Client::builder()
        .addresses([server.address])
        .spread(true)
        .password("correct horse")
        .database(2)
        .timeout(SILENCE_TIMEOUT);
    builder.connect()?.put("name", "Dylan")?;
    assert_eq!(builder.clone().database(0).connect()?.get("name")?, None);

    let url = format!("redis://:correct%20horse@{}/2", server.address);
    assert_eq!(Client::connect(&url)?.get("name")?, Some(b"Dylan".to_vec()));
    assert_eq!(Client::builder().url(&url).connect()?.get("name")?, Some(b"Dylan".to_vec()));

    for mistake in [
        Client::builder(),
        Client::builder().address(format!("rediss://{}", server.address)),
        builder.clone().password("wrong"),
        builder.timeout(Duration::ZERO),
    ] {
        assert!(matches!(mistake.connect(), Err(Error::Usage(_))), "{mistake:?}");
    }
    server.stop()
}

/// `library.md`, "Errors and failover".
#[test]
fn a_client_fails_over_to_the_next_address() -> Result<()> {
    let [first, second] = [start(any_port())?, start(any_port())?];
    connect(&second)?.put("name", "Dylan")?;

    let mut client = Client::builder().addresses([first.address, second.address]).connect()?;
    assert_eq!(client.get("name")?, None);
    first.stop()?;
    assert_eq!(client.get("name")?, Some(b"Dylan".to_vec()));

    second.stop()?;
    assert!(matches!(client.get("name"), Err(Error::Unreachable(_))));
    Ok(())
}

#[test]
fn a_refusal_has_a_code_and_a_message() -> Result<()> {
    let server = start(Configuration { memory_bytes_max: 64 * 1024, ..any_port() })?;
    let mut client = connect(&server)?;

    let Err(Error::Refused(refusal)) = client.put("large", vec![0; 1 << 20]) else {
        panic!("the value does not fit");
    };
    assert_eq!(refusal.code, Code::OutOfMemory);
    let Refusal { message, .. } = refusal;
    assert!(!message.is_empty());

    // The client remains usable.
    assert_eq!(client.get("large")?, None);
    server.stop()
}

#[test]
fn a_faulty_server_gives_the_documented_errors() -> Result<()> {
    let hangs_up = mock_server(b"")?;
    let result = Client::connect(&hangs_up)?.increment("visits");
    assert!(matches!(result, Err(Error::OutcomeUnknown(_))), "{result:?}");

    let replies_with_the_wrong_type = mock_server(b"*0\r\n")?;
    let result = Client::connect(&replies_with_the_wrong_type)?.increment("visits");
    assert!(matches!(result, Err(Error::Corrupt(_))), "{result:?}");
    Ok(())
}

/// Starts a server that reads one request, sends `reply`, and hangs up. Returns its address.
fn mock_server(reply: &'static [u8]) -> Result<String> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?.to_string();

    thread::spawn(move || {
        let (mut socket, _) = listener.accept()?;
        let _ = socket.read(&mut [0; 1024])?;
        socket.write_all(reply)
    });
    Ok(address)
}

/// `library.md`, "Embedding a node": the fields are those of the server options. Like every
/// example, this starts from the defaults, so the structs may gain fields.
#[allow(clippy::needless_update)]
#[test]
fn every_field_of_the_configuration_can_be_set() -> Result<()> {
    let scratch = TempDir::new()?;
    let data_dir = scratch.path();
    let defaults = Configuration::default();
    assert_eq!((defaults.port, defaults.bind), (8080, IpAddr::from(Ipv4Addr::LOCALHOST)));

    let server = start(Configuration {
        port: 0,
        bind: Ipv4Addr::LOCALHOST.into(),
        insecure: false,
        connections_max: 100,
        idle_timeout: HOUR,
        reply_memory_bytes: 1 << 20,
        redis_cluster: false,
        memory_bytes_max: 1 << 30,
        data_dir: Some(data_dir.into()),
        salvage: false,
        restamp: false,
        replication: ReplicationOptions {
            seeds: Vec::new(),
            advertise: None,
            cluster: "documented".into(),
            clock_skew_max: Duration::from_secs(60),
            tombstone_grace: Duration::from_secs(600),
            fault_injection: false,
            ..Configuration::default().replication
        },
        raft: RaftOptions {
            is_on: false,
            election_timeout: Duration::from_secs(1),
            request_timeout: Duration::from_secs(3),
            ..Configuration::default().raft
        },
        fsync: FsyncPolicy::Everysec,
        passwords: Passwords::default(),
        limits: Limits::default(),
        ..defaults
    })?;

    assert_ne!(FsyncPolicy::Never, FsyncPolicy::Always);
    connect(&server)?.put("name", "Dylan")?;
    server.stop()
}

/// `library.md`, "Embedding a node", and the example of `NodeServer`.
#[test]
fn an_embedded_server_stops_and_restarts() -> Result<()> {
    let scratch = TempDir::new()?;
    let data_dir = scratch.path();
    let configuration = Configuration { data_dir: Some(data_dir.into()), ..any_port() };
    let server = start(configuration.clone())?;
    connect(&server)?.put("name", "Dylan")?;
    assert!(Node::open(configuration.clone()).is_err(), "the directory is locked");

    // `SHUTDOWN` only begins a stop, and its client waits for the end.
    let mut client = connect(&server)?;
    let shutdown = thread::spawn(move || client.command(["SHUTDOWN"]));
    server.node.wait_for_shutdown();
    server.stop()?;
    shutdown.join().unwrap()?;
    assert!(Client::connect(&server.address.to_string()).is_err());

    let server = start(Configuration { port: server.address.port(), ..configuration })?;
    assert_eq!(connect(&server)?.get("name")?, Some(b"Dylan".to_vec()));
    server.stop()
}

/// The example of `Node::open`, and `Node::force_new_cluster`, which `changelog.md` names.
#[test]
fn a_raft_cluster_runs_in_one_process() -> Result<()> {
    let scratch = TempDir::new()?;
    let directory = scratch.path();
    let a = start_when_ready(raft_node(&directory.join("a"), None))?;
    let b = start_when_ready(raft_node(&directory.join("b"), Some(&a)))?;
    let c = start_when_ready(raft_node(&directory.join("c"), Some(&a)))?;

    connect(&b)?.put("name", "Dylan")?;
    assert_eq!(connect(&c)?.get("name")?, Some(b"Dylan".to_vec()));

    let survivor =
        Configuration { port: c.address.port(), ..raft_node(&directory.join("c"), None) };
    for server in [c, b, a] {
        server.stop()?;
    }

    let _report: String = Node::force_new_cluster(&survivor)?;
    let alone = start_when_ready(survivor)?;
    assert_eq!(connect(&alone)?.get("name")?, Some(b"Dylan".to_vec()));
    alone.stop()?;

    // `Settings` has the options that `Configuration` lacks.
    let mut settings = Settings::default();
    settings.bootstrap_expect = Some(1);
    let node = Node::open_with(raft_node(&directory.join("d"), None), settings)?;
    let founder = NodeServer::start(node)?;
    wait_until_ready(&founder);
    assert_eq!(connect(&founder)?.increment("visits")?, 1);
    founder.stop()
}

fn raft_node(data_dir: &Path, seed: Option<&NodeServer>) -> Configuration {
    let mut configuration = any_port();
    configuration.raft.is_on = true;
    configuration.data_dir = Some(data_dir.into());
    if let Some(seed) = seed {
        configuration.replication.seeds.push(seed.address.to_string());
    }
    configuration
}

fn any_port() -> Configuration {
    Configuration { port: 0, ..Configuration::default() }
}

fn start(configuration: Configuration) -> Result<NodeServer> {
    NodeServer::start(Node::open(configuration)?)
}

fn start_when_ready(configuration: Configuration) -> Result<NodeServer> {
    let server = start(configuration)?;
    wait_until_ready(&server);
    Ok(server)
}

fn connect(server: &NodeServer) -> Result<Client> {
    Client::builder().address(server.address).connect()
}

fn wait_until_ready(server: &NodeServer) {
    wait_until("the node is ready", || {
        let peers: Vec<PeerStatus> = server.node.peers();
        server.node.reasons_not_ready(&peers).is_empty()
    });
}

fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !holds() {
        assert!(Instant::now() < deadline, "timed out before {what}");
        thread::sleep(Duration::from_millis(10));
    }
}
