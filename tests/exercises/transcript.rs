//! The transcript of a step: every request and reply, the traffic between nodes, and every fault.
//!
//! When a check fails, the learner is shown the last few events about the keys involved, and the
//! faults that preceded them. The whole transcript is saved in a file. The counter steps also use
//! the transcript as the history that they check for linearizability.

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use crate::cluster::NodeNumber;
use crate::network::ConnectionId;
use crate::verdict::{BrokenPromise, Promise};

/// The most requests and lines of output that a report shows. Step 6 needs this many to follow a
/// deleted key back to its first write.
const REQUESTS_SHOWN_MAX: usize = 15;
/// The most messages about a key that a report shows, not counting the replies that follow them.
const MESSAGES_SHOWN_MAX: usize = 4;
/// The most faults and repairs that a report shows.
const ACTIONS_SHOWN_MAX: usize = 10;

/// How many of the latest messages between nodes are kept. Two nodes that reject each other's
/// messages in a loop can send thousands each second.
const MESSAGES_KEPT_MAX: usize = 100_000;

/// The most characters of a request, a reply or a message between nodes that a report shows.
const SHOWN_CHARS_MAX: usize = 70;

/// A time, in microseconds since the step began.
pub type Micros = u64;

#[derive(Clone, PartialEq)]
pub struct Event {
    pub start: Micros,
    pub end: Micros,
    /// `None` for an event that concerns the whole network.
    pub node: Option<NodeNumber>,
    pub kind: EventKind,
}

#[derive(Clone, PartialEq)]
pub enum EventKind {
    /// A client's request. If there was no reply, `reply` gives the reason in parentheses.
    Request {
        request: String,
        reply: String,
    },
    PeerMessage(PeerMessage),
    /// A fault that the judge injected, or a repair such as a restart.
    Action(String),
    /// Why the node is not serving, such as a line that it printed.
    Note(String),
}

/// A line on a connection that another node has opened to this one.
#[derive(Clone, PartialEq)]
pub struct PeerMessage {
    /// The judge does not know which node is at the other end. But this number tells the senders
    /// apart, and shows which reply belongs to whom.
    pub connection: ConnectionId,
    pub transit: Transit,
    pub line: String,
}

/// Which way a [`PeerMessage`] went.
#[derive(Clone, Copy, PartialEq)]
pub enum Transit {
    Request,
    Reply,
    /// A reply that the judge has dropped.
    LostReply,
}

/// How much of a long text a table shows.
#[derive(Clone, Copy)]
pub enum Detail {
    /// For the terminal: at most [`SHOWN_CHARS_MAX`] characters.
    Shortened,
    Full,
}

impl EventKind {
    /// Whether this event helps to explain what happened to these keys.
    fn is_relevant_to(&self, keys: &[&str]) -> bool {
        match self {
            // This also selects a request without a key, such as `DBSIZE`, by its name.
            EventKind::Request { request, .. } => request.split(' ').any(|arg| keys.contains(&arg)),
            // The learner chooses the format of these messages, so look for the key anywhere.
            EventKind::PeerMessage(message) => {
                keys.iter().any(|key| contains_key(&message.line, key))
            }
            EventKind::Note(_) => true,
            // A report adds these separately, so that requests cannot crowd them out.
            EventKind::Action(_) => false,
        }
    }

    fn describe(&self, detail: Detail) -> String {
        match self {
            EventKind::Request { request, reply } => {
                // Shorten the two separately, so that a long request cannot hide its reply.
                format!("{} ─► {}", shorten(request, detail), shorten(reply, detail))
            }
            EventKind::PeerMessage(PeerMessage { connection, transit, line }) => {
                let line = shorten(line, detail);
                match transit {
                    Transit::Request => format!("receives on #{connection}: {line}"),
                    Transit::Reply => format!("replies on #{connection}: {line}"),
                    Transit::LostReply => format!("replies on #{connection}: {line} (lost)"),
                }
            }
            EventKind::Action(text) | EventKind::Note(text) => text.clone(),
        }
    }
}

/// Whether `key` occurs in a line, other than as the start of a key with a higher number: `key1` is
/// not in `GET key12`.
fn contains_key(line: &str, key: &str) -> bool {
    let ends_with_digit = key.ends_with(|last: char| last.is_ascii_digit());
    line.split(key).skip(1).any(|rest| {
        let is_longer_number =
            ends_with_digit && rest.starts_with(|next: char| next.is_ascii_digit());
        !is_longer_number
    })
}

/// A list of events to which any thread can add. Clones share the list.
#[derive(Clone)]
pub struct Transcript {
    started_at: Instant,
    events: Arc<Mutex<Events>>,
}

#[derive(Default)]
struct Events {
    /// The latest messages between nodes.
    messages: VecDeque<Event>,
    /// All other events. The checks need every request.
    others: Vec<Event>,
}

impl Transcript {
    pub fn new() -> Transcript {
        Transcript { started_at: Instant::now(), events: Arc::default() }
    }

