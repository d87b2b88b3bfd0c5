//! A flight recorder for Raft, from which the demo's page replays elections.
//!
//! The leader is killed, and a tenth of a second later another node leads. That is too fast to
//! watch, so each node writes down what it sent, received and decided, in a ring buffer. The
//! recorder only observes: the replica does not know that it exists. A node has one only with
//! `--enable-fault-injection`.
//!
//! Every event has the time of the system clock, in microseconds. The nodes of a local cluster
//! share that clock, so sorting their events by time puts each cause before its effect. This does
//! not hold for nodes on different machines.
//!
//! A leader sends each follower at least ten AppendEntries per second, which would soon push an
//! election out of the buffer. So once a follower has accepted one, the later ones are *routine*,
//! until a rejection, a lost connection or a new term. Routine events have a buffer of their own,
//! from which the page shows the path of a single write.
//!
//! The recorder also counts the requests that arrive from each peer, and the page draws the traffic
//! on a link from these counts. Counting at the receiver leaves out what a cut link has swallowed.
//!
//! # What is left out
//!
//! Routine heartbeats are only counted. Forwarded requests and state transfers are not recorded.
//! A reply is recorded when it is created, which may be one fsync before it leaves.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Mutex;

use crate::base::dates::{UnixMicros, unix_micros};
use crate::base::locks::lock;
use crate::base::types::{Index, NodeId, Term};
use crate::protocol::json;
use crate::raft::{
    AppendEntries, AppendEntriesReply, AppendOutcome, Entry, Payload, Replica, RequestVote,
    RequestVoteReply, Role, VoteKind,
};

/// The capacity of the ring buffer. An election among three nodes takes about 20 events on each.
const EVENTS_MAX: usize = 256;

/// The capacity of the buffer for routine events. A write takes about eight on the leader.
const ROUTINE_EVENTS_MAX: usize = 64;

/// The fields of an event, with their values as JSON.
type EventFields = Vec<(&'static str, String)>;

/// A request, or the reply to one.
#[derive(Clone, Copy)]
pub(crate) enum RecordedMessage<'a> {
    Vote(&'a RequestVote),
    VoteReply(&'a RequestVote, &'a RequestVoteReply),
    Append(&'a AppendEntries),
    AppendReply(&'a AppendEntries, &'a AppendEntriesReply),
}

/// The recent events of one node. Its lock is taken last, so any thread may record.
pub(crate) struct Recorder(Mutex<Recording>);

struct Recording {
    /// The events as JSON objects, oldest first. No two have the same time.
    events: VecDeque<(UnixMicros, String)>,
    /// The same for routine events.
    routine_events: VecDeque<(UnixMicros, String)>,
    /// The time of the newest event in either buffer.
    last_event_at: UnixMicros,
    /// When the election timer was last set, by the replica's clock.
    timer_set_at_ms: u64,
    /// The replica as it was at the last call of [`Recorder::observe`].
    observed: Observation,
    /// For each peer, the term in which the last AppendEntries to or from it was accepted.
    accepted_terms: BTreeMap<NodeId, Term>,
    /// When the last AppendEntries arrived, whether or not it was recorded.
    last_append_at: Option<UnixMicros>,
    /// The entries that have been replaced since the last call of [`Recorder::observe`].
    replaced: Option<RangeInclusive<Index>>,
    arrivals: BTreeMap<NodeId, Arrivals>,
}

/// How many requests of each kind have arrived from one peer.
#[derive(Default)]
struct Arrivals {
    /// AppendEntries without entries.
    heartbeats: u64,
    /// AppendEntries with entries.
    appends: u64,
    /// RequestVote, including pre-votes.
    votes: u64,
}

/// The parts of a replica whose changes are events.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Observation {
    role: &'static str,
    is_leader: bool,
    term: Term,
    leader: Option<NodeId>,
    elections: u64,
    expects_early_election: bool,
    /// Whether the node is the leader, and has committed an entry of its own term.
    has_committed_in_term: bool,
    last_index: Index,
    last_term: Term,
    durable_index: Index,
    commit_index: Index,
    applied_index: Index,
    next_tick_ms: u64,
}

impl Observation {
    fn of(replica: &Replica) -> Self {
        let committed_term = replica.log().term_at(replica.commit_index());
        Observation {
            role: role_name(replica),
            is_leader: replica.is_leader(),
            term: replica.term(),
            leader: replica.leader(),
            elections: replica.counts().elections,
            expects_early_election: replica.expects_early_election(),
            has_committed_in_term: replica.is_leader() && committed_term == Some(replica.term()),
            last_index: replica.log().last().index,
            last_term: replica.log().last().term,
            durable_index: replica.durable_index(),
            commit_index: replica.commit_index(),
            applied_index: replica.applied_index(),
            next_tick_ms: replica.next_tick_ms(),
        }
    }
}

/// Whether the replica is a candidate that is still in the pre-vote.
pub(crate) fn is_pre_candidate(replica: &Replica) -> bool {
    matches!(replica.role(), Role::Candidate(campaign) if campaign.kind() == VoteKind::PreVote)
}

/// Returns the name of the replica's role, and tells the two phases of an election apart.
pub(crate) fn role_name(replica: &Replica) -> &'static str {
    if is_pre_candidate(replica) { "pre-candidate" } else { replica.role().as_str() }
}

