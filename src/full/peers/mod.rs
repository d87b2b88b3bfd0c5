//! # Peers: connections to other nodes
//!
//! Node B is switched off for a minute while clients write to node A. The first store keeps those
//! writes in A's memory, and sends them to whichever node next responds at B's address. A real node
//! must also check that this node is still B, and find out what B has missed, even if A has crashed
//! meanwhile. None of this depends on whether the cluster runs with `--raft`, so both modes share
//! this module.
//!
//! # Links
//!
//! A node has one *link* to each peer: an outbound connection, with a thread of its own. A and B
//! are therefore joined by two connections. Each carries the requests of the node that dialed it,
//! and is an *inbound* connection to the other node. A link has three layers:
//!
//! ```text
//! protocol        Which requests to send, and what the replies mean.
//! dialer          When to dial, at which address, and what to do after a failure.
//! worker, wire    A thread and a socket. ◄──────────────────────────────────► the peer
//! ```
//!
//! Only the bottom layer does network I/O. The upper two share state with other threads
//! through locks, but they get the monotonic time as an argument and return what to do next. That
//! lets `tests/simulation` drive eventual mode's links over a simulated network. Raft's link
//! protocol reads the real clock and waits for the disk, so it is not simulated. `replication` and
//! `consensus` each implement [`link::protocol::LinkProtocol`], and this module imports neither.
//!
//! # Invariants
//!
//! - A link has one *exchange* in flight at a time: it sends a few requests together, and reads all
//!   their replies before it sends more. So two nodes cannot deadlock by filling each other's
//!   socket buffers.
//! - A slow peer is not a dead peer. An exchange has no deadline, and fails only after a period
//!   without progress ([`link::wire`]).
//! - Only a node's newest inbound connection is valid. Records that arrive late on an older one are
//!   not merged ([`link::inbound`]).
//! - Everything that a peer sends is checked against limits ([`messages`]), and has a checksum. The
//!   password is never sent ([`crate::protocol::peer`]).
//!
//! # Limitations
//!
//! Connections are not encrypted. A link has a single connection, so a large batch delays whatever
//! follows it (head-of-line blocking).
//!
//! # Files
//!
//! Start with [`anti_entropy`], and then read [`link::protocol`] and [`link::dialer`].
//!
//! | topic | where |
//! |---|---|
//! | connections, and their threads | [`link`] |
//! | who is at the other end | [`handshake`], [`identity`] |
//! | who is in the cluster | [`members`], [`table`] |
//! | what nodes send each other | [`messages`] |
//! | finding what a peer has missed | [`anti_entropy`] |
//! | fault injection | [`faults`] |

pub mod anti_entropy;
pub mod faults;
pub mod handshake;
pub mod identity;
pub mod link;
pub mod members;
pub mod messages;
pub mod table;

#[cfg(test)]
mod tests;
