//! A long run of piped writes is sent in batches: as `MSET`s if it only stores values, and else, at
//! this store, as transactions. It takes few round trips, and has the same results as its lines
//! would have one by one. `SEED` selects other random scripts.

use std::io::Write;
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::UNIX_EPOCH;

use kvstore::internals::base::Random;

use super::clients::client_command;
use crate::common::resp_mock::serve_requests;
use crate::common::{
    ChildGuard, LoadBalancer, Node, Output, RaftCluster, RawConnection, Redis, Server, have_redis,
    kvstore, lines_of, listen, pick, require, seed_or, spawn, start_in_memory, temp_file_with,
};

/// How many lines of a run the client sends before its first batch.
const SINGLE_LINES: usize = 20;

const SCRIPT_COUNT: u64 = 12;
const RUNS_PER_SCRIPT: usize = 3;
const RUN_LINES_MAX: u64 = 70;

/// There are fewer keys than a batch has lines, so a batch writes some of them twice.
const KEY_COUNT: u64 = 12;

/// The keys of a script fit into this limit, but the value of [`refused_line`] does not.
const OPTIONS: [&str; 2] = ["--max-memory", "16KiB"];

/// Each stands in for the other in a script, so the line numbers stay the same. A comment does not
/// end a run. `HELP` does, but it sends nothing, and is allowed everywhere.
const COMMENT: &str = "# go on";
const END_OF_RUN: &str = "HELP ECHO";

/// The lines of a run that can be sent as an `MSET`.
const PLAIN_WRITES: [&str; 3] = ["SET KEY VALUE", "set KEY VALUE", "PUT KEY VALUE"];

/// The lines that make a batch a transaction. Each time to live is a multiple of [`TTL_STEP_SECS`].
const OTHER_WRITES: [&str; 10] = [
    "SET KEY VALUE EX 1000",
    "SET KEY VALUE px 2000000",
    "SET KEY VALUE EXAT 4000000001",
    "SET KEY VALUE PXAT 1",
    "SETEX KEY 3000 VALUE",
    "PSETEX KEY 4000000 VALUE",
    "DELETE KEY",
    "del KEY",
    "DEL KEY k0 KEY",
    "UNLINK KEY",
];

/// The two runs of a script begin at different times, so their times to live are rounded to this.
const TTL_STEP_SECS: u64 = 1_000;

/// The scripts' absolute expiry times are after this one, and are compared exactly.
const FAR_FUTURE_SECS: u64 = 4_000_000_000;

/// The commands of this store that Redis does not know.
const OWN_COMMANDS: [&str; 2] = ["PUT", "DELETE"];

/// What comes between two runs.
const INTERLUDES: [&str; 8] = [
    "SELECT 0",
    "SELECT 1",
    "MULTI",
    "WATCH k0",
    "GET k1",
    "EXPIRE k2 5000",
    "SET k3 kept KEEPTTL",
    "SET k4 old XX",
];

/// Lines that fail at least on some servers, although they look much like those of a run.
const FAULTY_LINES: [&str; 18] = [
    "SET k0",
    "SET k0 two words",
    "SET k0 #",
    "PUT '' value",
    "PUT # value",
    "PUT k0 is unknown to Redis",
    "PUT k0 'text' follows",
    "SET k0 'unclosed",
    "SET k0 value EX 0",
    "SET k0 value EX 010",
    "SET k0 value EX 9999999999999999",
    "SET k0 value px soon",
    "SET k0 value XX 1000",
    "SETEX k0 -1 value",
    "PSETEX k0 value 1000",
    "DELETE k0 k1",
    "DEL k0 ''",
    "DEL k0 # k1 stays",
];

#[test]
fn batches_have_the_results_of_single_lines_on_a_single_node() {
    let server = Server::start(&OPTIONS);
    compare_random_scripts(server.port, &[]);
}

#[test]
fn batches_have_the_results_of_single_lines_in_eventual_mode() {
    let [node, _peer] = start_in_memory(&OPTIONS);
    compare_random_scripts(node.port, &[]);
}

