//! Replaying a listing gives the server's data, and each kind of line has its format.

use std::time::{Duration, UNIX_EPOCH};

use kvstore::client::Response;
use kvstore::internals::base::{Random, log_time};

use super::listing::{Data, Value, inspect, parse_backup, replay};
use super::restart_from_snapshot;
use crate::common::{
    Node, assert_has, assert_like, client, kvstore, pick, seed_or, wait_until_ready,
};

const DATABASES: [u8; 3] = [0, 3, 15];

/// A time in the year 2286, in Unix milliseconds.
const FAR_FUTURE_MS: u64 = 9_999_999_000_000;

/// Keys and values that could break a line apart, control a terminal, or pass for another field.
const AWKWARD: [&[u8]; 16] = [
    b"plain",
    b"two words",
    b" ",
    b"\"",
    b"it's",
    b"\\",
    br"\x20",
    b"a\nb\r\n\t",
    b"\0",
    b"\xfe\xff",
    b"\x1b[2J",
    "gr\u{fc}n \u{200b}\u{a0}\u{85}".as_bytes(),
    b"-",
    b"expires=2099-01-01T00:00:00.000Z",
    b"x expires=2099-01-01T00:00:00.000Z",
    b"x DEL db0 plain",
];

/// A value that is long enough for a new expiry time to get a `TTL` record.
const LONG_VALUE: &[u8] = &[b'v'; 1024];

#[test]
fn replaying_a_listing_gives_the_data_in_eventual_mode() {
    let mut random = Random(seed_or(1));
    let mut node = Node::disk().start();
    assert_has(write_and_compare(&node, &mut random), " TTL ");

    restart_from_snapshot(&mut node);
    assert_has(write_and_compare(&node, &mut random), ".snapshot ");
}

#[test]
fn replaying_a_listing_gives_the_data_in_raft_mode() {
    let mut random = Random(seed_or(2));
    let mut node = Node::raft().start();
    assert_has(write_and_compare(&node, &mut random), " FLUSHALL\n");

    restart_from_snapshot(&mut node);
    let listing = write_and_compare(&node, &mut random);
    let base = listing.lines().find(|line| line.contains(" BASE ")).unwrap();
    assert_like(base, "….raftsnapshot …@… - BASE cluster …");
}

#[test]
fn a_line_of_eventual_mode_has_a_timestamp_and_a_run_id() {
    let node = Node::disk().start();
    let mut connection = node.connect();
    connection.check("SET name Dylan PXAT 9999999999999 -> +OK");
    connection.check("SELECT 2; SET 'a b' 'x y' -> +OK; +OK");
    connection.check("DEL 'a b' -> :1");

    // Hide the digits of the time and of the run id, but not how many there are.
    let mut lines = Vec::new();
    for line in inspect(&node.directory()).success().lines() {
        let mut columns: Vec<String> = line.split(' ').map(String::from).collect();
        for column in &mut columns[2..4] {
            *column = column.replace(|digit: char| digit.is_ascii_hexdigit(), "#");
        }
        lines.push(columns.join(" "));
    }

    let version = "####-##-##T##:##:##.###Z/##### ################";
    let [set, set_with_spaces, delete] = &lines[..] else { panic!("{lines:?}") };
    let expiry = "expires=2286-11-20T17:46:39.999Z";
    assert_eq!(*set, format!("0000000001.log 35 {version} SET db0 name Dylan {expiry}"));
    assert_like(set_with_spaces, format!(r#"0000000001.log … {version} SET db2 "a\x20b" "x y""#));
    assert_like(delete, format!(r#"0000000001.log … {version} DEL db2 "a\x20b""#));
}

#[test]
fn a_line_of_raft_mode_has_an_index_and_a_term() {
    let node = Node::raft().start();
    wait_until_ready(&node);
    let mut connection = node.connect();
    connection.check("SET name Dylan -> +OK");
    connection.check("DEL nothing -> :0");

    let listing = inspect(&node.directory()).success();

    assert_like(&listing, "0000000001.raftlog 36 …");
    assert_like(&listing, "… 1@1 - MEMBERS cluster …, voter …");
    assert_like(&listing, "… - - TERM 2 vote=… 2@2 - NOOP\n… 3@2 - SET db0 name Dylan\n…");
    assert_like(&listing, "… 4@2 - EMPTY\n…");
}

/// Sends random writes. Asserts that the listings of the directory and of a backup both have the
/// data that the node serves, and returns the first.
fn write_and_compare(node: &Node, random: &mut Random) -> String {
    wait_until_ready(node);
    write_randomly(node, random);
    let served = read_data(node);
    assert!(served.len() >= AWKWARD.len(), "too few keys are left to prove much");

    let listing = inspect(&node.directory()).success();
    assert_eq!(replay(&listing), served);

    // A backup is binary, so it must not pass through a `String`.
    let backup = tempfile::NamedTempFile::new().unwrap();
    let mut export = kvstore(format!("export {}", node.client_address()));
    export.stdout(backup.reopen().unwrap());
    assert!(export.output().unwrap().status.success());
    assert_eq!(parse_backup(&inspect(backup.path()).success()), served);

    listing
}

fn write_randomly(node: &Node, random: &mut Random) {
    const WRITES: usize = 400;
    // Early enough that many keys come back, and late enough that some do not.
    const FLUSH_AFTER: usize = WRITES * 3 / 4;

    let is_new_directory = read_data(node).is_empty();
    let mut client = client(node);

    for number in 0..WRITES {
        let database = pick(random, &DATABASES).to_string();
        let key = pick(random, &AWKWARD);
        let other_key = pick(random, &AWKWARD);
        let value = pick(random, &AWKWARD);
        let expiry = (FAR_FUTURE_MS + random.below(1_000_000)).to_string();

        let request: &[&[u8]] = match random.below(10) {
            // A later flush would make the snapshot irrelevant.
            _ if number == FLUSH_AFTER && is_new_directory => &[b"FLUSHALL"],
            0 => &[b"SET", key, value],
            1 => &[b"SET", key, value, b"PXAT", expiry.as_bytes()],
            2 => &[b"SET", key, b"", b"NX"],
            3 | 4 => &[b"SET", key, LONG_VALUE],
            5 => &[b"MSET", key, value, other_key, key],
            6 | 7 => &[b"PEXPIREAT", key, expiry.as_bytes()],
            8 => &[b"PERSIST", key],
            _ => &[b"DEL", key, other_key],
        };
        client.request_checked(&[b"SELECT", database.as_bytes()]).unwrap();
        client.request_checked(request).unwrap();
    }
}

fn read_data(node: &Node) -> Data {
    let mut client = client(node);
    let mut data = Data::new();

    for database in DATABASES {
        client.request_checked(&[b"SELECT", database.to_string().as_bytes()]).unwrap();
        for key in AWKWARD {
            let Some(bytes) = client.request_checked(&[b"GET", key]).unwrap().value() else {
                continue;
            };

            let expiry = match client.request_checked(&[b"PEXPIRETIME", key]).unwrap() {
                Response::Integer(ms @ 0..) => {
                    Some(log_time(UNIX_EPOCH + Duration::from_millis(ms as u64)))
                }
                _ => None,
            };
            data.insert((database, key.to_vec()), Value { bytes, expiry });
        }
    }
    data
}
