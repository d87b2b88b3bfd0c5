//! How nodes, processes and links are identified.
//!
//! An address does not identify a node. Node B may move to another machine, and a new, empty node
//! may take over B's old address. So a node is identified by a random *node id*, which lives
//! exactly as long as its data: it is saved in the data directory, and an in-memory node gets a new
//! one at every start. A node that has lost its data therefore comes back as a different node. With
//! `--raft`, this is what keeps it from voting a second time in a term that it has forgotten.

use std::fmt;
use std::net::SocketAddr;

use crate::base::addresses::{default_advertised, is_same_address, parse_id};
use crate::base::error::{Error, Result};
use crate::base::types::{NodeId, RunId};
use crate::config::Group;

/// One run of a node's process. A node that restarts with its data keeps its node id, but is a new
/// incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Incarnation {
    /// Identifies the node for as long as it keeps its data.
    pub node_id: NodeId,
    /// Identifies the run of the process.
    pub run_id: RunId,
}

/// Identifies one of this node's links, and names its thread (`link-3`).
///
/// A node id cannot do this, because a link to a seed exists before any node has responded there.
/// Link ids are local to the process, and are never sent or stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(transparent)]
pub struct LinkId(pub u64);

impl fmt::Display for LinkId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// What this node says about itself in a handshake.
#[derive(Clone, Debug)]
pub struct Identity {
    /// Identifies the node for as long as it keeps its data.
    pub node_id: NodeId,
    /// Identifies this run of the process.
    pub run_id: RunId,
    /// The `--cluster` name. Peers with another name are refused.
    pub cluster: String,
    /// Whether the node has a data directory.
    pub is_durable: bool,
    /// The `host:port` that other nodes should dial, or the reason why there is none.
    pub address: Result<String, String>,
    /// The nodes that this one joins without `--peer`.
    pub(crate) group: Option<Group>,
}

impl Identity {
    /// Creates the identity of a node that is not listening yet, and so has no address.
    pub fn new(incarnation: Incarnation, cluster: &str, is_durable: bool) -> Self {
        Identity {
            node_id: incarnation.node_id,
            run_id: incarnation.run_id,
            cluster: cluster.into(),
            is_durable,
            address: Err("this node is not listening yet".into()),
            group: None,
        }
    }

    /// Returns the incarnation of this process.
    pub fn incarnation(&self) -> Incarnation {
        Incarnation { node_id: self.node_id, run_id: self.run_id }
    }

    pub(crate) fn group_name(&self) -> Option<String> {
        self.group.as_ref().map(|group| group.name.clone())
    }

    /// Returns whether `address` is the one that this node advertises.
    pub(super) fn is_at(&self, address: &str) -> bool {
        self.address.as_deref() == Ok(address)
    }

    /// Returns whether an operator means this node by `target`, which is an id or an address.
    pub(super) fn is_named_by(&self, target: &str) -> bool {
        let has_address = self.address.as_ref().is_ok_and(|own| is_same_address(own, target));
        has_address || parse_id(target) == Some(self.node_id)
    }
}

/// Returns the error for a command whose target matches none of these addresses of members.
pub(crate) fn no_such_member_error(problem: &str, addresses: &[&str]) -> Error {
    if addresses.is_empty() {
        return Error::refused(format!("{problem}; this node knows no other node"));
    }
    Error::refused(format!("{problem}; name one of {}, or an id from PEERS", addresses.join(", ")))
}

/// Formats an id as operators see it and as a HELLO carries it: 16 hex digits.
pub(crate) fn format_id(id: u64) -> String {
    format!("{id:016x}")
}

/// Returns the error for a command that names a member by an address that several members share,
/// for example because one has replaced the other.
pub fn ambiguous_address_error(address: &str, ids: &[NodeId]) -> Error {
    let ids: Vec<String> = ids.iter().copied().map(format_id).collect();
    let ids = ids.join(", ");
    Error::refused(format!("several members are at '{address}'; name one by its id: {ids}"))
}

/// Like [`ambiguous_address_error`], if another node is known to have taken over the address of
/// the member `replaced`.
pub(crate) fn replaced_address_error(address: &str, ids: &[NodeId], replaced: NodeId) -> Error {
    Error::refused(format!(
        "{}. To remove the one that is no longer there, run PEER FORGET {replaced:016x}",
        ambiguous_address_error(address, ids)
    ))
}

/// Returns the address that other nodes should dial: `--advertise` if it was given, and otherwise
/// the address on which this node listens.
pub fn advertised_address(
    configured: Option<&str>,
    listening: SocketAddr,
) -> Result<String, String> {
    if let Some(address) = configured {
        return Ok(address.into());
    }

    if listening.ip().is_unspecified() {
        return Err(format!(
            "the node at {listening} listens on every interface, so it does not know which address \
             other nodes should dial; restart it with --advertise HOST:PORT, after an export if \
             it has no --data-dir"
        ));
    }
    Ok(default_advertised(listening))
}
