//! SHA-1, as specified in RFC 3174.
//!
//! A client that calls `EVALSHA` identifies a script by its SHA-1 digest, so the server has to
//! compute the same digest. SHA-1 is no longer secure, and nothing here relies on it for security.

const BLOCK_BYTES: usize = 64;
const ROUNDS: usize = 80;
const INITIAL_STATE: [u32; 5] = [0x6745_2301, 0xefcd_ab89, 0x98ba_dcfe, 0x1032_5476, 0xc3d2_e1f0];

/// Returns the digest of `message`, as 40 lowercase hex digits.
pub fn sha1(message: &[u8]) -> String {
    let padded = pad(message);
    let (blocks, _) = padded.as_chunks::<BLOCK_BYTES>();

    let mut state = INITIAL_STATE;
    for block in blocks {
        process_block(&mut state, block);
    }

    state.iter().map(|word| format!("{word:08x}")).collect()
}

/// Fills up the last block: appends a 1 bit, then zeros, then the length of the message in bits.
fn pad(message: &[u8]) -> Vec<u8> {
    let bit_length = (message.len() as u64 * 8).to_be_bytes();
    let padded_len = (message.len() + 1 + bit_length.len()).next_multiple_of(BLOCK_BYTES);

    let mut padded = message.to_vec();
    padded.push(0x80);
    padded.resize(padded_len - bit_length.len(), 0);
    padded.extend(bit_length);
    padded
}

/// Mixes one block into the state. The variables `a` to `e` are named as in the RFC.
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

    let [mut a, mut b, mut c, mut d, mut e] = *state;
    for (round, word) in words.into_iter().enumerate() {
        // Each group of 20 rounds has its own bitwise function and its own constant.
        let round_value = match round {
            0..20 => ((b & c) | (!b & d)).wrapping_add(0x5a82_7999),
            20..40 => (b ^ c ^ d).wrapping_add(0x6ed9_eba1),
            40..60 => ((b & c) | (b & d) | (c & d)).wrapping_add(0x8f1b_bcdc),
            _ => (b ^ c ^ d).wrapping_add(0xca62_c1d6),
        };
        let sum = a.rotate_left(5).wrapping_add(round_value).wrapping_add(e).wrapping_add(word);

        e = d;
        d = c;
        c = b.rotate_left(30);
        b = a;
        a = sum;
    }

    for (word, increment) in state.iter_mut().zip([a, b, c, d, e]) {
        *word = word.wrapping_add(increment);
    }
}

#[cfg(test)]
mod tests {
    use super::sha1;

    #[test]
    fn sha1_matches_the_published_test_vectors() {
        assert_eq!(sha1(b""), "da39a3ee5e6b4b0d3255bfef95601890afd80709");

        // These two come from the test driver in RFC 3174.
        assert_eq!(sha1(b"abc"), "a9993e364706816aba3e25717850c26c9cd0d89d");
        let ten_blocks = "01234567".repeat(80);
        assert_eq!(sha1(ten_blocks.as_bytes()), "dea356a2cddd90c7a7ecedc5ebb563934f460452");
    }
}
