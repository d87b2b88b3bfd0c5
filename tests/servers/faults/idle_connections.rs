//! Connections that stay open and idle through a fault, as those of an application's pool do.
//!
//! Leader A is cut off, and B acknowledges a write. From now on, a read at A must fail or return
//! the new value. The busy clients of `workload.rs` hardly test that: those at A are stuck in
//! requests that began before the write, and may return the old value. Afterwards they reconnect,
//! so whatever a connection wrongly remembers from its earlier requests is gone too.
//!
//! So [`IdleConnections`] works in four steps:
//!
//! 1. Before the fault, it opens connections, and gives each a *past*: some ordinary requests.
//! 2. During the fault, it overwrites their keys through the healthy nodes.
//! 3. Once that is acknowledged, it sends a read on each connection.
//! 4. It checks that each reply is a refusal, or shows the overwrite.
//!
//! Every connection has keys of its own, so no two operations on a key overlap. That leaves one
//! linearizable reply for each read, and the check needs no search.

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::common::{RawConnection, encode_pipeline, is_like, transcript_steps, wait_until};

/// What a connection has done before it becomes idle. Each string is sent as one pipeline. Here and
/// below, `@` stands for the prefix of the connection's keys.
const PASTS: &[&[&str]] = &[
    &[],
    &["SET @other 1"],
    &["GET @changed"],
    &["SET @other 1", "MGET @changed @deleted"],
    &["SET @other 1; GET @changed; DEL @other; GET @other"],
    &["MULTI; INCR @other; GET @changed; EXEC"],
    &["MULTI", "UNKNOWN", "EXEC"],
    &["INCR @changed"],
    &["WATCH @watched"],
    &["SELECT 1", "SET @other 1"],
    &["READONLY", "GET @changed", "READWRITE"],
    &["READONLY", "GET @changed", "RESET"],
    &["SET @other 1", "WAIT 1 1000"],
    &["SET @other 1 PXAT 1", "GET @other"],
    &["EVAL 'return redis.call(\"INCR\", KEYS[1])' 1 @other"],
    &["SCAN 0", "DBSIZE"],
];

/// Every way to learn something about a key, with the reply after the overwrite. The overwrite
/// turns `@changed` from `old` into `newer`, removes `@deleted`, and adds `@created`.
const READS: &str = r#"
    GET @changed                           -> 'newer'
    GET @created                           -> 'newer'
    MGET @changed @deleted                 -> ['newer', nil]
    EXISTS @deleted                        -> :0
    EXISTS @created @changed               -> :2
    TYPE @deleted                          -> +none
    STRLEN @changed                        -> :5
    GETRANGE @changed 0 2                  -> 'new'
    TTL @deleted                           -> :-2
    PEXPIRETIME @created                   -> :-1
    MGETPXAT @changed                      -> …'newer'…
    GETEX @changed                         -> 'newer'
    KEYS @created                          -> ['@created']
    SCAN 0 MATCH @created COUNT 1000000    -> ['0', ['@created']]
    SELECT 2; DBSIZE; SELECT 0             -> +OK; :0; +OK
    WATCH @changed; GET @changed           -> +OK; 'newer'
    MULTI; GET @changed; EXEC              -> +OK; +QUEUED; ['newer']
    EVAL 'return redis.call("GET", KEYS[1])' 1 @changed -> 'newer'

    # With the old data, these writes would change nothing, so they could pass for reads.
    SET @deleted 1 NX                      -> +OK
    SET @created 1 XX                      -> +OK
    MSETNX @deleted 1                      -> :1
    DEL @created                           -> :1
    DELIFEQ @changed newer                 -> :1
    GETDEL @created                        -> 'newer'
    EXPIRE @created 1000                   -> :1
    RENAME @created @renamed               -> +OK
    INCR @deleted                          -> :1
"#;

/// The pipelines in which a read is sent. `{}` stands for the read, or for its reply.
const PIPELINES: &str = "
    {}                  -> {}
    GET @watched; {}    -> nil; {}
    {}                  -> {}
    SET @other 2; {}    -> +OK; {}
    {}; SET @other 2    -> {}; +OK
";

/// Enough for each past to occur twice, and each read at least once.
const CONNECTIONS_PER_NODE: usize = 2 * PASTS.len();

/// The limit on open files that leaves room for these connections, and for the other tests.
pub const OPEN_FILES_NEEDED: usize = 1_000;

/// The databases in which a past can leave a connection. Its keys exist in both.
const DATABASES: [u8; 2] = [0, 1];

/// The errors that depend on the data, so that a stale node can get them wrong.
const DATA_ERRORS: [&str; 2] = ["no such key", "not an integer"];

/// Open connections, each waiting to send one read.
pub struct IdleConnections {
    connections: Vec<IdleConnection>,
}

struct IdleConnection {
    connection: RawConnection,
    address: String,
    key_prefix: String,
    past: &'static [&'static str],
    requests: String,
    expected_replies: String,
}

