//! The graph of dependencies, and the search for a cycle in it.
//!
//! The search first tries to put the transactions in order, which is a *topological sort*. It keeps
//! removing a transaction that has no incoming edge, together with its outgoing edges. If none is
//! left in the end, there is no cycle. Otherwise, a breadth-first search among the rest finds a
//! cycle that is short enough to read.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;

use super::Token;

/// An edge of the graph: any order that explains the history has `earlier` before `later`.
#[derive(Clone, Copy)]
pub struct Dependency<'h> {
    earlier: Token,
    later: Token,
    reason: Reason<'h>,
}

/// Why one transaction must come before another. The first three name a key, and say what the
/// earlier and the later transaction have done with it.
#[derive(Clone, Copy)]
pub enum Reason<'h> {
    WriteWrite(&'h str),
    WriteRead(&'h str),
    /// Also known as an *anti-dependency*.
    ReadWrite(&'h str),
    RealTime,
}

impl fmt::Display for Dependency<'_> {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        let earlier = format!("T{}", self.earlier);
        let later = format!("T{}", self.later);

        let reason = match self.reason {
            Reason::WriteWrite(key) => format!("{later} appended to {key} after {earlier}"),
            Reason::WriteRead(key) => format!("{later} read {key} with the token of {earlier}"),
            Reason::ReadWrite(key) => format!("{earlier} read {key} without the token of {later}"),
            Reason::RealTime => format!("{earlier} ended before {later} began"),
        };
        write!(out, "{earlier} comes before {later}, because {reason}")
    }
}

/// The dependencies of a history, from which the graph borrows the names of keys.
#[derive(Default)]
pub struct Graph<'h> {
    /// For each transaction, the edges that start at it.
    edges_from: BTreeMap<Token, Vec<Dependency<'h>>>,
}

impl<'h> Graph<'h> {
    pub fn add(&mut self, earlier: Token, later: Token, reason: Reason<'h>) {
        self.edges_from.entry(earlier).or_default().push(Dependency { earlier, later, reason });
        self.edges_from.entry(later).or_default();
    }

    /// Returns the edges of a cycle, in order, if there is one.
    pub fn find_cycle(&self) -> Option<Vec<Dependency<'h>>> {
        self.find_unsortable().into_iter().find_map(|token| self.find_cycle_through(token))
    }

    /// Returns the transactions that a topological sort leaves over. Each is on a cycle, or must
    /// come after one.
    fn find_unsortable(&self) -> Vec<Token> {
        // For each transaction that cannot be removed yet, the number of edges that lead to it.
        let mut blocked: BTreeMap<Token, usize> = BTreeMap::new();
        for edge in self.edges_from.values().flatten() {
            *blocked.entry(edge.later).or_default() += 1;
        }

        let mut removable: Vec<Token> = self.edges_from.keys().copied().collect();
        removable.retain(|token| !blocked.contains_key(token));

        while let Some(token) = removable.pop() {
            for edge in &self.edges_from[&token] {
                let edge_count = blocked.get_mut(&edge.later).expect("the edge was counted");
                *edge_count -= 1;
                if *edge_count == 0 {
                    blocked.remove(&edge.later);
                    removable.push(edge.later);
                }
            }
        }
        blocked.into_keys().collect()
    }

    /// Returns the shortest path from `start` back to `start`, if there is one.
    fn find_cycle_through(&self, start: Token) -> Option<Vec<Dependency<'h>>> {
        // For each transaction that the search has reached, the edge that first led there.
        let mut reached_by: BTreeMap<Token, Dependency> = BTreeMap::new();
        let mut queue = VecDeque::from([start]);

        while !reached_by.contains_key(&start) {
            let token = queue.pop_front()?;
            for edge in &self.edges_from[&token] {
                if reached_by.contains_key(&edge.later) {
                    continue;
                }
                reached_by.insert(edge.later, *edge);
                queue.push_back(edge.later);
            }
        }

        // Follow those edges backwards, once around the cycle.
        let mut edge = reached_by[&start];
        let mut cycle = vec![edge];
        while edge.earlier != start {
            edge = reached_by[&edge.earlier];
            cycle.push(edge);
        }
        cycle.reverse();
        Some(cycle)
    }
}
