//! The [`TwinGuard`] stops the outdated one of two nodes that run on copies of one data directory.
//!
//! Node A is a cluster of one. An operator starts A', its *twin*, on last night's backup of A's
//! directory. Both have the same id, and each is a majority by itself. So each elects itself and
//! accepts writes, and Raft cannot notice: it assumes that an id belongs to one process.
//!
//! The twins meet when one dials the other. Each puts its [rank](TwinGuard::rank) into its `Hello`.
//! The one with the higher rank goes on, or in a tie the one that started first. The other stops
//! serving until it is restarted, but keeps its data, and still answers stale reads.
//!
//! The rank is the index of the last entry that changed a key. The length of the log would not do,
//! because each start appends a no-op, and so a few restarts would put an outdated copy ahead.
//!
//! # Invariant
//!
//! Of two twins that have met, at most one serves. Ranks change while clients write, so the dialer
//! does not compare them again: it obeys the reply of the node that it has dialed.
//!
//! # What is left out
//!
//! - If both twins have accepted writes, each lacks some. The rank then favours the one that has
//!   had more commits since the copy was made. Deleting expired keys counts as a write.
//! - A snapshot does not say which of its entries changed a key last, so all of them count as
//!   changes.
//! - A twin with other voters is never stopped here, because it cannot commit without them. They
//!   admit only one process for each id: see [`crate::peers::handshake::verdict`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::base::limits::escape_text;
use crate::base::types::Index;
use crate::consensus::driver::Driver;
use crate::consensus::state_machine::records::last_change_index;
use crate::peers::handshake::verdict::{REJOIN_ADVICE, duplicate_id_symptom};
use crate::peers::messages::hello::{Hello, HelloRecipient};
use crate::raft::Replica;

/// Decides whether this node gives way to another process with its id.
pub(crate) struct TwinGuard {
    driver: Arc<Driver>,
    has_dialed_twin: AtomicBool,
}

impl TwinGuard {
    pub(crate) fn new(driver: Arc<Driver>) -> Self {
        TwinGuard { driver, has_dialed_twin: AtomicBool::new(false) }
    }

    /// Returns how strong this node's claim to its id is.
    pub(crate) fn rank(&self) -> Index {
        // The twin that has won must not lose a later comparison to this one.
        if self.driver.has_stopped_serving() {
            return 0;
        }

        self.driver.inspect_replica(|replica| {
            // This node has other voters and a leader. That cluster would accept writes even if
            // this node gave way, so the twin must be the one that stops.
            if !is_only_voter(replica) && replica.leader().is_some() {
                return Index::MAX;
            }

            // Entry 1 lists the first members, so even a node without writes outranks 0.
            let log = replica.log();
            last_change_index(log).unwrap_or(log.last_compacted.index).max(1)
        })
    }

    /// Handles the reply to a `Hello` of this node.
    pub(crate) fn handle_reply(&self, reply: &Hello) {
        let own_id = self.driver.id();
        let is_refusal =
            matches!(reply.recipient, HelloRecipient::DuplicateId | HelloRecipient::Refused);
        if reply.node_id != own_id || !is_refusal {
            return;
        }

        self.has_dialed_twin.store(true, Ordering::Relaxed);
        if reply.recipient == HelloRecipient::DuplicateId {
            self.give_way_to(reply);
        }
    }

    /// Stops serving if this node could otherwise commit writes beside `twin`, which outranks it.
    pub(crate) fn give_way_to(&self, twin: &Hello) {
        if !self.driver.inspect_replica(is_only_voter) {
            return;
        }

        self.driver.stop_serving(format!(
            "{}. This node has stopped serving, because {} has later writes or started first. \
             {REJOIN_ADVICE}",
            duplicate_id_symptom(twin.node_id),
            escape_text(&twin.address)
        ));
    }

    /// Returns whether a link of this node has led to a twin since the node started.
    pub(crate) fn has_dialed_twin(&self) -> bool {
        self.has_dialed_twin.load(Ordering::Relaxed)
    }
}

fn is_only_voter(replica: &Replica) -> bool {
    replica.members().voters().eq([replica.id()])
}
