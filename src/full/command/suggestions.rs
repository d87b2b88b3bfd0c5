//! Advice for a user who has sent an unknown command.
//!
//! `GTE` is probably a typo for `GET`. `LPUSH` is not a typo, but a command of Redis that this
//! store leaves out. The server's error and the client's prompt give the same advice for each.

use super::manual::reason_for_missing;
use super::table::{TABLE, find_command};

/// Longer names are not compared with the commands. The name comes from the network, and comparing
/// takes time in proportion to its length.
const NAME_BYTES_MAX: usize = 20;

/// A name of this length may have two typos. In a shorter one, two edits make a different word.
const TWO_TYPOS_BYTES_MIN: usize = 7;

/// Returns a sentence of advice about the unknown command `name`, if there is any. `other_names`
/// are commands that the caller offers in addition to those of the server.
pub(crate) fn unknown_command_advice(name: &[u8], other_names: &[&'static str]) -> Option<String> {
    if let Some(reason) = reason_for_missing(name) {
        return Some(reason.to_string());
    }
    if is_command_with_arguments(name) {
        return Some("Pass the words separately, without quotes around the whole command.".into());
    }
    suggest_command(name, other_names).map(|suggestion| format!("Did you mean {suggestion}?"))
}

/// Returns whether `name` is a whole command, such as `GET age`, that has arrived as one argument.
fn is_command_with_arguments(name: &[u8]) -> bool {
    let space = name.iter().take(NAME_BYTES_MAX).position(|&byte| byte == b' ');
    space.is_some_and(|space| find_command(&name[..space]).is_some())
}

/// Returns the command for which `name` is most likely a typo. Of several that are equally close,
/// the first wins, and the table begins with the most common ones.
pub(crate) fn suggest_command(name: &[u8], other_names: &[&'static str]) -> Option<&'static str> {
    if name.len() > NAME_BYTES_MAX || find_command(name).is_some() {
        return None;
    }

    let name = name.to_ascii_uppercase();
    let typos_max = if name.len() >= TWO_TYPOS_BYTES_MIN { 2 } else { 1 };

    let candidates = TABLE.iter().map(|spec| spec.name).chain(other_names.iter().copied());
    (1..=typos_max).find_map(|typos| {
        candidates.clone().find(|candidate| is_within_edits(&name, candidate.as_bytes(), typos))
    })
}

/// Returns whether at most `edits` typos turn `typed` into `meant`. A typo is an extra, missing or
/// wrong letter, or two swapped ones.
pub fn is_within_edits(typed: &[u8], meant: &[u8], edits: usize) -> bool {
    let common_len = typed.iter().zip(meant).take_while(|(a, b)| a == b).count();
    let typed = &typed[common_len..];
    let meant = &meant[common_len..];

    if typed.is_empty() || meant.is_empty() {
        return typed.len() + meant.len() <= edits;
    }
    let Some(edits_left) = edits.checked_sub(1) else { return false };

    // The first letters differ. Try each kind of typo as the explanation.
    let is_swapped = matches!((typed, meant), ([a, b, ..], [c, d, ..]) if a == d && b == c);
    is_within_edits(&typed[1..], meant, edits_left)
        || is_within_edits(typed, &meant[1..], edits_left)
        || is_within_edits(&typed[1..], &meant[1..], edits_left)
        || (is_swapped && is_within_edits(&typed[2..], &meant[2..], edits_left))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_typo_gets_the_closest_command() {
        for (typed, meant) in [
            ("GTE", "GET"),
            ("putt", "PUT"),
            ("DELTE", "DELETE"),
            ("PONG", "PING"),
            ("SHUTDWON", "SHUTDOWN"),
            ("INCRBYFLT", "INCRBYFLOAT"),
            ("hlep", "HELP"),
        ] {
            assert_eq!(suggest_command(typed.as_bytes(), &["HELP"]), Some(meant), "{typed}");
        }
    }

    #[test]
    fn an_unrelated_or_correct_name_gets_no_advice() {
        for name in ["", "JUMP", "NONSENSE", "JUMP high", "GET", &"GET".repeat(1_000)] {
            assert_eq!(unknown_command_advice(name.as_bytes(), &[]), None, "{name}");
        }
    }

    #[test]
    fn a_command_of_redis_is_not_taken_for_a_typo() {
        assert_eq!(unknown_command_advice(b"hget", &[]).unwrap(), "There are no hashes.");
    }
}
