//! Glob patterns, as in `KEYS user:*` and `SCAN 0 MATCH user:*`.
//!
//! | element | matches |
//! |---|---|
//! | `*` | any number of bytes, including none |
//! | `?` | any one byte |
//! | `[abc]`, `[a-z]` | one byte from the class |
//! | `[^a-z]` | one byte that is not in the class |
//! | `\*` | the byte after the backslash |
//!
//! The rules are those of Redis (`stringmatchlen` in `util.c`), and apply to bytes, not characters.
//!
//! A naive recursive matcher takes exponential time on a pattern such as `a*a*a*a*b`, so a single
//! request could occupy a thread for hours. This one only ever backtracks to the most recent star,
//! which bounds the work by the length of the pattern times the length of the text.

/// The longest pattern that a command accepts. Matching it against one key of 64 KiB can take up to
/// 67 million comparisons.
pub const PATTERN_BYTES_MAX: usize = 1024;

/// Whether the whole of `text` matches `pattern`.
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    Matcher::new(pattern).matches(text)
}

/// Returns the pattern that matches the texts that begin with `prefix`. A special byte in the
/// prefix, such as `*`, is escaped, so that it matches only itself.
pub(crate) fn prefix_pattern(prefix: &[u8]) -> Vec<u8> {
    let mut pattern = Vec::new();
    for &byte in prefix {
        if matches!(byte, b'*' | b'?' | b'[' | b']' | b'\\') {
            pattern.push(b'\\');
        }
        pattern.push(byte);
    }

    pattern.push(b'*');
    pattern
}

/// Matches one pattern against many texts, and counts the work. A caller that holds a lock can use
/// the count to stop between two texts.
pub struct Matcher<'p> {
    pattern: &'p [u8],
    /// How many bytes of the pattern have been compared so far, over all texts.
    pub comparisons: u64,
}

/// The point to backtrack to after a mismatch.
struct LastStar {
    /// The offset in the pattern just after the star.
    pattern_offset: usize,
    /// The offset in the text just after the bytes that the star currently covers.
    text_offset: usize,
}

/// The result of comparing one element of a pattern with one byte of a text.
struct ElementMatch {
    is_match: bool,
    /// The length of the element in the pattern, such as 5 for `[a-z]`.
    len: usize,
}

impl<'p> Matcher<'p> {
    /// Creates a matcher that has made no comparisons yet.
    pub fn new(pattern: &'p [u8]) -> Self {
        Matcher { pattern, comparisons: 0 }
    }

    /// Whether the whole of `text` matches the pattern.
    pub fn matches(&mut self, text: &[u8]) -> bool {
        let pattern = self.pattern;
        let mut pattern_offset = 0;
        let mut text_offset = 0;
        let mut last_star: Option<LastStar> = None;

        while text_offset < text.len() {
            // At first, a star covers no bytes. A star at the very end covers all that is left.
            if pattern.get(pattern_offset) == Some(&b'*') {
                pattern_offset += 1;
                if pattern_offset == pattern.len() {
                    return true;
                }
                last_star = Some(LastStar { pattern_offset, text_offset });
                continue;
            }

            let element = match_element(&pattern[pattern_offset..], text[text_offset]);
            self.comparisons += element.len as u64;
            if element.is_match {
                pattern_offset += element.len;
                text_offset += 1;
                continue;
            }

            // Let the last star cover one more byte, and try again from there. Earlier stars need
            // no second try, because the last one can cover whatever they could have.
            let Some(star) = &mut last_star else {
                return false;
            };
            star.text_offset += 1;
            pattern_offset = star.pattern_offset;
            text_offset = star.text_offset;
        }

        // The text is used up, so only stars may be left in the pattern.
        pattern[pattern_offset..].iter().all(|&byte| byte == b'*')
    }
}

/// Compares `byte` with the first element of `pattern`, which is not a star.
fn match_element(pattern: &[u8], byte: u8) -> ElementMatch {
    match *pattern {
        // Running off the end of the pattern is a mismatch, and counts as one comparison.
        [] => ElementMatch { is_match: false, len: 1 },
        [b'?', ..] => ElementMatch { is_match: true, len: 1 },
        [b'[', ..] => match_class(pattern, byte),
        [b'\\', literal, ..] => ElementMatch { is_match: literal == byte, len: 2 },
        [literal, ..] => ElementMatch { is_match: literal == byte, len: 1 },
    }
}

/// Compares `byte` with the class `[…]` at the start of `pattern`. As in Redis, a class without a
/// closing bracket extends to the end of the pattern.
fn match_class(pattern: &[u8], byte: u8) -> ElementMatch {
    let is_negated = pattern.get(1) == Some(&b'^');
    let mut offset = if is_negated { 2 } else { 1 };
    let mut is_in_class = false;

    while offset < pattern.len() && pattern[offset] != b']' {
        match pattern[offset..] {
            [b'\\', literal, ..] => {
                is_in_class |= literal == byte;
                offset += 2;
            }
            // The ends of a range may be given in either order.
            [from, b'-', to, ..] => {
                is_in_class |= (from.min(to)..=from.max(to)).contains(&byte);
                offset += 3;
            }
            _ => {
                is_in_class |= pattern[offset] == byte;
                offset += 1;
            }
        }
    }

    let len_with_bracket = (offset + 1).min(pattern.len());
    ElementMatch { is_match: is_in_class != is_negated, len: len_with_bracket }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{matches, prefix_pattern};

    proptest! {
        #[test]
        fn glob_characters_in_a_prefix_match_literally(
            prefix in r"[a*?\[\]\\^-]{0,5}",
            key in r"[a*?\[\]\\^-]{0,8}",
        ) {
            let pattern = prefix_pattern(prefix.as_bytes());
            prop_assert!(matches(&pattern, (prefix.clone() + &key).as_bytes()));
            prop_assert_eq!(matches(&pattern, key.as_bytes()), key.starts_with(&prefix));
        }
    }

    #[test]
    fn patterns_match_as_in_redis() {
        let cases: &[(&str, &str, bool)] = &[
            ("*", "", true),
            ("", "", true),
            ("", "a", false),
            ("h?llo", "hello", true),
            ("h?llo", "hllo", false),
            ("h*llo", "heeello", true),
            ("h[ae]llo", "hallo", true),
            ("h[ae]llo", "hillo", false),
            ("h[^e]llo", "hallo", true),
            ("h[^e]llo", "hello", false),
            ("h[a-c]llo", "hbllo", true),
            ("h[c-a]llo", "hbllo", true),
            ("a\\*c", "a*c", true),
            ("a\\*c", "abc", false),
            ("[\\]]", "]", true),
            ("*foo*bar*", "xfooybarz", true),
            ("*foo*bar*", "xbaryfooz", false),
            ("a*b*c", "aXbXbXc", true),
            ("user:*", "user:1", true),
            ("[a", "a", true),
            ("abc*", "ab", false),
        ];

        for (pattern, text, expected) in cases {
            assert_eq!(
                matches(pattern.as_bytes(), text.as_bytes()),
                *expected,
                "{pattern} on {text}"
            );
        }
    }

    #[test]
    fn many_stars_do_not_take_exponential_time() {
        let pattern = "a*".repeat(30) + "b";
        assert!(!matches(pattern.as_bytes(), "a".repeat(10_000).as_bytes()));
    }
}
