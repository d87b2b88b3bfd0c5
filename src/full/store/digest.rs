//! Shards, buckets, and the digests that summarize them for anti-entropy.
//!
//! Nodes A and B have a million keys each, and differ in three. To find those without listing them
//! all, they compare one 64-bit *digest* per shard. For each shard that differs, they compare the
//! digests of its 64 buckets, and list only the keys of the buckets that differ. This is a Merkle
//! tree with two levels, as Dynamo uses for the same purpose (DeCandia et al., 2007).
//!
//! The low ten bits of a key's hash select its shard, and the next six its bucket. Every node
//! computes the same hash, so these numbers and the digests are part of the peer protocol.
//!
//! A digest is the XOR of one number for each entry, which is derived from its key and version. The
//! value is left out, because a version identifies one write. XOR ignores order and undoes itself,
//! so a write updates the digests in constant time, without a look at the other entries.
//!
//! Equal digests mean equal keys and versions, except for a chance of about 2^-64. They are not
//! cryptographic, and do not protect against a collision that is constructed on purpose.

use super::KeyValueStore;
use super::version::Version;
use crate::base::random::Random;

/// The number of bits of a key's hash that select its shard.
pub(super) const SHARD_BITS: u32 = 10;
/// The number of bits of a key's hash that select its bucket within the shard.
const BUCKET_BITS: u32 = 6;

/// The number of shards in a store. See [`crate::store`] for why there are so many.
pub const SHARDS: usize = 1 << SHARD_BITS;
/// The number of buckets in a shard.
pub const BUCKETS: usize = 1 << BUCKET_BITS;

const FNV_OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0000_0100_0000_01b3;

/// Hashes a key with 64-bit FNV-1a (Fowler, Noll and Vo,
/// <http://www.isthe.com/chongo/tech/comp/fnv/>).
///
/// The hash has no secret seed, because every node must compute the same one, including nodes that
/// join later. So a client can choose keys that all fall into one shard or bucket. Requests for
/// those keys contend for one lock, and anti-entropy needs more messages for them
/// ([`crate::peers::anti_entropy::version_list`]). Lookups stay fast, because the map inside a
/// shard uses another hash, with a random seed ([`crate::base::hasher`]).
pub fn key_hash(key: &[u8]) -> u64 {
    let mut hash = FNV_OFFSET_BASIS;
    for &byte in key {
        hash = (hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME);
    }
    hash
}

/// Returns the shard of the key with this hash, from 0 to 1,023.
pub fn shard_of(hash: u64) -> usize {
    hash as usize % SHARDS
}

/// Returns the bucket of the key with this hash within its shard, from 0 to 63.
pub fn bucket_of(hash: u64) -> usize {
    (hash >> SHARD_BITS) as usize % BUCKETS
}

/// Returns the number that an entry contributes to the digests, given the hash of its key.
///
/// The number must look random. If it were simply `hash ^ time`, two keys whose times changed in
/// the same bits would cancel each other out.
pub fn entry_digest(hash: u64, version: Version) -> u64 {
    let of_key = splitmix64(hash);
    let with_time = splitmix64(of_key.wrapping_add(version.time));
    splitmix64(with_time.wrapping_add(version.origin))
}

/// Scrambles a number with one step of the generator SplitMix64 (Steele et al., "Fast Splittable
/// Pseudorandom Number Generators", 2014).
pub(super) fn splitmix64(seed: u64) -> u64 {
    Random(seed).next_u64()
}

impl KeyValueStore {
    /// Returns the digest of a shard, which is the XOR of the digests of its buckets.
    pub fn shard_digest(&self, index: usize) -> u64 {
        self.lock(index).digest
    }

    /// Returns the digests of a shard's buckets.
    pub fn bucket_digests(&self, index: usize) -> [u64; BUCKETS] {
        self.lock(index).bucket_digests
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_hash_matches_the_published_fnv1a_test_vectors() {
        assert_eq!(key_hash(b""), 0xcbf2_9ce4_8422_2325);
        assert_eq!(key_hash(b"a"), 0xaf63_dc4c_8601_ec8c);
        assert_eq!(key_hash(b"foobar"), 0x8594_4171_f739_67e8);
    }

    #[test]
    fn splitmix64_matches_the_reference_implementation() {
        // The first outputs of Vigna's splitmix64.c for these two states.
        assert_eq!(splitmix64(0), 0xe220_a839_7b1d_cdaf);
        assert_eq!(splitmix64(1_234_567), 6_457_827_717_110_365_317);
    }

    #[test]
    fn keys_spread_evenly_over_shards() {
        let mut counts = [0u32; SHARDS];
        for number in 0..100 * SHARDS {
            let key = format!("key:{number:012}");
            counts[shard_of(key_hash(key.as_bytes()))] += 1;
        }

        // The mean is 100 and the standard deviation 10, so this allows six standard deviations.
        assert!(counts.iter().all(|count| (40..=160).contains(count)), "{counts:?}");
    }
}
