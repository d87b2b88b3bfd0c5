//! Fills a node with keys, and exports them.

use super::{Output, Server, put_all, run_kvstore};

/// Writes `count` keys, named `key0`, `key1` and so on, each with a value of length `bytes`.
pub fn put_keys(server: &Server, count: usize, bytes: usize) {
    let value = "v".repeat(bytes);
    put_all(server, (0..count).map(|number| format!("key{number} {value}")));
}

/// Runs `kvstore export` against `server`.
pub fn export(server: &Server, options: &str) -> Output {
    run_kvstore(format!("export localhost {} {options}", server.port))
}
