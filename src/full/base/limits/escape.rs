//! Escapes untrusted text before it appears in a log line or a message.
//!
//! Suppose that a client sends a name that contains a newline followed by `[ERROR] disk failed`.
//! Logged as it is, that would look like a line from the server itself, which is known as *log
//! injection*. Terminal escape sequences could even erase what is on the operator's screen. So only
//! printable ASCII is passed through, and long input is truncated.

/// [`escape_text`] truncates input beyond this length, which is enough for any ordinary address.
const TEXT_BYTES_MAX: usize = 120;

/// [`escape_message`] truncates input beyond this length, which is enough for the errors that nodes
/// send each other.
const MESSAGE_BYTES_MAX: usize = 500;

/// Escapes a short piece of untrusted text, such as a name, for use *inside* quotes.
///
/// Quotes, backslashes and all bytes that are not printable ASCII are escaped as in a Rust byte
/// string. Long input is truncated, and followed by its original length.
///
/// ```
/// use kvstore::internals::base::escape_text;
///
/// assert_eq!(escape_text(b"node1:8080"), "node1:8080");
/// assert_eq!(escape_text(b"x\n[ERROR] 'forged' \x1b[2J"), r"x\n[ERROR] \'forged\' \x1b[2J");
/// assert!(escape_text(&[b'a'; 9_000]).ends_with("aaa... (9000 bytes)"));
/// ```
pub fn escape_text(text: impl AsRef<[u8]>) -> String {
    shorten(text.as_ref(), TEXT_BYTES_MAX, |shown| shown.escape_ascii().to_string())
}

/// Escapes a whole message from another program, such as a peer's error reply, for use *outside*
/// quotes. Unlike [`escape_text`], this leaves quotes alone, so that the message stays readable.
pub fn escape_message(message: impl AsRef<[u8]>) -> String {
    shorten(message.as_ref(), MESSAGE_BYTES_MAX, |shown| {
        let mut escaped = String::new();
        for &byte in shown {
            match byte {
                b'\'' | b'"' => escaped.push(char::from(byte)),
                _ => escaped.extend(byte.escape_ascii().map(char::from)),
            }
        }
        escaped
    })
}

/// Escapes at most `bytes_max` bytes of `text` with `escape`, and cuts no character in two. A text
/// that was cut is followed by its original length.
pub(crate) fn shorten(text: &[u8], bytes_max: usize, escape: impl Fn(&[u8]) -> String) -> String {
    if text.len() <= bytes_max {
        return escape(text);
    }

    // In UTF-8, up to three bytes of the form `10xxxxxx` continue a character.
    let is_boundary = |end: &usize| text[*end] & 0b1100_0000 != 0b1000_0000;
    let end = (bytes_max - 3..=bytes_max).rfind(is_boundary).unwrap_or(bytes_max);
    format!("{}... ({} bytes)", escape(&text[..end]), text.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn is_printable(text: &str) -> bool {
        text.bytes().all(|byte| byte.is_ascii_graphic() || byte == b' ')
    }

    #[test]
    fn escape_message_keeps_quotes_but_escapes_control_characters() {
        assert_eq!(escape_message("it's \"so\"\r\n\x1b[2J"), "it's \"so\"\\r\\n\\x1b[2J");
    }

    #[test]
    fn escape_message_truncates_long_input() {
        assert_eq!(escape_message([b'x'; 600]), "x".repeat(MESSAGE_BYTES_MAX) + "... (600 bytes)");
    }

    proptest! {
        #[test]
        fn the_output_is_short_and_printable(input in prop::collection::vec(any::<u8>(), 0..400)) {
            let text = escape_text(&input);
            prop_assert!(is_printable(&text));
            prop_assert!(is_printable(&escape_message(&input)));

            // A byte takes at most four characters, as in `\x1b`. The rest is for the length note.
            prop_assert!(text.len() <= 4 * TEXT_BYTES_MAX + 24);

            // Every quote is escaped, so the text cannot break out of the quotes around it.
            let without_escapes = text.replace("\\\\", "").replace("\\'", "").replace("\\\"", "");
            prop_assert!(!without_escapes.contains(['\'', '"']));
        }
    }
}
