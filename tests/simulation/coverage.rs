//! Coverage: which faults and rare states the runs have actually reached.
//!
//! "No delete is undone after a tombstone is dropped" holds trivially if no run ever drops a
//! tombstone, and a small change to a timeout could cause that without anyone noticing. So the
//! simulations count such events, and a test with many seeds fails if one of them never occurs.
//! The groups `JOINING`, `OUTAGES`, `LASTING_FAULTS` and `…_SIZE_LIMITS` have schedules that aim at
//! their events, so even the few seeds of a debug build must reach those. They must also reach the
//! `…_RACES`, in which a client writes a key on which a background job is working.
//!
//! One fault can be a step of another: restoring a backup also crashes the node. So `Crashed` is
//! counted where the schedule chooses a crash, not in the method `crash`. Otherwise restores would
//! reach that event even if the schedule never chose a crash.

use std::collections::BTreeMap;

/// How many seeds the two main simulations run in an optimized build, to check their coverage. The
/// rarest event occurs in about one run of a hundred. With far fewer seeds, any change to the nodes
/// could make all runs miss it by chance.
pub const COVERAGE_RUNS_MIN: u64 = 1_000;

/// Declares the enum `Event`, and for each `GROUP: A, B;` a constant that lists the group's events.
/// This way, an event cannot be left out of the lists that the tests check.
macro_rules! events {
    ($($group:ident: $($name:ident),*;)*) => {
        /// A fault, or a state that the runs are meant to reach.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Event { $($($name,)*)* }

        $(pub const $group: &[Event] = &[$(Event::$name),*];)*
    };
}

events! {
    NETWORK: MessageLost, MessageDuplicated, MessageDelayed, PairPartitioned, OneWayPartition,
        NodeReplaced;

    EVENTUAL: Crashed, AllNodesStalled, RestartWithData, RestartEmpty, PowerLossLostWrites,
        BackupRestored, NodeForgotten, NodeWithoutSeeds, ValueExpired, TombstoneDroppedAlone,
        TombstoneDropped, ClockSetForward, ClockSetBack, IdleWithWrongClocks, InboundClosed,
        LinkRefused, WaitConfirmed, RestartDuringFaults;
    EVENTUAL_SIZE_LIMITS: BatchFull, LargeRecordSent, VersionListPaginated, QueueOverflowed;
    EXPIRY_UPDATES: ValueMissing;
    TWO_CLUSTERS: DirectoryCopied;
    JOINING: BootstrapAwaited, SeedAwaited, FirstCopyRefused, CrashAfterFirstBatch, BatchRefused;
    OUTAGES: CatchUpAwaited, EqualTimestampsCompared;
    ANTI_ENTROPY_RACES: WriteDuringRound;

    RAFT: ClusterFounded, MessageBlocked, Partition, Killed, PowerLost, UnsyncedRecordsLost, Paused,
        DiskSpeedChanged, DiskFailed, DiskRecovered, Compacted, TransferStarted, TransferMerged,
        TransferRefused, TransferCompleted, SnapshotInstalled, ReadRetriedAfterTransfer,
        LeaderElected, TwoLeaders, LeaderDeposed, LogTruncated, NodeJoined, LearnerPromoted,
        MemberRemoved, LeaderRemoved, WriteSucceeded, WriteFailed, WriteUnknown, ReadSucceeded,
        ReadFailed, ReadPipelinedAfterWrite, MissingKeyDeleted, TransactionAborted,
        WatchedKeyOverwritten, Flushed, WriteForwarded, ReadForwarded, ForwardInterrupted,
        ForwardRefused, ForwardResubmitted, ForwardTimedOutInQueue, SiteLostPower, NewClusterForced,
        SurvivorHadAll, SurvivorLackedWrites, OldNodeCameBack, OtherClusterRefused, OldNodeWiped,
        NewLeaderKilled, PowerLostSilently, PowerLostAfterRequest, TransferDelayed,
        WriteReturnedToItsPlace, ReadSentDuringPause;
    RAFT_SIZE_LIMITS: AppendFull, GrownAppendFull, ForwardFull, ReadPassedWrite;
    TRANSFER_SIZE_LIMITS: TransferSplit;
    TRANSFER_RACES: WriteDuringTransfer;
    LASTING_FAULTS: LinksStayBlocked, LargeAppendLost, LateNoticeSent;
}

/// How often each event has occurred, in one run or in several.
#[derive(Debug, Default)]
pub struct Coverage {
    /// The number of runs that [`Self::add_run`] has added.
    runs: u64,
    /// Has no entry for an event that has never occurred.
    counts: BTreeMap<Event, u64>,
}

impl Coverage {
    /// Counts one occurrence of `event`.
    pub fn record(&mut self, event: Event) {
        *self.counts.entry(event).or_default() += 1;
    }

    /// Adds the coverage of a single run to this total.
    pub fn add_run(&mut self, run: &Coverage) {
        self.runs += 1;
        for (event, count) in &run.counts {
            *self.counts.entry(*event).or_default() += count;
        }
    }

    /// Asserts that each of `events` has occurred. A few seeds cannot be expected to reach the rare
    /// events, so this checks nothing if there were fewer than `runs_min` runs.
    pub fn assert_covers(&self, events: &[Event], runs_min: u64) -> &Self {
        if self.runs >= runs_min {
            let mut missing = events.to_vec();
            missing.retain(|event| !self.counts.contains_key(event));
            assert!(missing.is_empty(), "no seed reached {missing:?}");
        }
        self
    }
}
