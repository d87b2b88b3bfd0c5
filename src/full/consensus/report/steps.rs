//! What `--verbose` says about a write in Raft mode: see [`crate::base::steps`].
//!
//! ```text
//! on each node:   appended entry 3 of term 2 ("name")
//! on the leader:  B has acknowledged entry 3 of term 2 ("name")
//! on each node:   applied the committed entry 3 of term 2 ("name")
//! ```
//!
//! Raft and its state machine have no side effects, so the code that drives them makes these calls.

use std::slice;
use std::sync::Arc;

use crate::base::steps::{has_budget, quote_key, show};
use crate::consensus::state_machine::records::{RaftRecord, changes};
use crate::peers::link::status::PeerHandle;
use crate::raft::{AppendOutcome, Entry, Payload};

/// Tells of an entry that a leader has created, or that a follower has received.
pub(in crate::consensus) fn show_appended(entry: &Arc<Entry>) {
    show(|| format!("appended {}", describe_entries(slice::from_ref(entry))));
}

/// Tells which of the `sent` entries a follower has on its disk, according to its reply.
pub(in crate::consensus) fn show_acknowledged(
    follower: &PeerHandle,
    sent: &[Arc<Entry>],
    outcome: &AppendOutcome,
) {
    if !has_budget() {
        return;
    }

    let accepted = accepted_entries(sent, outcome);
    if !accepted.is_empty() {
        show(|| format!("{} has acknowledged {}", follower.address(), describe_entries(accepted)));
    }
}

fn accepted_entries<'a>(sent: &'a [Arc<Entry>], outcome: &AppendOutcome) -> &'a [Arc<Entry>] {
    let AppendOutcome::Accepted(match_index) = *outcome else { return &[] };
    &sent[..sent.partition_point(|entry| entry.index <= match_index)]
}

/// Tells of committed entries whose changes are now in the store.
pub(in crate::consensus) fn show_applied(entries: &[Arc<Entry>]) {
    show(|| format!("applied the committed {}", describe_entries(entries)));
}

/// Returns, for example, `entry 5 of term 2 ("name")` or `entries 5 to 9 (40 writes)`.
fn describe_entries(entries: &[Arc<Entry>]) -> String {
    match entries {
        [] => "no entry".into(),
        [entry] => {
            let content = match entry.payload {
                Payload::Noop => "a no-op".into(),
                Payload::Membership(_) => "a membership".into(),
                Payload::Command(_) => describe_writes(entries),
            };
            format!("entry {} of term {} ({content})", entry.index, entry.term)
        }
        [first, .., last] => {
            format!("entries {} to {} ({})", first.index, last.index, describe_writes(entries))
        }
    }
}

/// Names a single write, and only counts several.
fn describe_writes(entries: &[Arc<Entry>]) -> String {
    let mut writes = entries.iter().flat_map(|entry| changes(entry));
    let Some(first) = writes.next() else { return "0 writes".into() };

    let other_count = writes.count();
    if other_count > 0 {
        return format!("{} writes", other_count + 1);
    }

    match first {
        RaftRecord::Key(record) if record.value.is_some() => quote_key(record.key),
        RaftRecord::Key(record) => format!("the delete of {}", quote_key(record.key)),
        RaftRecord::FlushAll(_) => "FLUSHALL".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_entries_that_a_follower_has_accepted_count_as_acknowledged() {
        let sent = [4, 5].map(|index| Arc::new(Entry { index, term: 2, payload: Payload::Noop }));

        for (outcome, count) in [
            (AppendOutcome::Accepted(5), 2),
            (AppendOutcome::Accepted(4), 1),
            (AppendOutcome::Conflict(5), 0),
            (AppendOutcome::StaleTerm, 0),
            (AppendOutcome::Installing, 0),
        ] {
            assert_eq!(accepted_entries(&sent, &outcome).len(), count, "{outcome:?}");
        }
    }
}
