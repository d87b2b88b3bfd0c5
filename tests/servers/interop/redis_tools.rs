//! Redis's own tools and the `redis` crate work in RESP2 and RESP3, with and without a password.
//! The replies that such programs parse to learn about a server have the same format as in Redis.

use kvstore::internals::command::TABLE;
use redis::{RedisResult, TypedCommands, Value};

use crate::common::{
    ChildGuard, PASSWORD, RawConnection, Redis, Server, WAIT_TIMEOUT, assert_like, client_script,
    command_from, encode_pipeline, free_port, have, have_redis, lines_of, redis_cli, require, run,
    spawn, split_args, wait_until, with_timeout,
};

/// The options with which `redis-cli` chooses a version of RESP.
const VERSION_OPTIONS: [&str; 2] = ["-2", "-3"];

#[test]
#[ignore = "drives a program that a base system lacks"]
fn redis_cli_runs_a_command_from_its_arguments() {
    require!(have_redis());
    let server = Server::start(&[]);

    for version in VERSION_OPTIONS {
        for (arguments, printed) in [
            ("set name Dylan", "OK\n"),
            ("get name", "Dylan\n"),
            ("get nobody", "\n"),
            ("mget name nobody", "Dylan\n\n"),
            ("del name nobody", "1\n"),
            ("exists name", "0\n"),
            ("echo 'two words'", "two words\n"),
            ("--no-raw get nobody", "(nil)\n"),
        ] {
            redis_cli(server.port, &format!("{version} {arguments}"), "").expect(0, printed, "");
        }
    }

    // `-x` reads the value from standard input, which may contain any bytes.
    redis_cli(server.port, "-x set file", "a\0b\r\n").expect(0, "OK\n", "");
    server.connect().expect_value("file", "a\0b\r\n");
}

#[test]
#[ignore = "drives a program that a base system lacks"]
fn redis_cli_works_interactively_in_a_terminal() {
    require!(have_redis() && have("expect", "expect"));
    let server = Server::start(&[]);

    for version in VERSION_OPTIONS {
        let mut session = with_timeout("expect");
        session.arg(client_script("redis_cli.exp")).args([&server.port.to_string(), version]);
        run(&mut session, "").success();
    }
}

#[test]
#[ignore = "drives a program that a base system lacks"]
fn redis_cli_inserts_many_keys_and_scans_them() {
    const KEY_COUNT: usize = 10_000;

    require!(have_redis());
    let server = Server::start(&[]);
    let mut keys: Vec<String> = (0..KEY_COUNT).map(|number| format!("key:{number}")).collect();

    // Each value is its key, padded to 64 bytes.
    let mut requests = Vec::new();
    for key in &keys {
        requests.extend(encode_pipeline(&format!("SET {key} {key:x<64}")));
    }
    let summary = format!("…errors: 0, replies: {KEY_COUNT}\n");
    redis_cli(server.port, "--pipe", requests).expect(0, &summary, "");

    keys.sort();
    assert_eq!(list_sorted_keys(&server, "--scan"), keys);

    keys.retain(|key| key.len() == "key:?7".len() && key.ends_with('7'));
    assert_eq!(list_sorted_keys(&server, "--scan --pattern key:?7"), keys);
}

#[test]
#[ignore = "drives a program that a base system lacks"]
fn redis_cli_counts_an_error_in_a_pipe_and_continues() {
    require!(have_redis());
    let server = Server::start(&[]);

    let output = redis_cli(server.port, "--pipe", encode_pipeline("NONSENSE; SET after v"));

    assert_like(output.stdout, "…errors: 1, replies: 2\n");
}

