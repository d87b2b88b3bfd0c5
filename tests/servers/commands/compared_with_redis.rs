//! Differential tests against a real Redis: both servers get the same random command sequences,
//! including unusual arguments, and must send the same replies.
//!
//! The known differences are:
//! - `INCRBYFLOAT` adds decimal numbers exactly. Redis shows binary rounding errors: 300 plus 0.1
//!   is 300.10000000000000001. A sequence ends when that happens.
//! - An invalid time is refused before the key is looked up. In Redis, `GETEX` of a missing key
//!   returns null.
//! - Each server reads its own clock, so no two commands set nearly the same expiry with `GT`.
//! - After a refused `SELECT`, a node uses no key until one succeeds. Redis stays in its database.
//! - An error message may say more than Redis's, but begins with the same text.

use kvstore::client::{Client, Response};
use kvstore::internals::base::Random;
use kvstore::internals::command::TABLE;

use crate::common::{
    Node, RawConnection, Redis, have_redis, pick, require, seed_or, split_args, test_cases,
};

/// The templates of requests. `K` stands for a key. `V`, `N`, `P` and `F` stand for one of
/// [`VALUES`], [`NUMBERS`], [`POSITIONS`] and [`FRACTIONS`].
const COMMANDS: &str = "SET K V; SET K V NX; SET K V XX; SET K V GET; SET K V NX GET EX 100; \
    SET K V XX KEEPTTL; SET K V PXAT 99999999999999; SET K V EXAT 1; SET K V EX N; \
    SET K V EX 100 PX 100; SET K V NX XX; SETNX K V; SETEX K N V; PSETEX K 100000 V; \
    GETSET K V; GETDEL K; GETEX K; GETEX K EX 100; GETEX K PERSIST; GETEX K PXAT 99999999999999; \
    GET K; GET K; DEL K K; RENAME K K; RENAME K K; \
    EXPIRE K N; EXPIRE K 200 NX; EXPIRE K 50 XX; EXPIREAT K 9999999999 GT; EXPIRE K 60 LT; \
    EXPIRE K 70 XX LT; EXPIREAT K 99999999999 GT XX; EXPIRE K 100 NX XX; \
    EXPIREAT K 9999999999 GT LT; PEXPIREAT K 99999999999998 GT; EXPIREAT K N; \
    PERSIST K; TTL K; EXPIRETIME K; PEXPIRETIME K; EXISTS K K; STRLEN K; \
    APPEND K V; SETRANGE K P V; GETRANGE K P P; MSETNX K V K V; MSET K V K V; MGET K K; \
    INCR K; DECR K; INCRBY K N; DECRBY K N; INCRBYFLOAT K F; INCRBYFLOAT K F";
const VALUES: &str = "'' 0 -1 7 10.50 abc ' 1' 007 'x y'";
const NUMBERS: &str =
    "0 -1 100 300 x '' 1.5 9223372036854775807 -9223372036854775808 9223372036854775";
const POSITIONS: &str = "0 1 3 -1 -3 12 99999999999 -0";
const FRACTIONS: &str = "0.5 -1.25 3.0e2 x '' 5 .25";

/// The arguments that any command may get, in any order. Repeated ones are chosen more often.
const ARBITRARY_ARGS: &str = "a a a b b 0 7777 7777 -1 x * a* MATCH COUNT TYPE string hash ASYNC \
                              SYNC NX XX GET GT EX KEEPTTL PERSIST default";

/// The commands that are not sent with [`ARBITRARY_ARGS`].
const LEFT_OUT: [&str; 6] = [
    // Redis does not have them, or gives them another meaning.
    "PUT DELETE DELIFEQ MGETPXAT EXPORT PEERS PEER PARTITION HEAL READONLY READWRITE",
    // They close the connection, or wait.
    "QUIT SHUTDOWN WAIT",
    // Values could expire between the two replies.
    "PEXPIRE PSETEX",
    // `transactions.rs` compares transactions.
    "MULTI",
    // The errors of scripts have other messages, so `scripts.rs` compares only their codes.
    "EVAL SCRIPT",
    // They describe the server itself. `interop/redis_tools.rs` compares the replies' formats.
    "INFO ROLE CLIENT CLUSTER COMMAND CONFIG HELLO FUNCTION",
];

test_cases! {
    #[ignore = "compares with a real Redis"]
    replies_match_redis => check_random_sequences(1_000);
    #[ignore = "full size"]
    replies_match_redis_in_100_000_sequences_full_size => check_random_sequences(100_000);
}

