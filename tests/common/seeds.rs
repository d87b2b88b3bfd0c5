//! Randomness for tests. Setting the environment variable `SEED` repeats a test's random choices.

use kvstore::internals::base::Random;

/// Returns the value of `SEED`, or `default` if the variable is not set.
pub fn seed_or(default: u64) -> u64 {
    match std::env::var("SEED") {
        Ok(seed) => seed.parse().expect("SEED must be a number"),
        Err(_) => default,
    }
}

/// Returns a random element of `choices`, which must not be empty.
pub fn pick<T: Copy>(random: &mut Random, choices: &[T]) -> T {
    let index = random.below(choices.len() as u64);
    choices[index as usize]
}
