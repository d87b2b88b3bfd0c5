//! CRC-32, the checksum that protects backups, data directories and the messages between nodes.
//!
//! A disk flips one bit in a stored value. Without a checksum, the node would serve the wrong value
//! and replicate it. A *cyclic redundancy check* detects every error that is confined to 32
//! consecutive bits, and misses other random corruption once in 2^32 cases. It is no defence
//! against deliberate forgery. This is the IEEE variant, which Ethernet, gzip and PNG use too.
//!
//! # How it works
//!
//! Read the input as a polynomial with one bit per coefficient, so that addition is XOR. In
//! essence, the CRC is the remainder after dividing by a fixed [`POLYNOMIAL`]. The running
//! remainder is called the *register*. Its bits are reversed: the highest bit is the coefficient of
//! x^0, so shifting right multiplies by x.
//!
//! Clients wait while the log and the links compute checksums, so [`crc32`] uses lookup tables to
//! process 16 bytes per step. The technique is called *slicing*
//! (Kounavis and Berry, "A Systematic Approach to Building High Performance Software-based CRC
//! Generators", 2005).

use std::ops::Range;

/// The polynomial of IEEE 802.3, with its bits reversed and without its x^32 term.
const POLYNOMIAL: u32 = 0xEDB8_8320;
/// The polynomial x^8. Multiplying by it shifts a register past one zero byte.
const X_TO_THE_8: u32 = 1 << (31 - 8);

/// The distance between two of the checksums that a [`RangeCrc`] precomputes.
const BLOCK_BYTES: usize = 1024;

/// The start of the line that [`with_checksum_line`] appends.
pub const CHECKSUM_LINE_PREFIX: &str = "crc32 ";

/// How many bytes [`crc32`] processes in one step.
const STEP_BYTES: usize = 16;

/// `TABLES[k][b]` is what the byte `b` contributes to the register if `k` more bytes follow it.
static TABLES: [[u32; 256]; STEP_BYTES] = build_tables();

/// Returns the checksum of `bytes`, continuing from the checksum `initial`, as zlib's `crc32` does.
///
/// Pass 0 to start afresh. `crc32(crc32(0, a), b)` is the checksum of `a` followed by `b`.
pub fn crc32(initial: u32, bytes: &[u8]) -> u32 {
    // The standard inverts the register before and after, so that leading zeros affect the result.
    let mut register = !initial;

    let (chunks, remainder) = bytes.as_chunks::<STEP_BYTES>();
    for chunk in chunks {
        let word = u128::from_le_bytes(*chunk) ^ u128::from(register);
        register = 0;

        // Only the first four bytes have to wait for the previous step, so they come last.
        for index in (0..STEP_BYTES).rev() {
            let byte = (word >> (8 * index)) as u8;
            register ^= TABLES[STEP_BYTES - 1 - index][usize::from(byte)];
        }
    }

    for byte in remainder {
        let index = usize::from(register as u8 ^ byte);
        register = (register >> 8) ^ TABLES[0][index];
    }
    !register
}

/// Appends a line with the checksum of `text`.
pub fn with_checksum_line(text: String) -> String {
    let checksum = crc32(0, text.as_bytes());
    format!("{text}{CHECKSUM_LINE_PREFIX}{checksum:08x}\n")
}

/// Returns `text` without its last line, or `None` if that line is not the checksum of the rest.
pub fn strip_checksum_line(text: &str) -> Option<&str> {
    let body = &text[..text.rfind(CHECKSUM_LINE_PREFIX)?];
    (with_checksum_line(body.into()) == text).then_some(body)
}

/// Computes [`TABLES`] at compile time, where `for` loops are not available.
const fn build_tables() -> [[u32; 256]; STEP_BYTES] {
    let mut tables = [[0; 256]; STEP_BYTES];

    let mut byte = 0;
    while byte < 256 {
        // Each table's entry is the previous table's entry, shifted past eight more bits.
        let mut register = byte as u32;
        let mut table = 0;
        while table < STEP_BYTES {
            let mut bit = 0;
            while bit < 8 {
                register = multiply_by_x(register);
                bit += 1;
            }
            tables[table][byte] = register;
            table += 1;
        }
        byte += 1;
    }
    tables
}

/// Multiplies by x modulo [`POLYNOMIAL`], which shifts a register past one zero bit.
const fn multiply_by_x(register: u32) -> u32 {
    let overflows = register & 1 == 1;
    if overflows { (register >> 1) ^ POLYNOMIAL } else { register >> 1 }
}

