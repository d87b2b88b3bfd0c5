//! Counts refused peers, and logs them without flooding the log.
//!
//! A node that was started with the wrong `--cluster` redials about once a second, and is refused
//! for the same reason every time. The operator needs to read that reason only once.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use log::warn;

use crate::base::limits::escape_text;
use crate::base::locks::lock;
use crate::base::log_limiter::LogLimiter;
use crate::base::metrics;

/// How many addresses have their last refusal remembered. A peer can claim any address, so this
/// needs a limit. When it is reached, all are forgotten, and their refusals are logged once more.
const ADDRESSES_MAX: usize = 64;

/// For how long a dial in another version of the protocol counts. This is longer than the longest
/// pause between two dials, which is 5 s.
const OTHER_VERSION_TIMEOUT: Duration = Duration::from_secs(6);

/// The peers that this node has refused.
#[derive(Default)]
pub struct RefusedPeers {
    /// The reason that was last logged for each address.
    logged_reasons: Mutex<BTreeMap<String, String>>,
    log_limiter: LogLimiter,
    /// When a node last dialed in another version of the protocol, and what to tell the operator.
    other_version: Mutex<Option<(Instant, String)>>,
    /// The number of refusals since the process started, whether they were logged or not.
    pub count: AtomicU64,
}

impl RefusedPeers {
    /// Counts a refusal, and logs it unless it repeats the last one logged for this address.
    pub fn record(&self, address: &str, reason: &str) {
        metrics::add(&self.count, 1);

        let address = escape_text(address);
        let mut logged_reasons = lock(&self.logged_reasons);
        if logged_reasons.get(&address).is_some_and(|logged| logged == reason) {
            return;
        }

        // A refusal that the rate limit suppresses is not remembered, so a later one is logged.
        let Some(suppressed) = self.log_limiter.try_acquire() else { return };
        warn!("refused the peer '{address}': {reason}{suppressed}");

        if logged_reasons.len() >= ADDRESSES_MAX {
            logged_reasons.clear();
        }
        logged_reasons.insert(address, reason.into());
    }

    pub(crate) fn record_other_version(&self, reason: String) {
        *lock(&self.other_version) = Some((Instant::now(), reason));
    }

    /// Returns what to tell the operator, if a node keeps dialing in another version.
    pub(crate) fn other_version(&self) -> Option<String> {
        let (dialed_at, reason) = lock(&self.other_version).clone()?;
        (dialed_at.elapsed() < OTHER_VERSION_TIMEOUT).then_some(reason)
    }

    /// Forgets the last refusal of a peer that has now been accepted, so the next one is logged.
    pub fn forget(&self, address: &str) {
        lock(&self.logged_reasons).remove(&escape_text(address));
    }
}