#[test]
fn batches_have_the_results_of_single_lines_at_a_raft_follower() {
    // An election would fail a line of only one of the two scripts.
    let options = [&OPTIONS[..], &["--fsync", "never", "--election-timeout", "30000"]].concat();
    let cluster = RaftCluster::start_together(2, &options);
    compare_random_scripts(cluster.nodes[cluster.follower()].port, &[]);
}

#[test]
fn batches_have_the_results_of_single_lines_in_redis() {
    require!(have_redis());
    let redis = Redis::start(&[]);
    RawConnection::connect(redis.port).check("ACL SETUSER default resetkeys ~k* -> +OK");
    compare_random_scripts(redis.port, &OWN_COMMANDS);
}

/// The random scripts seldom have such a line where a batch would include it. If it failed only
/// inside `EXEC`, the lines after it would take effect.
#[test]
fn a_transaction_ends_before_a_line_that_may_fail_on_its_own() {
    let server = Server::start(&[]);
    let every_write = [&PLAIN_WRITES[..], &OTHER_WRITES, &[COMMENT]].concat().join("\n");
    let run = format!("{every_write}\n").replace("KEY", "k1").repeat(3);

    let scripts = FAULTY_LINES.map(|line| (line.into(), format!("{run}{line}\nSET k2 later\n")));
    compare_with_single_lines(server.port, scripts.into());
}

/// Redis knows `MSET` but no `PUT`.
#[test]
fn the_first_write_with_each_command_is_sent_on_its_own() {
    for (line, name) in [("PUT k v", "PUT"), ("UNLINK k", "UNLINK")] {
        let mock = Mock::start(SINGLE_LINES, "+OK\r\n");

        run_file(mock.port, &format!("{}{line}\n", "SET k v\n".repeat(30))).success();

        assert_eq!(mock.commands()[SINGLE_LINES..], ["MSET", name]);
    }
}

/// A proxy may send a whole transaction to one shard, and report success.
#[test]
fn another_server_gets_msets_but_no_transaction_however_it_replies_to_info() {
    // One batch would begin with plain lines, and the next with a line that has an expiry.
    let plain = lines("SET KEY v", 5);
    let script = lines("SET KEY v EX 9", SINGLE_LINES) + &plain + &lines("SET KEY v EX 9", 4);

    for reply in ["$19\r\nredis_version:7.0.0\r\n", "-ERR unknown command\r\n", "+OK\r\n"] {
        let mock = Mock::start(SINGLE_LINES, reply);

        run_file(mock.port, &script).expect(0, &"Response: OK\n".repeat(29), "");

        let expected = ["INFO", "MSET", "SET", "SET", "SET", "SET"];
        assert_eq!(mock.commands()[SINGLE_LINES..], expected, "{reply}");
    }
}

/// This Redis queues every write after a `MULTI`, and never executes them.
#[test]
fn every_line_is_stored_in_a_redis_without_exec() {
    require!(have_redis());
    let redis = Redis::start(&["--rename-command", "EXEC", ""]);

    run_file(redis.port, &lines("SET KEY v EX 1000", 200)).success();

    RawConnection::connect(redis.port).check("DBSIZE -> :200");
}

/// The question must not cost a round trip for each batch or each run.
#[test]
fn a_script_asks_only_once_which_server_it_has() {
    let mock = Mock::start(SINGLE_LINES, "-ERR unknown command\r\n");

    run_file(mock.port, &format!("{}PING\n", lines("DEL KEY", 30)).repeat(3)).success();

    assert_eq!(mock.commands().iter().filter(|name| *name == "INFO").count(), 1);
}

/// A transaction costs the server more.
#[test]
fn plain_lines_with_a_rare_delete_are_sent_as_msets() {
    let mock = Mock::start(0, "+OK\r\n");

    run_file(mock.port, &format!("{}DEL k1\n", put_lines(200)).repeat(3)).success();

    assert_eq!(mock.commands()[SINGLE_LINES..], ["MSET", "DEL"].repeat(3));
}

