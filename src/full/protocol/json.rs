//! A minimal JSON writer (RFC 8259).
//!
//! Each function returns encoded JSON, and the functions for containers take their contents already
//! encoded: `object([("name", string("a"))])` is `{"name":"a"}`. Integers and booleans need no
//! function, because `to_string` already produces valid JSON for them.

/// The encoding of a missing value.
pub(crate) const NULL: &str = "null";

/// Encodes a string. Bytes that are not valid UTF-8 become the replacement character, U+FFFD.
pub(crate) fn string(text: impl AsRef<[u8]>) -> String {
    let mut json = String::from('"');
    for character in String::from_utf8_lossy(text.as_ref()).chars() {
        match character {
            '"' | '\\' => json.extend(['\\', character]),
            _ if character.is_ascii_control() => json += &format!("\\u{:04x}", character as u32),
            _ => json.push(character),
        }
    }
    json.push('"');
    json
}

/// Encodes a 64-bit number, such as an id, as a string of 16 hexadecimal digits. JavaScript would
/// round it to 53 bits if it were a JSON number.
pub(crate) fn hex_number(number: u64) -> String {
    format!("\"{number:016x}\"")
}

/// Returns the encoded value, or `null` if there is none.
pub(crate) fn or_null(value: Option<String>) -> String {
    value.unwrap_or_else(|| NULL.into())
}

/// Joins encoded values into an array.
pub(crate) fn array(values: impl IntoIterator<Item = String>) -> String {
    let values: Vec<String> = values.into_iter().collect();
    format!("[{}]", values.join(","))
}

/// Joins names and encoded values into an object. The names are not escaped.
pub(crate) fn object<'a>(members: impl IntoIterator<Item = (&'a str, String)>) -> String {
    let members: Vec<String> =
        members.into_iter().map(|(name, value)| format!("\"{name}\":{value}")).collect();
    format!("{{{}}}", members.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_backslashes_and_control_characters_are_escaped() {
        assert_eq!(string("a\"\\\n\u{0}ü</script>"), r#""a\"\\\u000a\u0000ü</script>""#);
    }

    #[test]
    fn invalid_utf8_is_replaced() {
        assert_eq!(string(b"\xff"), "\"\u{fffd}\"");
    }

    #[test]
    fn containers_can_be_nested() {
        assert_eq!(object([("a", array(["1".into(), "2".into()]))]), r#"{"a":[1,2]}"#);
    }
}