impl Recorder {
    /// Creates a recorder for a replica that has just been recovered from disk.
    pub(crate) fn new(replica: &Replica) -> Self {
        Recorder(Mutex::new(Recording {
            events: VecDeque::new(),
            routine_events: VecDeque::new(),
            last_event_at: 0,
            timer_set_at_ms: replica.now_ms(),
            observed: Observation::of(replica),
            accepted_terms: BTreeMap::new(),
            last_append_at: None,
            replaced: None,
            arrivals: BTreeMap::new(),
        }))
    }

    /// Records a message that is about to be sent to `peer`.
    pub(super) fn record_sent(&self, peer: NodeId, message: RecordedMessage) {
        lock(&self.0).push_message("sent", peer, message);
    }

    /// Records a message from `peer` that the replica is about to handle.
    pub(super) fn record_received(&self, peer: NodeId, message: RecordedMessage) {
        let mut recording = lock(&self.0);
        if matches!(message, RecordedMessage::Append(_)) {
            recording.last_append_at = Some(unix_micros());
        }
        recording.count_arrival(peer, message);
        recording.push_message("received", peer, message);
    }

    /// Notes that the connection to `peer` has failed, so that the next AppendEntries is recorded.
    pub(crate) fn note_link_failure(&self, peer: NodeId) {
        lock(&self.0).accepted_terms.remove(&peer);
    }

    /// Notes that an entry was appended. If the log already reached that far, the entry
    /// has replaced the end of the log, which the next [`Recorder::observe`] records.
    pub(crate) fn note_appended_entry(&self, entry: &Entry) {
        let mut recording = lock(&self.0);
        let index = entry.index;
        let last_index = recording.observed.last_index;

        if index <= last_index {
            recording.replaced = Some(index..=last_index);
        }
        recording.observed.last_index = index;
        recording.observed.last_term = entry.term;

        let fields = vec![
            ("index", index.to_string()),
            ("term", entry.term.to_string()),
            ("is_client_write", matches!(entry.payload, Payload::Command(_)).to_string()),
        ];
        recording.push_routine("appended", fields);
    }

