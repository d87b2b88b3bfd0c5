//! A fast hash function for the maps that hold keys: wyhash, with random secrets.
//!
//! You can skip this file on a first reading. It makes lookups faster, and changes no result.
//!
//! A pipelined `GET` hashes its key two or three times, including once to prefetch its entry. The
//! default hasher of `std`, SipHash 1-3, takes about 260 instructions for a short key. wyhash takes
//! about 40: it multiplies two 64-bit words of input, and XORs the two halves of the product.
//!
//! # Hash flooding
//!
//! A client that could send many keys with the same hash would make every lookup a linear search.
//! Which keys collide depends on 256 secret bits that are generated when the process starts, so
//! such keys cannot be computed in advance. Go's maps rely on the same construction on
//! processors that have no AES instructions.
//!
//! Unlike SipHash, wyhash is not designed to resist an attacker who can observe hashes, and the
//! order in which a shard's keys are listed does reveal a little about them. That is acceptable,
//! because a client that may list keys may also delete them all.
//!
//! Sources: Wang Yi, wyhash final version 4.2, <https://github.com/wangyi-fudan/wyhash>, and Go's
//! `runtime/hash64.go`.

use std::hash::{BuildHasher, Hasher};
use std::sync::LazyLock;

use super::numbers::{u32_at, u64_at};
use super::random::random_id;

/// The four words that select one function from the wyhash family.
type HashSecrets = [u64; 4];

/// The secrets published with wyhash, for hashes that must be the same in every process.
const DEFAULT_SECRETS: HashSecrets =
    [0x2d35_8dcc_aa6c_78a5, 0x8bb8_4b93_962e_acc9, 0x4b33_a62e_d433_d4a3, 0x4d5a_2da5_1de1_aa47];

/// The [`BuildHasher`] for maps whose keys come from clients.
///
/// All maps in a process share the same secrets. Some maps only live for one request, and
/// generating new secrets would take longer than the request itself.
#[derive(Clone, Debug)]
pub struct KeyHashBuilder {
    secrets: &'static HashSecrets,
}

impl Default for KeyHashBuilder {
    fn default() -> Self {
        static PROCESS_SECRETS: LazyLock<HashSecrets> = LazyLock::new(generate_secrets);
        KeyHashBuilder { secrets: &PROCESS_SECRETS }
    }
}

fn generate_secrets() -> HashSecrets {
    [random_id(), random_id(), random_id(), random_id()]
}

impl BuildHasher for KeyHashBuilder {
    type Hasher = KeyHasher;

    #[inline]
    fn build_hasher(&self) -> KeyHasher {
        KeyHasher { secrets: *self.secrets, hash: 0 }
    }
}

/// Hashes one key. This is not a general-purpose [`Hasher`]: it only supports byte strings, and
/// `u64`s that already are hashes.
pub struct KeyHasher {
    secrets: HashSecrets,
    hash: u64,
}

impl Hasher for KeyHasher {
    #[inline(always)]
    fn write(&mut self, key: &[u8]) {
        self.hash = wyhash(key, self.hash, &self.secrets);
    }

    /// Ignores the length prefix that a slice writes before its bytes. wyhash mixes in the length
    /// anyway.
    fn write_usize(&mut self, _len: usize) {}

    /// Uses the number as the hash, unchanged. This lets a caller reuse a hash that it has already
    /// computed.
    fn write_u64(&mut self, hash: u64) {
        self.hash = hash;
    }

    fn finish(&self) -> u64 {
        self.hash
    }
}

/// Hashes a value with the published secrets.
///
/// The result is stored in records (see `store::expiry_update`) and sent in ETags, so it must be
/// the same on every node and in every release. It offers no protection against deliberate
/// collisions.
#[inline(never)]
pub fn value_hash(value: &[u8]) -> u64 {
    wyhash(value, 0, &DEFAULT_SECRETS)
}