#[test]
fn a_file_of_any_kind_of_line_shares_its_fsyncs() {
    const LINE_COUNT: usize = 1_500;
    const FSYNCS_MAX: u64 = 30;

    let node = Node::disk().with(&["--fsync", "always"]).start();
    let mut connection = node.connect();

    for (line, reply, key_count) in [
        ("PUT KEY a value", "OK", LINE_COUNT),
        ("DEL KEY", "1", 0),
        ("SET KEY value EX 3600", "OK", LINE_COUNT),
        ("DELETE KEY", "OK", 0),
        ("SETEX KEY 3600 value", "OK", LINE_COUNT),
        ("UNLINK KEY missing", "1", 0),
    ] {
        let fsyncs_before = connection.info_number("log_fsyncs");

        let output = run_file(node.port, &lines(line, LINE_COUNT).replace('\n', "\r\n\r\n"));

        output.expect(0, &format!("Response: {reply}\n").repeat(LINE_COUNT), "");
        connection.check(&format!("DBSIZE -> :{key_count}"));
        let fsyncs = connection.info_number("log_fsyncs") - fsyncs_before;
        assert!(fsyncs <= FSYNCS_MAX, "{fsyncs} fsyncs for {line}");
    }
}

/// The last line has only begun to arrive, and must be neither waited for nor stored.
#[test]
fn a_program_that_waits_for_its_replies_gets_them() {
    const LINES_PER_TURN: usize = 30;

    let server = Server::start(&[]);
    let mut client = ChildGuard(spawn(&mut client_command(&server, "")));
    let mut input = client.0.stdin.take().unwrap();
    let mut replies = lines_of(client.0.stdout.take());

    for (text, reply_count) in [
        (put_lines(LINES_PER_TURN), LINES_PER_TURN),
        (put_lines(1), 1),
        (put_lines(LINES_PER_TURN) + "PUT last the begin", LINES_PER_TURN),
        ("ning\n".into(), 1),
    ] {
        input.write_all(text.as_bytes()).unwrap();
        for _ in 0..reply_count {
            assert_eq!(replies.next().unwrap(), "Response: OK");
        }
    }

    server.connect().expect_value("last", "the beginning");
}

/// A Redis Cluster refuses a batch whose keys are in different slots, and accepts each key alone.
#[test]
fn the_lines_of_a_refused_batch_are_sent_singly_and_not_offered_again() {
    for (line, name) in [("PUT KEY value", "PUT"), ("DEL KEY", "DEL")] {
        let up_to_commit = commands_up_to_commit(name);
        let mock = Mock::start(up_to_commit.len() - 1, "-CROSSSLOT different slots\r\n");

        run_file(mock.port, &lines(line, 100)).expect(0, &"Response: OK\n".repeat(100), "");

        assert_eq!(mock.commands(), [up_to_commit, vec![name; 80]].concat());
    }
}

/// A proxy in front of a node may refuse `MULTI`, or hang up at it. Without it, the server would
/// execute each request of the batch at once.
#[test]
fn a_transaction_that_fails_before_its_exec_is_sent_as_single_lines() {
    const MULTI: usize = SINGLE_LINES + 1;

    for (index, reply, stderr) in [
        (MULTI, "-NOPERM no permissions\r\n", ""),
        (MULTI, HANG_UP, "Connection to … lost, connected to …"),
        (MULTI + 5, HANG_UP, "Connection to … lost, connected to …"),
        (MULTI + 80, "*an invalid reply\r\n", "Connection to … lost, connected to …"),
    ] {
        let mock = Mock::start(index, reply);

        let output = run_file(mock.port, &lines("DEL KEY", 100));

        output.expect(0, &"Response: OK\n".repeat(100), stderr);
        let up_to_fault = &commands_up_to_commit("DEL")[..=index];
        assert_eq!(mock.commands(), [up_to_fault, &["DEL"; 80]].concat());
    }
}

