//! Notices that a Redis master has become a replica, and may have discarded writes.
//!
//! Redis replicates a write after acknowledging it. Suppose that master A acknowledges a thousand
//! keys while its replica B is cut off, and B is then promoted. A keeps running with the same run
//! id, but it is *demoted*: it replaces its data with a copy of B's, which lacks those keys.
//!
//! A planned failover loses nothing, because B first catches up. The *replication id*, which names
//! a history of writes, tells the two cases apart. A promoted replica starts a new history. If that
//! history continues all of A's, then A keeps its data, and reports its old id as the previous one.
//! A full copy erases the previous id instead.
//!
//! Sentinel promotes B first, and tells A only several seconds later. Until then, A calls itself a
//! master and acknowledges writes. The only sign is that A has lost a replica.
//!
//! ## What is left out
//!
//! Redis remembers one previous id, so two planned failovers in a row count as a possible loss. A
//! replica that has merely stopped counts too, because the master cannot tell why it has left. And
//! a master that has lost its replica before the tool's first request shows no sign at all.

use super::server_info::{info_field, info_number};
use crate::base::error::Result;

/// How a Redis master shows that a replica has taken over.
pub(super) enum TakeoverSign {
    Demoted,
    /// The server is still a master, and may not know yet.
    LostReplica,
}

/// What a Redis server says about itself in `INFO replication`.
pub(super) struct ReplicationState {
    is_replica: bool,
    is_link_up: bool,
    is_writable_replica: bool,
    replica_count: Option<u64>,
    id: Option<String>,
    previous_id: Option<String>,
}

impl ReplicationState {
    pub(super) fn parse(section: &str) -> Result<ReplicationState> {
        // An id that consists of zeros stands for none.
        let previous_id =
            info_field(section, "master_replid2").filter(|id| id.bytes().any(|byte| byte != b'0'));

        Ok(ReplicationState {
            is_replica: info_field(section, "role") == Some("slave"),
            is_link_up: info_field(section, "master_link_status") == Some("up"),
            is_writable_replica: info_field(section, "slave_read_only") == Some("0"),
            replica_count: info_number(section, "connected_slaves")?,
            id: info_field(section, "master_replid").map(str::to_string),
            previous_id: previous_id.map(str::to_string),
        })
    }

    /// Returns the sign, if any, that a replica has taken over since the `earlier` state, without
    /// all of the server's writes.
    pub(super) fn find_takeover(&self, earlier: &ReplicationState) -> Option<TakeoverSign> {
        if self.may_have_discarded_writes(earlier) {
            return Some(TakeoverSign::Demoted);
        }

        // A planned failover also costs the old master its replica, but it changes the role too.
        let has_lost_replica = !self.is_replica && self.replica_count < earlier.replica_count;
        has_lost_replica.then_some(TakeoverSign::LostReplica)
    }

    /// Returns whether the server may have discarded a write that it has acknowledged since it was
    /// in the `earlier` state.
    fn may_have_discarded_writes(&self, earlier: &ReplicationState) -> bool {
        // The user has chosen to write to a replica, so the role says nothing about a failover.
        if earlier.is_writable_replica {
            return false;
        }

        let continues_history = self.previous_id.is_some() && self.previous_id == earlier.id;
        if self.is_replica {
            // Until the link is up, the replica does not know whether it needs a full copy.
            return !continues_history || !self.is_link_up;
        }

        // A master may have been demoted and then promoted again.
        let was_promoted = self.previous_id.is_some() && self.previous_id != earlier.previous_id;
        was_promoted && !continues_history
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_fields(fields: &str) -> ReplicationState {
        ReplicationState::parse(&fields.replace(' ', "\r\n")).unwrap()
    }

    #[test]
    fn a_master_keeps_its_writes_only_while_its_history_continues() {
        let earlier = parse_fields("role:master master_replid:a master_replid2:9");

        for (fields, may_have_discarded) in [
            ("role:master master_replid:a master_replid2:9", false),
            // A master takes a new id when it has had no replica for a while.
            ("role:master master_replid:b master_replid2:000", false),
            ("role:master master_replid:b master_replid2:a", false),
            ("role:master master_replid:c master_replid2:b", true),
            ("role:slave master_link_status:up master_replid:b master_replid2:a", false),
            ("role:slave master_link_status:up master_replid:b master_replid2:000", true),
            ("role:slave master_link_status:down master_replid:b master_replid2:a", true),
            ("role:slave master_link_status:up slave_read_only:0", true),
        ] {
            let state = parse_fields(fields);
            assert_eq!(state.may_have_discarded_writes(&earlier), may_have_discarded, "{fields}");
        }
    }

    #[test]
    fn a_replica_that_accepted_writes_from_the_start_was_not_demoted() {
        let replica = parse_fields("role:slave master_link_status:up slave_read_only:0");

        assert!(!replica.may_have_discarded_writes(&replica));
    }
}