#[test]
fn redis_cli_stat_shows_a_line_per_interval() {
    const ROWS_MAX: usize = 100;
    const CORRECT_ROWS_MIN: usize = 3;

    require!(have_redis() && have("stdbuf", "coreutils"));
    let server = Server::start(&[]);
    server.connect().check("MSET a 1 b 2 -> +OK");

    // Without a terminal, `redis-cli` would buffer its output. `stdbuf` makes it print each line.
    let mut stat = command_from(format!("stdbuf -oL redis-cli --stat -i 0.1 -p {}", server.port));
    let mut stat = ChildGuard(spawn(&mut stat));

    // The columns are keys, memory, clients and blocked clients. The first rows may still count the
    // connection above as a client.
    let mut correct_rows = 0;
    for row in lines_of(stat.0.stdout.take()).take(ROWS_MAX) {
        println!("{row}");
        if matches!(split_args(&row)[..], ["2", memory, "1", "0", ..] if memory != "0B") {
            correct_rows += 1;
        }
        if correct_rows == CORRECT_ROWS_MIN {
            break;
        }
    }
    assert_eq!(correct_rows, CORRECT_ROWS_MIN);
}

#[test]
#[ignore = "drives a program that a base system lacks"]
fn redis_cli_needs_the_right_password() {
    require!(have_redis());
    let server = Server::with_password(PASSWORD, &[]);

    for version in VERSION_OPTIONS {
        let with_password = format!("{version} -a '{PASSWORD}'");
        redis_cli(server.port, &format!("{with_password} set k v"), "").expect(0, "OK\n", "…");

        // `redis-cli` continues after a failed `AUTH`, so the command itself must fail too.
        let wrong = redis_cli(server.port, &format!("{version} -a wrong set k x"), "");
        assert_like(wrong.stdout + &wrong.stderr, "NOAUTH…WRONGPASS…");

        let missing = redis_cli(server.port, &format!("{version} get k"), "");
        assert_like(missing.stdout, "NOAUTH…");

        redis_cli(server.port, &format!("{with_password} get k"), "").expect(0, "v\n", "…");
    }
}

#[test]
#[ignore = "drives a program that a base system lacks"]
fn redis_benchmark_works_with_and_without_pipelining() {
    require!(have_redis());
    let open = Server::start(&[]);
    let protected = Server::with_password(PASSWORD, &[]);

    for options in ["-P 1", "-P 16", "-P 16 -3", "-P 16 --threads 2"] {
        check_benchmark(&open, options);
    }
    check_benchmark(&protected, &format!("-P 16 -a '{PASSWORD}'"));
}

#[test]
fn the_redis_crate_works_and_needs_the_right_password() -> RedisResult<()> {
    let open = Server::start(&[]);
    let protected = Server::with_password(PASSWORD, &[]);

    for version in [2, 3] {
        for (server, password) in [(&open, None), (&protected, Some(PASSWORD))] {
            let mut connection = connect(server.port, password, version)?;
            connection.flushall()?;
            check_plain_commands(&mut connection)?;
            check_pipelines_and_transactions(&mut connection)?;
        }

        // The refusal may come while connecting, or with the first command.
        for password in [Some("wrong"), None] {
            let result = connect(protected.port, password, version)
                .and_then(|mut connection| connection.get("k"));

            let error = result.expect_err("the server refuses the client");
            let is_refusal = error.kind() == redis::ErrorKind::AuthenticationFailed
                || matches!(error.code(), Some("NOAUTH" | "WRONGPASS"));
            assert!(is_refusal, "RESP{version} with {password:?}: {error:?}");
        }
    }
    Ok(())
}

#[test]
#[ignore = "drives a program that a base system lacks"]
fn cluster_replies_have_the_same_format_as_in_redis() {
    require!(have_redis());
    let server = Server::start(&["--redis-cluster"]);
    let redis = Redis::start_in_cluster_mode(free_port(), &[]);
    let mut to_redis = RawConnection::connect(redis.port);
    to_redis.check("CLUSTER ADDSLOTSRANGE 0 16383 -> +OK");
    wait_until("Redis serves", || to_redis.query("CLUSTER INFO").contains("cluster_state:ok"));

    check_same_shapes(&server, &redis);
    check_same_replies(&server, &redis);
    check_same_routing(&server, &redis);
}

/// Clients read the rows of `COMMAND` by position, so each needs ten fields. They also show the
/// help texts as hints.
#[test]
fn command_replies_have_the_fields_that_clients_expect() -> RedisResult<()> {
    let server = Server::start(&[]);

    for version in [2, 3] {
        let rows = send(server.port, version, "COMMAND")?;
        let rows: Vec<Vec<Value>> = redis::from_redis_value(rows)?;
        assert!(rows.iter().all(|row| row.len() == 10), "{rows:?}");

        let count = send(server.port, version, "COMMAND COUNT")?;
        assert_eq!(count, Value::Int(rows.len() as i64));

        let docs = send(server.port, version, "COMMAND DOCS MSET")?;
        assert_like(format!("{docs:?}"), "…mset…");
    }
    Ok(())
}

