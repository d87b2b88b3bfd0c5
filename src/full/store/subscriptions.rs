//! Waiting for a key to change.
//!
//! An HTTP client asks for `name` as soon as it differs from the version that the client has, which
//! is known as *long polling*. The connection's thread subscribes to the key, reads it, and sleeps
//! on the subscription's [`Latch`] if it found nothing new.
//!
//! The order matters. If the thread read first, a write between the read and the subscription would
//! wake no one, and the client would wait although the key has changed.
//!
//! The store never changes an entry in place. So the two functions that account for an entry that
//! enters or leaves the map, `Shard::put` and `Shard::account_removal`, also open the latch. No
//! kind of change can be forgotten this way.

use super::KeyValueStore;
use super::digest::SHARDS;
use super::shard::Shard;
use crate::base::locks::Latch;

impl KeyValueStore {
    /// Returns a latch that opens when the key next changes. Call this *before* reading the key.
    ///
    /// The latch may also open without a change, for example after a write whose condition did not
    /// hold. So read the key again, and subscribe again if necessary.
    pub fn subscribe(&self, key: &[u8]) -> Latch {
        let (hash, mut shard) = self.lock_key(key);

        // Drop the latches whose subscribers have all given up. Their keys may never change.
        shard.subscribers.retain(|_, latch| latch.other_handles() > 0);

        shard.subscribers.entry(hash).or_default().clone()
    }

    /// Opens the latches of all current subscribers, for a shutdown, and returns those latches.
    pub fn wake_subscribers(&self) -> Vec<Latch> {
        let mut opened = Vec::new();
        for index in 0..SHARDS {
            let subscribers = std::mem::take(&mut self.lock(index).subscribers);
            for latch in subscribers.into_values() {
                latch.open();
                opened.push(latch);
            }
        }
        opened
    }
}

impl Shard {
    /// Wakes the readers that wait for a change of the key with this hash. Usually there are none.
    #[inline]
    pub(super) fn notify_subscribers(&mut self, hash: u64) {
        if !self.subscribers.is_empty() {
            self.open_latch(hash);
        }
    }

    #[cold]
    fn open_latch(&mut self, hash: u64) {
        if let Some(latch) = self.subscribers.remove(&hash) {
            latch.open();
        }
    }
}
