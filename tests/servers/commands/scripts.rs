//! Lua scripts are atomic, are cached by their hash, and return the same results as in a real
//! Redis. `script_limits.rs` tests the scripts that a node refuses or stops.

use kvstore::internals::base::Random;
use kvstore::internals::protocol::encode_request;

use super::random_scripts::{LINE_BREAKS, generate_script};
use crate::common::{
    FAST_ELECTIONS, Node, PASSWORD, RaftCluster, RawConnection, Redis, Server, WAIT_TIMEOUT,
    assert_like, have_redis, in_threads, pick, require, seed_or, start_and_connect, wait_until,
    wait_until_ready,
};

/// Reads and writes in separate calls, so it would lose increments if scripts were not atomic.
const INCREMENT: &str = "redis.call('SET', KEYS[1], (redis.call('GET', KEYS[1]) or 0) + 1)";

/// The SHA-1 of the script `return ARGV[1]`.
const ECHO_HASH: &str = "098e0f0d1448c0a81dafe820f66d460eb09263da";

#[test]
fn concurrent_scripts_lose_no_increment() {
    const CLIENTS: usize = 8;
    const INCREMENTS_PER_CLIENT: usize = 200;

    let server = Server::start(&[]);

    in_threads(CLIENTS, |_| {
        let mut connection = server.connect();
        for _ in 0..INCREMENTS_PER_CLIENT {
            let reply = eval(&mut connection, INCREMENT, &[]);
            assert_eq!(reply, "nil");
        }
    });

    server.connect().expect_value("key", (CLIENTS * INCREMENTS_PER_CLIENT).to_string());
}

/// Only the followers have loaded the script, so the leader knows it once one of them has forwarded
/// it. The clients differ in their database and their version of RESP, and share the links.
#[test]
fn scripts_on_a_busy_key_all_succeed_at_followers_with_the_settings_of_their_clients() {
    const CLIENTS: usize = 8;
    const DATABASES: usize = 2;
    const ROUNDS_MIN: usize = 10;
    const SCRIPT: &str =
        r#"return {redis.call("INCR", "hits"), redis.call("GETDEL", KEYS[1]), false}"#;

    let cluster = RaftCluster::start_patient(3, WAIT_TIMEOUT);

    let counts = in_threads(CLIENTS, |client| {
        let mut leader = cluster[0].connect();
        let mut follower = cluster[1 + client / 4].connect();
        let database = client % DATABASES;
        let (version, null) = if client % 4 < 2 { (2, "nil") } else { (3, "_") };
        follower.check(&format!("HELLO {version}; SELECT {database}; READONLY -> …; +OK; +OK"));
        let hash = follower.query(&format!("SCRIPT LOAD '{SCRIPT}'"));

        let mut rounds = 0;
        wait_until("a script has been forwarded", || {
            let requests = format!("SET {client} x; EVALSHA {hash} 1 {client}; GET {client}");
            follower.check(&format!("{requests} -> +OK; [:…, 'x', {null}]; {null}"));

            rounds += 1;
            rounds >= ROUNDS_MIN && leader.query(&format!("SCRIPT EXISTS {hash}")) == "[:1]"
        });
        rounds
    });

    for database in 0..DATABASES {
        let hits: usize = counts.iter().skip(database).step_by(DATABASES).sum();
        cluster[0].connect().check(&format!("SELECT {database}; GET hits -> +OK; '{hits}'"));
    }
}

#[test]
fn a_follower_forwards_a_script_to_a_leader_that_has_a_password() {
    let configure_node =
        || Node::raft().with(&["--request-timeout=60"]).env("KVSTORE_PASSWORD", PASSWORD);
    let connect = |node: &Node| {
        let mut connection = node.connect();
        connection.check(&format!("AUTH '{PASSWORD}' -> +OK"));
        connection
    };
    let leader = configure_node().with(&[FAST_ELECTIONS]).start();
    let follower = configure_node().with(&["--election-timeout=60000"]).peer(leader.port).start();
    wait_until_ready(&follower);
    let hash = connect(&follower).call(&[b"SCRIPT", b"LOAD", INCREMENT.as_bytes()]);

    in_threads(4, |_| {
        let mut to_leader = connect(&leader);
        let mut to_follower = connect(&follower);
        wait_until("the leader has received the script", || {
            to_follower.check(&format!("EVALSHA {hash} 1 hits -> nil"));
            to_leader.query(&format!("SCRIPT EXISTS {hash}")) == "[:1]"
        });
    });
}

#[test]
fn a_node_with_peers_mentions_scripts_when_it_refuses_one() {
    let first = Server::start(&[]);
    let second = Node::memory().peer(first.port).start();

    let refusal = eval(&mut second.connect(), "return redis.call('INCR', KEYS[1])", &[]);

    assert!(refusal.contains("scripts need --raft"), "{refusal}");
    assert!(!refusal.contains("WATCH"), "{refusal}");
}

