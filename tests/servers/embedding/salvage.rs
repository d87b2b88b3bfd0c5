//! The command line refuses `--salvage` with `--raft`, but a program that embeds a single node may
//! set both. Wherever the files are damaged, that program must get its readable keys, and no panic.
//! A damaged node that may have peers is refused, because it could break its promises to them.

use std::fs;
use std::path::Path;
use std::time::Duration;

use kvstore::config::FsyncPolicy;
use kvstore::{Client, Configuration, Error, Node, NodeServer};
use tempfile::TempDir;

use super::cluster::wait_until_unlocked;
use crate::common::disk::directory_contents;
use crate::common::{MIB, WAIT_TIMEOUT, assert_has, free_port, wait_until};

/// Each is stored with its own name as the value, and in a frame of its own.
const KEYS: [&str; 3] = ["first-key", "middle-key", "last-key"];

#[test]
fn a_node_whose_last_entry_is_damaged_starts_with_the_others() {
    let directory = TempDir::new().unwrap();
    let configuration = store_keys_and_damage(directory.path(), "last-key");

    assert_eq!(start_and_list_keys(&configuration), ["first-key", "middle-key"]);
}

/// The entries before the gap include the only list of members. Without it, the node would try to
/// create a new cluster on top of its log.
#[test]
fn a_node_with_a_gap_in_its_log_gets_an_error_whose_advice_works() {
    let directory = TempDir::new().unwrap();
    let configuration = store_keys_and_damage(directory.path(), "middle-key");

    let Err(error) = start(&configuration) else { panic!("the node has started without members") };
    assert_has(error.to_string(), "call Node::force_new_cluster");

    wait_until_unlocked(directory.path());
    assert_eq!(Node::check(&configuration).unwrap_err().to_string(), error.to_string());

    // The new list of members needs an address that could be dialed, or it would be unreadable.
    wait_until_unlocked(directory.path());
    assert_has(Node::force_new_cluster(&configuration).unwrap_err().to_string(), "other than 0");

    wait_until_unlocked(directory.path());
    Node::force_new_cluster(&Configuration { port: free_port(), ..configuration.clone() }).unwrap();

    assert_eq!(start_and_list_keys(&configuration), ["first-key", "last-key"]);
}

/// The first frame of a snapshot has the members and the position in the log. Without them, the
/// node would start a new log at entry 1, and its writes would lose to the keys of later frames.
#[test]
fn a_node_with_keys_but_no_log_gets_an_error_whose_advice_works() {
    let directory = TempDir::new().unwrap();
    let mut configuration = salvage_configuration(directory.path());
    configuration.replication.advertise = Some("only-member:1".into());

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

    let Err(error) = Node::open(configuration.clone()) else {
        panic!("the node has opened without members")
    };
    assert_has(error.to_string(), "call Node::force_new_cluster");

    wait_until_unlocked(directory.path());
    assert_eq!(Node::check(&configuration).unwrap_err().to_string(), error.to_string());

    wait_until_unlocked(directory.path());
    Node::force_new_cluster(&configuration).unwrap();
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

#[test]
fn a_damaged_node_with_a_seed_is_refused_before_any_file_changes() {
    let directory = TempDir::new().unwrap();
    let mut configuration = store_keys_and_damage(directory.path(), "last-key");
    configuration.port = free_port();
    configuration.replication.seeds = vec![format!("127.0.0.1:{}", configuration.port)];

    assert_refused_without_a_change(&configuration);

    wait_until_unlocked(directory.path());
    Node::force_new_cluster(&configuration).unwrap();
    assert_eq!(start_and_list_keys(&configuration), ["first-key", "middle-key"]);
}

#[test]
fn a_node_with_another_member_is_refused_only_if_it_is_damaged() {
    let directory = TempDir::new().unwrap();
    let first_directory = directory.path().join("first");
    let configuration = salvage_configuration(&first_directory);
    let first = start(&configuration).unwrap();

    let mut joining = salvage_configuration(&directory.path().join("second"));
    joining.replication.seeds = vec![first.address.to_string()];
    let second = start(&joining).unwrap();
    connect(&first).put("last-key", "value").unwrap();
    second.stop().unwrap();
    first.stop().unwrap();

    wait_until_unlocked(&first_directory);
    Node::check(&configuration).expect("an intact member may have salvage set");

    wait_until_unlocked(&first_directory);
    damage(&first_directory, "last-key");
    assert_refused_without_a_change(&configuration);
}

/// Asserts that a start and a check fail with the same advice, and leave the files as they are.
fn assert_refused_without_a_change(configuration: &Configuration) {
    let directory = configuration.data_dir.as_ref().unwrap();
    let contents_before = directory_contents(directory);

    let Err(error) = Node::open(configuration.clone()) else { panic!("the node has opened") };
    assert_has(error.to_string(), "this node may have peers");
    assert_has(error.to_string(), "call Node::force_new_cluster");

    wait_until_unlocked(directory);
    assert_eq!(Node::check(configuration).unwrap_err().to_string(), error.to_string());
    assert!(directory_contents(directory) == contents_before, "a file has changed");
}

fn salvage_configuration(directory: &Path) -> Configuration {
    let mut configuration = Configuration { port: 0, salvage: true, ..Configuration::default() };
    configuration.data_dir = Some(directory.into());
    configuration.fsync = FsyncPolicy::Always;
    configuration.raft.is_on = true;
    configuration.raft.election_timeout = Duration::from_millis(200);
    configuration.raft.request_timeout = WAIT_TIMEOUT;
    configuration
}

/// Lets a new node store [`KEYS`], and flips a bit in one record. Returns the node's configuration.
fn store_keys_and_damage(directory: &Path, damaged_key: &str) -> Configuration {
    let configuration = salvage_configuration(directory);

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
