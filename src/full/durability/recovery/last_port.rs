//! Keeps a copy of a member's directory from joining the real cluster by accident.
//!
//! An operator stops node B, copies its directory, and starts the copy on port 9000 to try
//! something out. The copy has B's id and B's members, and a member may return at any address. So
//! the cluster would take the copy for B, and a `FLUSHALL` there would empty every node.
//!
//! A node cannot tell a copy from a move, so the operator has to. The
//! [manifest](crate::durability::format::manifest) has the port of the last run, and a member
//! starts on another port only with a `--peer`.
//!
//! # What is left out
//!
//! Only the port is compared, because a container may get another IP address at each start. So a
//! copy on the same port of another machine goes unnoticed, as does a copy of a node with port 0.
//! While the original is running, the [handshake](crate::peers::handshake::verdict) refuses these.

use super::inspection::Recovered;
use crate::base::error::{Error, Result};
use crate::config::Configuration;

impl Recovered {
    /// Fails if this directory, which lists other members, may be a copy.
    pub(crate) fn check_port_of_member(&self, configuration: &Configuration) -> Result<()> {
        let Some(last_port) = self.last_port else { return Ok(()) };
        let port = configuration.port;
        if port == last_port || !configuration.replication.seeds.is_empty() {
            return Ok(());
        }

        Err(Error::Fatal(format!(
            "it belongs to a member of a cluster that last ran on port {last_port}, not {port}. If \
             this is a copy, its writes and deletes would reach the real cluster. To move the \
             member to this port, pass --peer with the address of another member. To use a copy \
             by itself, follow step 1 of 'Rescuing keys' in the manual"
        )))
    }
}