/// The commands come from the server's own table, so a new command is compared without being listed
/// here.
#[test]
#[ignore = "compares with a real Redis"]
fn arbitrary_arguments_get_the_same_replies_as_in_redis() {
    const REQUESTS: usize = 5_000;
    // The comparison would say little if nearly all requests were refused, or nearly none.
    const EACH_OUTCOME_MIN: usize = 1_000;

    require!(have_redis());
    let redis = Redis::start(&[]);
    let node = start_raft_node();
    let mut redis_client = Client::connect(&format!("127.0.0.1:{}", redis.port)).unwrap();
    let mut node_client = Client::connect(&format!("127.0.0.1:{}", node.port)).unwrap();

    let mut random = Random(1);
    let mut refused = 0;
    for _ in 0..REQUESTS {
        let args = generate_arbitrary_request(&mut random);
        let request: Vec<&[u8]> = args.iter().map(|arg| arg.as_bytes()).collect();
        let theirs = redis_client.request(&request).expect("Redis replies");
        let ours = node_client.request(&request).expect("the node replies");

        assert!(are_equivalent(args[0], &theirs, &ours), "{args:?}\n{theirs:?}\nhere: {ours:?}");
        if matches!(ours, Response::Error(..)) {
            refused += 1;
        }

        // After a refused `SELECT`, the node would refuse every request that names a key.
        if args[0] == "SELECT" {
            node_client.request(&[b"SELECT", b"0"]).expect("the node replies");
        }
    }

    let executed = REQUESTS - refused;
    assert!(refused.min(executed) > EACH_OUTCOME_MIN, "{refused} refused, {executed} executed");
}

/// Sends `count` sequences of requests from [`COMMANDS`] to both servers, and compares the replies.
/// Each sequence has its own seed and its own keys, so `SEED` can repeat it alone.
fn check_random_sequences(count: u64) {
    const REQUESTS_PER_SEQUENCE: usize = 30;

    require!(have_redis());
    let redis = Redis::start(&[]);
    let node = start_raft_node();
    let mut to_redis = RawConnection::connect(redis.port);
    let mut to_node = node.connect();

    // Give Redis the node's limit for the length of a value, which is 64 MiB.
    to_redis.check("CONFIG SET proto-max-bulk-len 67108864 -> +OK");

    let first_seed = seed_or(1);
    for seed in first_seed..first_seed + count {
        let mut random = Random(seed);
        let mut requests = Vec::new();
        for _ in 0..REQUESTS_PER_SEQUENCE {
            requests.push(generate_request(&mut random, seed));
        }

        let pipeline = requests.join("; ");
        let their_replies = to_redis.pipeline(&pipeline);
        let our_replies = to_node.pipeline(&pipeline);
        assert_same_replies(seed, &requests, &their_replies, &our_replies);
    }
}

/// Starts a single Raft node, which executes every command, and waits until it is the leader.
fn start_raft_node() -> Node {
    let node = Node::raft().with(&["--fsync=never"]).start();

    // This waits for the election, which would delay the node's first expiry times by seconds.
    node.connect().check("GET nobody -> nil");
    node
}

/// Fills in one of [`COMMANDS`]. Now and then, the request has an argument too many or too few.
fn generate_request(random: &mut Random, seed: u64) -> String {
    let keys = format!("{seed}:a {seed}:b {seed}:c");

    let mut args = Vec::new();
    for placeholder in pick_template(random, seed).split(' ') {
        let choices = match placeholder {
            "K" => &keys,
            "V" => VALUES,
            "N" => NUMBERS,
            "P" => POSITIONS,
            "F" => FRACTIONS,
            literal => {
                args.push(literal.to_string());
                continue;
            }
        };
        args.push(format!("'{}'", pick(random, &split_args(choices))));
    }

    match random.below(40) {
        0 => args.truncate(args.len() - 1),
        1 => args.push("more".into()),
        _ => {}
    }
    args.join(" ")
}

/// Picks one of [`COMMANDS`]. A sequence with an odd seed adds only fractions to its counters, and
/// one with an even seed adds only integers, up to the largest.
fn pick_template(random: &mut Random, seed: u64) -> &'static str {
    let templates: Vec<&str> = COMMANDS.split("; ").collect();
    let wants_fractions = seed % 2 == 1;

    loop {
        let template = pick(random, &templates);
        let is_addition = template.starts_with("INCR") || template.starts_with("DECR");
        let adds_fraction = template.starts_with("INCRBYFLOAT");
        if !is_addition || adds_fraction == wants_fractions {
            return template;
        }
    }
}

