//! Decides whether the node at the other end of a handshake belongs to this cluster.
//!
//! Node A dials the last known address of B, and some node responds. It may be B. It may also be
//! a new node that replaced B, a second process running on a copy of B's directory, a node of
//! another cluster that was given B's IP address, or A itself behind a load balancer. Replicating
//! with the wrong node mixes up or loses data, and so does refusing the right one.
//!
//! So neither side guesses. A HELLO says which node it is meant for ([`HelloRecipient`]), and the
//! reply says whether it was accepted. Both sides then apply the same rules, [`classify_peer`], in
//! both replication modes.
//!
//! - A known member is dialed by its node id, and only the node with that id accepts. An in-memory
//!   node has a new id after a restart, so it rejoins through a seed: either it dials one of its
//!   `--peer` addresses, or it is the `--peer` of another node, which dials it.
//! - A `--peer` may lead to any node, until one has responded there. A seed that is only a guess
//!   must lead to a node of the same [group](crate::peers::members::group).
//! - Clusters that can reach each other need different `--cluster` names. Nothing else tells an
//!   empty stranger at a seed address from a member that has just restarted empty. A Raft cluster
//!   also has a cluster id, and so does an eventual one with data (`peers/members/cluster_id.rs`).
//!
//! # Duplicate ids
//!
//! If B dials A with a new run id while A is still connected to B's previous incarnation, then B
//! has either restarted, or been started a second time from a copy of its directory. The two cases
//! differ only in whether the previous incarnation is alive, so A sends it a request to find out
//! ([`PeerHandle::check_duplicate`]). After a restart, that connection fails and the new
//! incarnation is accepted. Until then the new one refuses writes, which would be lost if it turned
//! out to be a copy.
//!
//! | step | file |
//! |---|---|
//! | 1. A sees that its link is connected to another incarnation of B, and starts a check. | `peers/link/status.rs` |
//! | 2. A refuses the new incarnation with [`HelloRecipient::DuplicateId`]. | `peers/handshake/mod.rs` |
//! | 3. The new incarnation records that as the state of its link to A. | this file, `peers/link/dialer.rs` |
//! | 4. In eventual mode, that state makes it hold back writes, and then refuse them. | `replication/readiness/write_gate.rs` |
//! | 5. A's link sends a heartbeat. A reply proves that the previous incarnation is alive. | `peers/link/dialer.rs` |
//! | 6. At the next handshake, A accepts the new incarnation, or refuses it as a copy. | this file |
//!
//! # Stale copies
//!
//! A copy that is merely old, such as a restored backup, has no running twin, and passes the
//! handshake. In eventual mode it could bring deleted keys back, so it is caught right afterwards
//! ([`crate::replication::tombstones::stability`] explains why this works):
//!
//! | step | file |
//! |---|---|
//! | 1. B remembers the highest stable watermark that it has reported. | `replication/tombstones/mod.rs` |
//! | 2. B saves that watermark before each report leaves. | `replication/member_storage.rs`, `durability/write_ahead_log/saved_length.rs` |
//! | 3. On a new connection, A and B exchange their GC horizons. If A's is above B's saved watermark, B is a stale copy. | `replication/receive.rs` |
//! | 4. B refuses all writes. | `replication/readiness/write_gate.rs` |
//! | 5. B takes part in no further handshake. | `replication/peer_handler.rs` |
//!
//! # Removed nodes
//!
//! A node that learns of its own ban refuses writes. Without `--raft`, it hands off the data it has
//! ([`crate::peers::members::bans`]). Its peers accept that only until they drop a tombstone,
//! because after that it could bring a deleted key back.
//!
//! [`PeerHandle::check_duplicate`]: crate::peers::link::status::PeerHandle::check_duplicate

use crate::base::error::Error;
use crate::base::limits::escape_text;
use crate::base::locks::lock;
use crate::base::reason::{Cause, Reason};
use crate::base::types::NodeId;
use crate::peers::link::failure::LinkError;
use crate::peers::members::list::MemberList;
use crate::peers::messages::hello::{Hello, HelloRecipient, mode_mismatch_error};
use crate::peers::messages::requests::unexpected_reply_error;
use crate::peers::table::PeerTable;

/// The message of a node that has learned of its own ban. After a planned removal, the operator
/// only has to wait for the handoff. Otherwise, the node's writes have to be rescued.
pub const REMOVED: &str = "this id was removed from the cluster by PEER FORGET, and cannot be used \
    again. This node may have the only copy of some writes, so keep it running until it has handed \
    them off, as the manual's page 'Eventual mode' describes. If that fails, or to add this node \
    again, follow 'Rejoining a cluster' in the manual";

/// The advice for a running node that has to start afresh. A restart could destroy its data, and
/// the right steps depend on the other nodes, so the message leaves them to the manual.
pub(crate) const REJOIN_ADVICE: &str = "Keep this node running, because it may have the only copy \
    of some writes, and follow 'Rejoining a cluster' in the manual";

