//! Runs Redis's own protocol tests against this server. They are not part of this repository:
//! `.ci/run` fetches them from Debian's source package. `redis_suite_skip.txt` lists the tests that
//! need a command which this server does not have.

use kvstore::internals::command::find_command;

use crate::common::{
    Server, assert_has, clients_folder, command_from, free_ports, have, have_client, require, run,
    split_args, temp_file_with,
};

#[test]
#[ignore = "needs Redis's source, which .ci/run fetches"]
fn the_protocol_and_quit_tests_of_redis_pass() {
    // The tests that are not skipped: 14 of `unit/protocol`, and 3 of `unit/quit`.
    const PASSING_TESTS: usize = 17;
    // The suite's runner listens on one of this many ports below `--baseport`.
    const RUNNER_PORTS: u16 = 32;

    require!(have_client("redis-source/runtest") && have("tclsh", "tcl"));
    let server = Server::start(&[]);
    let skipped: Vec<&str> = parse_skip_list().iter().map(|test| test.name).collect();
    let skip_file = temp_file_with(skipped.join("\n") + "\n");

    let mut suite =
        command_from(format!("timeout 120 ./runtest --host 127.0.0.1 --port {}", server.port));
    suite.args(split_args("--singledb --ignore-encoding --ignore-digest --durable --clients 1"));
    suite.args(split_args("--single unit/protocol --single unit/quit"));
    suite.args(["--baseport", &(free_ports(RUNNER_PORTS) + RUNNER_PORTS).to_string()]);
    suite.current_dir(clients_folder().join("redis-source"));
    suite.arg("--skipfile").arg(skip_file.path());
    // The suite colours its output for some types of terminal.
    suite.env_remove("TERM");
    let printed = run(&mut suite, "").success();

    let expected = [("ok", PASSING_TESTS), ("skip", skipped.len()), ("err", 0), ("exception", 0)];
    for (outcome, count) in expected {
        let marker = format!("[{outcome}]: ");
        assert_eq!(printed.matches(&marker).count(), count, "{outcome}: {printed}");
    }
    assert_has(&printed, "All tests passed without errors!");
}

/// When the server gains a command, the tests that were skipped for lack of it must run again.
#[test]
fn every_skipped_test_needs_an_unsupported_command() {
    for test in parse_skip_list() {
        // A reason in lowercase is a description, and not a list of commands.
        if test.reason.starts_with(char::is_lowercase) {
            continue;
        }

        for command in test.reason.split(' ') {
            let is_supported = find_command(command.as_bytes()).is_some();
            assert!(!is_supported, "{command} exists, so '{}' should run", test.name);
        }
    }
}

/// A line of `redis_suite_skip.txt`.
struct SkippedTest {
    name: &'static str,
    reason: &'static str,
}

fn parse_skip_list() -> Vec<SkippedTest> {
    let mut tests = Vec::new();
    for line in include_str!("redis_suite_skip.txt").lines().filter(|line| !line.starts_with('#')) {
        let (name, reason) = line.split_once(" | ").expect("the line has a name and a reason");
        tests.push(SkippedTest { name, reason });
    }
    tests
}
