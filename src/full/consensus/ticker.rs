//! The [`Ticker`] is the thread `raft`, which does whatever no message triggers. It owns what that
//! thread remembers from one tick to the next. No other thread sees that state, so it has no lock.
//!
//! The replica acts only when it is called. If the leader dies, no message arrives to say so, and a
//! thread has to notice that the election timeout has passed. Likewise, an fsync that hangs returns
//! no error. The ticker notices that too, and has the replica step down (the failed-disk rule). On
//! each tick, it also starts the links that the membership calls for, and promotes a learner that
//! has caught up.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use super::driver::Driver;
use super::links::Links;
use super::report::lost_majority::LostMajorityWarning;
use super::report::replacement::warn_of_replaced_voters;
use super::report::unavailable::Refusals;
use super::{member_changes, wal_format};
use crate::base::types::{Index, LogPosition, NodeId};
use crate::config::FsyncPolicy;
use crate::durability::disk::stall::SAMPLE_GAP_MAX;
use crate::peers::identity::LinkId;
use crate::peers::link::status::PeerHandle;
use crate::raft::Replica;

/// The longest that the thread `raft` sleeps. Its checks of the disk and the links have no timer of
/// their own.
const TICK_INTERVAL_MAX: Duration = Duration::from_millis(100);

/// How long records may wait without the disk making any progress, before it counts as failed.
pub(super) const DISK_STALL_TIMEOUT_MS: u64 = 5_000;

/// The state of the thread `raft`.
pub(super) struct Ticker {
    driver: Arc<Driver>,
    links: Arc<Links>,
    refusals: Arc<Refusals>,
    fsync_policy: FsyncPolicy,
    /// The last commit index that this thread has appended to the WAL.
    recorded_commit_index: Index,
    disk_progress: DiskProgress,
    /// The voters of which the operator has been told that a new node has their address.
    replaced_voters: BTreeSet<NodeId>,
    lost_majority_warning: LostMajorityWarning,
}

/// What the last tick has seen of the disk.
#[derive(Debug, Default)]
struct DiskProgress {
    durable_position: LogPosition,
    sampled_at_ms: u64,
    /// How long records have waited without any progress, while this process was running.
    waited: Duration,
}

impl Ticker {
    pub(super) fn new(
        driver: Arc<Driver>,
        links: Arc<Links>,
        refusals: Arc<Refusals>,
        fsync_policy: FsyncPolicy,
    ) -> Self {
        Ticker {
            driver,
            links,
            refusals,
            fsync_policy,
            recorded_commit_index: 0,
            disk_progress: DiskProgress::default(),
            replaced_voters: BTreeSet::new(),
            lost_majority_warning: LostMajorityWarning::default(),
        }
    }

    /// Ticks until the node stops. `start_link` spawns the thread of a link.
    pub(super) fn run(&mut self, start_link: impl Fn(LinkId) -> io::Result<Arc<PeerHandle>>) {
        while !self.driver.threads().is_cancelled() {
            let pause = self.tick(&start_link);
            self.driver.wakeups().ticker.sleep_at_most(pause);
        }
    }

    /// Does whatever is due, and returns how long the thread may sleep.
    pub(super) fn tick(
        &mut self,
        start_link: impl Fn(LinkId) -> io::Result<Arc<PeerHandle>>,
    ) -> Duration {
        self.driver.change_replica(Replica::tick);

        self.record_commit_index();
        self.update_disk_health();
        self.update_links(start_link);
        member_changes::propose_address_changes(&self.driver, &self.links);
        warn_of_replaced_voters(&self.driver, &self.links, &mut self.replaced_voters);
        self.lost_majority_warning.log_if_due(&self.driver, &self.refusals);
        member_changes::promote_learner(&self.driver);

        // Some records, such as the commit marker, are appended without any thread writing them
        // to disk.
        let wal = self.driver.wal();
        if wal.end() > wal.persisted_position() {
            self.driver.wakeups().log_writer.wake();
        }

        // The tick may have started a campaign, whose requests the links have to send.
        self.links.wake_all();

        let next_tick_ms = self.driver.inspect_replica(Replica::next_tick_ms);
        let until_tick_ms = next_tick_ms.saturating_sub(self.driver.now_ms());
        Duration::from_millis(until_tick_ms).min(TICK_INTERVAL_MAX)
    }

    /// Starts and stops links to match the current membership.
    pub(super) fn update_links(&self, start_link: impl Fn(LinkId) -> io::Result<Arc<PeerHandle>>) {
        let members = self.driver.members();
        let committed =
            self.driver.inspect_replica(|replica| Arc::clone(replica.committed_members()));
        self.links.update(&members, &committed, start_link);
    }

    /// Appends the commit index to the WAL, if it has advanced since the last call.
    ///
    /// Raft does not require this, because a leader will tell a restarted node what is committed.
    /// But it lets a node that restarts without a majority apply its log and serve stale reads.
    pub(super) fn record_commit_index(&mut self) {
        let commit_index = self.driver.inspect_replica(Replica::commit_index);

        // With a weaker policy, a power loss can remove committed entries from a majority. A
        // restarted node then has to let the new leader decide what is committed.
        let commits_are_final = self.fsync_policy == FsyncPolicy::Always;

        if commit_index > self.recorded_commit_index && commits_are_final {
            self.recorded_commit_index = commit_index;
            self.driver.wal().append(&wal_format::encode_commit(commit_index));
        }
    }

    /// Tells the replica whether the disk has failed, is stalled, or is healthy (again), and how
    /// much of the WAL is durable.
    pub(super) fn update_disk_health(&mut self) {
        let is_stalled = self.detect_disk_stall();

        let mut failure = self.driver.wal().read_only_reason();
        if failure.is_none() && is_stalled {
            failure = Some(format!("the disk has been stalled for {DISK_STALL_TIMEOUT_MS} ms"));
        }

        // A snapshot or the thread `log-sync` can make entries durable too, and neither tells the
        // replica. The thread `raft-log` is not woken then, because it has nothing left to write.
        let durable_position = self.driver.wal().persisted_position();

        self.driver.change_replica(|replica| {
            replica.set_disk_failure(failure);
            replica.mark_durable(durable_position);
        });
    }

    /// Records any progress of the disk, and returns whether there has been none for too long. A
    /// hanging fsync returns no error, so it can only be detected from another thread.
    fn detect_disk_stall(&mut self) -> bool {
        let durable_position = self.driver.wal().persisted_position();
        let now_ms = self.driver.now_ms();

        let is_idle = self.driver.wal().end() <= durable_position;
        let previous = &self.disk_progress;
        let waited = if is_idle || durable_position > previous.durable_position {
            Duration::ZERO
        } else {
            // A process that was paused has given its disk no chance to make progress.
            let gap = Duration::from_millis(now_ms.saturating_sub(previous.sampled_at_ms));
            previous.waited + gap.min(SAMPLE_GAP_MAX)
        };

        self.disk_progress = DiskProgress { durable_position, sampled_at_ms: now_ms, waited };
        waited > Duration::from_millis(DISK_STALL_TIMEOUT_MS)
    }
}
