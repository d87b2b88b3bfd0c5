//! Last writer wins: how a record from a peer or from the log enters the store, in eventual mode.
//!
//! Node A has `name` at version 9 when B's record of version 8 arrives. A keeps its own entry, and
//! logs nothing. B does the opposite with A's record, so both end up with version 9.
//!
//! A merge takes the steps of a client's write, except that the record brings its version along.
//! So nothing is evaluated or stamped, and the versions are compared instead.

use super::expiry_update::EncodedUpdate;
use super::record::{Entry, Record};
use super::{KeyValueStore, WriteOutcome};
use crate::base::types::LogPosition;

impl KeyValueStore {
    /// Merges a full record. If its version is larger than the stored one, it is passed to `append`
    /// and stored. Otherwise, nothing changes.
    pub fn merge(
        &self,
        record: &Record,
        append: impl FnOnce(&[u8]) -> LogPosition,
    ) -> WriteOutcome {
        // 1. Lock.
        let mut locked = self.lock_for_write(record.key);

        // 2. Compare. An equal version is the same write, which has arrived again.
        if locked.version().is_some_and(|stored| stored >= record.version) {
            return WriteOutcome { won: false, position: locked.position() };
        }

        // 3. Append.
        let entry = Entry::replacing(locked.take_old_entry(), record);
        let position = append(entry.bytes());
        locked.set_position(position);

        // 4. Store, and unlock. Always keep a tombstone, because an older value may still arrive.
        let keeps_tombstones = true;
        locked.store(entry, keeps_tombstones);
        WriteOutcome { won: true, position }
    }

    /// Like [`KeyValueStore::merge`], but also accepts an [expiry update](super::expiry_update).
    ///
    /// Returns `None` if the store lacks the value that an expiry update refers to. Nothing has
    /// changed then, and the caller must get the full record or try again later.
    pub fn merge_update(
        &self,
        update: &EncodedUpdate,
        append: impl FnOnce(&[u8]) -> LogPosition,
    ) -> Option<WriteOutcome> {
        let record = &update.record;
        if !update.is_expiry_update {
            return Some(self.merge(record, append));
        }

        let mut locked = self.lock_for_write(record.key);

        // An update that is not newer loses, even if it was made for another value.
        if locked.version()? >= record.version {
            return Some(WriteOutcome { won: false, position: locked.position() });
        }

        // The update carries only a hash of its value, so the store must have that very value.
        if !update.refers_to(locked.current()?.value) {
            return None;
        }

        let entry = locked.take_old_entry()?.with_expiry(record.version, record.expiry_ms);

        // Log the update as it has arrived. Making one from the entry would hash the value again.
        let mut encoded = Vec::new();
        update.encode(&mut encoded);
        let position = append(&encoded);
        locked.set_position(position);

        let keeps_tombstones = true;
        locked.store(entry, keeps_tombstones);
        Some(WriteOutcome { won: true, position })
    }
}