/// As in Redis, there is no rollback.
#[test]
fn a_script_that_fails_keeps_its_earlier_writes() {
    let (_server, mut connection) = start_and_connect(&[]);

    let reply = eval(&mut connection, "redis.call('SET', KEYS[1], 'x') return 1 + {}", &[]);

    assert_like(reply, "-ERR '+' cannot be applied to…");
    connection.check("DBSIZE -> :1");
}

#[test]
fn a_loaded_script_is_known_by_its_hash_until_it_is_flushed() {
    let (_server, mut connection) = start_and_connect(&[]);
    connection.check(&format!(
        "EVALSHA {ECHO_HASH} 0 x      -> -NOSCRIPT …
         SCRIPT LOAD 'return ARGV[1]' -> '{ECHO_HASH}'
         EVALSHA {ECHO_HASH} 0 x      -> 'x'"
    ));

    overfill_script_cache(&mut connection);

    connection.check(&format!(
        "EVALSHA {ECHO_HASH} 0 x                 -> 'x'
         SCRIPT EXISTS {ECHO_HASH} other         -> [:1, :0]
         SCRIPT FLUSH; SCRIPT EXISTS {ECHO_HASH} -> +OK; [:0]"
    ));
}

/// One client may load a script and keep only its hash, while another sends the same source with
/// `EVAL`. The first client could not recover if that made the script evictable.
#[test]
fn evaluating_a_loaded_script_keeps_it_loaded() {
    let (_server, mut connection) = start_and_connect(&[]);
    connection.check(&format!(
        "SCRIPT LOAD 'return ARGV[1]' -> '{ECHO_HASH}'
         EVAL 'return ARGV[1]' 0 x    -> 'x'"
    ));

    overfill_script_cache(&mut connection);

    connection.check(&format!("EVALSHA {ECHO_HASH} 0 x -> 'x'"));
}

#[test]
fn a_full_node_accepts_the_scripts_that_add_no_data() {
    check_scripts_on_full_node(&Server::start(&["--max-memory=1MiB"]));
}

#[test]
fn a_full_raft_node_accepts_the_scripts_that_add_no_data() {
    let timeout = format!("--election-timeout={}", WAIT_TIMEOUT.as_millis());
    let options = ["--max-memory=1MiB", &timeout, "--request-timeout=60"];
    let cluster = RaftCluster::start_together(2, &options);

    for node in &cluster.nodes {
        check_scripts_on_full_node(node);
    }
}

fn check_scripts_on_full_node(server: &Server) {
    const CASES: [(&str, &str); 7] = [
        ("return redis.call('PEXPIRE', 'key', 900000)", ":1"),
        ("return redis.call('PERSIST', 'key')", ":1"),
        ("return #redis.call('GETEX', 'key', 'EX', 900)", ":600000"),
        ("return redis.call('DEL', 'other') + redis.call('EXPIREAT', 'key', 9000000000)", ":2"),
        ("redis.call('APPEND', 'key', 'x') redis.call('EXPIRE', 'key', 900)", "-OOM …"),
        ("redis.call('EXPIRE', 'key', 900) redis.call('APPEND', 'key', 'x')", "-OOM …"),
        ("redis.call('SET', 'copy', redis.call('GETEX', 'key', 'PERSIST'))", "-OOM …"),
    ];

    // There is no room for a second value of this size.
    let value = vec![b'v'; 600_000];
    let mut connection = server.connect();
    connection.check("FLUSHALL; SET other 1 -> +OK; +OK");
    connection.set("key", &value);

    for (script, expected) in CASES {
        assert_like(eval(&mut connection, script, &[]), expected);
    }

    connection.expect_value("key", &value);
    connection.check("EXPIRETIME key; DBSIZE -> :9000000000; :1");
}

#[test]
fn a_script_uses_the_database_of_its_client_until_it_selects_another() {
    let (_server, mut connection) = start_and_connect(&[]);
    connection.check("SELECT 3 -> +OK");

    let script = "redis.call('SELECT', 3) redis.call('SET', KEYS[1], 'three')
        redis.call('SELECT', 4) redis.call('MSET', KEYS[1], 'four', '', 'empty')
        return redis.call('GET', KEYS[1])";
    assert_eq!(eval(&mut connection, script, &[]), "'four'");

    // The client itself is still in database 3.
    connection.check(
        "GET key               -> 'three'
         SELECT 4; MGET key '' -> +OK; ['four', 'empty']
         SELECT 0; DBSIZE      -> +OK; :0",
    );
}

