//! The keys and versions in one bucket, which are the leaves of the anti-entropy tree.
//!
//! With ten million keys, a bucket holds about 150, and its list fits in one short reply. But the
//! hash that assigns keys to buckets must be the same on every node, so it has no secret
//! ([`crate::store::digest`]). A client could choose keys that all fall into one bucket, whose list
//! would then be as long as the store.
//!
//! Long lists are therefore sent in pages, which bounds the size of a reply. A page holds the
//! smallest keys after a cursor, and its last key is the cursor for the next page (keyset
//! pagination). That stays correct while clients add and delete keys.
//!
//! # What is left out
//!
//! Pages do not bound the memory of the node that runs the round. It queues a copy of every key
//! that the peer lacks in the range of a page, or in a bucket that is empty on the peer. If all
//! keys fall into one bucket, that can be every key of the store, though none of the values.

use std::collections::{BTreeMap, HashMap};

use crate::base::error::{Error, Result};
use crate::base::hasher::KeyHashBuilder;
use crate::store::KeyValueStore;
use crate::store::digest::{BUCKETS, bucket_of, key_hash};
use crate::store::version::Version;

/// The size limit for a bucket's first page. Many first pages are requested together.
const FIRST_PAGE_BYTES_MAX: usize = 1024 * 1024;

/// The size limit for a later page, which is requested alone.
const LATER_PAGE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The size of an encoded entry without its key: the key's length, and the version.
pub(super) const ENTRY_OVERHEAD_BYTES: usize = 4 + 8 + 8;

/// A position in the list of one bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketCursor {
    /// The index of the shard, below [`crate::store::digest::SHARDS`].
    pub shard: usize,
    /// The index of the bucket in its shard, below [`BUCKETS`].
    pub bucket: usize,
    /// The last key of the previous page, or `None` for the first page.
    pub after: Option<Box<[u8]>>,
}

/// One page of a bucket's keys and versions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionPage {
    /// The entries, each encoded as `key_len u32 | key | time u64 | origin u64`.
    pub bytes: Vec<u8>,
    /// The largest key of this page, if another page follows.
    pub last: Option<Box<[u8]>>,
}

impl BucketCursor {
    /// Returns whether the cursor is at the start of its bucket.
    pub fn is_first_page(&self) -> bool {
        self.after.is_none()
    }

    /// Returns the size limit for the page that starts here.
    pub fn bytes_max(&self) -> usize {
        if self.is_first_page() { FIRST_PAGE_BYTES_MAX } else { LATER_PAGE_BYTES_MAX }
    }

    /// Returns whether `key` sorts into the page that starts here and ends with the key `last`, or
    /// at the end of the bucket if that is `None`.
    pub fn covers(&self, key: &[u8], last: Option<&[u8]>) -> bool {
        let is_after_start = self.after.as_deref().is_none_or(|after| key > after);
        is_after_start && last.is_none_or(|last| key <= last)
    }
}

/// Caches the lists of all buckets of one shard.
///
/// The store has no index by bucket, so listing one bucket means scanning its whole shard. A round
/// usually needs several buckets of the same shard in a row, and with this cache they share a scan.
#[derive(Debug, Default)]
pub struct VersionCache {
    shard: usize,
    /// The shard's digest just before the scan. The lists are valid while it stays the same.
    digest: u64,
    /// The encoded list of each bucket, or `None` if it does not fit in a first page. Empty until
    /// the first scan.
    lists: Vec<Option<Vec<u8>>>,
}

impl VersionCache {
    /// Returns the page at `cursor`, as the reply to `PEER VERSIONS`. It has at most `bytes_max`
    /// bytes, unless a single entry is longer than that.
    pub fn reply(
        &mut self,
        store: &KeyValueStore,
        cursor: &BucketCursor,
        bytes_max: usize,
    ) -> VersionPage {
        if let Some(list) = self.whole_list(store, cursor)
            && list.len() <= bytes_max
        {
            return VersionPage { bytes: list.into(), last: None };
        }

        scan_page(store, cursor, bytes_max)
    }

