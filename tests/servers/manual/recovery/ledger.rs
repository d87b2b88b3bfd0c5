//! Remembers what a store has acknowledged, to compare it with the result of a recovery.
//!
//! The data is like an application's. It has two databases, expiry times, and keys that a shell
//! would mangle, because a procedure can lose each of these and still keep every plain key.

use std::collections::BTreeMap;
use std::fmt;

use kvstore::client::{Client, Response};
use kvstore::error::Result;

use crate::common::{Server, poll, wait_for_text, wait_until, wait_until_ready};

/// The number of plain keys that [`Ledger::write_batch`] writes.
const BATCH_KEYS: usize = 10;

/// The database that the tests use besides 0.
pub const SECOND_DATABASE: u32 = 2;

/// A Unix time in the year 2286.
const DISTANT_EXPIRY_MS: i64 = 9_999_999_999_999;

/// Beginnings of keys that need quotes, or look like an option, a comment or an item of a list.
const AWKWARD_PREFIXES: [&[u8]; 6] =
    [b"two\r\nlines\t", b"\0\xff", "café".as_bytes(), b"-n 'a\" \\*", b"#", b"1) "];

/// A key of one database.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    database: u32,
    name: Vec<u8>,
}

impl Key {
    fn new(database: u32, name: impl Into<Vec<u8>>) -> Key {
        Key { database, name: name.into() }
    }

    /// Parses a line such as `db2 "first\x20name"`, in the notation of `kvstore inspect`.
    pub fn parse(line: &str) -> Key {
        let (database, name) = line.split_once(' ').expect("a database and a key");
        let database = database.strip_prefix("db").unwrap().parse().unwrap();

        match name.strip_prefix('"') {
            Some(rest) => Key::new(database, unescape(rest.strip_suffix('"').unwrap())),
            None => Key::new(database, name),
        }
    }
}

#[derive(Clone, PartialEq, Eq)]
struct Value {
    bytes: Vec<u8>,
    expiry_ms: Option<i64>,
}

/// The keys and values that a store must have. A clone keeps an earlier state, such as a backup's.
#[derive(Clone, Default)]
pub struct Ledger {
    values: BTreeMap<Key, Value>,
}

/// Writing.
impl Ledger {
    /// Writes `NAME-0` to `NAME-9` and some awkward keys, each with a request of its own. Also
    /// replaces the key `only-OLD_NAME` of the previous batch with `only-NAME`, and ends by
    /// overwriting `latest`. So a store that misses a batch has missing, outdated and deleted keys.
    pub fn write_batch(&mut self, node: &Server, name: &str) {
        if let Some(previous) = self.values.get(&Key::new(0, "latest")) {
            let key = format!("only-{}", String::from_utf8_lossy(&previous.bytes));
            self.delete(node, &key);
        }

        for number in 0..BATCH_KEYS {
            self.set(node, &format!("{name}-{number}"), &format!("value {number} of {name}"));
        }

        for prefix in AWKWARD_PREFIXES {
            let bytes = [prefix, name.as_bytes()].concat();
            let key = Key::new(0, bytes.clone());
            self.write(node, key, Value { bytes, expiry_ms: Some(DISTANT_EXPIRY_MS) });
        }

        // Database 0 has the same keys, so a mix-up of the databases changes their values.
        for key in [format!("{name}-0").as_str(), "latest"] {
            let bytes = format!("session of {name}").into_bytes();
            let value = Value { bytes, expiry_ms: Some(DISTANT_EXPIRY_MS) };
            self.write(node, Key::new(SECOND_DATABASE, key), value);
        }

        self.set(node, &format!("only-{name}"), "yes");
        self.set(node, "latest", name);
    }

    /// Writes a key of database 0 that does not expire.
    pub fn set(&mut self, node: &Server, key: &str, value: &str) {
        self.set_in(0, node, key, value);
    }

    /// Writes a key of `database` that does not expire.
    pub fn set_in(&mut self, database: u32, node: &Server, key: &str, value: &str) {
        self.write(node, Key::new(database, key), Value { bytes: value.into(), expiry_ms: None });
    }