/// Computes the checksum of any range of a buffer without reading the whole range.
///
/// This works like prefix sums. A CRC is linear, so the checksum of a range follows from those of
/// the two prefixes that end where the range starts and ends. One query reads less than two blocks,
/// and does arithmetic that grows with the logarithm of the range's length.
pub struct RangeCrc<'b> {
    bytes: &'b [u8],
    /// Entry `i` is the checksum of the first `i` blocks.
    block_prefixes: Vec<u32>,
}

impl<'b> RangeCrc<'b> {
    /// Reads `bytes` once to prepare for queries.
    pub fn new(bytes: &'b [u8]) -> Self {
        let mut checksum = 0;
        let mut block_prefixes = vec![checksum];
        for block in bytes.chunks(BLOCK_BYTES) {
            checksum = crc32(checksum, block);
            block_prefixes.push(checksum);
        }
        RangeCrc { bytes, block_prefixes }
    }

    /// Returns the same value as `crc32(initial, &bytes[range])`.
    pub fn checksum(&self, initial: u32, range: Range<usize>) -> u32 {
        let up_to_start = self.prefix_checksum(range.start);
        let up_to_end = self.prefix_checksum(range.end);

        // For any `c`, `crc32(c, data) == append_zeros(c, data.len()) ^ crc32(0, data)`. We know
        // the result for `c == up_to_start`, which is `up_to_end`. So XOR out the contribution of
        // `up_to_start`, and XOR in that of `initial`.
        up_to_end ^ append_zeros(up_to_start ^ initial, range.len())
    }

    /// Returns the checksum of the first `len` bytes.
    fn prefix_checksum(&self, len: usize) -> u32 {
        let whole_blocks = len / BLOCK_BYTES;
        crc32(self.block_prefixes[whole_blocks], &self.bytes[whole_blocks * BLOCK_BYTES..len])
    }
}

/// Shifts a register past `count` zero bytes, by multiplying it by x^(8 * count).
fn append_zeros(mut register: u32, mut count: usize) -> u32 {
    // Exponentiation by squaring: `power` runs through x^8, x^16, x^32, and so on.
    let mut power = X_TO_THE_8;
    while count > 0 {
        if count & 1 == 1 {
            register = multiply_mod(power, register);
        }
        power = multiply_mod(power, power);
        count >>= 1;
    }
    register
}

/// Multiplies two polynomials modulo [`POLYNOMIAL`], by long multiplication.
fn multiply_mod(left: u32, mut right: u32) -> u32 {
    let mut product = 0;
    for bit in (0..32).rev() {
        if (left >> bit) & 1 == 1 {
            product ^= right;
        }
        right = multiply_by_x(right);
    }
    product
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The textbook algorithm, which needs no tables.
    fn bitwise_crc32(initial: u32, bytes: &[u8]) -> u32 {
        let mut register = !initial;
        for byte in bytes {
            register ^= u32::from(*byte);
            for _ in 0..8 {
                let lowest_bit = register & 1;
                register >>= 1;
                if lowest_bit == 1 {
                    register ^= POLYNOMIAL;
                }
            }
        }
        !register
    }

    #[test]
    fn checksums_match_reference_values() {
        // The standard check value of CRC-32/ISO-HDLC, followed by results from zlib.
        assert_eq!(crc32(0, b"123456789"), 0xCBF4_3926);
        assert_eq!(crc32(0, b""), 0);
        assert_eq!(crc32(0, b"a"), 0xE8B7_BE43);
        assert_eq!(crc32(0, &[0; 32]), 0x190A_55AD);
        assert_eq!(crc32(0, &[0xFF; 32]), 0xFF6C_AB0B);
    }

    #[test]
    fn range_checksums_match_direct_computation() {
        let bytes: Vec<u8> = (0..5_000u32).map(|i| (i * i % 251) as u8).collect();
        let checksums = RangeCrc::new(&bytes);

        for start in [0, 1, 1_023, 1_024, 2_500, 5_000] {
            for end in [0, 7, 1_024, 2_048, 2_501, 4_999, 5_000] {
                if end < start {
                    continue;
                }
                for initial in [0, 0x1234_5678] {
                    let expected = crc32(initial, &bytes[start..end]);
                    assert_eq!(checksums.checksum(initial, start..end), expected, "{start}..{end}");
                }
            }
        }
    }

    #[test]
    fn slicing_matches_the_bitwise_algorithm() {
        let bytes: Vec<u8> = (0..100u32).map(|i| (i * 37 % 251) as u8).collect();

        for initial in [0, 0x1234_5678] {
            for len in 0..bytes.len() {
                let expected = bitwise_crc32(initial, &bytes[..len]);
                assert_eq!(crc32(initial, &bytes[..len]), expected, "{len} bytes");

                let (first, second) = bytes[..len].split_at(len / 3);
                assert_eq!(crc32(crc32(initial, first), second), expected, "{len} bytes, split");
            }
        }
    }
}
