//! Decides how many keys an export lists and reads at once.
//!
//! Each round trip takes time, so a thousand small values should share one. But a thousand values
//! of a megabyte each would fill the memory of both the server and the export. Earlier values say
//! nothing about the next ones. So the export lists a *page* of keys, asks for the sizes of their
//! values, and then reads and writes one *group* of values at a time.
//!
//! A Redis that may evict keys needs smaller groups:
//!
//! - Replies count towards its `maxmemory` until they are sent. Asking for a hundred large values
//!   at once would make it evict the very keys that are being exported.
//! - It may close a connection whose replies exceed a limit, such as `maxmemory-clients`. `INFO`
//!   does not show that limit, so a group stays small however much memory is free.
//!
//! ## What is left out
//!
//! A value can grow after its size was read.

use super::pages::{PAGE_KEYS_MAX, SHORT_PAGE_KEYS};
use crate::base::error::Result;
use crate::client::{Client, Response};

/// A group with more keys than this is *crowded*, and has a lower limit on its bytes.
const ORDINARY_GROUP_KEYS_MAX: usize = 100;

/// Only a single value may exceed this size. The group is in the memory of both the server and the
/// export, and sending this much takes far longer than a round trip.
const GROUP_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// The limit for a crowded group. Adding keys to such a group saves few round trips, and is not
/// worth the risk of exceeding a limit that Redis has on its replies.
const CROWDED_GROUP_BYTES_MAX: u64 = 256 * 1024;

/// How many bytes to ask a cache for even if it is full. Redis has a buffer of this size for each
/// client anyway.
const CACHE_GROUP_BYTES_MIN: u64 = 16 * 1024;

/// How many bytes to ask a cache for at most. Larger groups would save few round trips.
const CACHE_GROUP_BYTES_MAX: u64 = 1024 * 1024;

/// One group may take the free memory divided by this. Redis needs more memory for a reply than
/// its length, and other clients need some too.
const FREE_MEMORY_DIVISOR: u64 = 4;

/// About how many bytes the requests and replies for one key take, apart from the key and its
/// value.
const OVERHEAD_BYTES_PER_KEY: u64 = 128;

/// The limits for one page and its groups.
pub(super) struct ReadLimits {
    pub(super) page_keys_max: usize,
    /// The limit for a group of up to [`ORDINARY_GROUP_KEYS_MAX`] keys.
    group_bytes_max: u64,
    /// The limit for a group with more keys.
    crowded_group_bytes_max: u64,
}

impl ReadLimits {
    /// `room_before_eviction` is the server's free memory, or `None` if it never evicts.
    pub(super) fn new(room_before_eviction: Option<u64>) -> ReadLimits {
        let Some(free_bytes) = room_before_eviction else {
            return ReadLimits {
                page_keys_max: PAGE_KEYS_MAX,
                group_bytes_max: GROUP_BYTES_MAX,
                crowded_group_bytes_max: CROWDED_GROUP_BYTES_MAX,
            };
        };

        let usable_bytes = free_bytes / FREE_MEMORY_DIVISOR;
        let is_short_of_memory = usable_bytes < CACHE_GROUP_BYTES_MAX;
        let group_bytes_max = usable_bytes.clamp(CACHE_GROUP_BYTES_MIN, CACHE_GROUP_BYTES_MAX);
        ReadLimits {
            // A list of keys is a reply too.
            page_keys_max: if is_short_of_memory { SHORT_PAGE_KEYS } else { PAGE_KEYS_MAX },
            group_bytes_max,
            crowded_group_bytes_max: group_bytes_max,
        }
    }

