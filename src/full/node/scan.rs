//! `SCAN` and `KEYS`: listing the keys of one [database](super::databases).
//!
//! These commands name no key to which a prefix could be added. Instead, they walk the store with
//! [`Node::list`], which leaves out the keys of other databases and strips the prefix from the
//! rest. Neither is atomic: other clients keep writing during the walk.

use super::{ConnectionState, Node};
use crate::base::error::{Error, Result};
use crate::base::glob::Matcher;
use crate::base::key_prefix::split_stored_key;

/// The most pattern-matching steps in one `SCAN`, which take 0.1 to 0.2 s. The limit is checked
/// between keys, and a pattern of 1 KiB can take 67 million steps on a single key of 64 KiB.
const SCAN_MATCH_STEPS_MAX: u64 = 20_000_000;

/// The most pattern-matching steps in one `KEYS`, which take about ten seconds. No shard is locked
/// while matching, so only the client that asked has to wait.
const KEYS_MATCH_STEPS_MAX: u64 = 1_000_000_000;

/// A page ends once it has skipped this many entries, or [`ScanOptions::visits`] if that is more.
/// Skipping this many takes about a millisecond. Without a limit, one page of a small database
/// could search the whole store.
const SKIP_LIMIT_MIN: usize = 10_000;

/// The memory that a listed key needs in addition to its own bytes, in the list and in the reply.
const KEY_OVERHEAD_BYTES: usize = 32;

/// One page of a scan.
#[derive(Debug)]
pub struct ScanPage {
    /// The keys, without their database prefix. They are collected instead of streamed, because a
    /// RESP array begins with its length.
    pub keys: Vec<Box<[u8]>>,
    /// The cursor of the next page, or 0 if the scan is complete.
    pub next: u64,
}

/// Where a page of a scan starts, and how much work it may take.
///
/// The page ends when it reaches any of the four limits. It may exceed them a little, because keys
/// that share a cursor value must be on the same page.
#[derive(Clone, Copy, Debug)]
pub struct ScanOptions<'p> {
    /// [`ScanPage::next`] of the previous page, or 0 for the first page.
    pub cursor: u64,
    /// A glob pattern that the keys must match.
    pub pattern: Option<&'p [u8]>,
    /// The limit on the number of the database's keys visited, whether they match or not. A page
    /// also ends once it has skipped that many deleted, expired or other databases' keys, but not
    /// before it has skipped several thousand.
    pub visits: usize,
    /// The limit on the number of keys returned.
    pub found: usize,
    /// The limit on the total size of the keys returned, including some overhead for each.
    pub bytes: usize,
    /// The limit on pattern-matching steps, each of which compares one byte of a key.
    pub comparisons: u64,
}

impl<'p> ScanOptions<'p> {
    /// Returns the options for a `SCAN` that visits about `visits` keys, or fewer if the pattern is
    /// slow to match.
    pub fn scan(cursor: u64, visits: usize, pattern: Option<&'p [u8]>) -> Self {
        ScanOptions {
            cursor,
            pattern,
            visits,
            found: usize::MAX,
            bytes: usize::MAX,
            comparisons: SCAN_MATCH_STEPS_MAX,
        }
    }
}

impl Node {
    /// Executes `KEYS`: returns every key of the client's database that matches `pattern`. Fails if
    /// the keys do not fit into a reply, or if matching takes too long.
    pub fn keys(&self, pattern: &[u8], state: &mut ConnectionState) -> Result<Vec<Box<[u8]>>> {
        let mut options = ScanOptions::scan(0, usize::MAX, Some(pattern));
        options.comparisons = KEYS_MATCH_STEPS_MAX;

        let page = self.list(options, state)?;
        if page.next != 0 {
            return Err(Error::refused(
                "the pattern takes too long with these keys; use SCAN with MATCH",
            ));
        }
        Ok(page.keys)
    }

