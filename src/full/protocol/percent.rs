//! Percent-encoding (RFC 3986), by which a URL can carry any bytes. HTTP paths and the passwords in
//! `redis://` URLs both use it.

/// Replaces each `%XX` with its byte. Returns `None` if a `%` is not followed by two hexadecimal
/// digits.
pub(crate) fn percent_decode(text: &[u8]) -> Option<Vec<u8>> {
    let mut parts = text.split(|&byte| byte == b'%');
    let mut decoded = parts.next()?.to_vec();

    // Each further part follows a `%`.
    for part in parts {
        let [high, low, literal @ ..] = part else {
            return None;
        };
        let high = char::from(*high).to_digit(16)?;
        let low = char::from(*low).to_digit(16)?;
        decoded.push((high * 16 + low) as u8);
        decoded.extend(literal);
    }
    Some(decoded)
}