/// Runs `redis-cli` with options that list keys, and returns the keys in sorted order.
fn list_sorted_keys(server: &Server, options: &str) -> Vec<String> {
    let printed = redis_cli(server.port, options, "").success();
    let mut keys: Vec<String> = printed.lines().map(String::from).collect();
    keys.sort();
    keys
}

/// Runs a short `redis-benchmark` with these additional options, and checks its report.
fn check_benchmark(server: &Server, options: &str) {
    let load = format!("-p {} -t set,get -n 5000 -r 1000 -c 20 -d 64 --csv", server.port);
    let mut benchmark = with_timeout("redis-benchmark");
    benchmark.args(split_args(&load)).args(split_args(options));
    let output = run(&mut benchmark, "");

    // After a header, each row begins like `"SET","12345.67"`, with the requests per second.
    output.expect(0, "…\n\"SET\",…\n\"GET\",…", "…");
    for row in output.stdout.lines().skip(1) {
        let rate: f64 = row.split(',').nth(1).unwrap().trim_matches('"').parse().unwrap();
        assert!(rate > 0.0, "{output:?}");
    }

    // Warnings are allowed. An error reply would show up as `Error` or `error`.
    assert!(!output.stderr.contains("rror"), "{options}: {output:?}");
}

/// Opens a connection of the `redis` crate, which speaks this version of RESP.
fn connect(port: u16, password: Option<&str>, version: u8) -> RedisResult<redis::Connection> {
    let credentials = match password {
        Some(password) => format!(":{}@", password.replace(' ', "%20")),
        None => String::new(),
    };
    let url = format!("redis://{credentials}127.0.0.1:{port}/?protocol=resp{version}");

    let connection = redis::Client::open(url)?.get_connection_with_timeout(WAIT_TIMEOUT)?;
    connection.set_read_timeout(Some(WAIT_TIMEOUT))?;
    Ok(connection)
}

/// Sends one request with the `redis` crate, on a new connection without a password.
fn send(port: u16, version: u8, request: &str) -> RedisResult<Value> {
    let mut connection = connect(port, None, version)?;
    redis::Cmd::new().arg(split_args(request)).query(&mut connection)
}

/// Checks single commands on an empty server, and leaves the key `name` behind.
fn check_plain_commands(connection: &mut redis::Connection) -> RedisResult<()> {
    connection.set("name", "Dylan")?;
    assert_eq!(connection.get("name")?.as_deref(), Some("Dylan"));
    assert_eq!(connection.get("nobody")?, None);

    let found: Vec<Option<String>> =
        redis::cmd("MGET").arg(&["name", "nobody"]).query(connection)?;
    assert_eq!(found, [Some("Dylan".into()), None]);

    let keys: Vec<String> = connection.scan()?.collect::<RedisResult<_>>()?;
    assert_eq!(keys, ["name"]);
    Ok(())
}

/// Checks a long pipeline and two transactions. The key `name` must exist.
fn check_pipelines_and_transactions(connection: &mut redis::Connection) -> RedisResult<()> {
    const PIPELINED_KEYS: usize = 1_000;

    // Each number becomes a key whose value is the same number.
    let mut pipeline = redis::pipe();
    for number in 0..PIPELINED_KEYS {
        pipeline.set(number, number).ignore().get(number);
    }
    let numbers: Vec<usize> = pipeline.query(connection)?;
    assert_eq!(numbers, Vec::from_iter(0..PIPELINED_KEYS));

    // A transaction increments the key `1`, and reads it.
    let replies = redis::pipe().atomic().incr("1", 1).get("1").query(connection);
    assert_eq!(replies, Ok((2, 2)));

    // Another one deletes nothing, because its watched key has been written.
    redis::cmd("WATCH").arg("1").exec(connection)?;
    connection.set("1", "other")?;
    let replies: Option<()> = redis::pipe().atomic().del("1").del("name").query(connection)?;
    assert_eq!(replies, None);
    assert_eq!(connection.get("1")?.as_deref(), Some("other"));
    assert_eq!(connection.del(&["name", "nobody"])?, 1);
    Ok(())
}

