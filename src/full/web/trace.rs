//! `GET /trace?after=MICROSECONDS`: what the demo needs to know about a node, in one request.
//!
//! The body has one JSON object per line, so that the demo's supervisor can store and forward the
//! objects without parsing them:
//!
//! 1. The node's id and the state of its links.
//! 2. The addresses of the peers to which fault injection has cut its links.
//! 3. In Raft mode, its role, its election timer, its log, and how many requests have arrived.
//! 4. In Raft mode, a line for each recorded event that is later than `after`. Each of these begins
//!    with `{"at_us":` and its time, which a reader passes as `after` in its next request.
//!
//! The route exists only with `--enable-fault-injection`. Its format may change in any release.

use super::{http_error, status, url};
use crate::base::dates::UnixMicros;
use crate::base::error::Result;
use crate::command::parse_unsigned;
use crate::node::Node;
use crate::protocol::json;

/// Returns the body of the response.
pub(super) fn handle_trace(query: &[u8], node: &Node) -> Result<String> {
    if !node.configuration.replication.fault_injection {
        let message = "/trace needs a server that was started with --enable-fault-injection";
        return Err(http_error("404", message));
    }
    let after = parse_after(query)?;

    let peers = node.peers();
    let cut_peers = peers.iter().filter(|peer| node.is_link_cut(peer));
    let mut lines = vec![
        json::object([
            ("node_id", json::hex_number(node.node_id)),
            ("peers", json::array(peers.iter().map(status::peer_json))),
        ]),
        json::object([("cut", json::array(cut_peers.map(|peer| json::string(&peer.address))))]),
    ];
    if let Some(consensus) = node.consensus() {
        lines.extend(consensus.trace(after));
    }
    Ok(lines.join("\n") + "\n")
}

fn parse_after(query: &[u8]) -> Result<UnixMicros> {
    for parameter in url::query_parameters(query) {
        if let (b"after", value) = url::split_parameter(parameter) {
            return parse_unsigned(value)
                .ok_or_else(|| http_error("400", "after must be a time in microseconds"));
        }
    }
    Ok(0)
}
