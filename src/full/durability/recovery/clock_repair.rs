//! Repairs records whose timestamps lie in the future because a clock was wrong.
//!
//! Node A's clock jumps a day ahead for two seconds, and A accepts a write. A hybrid logical clock
//! never runs backwards, so for the next 24 hours all of A's writes carry tomorrow's date, and its
//! peers reject them. Restarting A does not help, because its clock resumes from the newest record.
//!
//! Starting with `--restamp` does help. Every record that is more than `--max-clock-skew` ahead of
//! the machine's clock, tombstones included, gets a new version with the current time. The old
//! versions would win again at the next startup, so a snapshot replaces all files before any client
//! is served.
//!
//! # Limits
//!
//! - The true time of such a write is unknown. With its new timestamp, it overrides every earlier
//!   write to the same key on other nodes.
//! - If several nodes have such records, all must be stopped before the first one is restamped. A
//!   running node would send the old versions back. Even then, if two nodes have different values
//!   for a key, the one that is restamped last wins, whichever value is newer. So the manual
//!   merges their data first, on a node that accepts any timestamp, and exports the result.
//! - To a clock that is behind, correct records also seem to lie in the future. That is why the
//!   repair is never automatic, and why it is refused if the clock is obviously wrong.

use log::warn;

use super::inspection::Recovered;
use crate::base::error::{Error, Result};
use crate::base::random::new_run_id;
use crate::base::types::{Timestamp, timestamp_from_millis, timestamp_to_millis};
use crate::config::Configuration;
use crate::store::KeyValueStore;
use crate::store::digest::SHARDS;
use crate::store::version::{Version, max_timestamp_within};

/// 1 January 2025, which is before this program was written. A clock that shows an earlier time is
/// wrong: without a battery, it may start at 1970 or at the date of its firmware.
const EARLIEST_PLAUSIBLE_TIME_MS: u64 = 1_735_689_600_000;

/// Looks for records that are more than `--max-clock-skew` ahead of `now_ms`.
///
/// Without `--restamp`, this only logs a warning. With it, the records get a new version in
/// `store`, and `recovered` is marked as needing a snapshot.
pub fn check_future_timestamps(
    store: &KeyValueStore,
    recovered: &mut Recovered,
    now_ms: u64,
    configuration: &Configuration,
) -> Result<()> {
    if configuration.restamp && now_ms < EARLIEST_PLAUSIBLE_TIME_MS {
        return Err(Error::Fatal(
            "this machine's clock shows a date before 2025, and --restamp would assign that time \
             to all records; correct the clock (NTP) and restart"
                .into(),
        ));
    }

    let skew_max = configuration.replication.clock_skew_max;
    let limit = max_timestamp_within(now_ms, skew_max);
    if recovered.max_timestamp <= limit {
        return Ok(());
    }

    let mut future_count: usize = 0;
    let mut max_valid_timestamp: Timestamp = 0;
    for shard in 0..SHARDS {
        store.for_each_in_shard(shard, |entry| {
            let timestamp = entry.version().timestamp();
            if timestamp > limit {
                future_count += 1;
            } else {
                max_valid_timestamp = max_valid_timestamp.max(timestamp);
            }
        });
    }

    let size = store.size();
    let total_count = size.keys + size.tombstones;
    let seconds_ahead = (timestamp_to_millis(recovered.max_timestamp) - now_ms) / 1_000;
    let finding = format!(
        "{future_count} of {total_count} records have timestamps up to {seconds_ahead} s ahead of \
         this machine's clock"
    );
    if !configuration.restamp {
        warn!(
            "{finding}, and --max-clock-skew is {} s. If this clock is behind, correct it (NTP). \
             Otherwise, a clock was ahead when the records were written. If this node has no \
             peers, stop it, copy its directory, and start it once with --restamp. For a cluster, \
             see 'Timestamps in the future' in the manual",
            skew_max.as_secs()
        );
        return Ok(());
    }

    // A fresh run id keeps the new version distinct from any that another node assigns.
    let version = Version::from_timestamp(timestamp_from_millis(now_ms), new_run_id());
    store.restamp_after(limit, version);
    recovered.max_timestamp = max_valid_timestamp.max(version.timestamp());
    recovered.needs_snapshot = true;

    warn!(
        "--restamp: {finding}. They now have the current time, and override earlier writes to the \
         same keys on other nodes. If another node has such records too, keep the clients stopped, \
         and see 'Timestamps in the future' in the manual"
    );
    Ok(())
}
