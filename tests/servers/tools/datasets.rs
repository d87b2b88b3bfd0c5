//! Puts data into a server, directly or from a backup, and reads all of it back.
//!
//! A value of odd length gets an expiry time, and a value of even length gets none. So a test that
//! compares two [`Dataset`]s also checks the expiry times, without listing them.

use std::collections::BTreeMap;

use kvstore::client::{Client, Response};

use crate::common::{Output, Server, kvstore, run};

/// The values of several databases, by database and key.
pub type Dataset = BTreeMap<(u8, Vec<u8>), Vec<u8>>;

pub const DATABASE_COUNT: u8 = 16;

/// The expiry time of the values that have one, in Unix milliseconds. It is in the year 2286.
const EXPIRY_MS: i64 = 9_999_999_999_999;

/// What `PEXPIRETIME` returns for a key that never expires.
const NO_EXPIRY: i64 = -1;

/// Returns the keys `0`, `1` and so on in database 0, each with this value.
pub fn numbered_keys(count: usize, value: &[u8]) -> Dataset {
    let mut dataset = Dataset::new();
    for number in 0..count {
        dataset.insert((0, number.to_string().into()), value.into());
    }
    dataset
}

/// Replaces all data of the server.
pub fn fill(server: &Server, dataset: &Dataset) {
    let expiry_ms = EXPIRY_MS.to_string();
    let mut connection = server.connect();
    connection.check("FLUSHALL -> +OK");

    for ((database, key), value) in dataset {
        let mut args: Vec<&[u8]> = vec![b"SET", key, value];
        if should_expire(value) {
            args.extend([b"PXAT", expiry_ms.as_bytes()]);
        }

        connection.check(&format!("SELECT {database} -> +OK"));
        let reply = connection.call(&args);
        assert_eq!(reply, "+OK");
    }
}

/// Returns all data of the server on `port`, and asserts that each key has the right expiry time.
pub fn read_dataset(port: u16) -> Dataset {
    let mut client = Client::connect(&format!("127.0.0.1:{port}")).unwrap();
    let mut dataset = Dataset::new();

    for database in 0..DATABASE_COUNT {
        client.request_checked(&[b"SELECT", database.to_string().as_bytes()]).unwrap();
        let Response::Array(keys) = client.request_checked(&[b"KEYS", b"*"]).unwrap() else {
            panic!("the reply to KEYS is not an array");
        };

        for key in keys.into_iter().filter_map(Response::value) {
            let value = client.request_checked(&[b"GET", &key]).unwrap().value().unwrap();
            let expiry = client.request_checked(&[b"PEXPIRETIME", &key]).unwrap();

            let expected_expiry = if should_expire(&value) { EXPIRY_MS } else { NO_EXPIRY };
            assert_eq!(expiry, Response::Integer(expected_expiry));
            dataset.insert((database, key), value);
        }
    }
    dataset
}

/// Pipes a backup into `kvstore client`, for the server on `port`.
pub fn restore(port: u16, backup: impl AsRef<[u8]>) -> Output {
    run(&mut kvstore(format!("client 127.0.0.1:{port}")), backup)
}

fn should_expire(value: &[u8]) -> bool {
    value.len() % 2 == 1
}
