//! The promises that a program must keep, and the report that is printed when it breaks one.

use std::fmt;

use crate::EXERCISES_PAGE;
use crate::transcript::{Detail, Event, format_table};

/// The result of a step, or of one check within it.
pub type Verdict = Result<(), BrokenPromise>;

/// A property that the judge checks. Those of the numbered steps have a row in the table of hints
/// in `branches/exercises.md`.
#[derive(Clone, Copy, PartialEq)]
pub enum Promise {
    Listens,
    LineProtocol,
    Framing,
    ConcurrentClients,
    BinarySafety,
    Durability,
    FirstWrite,
    Replication,
    Convergence,
    Overwrite,
    Availability,
    CatchUp,
    NoResurrection,
    Increment,
    UniqueNumbers,
    Failover,
    CrashSafety,
    NoStaleLeader,
    KeyCount,
    AnyCoordinator,
    Sharding,
    Redundancy,
    WriteQuorum,
    ReadQuorum,
    NoStaleRead,
    LeaderCompleteness,
    CommitOnMajority,
    LogRepair,
    AtMostOnce,
    ExactlyOnce,
    SurvivesHealing,
    OwnReply,
    Progress,
    /// What the task of a chapter demands, in the chapter's words.
    OfTask(&'static str),
}

/// The cells of a row in the table of hints.
struct HintRow {
    promise: &'static str,
    hint: &'static str,
    source_file: &'static str,
}

impl Promise {
    /// The text with which this promise's row starts.
    fn row_prefix(self) -> &'static str {
        match self {
            Promise::Listens => "A node listens",
            Promise::LineProtocol => "Each line",
            Promise::Framing => "A request ends",
            Promise::ConcurrentClients => "A hundred",
            Promise::BinarySafety => "A value",
            Promise::Durability => "An acknowledged write",
            Promise::FirstWrite => "Node 1 of a new cluster",
            Promise::Replication => "A write on one node",
            Promise::Convergence => "All nodes converge",
            Promise::Overwrite => "A write replaces",
            Promise::Availability => "Two of three",
            Promise::CatchUp => "A node that was unreachable",
            Promise::NoResurrection => "A deleted key",
            Promise::Increment => "INCR",
            Promise::UniqueNumbers => "Clients of different nodes",
            Promise::Failover => "When one node",
            Promise::CrashSafety => "No acknowledged increment",
            Promise::NoStaleLeader => "A node that was paused",
            Promise::KeyCount => "DBSIZE",
            Promise::AnyCoordinator => "Any node accepts",
            Promise::Sharding => "No node stores",
            Promise::Redundancy => "Every key",
            Promise::WriteQuorum => "A write is acknowledged",
            Promise::ReadQuorum => "A read never",
            Promise::NoStaleRead => "A node does not serve",
            Promise::LeaderCompleteness => "Any two nodes",
            Promise::CommitOnMajority => "A leader acknowledges",
            Promise::LogRepair => "A write that only",
            Promise::AtMostOnce => "Each request",
            Promise::ExactlyOnce => "A repeated request",
            Promise::SurvivesHealing => "A write that was acknowledged",
            Promise::OwnReply => "A client gets",
            Promise::Progress => "While a majority",
            Promise::OfTask(_) => unreachable!("the hints for a task are in its chapter"),
        }
    }

    fn hint_row(self) -> HintRow {
        let prefix = format!("| {}", self.row_prefix());
        let row = EXERCISES_PAGE.lines().find(|line| line.starts_with(&prefix));
        let row = row.expect("every promise has a row in the table of hints");

        let cells: Vec<&str> = row.trim_matches(['|', ' ']).split(" | ").collect();
        let [promise, hint, source_file] = cells[..] else {
            panic!("expected three cells: {row}");
        };
        HintRow { promise, hint, source_file: source_file.trim_matches(['[', '`', ']']) }
    }
}

/// A promise that the program has broken. Its `Display` is the report for the learner.
pub struct BrokenPromise {
    pub promise: Promise,
    /// False if the symptom fits unrelated causes, so that the promise's hint could mislead.
    pub has_hint: bool,
    /// What the judge expected instead of what it saw.
    pub expected: String,
    /// The events that show the failure, oldest first.
    pub evidence: Vec<Event>,
    /// All events of the step, oldest first.
    pub transcript: Vec<Event>,
}

impl BrokenPromise {
    pub fn without_hint(self) -> BrokenPromise {
        BrokenPromise { has_hint: false, ..self }
    }

    fn write_evidence(&self, f: &mut fmt::Formatter<'_>, promise: &str) -> fmt::Result {
        writeln!(f, "   The promise: {promise}\n")?;
        writeln!(f, "{}", format_table(&self.evidence, Detail::Shortened))?;
        writeln!(f, "   Expected: {}", self.expected)
    }
}

impl fmt::Display for BrokenPromise {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Promise::OfTask(promise) = self.promise {
            return self.write_evidence(f, promise);
        }

        let row = self.promise.hint_row();
        self.write_evidence(f, row.promise)?;
        writeln!(f)?;

        if !self.has_hint {
            return write!(f, "   No hint: these replies do not show what the cause is.");
        }
        writeln!(f, "   Hint: {}", row.hint)?;

        // Where the real store has no solution, or a long one, the row names a file of the book.
        let is_real_store = !row.source_file.starts_with("src/book/");
        let label = if is_real_store { "In the real store" } else { "A solution" };
        write!(f, "   {label}: {}", row.source_file)
    }
}
