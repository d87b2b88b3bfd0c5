//! Puts known data into a data directory, and finds it again.

use std::fs;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use crate::common::{Server, disk, wait_until};

/// Stores `key0` to `key49` in `directory`, each in a frame of its own, and kills the server.
pub fn store_sample_keys(directory: &Path) {
    let server = disk::start(directory, &["--fsync", "always"]);
    let mut connection = server.connect();
    for number in 0..50 {
        connection.set(format!("key{number}"), format!("value{number}"));
    }
}

/// Creates a data directory with the keys of [`store_sample_keys`].
pub fn create_sample_directory() -> TempDir {
    let directory = TempDir::new().unwrap();
    store_sample_keys(directory.path());
    directory
}

/// Starts a server on `directory`, and asserts that it has the last key of [`store_sample_keys`].
#[track_caller]
pub fn expect_recovery(directory: &Path, options: &[&str]) -> Server {
    let server = disk::start(directory, options);
    server.connect().expect_value("key49", "value49");
    server
}

/// Stores a value, and repeats the attempt for as long as the server is read-only.
pub fn put_when_writable(server: &Server, key: &str, value: &str) {
    wait_until("the server accepts writes", || {
        let reply = server.connect().call_line(format!("PUT {key} {value}"));
        assert!(reply == "OK" || reply.starts_with("ERROR read-only"), "{reply}");
        reply == "OK"
    });
}

/// Returns the number in a value of the form `NUMBER:padding`, which tells the write that stored
/// it.
pub fn parse_write_number(value: &str) -> Option<u64> {
    let (number, _) = value.split_once(':')?;
    number.parse().ok()
}

/// Returns the file in `directory` that has this extension. There must be only one.
pub fn find_file(directory: &Path, extension: &str) -> PathBuf {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.extension() == Some(extension.as_ref()) {
            return path;
        }
    }
    panic!("there is no .{extension} file in {}", directory.display());
}
