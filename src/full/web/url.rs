//! Query strings and percent-encoding (RFC 3986).
//!
//! A key may contain any bytes, but a URL may not. The key `a/b ü` therefore has the path
//! `/keys/a%2Fb%20%C3%BC`.

use super::http_error;
use crate::base::error::Result;
use crate::protocol::percent::percent_decode;

/// Splits a query such as `prefix=a&stale` into its parameters, and skips empty ones.
pub(super) fn query_parameters(query: &[u8]) -> impl Iterator<Item = &[u8]> {
    query.split(|&byte| byte == b'&').filter(|parameter| !parameter.is_empty())
}

/// Splits a query parameter into its name and its value. Without an `=`, the value is empty.
pub(super) fn split_parameter(parameter: &[u8]) -> (&[u8], &[u8]) {
    match parameter.iter().position(|&byte| byte == b'=') {
        Some(index) => (&parameter[..index], &parameter[index + 1..]),
        None => (parameter, &[]),
    }
}

/// Like [`split_parameter`], and decodes the value. Unlike in a path, `+` stands for a space here.
pub(super) fn decode_parameter(parameter: &[u8]) -> Result<(&[u8], Vec<u8>)> {
    let (name, value) = split_parameter(parameter);
    let with_spaces: Vec<u8> =
        value.iter().map(|&byte| if byte == b'+' { b' ' } else { byte }).collect();

    match percent_decode(&with_spaces) {
        Some(value) => Ok((name, value)),
        None => Err(http_error("400", "the query is not percent-encoded")),
    }
}

/// Returns the path at which the value of a key is served.
pub(super) fn key_path(key: &[u8]) -> String {
    // Clients remove the segments `.` and `..` from a path, so encode the dots of such a key.
    let is_all_dots = key.iter().all(|&byte| byte == b'.');

    let mut path = String::from("/keys/");
    for &byte in key {
        let is_unreserved = byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
        if is_unreserved && !is_all_dots {
            path.push(char::from(byte));
        } else {
            path += &format!("%{byte:02X}");
        }
    }
    path
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_complete_escapes_are_decoded() {
        for invalid in ["%", "%4", "a%zz", "%+1"] {
            assert_eq!(percent_decode(invalid.as_bytes()), None, "{invalid}");
        }
        assert_eq!(percent_decode(b"a%20b+%c3%BC%00/"), Some("a b+ü\0/".as_bytes().to_vec()));
    }

    proptest! {
        #[test]
        fn the_path_of_any_key_decodes_to_that_key(
            key in prop::collection::vec(any::<u8>(), 1..50),
        ) {
            let path = key_path(&key);
            prop_assert!(path.is_ascii() && !path.contains(['?', '#', ' ']));
            prop_assert_eq!(percent_decode(&path.as_bytes()["/keys/".len()..]), Some(key));
        }
    }
}
