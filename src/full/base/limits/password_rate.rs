//! Slows down password guessing: an address gets three quick attempts, and then one per second.
//!
//! Suppose that an attacker opens a hundred connections and sends a different guess on each.
//! Delaying the reply to a wrong password would not help, because the delays would overlap. So once
//! an address has failed, each attempt from it must reserve a turn, and waits for that turn
//! *before* its password is checked. The turns form one schedule per address, which works like the
//! token bucket in [`crate::base::log_limiter`].
//!
//! # Shared addresses
//!
//! Behind a proxy, all clients have the same address. One client that keeps retrying an outdated
//! password must not lock out the others, so there are two exceptions:
//!
//! - A correct password clears the schedule of its address.
//! - A wrong password that was seen recently needs no turn. Repeating it is not a new guess.
//!
//! # What is left out
//!
//! An attacker with many addresses gets the full rate for each of them. While the table of
//! addresses is full, further addresses are not limited at all.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use log::warn;

use crate::base::locks::lock;
use crate::base::log_limiter::LogLimiter;
use crate::base::metrics;

/// How much of its address's schedule each attempt uses up.
const ATTEMPT_INTERVAL: Duration = Duration::from_secs(1);

/// An attempt may run this far ahead of the schedule, which allows three attempts at once.
const BURST_WINDOW: Duration = Duration::from_secs(2);

/// An attempt that would have to wait longer than this is refused at once. It is less than the 5 s
/// that a link waits for a reply, so a peer gets an error instead of a timeout.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// The minimum time between two warnings about wrong passwords.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// How many addresses are tracked at most, which bounds the memory that an attacker can use up.
const ADDRESSES_MAX: usize = 4_096;

/// How many different wrong passwords are remembered.
const WRONG_PASSWORDS_MAX: usize = 256;

/// Limits the rate of authentication attempts from addresses that have sent a wrong password.
///
/// For each attempt, call [`reserve_attempt`](Self::reserve_attempt), wait as long as it says,
/// check the password, and then record the outcome.
pub struct AuthRateLimiter {
    /// For each tracked address, the time up to which its schedule is booked.
    next_free: Mutex<HashMap<IpAddr, Instant>>,
    /// Hashes of the recent wrong passwords, oldest first. If both locks are needed, this one is
    /// taken before `next_free`.
    recent_wrong_hashes: Mutex<VecDeque<u64>>,
    /// Has a random key, so that a client cannot craft a new guess with the hash of an old one.
    hasher: RandomState,
    log_limiter: LogLimiter,

    /// The number of wrong passwords since the node started.
    pub failed: AtomicU64,
    /// The number of attempts that had to wait, or were refused without being checked.
    pub delayed: AtomicU64,
}

impl Default for AuthRateLimiter {
    fn default() -> Self {
        AuthRateLimiter {
            next_free: Mutex::default(),
            recent_wrong_hashes: Mutex::default(),
            hasher: RandomState::new(),
            log_limiter: LogLimiter::new(1, LOG_INTERVAL),
            failed: AtomicU64::new(0),
            delayed: AtomicU64::new(0),
        }
    }
}

impl AuthRateLimiter {
    /// Reserves a turn for an attempt, and returns how long to wait before checking the password.
    /// Returns `None` if too many attempts are already waiting, and this one must be refused.
    pub fn reserve_attempt(&self, address: IpAddr, password: &[u8]) -> Option<Duration> {
        let hash = self.hasher.hash_one(password);
        let is_repeat = lock(&self.recent_wrong_hashes).contains(&hash);
        if is_repeat {
            return Some(Duration::ZERO);
        }

        let wait = self.reserve_turn(address, Instant::now());
        if wait != Some(Duration::ZERO) {
            metrics::add(&self.delayed, 1);
        }
        wait
    }

    fn reserve_turn(&self, address: IpAddr, now: Instant) -> Option<Duration> {
        let mut schedules = lock(&self.next_free);
        let Some(next_free) = schedules.get_mut(&rate_limit_key(address)) else {
            // No failure is on record for this address.
            return Some(Duration::ZERO);
        };

        let wait = next_free.saturating_duration_since(now + BURST_WINDOW);
        if wait > WAIT_MAX {
            return None;
        }

        *next_free = now.max(*next_free) + ATTEMPT_INTERVAL;
        Some(wait)
    }

    /// Records a correct password, which lifts the limit on its address.
    pub fn record_success(&self, address: IpAddr) {
        lock(&self.next_free).remove(&rate_limit_key(address));
    }