#[test]
fn a_typed_table_becomes_its_type_in_resp3_and_a_string_or_an_array_in_resp2() {
    let (server, mut resp2) = start_and_connect(&[]);
    let mut resp3 = server.connect();
    resp3.check("HELLO 3 -> {…}");

    for (table, in_resp2, in_resp3) in [
        ("{double = 0.1}", "'0.1'", ",0.1\r\n"),
        ("{double = 0.1 + 0.2}", "'0.30000000000000004'", ",0.30000000000000004\r\n"),
        (r"{big_number = '1\n2'}", "'1 2'", "(1 2\r\n"),
        ("{verbatim_string = {format = 'md', string = 'x'}}", "'x'", "=5\r\nmd :x\r\n"),
        ("{map = {a = {double = 3}}}", "['a', '3']", "%1\r\n$1\r\na\r\n,3\r\n"),
        ("{set = {a = false}}", "['a']", "~1\r\n$1\r\na\r\n"),
    ] {
        let script = format!("return {table}");
        assert_eq!(eval(&mut resp2, &script, &[]), in_resp2);
        resp3.assert_reply(encode_request(&[b"EVAL", script.as_bytes(), b"0"]), in_resp3);
    }
}

#[test]
fn a_comment_is_not_executed() {
    let (_server, mut connection) = start_and_connect(&[]);
    connection.set("key", "v");

    for (script, reply) in [
        ("--[[\nredis.call('DEL', KEYS[1])\n--]]\nreturn redis.call('EXISTS', KEYS[1])", ":1"),
        ("--[[ two ]] return 2", ":2"),
        ("--[==[ ]] ]==] return 3", ":3"),
        ("--[= a line\nreturn 4 -- the end", ":4"),
        ("return 1 --[[ no end", "-…unterminated long string or comment…"),
    ] {
        assert_like(eval(&mut connection, script, &[]), reply);
    }
}

/// A script must store the same bytes whichever editor has saved it.
#[test]
fn every_kind_of_line_break_counts_as_one_lf() {
    let (_server, mut connection) = start_and_connect(&[]);

    for (script, reply) in [
        ("return [[\n\na\n\nb\n]]", r"'\na\n\nb\n'"),
        ("return 'a\\\nb'", r"'a\nb'"),
        ("-- a comment\nreturn 1", ":1"),
    ] {
        for line_break in LINE_BREAKS {
            let script = script.replace('\n', line_break);
            assert_eq!(eval(&mut connection, &script, &[]), reply, "{script:?}");
        }
    }
}

/// Redis rejects the raw CR, but scripts that were written for this server may rely on it.
#[test]
fn a_cr_inside_quotes_is_kept() {
    let (_server, mut connection) = start_and_connect(&[]);

    let reply = eval(&mut connection, "return 'raw\r, escaped\\r\\n'", &[]);

    assert_eq!(reply, r"'raw\r, escaped\r\n'");
}

/// A library computes the hash for `EVALSHA` itself, from the bytes that it has sent.
#[test]
fn a_script_is_hashed_with_its_original_line_breaks() {
    let (_server, mut connection) = start_and_connect(&[]);

    let hash = connection.call(&[b"SCRIPT", b"LOAD", b"return [[a\r\nb]]\r\n"]);

    assert_eq!(hash, "'2e7b1a067bd1f245de198055e38b4d77624c66f7'");
}

#[test]
fn a_script_may_contain_bytes_that_are_not_utf8() {
    let (_server, mut connection) = start_and_connect(&[]);

    let reply = connection.call(&[b"EVAL", b"return '\xe4\xff'", b"0"]);

    assert_eq!(reply, r"'\xe4\xff'");
}

#[test]
fn scripts_return_the_same_results_as_in_redis() {
    const ROUNDS: usize = 10;

    require!(have_redis());
    let mut servers = NodeAndRedis::start();

    // Corner cases of the language, one to a line. The first line is a comment.
    for script in include_str!("scripts_corners.lua").lines().skip(1) {
        servers.assert_same_reply(&["EVAL", script, "1", "corner", "7"]);
    }

    // Realistic scripts. Random changes to their keys send them down different branches.
    let requests = parse_realistic_scripts();
    let mut random = Random(seed_or(1));
    for _ in 0..ROUNDS {
        for request in &requests {
            servers.assert_same_reply(&generate_key_change(&mut random));
            servers.assert_same_reply(request);
            servers.assert_same_reply(&["MGET", "a", "b", "c", "d"]);
        }
    }
}

