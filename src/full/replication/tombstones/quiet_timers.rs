//! The timers that tell the tombstone collector when to stop waiting for a node that may turn up.
//!
//! Node A restarts in memory and knows no other node. B may still remember A, hold a value that A
//! is about to delete, and be on its way to dial A again. No message will ever say that there is no
//! such B, so A waits for a *quiet period* before it concludes that it is alone. In the same way,
//! it waits for a quiet period before it concludes that a removed node has nothing left to hand off
//! ([`super`]).
//!
//! The timers count ticks of the maintenance thread instead of reading a clock. While the process
//! is suspended no node can reach it, so that time must not count as silence.

use std::collections::BTreeMap;

use crate::base::types::NodeId;
use crate::peers::members::list::MemberList;

/// How long a node waits to be dialed before it concludes that it is alone, or that a handoff is
/// over.
///
/// If this node's machine lost power, a peer's idle link notices within about 10 s: a heartbeat is
/// due within 5 s, and times out after another 5 s. The link then dials each of this node's
/// addresses in turn, and may wait 5 s at one that is silent. The period leaves a wide margin on
/// top of that, because waiting too long only costs memory, whereas a period that is too short
/// brings deleted keys back.
pub(super) const QUIET_PERIOD_SECS: u64 = 90;

/// For how long this node has been alone, and for how long each removed node has been silent.
///
/// The timers describe the member list, so use them only while that is locked.
#[derive(Debug, Default)]
pub(super) struct QuietTimers {
    alone_secs: u64,
    /// For the nodes in [`MemberList::handoffs`], the seconds since the ban or their last batch. A
    /// node that was banned after the last tick is not here yet.
    silent_secs: BTreeMap<NodeId, u64>,
}

impl QuietTimers {
    /// Advances the timers by one second.
    pub(super) fn tick(&mut self, members: &MemberList) {
        if members.is_alone() {
            self.alone_secs += 1;
        } else {
            self.alone_secs = 0;
        }

        self.silent_secs.retain(|id, _| members.handoffs.contains(id));
        for id in &members.handoffs {
            *self.silent_secs.entry(*id).or_default() += 1;
        }
    }

    /// Starts the wait for unknown nodes over.
    pub(super) fn restart_alone_timer(&mut self) {
        self.alone_secs = 0;
    }

    /// Records that the removed node `sender` has handed off a batch. More may follow, so this node
    /// must not conclude that it is alone either.
    pub(super) fn record_handoff_batch(&mut self, sender: NodeId) {
        self.silent_secs.insert(sender, 0);
        self.restart_alone_timer();
    }

    /// Returns whether this node is alone, and has been for the whole quiet period.
    pub(super) fn has_stayed_alone(&self, members: &MemberList) -> bool {
        members.is_alone() && self.alone_secs >= QUIET_PERIOD_SECS
    }

    /// Returns whether a removed node may still be handing off its data.
    pub(super) fn has_active_handoff(&self, members: &MemberList) -> bool {
        for id in &members.handoffs {
            let silent_secs = self.silent_secs.get(id).copied().unwrap_or(0);
            if silent_secs < QUIET_PERIOD_SECS {
                return true;
            }
        }
        false
    }
}