    /// Records a wrong password. Unless it is a repeat, its address is limited from now on.
    pub fn record_failure(&self, address: IpAddr, password: &[u8]) {
        metrics::add(&self.failed, 1);

        let hash = self.hasher.hash_one(password);
        let mut recent_hashes = lock(&self.recent_wrong_hashes);
        if !recent_hashes.contains(&hash) {
            recent_hashes.push_back(hash);
            if recent_hashes.len() > WRONG_PASSWORDS_MAX {
                recent_hashes.pop_front();
            }
            self.start_tracking(address, Instant::now());
        }
        drop(recent_hashes);

        if let Some(suppressed) = self.log_limiter.try_acquire() {
            warn!(
                "wrong passwords from {address}{suppressed}; after three different wrong \
                 passwords, an address is limited to one attempt per second"
            );
        }
    }

    /// Starts a schedule for an address, with the attempt that just failed as its first turn. If
    /// the address already has a schedule, that attempt was booked when it was reserved.
    fn start_tracking(&self, address: IpAddr, now: Instant) {
        let mut schedules = lock(&self.next_free);

        // Make room by forgetting the addresses whose turns are all in the past.
        if schedules.len() >= ADDRESSES_MAX {
            schedules.retain(|_, next_free| *next_free > now);
        }

        if schedules.len() < ADDRESSES_MAX {
            schedules.entry(rate_limit_key(address)).or_insert(now + ATTEMPT_INTERVAL);
        }
    }
}

/// Returns the address under which attempts are counted. For IPv6 this is the /64 prefix, because
/// a single host can usually choose any address within it.
fn rate_limit_key(address: IpAddr) -> IpAddr {
    // `to_canonical` turns an IPv4-mapped address, such as `::ffff:1.2.3.4`, back into IPv4.
    match address.to_canonical() {
        IpAddr::V4(address) => IpAddr::V4(address),
        IpAddr::V6(address) => {
            let [a, b, c, d, ..] = address.segments();
            IpAddr::V6(Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NO_WAIT: Option<Duration> = Some(Duration::ZERO);

    fn address(number: u32) -> IpAddr {
        IpAddr::V4(number.into())
    }

    fn wait_secs(seconds: u64) -> Option<Duration> {
        Some(Duration::from_secs(seconds))
    }

    #[test]
    fn after_three_attempts_an_address_gets_one_per_second() {
        let limiter = AuthRateLimiter::default();
        let guesser = address(1);
        let start = Instant::now();

        assert_eq!(limiter.reserve_turn(guesser, start), NO_WAIT);
        limiter.start_tracking(guesser, start);

        for expected in [NO_WAIT, NO_WAIT, wait_secs(1), wait_secs(2), wait_secs(3), None, None] {
            assert_eq!(limiter.reserve_turn(guesser, start), expected);
        }
        assert_eq!(limiter.reserve_turn(address(2), start), NO_WAIT, "others are not affected");

        let later = start + Duration::from_secs(4);
        assert_eq!(limiter.reserve_turn(guesser, later), NO_WAIT);
        assert_eq!(limiter.reserve_turn(guesser, later), wait_secs(1));

        // A correct password lifts the limit.
        limiter.record_success(guesser);
        assert_eq!(limiter.reserve_turn(guesser, later), NO_WAIT);
    }

    #[test]
    fn a_recent_wrong_password_can_be_repeated_without_waiting() {
        let limiter = AuthRateLimiter::default();
        for _ in 0..100 {
            limiter.record_failure(address(1), b"old");
        }
        for _ in 0..100 {
            assert_eq!(limiter.reserve_attempt(address(1), b"old"), NO_WAIT);
        }

        // Once newer wrong passwords have evicted it, it counts as a guess again.
        for number in 0..WRONG_PASSWORDS_MAX {
            limiter.record_failure(address(2), &[number as u8, 1]);
        }
        for _ in 0..3 {
            limiter.reserve_attempt(address(1), b"old");
        }
        assert_ne!(limiter.reserve_attempt(address(1), b"old"), NO_WAIT);
    }

    #[test]
    fn the_address_table_is_bounded_and_evicts_expired_entries() {
        let limiter = AuthRateLimiter::default();
        let start = Instant::now();

        for number in 0..ADDRESSES_MAX as u32 + 100 {
            limiter.start_tracking(address(number), start);
        }
        assert_eq!(lock(&limiter.next_free).len(), ADDRESSES_MAX);

        limiter.start_tracking(address(u32::MAX), start + ATTEMPT_INTERVAL);
        assert_eq!(lock(&limiter.next_free).len(), 1);
    }

    #[test]
    fn an_ipv6_prefix_counts_as_one_address() {
        fn key(text: &str) -> IpAddr {
            rate_limit_key(text.parse().unwrap())
        }

        assert_eq!(key("2001:db8::1"), key("2001:db8:0:0:ffff::9"));
        assert_ne!(key("2001:db8::1"), key("2001:db8:0:1::1"));
        assert_eq!(key("::ffff:1.2.3.4"), IpAddr::from([1, 2, 3, 4]));
    }
}
