//! Two kinds of random numbers: unpredictable ones for ids, and reproducible ones from a seed.
//!
//! Two nodes that start at the same moment must get different ids, so they use [`random_id`]. A
//! simulation that finds a bug must be able to replay it, so it uses [`Random`].

use std::hash::{BuildHasher, RandomState};
use std::time::{SystemTime, UNIX_EPOCH};

use crate::base::types::{RUN_ID_MAX, RunId};

/// The number of low bits of a [`RunId`] that are random.
const RUN_ID_RANDOM_BITS: u32 = 22;

/// Returns a random number that is never 0, because some formats use 0 for "no node".
///
/// `std` has no random number generator. But it seeds [`RandomState`] from the operating system,
/// so hashing anything with a new `RandomState` gives an unpredictable result.
pub fn random_id() -> u64 {
    RandomState::new().hash_one(SystemTime::now()).max(1)
}

/// Generates the id for a new run of a node's process.
///
/// The high bits hold the wall-clock time in milliseconds, so a later run gets a greater id as long
/// as the clock is correct, except when those bits wrap around in 2039. The low bits are random.
pub fn new_run_id() -> RunId {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let time_bits = (since_epoch.as_millis() as u64) << RUN_ID_RANDOM_BITS;
    let random_bits = random_id() >> (u64::BITS - RUN_ID_RANDOM_BITS);
    (time_bits | random_bits) & RUN_ID_MAX
}

/// A pseudorandom number generator: `Random(seed)` always yields the same sequence.
///
/// The algorithm is SplitMix64 (Steele et al., "Fast Splittable Pseudorandom Number Generators",
/// 2014). It is not suitable for secrets.
#[derive(Clone, Debug, Default)]
pub struct Random(pub u64);

impl Random {
    /// Returns the next number of the sequence.
    pub fn next_u64(&mut self) -> u64 {
        // The state is just a counter. The randomness comes from scrambling its bits.
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);

        let mut bits = self.0;
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        bits ^ (bits >> 31)
    }

    /// Returns a number in `0..bound`. Panics if `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.next_u64() % bound
    }

    /// Returns `true` with a probability of 1 in `n`.
    pub fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_random_ids_differ() {
        assert_ne!(random_id(), random_id());
    }
}
