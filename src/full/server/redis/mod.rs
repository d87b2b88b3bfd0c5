//! The commands that exist only because Redis clients expect them. A student of distributed systems
//! can skip this folder.
//!
//! | file | commands |
//! |---|---|
//! | [`client_setup`] | those with which a library sets up a connection, such as `HELLO` and `CLIENT` |
//! | [`command_info`] | `COMMAND`, which describes the other commands |
//! | [`redis_cluster`] | `CLUSTER`, which presents the nodes as a Redis Cluster |

pub(crate) mod client_setup;
pub(super) mod command_info;
pub(crate) mod redis_cluster;