#[inline(always)]
fn wyhash(key: &[u8], seed: u64, secrets: &HashSecrets) -> u64 {
    let len = key.len();
    let mut seed = seed ^ mix(seed ^ secrets[0], secrets[1]);

    // Reduce the key to two words. The reads may overlap, which covers every byte of a short key
    // without a loop.
    let a;
    let b;
    match len {
        0 => {
            a = 0;
            b = 0;
        }
        1..=3 => {
            let first = u64::from(key[0]);
            let middle = u64::from(key[len / 2]);
            let last = u64::from(key[len - 1]);
            a = (first << 16) | (middle << 8) | last;
            b = 0;
        }
        4..=16 => {
            let step = len / 8 * 4;
            a = join_halves(u32_at(key, 0), u32_at(key, step));
            b = join_halves(u32_at(key, len - 4), u32_at(key, len - 4 - step));
        }
        _ => {
            seed = fold_blocks(key, seed, secrets);
            a = u64_at(key, len - 16);
            b = u64_at(key, len - 8);
        }
    }

    let product = u128::from(a ^ secrets[1]) * u128::from(b ^ seed);
    let low = product as u64;
    let high = (product >> 64) as u64;
    mix(low ^ secrets[0] ^ len as u64, high ^ secrets[1])
}

/// Mixes a key of more than 16 bytes into the seed, until at most 16 bytes are left. The caller
/// handles the last 16 bytes.
#[inline(never)]
fn fold_blocks(key: &[u8], mut seed: u64, secrets: &HashSecrets) -> u64 {
    let mut rest = key;

    // Use three independent lanes, so that the CPU can overlap their multiplications.
    if rest.len() >= 48 {
        let mut second_lane = seed;
        let mut third_lane = seed;
        while rest.len() >= 48 {
            seed = mix(u64_at(rest, 0) ^ secrets[1], u64_at(rest, 8) ^ seed);
            second_lane = mix(u64_at(rest, 16) ^ secrets[2], u64_at(rest, 24) ^ second_lane);
            third_lane = mix(u64_at(rest, 32) ^ secrets[3], u64_at(rest, 40) ^ third_lane);
            rest = &rest[48..];
        }
        seed ^= second_lane ^ third_lane;
    }

    while rest.len() > 16 {
        seed = mix(u64_at(rest, 0) ^ secrets[1], u64_at(rest, 8) ^ seed);
        rest = &rest[16..];
    }
    seed
}

/// Multiplies two words, and XORs the high and the low half of the 128-bit product.
#[inline]
fn mix(a: u64, b: u64) -> u64 {
    let product = u128::from(a) * u128::from(b);
    (product as u64) ^ ((product >> 64) as u64)
}

#[inline(always)]
fn join_halves(high: u32, low: u32) -> u64 {
    (u64::from(high) << 32) | u64::from(low)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn wyhash_matches_the_published_test_vectors() {
        // From wyhash's `test_vector.cpp`, which uses the index of each text as its seed.
        let eighty_digits = "1234567890".repeat(8);
        let vectors = [
            ("", 0x9322_8a4d_e0ee_c5a2),
            ("a", 0xc5ba_c3db_1787_13c4),
            ("abc", 0xa97f_2f7b_1d9b_3314),
            ("message digest", 0x786d_1f1d_f380_1df4),
            ("abcdefghijklmnopqrstuvwxyz", 0xdca5_a813_8ad3_7c87),
            (
                "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789",
                0xb9e7_34f1_17cf_af70,
            ),
            (eighty_digits.as_str(), 0x6cc5_eab4_9a92_d617),
        ];

        for (seed, (text, hash)) in vectors.into_iter().enumerate() {
            assert_eq!(wyhash(text.as_bytes(), seed as u64, &DEFAULT_SECRETS), hash, "{text}");
        }
    }

    #[test]
    fn the_hash_depends_on_every_byte_and_on_the_length() {
        let builder = KeyHashBuilder::default();
        for len in 0..200 {
            let key = vec![7; len];
            let mut hashes = HashSet::from([builder.hash_one(key.as_slice())]);

            for offset in 0..len {
                let mut changed_key = key.clone();
                changed_key[offset] ^= 1;
                let hash = builder.hash_one(changed_key.as_slice());
                assert!(hashes.insert(hash), "byte {offset} of {len}");
            }

            let longer_key = vec![7; len + 1];
            assert!(hashes.insert(builder.hash_one(longer_key.as_slice())), "length {len}");
        }
    }

    #[test]
    fn generated_secrets_differ() {
        assert_ne!(generate_secrets(), generate_secrets());
    }
}
