//! Who is in the cluster, as far as this node knows. Start with [`list`].
//!
//! | file | job |
//! |---|---|
//! | [`list`] | the other nodes, and their addresses |
//! | [`entry`] | one entry of that list, and the form in which it is saved |
//! | [`discovery`] | what a link learns from the node that responds at an address |
//! | [`strangers`] | unknown nodes that expect another id at this node's address |
//! | [`group`] | the nodes that join each other without `--peer` |
//! | [`cluster_id`] | the id that tells two clusters apart in eventual mode |
//! | [`bans`] | the nodes that have been removed for good |
//!
//! In Raft mode, this list only says whom to dial. [`crate::raft::membership`] says who votes.

pub mod bans;
mod cluster_id;
pub(super) mod discovery;
pub mod entry;
pub(crate) mod group;
pub mod list;
mod strangers;
