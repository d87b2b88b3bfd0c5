//! The demands of "Your turn" in `chapters/06_electing_a_leader.md`. Reading on gives the solution
//! away.
//!
//! The simulation checks that a term has one leader, and that a majority is enough to win.

use super::search::search;
use super::{Verdict, fail};
use crate::simulation::{Cluster, Event, NODE_NAMES, Stage, describe_node};

const THIRD_RULE: &str = "a node obeys the third rule, and rejects a message from an earlier term";

pub fn check() -> Verdict {
    search(Stage::Elections, check_late_message)
}

/// A node that steps down at a late reply is safe, but breaks the third rule all the same.
fn check_late_message(cluster: &mut Cluster, event: Event) -> Verdict {
    let (Event::DeliverRequest(id) | Event::DeliverReply(id)) = event else {
        return Ok(cluster.step(event)?);
    };
    let node = cluster.network[&id].to;
    let is_late = cluster.network[&id].body.term() < cluster.nodes[node].term;
    let before = describe_node(&cluster.nodes[node]);

    cluster.step(event)?;

    if is_late && describe_node(&cluster.nodes[node]) != before {
        let details = format!("{} has acted on a message of an earlier term.", NODE_NAMES[node]);
        return fail(THIRD_RULE, details);
    }
    Ok(())
}
