//! Tests of the interpreter without a server. `tests/servers/commands/scripts.rs` compares the
//! results of scripts with those of Redis.

use std::thread;
use std::time::Duration;

use proptest::prelude::*;

use super::budget::Budget;
use super::cache::{Retention, ScriptCache};
use super::evaluator::{ExecuteCommand, ScriptRun};
use super::reply::ScriptReply::{self, Plain};
use super::values::Value;
use super::{evaluator, parser, run_once};
use crate::base::dates::time_reply;
use crate::base::error::Result;
use crate::base::platform::thread_processor_time;
use crate::command::operation::OpResult;
use crate::config::Configuration;
use crate::node::Node;
use crate::protocol::ReplyFormat;
use crate::protocol::script::ScriptCall;

/// The stack of a connection's thread, less what the server itself needs around a script.
const STACK_BYTES: usize = 176 * 1024;

/// Runs a script whose commands do nothing but return their concatenated arguments. There is no
/// limit on time, which could hide a missing charge.
fn run(source: &[u8]) -> Result<ScriptReply> {
    run_within(Duration::MAX, source, &mut |args| Ok(OpResult::Bytes(args.concat())))?.result
}

fn run_within(
    time_max: Duration,
    source: &[u8],
    execute_command: &mut ExecuteCommand,
) -> Result<ScriptRun> {
    let script = parser::parse(source)?;
    let values = [Value::from("key"), Value::from("7")];
    Ok(evaluator::run(
        &script,
        values.to_vec(),
        values.to_vec(),
        Budget::new(time_max),
        execute_command,
    ))
}

/// Pieces of scripts. A random sequence of these gets much further in the parser than random bytes.
#[rustfmt::skip]
const FRAGMENTS: [&str; 62] = [
    "local a =", "local function f(a, b)", "function(a)", "end", "end", "end", "if", "then", "else",
    "elseif", "while", "do", "for i = 1, 3 do", "for k, v in pairs(", "for k, v in ipairs(",
    "break", "return", "return", "a", "a", "f", "f(", "(", ")", ")", ")", "{", "}", "[", "]", ",",
    ";", "=", "==", "..", "+", "-", "%", "^", "/", "#", "not", "and", "or", "1", "-1", "2.5",
    "1e99", "9.2e18", "-9.2e18", "'text'", "'%5.1f%s%'", "nil", "KEYS", "ARGV[2]", ".x",
    "redis.call(", "string.format(", "string.sub(", "table.insert(", "table.remove(", "unpack(",
];

proptest! {
    #[test]
    fn fragments_in_any_order_never_panic(
        indexes in prop::collection::vec(0..FRAGMENTS.len(), 0..30),
    ) {
        let fragments: Vec<&str> = indexes.into_iter().map(|index| FRAGMENTS[index]).collect();
        let _ = run(fragments.join(" ").as_bytes());
    }

    #[test]
    fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..40)) {
        // Use the bytes as a script, as a format directive, and as a numeric string.
        let _ = run(&bytes);
        let _ = run(&[b"return string.format('%", &bytes[..], b"', 1, 2.5, 'x')"].concat());
        let _ = run(&[b"return '", &bytes[..], b"' + 1"].concat());
    }
}

/// Runs a test on a thread with as little stack as a script has in the server. An overflow aborts
/// the test process.
fn run_on_small_stack(test: fn()) {
    let thread = thread::Builder::new().stack_size(STACK_BYTES).spawn(test);
    thread.expect("the thread starts").join().expect("the test passes");
}

/// Returns how many times `opening` and `closing` can be wrapped around an expression before the
/// script fails.
fn deepest_nesting(opening: &str, closing: &str) -> usize {
    for depth in 0..1_000_usize {
        let script = format!("return {}1{}", opening.repeat(depth), closing.repeat(depth));
        if run(script.as_bytes()).is_err() {
            return depth.saturating_sub(1);
        }
    }
    panic!("the nesting of {opening} is not limited");
}

#[test]
fn deep_nesting_is_rejected_before_the_stack_overflows() {
    run_on_small_stack(|| {
        for (opening, closing) in [
            ("(", ")"),
            ("{", "}"),
            ("not ", ""),
            ("math.abs(", ")"),
            ("KEYS[", "]"),
            ("1 ^ ", ""),
            ("1 .. (", ")"),
            ("(function() return ", " end)()"),
            ("(function() for _, x in ipairs({ 1 }) do return { ", " } end end)()"),
            ("(function() while true do if 1 then return ", " end end end)()"),
            ("(function() local function f() return ", " end return f() end)()"),
        ] {
            let depth = deepest_nesting(opening, closing);
            assert!(depth >= 3, "{opening} nests only {depth} times");
        }
    });
}

#[test]
fn recursion_and_long_operator_chains_do_not_use_the_thread_stack() {
    run_on_small_stack(|| {
        let recursion = b"local function f(x) if x == 0 then return 0 end return 1 + f(x - 1) end
            return f(15000)";
        assert_eq!(run(recursion).expect("within the budget"), Plain(OpResult::Integer(15_000)));

        let sum = format!("return 0{}", " + 1".repeat(10_000));
        assert_eq!(
            run(sum.as_bytes()).expect("within the budget"),
            Plain(OpResult::Integer(10_000))
        );
    });
}