    pub fn now(&self) -> Micros {
        self.started_at.elapsed().as_micros() as Micros
    }

    /// Records an event that began at `start` and ends now.
    pub fn record(&self, start: Micros, node: NodeNumber, kind: EventKind) {
        self.push(Event { start, end: self.now(), node: Some(node), kind });
    }

    pub fn record_note(&self, start: Micros, node: NodeNumber, text: &str) {
        self.record(start, node, EventKind::Note(text.into()));
    }

    pub fn record_action(&self, start: Micros, node: NodeNumber, text: &str) {
        self.record(start, node, EventKind::Action(text.into()));
    }

    pub fn record_network_action(&self, node: Option<NodeNumber>, text: &str) {
        let now = self.now();
        self.push(Event { start: now, end: now, node, kind: EventKind::Action(text.into()) });
    }

    fn push(&self, event: Event) {
        let mut events = self.events.lock().unwrap();
        if !matches!(event.kind, EventKind::PeerMessage(_)) {
            events.others.push(event);
            return;
        }

        events.messages.push_back(event);
        if events.messages.len() > MESSAGES_KEPT_MAX {
            events.messages.pop_front();
        }
    }

    /// Returns all events, ordered by their start.
    pub fn events(&self) -> Vec<Event> {
        let locked = self.events.lock().unwrap();
        let mut events: Vec<Event> =
            locked.others.iter().chain(&locked.messages).cloned().collect();
        drop(locked);

        events.sort_by_key(|event| event.start);
        events
    }

    /// Returns the events that are relevant to these keys, ordered by their start.
    pub fn events_about(&self, keys: &[&str]) -> Vec<Event> {
        let mut events = self.events();
        events.retain(|event| event.kind.is_relevant_to(keys));
        events
    }

    /// Returns the latest event for each of these requests to `node`.
    pub fn find_last_requests(&self, node: NodeNumber, requests: &[&str]) -> Vec<Event> {
        let events = self.events.lock().unwrap();

        let mut found = Vec::new();
        for wanted in requests {
            let last = events.others.iter().rfind(|event| match &event.kind {
                EventKind::Request { request, .. } => request == wanted && event.node == Some(node),
                _ => false,
            });
            found.extend(last.cloned());
        }
        found
    }

    /// Builds the report for a broken promise, with the last events about these keys as evidence.
    pub fn report(&self, promise: Promise, keys: &[&str], expected: &str) -> BrokenPromise {
        let mut requests = Vec::new();
        let mut messages = Vec::new();
        for event in self.events_without_repetitions(keys).into_iter().rev() {
            match event.kind {
                EventKind::PeerMessage(_) => messages.push(event),
                _ => requests.push(event),
            }
        }

        requests.truncate(REQUESTS_SHOWN_MAX);
        messages.truncate(MESSAGES_SHOWN_MAX);
        let replies = self.replies_after(&messages, keys);

        let mut evidence = [replies, requests, messages].concat();
        evidence.reverse();
        self.report_events(promise, evidence, expected)
    }

    /// Like [`Transcript::events_about`], but polling a key does not crowd out the writes that
    /// explain its value.
    ///
    /// Of the events that repeat on a node, this keeps the first, which shows when a value arrived
    /// or a reply changed. After a fault or a write, it is news again that a node has kept its
    /// value. The last reply to each request is kept too, because the check may have failed on it.
    fn events_without_repetitions(&self, keys: &[&str]) -> Vec<Event> {
        let events = self.events();
        let mut kept = BTreeSet::new();
        let mut latest_replies = HashMap::new();
        let mut last_requests = HashMap::new();

        for (index, event) in events.iter().enumerate() {
            let (text, reply) = match &event.kind {
                EventKind::Action(_) => {
                    latest_replies.clear();
                    continue;
                }
                other if !other.is_relevant_to(keys) => continue,
                EventKind::Request { request, reply } => {
                    last_requests.insert((event.node, request), index);
                    (request, Some(reply))
                }
                // A store may use a new connection for each repetition, so compare only the lines.
                EventKind::PeerMessage(message) => (&message.line, None),
                EventKind::Note(text) => (text, None),
            };
            if latest_replies.insert((event.node, text), reply) == Some(reply) {
                continue;
            }

            kept.insert(index);
            let may_be_write = reply.is_some() && !text.starts_with("GET ");
            if may_be_write {
                latest_replies.retain(|(_, earlier), _| !earlier.starts_with("GET "));
            }
        }

        kept.extend(last_requests.into_values());
        kept.into_iter().map(|index| events[index].clone()).collect()
    }

    /// Returns the replies that come next after these messages, each on the same connection. A
    /// reply that names one of the keys is left out, because it counts as a message about that key.
    fn replies_after(&self, messages: &[Event], keys: &[&str]) -> Vec<Event> {
        let mut replies = Vec::new();
        let mut unanswered = HashSet::new();

        for event in self.events() {
            let EventKind::PeerMessage(message) = &event.kind else { continue };
            if message.transit == Transit::Request {
                if messages.contains(&event) {
                    unanswered.insert(message.connection);
                }
            } else if unanswered.remove(&message.connection) && !event.kind.is_relevant_to(keys) {
                replies.push(event);
            }
        }
        replies
    }

