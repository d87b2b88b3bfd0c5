//! Nodes that run inside the test process, and the data that they hold.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::time::Duration;

use kvstore::command::operation::CurrentValue;
use kvstore::config::{FsyncPolicy, Settings};
use kvstore::node::ConnectionState;
use kvstore::node::databases::prefix_keys;
use kvstore::{Configuration, Error, Node, NodeServer};
use tempfile::TempDir;

use crate::common::{WAIT_TIMEOUT, free_ports, kvstore, wait_until};

pub const DATABASE_COUNT: u8 = 16;

/// The election timeout after a restart, when the nodes have to elect a leader.
const SHORT_ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// The node that a test calls. Unless the name says otherwise, it has one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setup {
    LoneInMemory,
    LoneOnDisk,
    /// The node has no log, so only its peer, which has one, decodes its records.
    EventualPair,
    RaftLeader,
    RaftFollower,
    /// This leader still has a majority without one of its followers.
    RaftLeaderOfThree,
}

/// A copy of a value. It is not `Debug`, so that no failure prints 64 MiB.
#[derive(Clone, PartialEq, Eq)]
pub struct Stored {
    pub value: Vec<u8>,
    pub expiry_ms: Option<u64>,
}

impl Stored {
    pub fn as_current(&self) -> CurrentValue<'_> {
        CurrentValue { value: &self.value, expiry_ms: self.expiry_ms }
    }
}

/// The values of all databases, by their keys with the prefix.
pub type Data = BTreeMap<Vec<u8>, Stored>;

/// The running nodes of a [`Setup`]. Dropping this stops them.
pub struct Cluster {
    /// The first is the one that the test calls.
    pub servers: Vec<NodeServer>,
    directory: TempDir,
}

impl Cluster {
    /// Starts the nodes, and waits until they are ready.
    pub fn start(setup: Setup) -> Cluster {
        Cluster::start_with(setup, |_| {})
    }

    pub fn start_with_request_timeout(setup: Setup, request_timeout: Duration) -> Cluster {
        Cluster::start_with(setup, |configuration| {
            configuration.raft.request_timeout = request_timeout
        })
    }

    /// Like [`Cluster::start`], but first lets `adjust` change the configuration of each node.
    pub fn start_with(setup: Setup, adjust: impl Fn(&mut Configuration)) -> Cluster {
        let directory = TempDir::new().unwrap();
        let first_port = free_ports(3);
        let ports = [first_port, first_port + 1, first_port + 2];
        let [first, mut second, third] = ports.map(|port| {
            let mut configuration = configure(port, &directory);
            adjust(&mut configuration);
            configuration
        });

        // The Raft founder with the lowest port becomes the leader.
        let configurations = match setup {
            Setup::LoneInMemory => vec![Configuration { data_dir: None, ..first }],
            Setup::LoneOnDisk => vec![first],
            Setup::EventualPair => {
                second.replication.seeds = vec![address_of(&first)];
                vec![Configuration { data_dir: None, ..first }, second]
            }
            Setup::RaftLeader => as_founders(vec![first, second]),
            Setup::RaftFollower => as_founders(vec![second, first]),
            Setup::RaftLeaderOfThree => as_founders(vec![first, second, third]),
        };

        let servers = configurations.into_iter().map(start_server).collect();
        let cluster = Cluster { servers, directory };
        for server in &cluster.servers {
            wait_until_linked(&server.node, cluster.servers.len() - 1);
        }
        cluster
    }

    /// Returns the node that the test calls.
    pub fn node(&self) -> &Node {
        &self.servers[0].node
    }

    /// Exports the first node, and returns what an empty node holds once it has restored that.
    pub fn export_and_restore(&self) -> Data {
        let backup = self.directory.path().join("backup");
        let mut export = kvstore(format!("export {} --timeout 60", self.servers[0].address));
        let output = export.stdout(File::create(&backup).unwrap()).output().unwrap();
        assert!(output.status.success(), "{:.500}", String::from_utf8_lossy(&output.stderr));

        let target = Cluster::start(Setup::LoneInMemory);
        let mut restore = kvstore(format!("client {} --timeout 60", target.servers[0].address));
        let output = restore.stdin(File::open(&backup).unwrap()).output().unwrap();
        assert!(output.status.success(), "{:.500}", String::from_utf8_lossy(&output.stderr));

        read_all(target.node()).unwrap()
    }

