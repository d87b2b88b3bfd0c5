//! A program that embeds a damaged Raft node calls `Node::force_new_cluster` with `salvage`.
//! Wherever the files are damaged, it must get its readable keys, and no panic.

use std::fs;
use std::path::Path;
use std::time::Duration;

use kvstore::{Client, Configuration, Error, Node, NodeServer};
use tempfile::TempDir;

use super::cluster::wait_until_unlocked;
use crate::common::{MIB, WAIT_TIMEOUT, assert_has, wait_until};

/// Each is stored with its own name as the value, and in a frame of its own.
const KEYS: [&str; 3] = ["first-key", "middle-key", "last-key"];

#[test]
fn a_new_cluster_has_the_entries_around_a_damaged_one() {
    for damaged_key in ["middle-key", "last-key"] {
        let directory = TempDir::new().unwrap();
        let configuration = store_keys_and_damage(directory.path(), damaged_key);

        salvage(&configuration).unwrap();

        let mut other_keys = KEYS.to_vec();
        other_keys.retain(|key| *key != damaged_key);
        assert_eq!(start_and_list_keys(&configuration), other_keys);
    }
}

/// The new list of members needs an address that could be dialed, or it would be unreadable.
#[test]
fn a_new_cluster_needs_an_address() {
    let directory = TempDir::new().unwrap();
    let mut configuration = store_keys_and_damage(directory.path(), "middle-key");
    configuration.replication.advertise = None;

    assert_has(salvage(&configuration).unwrap_err().to_string(), "other than 0");
}

/// The first frame of a snapshot has the members and the position in the log. If the new
/// cluster began at entry 1 without them, its writes would lose to the keys of later frames.
#[test]
fn keys_that_are_salvaged_without_a_log_can_be_overwritten() {
    let directory = TempDir::new().unwrap();
    let configuration = raft_configuration(directory.path());

    // These values do not fit into one frame.
    let server = start(&configuration).unwrap();
    for key in KEYS {
        connect(&server).put(key, vec![b'v'; MIB]).unwrap();
    }
    server.stop().unwrap();

    // This replaces the log with a snapshot, which begins with the member's address.
    wait_until_unlocked(directory.path());
    Node::force_new_cluster(&configuration).unwrap();
    damage(directory.path(), "only-member");

    salvage(&configuration).unwrap();
    let salvaged_keys = start_and_list_keys(&configuration);
    assert!(!salvaged_keys.is_empty());

    wait_until_unlocked(directory.path());
    let server = start(&configuration).unwrap();
    let mut client = connect(&server);
    for key in salvaged_keys {
        client.put(key, "new").unwrap();
        assert!(client.get(key).unwrap() == Some(b"new".to_vec()), "{key} has its old value");
    }
    server.stop().unwrap();
}

fn salvage(configuration: &Configuration) -> Result<String, Error> {
    wait_until_unlocked(configuration.data_dir.as_ref().unwrap());
    Node::force_new_cluster(&Configuration { salvage: true, ..configuration.clone() })
}

fn raft_configuration(directory: &Path) -> Configuration {
    let mut configuration = Configuration { port: 0, ..Configuration::default() };
    configuration.data_dir = Some(directory.into());
    configuration.replication.advertise = Some("only-member:1".into());
    configuration.raft.is_on = true;
    configuration.raft.election_timeout = Duration::from_millis(200);
    configuration.raft.request_timeout = WAIT_TIMEOUT;
    configuration
}

/// Lets a new node store [`KEYS`], and flips a bit in one record. Returns the node's configuration.
fn store_keys_and_damage(directory: &Path, damaged_key: &str) -> Configuration {
    let configuration = raft_configuration(directory);

    let server = start(&configuration).unwrap();
    let mut client = connect(&server);
    for key in KEYS {
        client.put(key, key).unwrap();
    }
    server.stop().unwrap();
    wait_until_unlocked(directory);

    damage(directory, damaged_key);
    configuration
}

/// Flips a bit in the first occurrence of `text` in each file.
fn damage(directory: &Path, text: &str) {
    for file in fs::read_dir(directory).unwrap() {
        let path = file.unwrap().path();
        let mut bytes = fs::read(&path).unwrap();
        let mut windows = bytes.windows(text.len());
        if let Some(offset) = windows.position(|window| window == text.as_bytes()) {
            bytes[offset] ^= 1;
            fs::write(path, bytes).unwrap();
        }
    }
}

fn start(configuration: &Configuration) -> Result<NodeServer, Error> {
    let server = NodeServer::start(Node::open(configuration.clone())?)?;
    let node = &server.node;
    wait_until("the node is ready", || node.reasons_not_ready(&node.peers()).is_empty());
    Ok(server)
}

fn connect(server: &NodeServer) -> Client {
    Client::connect_any(vec![server.address.to_string()], None, WAIT_TIMEOUT).unwrap()
}

/// Returns those of [`KEYS`] that the node has after a start.
fn start_and_list_keys(configuration: &Configuration) -> Vec<&'static str> {
    wait_until_unlocked(configuration.data_dir.as_ref().unwrap());
    let server = start(configuration).unwrap();
    let mut client = connect(&server);

    let keys = KEYS.into_iter().filter(|key| client.get(key).unwrap().is_some()).collect();
    server.stop().unwrap();
    keys
}
