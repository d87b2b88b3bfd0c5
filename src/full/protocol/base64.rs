//! Base64 (RFC 4648), in which HTTP's Basic authentication carries the user and the password.

/// The digits of Base64, in the order of their values (RFC 4648, section 4).
const BASE64_DIGITS: &[u8; 64] =
    b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

/// Encodes bytes as Base64, with padding.
pub(crate) fn encode_base64(bytes: &[u8]) -> String {
    let mut text = String::new();

    // Three bytes become four digits. A shorter group at the end is padded with `=`.
    for group in bytes.chunks(3) {
        let mut padded = [0; 4];
        padded[1..=group.len()].copy_from_slice(group);
        let bits = u32::from_be_bytes(padded) as usize;

        for (position, shift) in [18, 12, 6, 0].into_iter().enumerate() {
            let is_padding = position > group.len();
            text.push(if is_padding { '=' } else { BASE64_DIGITS[(bits >> shift) % 64].into() });
        }
    }
    text
}

/// Decodes Base64, with or without padding. Returns `None` if it contains an invalid character.
pub(crate) fn decode_base64(text: &[u8]) -> Option<Vec<u8>> {
    let digits = text.strip_suffix(b"==").or(text.strip_suffix(b"=")).unwrap_or(text);

    // Each digit adds six bits. Whenever eight are pending, the oldest eight form a byte.
    let mut bytes = Vec::new();
    let mut bits: u32 = 0;
    let mut pending_bits = 0;
    for digit in digits {
        let value = BASE64_DIGITS.iter().position(|candidate| candidate == digit)?;
        bits = (bits << 6) | value as u32;
        pending_bits += 6;

        if pending_bits >= 8 {
            pending_bits -= 8;
            bytes.push((bits >> pending_bits) as u8);
        }
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base64_is_decoded_with_or_without_padding() {
        // All but the last are the test vectors of RFC 4648, section 10.
        for (encoded, decoded) in [
            ("", ""),
            ("Zg==", "f"),
            ("Zm8=", "fo"),
            ("Zm9v", "foo"),
            ("Zm9vYg==", "foob"),
            ("Zm9vYmE=", "fooba"),
            ("Zm9vYmFy", "foobar"),
            ("Zm8", "fo"),
        ] {
            assert_eq!(decode_base64(encoded.as_bytes()), Some(decoded.as_bytes().to_vec()));
        }

        assert_eq!(decode_base64(b"+/+/"), Some(vec![0xfb, 0xff, 0xbf]));
        assert_eq!(decode_base64(b"Zm9-"), None);
    }

    #[test]
    fn base64_is_encoded_with_padding() {
        for (bytes, encoded) in [("f", "Zg=="), ("fo", "Zm8="), ("foobar", "Zm9vYmFy")] {
            assert_eq!(encode_base64(bytes.as_bytes()), encoded);
        }
    }
}