    /// Splits the `keys` of a page into the groups in which to read their values.
    pub(super) fn split_page<'a>(
        &self,
        client: &mut Client,
        keys: &'a [Vec<u8>],
    ) -> Result<Vec<&'a [Vec<u8>]>> {
        if keys.len() <= 1 {
            return Ok(vec![keys]);
        }

        let requests: Vec<Vec<&[u8]>> = keys.iter().map(|key| vec![b"STRLEN", &key[..]]).collect();
        let lengths = client.pipeline(&requests)?;
        Ok(self.split_by_length(keys, &lengths))
    }

    /// `lengths` has the reply to `STRLEN` for each key.
    fn split_by_length<'a>(&self, keys: &'a [Vec<u8>], lengths: &[Response]) -> Vec<&'a [Vec<u8>]> {
        let mut groups = Vec::new();
        let mut group_start = 0;
        let mut group_bytes: u64 = 0;
        for (index, length) in lengths.iter().enumerate() {
            let value_bytes = match length {
                Response::Integer(bytes @ 0..) => bytes.unsigned_abs(),
                // A key that is not a string gets the same short error when it is read.
                Response::Error(code, _) if code == "WRONGTYPE" => 0,
                // A value of unknown size may be large, so it counts as a whole crowded group. That
                // allows 15 such values within `GROUP_BYTES_MAX`, and one at a time from a cache.
                _ => self.crowded_group_bytes_max,
            };
            let bytes = OVERHEAD_BYTES_PER_KEY + keys[index].len() as u64 + value_bytes;

            let group_len = index - group_start;
            let is_crowded = group_len >= ORDINARY_GROUP_KEYS_MAX;
            let bytes_max =
                if is_crowded { self.crowded_group_bytes_max } else { self.group_bytes_max };
            if group_len > 0 && group_bytes.saturating_add(bytes) > bytes_max {
                groups.push(&keys[group_start..index]);
                group_start = index;
                group_bytes = 0;
            }
            group_bytes += bytes;
        }

        groups.push(&keys[group_start..]);
        groups
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMALL: Response = Response::Integer(10);
    const MEDIUM: Response = Response::Integer(40_000);
    const LARGE: Response = Response::Integer(1_000_000);

    fn count_keys_per_group(limits: &ReadLimits, lengths: &[Response]) -> Vec<usize> {
        let keys = vec![b"key".to_vec(); lengths.len()];
        limits.split_by_length(&keys, lengths).iter().map(|group| group.len()).collect()
    }

    #[test]
    fn only_values_that_are_known_to_be_small_share_a_group_of_more_than_a_hundred() {
        let limits = ReadLimits::new(None);
        let small_then_medium = [vec![SMALL; 750], vec![MEDIUM; 250]].concat();
        let unknown = vec![Response::Error("NOPERM".into(), "no".into()); 150];

        assert_eq!(count_keys_per_group(&limits, &vec![SMALL; 1_000]), [1_000]);
        assert_eq!(count_keys_per_group(&limits, &small_then_medium), [753, 100, 100, 47]);
        assert_eq!(count_keys_per_group(&limits, &unknown), [15; 10]);
    }

    #[test]
    fn large_values_end_a_group_early_and_a_huge_one_is_read_alone() {
        const HUGE: Response = Response::Integer(i64::MAX);
        let limits = ReadLimits::new(None);

        assert_eq!(count_keys_per_group(&limits, &vec![LARGE; 10]), [4, 4, 2]);
        assert_eq!(count_keys_per_group(&limits, &[HUGE, HUGE, SMALL, SMALL, HUGE]), [1, 1, 2, 1]);
    }

    #[test]
    fn a_full_cache_gets_short_pages_and_sends_each_large_value_by_itself() {
        let limits = ReadLimits::new(Some(0));

        assert_eq!(limits.page_keys_max, SHORT_PAGE_KEYS);
        assert_eq!(count_keys_per_group(&limits, &[SMALL, SMALL, LARGE, SMALL]), [2, 1, 1]);
    }

    #[test]
    fn a_group_is_charged_for_its_keys_too_and_may_be_exactly_full() {
        const KEY_BYTES: u64 = 1_000;
        const FITTING_BYTES: u64 = GROUP_BYTES_MAX / 2 - KEY_BYTES - OVERHEAD_BYTES_PER_KEY;
        let keys = vec![vec![b'k'; KEY_BYTES as usize]; 2];

        for (second_bytes, group_count) in [(FITTING_BYTES, 1), (FITTING_BYTES + 1, 2)] {
            let lengths = [FITTING_BYTES, second_bytes].map(|len| Response::Integer(len as i64));

            let groups = ReadLimits::new(None).split_by_length(&keys, &lengths);

            assert_eq!(groups.len(), group_count);
        }
    }

    #[test]
    fn a_crowded_group_has_a_lower_limit_only_on_a_server_that_never_evicts() {
        // With its key, each of these counts as 1 KiB.
        let lengths = vec![Response::Integer(893); 1_100];

        for (room, expected) in [
            (None, &[256, 256, 256, 256, 76][..]),
            (Some(u64::MAX), &[1_024, 76]),
            (Some(2 * 1024 * 1024), &[512, 512, 76]),
            (Some(800 * 1024), &[200, 200, 200, 200, 200, 100]),
        ] {
            assert_eq!(count_keys_per_group(&ReadLimits::new(room), &lengths), expected);
        }
    }

    #[test]
    fn a_cache_with_room_still_sends_a_large_or_unknown_value_by_itself() {
        let limits = ReadLimits::new(Some(u64::MAX));
        let unknown = vec![Response::Error("NOPERM".into(), "no".into()); 3];
        let lists = vec![Response::Error("WRONGTYPE".into(), "no".into()); 3];

        assert_eq!(limits.page_keys_max, PAGE_KEYS_MAX);
        assert_eq!(count_keys_per_group(&limits, &[LARGE, LARGE]), [1, 1]);
        assert_eq!(count_keys_per_group(&limits, &unknown), [1, 1, 1]);
        assert_eq!(count_keys_per_group(&limits, &lists), [3]);
    }
}
