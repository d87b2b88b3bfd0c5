//! How much memory the Raft log may take.
//!
//! A node with `--max-memory 64MiB` runs on a small machine, which has no room for several times
//! that much log. Nor would such a log be of much use: once a follower has missed more bytes than
//! the store can hold, a state transfer sends less. So the log that a leader keeps for a slow
//! follower is at most as large as the store, and the ordinary budget shrinks in proportion.
//!
//! The ordinary budget also limits a leader's unapplied entries. If those could fill the whole
//! log, each entry would be dropped as soon as it is applied. A follower that is only one message
//! behind would then need a state transfer.

use crate::base::numbers::saturating_usize;
use crate::config::Configuration;
use crate::raft::compaction::{CATCH_UP_FACTOR, RETAINED_LOG_BYTES};

/// A state transfer is never cheap, because it compares the stores and ends with a snapshot. So
/// even a tiny store keeps enough log to spare a restarted follower the transfer.
const RETAINED_LOG_BYTES_MIN: usize = 8 * 1024 * 1024;

/// Returns the size up to which a node keeps applied entries in memory.
pub(crate) fn retained_log_bytes(configuration: &Configuration) -> usize {
    let has_memory_limit = configuration.memory_bytes_max > 0;
    if !has_memory_limit {
        return RETAINED_LOG_BYTES;
    }

    let store_bytes = saturating_usize(configuration.memory_bytes_max);
    (store_bytes / CATCH_UP_FACTOR).clamp(RETAINED_LOG_BYTES_MIN, RETAINED_LOG_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_budget_is_a_quarter_of_the_memory_limit_between_8_and_64_mib() {
        const MIB: u64 = 1024 * 1024;

        for (limit_mib, budget_mib) in [(0, 64), (1, 8), (128, 32), (256, 64), (100_000, 64)] {
            let configuration =
                Configuration { memory_bytes_max: limit_mib * MIB, ..Configuration::default() };

            assert_eq!(retained_log_bytes(&configuration) as u64, budget_mib * MIB);
        }
    }
}
