//! What the operator is told when a new node cannot become a voter.
//!
//! Node C loses its disk, and rejoins at the same address under a new id. All three nodes are
//! running, but the old id is still a voter, so C stays a learner and one more failure stops the
//! cluster. The leader does not remove the old id by itself, because that node may have moved and
//! still have its data. So every node names the command that does, with the id: the address now
//! belongs to two members.

use std::collections::BTreeSet;

use log::warn;

use crate::base::types::NodeId;
use crate::consensus::driver::Driver;
use crate::consensus::links::Links;
use crate::raft::Membership;

/// Returns the nodes that are known to run: this one, and those to which a link is connected. No
/// message should suggest removing one of them.
pub(crate) fn running_nodes(driver: &Driver, links: &Links) -> BTreeSet<NodeId> {
    let mut running = links.connected_ids();
    running.insert(driver.id());
    running
}

/// Logs each voter whose address a learner has taken over, unless its id is in `warned`.
pub(crate) fn warn_of_replaced_voters(
    driver: &Driver,
    links: &Links,
    warned: &mut BTreeSet<NodeId>,
) {
    // A node that is still replaying the log sees memberships that were replaced long ago.
    let members = driver.inspect_replica(|replica| {
        let is_up_to_date = replica.leader().is_some() && replica.entries_missing() == 0;
        is_up_to_date.then(|| replica.members().clone())
    });
    let Some(members) = members else { return };

    warned.retain(|id| members.is_voter(*id));
    for &id in members.nodes.keys() {
        if let Some(voter) = replaced_voter(&members, id)
            && !running_nodes(driver, links).contains(&voter)
            && warned.insert(voter)
        {
            warn!("{}", replaced_voter_advice(&members, voter));
        }
    }
}

/// Explains for `/readyz` why this node, a learner that has caught up, is not a voter.
pub(super) fn learner_reason(driver: &Driver, links: &Links) -> String {
    let members = driver.members();
    if let Some(voter) = replaced_voter(&members, driver.id()) {
        let advice = replaced_voter_advice(&members, voter);
        return format!("this node is still a learner: {advice}");
    }

    let mut reason = String::from(
        "this node is still a learner; it becomes a voter once it has caught up and all voters \
         are reachable",
    );
    for voter in members.voters() {
        if !links.is_connected(voter) {
            let address = members.display_name(voter);
            reason += &format!(
                ". Start the voter at {address}, or if it is gone for good, run PEER FORGET \
                 {voter:016x}"
            );
        }
    }
    reason
}

/// Returns the voter that has the same address as the member `id`, if `id` is a learner.
fn replaced_voter(members: &Membership, id: NodeId) -> Option<NodeId> {
    let learner = members.nodes.get(&id).filter(|member| !member.is_voter)?;
    members.voters().find(|voter| members.nodes[voter].address == learner.address)
}

fn replaced_voter_advice(members: &Membership, voter: NodeId) -> String {
    format!(
        "a new node has joined at {}, and cannot vote while the previous node at that address is \
         a voter. If its --data-dir is wrong, missing or not mounted, restart it with the right \
         one. If the previous node has lost its data, run PEER FORGET {voter:016x}",
        members.display_name(voter)
    )
}