#[test]
fn generated_scripts_return_the_same_results_as_in_redis() {
    const ROUNDS: usize = if cfg!(debug_assertions) { 1_000 } else { 5_000 };
    // All errors compare as equal, so enough scripts must get as far as a result.
    const ERRORS_MAX: usize = ROUNDS / 5 * 4;

    require!(have_redis());
    let mut servers = NodeAndRedis::start();
    let seed = seed_or(1);
    let mut random = Random(seed);

    let mut errors = 0;
    for round in 0..ROUNDS {
        let script = generate_script(&mut random);
        let request = ["EVAL", &script, "1", "key", "7", "word"];
        let ours = remove_unstable_signs(&call(&mut servers.to_node, &request));
        let theirs = remove_unstable_signs(&call(&mut servers.to_redis, &request));

        assert_eq!(ours, theirs, "SEED={seed}, round {round}: {script}");
        if ours == "-ERR" {
            errors += 1;
        }
    }

    assert!(errors < ERRORS_MAX, "{errors} of {ROUNDS} scripts have failed");
}

/// Runs a script with the key `key` and these arguments, and returns the reply.
pub(super) fn eval(connection: &mut RawConnection, script: &str, args: &[&[u8]]) -> String {
    let mut request = vec![b"EVAL", script.as_bytes(), b"1", b"key"];
    request.extend(args);
    connection.call(&request)
}

/// Evaluates more distinct scripts than the 500 that a node caches.
fn overfill_script_cache(connection: &mut RawConnection) {
    for number in 0..600 {
        connection.check(&format!("EVAL 'return {number}' 0 -> :{number}"));
    }
}

/// A node and a real Redis, with a connection to each.
struct NodeAndRedis {
    to_node: RawConnection,
    to_redis: RawConnection,
    _node: Server,
    _redis: Redis,
}

impl NodeAndRedis {
    fn start() -> NodeAndRedis {
        let (node, to_node) = start_and_connect(&[]);
        let redis = Redis::start(&[]);
        let to_redis = RawConnection::connect(redis.port);
        NodeAndRedis { to_node, to_redis, _node: node, _redis: redis }
    }

    /// Sends `request` to both servers, and asserts that they reply alike.
    #[track_caller]
    fn assert_same_reply(&mut self, request: &[&str]) {
        let ours = call(&mut self.to_node, request);
        let theirs = call(&mut self.to_redis, request);
        assert_eq!(ours, theirs, "SEED={}: {request:?}", seed_or(1));
    }
}

/// Sends a request, and returns the reply. An error is cut down to its code, because Redis has
/// other messages.
fn call(connection: &mut RawConnection, request: &[&str]) -> String {
    let args: Vec<&[u8]> = request.iter().map(|arg| arg.as_bytes()).collect();
    let reply = connection.call(&args);
    if reply.starts_with('-') { reply.split(' ').next().unwrap().into() } else { reply }
}

/// Returns an `EVAL` request for each script in `scripts.lua`.
fn parse_realistic_scripts() -> Vec<Vec<&'static str>> {
    let mut requests = Vec::new();
    for section in include_str!("scripts.lua").split("\n-- EVAL ").skip(1) {
        let (keys_and_args, script) = section.split_once('\n').unwrap();
        let mut request = vec!["EVAL", script];
        request.extend(keys_and_args.split(' '));
        requests.push(request);
    }
    requests
}

/// Returns a request that sets or deletes one of the keys of `scripts.lua`, or changes nothing.
fn generate_key_change(random: &mut Random) -> Vec<&'static str> {
    let key = pick(random, &["a", "b", "c", "d"]);
    let value = pick(random, &["1", "5", "7", "me", ""]);
    match random.below(4) {
        0 => vec!["SET", key, value],
        1 => vec!["SET", key, value, "EX", "50000"],
        2 => vec!["DEL", key],
        _ => vec!["PING"],
    }
}

/// Removes the signs of `nan` and 0 from the result of a generated script. They depend on the
/// processor, and on which constants Lua folds when it compiles the script.
fn remove_unstable_signs(reply: &str) -> String {
    reply.replace("-nan", "nan").replace("num-0'", "num0'")
}

/// A few long scripts make the cache drop its syntax trees, which must change no reply.
#[test]
fn a_loaded_script_that_is_parsed_again_stays_loaded() {
    const LONG_SCRIPTS: usize = 8;

    let (_server, mut connection) = start_and_connect(&[]);
    let hash = connection.query("SCRIPT LOAD 'return -1'");
    let other_hash = connection.query("SCRIPT LOAD 'return -2'");

    let long_body = format!("local list = {{{}}}", "1,".repeat(17_000));
    for number in 0..LONG_SCRIPTS {
        connection.query(&format!("SCRIPT LOAD '{long_body} return {number}'"));
    }
    connection.check(&format!("EVAL 'return -1' 0; EVALSHA {other_hash} 0 -> :-1; :-2"));

    overfill_script_cache(&mut connection);
    connection.check(&format!("SCRIPT EXISTS {hash} {other_hash} -> [:1, :1]"));
}
