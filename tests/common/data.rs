//! Fills a node with keys, and exports them.

use kvstore::client::encode_request;

use super::{MIB, Output, Server, put_all, run_kvstore};

/// Writes `count` keys, named `key0`, `key1` and so on, each with a value of length `bytes`.
pub fn put_keys(server: &Server, count: usize, bytes: usize) {
    let value = "v".repeat(bytes);
    put_all(server, (0..count).map(|number| format!("key{number} {value}")));
}

/// Makes a Raft leader discard all earlier log entries, by writing 80 MiB where it keeps 64 MiB in
/// memory. Leaves no key behind.
pub fn evict_log_entries(leader: &Server) {
    let mut connection = leader.connect();
    let set = encode_request(&[b"SET", b"long", &vec![b'x'; 4 * MIB]]);
    for _ in 0..20 {
        connection.assert_reply(&set, "+OK\r\n");
    }
    connection.check("DEL long -> :1");
}

/// Runs `kvstore export` against `server`.
pub fn export(server: &Server, options: &str) -> Output {
    run_kvstore(format!("export localhost {} {options}", server.port))
}
