//! The data directories in `tests/compatibility/formats` were written by earlier releases. Each
//! must open with all its data, and without any manual migration.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use kvstore::Configuration;
use kvstore::client::Response;
use kvstore::node::ConnectionState;

use crate::common::disk::expect_refusal;
use crate::common::network::Network;
use crate::common::{Node, Server, binary, client, open_node, poll, repository};
use crate::tools::inspect::listing::{inspect, replay};

/// Keys and their values.
type Contents = BTreeMap<Vec<u8>, Vec<u8>>;

const FORMATS: [&str; 12] = [
    "format-1",
    "format-2",
    "format-2-040385f",
    "format-2-bb227d6",
    "format-2-84c0885",
    "format-2-c34e776",
    "format-2-4e93357",
    "format-2-7bcdfb7",
    "format-2-a65cad4",
    "format-2-bff6802",
    "format-2-027f345",
    "format-2-1a9f731",
];

/// Each directory of eventual mode, and the file that lists what it must contain.
const DIRECTORIES: [(&str, &str); 4] = [
    ("one-node", "one-node.json"),
    ("compacted", "compacted.json"),
    ("member-1", "members.json"),
    ("member-2", "members.json"),
];

#[test]
fn directories_of_earlier_releases_open_with_all_data() {
    for format in FORMATS {
        for (directory, listing) in DIRECTORIES {
            let expected = read_expected_contents(format, listing);
            assert!(expected.len() > 100, "{format}/{listing} has too few keys to prove much");

            // Opening a directory changes it, so use a copy. The second start also reads what the
            // first one wrote.
            let copy = Node::copy_of(&format_folder(format).join(directory));
            for start in 1..=2 {
                let contents = open_and_read_contents(&copy.directory());
                assert!(contents == expected, "{format}/{directory} differs at start {start}");
            }
        }
    }
}

/// The log has changes of expiry that have won, and later ones that have lost to a peer's write.
#[test]
fn stored_changes_of_expiry_keep_their_order() {
    let copy = Node::copy_of(&format_folder("touches").join("member"));

    let contents = open_and_read_contents(&copy.directory());

    assert_eq!(contents, read_expected_contents("touches", "member.json"));
}

/// `src/full/replication/tests/saved_state.rs` checks what this directory says about its cluster.
#[test]
fn a_directory_with_a_cluster_id_and_a_stopped_member_opens_with_all_data() {
    let copy = Node::copy_of(&format_folder("cluster-id").join("member"));

    let contents = open_and_read_contents(&copy.directory());

    assert_eq!(contents, read_expected_contents("cluster-id", "member.json"));
}

/// A release that no longer understood the headers or the file `recent` would still find all data
/// in the intact sample, so this damages it.
#[test]
fn the_headers_and_the_witness_of_an_earlier_release_still_reveal_a_loss() {
    let sample = format_folder("format-2-1a9f731").join("one-node");

    let copy = Node::copy_of(&sample);
    fs::remove_file(copy.directory().join("segments")).unwrap();
    expect_refusal(&copy.directory(), &[], "segments is missing");

    let copy = Node::copy_of(&sample);
    let log_path = copy.directory().join("0000000002.log");
    let mut log = fs::read(&log_path).unwrap();
    *log.last_mut().unwrap() ^= 1;
    fs::write(&log_path, log).unwrap();
    expect_refusal(&copy.directory(), &[], "0000000002.log is corrupt");
}

/// The cluster runs in its own network namespace, where the addresses stored in the directories
/// reach its nodes.
#[test]
fn raft_clusters_of_earlier_releases_open_with_all_data() {
    // Each format, and the first of the three consecutive ports that its directories name.
    const CLUSTERS: [(&str, u16); 11] = [
        ("format-2", 7310),
        ("format-2-040385f", 7510),
        ("format-2-bb227d6", 7610),
        ("format-2-84c0885", 7710),
        ("format-2-c34e776", 7810),
        ("format-2-4e93357", 7910),
        ("format-2-7bcdfb7", 8110),
        ("format-2-a65cad4", 8210),
        ("format-2-bff6802", 8310),
        ("format-2-027f345", 8410),
        ("format-2-1a9f731", 8810),
    ];

    for (format, first_port) in CLUSTERS {
        let Some(network) = Network::create(1) else { return };
        let nodes = [0, 1, 2].map(|index| {
            let source = format_folder(format).join(format!("raft-{}", index + 1));
            configure_raft_node(&network, &source, first_port + index)
        });
        let servers = nodes.each_ref().map(|node| network.serve(0, node.command_with(&[])));

        let expected = read_expected_contents(format, "raft.json");
        let expected_values: Vec<Response> =
            expected.values().cloned().map(Response::Bulk).collect();
        for server in &servers {
            let values = poll("the cluster serves reads", || try_read_values(server, &expected));
            assert!(values == expected_values, "{format} differs at port {}", server.port);
        }
    }
}

