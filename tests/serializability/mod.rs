//! Checks that a history of transactions is strictly serializable, with the method of Jepsen's
//! Elle.
//!
//! A history is *serializable* if running its transactions one at a time, in some order, would have
//! given the same results. It is *strictly* serializable if that order also respects real time: a
//! transaction that ended before another began comes first.
//!
//! # Why checking each key is not enough
//!
//! Ann and Bob are doctors on call, and either may go home as long as the other stays. They run
//! these two transactions at the same time:
//!
//! ```text
//! T1: reads `bob`, and finds no note. Writes a note to `ann`: she has gone home.
//! T2: reads `ann`, and finds no note. Writes a note to `bob`: he has gone home.
//! ```
//!
//! A checker that looks at one key finds nothing wrong: the key was read, and then written. But T1
//! has missed the write of T2, so T1 must come first. And T2 has missed the write of T1, so T2 must
//! come first. No order does both, and no doctor is left. This anomaly is called *write skew*.
//!
//! # The idea
//!
//! Each "must come first" is a *dependency*: an edge in a graph of the transactions. An order
//! exists exactly if the graph has no cycle. To find the edges, the checker must know which write a
//! read has seen, and which write came next. An overwritten value leaves no trace of that. So each
//! key holds a list, and a transaction writes by appending its own unique number, its *token*. The
//! final list `[4, 9, 7]` then shows the order of the key's writes. And a transaction that has read
//! `[4]` comes after T4, and before T9.
//!
//! For the two doctors, the checker prints:
//!
//! ```text
//! no order of the transactions explains this cycle:
//!   T1 comes before T2, because T1 read bob without the token of T2
//!   T2 comes before T1, because T2 read ann without the token of T1
//! ```
//!
//! [`check`] has three steps, each in its own file: `tokens` finds the transactions that have
//! committed, `dependencies` builds their graph, and `graph` searches it for a cycle.
//! `tests/servers/faults/serializable/` records histories on real servers.
//!
//! # What is left out
//!
//! A list only grows, so the checker says nothing about deletes. A transaction reads before it
//! writes, so it never sees its own token. Elle can also name the weaker guarantees that a history
//! still meets, and needs no final lists.

mod dependencies;
mod graph;
mod tests;
mod tokens;

use std::collections::BTreeMap;

use crate::linearizability::{Outcome, Time};

/// The unique number of a transaction, which is also what it appends.
pub type Token = u64;

/// Some keys, each with its list. A key that is missing from the store has an empty list.
pub type Lists = BTreeMap<String, Vec<Token>>;

/// The explanation of why a history is not strictly serializable.
pub type Violation = String;

/// One transaction, as its client has seen it.
#[derive(Clone, Debug)]
pub struct Transaction {
    pub token: Token,
    pub start: Time,
    pub outcome: Outcome,
    /// The lists that the transaction has read. There are none if its reply was lost.
    pub reads: Lists,
    /// The keys to which it has then appended its token, once each.
    pub appends: Vec<String>,
}

/// Checks that `history` is strictly serializable. `final_lists` must have every key of the
/// history, and come from one atomic read after the clients have stopped.
pub fn check(history: &[Transaction], final_lists: &Lists) -> Result<(), Violation> {
    let committed = tokens::find_committed(history, final_lists)?;
    let graph = dependencies::build_graph(&committed, final_lists)?;

    let Some(cycle) = graph.find_cycle() else {
        return Ok(());
    };
    let mut violation = String::from("no order of the transactions explains this cycle:");
    for dependency in cycle {
        violation += &format!("\n  {dependency}");
    }
    Err(violation)
}
