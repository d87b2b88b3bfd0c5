//! Fills a node with keys, and exports them.

use kvstore::internals::protocol::encode_request;
use kvstore::internals::store::{key_hash, shard_of};

use super::{MIB, Output, Server, put_all, run_kvstore};

/// Writes `count` keys, named `key0`, `key1` and so on, each with a value of length `bytes`.
pub fn put_keys(server: &Server, count: usize, bytes: usize) {
    let value = "v".repeat(bytes);
    put_all(server, (0..count).map(|number| format!("key{number} {value}")));
}

/// Writes 600 kB of small values that a full copy sends just before `key`, and returns their
/// number. A copy sorts the keys of each shard, so `key` must not begin with a digit.
pub fn put_small_values_before(server: &Server, key: &str) -> usize {
    const COUNT: usize = 60;
    const VALUE_BYTES: usize = 10_000;

    let shard = shard_of(key_hash(key.as_bytes()));
    let candidates = (0..).map(|number: u64| number.to_string());
    let keys = candidates.filter(|candidate| shard_of(key_hash(candidate.as_bytes())) == shard);

    let value = "v".repeat(VALUE_BYTES);
    put_all(server, keys.take(COUNT).map(|key| format!("{key} {value}")));
    COUNT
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
