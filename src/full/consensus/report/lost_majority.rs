//! What a node that has lost its majority says in its log, and what it keeps out of it.
//!
//! Nodes B and C lose their disks, and come back empty. The links of node A find new nodes at the
//! voters' addresses, for which the usual remedy is `PEER FORGET`. But a removal needs a majority
//! too. So A leaves that advice out, and logs the way out that does work.

use log::warn;

use super::unavailable::Refusals;
use crate::base::reason::{Cause, Reason};
use crate::consensus::driver::Driver;

/// The warning waits for this many election timeouts without a leader. A shorter outage is normal
/// while the nodes of a cluster are being started.
const TIMEOUTS_BEFORE_WARNING: u64 = 3;

/// Logs the way out once for each outage.
#[derive(Default)]
pub(crate) struct LostMajorityWarning {
    /// The start of the last outage that was logged.
    logged_outage_ms: Option<u64>,
}

impl LostMajorityWarning {
    pub(crate) fn log_if_due(&mut self, driver: &Driver, refusals: &Refusals) {
        let outage_ms = driver.inspect_replica(|replica| {
            let since_ms = replica.leaderless_since_ms();
            let due_ms = since_ms + TIMEOUTS_BEFORE_WARNING * replica.election_timeout_ms();
            let is_long_outage = replica.leader().is_none() && replica.now_ms() >= due_ms;
            is_long_outage.then_some(since_ms)
        });

        let is_new_outage = outage_ms.is_some() && outage_ms != self.logged_outage_ms;
        if is_new_outage && refusals.has_lost_majority() {
            self.logged_outage_ms = outage_ms;
            warn!("{}", refusals.advise_operator(refusals.unavailable_reason()));
        }
    }
}

/// Replaces a link's advice to run `PEER FORGET` with a pointer to `/readyz`, if this node has lost
/// its majority.
pub(crate) fn without_futile_advice(reason: Reason, refusals: &Refusals) -> Reason {
    if reason.cause() == Cause::MemberReplaced && refusals.has_lost_majority() {
        return reason.with_advice("see /readyz");
    }
    reason
}
