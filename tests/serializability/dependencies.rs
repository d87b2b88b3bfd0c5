//! Works out which committed transactions must come before which.
//!
//! Edges between neighbours are enough. For the list `[4, 9, 7]`, the graph gets an edge from T4 to
//! T9, and one from T9 to T7. Together they already put T4 before T7.

use super::graph::{Graph, Reason};
use super::{Lists, Transaction, Violation};
use crate::linearizability::{Outcome, Time};

/// Returns the dependencies between the `committed` transactions. Fails if one of them has read a
/// list that its key cannot have had.
pub fn build_graph<'h>(
    committed: &[&'h Transaction],
    final_lists: &'h Lists,
) -> Result<Graph<'h>, Violation> {
    let mut graph = Graph::default();

    for (key, list) in final_lists {
        for neighbours in list.windows(2) {
            graph.add(neighbours[0], neighbours[1], Reason::WriteWrite(key));
        }
    }
    for reader in committed {
        add_reads(&mut graph, reader, final_lists)?;
    }
    add_real_time_order(&mut graph, committed);

    Ok(graph)
}

/// Puts `reader` after the last write that it has seen of each key, and before the next write.
fn add_reads<'h>(
    graph: &mut Graph<'h>,
    reader: &'h Transaction,
    final_lists: &Lists,
) -> Result<(), Violation> {
    for (key, seen) in &reader.reads {
        // A list only grows, so each of its earlier states is a prefix of the final one.
        let final_list = &final_lists[key];
        let Some(unseen) = final_list.strip_prefix(seen.as_slice()) else {
            let token = reader.token;
            return Err(format!("T{token} read {key} as {seen:?}, but it ended as {final_list:?}"));
        };

        if let Some(&last_writer) = seen.last() {
            graph.add(last_writer, reader.token, Reason::WriteRead(key));
        }

        // A reader that also appends to the key should be the next writer, and needs no edge to
        // itself. If another transaction wrote in between, that is a lost update, and the edge
        // closes a cycle.
        if let Some(&next_writer) = unseen.first()
            && next_writer != reader.token
        {
            graph.add(reader.token, next_writer, Reason::ReadWrite(key));
        }
    }
    Ok(())
}

/// Puts each transaction before those that began after its reply.
///
/// An edge for every such pair would make millions. But if A ended before B began, and B ended
/// before C began, then the path through B makes an edge from A to C unnecessary.
fn add_real_time_order(graph: &mut Graph, committed: &[&Transaction]) {
    let mut by_start = committed.to_vec();
    by_start.sort_by_key(|transaction| transaction.start);

    for earlier in committed {
        // Without a reply, a transaction may have committed at any time after its start.
        let Outcome::Ok(earlier_end) = earlier.outcome else { continue };
        let first_later = by_start.partition_point(|other| other.start <= earlier_end);

        // `earlier` is A. The best choice for B is the later transaction that ends first.
        let mut earliest_end = Time::MAX;
        for later in &by_start[first_later..] {
            if later.start > earliest_end {
                break;
            }
            graph.add(earlier.token, later.token, Reason::RealTime);

            if let Outcome::Ok(later_end) = later.outcome {
                earliest_end = earliest_end.min(later_end);
            }
        }
    }
}
