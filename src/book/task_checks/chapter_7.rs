//! The demands of "Your turn" in `chapters/07_copying_the_log.md`. Reading on gives the solution
//! away.
//!
//! The simulation checks the timer, and that a node neither reports nor applies too much. It does
//! not mind a node that does too little, as long as a later AppendEntries makes up for that.

use super::search::search;
use super::{Verdict, fail};
use crate::simulation::{Body, Cluster, Event, Message, NODE_NAMES, Stage};
use crate::{Outcome, PeerReply, PeerRequest, Role};

const FOLLOW: &str = "follow the sender, and remember it as the leader";
const STORE: &str = "store the entries, if the consistency check passes";
const APPLY: &str = "apply those entries of the log that are now known to be committed";
const REPLY: &str = "reply with the match index, even if the check fails";

pub fn check() -> Verdict {
    search(Stage::UnreliableNetwork, check_append_entries)
}

fn check_append_entries(cluster: &mut Cluster, event: Event) -> Verdict {
    let Event::DeliverRequest(id) = event else {
        return Ok(cluster.step(event)?);
    };
    let Message { from, to, ref body } = cluster.network[&id];
    let Body::Request(PeerRequest::AppendEntries(request)) = body else {
        return Ok(cluster.step(event)?);
    };

    let is_late = request.term < cluster.nodes[to].term;
    let is_consistent = cluster.nodes[to].contains(request.prev_log);
    let last_sent = request.prev_log.index + request.entries.len();
    let last_committed = request.leader_commit.min(last_sent);

    cluster.step(event)?;
    if is_late {
        return Ok(());
    }

    let node = &cluster.nodes[to];
    let name = NODE_NAMES[to];
    let leader = NODE_NAMES[from];
    if node.role != Role::Follower || node.leader.as_deref() != Some(leader) {
        let details = format!("{name} is not a follower whose field `leader` names {leader}.");
        return fail(FOLLOW, details);
    }

    let reply = &cluster.network[&id].body;
    let Body::Reply(PeerReply { outcome: Outcome::Matched(reported), .. }) = *reply else {
        return fail(REPLY, format!("{name}'s reply has no match index."));
    };
    if !is_consistent {
        return Ok(());
    }

    if node.log.len() < last_sent {
        return fail(STORE, format!("{name} lacks entry {last_sent}."));
    }
    if node.commit_index < last_committed {
        return fail(APPLY, format!("{name} has not applied entry {last_committed}."));
    }
    if reported < last_sent {
        return fail(REPLY, format!("{name} reports {reported}, and not {last_sent}."));
    }
    Ok(())
}