    /// Records how the replica has changed since the last call.
    pub(crate) fn observe(&self, replica: &Replica) {
        let mut recording = lock(&self.0);
        let before = recording.observed;
        let after = Observation::of(replica);
        recording.observed = after;

        if after.next_tick_ms != before.next_tick_ms {
            recording.timer_set_at_ms = replica.now_ms();
        }
        if after.durable_index > before.durable_index {
            recording.push_routine("saved", vec![("index", after.durable_index.to_string())]);
        }
        if after.commit_index > before.commit_index {
            recording.push_routine("commit_index", vec![("index", after.commit_index.to_string())]);
        }
        if after.applied_index > before.applied_index {
            recording.push_routine("applied", vec![("index", after.applied_index.to_string())]);
        }

        if after.expects_early_election
            && !before.expects_early_election
            && let Some(leader) = after.leader
        {
            recording.accepted_terms.remove(&leader);
            recording.push("leader_disconnected", vec![("peer", json::hex_number(leader))]);
        }

        let has_new_role = after.role != before.role || after.term != before.term;
        let has_new_leader = after.leader.is_some() && after.leader != before.leader;
        let has_new_campaign = after.elections != before.elections;
        if has_new_role || has_new_leader || has_new_campaign {
            recording.push_role_change(&before, &after);
        }

        if let Some(replaced) = recording.replaced.take() {
            let first = replaced.start().to_string();
            recording
                .push("truncated", vec![("first", first), ("last", replaced.end().to_string())]);
        }

        if after.has_committed_in_term && !before.has_committed_in_term {
            let index = replica.commit_index().to_string();
            recording.push("committed", vec![("term", after.term.to_string()), ("index", index)]);
        }
    }

    /// Returns the events that are later than `after`, as JSON objects, oldest first.
    pub(crate) fn events_after(&self, after: UnixMicros) -> Vec<String> {
        let recording = lock(&self.0);
        let all = recording.events.iter().chain(&recording.routine_events);

        let mut later: Vec<_> = all.filter(|(at, _)| *at > after).collect();
        later.sort_by_key(|(at, _)| *at);
        later.into_iter().map(|(_, event)| event.clone()).collect()
    }

    /// Lists how many requests have arrived from each peer, as JSON.
    pub(crate) fn arrivals_json(&self) -> String {
        let recording = lock(&self.0);
        json::array(recording.arrivals.iter().map(|(peer, arrivals)| {
            json::object([
                ("peer", json::hex_number(*peer)),
                ("heartbeats", arrivals.heartbeats.to_string()),
                ("appends", arrivals.appends.to_string()),
                ("votes", arrivals.votes.to_string()),
            ])
        }))
    }

    /// Describes the election timer at `now_ms`, as JSON. A leader has none.
    pub(crate) fn timer_json(&self, replica: &Replica, now_ms: u64) -> String {
        if replica.is_leader() {
            return json::NULL.into();
        }

        // Unless a node leads, its next tick is the moment at which its election timer runs out.
        let deadline_ms = replica.next_tick_ms();
        let recording = lock(&self.0);
        let silence_us = recording.last_append_at.map(|at| unix_micros().saturating_sub(at));
        json::object([
            ("length_ms", deadline_ms.saturating_sub(recording.timer_set_at_ms).to_string()),
            ("remaining_ms", deadline_ms.saturating_sub(now_ms).to_string()),
            ("silence_us", json::or_null(silence_us.map(|micros| micros.to_string()))),
        ])
    }
}

impl Recording {
    fn count_arrival(&mut self, peer: NodeId, message: RecordedMessage) {
        let arrivals = self.arrivals.entry(peer).or_default();
        match message {
            RecordedMessage::Append(request) if request.entries.is_empty() => {
                arrivals.heartbeats += 1;
            }
            RecordedMessage::Append(_) => arrivals.appends += 1,
            RecordedMessage::Vote(_) => arrivals.votes += 1,
            RecordedMessage::AppendReply(..) | RecordedMessage::VoteReply(..) => {}
        }
    }

    /// Adds an event that is not routine. It says where the log ended, which decides elections.
    fn push(&mut self, kind: &str, mut fields: EventFields) {
        let log = json::object([
            ("last_index", self.observed.last_index.to_string()),
            ("last_term", self.observed.last_term.to_string()),
            ("commit_index", self.observed.commit_index.to_string()),
        ]);
        fields.push(("log", log));

        let event = self.create_event(kind, fields);
        if self.events.len() == EVENTS_MAX {
            self.events.pop_front();
        }
        self.events.push_back(event);
    }

    fn push_routine(&mut self, kind: &str, mut fields: EventFields) {
        fields.push(("is_routine", true.to_string()));

        let event = self.create_event(kind, fields);
        if self.routine_events.len() == ROUTINE_EVENTS_MAX {
            self.routine_events.pop_front();
        }
        self.routine_events.push_back(event);
    }