#[test]
fn endless_recursion_and_cyclic_results_fail_without_a_stack_overflow() {
    run_on_small_stack(|| {
        assert!(run(b"local function f(x) return 1 + f(x) end return f()").is_err());
        assert!(run(b"local list = {} list[1] = list return list").is_err());
        assert!(run(b"local t = {} t.map = t return t").is_err());
    });
}

#[test]
fn returned_values_are_charged_to_the_budget_at_every_level() {
    let script = "local function f(n) if n == 0 then return unpack({}, 1, 100000) end \
                  return f(n - 1) end f(1000)";

    let error = run(script.as_bytes()).expect_err("the script copies 100 million values");
    assert!(error.to_string().contains("the script takes too long"), "{error}");
}

/// Lua itself rounds, but Redis passes a command all the digits of a number.
#[test]
fn a_number_becomes_a_string_of_14_digits_but_an_argument_of_17() {
    for (script, expected) in [
        ("return '' .. 1 / 3", "0.33333333333333"),
        ("return redis.call(1 / 3)", "0.33333333333333331"),
    ] {
        let reply = run(script.as_bytes()).expect("the script succeeds");
        assert_eq!(reply, Plain(OpResult::Bytes(expected.into())));
    }
}

/// With no time at all, a script is stopped as soon as the budget reads the clock. The costs of
/// these scripts are too low for that, so it must happen in the middle of the one long step.
#[test]
fn a_step_that_converts_many_numbers_is_stopped_when_the_time_is_up() {
    const NUMBERS: usize = 100;

    let hits_limit = |statement: &str| {
        let numbers = "1e308, ".repeat(NUMBERS);
        let directives = "%g".repeat(NUMBERS);
        let script = format!("local numbers, template = {{{numbers}}}, '{directives}' {statement}");
        let run = run_within(Duration::ZERO, script.as_bytes(), &mut |_| Ok(OpResult::Ok));
        run.expect("valid syntax").has_hit_limit
    };

    assert!(!hits_limit("return {unpack(numbers)}"));
    assert!(!hits_limit(&format!("local d = {{ok = ''}} return {{{}}}", "d, ".repeat(NUMBERS))));

    for statement in [
        "table.concat(numbers)",
        "string.format(template, unpack(numbers))",
        "math.max(unpack(numbers))",
        "math.min(unpack(numbers))",
        "redis.call('MSET', unpack(numbers))",
        &format!("local d = {{double = 1e308}} return {{{}}}", "d, ".repeat(NUMBERS)),
    ] {
        assert!(hits_limit(statement), "{statement}");
    }
}

/// The limit on time in [`hits_time_limit`].
const SHORT_TIME_MAX: Duration = Duration::from_millis(40);

/// Runs a script of eight commands, each of which calls `delay` with its number.
fn hits_time_limit(delay: fn(usize)) -> bool {
    // So long that the budget reads the clock after each command.
    const RESULT_BYTES: usize = 64 * 1024;

    let mut count = 0;
    let script = b"for i = 1, 8 do redis.call('GET', 'key') end";
    let run = run_within(SHORT_TIME_MAX, script, &mut |_| {
        count += 1;
        delay(count);
        Ok(OpResult::Bytes(vec![0; RESULT_BYTES]))
    });
    run.expect("valid syntax").has_hit_limit
}

fn use_processor_for(duration: Duration) {
    let read_clock = || thread_processor_time().expect("this system has the clock");
    let end = read_clock() + duration;
    while read_clock() < end {}
}

#[test]
fn a_script_is_stopped_for_its_processor_time_whatever_its_steps_cost() {
    assert!(hits_time_limit(|_| use_processor_for(SHORT_TIME_MAX / 2)));
}

#[test]
fn a_script_is_not_stopped_for_waiting_or_for_one_slow_step() {
    assert!(!hits_time_limit(|_| {
        let other_thread = thread::spawn(|| use_processor_for(SHORT_TIME_MAX / 2));
        other_thread.join().expect("the thread does not panic");
    }));
    assert!(!hits_time_limit(|number| {
        if number == 3 {
            use_processor_for(SHORT_TIME_MAX);
        }
    }));
}

/// Until a key is watched, another script can store its own `TIME` there without causing a
/// conflict. Here that happens at the last moment, to every key.
#[test]
fn time_is_never_earlier_than_a_time_that_is_stored_in_one_of_the_keys() {
    const SOURCE: &[u8] = b"
        local time = redis.call('TIME')
        for _, key in ipairs({KEYS[1], KEYS[2]}) do
            if time[1] * 1000000 + time[2] < tonumber(redis.call('GET', key)) then return 0 end
        end
        return 1";

    let node = Node::new(Configuration::default());
    let script = ScriptCache::default().load(SOURCE, Retention::Transient).unwrap();
    let mut store_time_and_get = |_key: &[u8]| {
        let [seconds, micros] = time_reply();
        Ok(Some((format!("{seconds}{micros:0>6}").into_bytes(), None)))
    };

    // The empty key, and every key outside database 0, is stored under a prefix.
    for database in [0, 3] {
        let keys: Vec<&[u8]> = vec![b"bucket", b""];
        let format = ReplyFormat::Resp2;
        let call = ScriptCall { source: SOURCE, keys, arguments: Vec::new(), database, format };

        let run = run_once(&script, &call, &node, &mut store_time_and_get).unwrap();
        assert!(matches!(run.result, Ok(Plain(OpResult::Integer(1)))), "database {database}");
    }
}
