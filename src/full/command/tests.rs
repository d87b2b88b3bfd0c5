//! Tests of parsing. The transcripts in `tests/servers` check what the commands do.

use super::args::OwnedArgs;
use super::*;

/// Parses a request whose arguments are separated by spaces, and returns the command's debug text.
fn parse(line: &str) -> Result<String> {
    let args: OwnedArgs = line.split(' ').map(str::as_bytes).collect();
    let command = ParsedCommand::parse(args.as_args())?;
    Ok(format!("{command:?}"))
}

/// Returns the error message for a request that must be refused.
fn error_message(line: &str) -> String {
    parse(line).expect_err("the request is malformed").to_string()
}

#[test]
fn every_command_in_the_table_parses() {
    for spec in TABLE {
        let arguments = match spec.name {
            "SCAN" => "0 MATCH a* COUNT 5",
            "WAIT" => "1 100",
            "CLIENT" => "ID",
            "CLUSTER" => "INFO",
            "SELECT" => "0",
            "CONFIG" => "GET *",
            "FUNCTION" => "FLUSH",
            "PEER" => "DIGESTS",
            _ if spec.arity.abs() == 1 => "",
            // A key, and then as many numbers as the command needs.
            _ => &format!("k{}", " 1".repeat(spec.arity.unsigned_abs() as usize - 2)),
        };

        let line = format!("{} {arguments}", spec.name.to_lowercase());
        assert!(parse(line.trim_end()).is_ok(), "{line}");
    }
}

#[test]
fn a_wrong_argument_count_gets_the_error_of_redis() {
    for spec in TABLE {
        let line = match spec.arity {
            // Any number of arguments is valid.
            -1 => continue,
            // Too few arguments.
            ..0 => spec.name.to_string(),
            // One argument too many, since the arity counts the name.
            arity => format!("{}{}", spec.name, " x".repeat(arity as usize)),
        };

        let result = parse(&line);
        assert!(result.is_err(), "{line}: {result:?}");
    }

    assert_eq!(error_message("get"), "wrong number of arguments for 'get' command");
}

#[test]
fn an_unknown_command_gets_the_error_of_redis() {
    let expected = "unknown command 'foo', with args beginning with: 'bar' 'baz' ";
    assert_eq!(error_message("foo bar baz"), expected);

    let long = "x".repeat(100_000);
    assert!(error_message(&format!("{long} {long}")).len() < 500);
}

#[test]
fn advice_about_an_unknown_command_follows_the_error_of_redis() {
    let expected = "unknown command 'gte', with args beginning with: 'k' (Did you mean GET?)";
    assert_eq!(error_message("gte k"), expected);

    assert!(error_message("LPUSH jobs 1").ends_with("'jobs' '1' (There are no lists.)"));
}

#[test]
fn the_error_for_an_unsupported_option_names_it() {
    for (line, option) in [("SET k v EX 10 SOON", "'SOON'"), ("FLUSHALL NOW", "'NOW'")] {
        let message = error_message(line);
        assert!(message.contains(option), "{message}");
    }
}

#[test]
fn conflicting_or_incomplete_options_are_refused() {
    for options in ["NX XX", "EX 1 PX 1", "KEEPTTL EX 1", "EX 1 KEEPTTL", "EX"] {
        assert!(parse(&format!("SET k v {options}")).is_err(), "{options}");
    }
    for options in ["EX 9 PX 10", "PERSIST EX 9", "EX 9 EX", "x"] {
        assert!(parse(&format!("GETEX k {options}")).is_err(), "{options}");
    }
}

#[test]
fn the_time_of_set_must_be_a_positive_integer_in_range() {
    for options in ["EX 0", "PX -1", "EX x", "EX 01"] {
        assert!(parse(&format!("SET k v {options}")).is_err(), "{options}");
    }

    let message = error_message("SET k v EX 9223372036854775807");
    assert_eq!(message, "invalid expire time in 'set' command");
}

#[test]
fn an_expiry_option_may_be_repeated() {
    for line in ["SET k v EX 0 EX 10", "SET k v KEEPTTL KEEPTTL", "GETEX k EX 9 ex 10"] {
        assert!(parse(line).is_ok(), "{line}");
    }
}

#[test]
fn an_unknown_option_is_reported_before_an_invalid_time() {
    let message = error_message("SET k v EX soon FOO");
    assert!(message.contains("'FOO'"), "{message}");
}

#[test]
fn set_accepts_its_options_in_any_order_and_case() {
    let set = parse("SET k v get pxat 5 NX").expect("the options are valid");
    assert!(set.contains("expiry: At(5), must_exist: Some(false), answer: OldValue"), "{set}");
}