    fn create_event(&mut self, kind: &str, fields: EventFields) -> (UnixMicros, String) {
        // Readers use the time as a cursor, so it must increase even if the clock does not.
        let at = unix_micros().max(self.last_event_at + 1);
        self.last_event_at = at;

        let mut members = vec![("at_us", at.to_string()), ("kind", json::string(kind))];
        members.extend(fields);
        (at, json::object(members))
    }

    fn push_role_change(&mut self, before: &Observation, after: &Observation) {
        let silence_us = self.last_append_at.map(|at| unix_micros().saturating_sub(at));
        let fields = vec![
            ("role", json::string(after.role)),
            ("term", after.term.to_string()),
            ("leader", json::or_null(after.leader.map(json::hex_number))),
            ("previous_role", json::string(before.role)),
            ("previous_term", before.term.to_string()),
            ("is_early", before.expects_early_election.to_string()),
            ("silence_us", json::or_null(silence_us.map(|micros| micros.to_string()))),
        ];
        self.push("role", fields);

        // A node that has changed its role is no longer in step with any peer.
        self.accepted_terms.clear();

        // While a node leads, it is not waiting for AppendEntries.
        if after.is_leader {
            self.last_append_at = None;
        }
    }

    fn push_message(&mut self, kind: &str, peer: NodeId, message: RecordedMessage) {
        if self.is_routine(peer, message) {
            if let RecordedMessage::Append(request) | RecordedMessage::AppendReply(request, _) =
                message
                && !request.entries.is_empty()
            {
                self.push_routine(kind, message_event_fields(peer, message));
            }
            return;
        }

        if let RecordedMessage::AppendReply(request, reply) = message {
            if matches!(reply.outcome, AppendOutcome::Accepted(_)) {
                self.accepted_terms.insert(peer, request.term);
            } else {
                self.accepted_terms.remove(&peer);
            }
        }

        self.push(kind, message_event_fields(peer, message));
    }

    /// Whether a message is ordinary replication between a leader and a follower that are in step.
    fn is_routine(&self, peer: NodeId, message: RecordedMessage) -> bool {
        let accepted_term = self.accepted_terms.get(&peer);
        match message {
            RecordedMessage::Vote(_) | RecordedMessage::VoteReply(..) => false,
            RecordedMessage::Append(request) => accepted_term == Some(&request.term),
            RecordedMessage::AppendReply(request, reply) => {
                let is_accepted = matches!(reply.outcome, AppendOutcome::Accepted(_));
                is_accepted && accepted_term == Some(&request.term)
            }
        }
    }
}

fn message_event_fields(peer: NodeId, message: RecordedMessage) -> EventFields {
    let mut fields = message_fields(message);
    fields.push(("peer", json::hex_number(peer)));
    fields
}

/// Describes a message. A reply repeats the fields of its request, so that a reader can pair them.
fn message_fields(message: RecordedMessage) -> EventFields {
    match message {
        RecordedMessage::Vote(request) => {
            let name = if request.kind == VoteKind::PreVote { "pre-vote" } else { "vote" };
            vec![
                ("rpc", json::string(name)),
                ("term", request.term.to_string()),
                ("index", request.last_log.index.to_string()),
            ]
        }
        RecordedMessage::Append(request) => vec![
            ("rpc", json::string("append")),
            ("term", request.term.to_string()),
            ("index", request.prev_log.index.to_string()),
            ("entries", request.entries.len().to_string()),
        ],
        RecordedMessage::VoteReply(request, reply) => {
            let outcome = if reply.vote_granted { "granted" } else { "denied" };
            reply_fields(RecordedMessage::Vote(request), outcome, reply.term)
        }
        RecordedMessage::AppendReply(request, reply) => {
            let outcome = match reply.outcome {
                AppendOutcome::Accepted(_) => "accepted",
                AppendOutcome::Conflict(_) => "conflict",
                AppendOutcome::StaleTerm => "stale",
                AppendOutcome::Installing => "installing",
            };
            reply_fields(RecordedMessage::Append(request), outcome, reply.term)
        }
    }
}

