//! The connections between two nodes. [`crate::peers`] describes a link's layers and invariants.
//!
//! | file | job |
//! |---|---|
//! | [`worker`] | the link's thread, which writes to the peer's socket with blocking I/O |
//! | [`wire`] | that socket, with a timeout on inactivity |
//! | [`dialer`] | decides when to dial, and what to do after a failure |
//! | [`failure`] | why an attempt or a connection has failed |
//! | [`script_group`] | how a node of `run_server.sh` notices that its peer has stopped |
//! | [`reporter`] | publishes each failure, for `PEERS` and the log |
//! | [`hang_ups`] | whether a peer that has hung up deserves a warning |
//! | [`machines`] | which IP addresses behind a name have answered |
//! | [`protocol`] | the trait through which a replication mode decides what to send |
//! | [`batch_size`] | adapts the size of batches to the connection's speed |
//! | [`status`] | the link's state, as other threads see it |
//! | [`inbound`] | the other end: connections that peers have opened to this node |

pub mod batch_size;
pub mod dialer;
pub(crate) mod failure;
mod hang_ups;
pub mod inbound;
mod machines;
pub mod protocol;
mod reporter;
mod script_group;
pub mod status;
pub mod wire;
pub mod worker;