impl IdleConnections {
    /// Stores the old values, and opens connections to each of `addresses`. The cluster must be
    /// able to serve.
    pub fn open(addresses: &[String]) -> IdleConnections {
        let mut connections = Vec::new();
        for address in addresses {
            for _ in 0..CONNECTIONS_PER_NODE {
                connections.push(IdleConnection::open(address));
            }
        }
        let mut idle = IdleConnections { connections };

        let store_old_values =
            format!("MSET {}", idle.for_each_prefix("@changed old @deleted old"));
        let pipeline = in_all_databases(&store_old_values, "SET counted 1");
        wait_until("the old values are stored", || try_pipeline(&addresses[0], &pipeline));

        for connection in &mut idle.connections {
            connection.live_through_past();
        }
        idle
    }

    /// Overwrites the keys through the node at `address`. Returns whether that was acknowledged.
    pub fn try_overwrite(&self, address: &str) -> bool {
        let new_values = self.for_each_prefix("@changed newer @created newer");
        let deleted_keys = self.for_each_prefix("@deleted");

        let writes = format!("MSET {new_values}; DEL {deleted_keys}");
        try_pipeline(address, &in_all_databases(&writes, "DEL counted"))
    }

    /// Sends all reads without waiting for a reply, so that this also works on a paused node.
    pub fn send_reads(&mut self) {
        for idle in &mut self.connections {
            idle.connection.send(encode_pipeline(&idle.requests));
        }
    }

    /// Asserts that no reply is stale. Returns how many connections got no refusal at all.
    pub fn check_replies(self) -> usize {
        let mut served_count = 0;
        let mut stale_reads = Vec::new();

        for mut idle in self.connections {
            let expected: Vec<&str> = idle.expected_replies.split("; ").collect();
            let replies = idle.connection.read_replies(expected.len());

            let mut pairs = replies.iter().zip(expected);
            if !pairs.all(|(reply, expected)| is_like(reply, expected) || is_refusal(reply)) {
                let IdleConnection { address, past, requests, .. } = idle;
                stale_reads.push(format!("{address}, after {past:?}: {requests} -> {replies:?}"));
            } else if !replies.iter().any(|reply| is_refusal(reply)) {
                served_count += 1;
            }
        }

        assert!(stale_reads.is_empty(), "stale reads:\n{}", stale_reads.join("\n"));
        served_count
    }

    /// Repeats `arguments` for the keys of every connection.
    fn for_each_prefix(&self, arguments: &str) -> String {
        let mut repeated = Vec::new();
        for idle in &self.connections {
            repeated.push(arguments.replace('@', &idle.key_prefix));
        }
        repeated.join(" ")
    }
}

impl IdleConnection {
    /// Connects, and takes the next past, read and pipeline. The three lists have lengths without a
    /// common factor, so a long run goes through every combination.
    fn open(address: &str) -> IdleConnection {
        static OPENED_COUNT: AtomicUsize = AtomicUsize::new(0);
        let number = OPENED_COUNT.fetch_add(1, Ordering::Relaxed);

        let key_prefix = format!("idle{number}:");
        let (read, reply) = nth_step(READS, number);
        let (requests, replies) = nth_step(PIPELINES, number);

        IdleConnection {
            connection: RawConnection::connect_to(address),
            address: address.into(),
            past: PASTS[number % PASTS.len()],
            requests: requests.replace("{}", read).replace('@', &key_prefix),
            expected_replies: replies.replace("{}", reply).replace('@', &key_prefix),
            key_prefix,
        }
    }

    /// The replies do not matter. If a busy node refuses a request, that is a past too.
    fn live_through_past(&mut self) {
        for requests in self.past {
            self.connection.query(&requests.replace('@', &self.key_prefix));
        }
    }
}

/// Returns the request and the reply of a step of `transcript`, which starts over after its end.
fn nth_step(transcript: &'static str, number: usize) -> (&'static str, &'static str) {
    let steps: Vec<_> = transcript_steps(transcript).collect();
    steps[number % steps.len()]
}

/// Returns a pipeline that sends `writes` to each of [`DATABASES`], and `counted_write` to the
/// database whose keys `DBSIZE` counts.
fn in_all_databases(writes: &str, counted_write: &str) -> String {
    let mut pipeline = String::new();
    for database in DATABASES {
        pipeline += &format!("SELECT {database}; {writes}; ");
    }
    pipeline + &format!("SELECT 2; {counted_write}")
}

/// Sends `requests` on a new connection, and returns whether all of them have succeeded.
fn try_pipeline(address: &str, requests: &str) -> bool {
    let replies = RawConnection::connect_to(address).pipeline(requests);
    !replies.iter().any(|reply| reply.starts_with('-'))
}

/// Whether `reply` is an error that reveals nothing about the data.
fn is_refusal(reply: &str) -> bool {
    reply.starts_with('-') && !DATA_ERRORS.iter().any(|error| reply.contains(error))
}