/// Like [`REMOVED`], in Raft mode. The cluster has every write that such a node has acknowledged,
/// so nothing is at risk.
pub(crate) const REMOVED_FROM_RAFT: &str = "this id was removed from the cluster by PEER FORGET, \
    and cannot be used again. To add this node again, follow 'Rejoining a cluster' in the manual";

pub(super) fn removed_reason(is_raft: bool) -> &'static str {
    if is_raft { REMOVED_FROM_RAFT } else { REMOVED }
}

/// What this node concludes from a peer's HELLO, or from a peer's reply to its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The peer belongs to this cluster, or may join it.
    Member,
    /// The peer is this very process.
    Itself,
    /// Only one of the two nodes runs with `--raft`.
    ModeMismatch,
    /// The peer has another `--cluster` name.
    NameMismatch,
    /// The peer shares its node id with another running process, and counts as the copy.
    PeerIsDuplicate,
    /// This node may share its id with another running process. It refuses writes until the peer
    /// accepts it.
    SelfIsDuplicate,
    /// Another incarnation of the peer is still connected, and is being checked for liveness.
    PossibleDuplicate,
    /// The two nodes belong to different clusters.
    ClusterIdMismatch,
    /// This node has banned the peer.
    PeerRemoved,
    /// This node's cluster has banned it.
    SelfRemoved,
    /// The peer's HELLO was meant for another node, or its reply refuses this one.
    Misdirected,
}

/// Classifies the sender of the HELLO or reply `peer`. `own` is this node's HELLO.
///
/// As a side effect, this starts a liveness check if another incarnation of the peer is connected.
/// In eventual mode, it also takes over the cluster id of a peer that it accepts.
pub fn classify_peer(table: &PeerTable, own: &Hello, peer: &Hello) -> Verdict {
    let links = table.handles();
    let duplicate_checks: Vec<Verdict> =
        links.iter().filter_map(|link| link.check_duplicate(peer)).collect();
    let mut members = lock(&table.members);

    // The order of the rules matters. For example, a node of another cluster must not be able to
    // ban this one, so bans are checked only after the mode, the name and Raft's cluster id.
    if own.is_raft != peer.is_raft {
        return Verdict::ModeMismatch;
    }
    if own.cluster != peer.cluster {
        return Verdict::NameMismatch;
    }
    if own.incarnation() == peer.incarnation() {
        return Verdict::Itself;
    }

    if peer.recipient == HelloRecipient::DuplicateId {
        return Verdict::SelfIsDuplicate;
    }
    if own.node_id == peer.node_id {
        let is_copy = is_original(peer, own);
        return if is_copy { Verdict::SelfIsDuplicate } else { Verdict::PeerIsDuplicate };
    }
    if duplicate_checks.contains(&Verdict::PeerIsDuplicate) {
        return Verdict::PeerIsDuplicate;
    }

    if own.is_raft && own.is_of_another_cluster(peer) {
        return Verdict::ClusterIdMismatch;
    }
    if let Some(verdict) = classify_bans(&members, own, peer) {
        return verdict;
    }

    if !duplicate_checks.is_empty() {
        return Verdict::PossibleDuplicate;
    }
    if !peer.is_for(own.node_id) {
        return Verdict::Misdirected;
    }

    // This comes last, because only a peer that is accepted may pass its cluster id on.
    if !own.is_raft && !members.agree_on_cluster_id(peer) {
        return Verdict::ClusterIdMismatch;
    }
    Verdict::Member
}

/// Returns a verdict if one of the two nodes has banned the other.
fn classify_bans(members: &MemberList, own: &Hello, peer: &Hello) -> Option<Verdict> {
    if members.bans.contains(&peer.node_id) {
        return Some(Verdict::PeerRemoved);
    }
    if !peer.bans.contains(&own.node_id) {
        return None;
    }

    // The peer has banned this node. If it also has a member that this node has banned, then the
    // cluster has split in two, and each half has removed the other. Neither half has to stop.
    if peer.members.iter().any(|member| members.bans.contains(&member.node_id)) {
        return Some(Verdict::PeerRemoved);
    }

    // Believe the ban only if it comes from this node's own cluster: the peer is a member, or has
    // also banned a node that is a member here. A Raft node that was removed while it was joining
    // knows no members, so it believes any ban of its id, which no other cluster can know.
    let is_member = members.link_for_node(peer.node_id).is_some();
    let has_banned_a_member = peer.bans.iter().any(|id| members.link_for_node(*id).is_some());
    if is_member || has_banned_a_member || own.is_raft {
        return Some(Verdict::SelfRemoved);
    }
    None
}

/// Decides which of two processes with the same node id is the original: the one that has seen more
/// writes, or in a tie the one with the smaller run id. Both processes reach the same result.
fn is_original(candidate: &Hello, other: &Hello) -> bool {
    if candidate.high_watermark != other.high_watermark {
        return candidate.high_watermark > other.high_watermark;
    }
    candidate.run_id < other.run_id
}

