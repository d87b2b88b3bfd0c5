//! The states without which the checks would pass trivially.

use std::collections::BTreeSet;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum State {
    /// Founders have created a cluster after an earlier one was lost.
    FoundedAgain,
    /// A lone creator was restarted, and would be the leader by now if it did not wait.
    RestartedCreatorWaits,
    StoppedByHandshake,
    StoppedBySurvey,
    /// A new node has asked to join a cluster that is known to be a mistake, but still serves.
    WarnedLeaderAskedToAdmit,
    /// The same, but the cluster has stopped serving.
    StoppedLeaderAskedToAdmit,
    /// Two clusters have acknowledged writes, in a case that the manual allows.
    TwoClustersServe,
    /// The leaders of two clusters have sent AppendEntries to one node.
    ReachedByTwoClusters,
    RemovedNodeStopped,
    TransferCompleted,
}

pub(super) const ALL_STATES: [State; 10] = [
    State::FoundedAgain,
    State::RestartedCreatorWaits,
    State::StoppedByHandshake,
    State::StoppedBySurvey,
    State::WarnedLeaderAskedToAdmit,
    State::StoppedLeaderAskedToAdmit,
    State::TwoClustersServe,
    State::ReachedByTwoClusters,
    State::RemovedNodeStopped,
    State::TransferCompleted,
];

/// The states that one run has reached.
#[derive(Default)]
pub(super) struct Coverage(BTreeSet<State>);

impl Coverage {
    pub(super) fn record(&mut self, state: State) {
        self.0.insert(state);
    }

    pub(super) fn record_if(&mut self, state: State, is_reached: bool) {
        if is_reached {
            self.record(state);
        }
    }

    pub(super) fn contains(&self, state: State) -> bool {
        self.0.contains(&state)
    }
}
