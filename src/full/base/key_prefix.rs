//! The prefixes that keep the keys of Redis's numbered databases apart.
//!
//! The store has a single map. A key of database 0 is stored as it is. Any other key is stored
//! after a prefix: 15 fixed bytes, chosen at random so that no real key starts with them by
//! accident, and then the number of its database. The node adds the prefix to the keys of a request
//! (`node::databases`) and strips it from listings. So the log, replication, transactions and Raft
//! need to know nothing about databases.
//!
//! The empty key gets the prefix in database 0 too. A stored key is thus never empty, which leaves
//! the record without a key free to encode `FLUSHALL` in the Raft log. And so does a key that
//! itself begins with a prefix, or a client of database 0 could reach into another database.

/// The names of the databases in `INFO`, by number.
pub const NAMES: [&str; 16] = [
    "db0", "db1", "db2", "db3", "db4", "db5", "db6", "db7", "db8", "db9", "db10", "db11", "db12",
    "db13", "db14", "db15",
];

/// The bytes before the database's number in a prefixed key. They are part of the file format.
pub(crate) const PREFIX: [u8; 15] =
    *b"\xa7\x1e\xd3\x64\xf9\x0b\x95\xc2\x38\xee\x51\x8c\x07\xb6\xda";

/// Returns the key under which the store keeps a client's key of the given database.
pub fn stored_key(database: u8, key: &[u8]) -> Vec<u8> {
    if database == 0 && !needs_prefix_in_database_0(key) {
        return key.to_vec();
    }
    [&PREFIX[..], &[database], key].concat()
}

/// Returns whether a client's key of database 0 cannot be stored as it is.
#[inline(always)]
pub(crate) fn needs_prefix_in_database_0(key: &[u8]) -> bool {
    // Every request asks, and the first byte rules out nearly every key.
    match key.first() {
        Some(&first) => first == PREFIX[0] && has_prefix(key),
        None => true,
    }
}

#[cold]
fn has_prefix(key: &[u8]) -> bool {
    let (_database, rest) = split_stored_key(key);
    rest.len() < key.len()
}

/// Splits a stored key into its database and the client's key. This reverses [`stored_key`].
#[inline]
pub fn split_stored_key(stored: &[u8]) -> (u8, &[u8]) {
    match stored.strip_prefix(&PREFIX) {
        Some([database, key @ ..]) if usize::from(*database) < NAMES.len() => (*database, key),
        _ => (0, stored),
    }
}