/// Returns the error that explains why this node and `peer` do not replicate with each other.
pub fn verdict_error(verdict: Verdict, own: &Hello, peer: &Hello) -> LinkError {
    let own_address = &own.address;
    let peer_address = escape_text(&peer.address);
    let is_raft_twin = own.is_raft && peer.node_id == own.node_id;

    match verdict {
        Verdict::ModeMismatch => mode_mismatch_error().into(),
        Verdict::NameMismatch => {
            let symptom = format!(
                "the node at {peer_address} belongs to cluster '{}', but the node at {own_address} \
                 to '{}'",
                escape_text(&peer.cluster),
                own.cluster
            );
            let advice = "if they should form one cluster, export each node that has no \
                          --data-dir, and then start both with the same --cluster";
            LinkError::Refused(Reason::other(symptom).with_advice(advice))
        }
        Verdict::PeerIsDuplicate | Verdict::SelfIsDuplicate if is_raft_twin => {
            LinkError::Refused(raft_twin_reason(own, peer))
        }
        Verdict::PeerIsDuplicate => LinkError::Refused(duplicate_id_reason(Cause::Other, peer)),
        Verdict::SelfIsDuplicate if peer.node_id == own.node_id => {
            LinkError::Refused(duplicate_id_reason(Cause::DuplicateId, own))
        }
        Verdict::SelfIsDuplicate => LinkError::Refused(duplicate_check_reason(own, peer)),
        Verdict::PossibleDuplicate => LinkError::Refused(Reason::other(format!(
            "another process with node id {:016x} is still connected; checking whether it is alive",
            peer.node_id
        ))),
        Verdict::SelfRemoved => LinkError::Refused(Reason::other(removed_reason(own.is_raft))),
        Verdict::PeerRemoved => banned_error(peer.node_id).into(),
        // A `Misdirected` reply comes from a node that this one would accept, but that regards this
        // one as part of another cluster.
        Verdict::ClusterIdMismatch | Verdict::Misdirected => {
            let symptom = format!(
                "{own_address} and {peer_address} belong to different clusters, which keep running \
                 separately"
            );
            let advice = "Correct any wrong --peer. Otherwise each may have writes that the other \
                          lacks: stop the clients, and follow 'Two clusters' in the manual";
            LinkError::Unreachable(Reason::new(Cause::ForeignCluster, symptom).with_advice(advice))
        }
        // Callers handle these two before they ask for an error.
        Verdict::Member | Verdict::Itself => unexpected_reply_error().into(),
    }
}

/// Returns what this node reports while `peer` checks whether this node's previous process is still
/// alive.
fn duplicate_check_reason(own: &Hello, peer: &Hello) -> Reason {
    let symptom = format!(
        "waiting for {} to confirm that the previous process with this node id has exited",
        escape_text(&peer.address)
    );
    let advice = format!(
        "This is normal for a few seconds after a restart. If it persists, {}",
        duplicate_id_reason(Cause::DuplicateId, own)
    );
    Reason::new(Cause::DuplicateCheck, symptom).with_advice(advice)
}

/// Tells the operator what to do with the process that counts as the copy.
fn duplicate_id_reason(cause: Cause, copy: &Hello) -> Reason {
    let address = escape_text(&copy.address);
    let advice = format!(
        "Keep clients away from {address}, which may have the only copy of some writes, and for \
         that node, follow 'Rejoining a cluster' in the manual"
    );
    Reason::new(cause, duplicate_id_symptom(copy.node_id)).with_advice(advice)
}

/// Like [`duplicate_id_reason`], for two Raft nodes with one id that have met each other. The copy
/// of a lone node elects itself, and may accept writes too. So the one that keeps serving need not
/// be the original.
fn raft_twin_reason(own: &Hello, twin: &Hello) -> Reason {
    let advice = format!(
        "The copy may be either {} or {}, and each may have writes that the other lacks. Follow \
         'Rejoining a cluster' in the manual, which says which node to keep",
        own.address,
        escape_text(&twin.address)
    );
    Reason::new(Cause::DuplicateId, duplicate_id_symptom(own.node_id)).with_advice(advice)
}

pub(crate) fn duplicate_id_symptom(id: NodeId) -> String {
    format!("two running nodes have the id {id:016x}, because one uses a copied data directory")
}

/// Returns the message of a node at whose address `dialer` expected a member of its own cluster.
///
/// The manual tells the operator to rejoin through the node that this message names. Any other node
/// may have lost its data too, and joined this one.
pub(crate) fn data_loss_reason(dialer: &str) -> String {
    format!(
        "possible data loss: {dialer} expected a different node id at this address. Most likely, \
         --data-dir is wrong, missing or not mounted. Keep this node running until you have \
         exported it with --stale, because it may have the only copy of later writes. Then restart \
         it with the right directory, or if that is lost, follow 'Rejoining a cluster' in the \
         manual. To keep this store separate, restart it with a different --cluster"
    )
}

/// Returns the error for a peer that this node has banned.
pub fn banned_error(id: NodeId) -> Error {
    Error::Unreachable(format!("{id:016x} was removed with PEER FORGET"))
}
