//! How the tools split their work. A part that is too large costs memory or the connection, and
//! parts that are too small cost round trips. Neither shows in the result, so a mock records the
//! requests. Its keys and values have different sizes, and come in an order that each test chooses.

use std::sync::{Arc, Mutex};

use super::datasets::restore;
use super::unexpected_replies::{CLOSE, HANG, NO_TRANSACTIONS, encode_bulk, start_mock_with};
use crate::common::{MIB, Output, run_kvstore};

const KIB: usize = 1024;

/// The command lines of the tools that list keys. Every key of these tests begins with `k`.
const EXPORT: &str = "export";
const DELETE_PREFIX: &str = "client --delete-prefix k";

// What a server says about its memory in `INFO`.
const UNLIMITED: &str = "maxmemory:0\nmaxmemory_policy:allkeys-lru\nused_memory:1000";
const NO_EVICTION: &str = "maxmemory:1000\nmaxmemory_policy:noeviction\nused_memory:1000";
const ROOMY_CACHE: &str = "maxmemory:900000000\nmaxmemory_policy:allkeys-lru\nused_memory:1000";
const FULL_CACHE: &str = "maxmemory:1000\nmaxmemory_policy:allkeys-lru\nused_memory:1000";

#[test]
fn the_length_of_a_page_follows_the_bytes_of_the_previous_one() {
    let pages =
        make_pages(&[&[10, 10], &[10, 64 * KIB, 32 * KIB - 10], &[300 * KIB, 10], &[], &[10]]);

    for (tool, memory, counts) in [
        (EXPORT, UNLIMITED, [100, 1_000, 500, 100, 1_000]),
        (EXPORT, ROOMY_CACHE, [100, 1_000, 500, 100, 1_000]),
        (EXPORT, FULL_CACHE, [100; 5]),
        (DELETE_PREFIX, UNLIMITED, [100, 1_000, 500, 100, 1_000]),
    ] {
        let mock = Keyspace { memory, ..Keyspace::new(&pages) }.start();

        mock.check_visits_all_keys(tool);

        assert_eq!(mock.list_scan_counts(), counts, "{tool} with {memory:?}");
    }
}

#[test]
fn a_page_that_costs_the_connection_is_halved_for_the_rest_of_the_scan() {
    let pages = make_pages(&[&[10], &[10], &[10]]);

    for tool in [EXPORT, DELETE_PREFIX] {
        for (count_max, counts) in [
            (300, &[100, 1_000, 500, 250, 250][..]),
            (30, &[100, 50, 25, 25, 25]),
            (1, &[100, 50, 25, 12, 6, 3, 1, 1, 1]),
        ] {
            let mock = Keyspace { count_max, ..Keyspace::new(&pages) }.start();

            mock.check_visits_all_keys(tool);

            assert_eq!(mock.list_scan_counts(), counts, "{tool}");
        }
    }
}

#[test]
fn a_scan_gives_up_if_no_shorter_page_can_help() {
    for (reply_to_long_page, message, counts) in [
        // The last request is repeated once, like any other read.
        (CLOSE, "…closed the connection…", &[100, 50, 25, 12, 6, 3, 1, 1][..]),
        ("$many", "…no reply from…", &[100]),
        ("-ERR refused by the test", "…refused by the test…", &[100]),
        ("-CLUSTERDOWN no leader", "…no leader…", &[100]),
    ] {
        let mock = Keyspace { count_max: 0, reply_to_long_page, ..Keyspace::new(&[]) }.start();

        mock.run(EXPORT).expect(1, "…", message);

        assert_eq!(mock.list_scan_counts(), counts, "{reply_to_long_page}");
    }
}

/// Each shorter page would wait for the same timeout.
#[test]
fn a_silent_server_is_not_asked_for_a_shorter_page() {
    let mock = Keyspace { count_max: 0, reply_to_long_page: HANG, ..Keyspace::new(&[]) }.start();

    mock.run("export --timeout 1").expect(1, "…", "…silent for 1 s…--timeout\n");

    // On a busy machine, an earlier request may time out instead.
    let counts = mock.list_scan_counts();
    assert!(counts.len() <= 1, "{counts:?}");
}

#[test]
fn values_of_different_sizes_are_read_in_groups_of_at_most_four_mebibytes() {
    for (value_lens, group_lens) in [
        (&[3 * MIB, 10, 2 * MIB, 10, MIB, 5 * MIB, 10, 10][..], &[2, 3, 1, 2][..]),
        (&[5 * MIB, 10], &[1, 1]),
    ] {
        let mut page = Vec::new();
        for (number, len) in value_lens.iter().enumerate() {
            page.push(format!("k{number}:{len}"));
        }
        let mock = Keyspace::new(&[page]).start();

        mock.check_visits_all_keys(EXPORT);

        assert_eq!(mock.list_group_lens(), group_lens);
    }
}