    /// Waits until the whole store may be read. See
    /// [`DataSession::prepare_scan`](super::mode::DataSession::prepare_scan).
    pub(super) fn prepare_scan(&self, state: &mut ConnectionState) -> Result<u64> {
        let (data_session, mut context) = self.data_session(state);

        // A scan can take seconds, so later writes of the batch must read the clock again.
        context.activity.forget_batch_time();
        data_session.prepare_scan(&mut context)
    }

    /// Returns one page of the keys in the client's database.
    pub fn list(&self, options: ScanOptions, state: &mut ConnectionState) -> Result<ScanPage> {
        let mut page = self.list_stored_keys(options, state)?;

        let (data_session, mut context) = self.data_session(state);
        data_session.drop_expired(&mut context, &mut page.keys)?;

        for key in &mut page.keys {
            let (_database, user_key) = split_stored_key(key);
            if user_key.len() != key.len() {
                *key = user_key.into();
            }
        }
        Ok(page)
    }

    /// Like [`Node::list`], but the keys keep their prefix, and in Raft mode some may have expired.
    pub(super) fn list_stored_keys(
        &self,
        options: ScanOptions,
        state: &mut ConnectionState,
    ) -> Result<ScanPage> {
        let now_ms = self.prepare_scan(state)?;
        let reply_bytes_max = self.configuration.limits.reply_bytes_max;
        let mut matcher = options.pattern.map(Matcher::new);
        let skip_limit = options.visits.max(SKIP_LIMIT_MIN);

        let mut keys = Vec::new();
        let mut bytes = 0;
        let mut visited = 0;
        let mut skipped = 0;
        let mut cursor = options.cursor;
        let mut previous_key_cursor = None;
        loop {
            // The store copies a chunk of keys, so their shard is not locked during matching.
            let count = options.visits.saturating_sub(visited);
            let step = self.store.scan_step(Some(state.database), cursor, count, now_ms);
            let chunk = step.chunk;
            state.dependencies.depend_on_listing(chunk.position);
            visited += chunk.keys.len();
            skipped += step.skipped_entries;

            for (key_cursor, key) in chunk.keys {
                let match_steps = matcher.as_ref().map_or(0, |matcher| matcher.comparisons);
                let is_page_full = keys.len() >= options.found
                    || bytes >= options.bytes
                    || match_steps >= options.comparisons;

                // Never end a page between two keys that have the same cursor value. The next page
                // would start at that value, and so return the earlier key again.
                if is_page_full && previous_key_cursor != Some(key_cursor) {
                    return Ok(ScanPage { keys, next: key_cursor });
                }
                previous_key_cursor = Some(key_cursor);

                let (_database, user_key) = split_stored_key(&key);
                let is_wanted = matcher.as_mut().is_none_or(|matcher| matcher.matches(user_key));
                if !is_wanted {
                    continue;
                }

                bytes += key.len() + KEY_OVERHEAD_BYTES;
                if bytes > reply_bytes_max {
                    return Err(reply_too_long(reply_bytes_max));
                }
                keys.push(key);
            }

            cursor = chunk.next;
            if cursor == 0 || visited >= options.visits || skipped >= skip_limit {
                return Ok(ScanPage { keys, next: cursor });
            }
        }
    }

    /// Returns all keys of database 0 that have a value at `now_ms`. Like [`Node::inspect_record`],
    /// this bypasses the session, and so needs no other node.
    ///
    /// Returns `None` if the keys exceed either limit, or lie among too many other entries.
    pub(crate) fn inspect_keys(
        &self,
        keys_max: usize,
        bytes_max: usize,
        now_ms: u64,
        state: &mut ConnectionState,
    ) -> Option<Vec<Vec<u8>>> {
        state.effect_mut().record_read();

        let mut keys = Vec::new();
        let mut bytes = 0;
        let mut skipped_entries = 0;
        let mut cursor = 0;
        loop {
            let step = self.store.scan_step(Some(0), cursor, keys_max, now_ms);
            state.dependencies.depend_on_listing(step.chunk.position);
            skipped_entries += step.skipped_entries;

            for (_cursor, key) in &step.chunk.keys {
                let (_database, user_key) = split_stored_key(key);
                bytes += user_key.len();
                keys.push(user_key.to_vec());
            }
            if keys.len() > keys_max || bytes > bytes_max || skipped_entries > SKIP_LIMIT_MIN {
                return None;
            }

            cursor = step.chunk.next;
            if cursor == 0 {
                return Some(keys);
            }
        }
    }
}

