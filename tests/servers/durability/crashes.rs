//! A node that is killed under load loses nothing that a client has seen.
//!
//! A client cannot know what became of a write whose reply never arrived. So after a crash, a key
//! may hold the last write that was *confirmed*, by its reply or by a read, or any later write that
//! was sent. It must never hold an earlier one.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use kvstore::internals::base::Random;

use super::sample_data::parse_write_number;
use crate::common::disk::sum_file_sizes;
use crate::common::{MIB, Node, Server, WAIT_TIMEOUT, in_threads, wait_until};

const FSYNC_POLICIES: [&str; 3] = ["always", "everysec", "never"];

/// The number of clients that write while the server is killed.
const WRITERS: u64 = 4;

/// Each writer has this many keys of its own, and writes them in turn.
const KEYS_PER_WRITER: u64 = 40;

/// Even without an fsync, a write must reach the operating system before its reply is sent. A node
/// that replied while the write was still in its own buffer would lose it here.
#[test]
fn kill_9_under_load_loses_nothing_acknowledged() {
    const ROUNDS: u64 = 2;

    for policy in FSYNC_POLICIES {
        check_kills_under_load(policy, ROUNDS, Duration::from_millis(400));
    }
}

#[test]
#[ignore = "full size: 30 rounds for each policy"]
fn kill_9_under_load_loses_nothing_acknowledged_full_size() {
    const ROUNDS: u64 = 30;

    for policy in FSYNC_POLICIES {
        check_kills_under_load(policy, ROUNDS, Duration::from_millis(2_500));
    }
}

/// Compaction copies the store to a snapshot while clients write, and then deletes the old log. A
/// write that arrives during the copy must end up in the snapshot or in the new log.
#[test]
fn compaction_loses_nothing_while_clients_write() {
    check_compaction_under_load(CompactionLoad { clients: 10, writes_per_client: 400 });
}

#[test]
#[ignore = "runs 50 clients"]
fn compaction_loses_nothing_while_50_clients_write() {
    check_compaction_under_load(CompactionLoad { clients: 50, writes_per_client: 1_000 });
}

/// In each round, runs clients for a random time of up to `load_time_max`, kills the server, and
/// compares its data after the restart with what the clients have seen.
fn check_kills_under_load(fsync_policy: &str, rounds: u64, load_time_max: Duration) {
    let mut server = Node::disk().with(&["--fsync", fsync_policy]).start();
    let mut writers: Vec<Writer> = (0..WRITERS).map(Writer::new).collect();
    let mut random = Random(u64::from(std::process::id()));

    for round in 0..rounds {
        // Long values make the log grow fast, so that the kill can also hit a compaction.
        let padding = &"x".repeat(if round % 2 == 0 { 20 } else { 8_000 });
        let load_time = Duration::from_micros(random.below(load_time_max.as_micros() as u64));
        let port = server.port;
        let mut observed_writes = Vec::new();

        thread::scope(|scope| {
            for writer in &mut writers {
                scope.spawn(move || writer.write_until_killed(port, padding));
            }
            scope.spawn(|| read_until_killed(port, &mut observed_writes));

            wait_until("the clients are writing", || server.connect().query("DBSIZE") != ":0");
            thread::sleep(load_time);
            server.kill();
        });
        for write in observed_writes {
            writers[write.writer as usize].confirm(write.number);
        }

        server.restart();
        for writer in &writers {
            writer.check_keys(&server);
        }
    }

    let has_progressed = writers.iter().any(|writer| !writer.last_confirmed.is_empty());
    assert!(has_progressed, "nothing was acknowledged");
}

/// A client that numbers its writes, and remembers how far each of its keys has come.
///
/// Write `n` goes to key `n % KEYS_PER_WRITER`. It is a delete if [`is_delete`] says so, and
/// otherwise stores the value `n:WRITER:padding`.
struct Writer {
    id: u64,
    next_number: u64,
    /// For each key, the number of the last write that was sent.
    last_sent: HashMap<u64, u64>,
    /// For each key, the number of the last write that was acknowledged, or that a read returned.
    last_confirmed: HashMap<u64, u64>,
}

impl Writer {
    fn new(id: u64) -> Writer {
        Writer { id, next_number: 0, last_sent: HashMap::new(), last_confirmed: HashMap::new() }
    }

    /// Sends pipelines in which each write is followed by a read of its key. Returns `None` when
    /// the connection breaks.
    fn write_until_killed(&mut self, port: u16, padding: &str) -> Option<()> {
        let id = self.id;
        // Each writer has another pipeline length, from a single write to ten.
        let pipeline_len = 1 + id * 3;
        let mut connection = try_connect(port)?;

        loop {
            let numbers = self.next_number..self.next_number + pipeline_len;
            self.next_number = numbers.end;

            let mut requests = String::new();
            for number in numbers.clone() {
                let key = number % KEYS_PER_WRITER;
                self.last_sent.insert(key, number);
                if is_delete(number) {
                    requests += &format!("DELETE {id}:{key}\n");
                } else {
                    requests += &format!("PUT {id}:{key} {number}:{id}:{padding}\n");
                }
                requests += &format!("GET {id}:{key}\n");
            }
            connection.get_mut().write_all(requests.as_bytes()).ok()?;

            for number in numbers {
                let write_reply = try_read_line(&mut connection)?;
                assert_eq!(write_reply, "OK\n");
                self.confirm(number);

                let read_reply = try_read_line(&mut connection)?;
                if is_delete(number) {
                    assert_eq!(read_reply, "NOT_FOUND\n");
                } else {
                    assert_eq!(read_reply, format!("{number}:{id}:{padding}\n"));
                }
            }
        }
    }

