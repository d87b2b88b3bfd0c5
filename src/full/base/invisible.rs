//! Escapes the parts of a key or value that a terminal would not show, and leaves all other text
//! readable. The prompt and the lines of `--verbose` use the same escapes, so a key can be copied
//! from a server's log into a command.
//!
//! A control character could clear the screen or forge a log line, so [`escape_for_terminal`]
//! escapes it. [`escape_invisible`] deals with the characters that a terminal draws as nothing.
//!
//! The key `user` followed by a zero-width space looks exactly like the key `user`, so such
//! characters are escaped. But some of them change how their neighbours are drawn. A zero-width
//! joiner makes one emoji out of two, and Persian needs the non-joiner to spell ordinary words. In
//! those positions, the character stays.
//!
//! The web page has similar rules, in `src/full/web/page/shared/words.js`.

const NON_JOINER: char = '\u{200c}';
const JOINER: char = '\u{200d}';
const TEXT_STYLE: char = '\u{fe0e}';
const EMOJI_STYLE: char = '\u{fe0f}';
const KEYCAP: char = '\u{20e3}';

/// The signs that remove a consonant's vowel in Devanagari, Bengali, Telugu, Kannada and Malayalam.
/// A joiner or non-joiner can follow them even at the end of a word.
const VIRAMAS: [char; 5] = ['\u{94d}', '\u{9cd}', '\u{c4d}', '\u{ccd}', '\u{d4d}'];

/// The flags of England, Scotland and Wales: a black flag, and a name in invisible letters.
const TAGGED_FLAGS: [&str; 3] = [
    "🏴\u{e0067}\u{e0062}\u{e0065}\u{e006e}\u{e0067}\u{e007f}",
    "🏴\u{e0067}\u{e0062}\u{e0073}\u{e0063}\u{e0074}\u{e007f}",
    "🏴\u{e0067}\u{e0062}\u{e0077}\u{e006c}\u{e0073}\u{e007f}",
];

/// Escapes control characters and invalid UTF-8, in the notation that the tokenizer accepts.
///
/// Backslashes and all whitespace but the plain space are escaped too, so that values which differ
/// only in those can be told apart.
pub(crate) fn escape_for_terminal(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            let is_unusual_space = character.is_whitespace() && character != ' ';
            if character.is_control() || is_unusual_space || character == '\\' {
                text.push_str(&escape_char(character));
            } else {
                text.push(character);
            }
        }
        text.push_str(&chunk.invalid().escape_ascii().to_string());
    }
    text
}

/// Escapes the characters of a whole message that could control a terminal. Tabs and line feeds
/// cannot. Backslashes stay too, so a text that is escaped twice looks as if it were escaped once.
pub fn escape_control_chars(text: &str) -> String {
    let mut escaped = String::new();
    for character in text.chars() {
        if character.is_control() && !matches!(character, '\t' | '\n') {
            escaped.push_str(&escape_char(character));
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Returns the escapes for the bytes of `character`, such as `\x1b`.
fn escape_char(character: char) -> String {
    character.to_string().as_bytes().escape_ascii().to_string()
}

/// Escapes the invisible characters of `text`, in the notation that the tokenizer accepts.
pub(crate) fn escape_invisible(text: &str) -> String {
    let mut escaped = String::new();
    let mut rest = text;
    while let Some(character) = rest.chars().next() {
        if let Some(flag) = TAGGED_FLAGS.into_iter().find(|flag| rest.starts_with(flag)) {
            escaped.push_str(flag);
            rest = &rest[flag.len()..];
            continue;
        }

        let after = &rest[character.len_utf8()..];
        if is_invisible(character) && !shapes_neighbours(&escaped, character, after) {
            escaped.push_str(&escape_char(character));
        } else {
            escaped.push(character);
        }
        rest = after;
    }
    escaped
}

/// Unicode's *default ignorable code points*, the blank Braille cell, and the annotation marks.
fn is_invisible(character: char) -> bool {
    matches!(
        u32::from(character),
        0xAD | 0x34F | 0x61C | 0x115F..=0x1160 | 0x17B4..=0x17B5 | 0x180B..=0x180F
            | 0x200B..=0x200F | 0x202A..=0x202E | 0x2060..=0x206F | 0x2800 | 0x3164
            | 0xFE00..=0xFE0F | 0xFEFF | 0xFFA0 | 0xFFF0..=0xFFFB | 0x1BCA0..=0x1BCA3
            | 0x1D173..=0x1D17A | 0xE0000..=0xE0FFF
    )
}

/// Returns whether an invisible `character` is part of the emoji or word around it.
fn shapes_neighbours(before: &str, character: char, after: &str) -> bool {
    let follows_emoji = before.trim_end_matches(EMOJI_STYLE).ends_with(is_emoji);
    let is_inside_word =
        before.ends_with(is_of_joining_script) && after.starts_with(is_of_joining_script);

    match character {
        JOINER if follows_emoji => after.starts_with(is_emoji),
        JOINER | NON_JOINER => is_inside_word || before.ends_with(VIRAMAS),
        TEXT_STYLE | EMOJI_STYLE => before.ends_with(is_emoji) || after.starts_with(KEYCAP),
        // These select one form of a Mongolian letter or of a Chinese character.
        '\u{180b}'..='\u{180f}' => before.ends_with(is_mongolian),
        '\u{e0100}'..='\u{e01ef}' => before.ends_with(is_han),
        _ => false,
    }
}

/// Goes by whole blocks of Unicode, so some other symbols count too.
fn is_emoji(character: char) -> bool {
    matches!(
        u32::from(character),
        0xA9 | 0xAE | 0x203C | 0x2049 | 0x2122..=0x2BFF | 0x3030 | 0x303D | 0x3297 | 0x3299
            | 0x1F000..=0x1FAFF
    )
}

/// The blocks from Arabic to Sinhala, which include India's scripts; Myanmar; Khmer and Mongolian.
fn is_of_joining_script(character: char) -> bool {
    matches!(u32::from(character), 0x620..=0xDFF | 0x1000..=0x109F | 0x1780..=0x18AF)
}

fn is_mongolian(character: char) -> bool {
    matches!(u32::from(character), 0x1820..=0x18AF)
}

fn is_han(character: char) -> bool {
    matches!(u32::from(character), 0x3400..=0x9FFF | 0xF900..=0xFAFF | 0x20000..=0x3FFFD)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_cannot_send_control_sequences_to_the_terminal() {
        assert_eq!(escape_for_terminal("héllo".as_bytes()), "héllo");
        assert_eq!(escape_for_terminal(b"a\x1b[2Jb\nc\xff"), "a\\x1b[2Jb\\nc\\xff");
        assert_eq!(escape_for_terminal("\u{9b}2J".as_bytes()), "\\xc2\\x9b2J");
        assert_eq!(escape_for_terminal("C:\\new\u{a0}x".as_bytes()), "C:\\\\new\\xc2\\xa0x");
    }
}
