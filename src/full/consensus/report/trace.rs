//! What a node shows of its Raft state for `GET /trace`: its role, its log and its recorded events.
//!
//! The demo draws three logs side by side, and one of them may be thousands of entries behind. So
//! the terms are described for the whole log, which takes one pair of numbers per term. The
//! contents are described only for the latest entries.

use std::sync::Arc;

use super::recorder::{Recorder, role_name};
use crate::base::dates::UnixMicros;
use crate::base::types::Index;
use crate::consensus::driver::Driver;
use crate::consensus::state_machine::records::RaftRecord;
use crate::consensus::state_machine::records::changes;
use crate::protocol::json;
use crate::raft::log::RaftLog;
use crate::raft::{Entry, Payload, Replica};

/// The number of entries whose contents are described.
const ENTRIES_MAX: Index = 40;

/// The number of terms that are described, counted from the end of the log.
const TERMS_MAX: usize = 64;

/// Keys and values are cut to this length.
const TEXT_BYTES_MAX: usize = 32;

/// Returns JSON objects: first the replica's state, and then the events that are later than
/// `after`. Returns nothing unless fault injection is enabled.
pub(crate) fn trace(driver: &Driver, after: UnixMicros) -> Vec<String> {
    let Some(recorder) = driver.recorder() else {
        return Vec::new();
    };

    // Decode the entries after the replica is unlocked.
    let (mut state, entries) = driver.inspect_replica(|replica| {
        (state_fields(replica, recorder), latest_entries(replica.log()))
    });
    state.push(("entries", json::array(entries.iter().map(|entry| entry_json(entry)))));

    let mut objects = vec![json::object(state)];
    objects.extend(recorder.events_after(after));
    objects
}

/// Describes the replica, apart from the contents of its entries.
fn state_fields(replica: &Replica, recorder: &Recorder) -> Vec<(&'static str, String)> {
    vec![
        ("role", json::string(role_name(replica))),
        ("term", replica.term().to_string()),
        ("leader", json::or_null(replica.leader().map(json::hex_number))),
        ("timer", recorder.timer_json(replica, replica.now_ms())),
        ("arrivals", recorder.arrivals_json()),
        ("commit_index", replica.commit_index().to_string()),
        ("last_index", replica.log().last().index.to_string()),
        ("terms", terms_json(replica.log())),
    ]
}

fn latest_entries(log: &RaftLog) -> Vec<Arc<Entry>> {
    let first_index = log.last().index.saturating_sub(ENTRIES_MAX) + 1;
    log.entries_from(first_index, usize::MAX)
}

/// Lists the first index of each term that is in memory, newest first.
fn terms_json(log: &RaftLog) -> String {
    let mut terms = Vec::new();
    let mut last_index = log.last().index;

    while terms.len() < TERMS_MAX
        && let Some(entry) = log.get(last_index)
    {
        let first_index = log.first_index_of_term(entry.term);
        terms.push(json::object([
            ("term", entry.term.to_string()),
            ("first_index", first_index.to_string()),
        ]));
        last_index = first_index - 1;
    }
    json::array(terms)
}

/// Describes an entry. Of several keys, only the first is shown, with the last value that it gets.
fn entry_json(entry: &Entry) -> String {
    let kind = match entry.payload {
        Payload::Noop => "no-op",
        Payload::Membership(_) => "membership",
        Payload::Command(_) => "write",
    };
    let mut fields = vec![
        ("index", entry.index.to_string()),
        ("term", entry.term.to_string()),
        ("kind", json::string(kind)),
    ];

    if let Some(RaftRecord::Key(first)) = changes(entry).next() {
        let mut value = first.value;
        for change in changes(entry) {
            if let RaftRecord::Key(record) = change
                && record.key == first.key
            {
                value = record.value;
            }
        }
        fields.push(("key", shortened_json(first.key)));
        fields.push(("value", json::or_null(value.map(shortened_json))));
    }
    json::object(fields)
}

fn shortened_json(text: &[u8]) -> String {
    json::string(&text[..text.len().min(TEXT_BYTES_MAX)])
}
