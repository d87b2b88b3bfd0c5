//! The errors for requests that cannot be parsed.
//!
//! These messages quote what the client sent, which may be long or binary. Every such quote goes
//! through [`sanitize_for_error`].

use super::{Args, find_command, unknown_command_advice};
use crate::base::error::Error;
use crate::base::key_prefix::split_stored_key;
use crate::config::KEY_BYTES_MAX;

/// The most bytes of an argument that an error quotes. Redis has the same limit.
const QUOTE_BYTES_MAX: usize = 128;

/// How the error for an unknown command begins. Clients look for this text, which is that of Redis.
pub(crate) const UNKNOWN_COMMAND: &str = "unknown command";

/// What stands between the name and the arguments in the error for an unknown command.
pub(crate) const BEFORE_QUOTED_ARGS: &str = ", with args beginning with: ";

/// Returns the error for an argument that is not an option of `command`.
pub fn unsupported_option(command: &[u8], option: &[u8]) -> Error {
    let command = String::from_utf8_lossy(command).to_uppercase();
    let option = sanitize_for_error(option);

    // The "option" may be the second word of a value that the user did not quote.
    let hint = match command.as_str() {
        "PUT" | "SET" => "; put quotes around a value with spaces",
        _ => "",
    };
    Error::refused(format!(
        "syntax error: {command} has no option '{option}' here, so nothing was changed{hint}"
    ))
}

/// Returns the error for a command that is unknown, or that has too few or too many arguments.
///
/// Both texts are those of Redis. The Java clients Lettuce and Jedis look for `ERR unknown command`
/// to find out what a server supports, so any advice comes after Redis's text.
pub fn unknown_command_or_arity_error(args: Args<'_>) -> Error {
    let name = args.get(0);
    if find_command(name).is_some() {
        let name = String::from_utf8_lossy(name).to_lowercase();
        return Error::refused(format!("wrong number of arguments for '{name}' command"));
    }

    let mut quoted_args = String::new();
    for arg in args.skip(1).iter() {
        if quoted_args.len() >= QUOTE_BYTES_MAX {
            break;
        }
        quoted_args.push_str(&format!("'{}' ", sanitize_for_error(arg)));
    }

    let advice = match unknown_command_advice(name, &[]) {
        Some(advice) => format!("({advice})"),
        None => String::new(),
    };
    let name = sanitize_for_error(name);
    Error::refused(format!("{UNKNOWN_COMMAND} '{name}'{BEFORE_QUOTED_ARGS}{quoted_args}{advice}"))
}

/// Returns the error for a subcommand, such as the `LIST` of `CLIENT LIST`, that is unknown or has
/// too few or too many arguments.
pub fn no_such_subcommand(args: Args) -> Error {
    let name = String::from_utf8_lossy(args.get(0)).to_uppercase();
    let subcommand = sanitize_for_error(args.get(1));
    let (usage, _summary) =
        find_command(args.get(0)).map(|spec| spec.usage_and_summary()).unwrap_or_default();

    Error::refused(format!(
        "unknown subcommand or wrong number of arguments for '{subcommand}'. Try {name} {usage}"
    ))
}

#[cold]
pub(super) fn empty_key_error() -> Error {
    Error::refused("key is empty")
}

/// Returns the error for a key that is too long. The client knows nothing of its database's prefix,
/// so neither number includes that.
#[cold]
pub(super) fn key_too_long_error(stored_key: &[u8]) -> Error {
    let (_database, key) = split_stored_key(stored_key);
    let prefix_len = stored_key.len() - key.len();
    too_long_error("key", key.len(), KEY_BYTES_MAX - prefix_len)
}

/// Returns the error for a key or value of `len` bytes. `what` says which of the two it is.
#[cold]
pub(super) fn too_long_error(what: &str, len: usize, max: usize) -> Error {
    Error::refused(format!("{what} too long: {len} bytes, at most {max}"))
}

/// Shortens an argument and removes its control characters. A line break would end the error reply
/// early, and the client would take the rest for the next reply.
pub(super) fn sanitize_for_error(arg: &[u8]) -> String {
    let start = &arg[..arg.len().min(QUOTE_BYTES_MAX)];
    String::from_utf8_lossy(start).replace(char::is_control, "")
}
