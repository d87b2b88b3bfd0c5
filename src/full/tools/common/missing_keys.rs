//! Summarizes the keys that a tool had to leave out, so that a million of them take one line.
//!
//! There is one line for each cause. A server's text for one cause can vary from key to key, as in
//! `1048580 of 1048576 bytes are in use`. So its errors are compared without their numbers and
//! quotations, and the line shows the text for the first key.

use std::collections::BTreeMap;

use crate::base::addresses::parse_host_port;
use crate::base::limits::escape_text;
use crate::base::numbers::format_count;

/// How many keys an error message lists by name.
const LISTED_KEYS_MAX: usize = 10;

/// With this many causes, a server's errors probably vary in a way that [`find_cause`] does not
/// know. All further ones share a line.
const CAUSES_MAX: usize = 8;

const QUOTES: [char; 3] = ['\'', '"', '`'];

/// The keys that a tool could not export, restore or delete, grouped by the cause.
#[derive(Debug, Default)]
pub(crate) struct MissingKeys {
    by_cause: BTreeMap<String, KeyGroup>,
}

/// The keys that are missing for one cause.
#[derive(Debug)]
struct KeyGroup {
    reason: String,
    count: usize,
    /// The first [`LISTED_KEYS_MAX`] keys, quoted for display.
    examples: Vec<String>,
}

impl MissingKeys {
    /// Records that the tool itself has left out `key`. Each `reason` gets a line.
    pub(crate) fn add(&mut self, key: &[u8], reason: String) {
        self.add_to_group(key, reason.clone(), reason);
    }

    /// Records that a server has refused `key` with `error`.
    pub(crate) fn add_refused(&mut self, key: &[u8], error: String) {
        let cause = find_cause(&error, key);
        if self.by_cause.len() < CAUSES_MAX || self.by_cause.contains_key(&cause) {
            self.add_to_group(key, cause, error);
        } else {
            self.add_to_group(
                key,
                "other errors".into(),
                format!("other errors, such as: {error}"),
            );
        }
    }

    fn add_to_group(&mut self, key: &[u8], cause: String, reason: String) {
        let empty_group = KeyGroup { reason, count: 0, examples: Vec::new() };
        let group = self.by_cause.entry(cause).or_insert(empty_group);

        group.count += 1;
        if group.examples.len() < LISTED_KEYS_MAX {
            group.examples.push(format!("'{}'", escape_text(key)));
        }
    }

    pub(in crate::tools) fn is_empty(&self) -> bool {
        self.by_cause.is_empty()
    }

    /// Returns one message for each cause, with the number of keys and the first few names.
    pub(crate) fn texts(&self) -> impl Iterator<Item = String> {
        self.by_cause.values().map(|group| {
            let mut names = group.examples.join(", ");
            if group.count > group.examples.len() {
                names.push_str(", ...");
            }
            format!("{}, {names}: {}", format_count(group.count, "key"), group.reason)
        })
    }
}

/// Returns the words of `error` that do not vary from key to key: those that are not quoted and
/// have no digit. An address stays too, because two servers that are down are two causes.
fn find_cause(error: &str, key: &[u8]) -> String {
    let mut words = Vec::new();
    let mut is_in_quotes = false;

    for word in error.split(' ') {
        let word = word.trim_matches(['(', ')', ',', '.', ':', ';']);
        is_in_quotes |= word.starts_with(QUOTES);

        if !is_in_quotes && !is_variable_number(word, key) {
            words.push(word);
        }

        if word.ends_with(QUOTES) {
            is_in_quotes = false;
        }
    }
    words.join(" ")
}

/// Returns whether `word` has a digit, and is not the address of a server. A key such as `user:17`
/// only has the form of one.
fn is_variable_number(word: &str, key: &[u8]) -> bool {
    let has_digit = word.bytes().any(|byte| byte.is_ascii_digit());
    has_digit && (word.as_bytes() == key || parse_host_port(word).is_err())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report_errors(errors: &[impl ToString]) -> Vec<String> {
        let mut missing = MissingKeys::default();
        for error in errors {
            missing.add_refused(b"k", error.to_string());
        }
        missing.texts().collect()
    }

    #[test]
    fn errors_that_differ_in_numbers_or_quotations_share_a_line() {
        for errors in [
            ["999 of 1000 bytes are in use", "1001 of 1000 bytes are in use"],
            ["can't access the 'user:1' key", "can't access the 'first and last name' key"],
            ["overloaded (request a3f9)", "overloaded (request 77c0)"],
            ["slot 12 is at db:7001", "slot 9000 is at db:7001"],
        ] {
            assert_eq!(report_errors(&errors), [format!("2 keys, 'k', 'k': {}", errors[0])]);
        }
    }

    #[test]
    fn a_key_is_not_taken_for_an_address() {
        let mut missing = MissingKeys::default();
        missing.add_refused(b"user:1", "cannot store user:1".into());
        missing.add_refused(b"user:2", "cannot store user:2".into());

        assert_eq!(missing.texts().count(), 1);
    }

    #[test]
    fn a_long_key_is_shortened() {
        let mut missing = MissingKeys::default();
        missing.add(&[b'k'; 9_000], "too long".into());

        let text = missing.texts().next().unwrap();
        assert!(text.len() < 200 && text.ends_with("k... (9000 bytes)': too long"), "{text}");
    }

    #[test]
    fn different_causes_have_their_own_lines() {
        for errors in [
            ["syntax error", "invalid expire time in 'set' command"],
            ["'a' is too long", "'a' is locked"],
            ["the master db:7001 is unavailable", "the master db:7002 is unavailable"],
        ] {
            assert_eq!(report_errors(&errors).len(), 2, "{errors:?}");
        }
    }

    #[test]
    fn the_numbers_in_a_tools_own_reason_count() {
        let mut missing = MissingKeys::default();
        missing.add(b"a", "it is in database 3".into());
        missing.add(b"b", "it is in database 5".into());

        assert_eq!(missing.texts().count(), 2);
    }

    #[test]
    fn errors_that_vary_in_any_other_way_take_a_limited_number_of_lines() {
        let errors: Vec<String> = ('a'..='z').map(|key| format!("no access to {key}")).collect();

        let lines = report_errors(&errors);

        assert_eq!(lines.len(), CAUSES_MAX + 1);
        assert!(lines[CAUSES_MAX].starts_with("18 keys, "), "{lines:?}");
    }
}
