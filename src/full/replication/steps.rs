//! What `--verbose` says about a write in eventual mode: see [`crate::base::steps`].
//!
//! ```text
//! on A:  stored "name"
//! on B:  received "name" from A
//! on A:  B has acknowledged "name"
//! ```
//!
//! A batch of several records, as in a catch-up, gets one line with their number.
//!
//! The lines about a batch come from decoding it a second time, and looking its keys up. That
//! happens only for the few lines that are shown, and keeps all bookkeeping out of the merge.

use super::ReplicationManager;
use crate::base::clock::cluster_time_ms;
use crate::base::steps::{has_budget, is_worth_preparing, quote_key, show};
use crate::base::types::Timestamp;
use crate::command::operation::Change;
use crate::peers::link::status::PeerHandle;
use crate::store::KeyValueStore;
use crate::store::expiry_update::{EncodedUpdate, decode_log};
use crate::store::record::Record;

/// Logs a client's write. Call this while the key is locked. Otherwise a link could log a peer's
/// acknowledgment of the write first.
#[inline(always)]
pub(super) fn show_change(key: &[u8], change: &Change) {
    if !has_budget() {
        return;
    }

    match change {
        Change::Value { .. } => show_client_write("stored", key),
        Change::Expiry(_) => show_client_write("changed the expiry of", key),
        Change::Deleted => show_client_write("deleted", key),
        Change::Unchanged => {}
    }
}

/// Like [`show_change`], for the records of a transaction.
pub(super) fn show_transaction(records: &[Record]) {
    for record in records {
        if !has_budget() {
            return;
        }
        let verb = if record.value.is_some() { "stored" } else { "deleted" };
        show_client_write(verb, record.key);
    }
}

#[cold]
#[inline(never)]
fn show_client_write(verb: &str, key: &[u8]) {
    show(|| format!("{verb} {}", quote_key(key)));
}

/// Logs a batch that `peer` has merged. The keys in `missing_values` are left out: the batch had
/// only their new expiry, and the peer lacks the value to which that belongs.
pub(super) fn show_acknowledged(
    manager: &ReplicationManager,
    peer: &PeerHandle,
    batch: &[u8],
    missing_values: &[Vec<u8>],
) {
    if !is_worth_preparing() {
        return;
    }

    let mut writes = find_news(batch, manager.tombstones.last_report().stable_watermark);
    writes.retain(|write| !missing_values.iter().any(|key| key == write.record.key));
    if !writes.is_empty() {
        show(|| format!("{} has acknowledged {}", peer.address(), describe_writes(&writes)));
    }
}

/// A peer's batch, and how it compared with the store just before it was merged.
pub(super) struct ReceivedBatch<'a> {
    writes: Vec<EncodedUpdate<'a>>,
    /// The values that are newer than a different value in the store.
    replacements: Vec<Record<'a>>,
    /// How many records are older than those in the store, and so lose the conflict.
    outdated_count: usize,
}

impl<'a> ReceivedBatch<'a> {
    /// Compares a batch that is about to be merged. Returns `None` if it will get no line.
    pub(super) fn compare(manager: &ReplicationManager, batch: &'a [u8]) -> Option<Self> {
        if !is_worth_preparing() {
            return None;
        }
        let writes = find_news(batch, manager.tombstones.last_report().stable_watermark);
        if writes.is_empty() {
            return None;
        }

        let mut replacements = Vec::new();
        let mut outdated_count = 0;
        for write in &writes {
            manager.store.with_entry(write.record.key, |entry| {
                let Some(entry) = entry else { return };
                let stored = entry.record();

                if stored.version > write.record.version {
                    outdated_count += 1;
                } else if has_other_value(write, &stored) {
                    replacements.push(write.record);
                }
            });
        }
        Some(ReceivedBatch { writes, replacements, outdated_count })
    }

    /// Tells of the batch, after it has been merged into `store`.
    pub(super) fn show(&self, store: &KeyValueStore, sender: &str) {
        show(|| {
            let writes = describe_writes(&self.writes);
            format!("received {writes} from {sender}{}", self.describe_conflicts(store))
        });
    }

    fn describe_conflicts(&self, store: &KeyValueStore) -> String {
        // A client's write may have come between the comparison and the merge, and have won.
        let has_won = |record: &&Record| store.version(record.key) == Some(record.version);
        let replaced_count = self.replacements.iter().filter(has_won).count();
        let is_single_write = self.writes.len() == 1;

        let mut text = String::new();
        if replaced_count > 0 && is_single_write {
            text += ", which replaced an older value";
        } else if replaced_count > 0 {
            text += &format!("; {replaced_count} replaced an older value");
        }

        if self.outdated_count > 0 && is_single_write {
            text += ", but kept the newer version that was here";
        } else if self.outdated_count > 0 {
            text += &format!("; {} lost to a newer version", self.outdated_count);
        }
        text
    }
}

/// Returns whether both `write` and the `stored` record have a value, and the two differ.
fn has_other_value(write: &EncodedUpdate, stored: &Record) -> bool {
    let has_new_value = write.record.value.is_some() && !write.is_expiry_update;
    let has_old_value = stored.live_version(cluster_time_ms()).is_some();
    has_new_value && has_old_value && write.record.value != stored.value
}

/// Returns the records of `batch` that deserve a line. That leaves out deletes and expired values
/// at or below `stable_watermark`, the time up to which every member has seen all writes.
///
/// The nodes drop such a record at different moments, so anti-entropy may send it back to a node
/// that has just dropped it. An idle cluster would then report a write that no client has made.
fn find_news(batch: &[u8], stable_watermark: Timestamp) -> Vec<EncodedUpdate<'_>> {
    let now_ms = cluster_time_ms();

    let mut news = Vec::new();
    for write in decode_log(batch).map_while(Result::ok) {
        let is_live = write.record.live_version(now_ms).is_some();
        if is_live || write.record.version.time > stable_watermark {
            news.push(write);
        }
    }
    news
}

/// Names a single write, and only counts several.
fn describe_writes(writes: &[EncodedUpdate]) -> String {
    let [write] = writes else { return format!("{} writes", writes.len()) };

    let key = quote_key(write.record.key);
    if write.is_expiry_update {
        format!("the new expiry of {key}")
    } else if write.record.value.is_none() {
        format!("the delete of {key}")
    } else {
        key
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::version::Version;

    /// Real nodes send a dropped record back only if a round happens to run at that moment.
    #[test]
    fn a_delete_or_an_expired_value_that_every_member_has_seen_is_no_news() {
        const STABLE_WATERMARK: Timestamp = 100;
        const LONG_AGO_MS: u64 = 1;

        for (time, value, expiry_ms, is_news) in [
            (STABLE_WATERMARK, None, None, false),
            (STABLE_WATERMARK, Some("expired"), Some(LONG_AGO_MS), false),
            // A node that joins has not seen this value.
            (STABLE_WATERMARK, Some("live"), None, true),
            (STABLE_WATERMARK + 1, None, None, true),
        ] {
            let version = Version { time, origin: 1 };
            let record = Record { version, key: b"k", value: value.map(str::as_bytes), expiry_ms };
            let mut batch = Vec::new();
            record.encode(&mut batch);

            let news = find_news(&batch, STABLE_WATERMARK);

            assert_eq!(news.len() == 1, is_news, "{record:?}");
        }
    }
}
