//! The commands that carry messages between nodes. Each exchange is printed as one line.

use kvstore::internals::consensus::StateTransfer;
use kvstore::internals::raft::AppendEntries;

use super::command::NodeName;
use super::{ScriptRunner, notation};
use crate::cluster::HEARTBEAT_INTERVAL_MS;

/// `replicate` fails after this many requests to each follower, instead of looping forever.
const REPLICATION_ROUNDS_MAX: usize = 10;

/// Elections.
impl ScriptRunner {
    pub(super) fn request_votes(&mut self, candidate: NodeName, voters: &[NodeName]) {
        for &voter in voters {
            if !self.try_request_vote(candidate, voter) {
                self.print_event(format!("{candidate} has no request for {voter}"));
            }
        }
    }

    pub(super) fn campaign(&mut self, candidate: NodeName, voters: &[NodeName]) {
        self.cluster.time_out(candidate.0);
        self.print_changes();

        // One pass for the pre-vote, and one for the real vote.
        for _ in 0..2 {
            for &voter in voters {
                self.try_request_vote(candidate, voter);
            }
        }
    }

    pub(super) fn notify(&mut self, leader: NodeName, followers: &[NodeName]) {
        for &follower in followers {
            let term = self.cluster.node(leader.0).due_notice(follower.0).expect("a notice");
            self.cluster.node_mut(follower.0).handle_notice(leader.0, term);
            self.cluster.node_mut(leader.0).handle_notice_reply(follower.0, term);

            self.print_event(format!("{leader} -> {follower} Resign term={term}"));
            self.print_changes();
        }
    }

    /// Returns whether the candidate had a request for this voter.
    fn try_request_vote(&mut self, candidate: NodeName, voter: NodeName) -> bool {
        let Some((request, reply)) = self.cluster.try_request_vote(candidate.0, voter.0) else {
            return false;
        };

        let request = notation::request_vote(&request);
        let reply = notation::vote_reply(&reply);
        self.print_event(format!("{candidate} -> {voter} {request}  <- {reply}"));
        true
    }
}

/// Log replication.
impl ScriptRunner {
    pub(super) fn append(&mut self, leader: NodeName, follower: NodeName, max: Option<usize>) {
        let mut request = self.send(leader, follower);
        request.entries.truncate(max.unwrap_or(usize::MAX));
        self.deliver(leader, follower, &request);
    }

    pub(super) fn replicate(&mut self, leader: NodeName, followers: &[NodeName]) {
        self.cluster.sync_and_apply(leader.0);
        self.print_changes();

        for _ in 0..REPLICATION_ROUNDS_MAX {
            let mut has_sent = false;
            for &follower in followers {
                if self.is_lagging(leader, follower) {
                    self.append(leader, follower, None);
                    has_sent = true;
                }
            }
            if !has_sent {
                return;
            }
        }
        panic!("the followers of {leader} do not catch up");
    }

    /// Whether `follower` lacks entries or commits that `leader` would send it.
    fn is_lagging(&self, leader: NodeName, follower: NodeName) -> bool {
        let replica = self.cluster.node(leader.0);
        let Some(match_index) = replica.match_index(follower.0) else {
            return false;
        };
        match_index < replica.log().last().index
            || self.cluster.commit_index(follower.0) < replica.commit_index()
    }

    pub(super) fn send_delayed(&mut self, leader: NodeName, follower: NodeName) {
        let request = self.send(leader, follower);
        let text = notation::append_entries(&request);
        self.print_event(format!("{leader} -> {follower} {text}  (delayed)"));
        self.delayed.insert((leader.0, follower.0), request);
    }

    pub(super) fn deliver_delayed(&mut self, leader: NodeName, follower: NodeName) {
        let request = self.delayed.get(&(leader.0, follower.0)).expect("`send` came first").clone();
        self.deliver(leader, follower, &request);
    }

    /// Returns the leader's next AppendEntries. If none is due, waits for the next heartbeat.
    fn send(&mut self, leader: NodeName, follower: NodeName) -> AppendEntries {
        if let Some(request) = self.cluster.send_if_due(leader.0, follower.0) {
            return request;
        }

        self.print_event(format!("{HEARTBEAT_INTERVAL_MS} ms pass"));
        self.cluster.send(leader.0, follower.0)
    }

    fn deliver(&mut self, leader: NodeName, follower: NodeName, request: &AppendEntries) {
        let reply = match self.cluster.deliver(leader.0, follower.0, request) {
            Ok(reply) => notation::append_reply(&reply),
            Err(error) => format!("error: {error}"),
        };

        let request = notation::append_entries(request);
        self.print_event(format!("{leader} -> {follower} {request}  <- {reply}"));
    }
}

/// State transfer.
impl ScriptRunner {
    pub(super) fn transfer(&mut self, leader: NodeName, follower: NodeName) {
        let mut transfer = StateTransfer::default();
        let mut is_done = false;

        while !is_done {
            // The leader alternates between AppendEntries and the steps of the transfer.
            self.append(leader, follower, None);
            let cluster = &mut self.cluster;
            let requests = cluster.send_transfer_step(leader.0, follower.0, &mut transfer);
            is_done = cluster.deliver_transfer_step(leader.0, follower.0, &mut transfer, &requests);

            let step: Vec<String> = requests.iter().map(notation::transfer_request).collect();
            self.print_event(format!("{leader} -> {follower} {}", step.join(", ")));
        }
    }
}
