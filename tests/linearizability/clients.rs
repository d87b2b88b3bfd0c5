//! A RESP client that records each of its operations for the checker.
//!
//! Suppose that a client sends a put, and the connection breaks before the reply arrives. The put
//! may or may not have taken effect. If the client retried, the put could take effect twice, and
//! the history would blame the store for it. So unlike the real client, this one never retries: it
//! records that the outcome is unknown, and continues with another server.

use std::io::{BufReader, Write};
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use kvstore::client::Response;
use kvstore::internals::base::{Random, open};

use super::{Condition, Event, Operation, Outcome, Recorder, State, Value};
use crate::common::encode_pipeline;

/// How long a client waits after a failure, so that an outage does not flood the history.
const FAILURE_BACKOFF: Duration = Duration::from_millis(10);

/// How long a client waits for a connection or a reply before it gives up on the server.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Does what `GETSET` does. Run twice, it would return its own value, which the checker notices.
const SWAP_SCRIPT: &str =
    r#"local old = redis.call("GET", KEYS[1]) redis.call("SET", KEYS[1], ARGV[1]) return old"#;

/// Does what `DELIFEQ` does, in the way in which libraries release a lock.
const RELEASE_SCRIPT: &str =
    r#"return redis.call("GET", KEYS[1]) == ARGV[1] and redis.call("DEL", KEYS[1]) or 0"#;

/// One client, with at most one connection and one operation in flight.
///
/// The methods that record an operation return whether it completed, whatever its result was.
pub struct Session<'a> {
    pub recorder: &'a Recorder,
    client: usize,
    addresses: &'a [String],
    /// The server to use, modulo the number of addresses. It starts at the client's number, which
    /// spreads the clients over the servers, and advances after every failure.
    address_index: usize,
    connection: Option<BufReader<TcpStream>>,
    password: Option<&'a str>,
    /// The last value that this client read from any key, or 0. Conditional deletes compare with
    /// it, so that they have a chance to succeed.
    last_read: Value,
}