fn reply_fields(request: RecordedMessage, outcome: &str, term: Term) -> EventFields {
    let mut fields = message_fields(request);
    fields.push(("reply", json::string(outcome)));
    fields.push(("reply_term", term.to_string()));
    fields
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{EntryId, PersistentState};

    const PEER: NodeId = 2;

    const VOTE: RequestVote =
        RequestVote { term: 3, kind: VoteKind::Vote, last_log: EntryId { index: 7, term: 2 } };

    fn new_replica() -> Replica {
        Replica::new(1, PersistentState::default(), 1_000, 0, 0)
    }

    fn new_recorder() -> Recorder {
        Recorder::new(&new_replica())
    }

    fn no_op(index: Index) -> Entry {
        Entry { index, term: VOTE.term, payload: Payload::Noop }
    }

    fn exchange_heartbeat(recorder: &Recorder, outcome: AppendOutcome) {
        let request = AppendEntries {
            term: VOTE.term,
            prev_log: VOTE.last_log,
            leader_commit: 0,
            read_round: 0,
            confirmed_read_round: 0,
            entries: Vec::new(),
        };
        let reply = AppendEntriesReply { term: VOTE.term, read_round: 0, outcome };

        recorder.record_sent(PEER, RecordedMessage::Append(&request));
        recorder.record_received(PEER, RecordedMessage::AppendReply(&request, &reply));
    }

    #[test]
    fn heartbeats_do_not_push_an_election_out() {
        let recorder = new_recorder();
        recorder.record_sent(PEER, RecordedMessage::Vote(&VOTE));

        for _ in 0..2 * EVENTS_MAX {
            exchange_heartbeat(&recorder, AppendOutcome::Accepted(7));
        }

        let events = recorder.events_after(0);
        assert_eq!(events.len(), 3, "the vote and the first exchange: {events:?}");
        assert!(events[0].contains(r#""rpc":"vote""#));
    }

    #[test]
    fn writes_do_not_push_an_election_out() {
        let recorder = new_recorder();
        recorder.record_sent(PEER, RecordedMessage::Vote(&VOTE));

        for index in 1..=2 * EVENTS_MAX {
            recorder.note_appended_entry(&no_op(index as Index));
        }

        let events = recorder.events_after(0);
        assert_eq!(events.len(), 1 + ROUTINE_EVENTS_MAX);
        assert!(events[0].contains(r#""rpc":"vote""#));
    }

    #[test]
    fn a_rejection_and_the_retry_after_it_are_recorded() {
        let recorder = new_recorder();
        exchange_heartbeat(&recorder, AppendOutcome::Accepted(7));

        exchange_heartbeat(&recorder, AppendOutcome::Conflict(5));
        exchange_heartbeat(&recorder, AppendOutcome::Accepted(7));

        let events = recorder.events_after(0);
        assert_eq!(events.len(), 5, "{events:?}");
        assert!(events[2].contains(r#""reply":"conflict""#));
    }

    #[test]
    fn an_entry_inside_the_log_is_recorded_as_one_truncation() {
        let recorder = new_recorder();

        for index in [1, 2, 3, 4, 2, 3] {
            recorder.note_appended_entry(&no_op(index));
        }
        recorder.observe(&new_replica());

        let mut events = recorder.events_after(0);
        events.retain(|event| !event.contains("is_routine"));
        assert_eq!(events.len(), 1, "{events:?}");
        assert!(events[0].contains(r#""kind":"truncated","first":2,"last":4,"#));
    }

    #[test]
    fn the_buffer_is_bounded_and_its_times_work_as_a_cursor() {
        let recorder = new_recorder();

        for _ in 0..2 * EVENTS_MAX {
            recorder.record_sent(PEER, RecordedMessage::Vote(&VOTE));
        }

        let oldest_at = lock(&recorder.0).events[0].0;
        assert_eq!(recorder.events_after(oldest_at).len(), EVENTS_MAX - 1);
    }
}
