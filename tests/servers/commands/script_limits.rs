//! The interpreter supports a subset of Lua, and gives each script a budget. A script that leaves
//! the subset gets an error that names the cause. One that exceeds its budget is stopped, and
//! changes nothing.

use super::scripts::eval;
use crate::common::{
    MIB, RawConnection, Server, WAIT_TIMEOUT, assert_like, start_and_connect, transcript_steps,
};

/// Invalid or unsupported scripts, each with a text that its error must contain.
const UNSUPPORTED: &str = "
    return string.rep('x', 9)                  -> 'string.rep'
    return cjson.encode({})                    -> 'cjson.encode'
    repeat until true                          -> 'repeat'
    function f() end                           -> 'f'
    return function(...) end                   -> '...'
    return 1 @ 2                               -> '@'
    return 5x                                  -> '5x'
    total = 1                                  -> 'total'
    if x then return 1 end                     -> 'x'
    return math                                -> 'math'
    return string.format('%q', 'x')            -> '%q'
    redis.call('LPUSH', KEYS[1], 1)            -> 'LPUSH'
    redis.call('FLUSHALL')                     -> 'FLUSHALL'
    local flush = 'FLUSHALL' redis.call(flush) -> 'FLUSHALL'
    local call = redis.call call('FLUSHALL')   -> 'FLUSHALL'
    return 'no end                             -> unterminated string
    if 1 then                                  -> unexpected end
    return 1 end                               -> 'end'
    return 1; return 2                         -> 'return'
    local end = 1                              -> 'end'
    if 1 then else elseif 2 then end           -> 'elseif'
    return (1, 2)                              -> ','
    for _, key in KEYS do end                  -> 'for' cannot be applied to: table
    for key = KEYS do end                      -> 'for' cannot be applied to: table
    for key in next, KEYS do end               -> 'next'
    return KEYS.x.y                            -> expected a table, got nil
    KEYS.x()                                   -> expected a function, got nil";

/// Scripts that would take unbounded time or memory, each with a text that its error must contain.
const UNBOUNDED: &str = "
    local function f(x) return 1 + f(x) end return f()                    -> too long
    local list = {} list[1] = list return list                            -> too deeply
    while true do end                                                     -> too long
    for i = 2, 1, 0 do end                                                -> too long
    redis.call('SET', KEYS[1], 'x') for i = 1, 1e300 do end               -> too long
    return unpack({}, 1, 1e15)                                            -> too long
    local list = {} while true do table.insert(list, 1, {}) end           -> too long
    local text = 'xxxxxxxx' for i = 1, 100 do text = text .. text end     -> too long
    local s = ('%99d'):format(1) while 1 do s = ('%s%s'):format(s, s) end -> long
    local a = {1} for i = 1, 20 do a = {a, a} end return a                -> too long
    for i = 1, 99 do redis.call('SETRANGE', 'k' .. i, 60000000, 'x') end  -> 64 MiB";

#[test]
fn an_error_names_what_is_invalid_or_unsupported() {
    let (_server, mut connection) = start_and_connect(&[]);

    for (script, cause) in transcript_steps(UNSUPPORTED) {
        assert_script_fails(&mut connection, script, cause);
    }

    connection.check("DBSIZE -> :0");
}

#[test]
fn an_unbounded_script_is_stopped_and_changes_nothing() {
    let (_server, mut connection) = start_for_slow_scripts();

    for (script, cause) in transcript_steps(UNBOUNDED) {
        assert_script_fails(&mut connection, script, cause);
    }

    // Some of these scripts wrote keys before they were stopped.
    connection.check("DBSIZE -> :0");
}

#[test]
fn a_huge_script_neither_overflows_the_stack_nor_escapes_its_budget() {
    let (_server, mut connection) = start_for_slow_scripts();

    let deep_nesting = format!("return {}1{}", "(".repeat(5_000), ")".repeat(5_000));
    assert_script_fails(&mut connection, &deep_nesting, "nested too deeply");

    let long_chain = format!("return KEYS{}", "[1]".repeat(20_000));
    assert_script_fails(&mut connection, &long_chain, "expected a table, got nil");

    let many_variables =
        format!("local x = 1 {} while true do x = x end", "local a ".repeat(7_000));
    assert_script_fails(&mut connection, &many_variables, "too long");

    connection.check("DBSIZE -> :0");
}

#[test]
fn a_script_is_charged_for_a_long_value_only_when_it_copies_it() {
    let (_server, mut connection) = start_for_slow_scripts();
    let long_value = vec![b'x'; 10 * MIB];

    // Comparing the value and taking its length make no copy.
    let script = "for i = 1, 9 do if ARGV[1] == '' then return 0 end end return #ARGV[1]";
    assert_eq!(eval(&mut connection, script, &[&long_value]), format!(":{}", long_value.len()));

    // A copy counts even if the script drops it.
    connection.set("long", &long_value);
    for copy in ["redis.error_reply(ARGV[1])", "redis.call('GETRANGE', 'long', 0, 0)"] {
        let script = format!("while true do local copy = {copy} end");
        assert_like(eval(&mut connection, &script, &[&long_value]), "-ERR …");
    }
}

/// Each loop ends by itself, so only a charge for the length of the string can make it fail.
#[test]
fn a_script_is_charged_for_comparing_parsing_and_returning_long_strings() {
    // The first line leaves less than 1 MiB of the budget, which is soon used up.
    const SETUP: &str = "for i = 1, 63 do tostring(ARGV[1]) end
        local text, number, result = ARGV[2], ARGV[3], {}
        local seen, status = {[text] = true}, {ok = text}
        redis.call('SET', KEYS[1], text)";

    let (_server, mut connection) = start_for_slow_scripts();
    let ballast = vec![b'x'; MIB];
    let long_text = vec![b'x'; 100_000];
    let long_number = format!("{:01000}", 1);

    for statement in [
        "for key in pairs(seen) do end",
        "local found = seen[text]",
        "local sum = number + 1",
        "for j = 1, number do end",
        "tonumber(number)",
        "math.abs(number)",
        "text:sub(number, 0)",
        "unpack(seen, number)",
        "redis.pcall('INCRBY', KEYS[1], number)",
        "redis.pcall('INCRBYFLOAT', KEYS[1], 1)",
        "result[i] = status",
    ] {
        let script = format!("{SETUP} for i = 1, 1000 do {statement} end return result");

        let reply = eval(&mut connection, &script, &[&ballast, b"x", b"1"]);
        assert!(reply.starts_with('['), "{statement} with short strings: {reply}");

        let reply = eval(&mut connection, &script, &[&ballast, &long_text, long_number.as_bytes()]);
        let has_hit_limit = reply.contains("too long") || reply.contains("64 MiB");
        assert!(has_hit_limit, "{statement}: {reply:.100}");
    }
}

/// Starts a server, and connects to it with a long timeout. Without optimization, a script may
/// use up its processor time, which can take minutes on an overloaded machine.
fn start_for_slow_scripts() -> (Server, RawConnection) {
    let (server, connection) = start_and_connect(&[]);
    connection.stream.set_read_timeout(Some(15 * WAIT_TIMEOUT)).unwrap();
    (server, connection)
}

/// Runs a script, and asserts that it fails with an error that contains `cause`.
#[track_caller]
fn assert_script_fails(connection: &mut RawConnection, script: &str, cause: &str) {
    let reply = eval(connection, script, &[]);
    assert!(reply.starts_with("-ERR ") && reply.contains(cause), "{script:.60}: {reply}");
}
