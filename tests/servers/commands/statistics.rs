//! What `INFO` counts for a command, inside and outside a transaction, in both modes.

use crate::common::{Node, RaftCluster, WAIT_TIMEOUT, start_and_connect};

/// Commands with their hits and misses, if `k` has a value and `nobody` has none.
const HITS_AND_MISSES: [(&str, u64, u64); 12] = [
    ("GET k; GET nobody", 1, 1),
    ("MGET k k nobody", 2, 1),
    ("EXISTS k nobody nobody", 1, 2),
    ("TTL k; TTL nobody", 1, 1),
    ("TYPE k; TYPE nobody", 1, 1),
    ("STRLEN k; STRLEN nobody", 1, 1),
    ("GETRANGE k 5 9; GETRANGE nobody 0 1", 1, 1),
    ("GETEX k EX 900; GETEX nobody PERSIST", 1, 1),
    ("GETDEL k; GETDEL k", 1, 1),
    ("DEL k; GETSET k 1; SET k 2 GET", 1, 1),
    ("SET k 1 NX; INCR k; APPEND k 0; EXPIRE k 900; DEL k nobody", 0, 0),
    ("MSETNX k 1 nobody 1", 0, 0),
];

#[test]
fn a_read_is_a_hit_or_a_miss_also_in_a_transaction_or_a_write() {
    let alone = Node::memory().start();
    let cluster = RaftCluster::start_patient(2, WAIT_TIMEOUT);

    for node in [&alone, &cluster[0], &cluster[1]] {
        let mut connection = node.connect();

        for (commands, hits, misses) in HITS_AND_MISSES {
            for requests in [commands.to_string(), format!("MULTI; {commands}; EXEC")] {
                connection.check("SET k 1; CONFIG RESETSTAT -> +OK; +OK");

                connection.pipeline(&requests);

                assert_eq!(connection.info_number("keyspace_hits"), hits, "{requests}");
                assert_eq!(connection.info_number("keyspace_misses"), misses, "{requests}");
            }
        }
    }
}

#[test]
fn a_queued_request_counts_as_one_command() {
    let (_server, mut connection) = start_and_connect(&[]);

    for request in ["GET k", "PING", "ECHO hello", "DBSIZE", "UNWATCH", "SELECT 0", "INCRBY k x"] {
        let before = connection.info_number("total_commands_processed");

        connection.pipeline(&format!("MULTI; {request}; EXEC"));

        // The first `INFO` is a command too.
        let after = connection.info_number("total_commands_processed");
        assert_eq!(after - before, 4, "{request}");
    }
}