    /// Visits every key and version of the bucket after `cursor`, in no particular order.
    pub fn for_each(
        &mut self,
        store: &KeyValueStore,
        cursor: &BucketCursor,
        mut visit: impl FnMut(&[u8], Version),
    ) {
        let Some(mut list) = self.whole_list(store, cursor) else {
            scan_bucket(store, cursor, visit);
            return;
        };

        while let Some((key, version)) = decode_entry(&mut list) {
            visit(key, version);
        }
    }

    /// Returns the bucket's encoded list, if the cursor is at its start and it fits in one page.
    fn whole_list(&mut self, store: &KeyValueStore, cursor: &BucketCursor) -> Option<&[u8]> {
        if !cursor.is_first_page() {
            return None;
        }

        let shard = cursor.shard;
        let digest = store.shard_digest(shard);
        let is_valid = !self.lists.is_empty() && self.shard == shard && self.digest == digest;
        if !is_valid {
            *self = VersionCache { shard, digest, lists: scan_shard(store, shard) };
        }

        self.lists[cursor.bucket].as_deref()
    }
}

/// Encodes the list of each bucket of a shard, and gives up on those that exceed a first page.
fn scan_shard(store: &KeyValueStore, shard: usize) -> Vec<Option<Vec<u8>>> {
    let mut lists = vec![Some(Vec::new()); BUCKETS];

    store.for_each_in_shard(shard, |entry| {
        let bucket = bucket_of(key_hash(entry.key()));
        let Some(list) = &mut lists[bucket] else { return };

        encode_entry(entry.key(), entry.version(), list);
        if list.len() > FIRST_PAGE_BYTES_MAX {
            lists[bucket] = None;
        }
    });

    lists
}

/// Builds a page from the smallest keys after `cursor`: as many as fit, and at least one.
///
/// The scan yields keys in no order, and the whole bucket may be too large to sort. So this keeps
/// the smallest keys seen so far, and evicts the largest whenever the page overflows.
fn scan_page(store: &KeyValueStore, cursor: &BucketCursor, bytes_max: usize) -> VersionPage {
    let mut entries: BTreeMap<Box<[u8]>, Version> = BTreeMap::new();
    let mut page_bytes = 0;
    let mut has_overflowed = false;

    scan_bucket(store, cursor, |key, version| {
        // After an eviction, the page's last key must not grow again, even if a short key would
        // fit. The next page starts after that key, and would skip the evicted one.
        if has_overflowed && entries.last_key_value().is_some_and(|(last, _)| key > &**last) {
            return;
        }

        entries.insert(key.into(), version);
        page_bytes += key.len() + ENTRY_OVERHEAD_BYTES;

        while page_bytes > bytes_max && entries.len() > 1 {
            has_overflowed = true;
            if let Some((evicted, _)) = entries.pop_last() {
                page_bytes -= evicted.len() + ENTRY_OVERHEAD_BYTES;
            }
        }
    });

    let mut bytes = Vec::with_capacity(page_bytes);
    for (key, version) in &entries {
        encode_entry(key, *version, &mut bytes);
    }

    let last = if has_overflowed { entries.into_keys().next_back() } else { None };
    VersionPage { bytes, last }
}

/// Visits the keys and versions of the bucket after `cursor`, by scanning its whole shard.
fn scan_bucket(
    store: &KeyValueStore,
    cursor: &BucketCursor,
    mut visit: impl FnMut(&[u8], Version),
) {
    store.for_each_in_shard(cursor.shard, |entry| {
        let key = entry.key();
        if cursor.covers(key, None) && bucket_of(key_hash(key)) == cursor.bucket {
            visit(key, entry.version());
        }
    });
}

