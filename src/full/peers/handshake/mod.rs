//! The handshake, in which two nodes identify themselves before they exchange any data.
//!
//! Node A has connected to B, and the two have checked each other's protocol version and password
//! in the [opening](crate::protocol::peer::opening). A now sends a HELLO: "I am A, and I am looking
//! for B". B replies: "I am B, I accept A, and these are my members and bans". These are the calls
//! in eventual mode. Raft mode has its own [`PeerHandler`], in `consensus/peer_handler.rs`.
//!
//! ```text
//! function              file in src/full/             what it does
//! send_hello            peers/link/dialer.rs          at A: asks the worker to send the HELLO
//!  hello_for_dial       peers/handshake/own_hello.rs  says who A is, and whom it wants
//! handle                node/peer_requests.rs         at B: receives it
//!  accept_hello         peers/handshake/mod.rs        registers the connection, if A is admitted
//!   admit_or_refuse     peers/handshake/mod.rs        builds the reply
//!    classify_peer      peers/handshake/verdict.rs    decides whether A belongs to the cluster
//!    apply_verdict      replication/peer_handler.rs   adds A as a member, and dials it back
//! handle_hello_reply    peers/handshake/mod.rs        at A: classifies B in turn
//!  update_member_list   peers/handshake/mod.rs        checks that B is the node that A wanted
//!   handle_member_reply peers/members/discovery.rs    records B, and merges its members and bans
//!  on_hello_reply       replication/peer_handler.rs   starts a link to each new member
//! ```
//!
//! Each side classifies the other ([`super::handshake::verdict`]) and updates its member list. B
//! usually replies with a HELLO even if it refuses A, and only marks it as refused. That way A
//! learns who is at the address, and can tell its own operator what is wrong.
//!
//! A link repeats the handshake on the same connection from time to time. This spreads members and
//! bans, and without `--raft` it can also say that a sync has ended.

pub mod handler;
pub mod own_hello;
pub mod rejections;
pub mod verdict;

use std::sync::Arc;

use super::faults;
use super::handshake::handler::PeerHandler;
use super::handshake::own_hello::{local_hello, local_hello_with_gossip};
use super::handshake::verdict::{Verdict, classify_peer, verdict_error};
use super::link::failure::{LinkError, partition_error};
use super::link::inbound::{InboundPeer, Socket};
use super::link::status::PeerHandle;
use super::members::group::OTHER_GROUP;
use super::messages::hello::{Hello, HelloRecipient};
use super::table::PeerTable;
use crate::base::addresses::dial_forbidden_error;
use crate::base::error::{Cause, Error, Result};
use crate::base::locks::lock;
use crate::base::metrics;

/// Handles a HELLO on an inbound connection, and returns the reply. [`Hello::is_for`] tells whether
/// the reply accepts the dialer. An `Err` is sent as an error reply instead.
///
/// If the dialer is accepted, this connection replaces its older ones, and its guard is stored in
/// `slot`. Tests may pass no socket, in which case no connection is registered.
pub fn accept_hello(
    handler: Arc<dyn PeerHandler>,
    dialer: &Hello,
    socket: Option<Arc<dyn Socket>>,
    slot: &mut Option<InboundPeer>,
) -> Result<Hello> {
    if lock(&handler.table().members).is_accident(dialer) {
        return turn_away(&*handler);
    }

    let inbound = &handler.table().inbound;
    let reply = match admit_or_refuse(&handler, dialer) {
        Ok(reply) => reply,
        Err(error) => {
            inbound.refused.record(&dialer.address, &error.to_string());
            return Err(error);
        }
    };

    // A node that is already connected may also dial this one through a seed, only to find out who
    // is there. That must not replace the connection that carries its data.
    let is_only_asking =
        dialer.recipient.is_unknown() && inbound.incarnations().contains(&dialer.incarnation());
    if is_only_asking || !reply.is_for(dialer.node_id) {
        return Ok(reply);
    }

    inbound.refused.forget(&dialer.address);
    let Some(socket) = socket else { return Ok(reply) };

    let is_handing_off = reply.recipient == HelloRecipient::Handoff;
    let connection = inbound.register(dialer, is_handing_off, Arc::clone(&socket));
    *slot = Some(InboundPeer::new(connection, Arc::clone(&handler)));

    // PARTITION and PEER FORGET close only the connections that are registered. If one of them ran
    // after the dialer was classified, it has missed this connection, so start over.
    let members = lock(&handler.table().members);
    let is_partitioned = members.is_partitioned(Some(dialer.node_id), &dialer.address);
    let is_newly_banned = !is_handing_off && members.bans.contains(&dialer.node_id);
    drop(members);
    if is_partitioned || is_newly_banned {
        *slot = None;
        return accept_hello(handler, dialer, Some(socket), slot);
    }

    if dialer.ends_sync {
        handler.on_sync_complete(dialer);
    }
    Ok(reply)
}

