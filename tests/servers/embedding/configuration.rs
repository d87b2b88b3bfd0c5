//! An embedded node checks its configuration as `kvstore server` does, and owns its scripts.

use std::fmt::Debug;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kvstore::client::Response;
use kvstore::config::Settings;
use kvstore::{Client, Configuration, Error, Node, NodeServer};
use tempfile::TempDir;

use crate::common::{assert_has, start_in_process};

/// Spoils a valid configuration, which has a data directory.
type Mistake = fn(&mut Configuration);

/// Each mistake, with a part of its error.
const MISTAKES: [(Mistake, &str); 16] = [
    (|options| options.bind = Ipv4Addr::UNSPECIFIED.into(), "no password is set"),
    (|options| options.passwords.first = Some(Vec::new()), "a password is empty"),
    (|options| options.passwords.first = Some(vec![b'x'; 20_000]), "too long for AUTH"),
    (|options| options.passwords.second = Some(b"secret".into()), "without a first"),
    (|options| options.connections_max = 0, "--max-connections"),
    (|options| options.data_dir = Some("".into()), "--data-dir is empty"),
    (|options| options.replication.seeds = vec!["8081".into()], "try localhost:8081"),
    (|options| options.replication.advertise = Some("0.0.0.0:1".into()), "--advertise"),
    (|options| options.replication.cluster = "two words".into(), "--cluster"),
    (|options| in_memory(options).salvage = true, "pass --data-dir"),
    (|options| in_memory(options).raft.is_on = true, "--raft needs --data-dir"),
    (|options| with_raft(options).salvage = true, "requires --force-new-cluster"),
    (|options| with_raft(options).restamp = true, "remove --restamp"),
    (|options| with_raft(options).raft.election_timeout = Duration::ZERO, "at least 100ms"),
    (|options| with_raft(options).raft.request_timeout = Duration::ZERO, "--request-timeout"),
    (|options| with_raft(on_every_interface(options)).insecure = true, "pass --advertise"),
];

#[test]
fn no_server_starts_on_a_configuration_that_it_cannot_honour() {
    let parent = TempDir::new().unwrap();
    let data_dir = parent.path().join("data");

    for (make_mistake, remedy) in MISTAKES {
        let mut configuration = on_disk(&data_dir);
        make_mistake(&mut configuration);

        assert_refused(Node::open(configuration.clone()), remedy);
        assert_refused(Node::check(&configuration), remedy);
        assert_refused(NodeServer::start(Node::new(configuration.clone())), remedy);
        assert_refused(NodeServer::open(configuration.clone(), Node::open, || {}), remedy);

        let without_server = Arc::new(Node::new(configuration));
        assert_refused(without_server.start((Ipv4Addr::LOCALHOST, 1).into()), remedy);
        assert!(!data_dir.exists(), "{remedy}");
    }
}

#[test]
fn a_node_that_would_ignore_its_data_directory_does_not_start() {
    let directory = TempDir::new().unwrap();

    assert_refused(NodeServer::start(Node::new(on_disk(directory.path()))), "Node::open");
}

#[test]
fn a_cluster_without_founders_is_refused() {
    let directory = TempDir::new().unwrap();
    let mut configuration = on_disk(directory.path());
    configuration.raft.is_on = true;
    let mut settings = Settings::default();
    settings.bootstrap_expect = Some(0);

    assert_refused(Node::open_with(configuration, settings), "use 1 to 64");
}

#[test]
fn each_node_has_its_own_scripts() -> Result<(), Error> {
    let servers = [start_in_process(|_| {}), start_in_process(|_| {})];
    let mut first = Client::builder().address(servers[0].address).connect()?;
    let mut second = Client::builder().address(servers[1].address).connect()?;

    let hash = first.command(["SCRIPT", "LOAD", "return 7"])?.value().expect("a hash");
    let run = [&b"EVALSHA"[..], &hash, b"0"];
    assert_has(second.command(run).unwrap_err().to_string(), "No matching script");

    second.command(["SCRIPT", "FLUSH"])?;
    assert_eq!(first.command(run)?, Response::Integer(7));
    servers.iter().try_for_each(NodeServer::stop)
}

fn on_disk(data_dir: &Path) -> Configuration {
    Configuration { port: 0, data_dir: Some(data_dir.into()), ..Configuration::default() }
}

fn in_memory(configuration: &mut Configuration) -> &mut Configuration {
    configuration.data_dir = None;
    configuration
}

fn with_raft(configuration: &mut Configuration) -> &mut Configuration {
    configuration.raft.is_on = true;
    configuration
}

fn on_every_interface(configuration: &mut Configuration) -> &mut Configuration {
    configuration.bind = Ipv4Addr::UNSPECIFIED.into();
    configuration
}

#[track_caller]
fn assert_refused(result: Result<impl Debug, Error>, remedy: &str) {
    match result {
        Err(Error::Usage(message)) => assert_has(message, remedy),
        other => panic!("expected advice with {remedy:?}, but got {other:?}"),
    }
}