/// Decodes the entries of a page.
pub fn parse(mut bytes: &[u8]) -> Result<HashMap<&[u8], Version, KeyHashBuilder>> {
    let mut versions = HashMap::with_hasher(KeyHashBuilder::default());

    while !bytes.is_empty() {
        let Some((key, version)) = decode_entry(&mut bytes) else {
            return Err(Error::Corrupt("the peer sent a truncated page of versions".into()));
        };
        versions.insert(key, version);
    }

    Ok(versions)
}

fn encode_entry(key: &[u8], version: Version, out: &mut Vec<u8>) {
    out.reserve(key.len() + ENTRY_OVERHEAD_BYTES);
    out.extend_from_slice(&(key.len() as u32).to_le_bytes());
    out.extend_from_slice(key);
    out.extend_from_slice(&version.time.to_le_bytes());
    out.extend_from_slice(&version.origin.to_le_bytes());
}

/// Decodes the first entry of `bytes`, and advances past it. Returns `None` if there is no complete
/// entry.
fn decode_entry<'a>(bytes: &mut &'a [u8]) -> Option<(&'a [u8], Version)> {
    let (key_len, rest) = bytes.split_first_chunk()?;
    let (key, rest) = rest.split_at_checked(u32::from_le_bytes(*key_len) as usize)?;
    let (time, rest) = rest.split_first_chunk()?;
    let (origin, rest) = rest.split_first_chunk()?;
    *bytes = rest;

    let version = Version { time: u64::from_le_bytes(*time), origin: u64::from_le_bytes(*origin) };
    Some((key, version))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::store::digest::shard_of;
    use crate::store::record::Record;
    use crate::store::tests::make_keys_in_one_bucket;

    fn store_with(keys: &[Vec<u8>]) -> KeyValueStore {
        let store = KeyValueStore::new();
        for (index, key) in keys.iter().enumerate() {
            let version = Version { time: index as u64 + 1, origin: 1 };
            store.merge(&Record { version, key, value: Some(b"v"), expiry_ms: None }, |_| 0);
        }
        store
    }

    /// Returns a cursor at the start of each bucket that holds one of the keys.
    fn buckets_of(keys: &[Vec<u8>]) -> Vec<BucketCursor> {
        let mut cursors = Vec::new();
        for key in keys {
            let hash = key_hash(key);
            let cursor =
                BucketCursor { shard: shard_of(hash), bucket: bucket_of(hash), after: None };
            if !cursors.contains(&cursor) {
                cursors.push(cursor);
            }
        }
        cursors
    }

    fn entries_of(page: &VersionPage) -> Vec<(Vec<u8>, Version)> {
        let versions = parse(&page.bytes).expect("a valid page");
        versions.into_iter().map(|(key, version)| (key.to_vec(), version)).collect()
    }

    proptest! {
        #[test]
        fn pages_are_bounded_and_add_up_to_the_whole_list(
            mut keys in prop::collection::vec(prop::collection::vec(any::<u8>(), 1..30), 0..5),
            in_one_bucket in prop::sample::subsequence(make_keys_in_one_bucket(50, 0), 1..20),
            bytes_max in 1usize..200,
        ) {
            // Random keys hardly ever share a bucket, so they would need no second page.
            keys.extend(in_one_bucket);
            let store = store_with(&keys);

            for mut cursor in buckets_of(&keys) {
                let whole = VersionCache::default().reply(&store, &cursor, usize::MAX);
                prop_assert_eq!(&whole.last, &None);

                let mut joined = Vec::new();
                loop {
                    let page = scan_page(&store, &cursor, bytes_max);
                    let entries = entries_of(&page);
                    prop_assert!(page.bytes.len() <= bytes_max || entries.len() == 1);
                    for (key, _) in &entries {
                        prop_assert!(cursor.covers(key, page.last.as_deref()));
                    }
                    joined.extend(entries);

                    let Some(last) = page.last else { break };
                    cursor.after = Some(last);
                }

                let mut expected = entries_of(&whole);
                expected.sort();
                joined.sort();
                prop_assert_eq!(joined, expected);
            }
        }
    }
}