/// Builds the reply to a dialer from another [group](super::members::group). This is routine, so it
/// is neither counted nor logged.
fn turn_away(handler: &dyn PeerHandler) -> Result<Hello> {
    match local_hello(handler) {
        Ok(own) => Ok(Hello { recipient: HelloRecipient::OtherGroup, ..own }),
        // This node may have no address to advertise, for example. If the dialer got that error, it
        // would take this node for a peer that needs a repair, and keep dialing it.
        Err(_) => Err(Error::for_peer(Cause::OtherOccupant, OTHER_GROUP)),
    }
}

/// Classifies the dialer, lets the handler act on the verdict, and builds the reply.
fn admit_or_refuse(handler: &Arc<dyn PeerHandler>, dialer: &Hello) -> Result<Hello> {
    let table = handler.table();
    let own = local_hello(&**handler)?;
    if lock(&table.members).is_partitioned(Some(dialer.node_id), &dialer.address) {
        return Err(partition_error());
    }

    let verdict = classify_peer(table, &own, dialer);

    // The dialer was looking for a member that this node may have replaced. With `--raft`, that is
    // evidence only if the dialer is of another cluster, and the handler judges it.
    if verdict == Verdict::Misdirected && !own.is_raft {
        lock(&table.members).record_identity_mismatch(dialer);
    }

    // After these two verdicts, the handler may record the dialer's address and dial it back.
    let may_dial_back = matches!(verdict, Verdict::Member | Verdict::Misdirected);
    if may_dial_back && !lock(&table.members).dial_policy.allow(&dialer.address) {
        return Err(dial_forbidden_error(&dialer.address));
    }
    Arc::clone(handler).apply_verdict(dialer, verdict)?;

    match verdict {
        Verdict::Itself => Ok(own),
        Verdict::Member => {
            faults::heal_cuts_to_predecessors(table, dialer);
            let recipient = HelloRecipient::Node(dialer.node_id);
            Ok(Hello { recipient, ..local_hello_with_gossip(&**handler)? })
        }
        _ => {
            record_refusal(table, verdict, &own, dialer);
            build_refusal(&**handler, verdict, &own, dialer)
        }
    }
}

/// Counts and logs a refusal, unless it is routine.
fn record_refusal(table: &PeerTable, verdict: Verdict, own: &Hello, dialer: &Hello) {
    // Any quick restart has this verdict. If the dialer is a copy, its next handshake is refused as
    // a duplicate, and that is logged.
    if verdict == Verdict::PossibleDuplicate {
        return;
    }

    // A dialer often looks here for a node that has moved or been replaced, and then joins this
    // node. So its refusals count only after `MemberList::tick_strangers` has warned about it.
    if verdict == Verdict::Misdirected {
        if lock(&table.members).is_reported_stranger(dialer.node_id) {
            metrics::add(&table.inbound.refused.count, 1);
        }
        return;
    }

    let reason = verdict_error(verdict, own, dialer).to_string();
    table.inbound.refused.record(&dialer.address, &reason);
}