    /// Deletes a key of database 0.
    pub fn delete(&mut self, node: &Server, key: &str) {
        write_until_acknowledged(node, 0, &[b"DEL", key.as_bytes()]);
        self.values.remove(&Key::new(0, key));
    }

    fn write(&mut self, node: &Server, key: Key, value: Value) {
        let expiry = value.expiry_ms.map(|expiry_ms| expiry_ms.to_string());
        let mut request: Vec<&[u8]> = vec![b"SET", &key.name, &value.bytes];
        if let Some(expiry) = &expiry {
            request.extend([b"PXAT", expiry.as_bytes()]);
        }

        write_until_acknowledged(node, key.database, &request);
        self.values.insert(key, value);
    }
}

/// Comparing.
impl Ledger {
    /// Returns what `node` has now. This does not use an export, which the procedures rely on.
    pub fn read_from(node: &Server) -> Ledger {
        wait_until_ready(node);
        poll("all keys are read", || Ledger::try_read_from(node).ok())
    }

    fn try_read_from(node: &Server) -> Result<Ledger> {
        let mut values = BTreeMap::new();
        for database in [0, SECOND_DATABASE] {
            let mut client = connect(node, database)?;
            let Response::Array(names) = client.command(["KEYS", "*"])? else {
                panic!("the reply to KEYS is not a list");
            };

            for name in names.into_iter().filter_map(Response::value) {
                let Some(bytes) = client.get(&name)? else { continue };
                let expiry_ms = match client.request_checked(&[b"PEXPIRETIME", &name])? {
                    Response::Integer(expiry_ms) if expiry_ms >= 0 => Some(expiry_ms),
                    _ => None,
                };
                values.insert(Key { database, name }, Value { bytes, expiry_ms });
            }
        }
        Ok(Ledger { values })
    }

    /// Returns whether both ledgers lack `key`, or have the same value and expiry time for it.
    pub fn agrees_with(&self, other: &Ledger, key: &Key) -> bool {
        self.values.get(key) == other.values.get(key)
    }

    /// Waits until `node` is ready, and has these keys, values and expiry times, and no others.
    #[track_caller]
    pub fn wait_until_stored(&self, node: &Server) {
        wait_for_text(&self.to_string(), || Ledger::read_from(node).to_string());
    }
}

/// Begins with the number of keys, so that the text of one ledger is never part of another's.
impl fmt::Display for Ledger {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        writeln!(formatter, "a ledger of {} keys:", self.values.len())?;
        for (Key { database, name }, Value { bytes, expiry_ms }) in &self.values {
            let name = name.escape_ascii();
            let bytes = bytes.escape_ascii();
            writeln!(formatter, "db{database} '{name}' = '{bytes}', expiry {expiry_ms:?}")?;
        }
        Ok(())
    }
}

/// Returns the bytes that `text` stands for between the quotes of a listing.
fn unescape(text: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut rest = text;
    while let Some((plain, escape)) = rest.split_once('\\') {
        let (byte, escape_len) = match escape.as_bytes()[0] {
            b'n' => (b'\n', 1),
            b'r' => (b'\r', 1),
            b't' => (b'\t', 1),
            b'x' => (u8::from_str_radix(&escape[1..3], 16).unwrap(), 3),
            quote_or_backslash => (quote_or_backslash, 1),
        };

        bytes.extend(plain.as_bytes());
        bytes.push(byte);
        rest = &escape[escape_len..];
    }

    bytes.extend(rest.as_bytes());
    bytes
}

fn connect(node: &Server, database: u32) -> Result<Client> {
    let mut client = Client::connect(&node.address())?;
    client.command(["SELECT", &database.to_string()])?;
    Ok(client)
}

/// A write may need several attempts, because a busy machine can cause an election.
fn write_until_acknowledged(node: &Server, database: u32, request: &[&[u8]]) {
    wait_until("the write is acknowledged", || {
        connect(node, database).is_ok_and(|mut client| client.request_checked(request).is_ok())
    });
}