#[test]
fn short_pages_share_their_round_trips_unless_the_server_may_evict() {
    let pages = make_pages(&[&[10; 100], &[], &[10], &[10; 101], &[10], &[10]]);

    for (memory, group_lens, memory_check_count) in [
        (UNLIMITED, &[101, 101, 2][..], 0),
        (NO_EVICTION, &[101, 101, 2], 0),
        ("", &[101, 101, 2], 1),
        (ROOMY_CACHE, &[100, 1, 101, 1, 1], pages.len()),
    ] {
        let mock = Keyspace { memory, ..Keyspace::new(&pages) }.start();

        mock.check_visits_all_keys(EXPORT);

        assert_eq!(mock.list_group_lens(), group_lens, "{memory:?}");
        assert_eq!(mock.list_arguments("INFO memory").len(), memory_check_count, "{memory:?}");
    }
}

/// The longest key of a page decides how many keys share a request.
#[test]
fn keys_of_different_sizes_are_deleted_in_requests_of_at_most_one_mebibyte() {
    let pages = make_pages(&[&[10, 400 * KIB, 10, 200 * KIB, 10], &[10, MIB + 1, 10], &[10; 3]]);
    let mock = Keyspace::new(&pages).start();

    mock.check_visits_all_keys(DELETE_PREFIX);

    assert_eq!(mock.count_arguments("DEL"), [2, 2, 1, 1, 1, 1, 3]);
    for arguments in mock.list_arguments("SCAN") {
        assert_eq!(arguments[3..], ["MATCH", "k*"]);
    }
}

#[test]
fn a_block_and_a_batch_end_with_the_value_that_fills_them() {
    const VALUE_LENS: [usize; 7] = [600 * KIB, 10, 500 * KIB, 10, MIB + 1, 10, 10];
    const PART_LENS: [usize; 3] = [3, 2, 2];

    let pages = make_pages(&[&[10; VALUE_LENS.len()]]);
    let values = VALUE_LENS.map(|len| "v".repeat(len));
    let mock = Keyspace { values: values.to_vec(), ..Keyspace::new(&pages) }.start();

    let backup = mock.run(EXPORT).success();
    restore(mock.port, &backup).expect(0, "", "keys written: 7 …");

    let blocks = backup.split_inclusive("kvstore-export-crc32:").take(PART_LENS.len());
    let block_lens: Vec<usize> = blocks.map(|block| list_keys(block).len()).collect();
    assert_eq!(block_lens, PART_LENS);

    // Each batch begins with an `EXISTS` of its keys.
    assert_eq!(mock.count_arguments("EXISTS"), PART_LENS);
    let written = mock.list_arguments("SET").into_iter();
    let expected = pages.concat().into_iter().zip(values).map(|(key, value)| vec![key, value]);
    assert!(written.eq(expected), "the restore has changed the writes or their order");
}

/// Returns pages of distinct keys that have these lengths.
fn make_pages(key_lens: &[&[usize]]) -> Vec<Vec<String>> {
    let mut pages = Vec::new();
    for (page_number, lens) in key_lens.iter().enumerate() {
        let mut page = Vec::new();
        for (key_number, len) in lens.iter().enumerate() {
            let name = format!("k{page_number}.{key_number}");
            page.push(format!("{name}{}", "_".repeat(len - name.len())));
        }
        pages.push(page);
    }
    pages
}

/// Returns the keys in any part of a backup, in order.
fn list_keys(backup: &str) -> Vec<String> {
    let requests = backup.split("\r\nSET\r\n").skip(1);

    // The first line after the command has the length of the key.
    requests.map(|request| request.lines().nth(1).unwrap().to_string()).collect()
}

/// What a mock has, and how it lists that.
#[derive(Clone)]
struct Keyspace {
    /// The replies to `SCAN`, whatever its `COUNT`. A cursor is an index into this list.
    pages: Vec<Vec<String>>,
    /// The values of the first keys. All other values are short. If a key ends in a number, as
    /// `k1:500` does, `STRLEN` reports that number instead of the real length.
    values: Vec<String>,
    memory: &'static str,
    /// A `SCAN` with a larger `COUNT` gets `reply_to_long_page`.
    count_max: usize,
    reply_to_long_page: &'static str,
}