/// Checks the replies that describe a server. Their contents differ, but their shapes must not.
fn check_same_shapes(server: &Server, redis: &Redis) {
    const REQUESTS: &str = "CLUSTER SLOTS; CLUSTER SHARDS; CLUSTER NODES; CLUSTER INFO; \
        CLUSTER MYID; CLUSTER COUNTKEYSINSLOT 1; ASKING; ROLE; INFO server keyspace; CLIENT INFO; \
        CLIENT LIST; CONFIG RESETSTAT";

    for request in REQUESTS.split("; ") {
        for version in [2, 3] {
            let ours = send(server.port, version, request).unwrap();
            let theirs = send(redis.port, version, request).unwrap();
            assert_eq!(describe_shape(&ours), describe_shape(&theirs), "{request}, RESP{version}");
        }
    }
}

/// Describes the types of the values in a reply, and the keys of its maps.
fn describe_shape(value: &Value) -> String {
    match value {
        Value::Array(items) => {
            format!("[{}]", items.iter().map(describe_shape).collect::<String>())
        }
        Value::Map(pairs) => {
            let mut fields = String::new();
            for (key, value) in pairs {
                fields += &format!("{key:?}: {}, ", describe_shape(value));
            }
            format!("{{{fields}}}")
        }
        Value::Int(_) => "number ".into(),
        Value::VerbatimString { .. } => "text ".into(),
        Value::BulkString(_) | Value::SimpleString(_) => "string ".into(),
        other => format!("{other:?}"),
    }
}

/// Checks the replies and errors that must be identical.
fn check_same_replies(server: &Server, redis: &Redis) {
    const REQUESTS: &str = "CLUSTER KEYSLOT a{b}c; CLUSTER COUNTKEYSINSLOT 16384; \
        CLUSTER COUNTKEYSINSLOT x; SELECT 0; SELECT abc; SCAN '' MATCH nobody COUNT 1000";
    const GETKEYS_ARGS: &str = "MSET a b c d; DEL a b; EVAL 'return 1' 2 a b c; \
        EVAL 'return 1' many a; EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 3 a; GET a b; \
        PING a; NOSUCH a";

    let mut requests: Vec<String> = REQUESTS.split("; ").map(String::from).collect();
    for args in GETKEYS_ARGS.split("; ") {
        requests.push(format!("COMMAND GETKEYS {args}"));
    }

    for request in requests {
        let ours = send(server.port, 2, &request);
        let theirs = send(redis.port, 2, &request);
        assert_eq!(format!("{ours:?}"), format!("{theirs:?}"), "{request}");
    }
}

/// Checks that each command which Redis has too is routed in the same way.
fn check_same_routing(server: &Server, redis: &Redis) {
    for command in TABLE {
        let ours = read_routing(server.port, command.name);
        let theirs = read_routing(redis.port, command.name);
        if theirs.is_some() {
            assert_eq!(ours, theirs, "{}", command.name);
        }
    }
}

/// The fields of `COMMAND INFO` by which a cluster client chooses the node for a request.
#[derive(Debug, PartialEq)]
struct Routing {
    is_write: bool,
    is_read_only: bool,
    /// The position of the first key, that of the last key, and the step between keys.
    key_positions: Vec<Value>,
}

/// Returns the [`Routing`] of a command, or `None` if the server at `port` does not have it.
fn read_routing(port: u16, command: &str) -> Option<Routing> {
    let reply = send(port, 2, &format!("COMMAND INFO {command}"));
    let Ok(Value::Array(rows)) = reply else { panic!("{reply:?}") };
    let Value::Array(fields) = &rows[0] else { return None };

    let flags = format!("{:?}", fields[2]);
    Some(Routing {
        is_write: flags.contains("write"),
        is_read_only: flags.contains("readonly"),
        key_positions: fields[3..6].to_vec(),
    })
}
