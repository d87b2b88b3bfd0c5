//! Removes expired values in eventual mode.
//!
//! A session expires at noon on nodes A and B. Each removes its own copy, so nothing is logged or
//! sent. But node C may have been offline since before the session was written, and hold an older
//! value that never expires. So an expired value leaves a tombstone, as a delete does.

use super::ReplicationManager;

impl ReplicationManager {
    /// Removes the values of one shard that have expired, and returns their number.
    pub fn expire(&self, shard: usize) -> usize {
        if !self.expires_values() {
            return 0;
        }

        let now_ms = self.host.clock().now_ms();
        let mut count = 0;
        for key in self.store.expired(shard, now_ms) {
            // The store checks the expiry again, since a client may have just rewritten the key.
            if self.store.expire(&key, now_ms, || self.keeps_tombstones()) {
                count += 1;
            }
        }
        count
    }

    /// Returns whether this node may remove expired values now. After a restart, a node with
    /// members first checks its clock against theirs, since a wrong clock would delete live data.
    pub fn expires_values(&self) -> bool {
        !self.has_members() || self.host.clock().is_confirmed()
    }
}