#[test]
fn directories_of_earlier_releases_are_listed_with_all_data() {
    for format in FORMATS {
        // Format 1 is older than Raft mode.
        let mut directories = DIRECTORIES.to_vec();
        if format != "format-1" {
            directories.push(("raft-1", "raft.json"));
        }

        for (directory, json_file) in directories {
            let listing = inspect(&format_folder(format).join(directory)).success();

            // The JSON files have only database 0.
            let mut contents = Contents::new();
            for ((database, key), value) in replay(&listing) {
                if database == 0 {
                    contents.insert(key, value.bytes);
                }
            }
            let expected = read_expected_contents(format, json_file);
            assert!(contents == expected, "{format}/{directory} differs");
        }
    }
}

/// Returns the path of a folder in `tests/compatibility/formats`.
fn format_folder(format: &str) -> PathBuf {
    repository().join("tests/compatibility/formats").join(format)
}

/// Reads a JSON file with the keys and values that the old server returned before it was killed.
fn read_expected_contents(format: &str, file_name: &str) -> Contents {
    let json = fs::read(format_folder(format).join(file_name)).expect("read the file");
    let pairs: BTreeMap<String, String> = serde_json::from_slice(&json).expect("parse the file");
    pairs.iter().map(|(key, value)| (decode_base64(key), decode_base64(value))).collect()
}

/// Decodes Base64, in which each character stands for six bits.
fn decode_base64(text: &str) -> Vec<u8> {
    const DIGITS: &str = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

    let mut bytes = Vec::new();
    let mut bits = 0;
    let mut bit_count = 0;
    for character in text.trim_end_matches('=').chars() {
        bits = (bits << 6) | DIGITS.find(character).expect("the text is Base64");
        bit_count += 6;

        if bit_count >= 8 {
            bit_count -= 8;
            // The cast drops the bits of earlier bytes.
            bytes.push((bits >> bit_count) as u8);
        }
    }
    bytes
}

/// Opens a data directory as a server does, but dials no peer. Returns all keys and their values.
fn open_and_read_contents(directory: &Path) -> Contents {
    // A member opens only with the port of its last run, if its directory has that.
    let manifest = fs::read_to_string(directory.join("segments")).unwrap_or_default();
    let port = manifest.lines().find_map(|line| line.strip_prefix("port ")?.parse().ok());
    let configuration = Configuration { port: port.unwrap_or(0), ..Configuration::default() };

    let node = open_node(directory, configuration);
    node.serving.open();
    let mut state = ConnectionState::default();

    let mut contents = Contents::new();
    for key in node.keys(b"*", &mut state).expect("list the keys") {
        let value = node.get(&key, &mut state, |found| found.map(|entry| entry.value.to_vec()));
        let value = value.expect("read the key").expect("a listed key has a value");
        contents.insert(key.into(), value);
    }
    contents
}

/// Configures a Raft node on the only machine of `network`, with a copy of the directory `source`.
fn configure_raft_node(network: &Network, source: &Path, port: u16) -> Node {
    let node = Node::copy_of(source).on_port(port).with_program(network.run_on(0, binary()));
    let advertise = format!("--advertise={}", node.address());
    node.with(&["--raft", "--bind=0.0.0.0", "--insecure", &advertise])
}

/// Reads the keys of `contents` with one `MGET`. Returns `None` if that fails, as it does until the
/// cluster has a leader.
fn try_read_values(server: &Server, contents: &Contents) -> Option<Vec<Response>> {
    let mut request: Vec<&[u8]> = vec![b"MGET"];
    request.extend(contents.keys().map(Vec::as_slice));

    match client(server).request(&request) {
        Ok(Response::Array(values)) => Some(values),
        _ => None,
    }
}