/// Sending its lines again could overwrite what another client has written since.
#[test]
fn nothing_is_written_after_a_batch_with_an_unknown_outcome() {
    let one_failure = format!("*80\r\n-NOPERM no permissions\r\n{}", ":1\r\n".repeat(79));

    for (line, name, reply, rest) in [
        ("PUT KEY value", "PUT", "-ERR outcome unknown: no majority\r\n", ""),
        ("PUT KEY value", "PUT", "*an invalid reply\r\n", "INCR k1\n"),
        ("DEL KEY", "DEL", "-ERR outcome unknown: no majority\r\n", "INCR k1\n"),
        ("DEL KEY", "DEL", HANG_UP, ""),
        ("DEL KEY", "DEL", "*1\r\n:1\r\n", ""),
        ("DEL KEY", "DEL", &one_failure, "INCR k1\n"),
    ] {
        let up_to_commit = commands_up_to_commit(name);
        let mock = Mock::start(up_to_commit.len() - 1, reply);

        let output = run_file(mock.port, &(lines(line, 100) + rest));

        let report = "…outcome unknown…lines 21 to 100 …Resume at line 21 in database 0…";
        output.expect(1, &"Response: OK\n".repeat(SINGLE_LINES), report);
        assert_eq!(mock.commands(), up_to_commit);
    }
}

/// Returns what a server receives of 100 lines with the command `name`, up to the end of the batch.
fn commands_up_to_commit(name: &str) -> Vec<&str> {
    let mut commands = vec![name; SINGLE_LINES];
    if name == "PUT" {
        commands.push("MSET");
    } else {
        commands.extend(["INFO", "MULTI"]);
        commands.extend([name; 80]);
        commands.push("EXEC");
    }
    commands
}

/// Compares random scripts, whose runs have none of the `unknown_commands`.
fn compare_random_scripts(port: u16, unknown_commands: &[&str]) {
    let is_known = |line: &&str| !unknown_commands.iter().any(|name| line.starts_with(name));
    let plain: Vec<&str> = PLAIN_WRITES.into_iter().filter(is_known).collect();
    let mixed: Vec<&str> = PLAIN_WRITES.into_iter().chain(OTHER_WRITES).filter(is_known).collect();

    let first_seed = seed_or(1);
    let scripts = (first_seed..first_seed + SCRIPT_COUNT)
        .map(|seed| (format!("SEED={seed}"), random_script(&mut Random(seed), [&plain, &mixed])));
    compare_with_single_lines(port, scripts.collect());
}

/// Runs each of the named `scripts` with and without batches.
fn compare_with_single_lines(port: u16, scripts: Vec<(String, String)>) {
    let help = run_file(port, END_OF_RUN).success();
    let batched = LoadBalancer::start(&[port]);
    let single = LoadBalancer::start(&[port]);

    for (name, script) in scripts {
        let actual = describe_results(batched.port, &script);
        let expected = describe_results(single.port, &script.replace(COMMENT, END_OF_RUN));

        assert_eq!(actual, expected.replace(&help, ""), "{name}");
    }

    assert!(
        batched.traffic.count_round_trips() < single.traffic.count_round_trips(),
        "there was no batch"
    );
}

/// Returns a script in which each run takes its lines from one of the `line_sets`.
fn random_script(random: &mut Random, line_sets: [&[&str]; 2]) -> String {
    let mut lines = Vec::new();
    for _ in 0..RUNS_PER_SCRIPT {
        let interlude = pick(random, &INTERLUDES);
        lines.push(interlude.to_string());

        let writes = line_sets[random.below(2) as usize];
        for number in 0..random.below(RUN_LINES_MAX) {
            let write = pick(random, writes);
            let key = format!("k{}", random.below(KEY_COUNT));
            lines.push(match random.below(250) {
                0 => pick(random, &FAULTY_LINES).to_string(),
                1 => refused_line(),
                2..50 => format!("  {write}\r")
                    .replace("KEY", &format!("'{key}'"))
                    .replace("VALUE", &format!("\"a\\n{number}\"")),
                _ => write.replace("KEY", &key).replace("VALUE", &number.to_string()),
            });
            if number % 10 == 0 {
                lines.push(COMMENT.into());
            }
        }

        if interlude == "MULTI" {
            lines.push("EXEC".into());
        }
    }
    lines.join("\n")
}