    /// Builds the report for a broken promise from these events, and the faults that preceded them.
    pub fn report_events(
        &self,
        promise: Promise,
        mut evidence: Vec<Event>,
        expected: &str,
    ) -> BrokenPromise {
        let transcript = self.events();
        let broken_at = evidence.iter().map(|event| event.end).max().unwrap_or(self.now());

        let mut actions = Vec::new();
        for event in transcript.iter().rev() {
            if matches!(event.kind, EventKind::Action(_)) && event.start <= broken_at {
                actions.push(event.clone());
            }
        }
        actions.truncate(ACTIONS_SHOWN_MAX);

        evidence.extend(actions);
        evidence.sort_by_key(|event| event.start);
        BrokenPromise { promise, has_hint: true, expected: expected.into(), evidence, transcript }
    }
}

/// Formats events as a table, with one line for each.
pub fn format_table(events: &[Event], detail: Detail) -> String {
    let mut table = String::from("   from     to       node  event\n");
    for event in events {
        let start_secs = event.start as f64 / 1e6;
        let end_secs = event.end as f64 / 1e6;
        let node = event.node.map_or("all".into(), |node| node.to_string());
        let text = escape_control_chars(&event.kind.describe(detail));
        table += &format!("   {start_secs:<7.4}  {end_secs:<7.4}  {node:<4}  {text}\n");
    }
    table
}

/// Keeps an event on one line, and keeps a node's bytes from controlling the terminal.
fn escape_control_chars(text: &str) -> String {
    let mut escaped = String::new();
    for character in text.chars() {
        if character.is_control() {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Cuts a long text, and marks the cut with `…`.
fn shorten(text: &str, detail: Detail) -> String {
    match (detail, text.char_indices().nth(SHOWN_CHARS_MAX)) {
        (Detail::Shortened, Some((end, _))) => format!("{}…", &text[..end]),
        _ => text.into(),
    }
}

/// Converts bytes to the text that the judge prints and compares. Bytes that are not valid UTF-8
/// are escaped rather than replaced, so that a corrupted value still differs from the original.
pub fn to_text(bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        Ok(text) => text.into(),
        Err(_) => bytes.escape_ascii().to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays a story with one event on each line, as in `1 GET pet ─► cat`, `1 receives PUT pet` or
    /// `1 is killed`. The report must show exactly those lines that do not end in `(repeated)`.
    fn assert_reported(story: &str) {
        let transcript = Transcript::new();
        let mut expected = Vec::new();

        for (time, line) in (0..).zip(story.lines().map(str::trim)) {
            let (node, text) = line.trim_end_matches(" (repeated)").split_once(' ').unwrap();
            let kind = parse_event(text, time);
            transcript.push(Event { start: time, end: time, node: node.parse().ok(), kind });
            if !line.ends_with("(repeated)") {
                expected.push(time);
            }
        }

        let evidence = transcript.report(Promise::CatchUp, &["pet"], "").evidence;
        let shown: Vec<Micros> = evidence.iter().map(|event| event.start).collect();
        assert_eq!(shown, expected);
    }

    fn parse_event(text: &str, connection: ConnectionId) -> EventKind {
        if let Some((request, reply)) = text.split_once(" ─► ") {
            EventKind::Request { request: request.into(), reply: reply.into() }
        } else if let Some(line) = text.strip_prefix("receives ") {
            let transit = Transit::Request;
            EventKind::PeerMessage(PeerMessage { connection, transit, line: line.into() })
        } else {
            EventKind::Action(text.into())
        }
    }

    #[test]
    fn a_report_shows_where_a_value_has_come_from() {
        assert_reported(
            "2 GET pet ─► cat
             2 GET pet ─► cat (repeated)
             2 is killed
             1 DELETE pet ─► OK
             2 is started
             1 GET pet ─► NOT_FOUND
             2 GET pet ─► cat
             1 GET pet ─► NOT_FOUND (repeated)
             1 receives COPY PUT pet cat
             1 GET pet ─► cat
             1 receives COPY PUT pet cat (repeated)
             1 GET pet ─► cat (repeated)
             1 GET pet ─► cat",
        );
    }

    #[test]
    fn a_report_shows_a_stale_read_after_a_write() {
        assert_reported(
            "2 GET pet ─► cat
             1 PUT pet dog ─► OK
             2 GET pet ─► cat
             2 GET pet ─► dog",
        );
    }

    #[test]
    fn retries_on_several_nodes_do_not_crowd_out_other_events() {
        assert_reported(
            "1 PUT pet cat ─► ERROR
             2 PUT pet cat ─► ERROR
             1 PUT pet cat ─► ERROR (repeated)
             2 PUT pet cat ─► ERROR (repeated)
             1 PUT pet cat ─► ERROR
             2 PUT pet cat ─► ERROR",
        );
    }
}