impl<'a> Session<'a> {
    pub fn new(recorder: &'a Recorder, client: usize, addresses: &'a [String]) -> Session<'a> {
        Session {
            recorder,
            client,
            addresses,
            address_index: client,
            connection: None,
            password: None,
            last_read: 0,
        }
    }

    /// Makes the session log in whenever it connects.
    pub fn with_password(self, password: &'a str) -> Session<'a> {
        Session { password: Some(password), ..self }
    }

    /// Puts a value that no other operation writes.
    pub fn put(&mut self, key: &str) -> bool {
        let value = self.recorder.unique_value();
        let put = Operation::Put(value);

        self.record(&[key], &format!("SET {key} {value}"), put, |reply| match reply {
            Response::Simple(status) if status == "OK" => Some(put),
            _ => None,
        })
    }

    pub fn get(&mut self, key: &str) -> bool {
        let mut seen = None;
        let completed = self.record(&[key], &format!("GET {key}"), Operation::Get(None), |reply| {
            seen = value_of(reply);
            Some(Operation::Get(seen))
        });

        if let Some(value) = seen {
            self.last_read = value;
        }
        completed
    }

    pub fn delete(&mut self, key: &str) -> bool {
        self.record(&[key], &format!("DEL {key}"), Operation::Delete(None), |reply| match reply {
            Response::Integer(0) => Some(Operation::Delete(Some(false))),
            Response::Integer(1) => Some(Operation::Delete(Some(true))),
            _ => None,
        })
    }

    /// Executes a randomly chosen read-modify-write operation, as a command or as a script.
    pub fn change(&mut self, key: &str, random: &mut Random) -> bool {
        let value = self.recorder.unique_value();

        match random.below(6) {
            0 => {
                let command = format!("SET {key} {value} NX");
                self.write_if(key, &command, Condition::Absent, Some(value))
            }
            1 => {
                let command = format!("SET {key} {value} XX");
                self.write_if(key, &command, Condition::Present, Some(value))
            }
            2 => {
                let command = format!("DELIFEQ {key} {}", self.last_read);
                self.write_if(key, &command, Condition::Equals(self.last_read), None)
            }
            3 => {
                let command = format!("EVAL '{RELEASE_SCRIPT}' 1 {key} {}", self.last_read);
                self.write_if(key, &command, Condition::Equals(self.last_read), None)
            }
            4 => self.swap(key, &format!("EVAL '{SWAP_SCRIPT}' 1 {key} {value}"), value),
            _ => self.swap(key, &format!("GETSET {key} {value}"), value),
        }
    }

    /// Sends `command`, which must change the key to `new_state` if `condition` holds.
    fn write_if(
        &mut self,
        key: &str,
        command: &str,
        condition: Condition,
        new_state: State,
    ) -> bool {
        let write = Operation::conditional_write(condition, new_state);

        self.record(&[key], command, write, |reply| {
            let succeeded = match reply {
                Response::Simple(_) | Response::Integer(1) => Some(true),
                Response::Null | Response::Integer(0) => Some(false),
                _ => return None,
            };
            Some(Operation::ConditionalWrite { condition, new_state, succeeded })
        })
    }

    /// Sends `command`, which must put `value` and return the previous value atomically.
    ///
    /// To the checker, this is a successful compare-and-set from the state that the reply reveals.
    /// Without a reply, it is an ordinary put.
    fn swap(&mut self, key: &str, command: &str, value: Value) -> bool {
        self.record(&[key], command, Operation::Put(value), |reply| {
            let condition = match value_of(reply) {
                Some(previous) => Condition::Equals(previous),
                None => Condition::Absent,
            };
            let new_state = Some(value);
            Some(Operation::ConditionalWrite { condition, new_state, succeeded: Some(true) })
        })
    }

    /// Sends `commands`, and records them as one operation on each of `keys`.
    ///
    /// If they complete, `parse_reply` turns the last reply into the operation with its result. It
    /// returns `None` for a reply that makes no sense, which fails the test. If they do not
    /// complete, `attempted` is recorded instead.
    pub fn record(
        &mut self,
        keys: &[&str],
        commands: &str,
        attempted: Operation,
        parse_reply: impl FnOnce(&Response) -> Option<Operation>,
    ) -> bool {
        let client = self.client;
        let start = self.recorder.now();
        let result = self.send(commands);
        let end = self.recorder.now();

        let event = match &result {
            Ok(reply) => {
                let Some(operation) = parse_reply(reply) else {
                    panic!("unexpected reply to {commands}: {reply:?}");
                };
                Event { client, start, operation, outcome: Outcome::Ok(end) }
            }
            Err(outcome) => Event { client, start, operation: attempted, outcome: *outcome },
        };

        for key in keys {
            self.recorder.add(key, event);
        }
        result.is_ok()
    }

    /// Sends `commands`, which are separated by `; `, without recording them. Returns the reply to
    /// the last one, or on failure what is known about its outcome.
    pub fn send(&mut self, commands: &str) -> Result<Response, Outcome> {
        let result = self.round_trip(commands);

        if result.is_err() {
            self.connection = None;
            self.address_index += 1;
            thread::sleep(FAILURE_BACKOFF);
        }
        result
    }

    fn connect(&self) -> Option<BufReader<TcpStream>> {
        let address = &self.addresses[self.address_index % self.addresses.len()];
        let stream = open(address, TIMEOUT, TIMEOUT).ok()?;
        stream.set_read_timeout(Some(TIMEOUT)).ok()?;
        let mut connection = BufReader::new(stream);

        if let Some(password) = self.password {
            connection.get_mut().write_all(&encode_pipeline(&format!("AUTH '{password}'"))).ok()?;
            assert_eq!(Response::read(&mut connection).ok()?, Response::Simple("OK".into()));
        }
        Some(connection)
    }

    fn round_trip(&mut self, commands: &str) -> Result<Response, Outcome> {
        // If connecting fails, nothing has been sent. After that, a failure proves nothing.
        if self.connection.is_none() {
            self.connection = Some(self.connect().ok_or(Outcome::Dropped)?);
        }
        let connection = self.connection.as_mut().expect("connected");
        connection.get_mut().write_all(&encode_pipeline(commands)).map_err(|_| Outcome::Unknown)?;

        let mut last_reply = Response::Null;
        for _ in commands.split("; ") {
            last_reply = Response::read(connection).map_err(|_| Outcome::Unknown)?;
        }

        // Only these words promise that the write did not take effect.
        match last_reply {
            Response::Error(_, reason)
                if reason.contains("not stored") || reason.ends_with("(nothing was changed)") =>
            {
                Err(Outcome::Dropped)
            }
            Response::Error(..) => Err(Outcome::Unknown),
            reply => Ok(reply),
        }
    }
}

/// Parses the reply to a read. Returns `None` if the key was absent.
pub fn value_of(reply: &Response) -> State {
    match reply {
        Response::Null => None,
        Response::Bulk(text) => Some(String::from_utf8_lossy(text).parse().expect("a number")),
        other => panic!("expected a value or null, got {other:?}"),
    }
}
