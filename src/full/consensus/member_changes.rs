//! When the leader adds, promotes, moves and removes members.
//!
//! Node D starts with an empty directory and `--peer A`. Its handshake reaches the leader, which
//! adds it as a *learner*: a member that receives the log but does not vote. If D counted at once,
//! its empty log could hold up commits. When D has caught up, the leader promotes it to a voter.
//!
//! This file decides when to propose a change. The rules that keep a change safe are in
//! [`crate::raft::membership_change`].

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use log::{debug, info, warn};

use super::clients::forward::Forwarder;
use super::clients::forward_queue::{LeaderOutcome, LeaderRequest};
use super::driver::Driver;
use super::links::Links;
use super::report::replacement::running_nodes;
use super::report::unavailable::{Refusals, RefusedRequest};
use crate::base::addresses::{is_same_address, parse_id};
use crate::base::error::{Error, Result};
use crate::base::locks::lock;
use crate::base::passwords::redact_address;
use crate::base::types::NodeId;
use crate::peers::identity::{
    ambiguous_address_error, no_such_member_error, replaced_address_error,
};
use crate::peers::messages::hello::Hello;
use crate::raft::{MemberChange, Membership, Replica};

/// How often `PEER FORGET` checks whether it has finished. A node that removes itself learns of its
/// success from a handshake, which does not wake the threads that wait for the replica.
const REMOVAL_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Adds the sender of `hello` as a learner, if this node is the leader. A new node repeats its
/// handshake until it has been added, so a failure needs no retry here.
pub(super) fn add_learner(driver: &Driver, hello: &Hello) {
    if !driver.is_ready_leader() {
        return;
    }

    let id = hello.node_id;
    let change = MemberChange::Join { id, address: hello.address.clone() };
    match driver.with_store_replica(|store_replica| store_replica.change_members(&change)) {
        Ok(_) => info!("adding {} ({id:016x}) as a learner", hello.address),
        Err(reason) => warn!("{} cannot join yet: {reason}", hello.address),
    }
}

/// On the leader, proposes to make a learner that has caught up a voter. If that is refused, the
/// next tick tries again.
pub(super) fn promote_learner(driver: &Driver) {
    let Some(id) = driver.inspect_replica(Replica::learner_to_promote) else {
        return;
    };

    let change = MemberChange::Promote(id);
    match driver.with_store_replica(|store_replica| store_replica.change_members(&change)) {
        Ok(_) => info!("learner {id:016x} has caught up; promoting it to a voter"),
        Err(reason) => debug!("cannot promote learner {id:016x} yet: {reason}"),
    }
}

/// On the leader, looks for a member whose address differs from the one in the log, and
/// proposes the new address. Proposes at most one change per call (the single-change rule).
pub(super) fn propose_address_changes(driver: &Driver, links: &Links) {
    if !driver.is_ready_leader() {
        return;
    }

    let members = driver.members();
    for (id, address) in current_addresses(driver.id(), links) {
        let has_moved = members.nodes.get(&id).is_some_and(|member| member.address != address);
        if !has_moved {
            continue;
        }

        // For an existing member, `Join` only updates the address. It fails while another
        // change is pending, and the next tick then tries again.
        let change = MemberChange::Join { id, address: address.clone() };
        let result =
            driver.with_store_replica(|store_replica| store_replica.change_members(&change));
        if result.is_ok() {
            info!("member {id:016x} has moved to {address}");
        }
        return;
    }
}

/// Returns the addresses that are known to be current: those of the connected peers, and then
/// this node's own.
fn current_addresses(own_id: NodeId, links: &Links) -> Vec<(NodeId, String)> {
    let own_address = links.advertised_address();
    let peers = lock(links.member_list()).by_link.clone();

    let mut addresses = Vec::new();
    for peer in peers.into_values() {
        if let Some(id) = peer.id()
            && links.is_connected(id)
        {
            addresses.push((id, peer.preferred_address().into()));
        }
    }
    addresses.push((own_id, own_address));
    addresses
}

/// Implements `PEER FORGET`: removes the member whose id or address is `target`, and waits
/// until the removal is committed.
pub(super) fn remove_member(
    driver: &Driver,
    links: &Links,
    forwarder: &Forwarder,
    refusals: &Refusals,
    target: &str,
) -> Result<()> {
    let Some(deadline) = forwarder.wait_for_leader() else {
        return Err(refusals.unavailable_error(RefusedRequest::RemoveMember));
    };
    let id = resolve_member(&driver.members(), target, &running_nodes(driver, links))?;

    match forwarder.send_to_leader(&LeaderRequest::RemoveMember(id), deadline) {
        // The connection may close before the reply, as when this node is the one that is removed.
        // The membership will show whether the removal happened.
        LeaderOutcome::Appended { .. } | LeaderOutcome::Unknown => {}
        LeaderOutcome::Refused(reason) => return Err(Error::refused(reason)),
        _ => return Err(refusals.unavailable_error(RefusedRequest::RemoveMember)),
    }

    while !is_removal_committed(driver, id) {
        if driver.must_give_up(deadline) {
            return Err(refusals.outcome_unknown_error());
        }
        thread::sleep(REMOVAL_POLL_INTERVAL);
    }

    info!("removed member {target} ({id:016x}); that id can never rejoin the cluster");
    Ok(())
}

fn is_removal_committed(driver: &Driver, id: NodeId) -> bool {
    // The leader stops replicating to a member that it removes, so this node may never see its
    // own removal in the log. Once the removal is committed, though, its peers refuse its
    // handshake, and it stops serving.
    if id == driver.id() && driver.has_stopped_serving() {
        return true;
    }

    driver.inspect_replica(|replica| {
        !replica.has_pending_membership_change() && !replica.members().nodes.contains_key(&id)
    })
}

/// Returns the member whose id or address is `target`. An address can match several members,
/// because a node that loses its data rejoins with a new id.
fn resolve_member(
    members: &Membership,
    target: &str,
    running: &BTreeSet<NodeId>,
) -> Result<NodeId> {
    let target_id = parse_id(target);

    let mut matches = Vec::new();
    for (&id, member) in &members.nodes {
        if target_id == Some(id) || is_same_address(&member.address, target) {
            matches.push(id);
        }
    }

    match matches.as_slice() {
        [id] => Ok(*id),
        [] => {
            let problem = format!("no member is '{}'", redact_address(target));
            let addresses: Vec<&str> =
                members.nodes.values().map(|member| member.address.as_str()).collect();
            Err(no_such_member_error(&problem, &addresses))
        }
        several => Err(several_members_error(target, several, running)),
    }
}

/// Returns the error for an address that the members `ids` share. If one of them runs there, the
/// error suggests removing another.
///
/// Their roles do not tell which to remove. Usually, a learner has replaced a lost voter. But a
/// node that starts once without its disk also joins as a learner. When the disk is back, the voter
/// runs, and the learner is gone.
fn several_members_error(address: &str, ids: &[NodeId], running: &BTreeSet<NodeId>) -> Error {
    let is_one_running = ids.iter().any(|id| running.contains(id));
    let absent = ids.iter().find(|id| !running.contains(id));

    match absent {
        Some(&absent) if is_one_running => replaced_address_error(address, ids, absent),
        _ => ambiguous_address_error(address, ids),
    }
}
