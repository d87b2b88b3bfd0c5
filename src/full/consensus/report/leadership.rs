//! The line that a node logs when its role, its term or its leader changes.
//!
//! A new node hears from its leader before it receives the membership, which has the leader's
//! address. A bare id would mean nothing to the operator, so the line waits for that membership.

use std::sync::atomic::{AtomicBool, Ordering};

use log::info;

use super::recorder::role_name;
use crate::raft::Replica;

/// Logs the changes of leadership. Its caller holds the replica's lock.
#[derive(Default)]
pub(crate) struct LeadershipLog {
    is_postponed: AtomicBool,
}

impl LeadershipLog {
    /// Whether the last change has yet to be logged.
    #[inline]
    pub(crate) fn is_postponed(&self) -> bool {
        self.is_postponed.load(Ordering::Relaxed)
    }

    /// Logs the present leadership, or postpones that if the leader's address is unknown.
    #[cold]
    pub(crate) fn write(&self, replica: &Replica) {
        let term = replica.term();
        let role = role_name(replica);
        let members = replica.members();
        self.is_postponed.store(false, Ordering::Relaxed);

        match replica.leader() {
            _ if replica.is_leader() => info!("this node is the leader in term {term}"),
            Some(leader) if members.nodes.contains_key(&leader) => {
                let leader = members.display_name(leader);
                info!("this node is a {role} in term {term}; the leader is {leader}");
            }
            Some(_) => self.is_postponed.store(true, Ordering::Relaxed),
            None => info!("this node is a {role} in term {term}, and knows of no leader"),
        }
    }
}
