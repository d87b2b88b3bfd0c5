//! Recognizes the commands that can carry a password, so that the client neither saves nor repeats
//! them.
//!
//! A user types `AUHT secret`, or puts quotes around all of `AUTH secret`. Such a command cannot be
//! parsed, and yet an error that quoted it would put the password into a job's log. So the rules
//! need no valid command: they look only at the first words.

use super::suggestions::suggest_command;
use crate::base::passwords::{REDACTED, is_secret_address};

/// Returns whether `args` are a command that can carry a password, here or in Redis. A misspelled
/// name counts too. A whole line may be passed as one argument, even with an unclosed quote.
pub fn is_secret_command(args: &[impl AsRef<[u8]>]) -> bool {
    let mut words = args.iter().flat_map(|arg| words(arg.as_ref()));
    let Some(name) = words.next() else { return false };
    let name = suggest_command(&name, &[]).map_or(name.as_slice(), str::as_bytes);

    match name {
        b"AUTH" | b"ACL" | b"MIGRATE" | b"SENTINEL" => true,
        // `HELLO 3` is harmless, but `HELLO 3 AUTH user password` is not.
        b"HELLO" => words.nth(1).is_some(),
        // Several settings of Redis are secret, such as `requirepass` and `masterauth`.
        b"CONFIG" => words.next().is_some_and(|word| word != b"GET" && word != b"RESETSTAT"),
        _ => false,
    }
}

/// Returns `line` in a form that a message may repeat. A [secret command](is_secret_command) loses
/// its arguments, so `AUTH secret` becomes `AUTH ***`. A line that has a password in the place of
/// the command, as in `KVSTORE_PASSWORD=secret PING`, becomes `***`. Any other line stays as it is.
pub fn redact_command(line: &[u8]) -> Vec<u8> {
    if begins_with_password(line) {
        return REDACTED.into();
    }
    if !is_secret_command(&[line]) {
        return line.to_vec();
    }

    // Text that was copied from a web page can have a no-break space after the name.
    let name_start = line.iter().position(u8::is_ascii_alphanumeric).unwrap_or(0);
    match line[name_start..].iter().position(|byte| !byte.is_ascii_graphic()) {
        Some(name_len) => [&line[..name_start + name_len], b" ", REDACTED.as_bytes()].concat(),
        None => line.to_vec(),
    }
}

/// Returns whether the first word of `line` is a URL, a variable or an option that may hold a
/// password. A harmless mistake, such as `?` or `name=Dylan`, does not count.
fn begins_with_password(line: &[u8]) -> bool {
    let line = String::from_utf8_lossy(line);
    let word = line.split_whitespace().next().unwrap_or_default();
    is_secret_address(word)
}

/// Returns the runs of letters and digits in `text`, in upper case.
fn words(text: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    text.split(|byte| !byte.is_ascii_alphanumeric())
        .filter(|word| !word.is_empty())
        .map(<[u8]>::to_ascii_uppercase)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_arguments_of_a_secret_command_are_redacted() {
        for (line, expected) in [
            ("AUTH default secret", "AUTH ***"),
            ("auht\u{a0}secret", "auht ***"),
            ("> \"AUTH\"\tsecret", "> \"AUTH\" ***"),
            ("CONFIG SET requirepass secret", "CONFIG ***"),
            ("HELLO 3", "HELLO 3"),
            ("GET auth token", "GET auth token"),
            ("auth.example.com", "auth.example.com"),
            ("", ""),
        ] {
            assert_eq!(redact_command(line.as_bytes()), expected.as_bytes(), "{line}");
        }
    }

    #[test]
    fn a_harmless_mistake_stays_visible() {
        for line in ["?", "author=Dylan", "user:1", "ann@example.com", "--pass", "GET http://a"] {
            assert_eq!(redact_command(line.as_bytes()), line.as_bytes(), "{line}");
        }
    }
}
