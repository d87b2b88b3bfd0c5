//! Finds out whether a starting in-memory node would merge two data directories.
//!
//! Nodes A and B each have a data directory, and are separate. `run_server.sh` starts the in-memory
//! node C. If C joined both, gossip would make A and B one cluster for good, and a value in one
//! directory could overwrite a value in the other. So C first asks both, as a client would.
//!
//! Left out: C asks only at its start, and never sends the password, because a port may belong to
//! another program. So C still joins both if one starts later, is paused or loading, or needs a
//! password.

use super::REPLY_TIMEOUT;
use crate::client::{Client, Response};
use crate::tools::common::server_info::{default_info, info_field, reply_text};

/// A node with a data directory that would accept the starting node.
struct DurableNode {
    id: String,
    /// The rows of its reply to `PEERS`.
    peers: Vec<String>,
}

impl DurableNode {
    fn knows(&self, other: &DurableNode) -> bool {
        // A row's error can name a node that is no member, so only the field `id` counts.
        let field = format!(" id={} ", other.id);
        self.peers.iter().any(|row| row.contains(&field))
    }
}

/// Returns whether the nodes on both ports have data directories, and neither knows the other.
/// `cluster` is the name of the starting node's cluster.
pub(super) fn are_separate_directories(lower: u16, higher: u16, cluster: &str) -> bool {
    let Some(a) = ask_node(lower, cluster) else { return false };
    let Some(b) = ask_node(higher, cluster) else { return false };
    !a.knows(&b) && !b.knows(&a)
}

/// Returns `None` unless the node on `port` says that it has a directory and could be joined.
fn ask_node(port: u16, cluster: &str) -> Option<DurableNode> {
    let builder = Client::builder().address(format!("localhost:{port}")).timeout(REPLY_TIMEOUT);
    let mut client = builder.connect().ok()?;

    // A node in another mode or cluster refuses to join, so nothing can be merged with it.
    let info = default_info(&mut client).ok()?;
    let field = |name| info_field(&info, name);
    let would_join = field("raft_role").is_none() && field("cluster") == Some(cluster);
    let has_directory = field("aof_enabled") == Some("1");
    if !would_join || !has_directory {
        return None;
    }

    let Ok(Response::Array(rows)) = client.request(&[b"PEERS"]) else { return None };
    let peers = rows.iter().filter_map(|row| reply_text(b"PEERS", row).ok()).collect();
    Some(DurableNode { id: field("node_id")?.into(), peers })
}
