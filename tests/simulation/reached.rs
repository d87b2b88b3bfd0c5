//! What the schedules reached. A check of something that never happens shows nothing.

use std::collections::BTreeMap;

/// Declares the events, and a list for each group of them.
macro_rules! events {
    ($($group:ident: $($name:ident),*;)*) => {
        /// Faults, and states that only faults lead to.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Event { $($($name,)*)* }
        $(pub const $group: &[Event] = &[$(Event::$name),*];)*
    };
}

events! {
    NETWORK: MessageLost, MessageDuplicated, MessageLate, Cut, OneWay, NodeReplaced;
    EVENTUAL: RestartWithData, RestartEmpty, PowerLossTookWrites, OldCopyRestored, NodeForgotten,
        NodeWithoutSeeds, ValueExpired, TombstoneDroppedAlone, TombstoneDropped, ClockForward,
        ClockBack, QuietWithWrongClocks, ConnectionSuperseded, LinkRefused, QueueOverflowed,
        BatchFull, LargeRecordSent, ListInParts, WaitConfirmed;
    EXPIRY_UPDATES: ValueLacking, RecordsRefused;
    MACHINES: DirectoryCopied;
    RAFT: ClusterFounded, MessageCut, Partition, Killed, PowerLost, PowerLossTookRecords, Paused,
        DiskSlow, DiskFailed, DiskHealed, Compacted, StateBegun, StateMerged, StateRefused,
        StateSent, StateInstalled, ReadAskedAgain, LeaderElected, TwoLeaders, LeaderDeposed,
        EntriesCut, NodeJoined, LearnerPromoted, MemberRemoved, LeaderRemoved, WriteAnswered,
        WriteThatNeverHappened, WriteUnknown, ReadAnswered, ReadRefused, ReadBehindAWrite,
        DeleteWithoutEffect, WatchedKeyChanged, WatchedKeyReplaced, Flushed, WriteForwarded,
        ReadForwarded, ForwardBroken, ForwardRefused, ForwardWithdrawn, GivenUpInQueue,
        SiteLostPower, NewClusterBegun, SurvivorHadAll, SurvivorLackedWrites, OldNodeCameBack,
        OtherClusterRefused, OldNodeEmptied;
}

/// How often each event occurred, and in how many runs.
#[derive(Debug, Default)]
pub struct Reached {
    runs: u64,
    times: BTreeMap<Event, u64>,
}

impl Reached {
    pub fn add(&mut self, event: Event, times: u64) {
        if times > 0 {
            *self.times.entry(event).or_default() += times;
        }
    }

    /// Adds what one run reached.
    pub fn add_all(&mut self, run: &Reached) {
        self.runs += 1;
        run.times.iter().for_each(|(event, times)| self.add(*event, *times));
    }

    /// If there were at least so many runs, each of these events has occurred.
    pub fn check(&self, runs: u64, events: &[Event]) -> &Self {
        let missing: Vec<_> = events.iter().filter(|it| !self.times.contains_key(it)).collect();
        assert!(self.runs < runs || missing.is_empty(), "no seed reached {missing:?}");
        self
    }
}
