//! Tells the comments and strings in Rust source from the code around them.
//!
//! A reader's note may contain anything, such as a path or a single quotation mark, and a string
//! may contain `//`. So neither can be found by searching: the source must be read from its start.

/// What a piece of source text is.
#[derive(Clone, Copy, PartialEq)]
pub enum Kind {
    Comment,
    /// A string literal, with its quotation marks.
    String,
    Other,
}

/// Splits `source` into pieces, which together are all of it.
pub fn split(source: &str) -> Vec<(Kind, &str)> {
    let mut tokens = Vec::new();
    let mut other_start = 0;
    let mut position = 0;

    while position < source.len() {
        let (kind, len) = measure_token(&source.as_bytes()[position..]);
        if kind != Kind::Other {
            tokens.push((Kind::Other, &source[other_start..position]));
            tokens.push((kind, &source[position..position + len]));
            other_start = position + len;
        }
        position += len;
    }

    tokens.push((Kind::Other, &source[other_start..]));
    tokens
}

/// Returns the kind and the length of the token with which `text` begins.
fn measure_token(text: &[u8]) -> (Kind, usize) {
    match text {
        [b'/', b'/', ..] => {
            let line_end = text.iter().position(|byte| *byte == b'\n');
            (Kind::Comment, line_end.unwrap_or(text.len()))
        }
        [b'/', b'*', ..] => (Kind::Comment, block_comment_len(text)),
        [b'"', ..] => (Kind::String, string_len(text)),
        [b'r', b'"', ..] | [b'r', b'#', b'"' | b'#', ..] => (Kind::String, raw_string_len(text)),
        // Skip a character literal as a whole, because it may be a quotation mark.
        [b'\'', b'\\', _, b'\'', ..] => (Kind::Other, 4),
        [b'\'', _, b'\'', ..] => (Kind::Other, 3),
        _ => (Kind::Other, 1),
    }
}

fn block_comment_len(text: &[u8]) -> usize {
    let mut len = "/*".len();
    loop {
        match &text[len..] {
            [b'*', b'/', ..] => return len + "*/".len(),
            nested @ [b'/', b'*', ..] => len += block_comment_len(nested),
            _ => len += 1,
        }
    }
}

fn string_len(text: &[u8]) -> usize {
    let mut len = 1;
    loop {
        match text[len] {
            b'"' => return len + 1,
            b'\\' => len += 2,
            _ => len += 1,
        }
    }
}

/// A raw string, such as `r#"…"#`, has no escapes, and ends with as many `#` as it begins with.
fn raw_string_len(text: &[u8]) -> usize {
    let hash_count = text[1..].iter().take_while(|byte| **byte == b'#').count();
    let closing = format!("\"{}", "#".repeat(hash_count));

    let mut len = "r\"".len() + hash_count;
    while !text[len..].starts_with(closing.as_bytes()) {
        len += 1;
    }
    len + closing.len()
}