/// Asserts that the replies to a sequence agree, apart from the known differences.
fn assert_same_replies(
    seed: u64,
    requests: &[String],
    their_replies: &[String],
    our_replies: &[String],
) {
    const ROUNDING_ERROR_MAX: f64 = 1e-9;
    // The servers read their clocks one after the other.
    const CLOCK_DIFFERENCE_SECS_MAX: f64 = 1.0;

    for (index, request) in requests.iter().enumerate() {
        let theirs = &their_replies[index];
        let ours = &our_replies[index];
        let name = split_args(request)[0];

        if name == "INCRBYFLOAT" && ours != theirs && are_close(theirs, ours, ROUNDING_ERROR_MAX) {
            // The servers now hold different values, so later replies may differ too.
            return;
        }

        let is_same = if theirs.starts_with('-') {
            ours.starts_with(theirs)
        } else {
            match name {
                "PEXPIRETIME" => are_close(theirs, ours, 1_000.0 * CLOCK_DIFFERENCE_SECS_MAX),
                "EXPIRETIME" | "TTL" => are_close(theirs, ours, CLOCK_DIFFERENCE_SECS_MAX),
                _ => ours == theirs,
            }
        };
        let sent = &requests[..=index];
        assert!(is_same, "SEED={seed}: {sent:#?}\nRedis: {theirs}\nhere: {ours}");
    }
}

/// Returns whether both replies are numbers that differ by at most `tolerance`.
fn are_close(theirs: &str, ours: &str, tolerance: f64) -> bool {
    match (parse_number(theirs), parse_number(ours)) {
        (Some(theirs), Some(ours)) => (theirs - ours).abs() <= tolerance,
        _ => false,
    }
}

/// Parses a reply such as `:7` or `'0.5'`.
fn parse_number(reply: &str) -> Option<f64> {
    reply.trim_matches([':', '\'']).parse().ok()
}

/// Returns a command of the table with up to five of [`ARBITRARY_ARGS`].
fn generate_arbitrary_request(random: &mut Random) -> Vec<&'static str> {
    let choices = split_args(ARBITRARY_ARGS);
    let left_out = LEFT_OUT.map(split_args).concat();

    loop {
        let spec = &TABLE[random.below(TABLE.len() as u64) as usize];
        let mut args = vec![spec.name];
        for _ in 0..random.below(6) {
            args.push(pick(random, &choices));
        }

        // Most random requests have the wrong number of arguments, so keep only a few of those.
        if !spec.accepts_arg_count(args.len()) && !random.one_in(8) {
            continue;
        }
        if !left_out.contains(&spec.name) && !is_known_to_differ(&args) {
            return args;
        }
    }
}

/// Returns whether a node deliberately replies to this request differently than Redis does.
fn is_known_to_differ(args: &[&str]) -> bool {
    match args {
        // Redis has other messages for too many arguments.
        ["FLUSHALL" | "FLUSHDB", _, _, ..] | ["AUTH", _, _, _, ..] | ["EXEC", _, ..] => true,
        // Redis reads the cursor -1 as a very large number.
        ["SCAN", ..] => args.contains(&"-1"),
        // A node refuses an invalid time before it looks up the key.
        ["GETEX", _, "EX", time] => *time != "7777",
        _ => false,
    }
}

/// Returns whether two replies to the command `name` mean the same.
fn are_equivalent(name: &str, theirs: &Response, ours: &Response) -> bool {
    // The servers read their clocks one after the other. This is a second, for a reply in
    // milliseconds.
    const TIME_TOLERANCE: u64 = 1_000;

    match (theirs, ours) {
        (Response::Error(code, text), Response::Error(our_code, our_text)) => {
            code == our_code && our_text.starts_with(text)
        }
        (Response::Array(theirs), Response::Array(ours)) if name == "KEYS" => {
            sort_keys(theirs) == sort_keys(ours)
        }
        // Each server scans in its own order, and ends its pages at other keys.
        (Response::Array(_), Response::Array(_)) if name == "SCAN" => true,
        (Response::Array(theirs), Response::Array(ours)) if name == "TIME" => {
            theirs.len() == ours.len()
        }
        (Response::Integer(theirs), Response::Integer(ours))
            if name.contains("TTL") || name.contains("TIME") =>
        {
            theirs.abs_diff(*ours) < TIME_TOLERANCE
        }
        _ => theirs == ours,
    }
}

/// Returns the elements of a reply to `KEYS` as sorted text.
fn sort_keys(keys: &[Response]) -> Vec<String> {
    let mut keys: Vec<String> = keys.iter().map(|key| format!("{key:?}")).collect();
    keys.sort();
    keys
}
