//! Decides how long a refused request, or a refused pipeline, moves from server to server.
//!
//! Node A has just been cut off from nodes B and C. A holds a request for three seconds, in case a
//! leader turns up, and only then refuses it. With a time limit alone, the client would give up
//! without having asked B or C. With one round alone, it would give up within milliseconds when all
//! three refuse during an election. So the client goes on until it has tried every address *and*
//! [`FAILOVER_TIMEOUT`] has passed.
//!
//! A transaction never moves, and a client with one address returns a refusal at once. This module
//! is only about refusals: [`Client::request`] handles a server that does not reply.

use std::thread;
use std::time::{Duration, Instant};

use super::{Client, SetupTime, tolerate_refusal};
use crate::base::error::Result;

/// How long the client keeps returning to servers that have refused a request. This outlasts a Raft
/// election, which takes a second or two.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(3);

/// The pause after every server has refused a request, so that clients do not flood a cluster that
/// is electing a leader.
pub(super) const FAILOVER_PAUSE: Duration = Duration::from_millis(20);

/// The progress of one request or pipeline through the client's addresses.
pub(super) struct Failover {
    started_at: Instant,
    /// The client's count of address changes before the first attempt.
    earlier_address_changes: u64,
    refusal_count: usize,
}

impl Client {
    /// Begins a failover at the current address.
    pub(super) fn begin_failover(&self) -> Failover {
        Failover {
            started_at: Instant::now(),
            earlier_address_changes: self.address_changes,
            refusal_count: 0,
        }
    }

    /// Returns whether the client has another address, and no transaction that ties it to this one.
    pub(super) fn can_fail_over(&self) -> bool {
        self.addresses.len() > 1 && !self.session.is_in_transaction()
    }

    /// Returns whether a request that the current server has refused may go to another one.
    pub(super) fn can_reroute(&self, failover: &Failover) -> bool {
        if !self.can_fail_over() {
            return false;
        }

        // The client visits its addresses in a circle, so each change leads to a new one until the
        // circle is complete. An address that accepts no connection counts as tried too.
        let tried_count = 1 + self.address_changes - failover.earlier_address_changes;
        let has_untried_address = tried_count < self.addresses.len() as u64;
        let has_time_left = failover.started_at.elapsed() < FAILOVER_TIMEOUT;
        has_untried_address || has_time_left
    }

    /// Leaves a server that has refused a request, and connects to the next one.
    pub(super) fn reroute(&mut self, failover: &mut Failover, setup_time: SetupTime) -> Result<()> {
        failover.refusal_count += 1;
        let has_ended_round = failover.refusal_count.is_multiple_of(self.addresses.len());
        if has_ended_round {
            thread::sleep(FAILOVER_PAUSE);
        }

        self.select_next_address();
        tolerate_refusal(self.reconnect(setup_time))?;
        Ok(())
    }
}