impl Keyspace {
    fn new(pages: &[Vec<String>]) -> Keyspace {
        Keyspace {
            pages: pages.to_vec(),
            values: Vec::new(),
            memory: UNLIMITED,
            count_max: usize::MAX,
            reply_to_long_page: CLOSE,
        }
    }

    fn start(self) -> RecordingMock {
        let keys = self.pages.concat();
        let requests = Arc::new(Mutex::new(Vec::new()));
        let shared_requests = Arc::clone(&requests);

        let port = start_mock_with(move |request| {
            shared_requests.lock().unwrap().push(request.to_string());
            self.reply_to(request)
        });
        RecordingMock { port, keys, requests }
    }

    fn reply_to(&self, request: &str) -> Option<String> {
        let args: Vec<&str> = request.split(' ').collect();
        let reply = match args.as_slice() {
            ["INFO"] | ["INFO", "memory"] => encode_bulk(&format!("run_id:1\n{}", self.memory)),
            ["SCAN", cursor, "COUNT", count, ..] => {
                self.reply_to_scan(cursor.parse().unwrap(), count.parse().unwrap())
            }
            ["STRLEN", key] => match key.split_once(':') {
                Some((_name, claimed_len)) => format!(":{claimed_len}"),
                None => format!(":{}", self.find_value(key).len()),
            },
            ["MULTI" | "EXEC"] => NO_TRANSACTIONS.into(),
            ["GET", key] => encode_bulk(self.find_value(key)),
            ["PTTL", _key] => ":-1".into(),
            ["DEL", keys @ ..] => format!(":{}", keys.len()),
            _ => return None,
        };
        Some(reply)
    }

    fn reply_to_scan(&self, cursor: usize, count: usize) -> String {
        if count > self.count_max {
            return self.reply_to_long_page.to_string();
        }

        let page = &self.pages[cursor];
        let next_cursor = (cursor + 1) % self.pages.len();
        let mut reply =
            format!("*2\r\n{}\r\n*{}", encode_bulk(&next_cursor.to_string()), page.len());
        for key in page {
            reply += &format!("\r\n{}", encode_bulk(key));
        }
        reply
    }

    fn find_value(&self, key: &str) -> &str {
        let mut pairs = self.pages.iter().flatten().zip(&self.values);
        pairs.find(|(other, _value)| *other == key).map_or("v", |(_key, value)| value)
    }
}

struct RecordingMock {
    port: u16,
    /// All keys, in the order of the scan.
    keys: Vec<String>,
    requests: Arc<Mutex<Vec<String>>>,
}

impl RecordingMock {
    fn run(&self, tool: &str) -> Output {
        run_kvstore(format!("{tool} 127.0.0.1:{}", self.port))
    }

    /// Asserts that `tool` succeeds, and exports or deletes each key once and in order.
    #[track_caller]
    fn check_visits_all_keys(&self, tool: &str) {
        let stdout = self.run(tool).success();

        let visited = if tool == EXPORT {
            list_keys(&stdout)
        } else {
            assert_eq!(stdout, format!("{}\n", self.keys.len()));
            self.list_arguments("DEL").concat()
        };
        assert!(visited == self.keys, "{tool} has visited {} keys", visited.len());
    }

    /// Returns the remaining arguments of each request that has this `beginning`.
    fn list_arguments(&self, beginning: &str) -> Vec<Vec<String>> {
        let mut lists = Vec::new();
        for request in self.requests.lock().unwrap().iter() {
            if let Some(rest) = request.strip_prefix(beginning) {
                lists.push(rest.split(' ').skip(1).map(str::to_string).collect());
            }
        }
        lists
    }

    fn count_arguments(&self, command: &str) -> Vec<usize> {
        self.list_arguments(command).iter().map(Vec::len).collect()
    }

    /// Returns how many values an export has read in each group. It tries a transaction for each
    /// key of the group. The mock refuses them all, so a plain `GET` follows the last `EXEC`.
    fn list_group_lens(&self) -> Vec<usize> {
        let mut lens = Vec::new();
        let mut len = 0;
        for pair in self.requests.lock().unwrap().windows(2) {
            if pair[0] == "EXEC" {
                len += 1;
                if pair[1].starts_with("GET") {
                    lens.push(std::mem::take(&mut len));
                }
            }
        }
        lens
    }

    /// Returns the `COUNT` of each `SCAN`.
    fn list_scan_counts(&self) -> Vec<usize> {
        self.list_arguments("SCAN").iter().map(|arguments| arguments[2].parse().unwrap()).collect()
    }
}
