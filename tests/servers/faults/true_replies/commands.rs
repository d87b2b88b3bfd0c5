//! The requests from which pipelines are made. `$key` stands for a key, and `; ` separates
//! requests.

use kvstore::internals::command::TABLE;

/// What a key holds before its write, unless the write needs a missing key. The value has two
/// different digits, so that the `REVERSE` which a reader of the tour adds can change it.
pub const INITIAL_SET: &str = "SET $key 10 PXAT 4102444800000";

/// Writes that change the value or the expiry of an existing key. The last reply tells the outcome.
pub const UPDATES: &[&str] = &[
    "PUT $key 2",
    "SET $key 2",
    "SET $key 2 XX GET",
    "MSET $key 2 other 2",
    "SETEX $key 9000 2",
    "PSETEX $key 9000000 2",
    "GETSET $key 2",
    "GETDEL $key",
    "DELIFEQ $key 10",
    "GETEX $key PERSIST",
    "EXPIRE $key 9000",
    "PEXPIRE $key 9000000",
    "EXPIREAT $key 4200000000",
    "PEXPIREAT $key 4200000000000",
    "PERSIST $key",
    "INCR $key",
    "DECR $key",
    "INCRBY $key 5",
    "DECRBY $key 5",
    "INCRBYFLOAT $key 0.5",
    "APPEND $key x",
    "SETRANGE $key 3 x",
    "RENAME $key renamed",
    // `EXEC` handles a server command or an invalid request by itself, after the writes.
    "MULTI; SET $key 2; PING; EXEC",
    "MULTI; SET $key 2; ECHO hello; EXEC",
    "MULTI; SET $key 2; UNWATCH; EXEC",
    "MULTI; SET $key 2; SELECT 0; EXEC",
    "MULTI; SET $key 2; INCRBY $key invalid; EXEC",
    "WATCH $key; MULTI; SET $key 2; EXEC",
    r#"EVAL 'return redis.call("INCR", KEYS[1])' 1 $key"#,
    "SCRIPT LOAD 'return redis.call(\"DECR\", KEYS[1])'; \
     EVALSHA 2ecf00ca892b884bc48065e3204c372ae83535fb 1 $key",
    ABORTED_SCRIPT,
];

/// A script that exceeds a limit after its write, and so has nothing to commit.
pub const ABORTED_SCRIPT: &str =
    r#"EVAL 'redis.call("INCR", KEYS[1]) local t = {} t[1] = t return t' 1 $key"#;

/// Writes that create a missing key.
pub const CREATES: &[&str] = &["SETNX $key 2", "MSETNX $key 2", "SET $key 2 NX"];

/// Writes that delete an existing key, and that a client may repeat.
pub const DELETES: &[&str] =
    &["DEL $key", "DELETE $key", "UNLINK $key missing", "MULTI; DEL $key; EXEC"];

/// Deletes a key that is alone in its database. A client may repeat this too.
pub const FLUSH_DATABASE: &str = "FLUSHDB";

/// Reads whose reply is always the same until their key is changed.
pub const READS: &[&str] = &[
    "GET $key",
    "MGET $key missing",
    "MGETPXAT $key",
    "EXISTS $key missing",
    "STRLEN $key",
    "TYPE $key",
    "GETRANGE $key 0 9",
    "EXPIRETIME $key",
    "PEXPIRETIME $key",
    "MULTI; GET $key; EXEC",
    r#"EVAL 'return redis.call("GET", KEYS[1])' 1 $key"#,
];

/// Requests whose replies are not checked, but which share a batch with those that are.
pub const BYSTANDERS: &[&str] = &[
    "TTL other",
    "PTTL other",
    "DBSIZE",
    "KEYS other",
    "SCAN 0",
    "INFO keyspace",
    "WAIT 0 1",
    "PING; ECHO hello; TIME",
    "ROLE; PEERS; CLUSTER INFO; ASKING",
    "COMMAND COUNT; CONFIG GET port; FUNCTION FLUSH; AUTH none",
    "READONLY; GET other; READWRITE",
    "WATCH other; UNWATCH",
    "MULTI; SET other 3; DISCARD",
    "SCRIPT LOAD 'return 1'; EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0",
];

/// A request that changes the connection, and how to find out whether it has.
#[derive(Clone, Copy)]
pub struct ConnectionChange {
    pub request: &'static str,
    pub probe: &'static str,
    /// The pattern that the reply to `probe` matches only after the change.
    pub changed_reply: &'static str,
}

pub const CONNECTION_CHANGES: &[ConnectionChange] = &[
    ConnectionChange { request: "SELECT 15", probe: "CLIENT INFO", changed_reply: "…db=15…" },
    ConnectionChange { request: "MULTI", probe: "PING", changed_reply: "+QUEUED" },
    ConnectionChange { request: "HELLO 3", probe: "HELLO", changed_reply: "{…" },
    ConnectionChange { request: "CLIENT SETNAME a", probe: "CLIENT GETNAME", changed_reply: "'a'" },
];

#[test]
fn the_pipelines_contain_every_command_that_writes() {
    // The tests send `FLUSHALL` apart from the other writes.
    let writes = [UPDATES, CREATES, DELETES, &[FLUSH_DATABASE, "FLUSHALL"]].concat();
    let words: Vec<&str> = writes.iter().flat_map(|write| write.split([' ', ';'])).collect();

    for command in TABLE {
        let is_covered = !command.writes || words.contains(&command.name);
        assert!(is_covered, "add {} to the writes in this file", command.name);
    }
}
