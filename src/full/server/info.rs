//! Formats the replies to `INFO` and `PEERS`.
//!
//! An operator runs `INFO memory` and gets the heading `# Memory`, followed by `field:value` lines,
//! as in Redis. The node collects the statistics, and shares them with `/metrics`. A statistic with
//! an empty field name is not meant for these two commands.

use std::fmt::Write;
use std::net::SocketAddr;

use crate::command::Args;
use crate::command::operation::OpResult;
use crate::node::{ConnectionState, Node, PeerStatus};

/// The arguments of `INFO` that select every section.
const ALL_SECTIONS_KEYWORDS: [&str; 3] = ["all", "everything", "default"];

/// The section with the key counts. They reveal writes, so a reply that has them waits for the log.
const KEYSPACE_SECTION: &str = "Keyspace";

/// Formats the requested sections of `INFO`, or all of them if `sections` is empty.
pub(crate) fn info(
    node: &Node,
    address: SocketAddr,
    sections: Args,
    state: &mut ConnectionState,
) -> String {
    let wants_all = sections.is_empty()
        || ALL_SECTIONS_KEYWORDS.iter().any(|keyword| contains_name(sections, keyword));

    // Monitoring sends a plain `INFO`, and needs its reply most while the disk hangs. So the key
    // counts are then left out, unless the client has asked for them by name.
    let is_disk_stalled = node.is_disk_stalled();

    let selected = node.statistics(address, |name| match name {
        // The section without a name is never part of `INFO`.
        "" => false,
        KEYSPACE_SECTION if is_disk_stalled => contains_name(sections, name),
        _ => wants_all || contains_name(sections, name),
    });

    let mut text = String::new();
    for (section, statistics) in selected {
        if section == KEYSPACE_SECTION {
            node.depend_on_whole_log(state);
        }

        if !text.is_empty() {
            text.push_str("\r\n");
        }
        // Writing to a `String` cannot fail.
        let _ = write!(text, "# {section}\r\n");
        for statistic in statistics {
            if !statistic.field.is_empty() {
                let _ = write!(text, "{}:{}\r\n", statistic.field, statistic.value);
            }
        }
    }
    text
}

fn contains_name(args: Args, name: &str) -> bool {
    args.iter().any(|arg| arg.eq_ignore_ascii_case(name.as_bytes()))
}

/// Builds the reply to `PEERS`: a list with one row for each peer.
pub(crate) fn peers(peers: &[PeerStatus]) -> OpResult {
    peers.iter().map(format_peer_row).collect()
}

/// Formats a peer's statistics as `field=value` pairs, leaving out those without a value.
fn format_peer_row(peer: &PeerStatus) -> String {
    let mut pairs = Vec::new();
    for statistic in peer.statistics() {
        if !statistic.field.is_empty() && !statistic.value.is_empty() {
            pairs.push(format!("{}={}", statistic.field, statistic.value));
        }
    }
    pairs.join(" ")
}
