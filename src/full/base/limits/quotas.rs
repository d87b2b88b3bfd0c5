//! A limit that many connections share, enforced by evicting the one that uses the most.
//!
//! Suppose that the quota for unread replies is 100 MB. Connection A uses 30 MB, B uses 60 MB, and
//! now C needs 20 MB. Refusing C would punish the wrong client, so B is closed instead.
//!
//! Among connections that use the same amount, the oldest is evicted. A quota can therefore also
//! limit a *number* of connections: each uses 1, and a new one evicts the oldest.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use log::warn;

use crate::base::locks::lock;
use crate::base::log_limiter::LogLimiter;
use crate::base::metrics;

/// Identifies an entry within one quota. Ids only increase, so a smaller one is older.
type QuotaEntryId = u64;

type QuotaEntries = BTreeMap<QuotaEntryId, QuotaEntry>;

/// A shared limit, and how much of it each connection uses.
///
/// Invariant: whenever `entries` is unlocked, the amounts in it add up to at most `max`.
pub struct Quota {
    max: u64,
    entries: Mutex<QuotaEntries>,
    next_id: AtomicU64,

    /// The warning to log when a connection is evicted.
    eviction_message: String,
    log_limiter: LogLimiter,
    /// The number of connections evicted since the node started.
    pub closed: AtomicU64,
}

struct QuotaEntry {
    amount: u64,
    /// Lets another connection's thread close this connection.
    socket: Arc<TcpStream>,
}

/// One connection's use of a [`Quota`]. Dropping the guard releases the amount.
pub struct QuotaGuard {
    id: QuotaEntryId,
    quota: Arc<Quota>,
    /// When the guard was acquired.
    pub since: Instant,
}

impl Quota {
    pub(super) fn new(max: u64, eviction_message: impl Into<String>) -> Arc<Self> {
        Arc::new(Quota {
            max,
            entries: Mutex::default(),
            next_id: AtomicU64::new(0),
            eviction_message: eviction_message.into(),
            log_limiter: LogLimiter::default(),
            closed: AtomicU64::new(0),
        })
    }

    /// Returns the total amount that all connections use.
    pub fn used(&self) -> u64 {
        total_amount(&lock(&self.entries))
    }

    /// Registers a connection that uses `amount`, and evicts connections until the total fits. That
    /// may evict the new connection itself, which [`QuotaGuard::was_closed`] then reports.
    pub fn acquire(self: &Arc<Self>, socket: &Arc<TcpStream>, amount: u64) -> QuotaGuard {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        lock(&self.entries).insert(id, QuotaEntry { amount: 0, socket: Arc::clone(socket) });

        let guard = QuotaGuard { id, quota: Arc::clone(self), since: Instant::now() };
        guard.set(amount);
        guard
    }

    /// Closes the connection that uses the most, even if the quota is not exceeded. Returns `false`
    /// if there is no connection to close.
    pub fn evict_largest(&self) -> bool {
        self.evict_one(&mut lock(&self.entries), None)
    }

    /// Removes the largest entry, and closes its connection. Returns `false` if there is none.
    ///
    /// If that entry is the `caller`'s own, its socket stays open, so that the caller can still
    /// tell its client why it is being disconnected.
    fn evict_one(&self, entries: &mut QuotaEntries, caller: Option<QuotaEntryId>) -> bool {
        let largest = entries.iter().max_by_key(|&(&id, entry)| (entry.amount, Reverse(id)));
        let Some((&victim_id, victim)) = largest else {
            return false;
        };

        if caller != Some(victim_id) {
            // This makes the victim's thread return from any read or write, and clean up. An error
            // here means that the connection is already closed.
            let _ = victim.socket.shutdown(Shutdown::Both);
        }
        entries.remove(&victim_id);

        metrics::add(&self.closed, 1);
        if let Some(suppressed) = self.log_limiter.try_acquire() {
            warn!("{}{suppressed}", self.eviction_message);
        }
        true
    }
}

fn total_amount(entries: &QuotaEntries) -> u64 {
    entries.values().map(|entry| entry.amount).sum()
}

impl QuotaGuard {
    /// Changes the amount that this connection uses, and evicts connections until the total fits.
    ///
    /// Returns `false` if this connection has been evicted, by this call or earlier. The caller
    /// must then close it.
    pub fn set(&self, amount: u64) -> bool {
        let mut entries = lock(&self.quota.entries);
        if let Some(entry) = entries.get_mut(&self.id) {
            entry.amount = amount;
        }

        // Each round removes an entry, and an empty table always fits.
        while total_amount(&entries) > self.quota.max {
            self.quota.evict_one(&mut entries, Some(self.id));
        }

        entries.contains_key(&self.id)
    }

    /// Whether this connection has been evicted.
    pub fn was_closed(&self) -> bool {
        !lock(&self.quota.entries).contains_key(&self.id)
    }
}

impl Drop for QuotaGuard {
    fn drop(&mut self) {
        lock(&self.quota.entries).remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::limits::ClientLimits;
    use std::io::Read;
    use std::net::TcpListener;

    /// Both ends of a loopback connection.
    struct SocketPair {
        client: TcpStream,
        server: Arc<TcpStream>,
    }

    fn connect() -> SocketPair {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (server, _) = listener.accept().unwrap();
        SocketPair { client, server: Arc::new(server) }
    }

    #[test]
    fn a_new_unauthenticated_connection_evicts_the_oldest() {
        // Half of five connections, rounded down, may be unauthenticated.
        let quota = ClientLimits::new(5, 0).unauthenticated;
        let mut sockets = [connect(), connect(), connect(), connect()];

        let first = quota.acquire(&sockets[0].server, 1);
        let second = quota.acquire(&sockets[1].server, 1);
        let third = quota.acquire(&sockets[2].server, 1);
        assert!(first.was_closed());
        assert!(!second.was_closed());
        assert!(!third.was_closed());
        assert_eq!(sockets[0].client.read(&mut [0]).unwrap(), 0, "the client sees the close");

        // Dropping a guard makes room, so the next connection evicts nothing.
        drop(second);
        let fourth = quota.acquire(&sockets[3].server, 1);
        assert_eq!(quota.used(), 2);
        assert_eq!(metrics::read(&quota.closed), 1);

        drop([first, third, fourth]);
        assert_eq!(quota.used(), 0);
        assert!(!quota.evict_largest());
    }

    #[test]
    fn the_connection_that_uses_the_most_is_evicted() {
        let quota = ClientLimits::new(1, 100).replies;
        let sockets = connect();
        let small = quota.acquire(&sockets.server, 0);
        let large = quota.acquire(&sockets.server, 0);
        let latest = quota.acquire(&sockets.server, 0);

        // The third amount exceeds the quota. `large` is evicted, and finds out on its next call.
        assert!(small.set(30));
        assert!(large.set(60));
        assert!(latest.set(20));
        assert_eq!(quota.used(), 50);
        assert_eq!(metrics::read(&quota.closed), 1);
        assert!(!large.set(1));

        // A connection that becomes the largest evicts itself.
        assert!(!latest.set(80));
        assert_eq!(quota.used(), 30);

        assert!(small.set(10));
        assert_eq!(quota.used(), 10);

        drop([small, large, latest]);
        assert_eq!(quota.used(), 0);
    }
}