/// Returns a valid line that the server refuses: for its size, or in Redis for its key.
fn refused_line() -> String {
    format!("SET forbidden {}", "x".repeat(17_000))
}

/// Runs `script` on an empty server. Returns the client's output and exit code, and the data.
fn describe_results(port: u16, script: &str) -> String {
    let mut connection = RawConnection::connect(port);
    connection.check("FLUSHALL -> +OK");

    let Output { stdout, stderr, code } = run_file(port, script);

    // A follower's memory lags behind its replies, so leave out the figures of that error.
    let errors: Vec<&str> =
        stderr.lines().filter_map(|line| line.split("'maxmemory'").next()).collect();

    let mut reads = String::new();
    for key in 0..KEY_COUNT {
        reads += &format!("GET k{key}; EXPIRETIME k{key}; ");
    }
    let data = connection.query(&format!("{reads}DBSIZE; SELECT 1; {reads}DBSIZE"));
    let data: Vec<String> = data.split("; ").map(round_if_relative_expiry).collect();
    format!("{stdout}{errors:?}\n{code:?}\n{data:?}")
}

/// Turns a reply to `EXPIRETIME` that depends on the time of the script into a time to live.
fn round_if_relative_expiry(reply: &str) -> String {
    let now_secs = UNIX_EPOCH.elapsed().unwrap().as_secs();

    match reply.trim_prefix(':').parse() {
        Ok(time) if (now_secs..FAR_FUTURE_SECS).contains(&time) => {
            let steps = (time - now_secs + TTL_STEP_SECS / 2) / TTL_STEP_SECS;
            format!("in {} s", steps * TTL_STEP_SECS)
        }
        _ => reply.to_string(),
    }
}

/// Returns `count` copies of `line`, with `k1`, `k2` and so on in the place of `KEY`.
fn lines(line: &str, count: usize) -> String {
    (1..=count).map(|number| line.replace("KEY", &format!("k{number}")) + "\n").collect()
}

/// Returns lines that store the keys `k1` to `k{count}`.
fn put_lines(count: usize) -> String {
    lines("PUT KEY a value", count)
}

/// Runs `kvstore client < FILE`. Unlike with a pipe, all of the input has arrived from the start.
fn run_file(port: u16, script: &str) -> Output {
    let file = temp_file_with(script);
    let mut client = kvstore(format!("client 127.0.0.1 {port}"));
    client.stdin(file.reopen().unwrap()).stdout(Stdio::piped()).stderr(Stdio::piped());
    Output::wait_for(client.spawn().unwrap())
}

/// The "reply" with which a [`Mock`] closes the connection.
const HANG_UP: &str = "";

/// A server that records the names of the commands that it receives.
struct Mock {
    port: u16,
    commands: Arc<Mutex<Vec<String>>>,
}

impl Mock {
    /// The request with this `index`, counting from 0, gets `reply`. Otherwise, `INFO` says that
    /// this is kvstore, and any other request gets `OK`.
    fn start(index: usize, reply: &str) -> Mock {
        let commands = Arc::new(Mutex::new(Vec::new()));
        let received = Arc::clone(&commands);
        let special_reply = reply.to_string();

        let port = listen(move |stream| {
            serve_requests(&stream, |request| {
                let mut received = received.lock().unwrap();
                let name = String::from_utf8_lossy(&request[0]).into_owned();
                let reply = match name.as_str() {
                    _ if received.len() == index => &special_reply,
                    "INFO" => "$17\r\nkvstore_version:1\r\n",
                    _ => "+OK\r\n",
                };
                received.push(name);

                if reply == HANG_UP { None } else { Some(reply) }
            });
        });
        Mock { port, commands }
    }

    fn commands(&self) -> Vec<String> {
        self.commands.lock().unwrap().clone()
    }
}
