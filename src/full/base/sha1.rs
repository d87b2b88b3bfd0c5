//! SHA-1, as specified in RFC 3174, and the HMAC that RFC 2104 builds from it.
//!
//! A client that calls `EVALSHA` identifies a script by its SHA-1 digest, so the server has to
//! compute the same digest. Nodes use the HMAC to prove that they know the password.
//!
//! SHA-1 is broken in that an attacker can make two messages with the same digest. That does not
//! help to forge an HMAC, whose key the attacker lacks.

const DIGEST_BYTES: usize = 20;
const BLOCK_BYTES: usize = 64;
const ROUNDS: usize = 80;
const INITIAL_STATE: [u32; 5] = [0x6745_2301, 0xefcd_ab89, 0x98ba_dcfe, 0x1032_5476, 0xc3d2_e1f0];

/// Returns the digest of `message`, as 40 lowercase hex digits.
pub fn sha1(message: &[u8]) -> String {
    to_hex(&digest(message))
}

/// Returns the *hash-based message authentication code* of `message`: a digest that can be computed
/// only with `key`, and does not reveal it.
pub fn hmac_sha1(key: &[u8], message: &[u8]) -> [u8; DIGEST_BYTES] {
    // The key is brought to the size of one block.
    let mut block = if key.len() > BLOCK_BYTES { digest(key).to_vec() } else { key.to_vec() };
    block.resize(BLOCK_BYTES, 0);

    // With only the inner digest, anyone could continue it to get the code of a longer message.
    let inner_key: Vec<u8> = block.iter().map(|byte| byte ^ 0x36).collect();
    let outer_key: Vec<u8> = block.iter().map(|byte| byte ^ 0x5c).collect();
    let inner = digest(&[&inner_key, message].concat());
    digest(&[&outer_key[..], &inner].concat())
}

fn to_hex(bytes: &[u8]) -> String {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";

    // Every `EVAL` gets here, and `format!` for each byte would be a third of a short one's work.
    let mut hex = String::with_capacity(2 * bytes.len());
    for &byte in bytes {
        hex.push(DIGITS[usize::from(byte / 16)].into());
        hex.push(DIGITS[usize::from(byte % 16)].into());
    }
    hex
}

fn digest(message: &[u8]) -> [u8; DIGEST_BYTES] {
    let padded = pad(message);
    let (blocks, _) = padded.as_chunks::<BLOCK_BYTES>();

    let mut state = INITIAL_STATE;
    for block in blocks {
        process_block(&mut state, block);
    }

    let mut digest = [0; DIGEST_BYTES];
    for (bytes, word) in digest.chunks_mut(size_of::<u32>()).zip(state) {
        bytes.copy_from_slice(&word.to_be_bytes());
    }
    digest
}

/// Fills up the last block: appends a 1 bit, then zeros, then the length of the message in bits.
fn pad(message: &[u8]) -> Vec<u8> {
    let bit_length = (message.len() as u64 * 8).to_be_bytes();
    let padded_len = (message.len() + 1 + bit_length.len()).next_multiple_of(BLOCK_BYTES);

    let mut padded = Vec::with_capacity(padded_len);
    padded.extend_from_slice(message);
    padded.push(0x80);
    padded.resize(padded_len - bit_length.len(), 0);
    padded.extend(bit_length);
    padded
}

/// Mixes one block into the state.
fn process_block(state: &mut [u32; 5], block: &[u8]) {
    // Expand the 16 words of the block to one word per round.
    let mut words = [0; ROUNDS];
    let (word_bytes, _) = block.as_chunks();
    for (word, bytes) in words.iter_mut().zip(word_bytes) {
        *word = u32::from_be_bytes(*bytes);
    }
    for round in 16..ROUNDS {
        let mixed = words[round - 3] ^ words[round - 8] ^ words[round - 14] ^ words[round - 16];
        words[round] = mixed.rotate_left(1);
    }

    // Each group of 20 rounds has its own constant and its own bitwise function.
    let mut mixed = *state;
    mixed = run_rounds(mixed, &words[0..20], 0x5a82_7999, |b, c, d| (b & c) | (!b & d));
    mixed = run_rounds(mixed, &words[20..40], 0x6ed9_eba1, |b, c, d| b ^ c ^ d);
    mixed = run_rounds(mixed, &words[40..60], 0x8f1b_bcdc, |b, c, d| (b & c) | (b & d) | (c & d));
    mixed = run_rounds(mixed, &words[60..80], 0xca62_c1d6, |b, c, d| b ^ c ^ d);

    for (word, increment) in state.iter_mut().zip(mixed) {
        *word = word.wrapping_add(increment);
    }
}

/// Runs one round for each of `words`. The variables `a` to `e` are named as in the RFC.
fn run_rounds(
    [mut a, mut b, mut c, mut d, mut e]: [u32; 5],
    words: &[u32],
    constant: u32,
    function: impl Fn(u32, u32, u32) -> u32,
) -> [u32; 5] {
    for &word in words {
        let terms = [function(b, c, d), e, word, constant];
        let sum = terms.into_iter().fold(a.rotate_left(5), u32::wrapping_add);

        e = d;
        d = c;
        c = b.rotate_left(30);
        b = a;
        a = sum;
    }
    [a, b, c, d, e]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// These are the seven cases of RFC 2202.
    #[test]
    fn the_hmac_matches_the_published_test_vectors() {
        let counting: Vec<u8> = (1..=25).collect();
        let long_key = b"Test Using Larger Than Block-Size Key - Hash Key First";
        let long_both =
            b"Test Using Larger Than Block-Size Key and Larger Than One Block-Size Data";
        let cases: [(&[u8], &[u8], &str); 7] = [
            (&[0x0b; 20], b"Hi There", "b617318655057264e28bc0b6fb378c8ef146be00"),
            (b"Jefe", b"what do ya want for nothing?", "effcdf6ae5eb2fa2d27416d5f184df9c259a7c79"),
            (&[0xaa; 20], &[0xdd; 50], "125d7342b9ac11cd91a39af48aa17b4f63f175d3"),
            (&counting, &[0xcd; 50], "4c9007f4026250c6bc8414f9bf50c86c2d7235da"),
            (&[0x0c; 20], b"Test With Truncation", "4c1a03424b55e07fe7f27be1d58bb9324a9a5a04"),
            (&[0xaa; 80], long_key, "aa4ae5e15272d00e95705637ce8a3b55ed402112"),
            (&[0xaa; 80], long_both, "e8e99d0f45237d786d6bbaa7965c7808bbff1a91"),
        ];

        for (key, message, expected) in cases {
            assert_eq!(to_hex(&hmac_sha1(key, message)), expected);
        }
    }

    #[test]
    fn sha1_matches_the_published_test_vectors() {
        assert_eq!(sha1(b""), "da39a3ee5e6b4b0d3255bfef95601890afd80709");

        // These two come from the test driver in RFC 3174.
        assert_eq!(sha1(b"abc"), "a9993e364706816aba3e25717850c26c9cd0d89d");
        let ten_blocks = "01234567".repeat(80);
        assert_eq!(sha1(ten_blocks.as_bytes()), "dea356a2cddd90c7a7ecedc5ebb563934f460452");
    }
}