/// Returns the error for a reply that would be longer than `max` bytes.
pub(crate) fn reply_too_long(max: usize) -> Error {
    Error::refused(format!(
        "reply too long: at most {max} bytes; ask for fewer keys at a time (SCAN)"
    ))
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, HashSet};

    use super::*;
    use crate::base::clock::cluster_time_ms;
    use crate::base::key_prefix::stored_key;
    use crate::command::operation::{Expiry, Operation};
    use crate::config::Configuration;
    use crate::node::flush::FLUSH_STEP_KEYS;
    use crate::store::tests::make_keys_with_shared_cursors;

    /// Runs a scan to its end, and returns its pages.
    fn scan_all_pages(node: &Node, mut options: ScanOptions) -> Vec<ScanPage> {
        let mut state = ConnectionState::default();
        let mut pages = Vec::new();
        loop {
            let page = node.list(options, &mut state).unwrap();
            assert!(page.next == 0 || page.next > options.cursor, "the scan is stuck");

            options.cursor = page.next;
            pages.push(page);
            if options.cursor == 0 {
                return pages;
            }
        }
    }

    #[test]
    fn a_scan_returns_each_key_once_whichever_limit_ends_its_pages() {
        let node = Node::new(Configuration::default());
        node.serving.open();

        let mut state = ConnectionState::default();
        for number in 0..600 {
            for key in [format!("{}:{number}", "long".repeat(200)), format!("short:{number}")] {
                node.execute(&Operation::put(key.as_bytes(), b"v"), &mut state).unwrap();
            }
        }

        let colliding_keys = make_keys_with_shared_cursors("short:");
        for key in &colliding_keys {
            node.execute(&Operation::put(key.as_bytes(), b"v"), &mut state).unwrap();
        }

        let unlimited =
            ScanOptions { comparisons: u64::MAX, ..ScanOptions::scan(0, usize::MAX, None) };
        for limits in [
            // With a limit of one, a page would end between any two keys.
            ScanOptions { visits: 1, ..unlimited },
            ScanOptions { found: 1, ..unlimited },
            ScanOptions { visits: 7, ..unlimited },
            ScanOptions { found: 7, ..unlimited },
            ScanOptions { bytes: 9_000, ..unlimited },
            ScanOptions { comparisons: 1_000, ..unlimited },
        ] {
            for (pattern, numbered_count) in [(None, 1_200), (Some(&b"short:*"[..]), 600)] {
                let expected_count = numbered_count + colliding_keys.len();
                let pages = scan_all_pages(&node, ScanOptions { pattern, ..limits });
                assert!(pages.len() > 1 || pattern.is_none());

                let mut keys = Vec::new();
                for page in pages {
                    // Two keys may share a cursor value, and then stay on one page.
                    assert!(page.keys.len() <= limits.found.saturating_add(1));
                    keys.extend(page.keys);
                }

                let distinct_keys: HashSet<_> = keys.iter().collect();
                assert_eq!(keys.len(), expected_count);
                assert_eq!(distinct_keys.len(), expected_count);
            }
        }
    }

    /// Returns a node that has the keys `0`, `1` and so on in each database, as many as given.
    fn make_node_with_databases(key_counts: &[usize]) -> Node {
        let node = Node::new(Configuration::default());
        node.serving.open();

        let mut state = ConnectionState::default();
        for (database, &key_count) in (0..).zip(key_counts) {
            for number in 0..key_count {
                let key = stored_key(database, number.to_string().as_bytes());
                node.execute(&Operation::put(&key, b"v"), &mut state).unwrap();
            }
        }
        node
    }

    /// Returns the cursor of each key in the store, whatever its database.
    fn list_all_cursors(node: &Node) -> Vec<u64> {
        let mut cursors = Vec::new();
        let mut next = 0;
        loop {
            let chunk = node.store.scan_step(None, next, usize::MAX, 0).chunk;
            cursors.extend(chunk.keys.iter().map(|(cursor, _key)| cursor));

            next = chunk.next;
            if next == 0 {
                return cursors;
            }
        }
    }

    /// Database 0 has keys in nearly every shard, so a page searches all that lies in its range of
    /// cursors. If only the keys of database 0 counted, one page would search the whole store.
    #[test]
    fn a_page_searches_only_a_part_of_a_large_database_beside_its_own() {
        const OWN_KEYS: usize = SKIP_LIMIT_MIN - 1;
        const OTHER_KEYS: usize = 4 * SKIP_LIMIT_MIN;
        // A page has its share of the own keys too, and goes on to the end of a shard.
        const SEARCHED_KEYS_MAX: usize = SKIP_LIMIT_MIN + OWN_KEYS / 3;

        let node = make_node_with_databases(&[OWN_KEYS, OTHER_KEYS]);
        let cursors = list_all_cursors(&node);

        let pages = scan_all_pages(&node, ScanOptions::scan(0, SKIP_LIMIT_MIN, None));

        let mut start = 0;
        for page in &pages {
            let end = if page.next == 0 { u64::MAX } else { page.next };
            let searched = cursors.iter().filter(|&cursor| (start..end).contains(cursor)).count();
            assert!(searched <= SEARCHED_KEYS_MAX, "a page has searched {searched} keys");
            start = end;
        }

        let keys: Vec<_> = pages.iter().flat_map(|page| &page.keys).collect();
        let distinct_keys: HashSet<_> = keys.iter().collect();
        assert_eq!(keys.len(), OWN_KEYS);
        assert_eq!(distinct_keys.len(), OWN_KEYS);

        // `KEYS` has only one page, so the limit must not apply to it.
        let all_keys = node.keys(b"*", &mut ConnectionState::default()).unwrap();
        assert_eq!(all_keys.len(), OWN_KEYS);
    }

    /// A page that ends because it has skipped so many keys is short, but need not be the last.
    #[test]
    fn flushdb_continues_after_a_short_page() {
        const OTHER_KEYS: usize = 2 * SKIP_LIMIT_MIN;

        let node = make_node_with_databases(&[FLUSH_STEP_KEYS - 1, OTHER_KEYS]);
        let pages = scan_all_pages(&node, ScanOptions::scan(0, FLUSH_STEP_KEYS, None));
        assert!(pages.len() > 1, "the first page must be short");

        node.flush_database(&mut ConnectionState::default()).unwrap();

        assert_eq!(node.databases(), BTreeMap::from([(0, [0, 0]), (1, [OTHER_KEYS, 0])]));
    }

    /// A Raft node without a leader keeps an expired value for as long as the outage lasts.
    #[test]
    fn an_expired_value_is_not_listed_although_it_is_still_stored() {
        const TTL_MS: i64 = 3_600_000;

        let node = Node::new(Configuration::default());
        node.serving.open();
        let mut state = ConnectionState::default();
        node.execute(&Operation::set(b"k", b"v", Expiry::After(TTL_MS)), &mut state).unwrap();

        let now_ms = cluster_time_ms();
        let later_ms = now_ms + 2 * TTL_MS as u64;
        assert_eq!(node.inspect_keys(1, 1, now_ms, &mut state).unwrap().len(), 1);
        assert_eq!(node.inspect_keys(1, 1, later_ms, &mut state).unwrap().len(), 0);
    }
}