/// Builds the reply to a dialer that is not accepted as a member.
fn build_refusal(
    handler: &dyn PeerHandler,
    verdict: Verdict,
    own: &Hello,
    dialer: &Hello,
) -> Result<Hello> {
    let recipient = match verdict {
        Verdict::PeerRemoved => return build_ban_notice(handler, own, dialer),
        Verdict::PeerIsDuplicate | Verdict::PossibleDuplicate => HelloRecipient::DuplicateId,
        _ => HelloRecipient::Refused,
    };

    Ok(Hello { recipient, ..local_hello(handler)? })
}

/// Builds the reply that tells a dialer of its ban, and whether it may still hand off its data.
fn build_ban_notice(handler: &dyn PeerHandler, own: &Hello, dialer: &Hello) -> Result<Hello> {
    // Raft needs no handoff, because a majority already has every committed write.
    let may_hand_off = !own.is_raft
        && dialer.recipient == HelloRecipient::Node(own.node_id)
        && lock(&handler.table().members).handoffs.contains(&dialer.node_id);

    // The dialer needs the members and bans to check that the ban comes from its own cluster.
    let mut reply = local_hello_with_gossip(handler)?;
    if !reply.bans.contains(&dialer.node_id) {
        reply.bans.push(dialer.node_id);
    }

    reply.recipient = if may_hand_off { HelloRecipient::Handoff } else { HelloRecipient::Refused };
    Ok(reply)
}

/// Handles the reply to a HELLO that this node has sent on `link`. If this fails, the link must not
/// send the responder anything more.
pub fn handle_hello_reply(
    handler: &Arc<dyn PeerHandler>,
    link: &PeerHandle,
    reply: &Hello,
) -> Result<(), LinkError> {
    let own = local_hello(&**handler)?;
    let verdict = classify_peer(handler.table(), &own, reply);
    if verdict == Verdict::SelfRemoved {
        Arc::clone(handler).apply_verdict(reply, verdict)?;
    }

    // Even a failed handshake can change the member list, so the handler is told either way.
    let outcome = update_member_list(handler.table(), link, verdict, &own, reply);
    Arc::clone(handler).on_hello_reply(reply, outcome.is_ok())?;
    outcome
}

/// Applies the verdict on a reply to the member list. Succeeds if the link may use the connection.
fn update_member_list(
    table: &PeerTable,
    link: &PeerHandle,
    verdict: Verdict,
    own: &Hello,
    reply: &Hello,
) -> Result<(), LinkError> {
    let link_id = link.link_id;
    let address = link.address();
    let mut members = lock(&table.members);

    if reply.recipient == HelloRecipient::OtherGroup {
        return Err(members.handle_other_group(link_id, &address, reply.node_id));
    }

    if matches!(verdict, Verdict::Member | Verdict::Itself) {
        link.info().machines.record_answer();
    }

    // If a stranger responded, the useful diagnosis is usually that the expected member is not at
    // this address. Duplicates, bans and a second Raft cluster are more important than that.
    let should_check_responder = matches!(
        verdict,
        Verdict::Member
            | Verdict::Itself
            | Verdict::Misdirected
            | Verdict::NameMismatch
            | Verdict::ModeMismatch
    );
    if should_check_responder {
        members.check_responder(link_id, &address, reply.node_id)?;
    }

    match verdict {
        Verdict::Member if link.is_service() => {
            Ok(members.handle_service_reply(link_id, &address, reply)?)
        }
        Verdict::Member => Ok(members.handle_member_reply(link_id, &address, reply)?),
        // This node is banned, but the peer accepts a handoff.
        Verdict::SelfRemoved if reply.is_for(own.node_id) => {
            Ok(members.handle_member_reply(link_id, &address, reply)?)
        }
        // Swap the roles, so that both nodes log the same sentence.
        Verdict::NameMismatch => Err(verdict_error(verdict, reply, own)),
        _ => Err(verdict_error(verdict, own, reply)),
    }
}