    /// Records that a client has seen write `number` take effect.
    fn confirm(&mut self, number: u64) {
        let last_confirmed = self.last_confirmed.entry(number % KEYS_PER_WRITER).or_default();
        *last_confirmed = number.max(*last_confirmed);
    }

    /// Checks that each key shows its last confirmed write, or a later one that was sent.
    fn check_keys(&self, server: &Server) {
        let id = self.id;
        let mut connection = server.connect();

        for (&key, &last_sent) in &self.last_sent {
            let last_confirmed = self.last_confirmed.get(&key).copied();
            // The first write to a key has the key's own number.
            let oldest_allowed = last_confirmed.unwrap_or(key);
            let allowed: Vec<u64> =
                (oldest_allowed..=last_sent).step_by(KEYS_PER_WRITER as usize).collect();

            let reply = connection.call_line(format!("GET {id}:{key}"));
            let is_allowed = match parse_write_number(&reply) {
                Some(number) => {
                    let is_own_value = reply.contains(&format!(":{id}:"));
                    is_own_value && allowed.contains(&number) && !is_delete(number)
                }
                None => {
                    let may_be_deleted = allowed.iter().copied().any(is_delete);
                    reply == "NOT_FOUND" && (last_confirmed.is_none() || may_be_deleted)
                }
            };
            assert!(
                is_allowed,
                "{id}:{key} is {reply:.99}, but write {last_confirmed:?} was confirmed, and \
                 {last_sent} was the last one sent"
            );
        }
    }
}

/// Returns whether the write with this number is a delete, as every tenth one is.
fn is_delete(number: u64) -> bool {
    number % 10 == 9
}

/// A write whose value a read has returned, perhaps before its writer got the acknowledgement.
struct ObservedWrite {
    writer: u64,
    number: u64,
}

/// Reads the keys of all writers in turn. Returns `None` when the connection breaks.
fn read_until_killed(port: u16, observed_writes: &mut Vec<ObservedWrite>) -> Option<()> {
    let mut connection = try_connect(port)?;

    loop {
        for key in 0..KEYS_PER_WRITER {
            for writer in 0..WRITERS {
                connection.get_mut().write_all(format!("GET {writer}:{key}\n").as_bytes()).ok()?;
                let reply = try_read_line(&mut connection)?;
                if let Some(number) = parse_write_number(&reply) {
                    observed_writes.push(ObservedWrite { writer, number });
                }
            }
        }
    }
}

/// Returns `None` if the server has already been killed.
fn try_connect(port: u16) -> Option<BufReader<TcpStream>> {
    let stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    Some(BufReader::new(stream))
}

/// Returns the next reply, or `None` if the connection breaks before the reply is complete.
fn try_read_line(connection: &mut BufReader<TcpStream>) -> Option<String> {
    let mut line = String::new();
    connection.read_line(&mut line).ok()?;
    line.ends_with('\n').then_some(line)
}

/// Clients that each overwrite a few keys of their own, with values of 20 KB.
///
/// The last of those writes are in the new log, so they would survive even an empty snapshot. Each
/// write therefore also sets a small *marker* key, which is never overwritten.
struct CompactionLoad {
    clients: u64,
    writes_per_client: u64,
}

/// Checks that the log is compacted under `load`, and that each key's last write survives a crash.
fn check_compaction_under_load(load: CompactionLoad) {
    const KEYS_PER_CLIENT: u64 = 20;
    const PADDING_BYTES: usize = 20_000;
    // The padding, and room for the rest of the value, the key and the record's header.
    const RECORD_BYTES_MAX: u64 = PADDING_BYTES as u64 + 100;

    let mut server = Node::disk().with(&["--fsync=never"]).start();
    let padding = "x".repeat(PADDING_BYTES);

    in_threads(load.clients as usize, |client| {
        let mut connection = server.connect();
        for number in 0..load.writes_per_client {
            let key = format!("{client}:{}", number % KEYS_PER_CLIENT);
            let value = format!("{number}:{padding}");
            let marker = format!("marker:{client}:{number}");
            let request = ["MSET", &key, &value, &marker, ""].map(str::as_bytes);
            assert_eq!(connection.call(&request), "+OK");
        }
    });

    // The last compaction may end after the last write.
    let live_bytes = load.clients * KEYS_PER_CLIENT * RECORD_BYTES_MAX;
    let file_bytes_max = 3 * live_bytes + 128 * MIB as u64;
    wait_until("the log is compacted", || {
        sum_file_sizes(&server.directory(), "") <= file_bytes_max
            && server.connect().info_number("aof_rewrites") > 0
    });

    server.options.clear();
    server.restart();

    let key_count = load.clients * (KEYS_PER_CLIENT + load.writes_per_client);
    server.connect().check(&format!("DBSIZE -> :{key_count}"));
    for client in 0..load.clients {
        let mut connection = server.connect();
        for number in load.writes_per_client - KEYS_PER_CLIENT..load.writes_per_client {
            let key = format!("{client}:{}", number % KEYS_PER_CLIENT);
            connection.expect_value(key, format!("{number}:{padding}"));
        }
    }
}