    /// Stops all nodes, and starts those again that have a directory.
    pub fn restart(&mut self) {
        let mut configurations = Vec::new();
        for server in self.servers.drain(..) {
            server.stop().expect("stop a node");
            configurations.push(server.node.configuration.clone());
        }

        for mut configuration in configurations {
            let Some(directory) = &configuration.data_dir else { continue };
            wait_until_unlocked(directory);

            configuration.raft.election_timeout = SHORT_ELECTION_TIMEOUT;
            self.servers.push(start_server(configuration));
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for server in &self.servers {
            // The test may have failed already, and a second panic would abort all other tests.
            let _ = server.stop();
        }
    }
}

/// The other timeouts are long, so that even on a busy machine no role changes and no link breaks.
fn configure(port: u16, directory: &TempDir) -> Configuration {
    let mut configuration = Configuration { port, ..Configuration::default() };
    configuration.data_dir = Some(directory.path().join(port.to_string()));
    configuration.fsync = FsyncPolicy::Never;
    configuration.replication.fault_injection = true;
    configuration.raft.election_timeout = WAIT_TIMEOUT;
    configuration.raft.request_timeout = WAIT_TIMEOUT;
    configuration.limits.link_reply_timeout = WAIT_TIMEOUT;
    configuration
}

fn address_of(configuration: &Configuration) -> String {
    format!("localhost:{}", configuration.port)
}

fn as_founders(mut configurations: Vec<Configuration>) -> Vec<Configuration> {
    let seeds: Vec<String> = configurations.iter().map(address_of).collect();
    for configuration in &mut configurations {
        configuration.raft.is_on = true;
        configuration.replication.seeds.clone_from(&seeds);
    }
    configurations
}

fn start_server(configuration: Configuration) -> NodeServer {
    let mut settings = Settings::default();
    if configuration.raft.is_on {
        settings.bootstrap_expect = Some(configuration.replication.seeds.len() as u16);
    }

    let node = Node::open_with(configuration, settings).expect("open the node");
    NodeServer::start(node).expect("start the server")
}

fn wait_until_linked(node: &Node, peer_count: usize) {
    wait_until("the node is ready, and its links are live", || {
        let peers = node.peers();
        let live_count = peers.iter().filter(|peer| peer.state == "live").count();
        live_count == peer_count && node.reasons_not_ready(&peers).is_empty()
    });
}

/// Waits until the directory of a stopped node can be opened again. A process that another test is
/// spawning may share its lock for a moment.
pub fn wait_until_unlocked(directory: &Path) {
    let lock_file = directory.join("lock");
    wait_until("the lock is free", || File::open(&lock_file).unwrap().try_lock().is_ok());
}

/// Returns `key` with the prefix of `database`.
pub fn stored_key(database: u8, key: &[u8]) -> Vec<u8> {
    let request = prefix_keys([b"GET", key].into_iter(), database);
    request.as_args().get(1).to_vec()
}

/// Reads a key in a batch of its own.
pub fn read(node: &Node, key: &[u8]) -> Result<Option<Stored>, Error> {
    let state = &mut ConnectionState::default();
    let stored = node.get(key, state, |current| {
        let current = current?;
        Some(Stored { value: current.value.to_vec(), expiry_ms: current.expiry_ms })
    })?;

    node.commit(state)?;
    Ok(stored)
}

/// Reads every key of every database.
pub fn read_all(node: &Node) -> Result<Data, Error> {
    let state = &mut ConnectionState::default();
    let mut data = Data::new();

    for database in 0..DATABASE_COUNT {
        state.database = database;
        for key in node.keys(b"*", state)? {
            let key = stored_key(database, &key);
            if let Some(stored) = read(node, &key)? {
                data.insert(key, stored);
            }
        }
    }

    node.commit(state)?;
    Ok(data)
}
