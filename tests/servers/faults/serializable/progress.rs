//! Counts the transactions that have committed, so that a test can wait for enough of them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::common::wait_until;

/// How a transaction on lists is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Form {
    /// The reads and the writes are all between `MULTI` and `EXEC`.
    Multi,
    /// The client watches keys, reads them one by one, and then sends its writes with `MULTI`.
    Watch,
    Script,
    Mget,
}

/// A kind of transaction. Each takes its own path through the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    ReadOnly(Form),
    ReadWrite(Form),
    Transfer,
}

/// The forms that can write. `MGET` only reads.
pub const WRITING_FORMS: [Form; 3] = [Form::Multi, Form::Watch, Form::Script];

/// The numbers of commits so far.
#[derive(Debug)]
pub struct Progress {
    by_kind: BTreeMap<Kind, AtomicU64>,
    by_node: Vec<AtomicU64>,
}

impl Progress {
    pub fn new(node_count: usize) -> Progress {
        let mut kinds = vec![Kind::Transfer, Kind::ReadOnly(Form::Mget)];
        for form in WRITING_FORMS {
            kinds.extend([Kind::ReadOnly(form), Kind::ReadWrite(form)]);
        }

        Progress {
            by_kind: kinds.into_iter().map(|kind| (kind, AtomicU64::new(0))).collect(),
            by_node: (0..node_count).map(|_| AtomicU64::new(0)).collect(),
        }
    }

    pub fn count_commit(&self, node: usize, kind: Kind) {
        self.by_kind[&kind].fetch_add(1, Ordering::Relaxed);
        self.by_node[node].fetch_add(1, Ordering::Relaxed);
    }

    /// Waits until `count` more transactions of each kind have committed.
    pub fn wait_for_each_kind(&self, count: u64) {
        let counters = self.by_kind.iter().map(|(kind, counter)| (format!("{kind:?}"), counter));
        wait_for_growth(counters, count);
    }

    /// Waits until the clients of every node are served.
    pub fn wait_for_each_node(&self) {
        // More than a node's clients can have in flight.
        const COMMITS: u64 = 10;

        let names = (0..).map(|node| format!("node {node}"));
        wait_for_growth(names.zip(&self.by_node), COMMITS);
    }
}

/// Waits until each of the named counters has grown by `count`. On a busy machine, that may take
/// any time, as long as the counters keep growing.
fn wait_for_growth<'c>(counters: impl Iterator<Item = (String, &'c AtomicU64)>, count: u64) {
    let starts: Vec<_> =
        counters.map(|(name, counter)| (name, counter, counter.load(Ordering::Relaxed))).collect();

    for (name, counter, start) in starts {
        for target in start + 1..=start + count {
            let description = format!("another commit of {name}");
            wait_until(&description, || counter.load(Ordering::Relaxed) >= target);
        }
    }
}
