//! The membership of a cluster, which the Raft paper calls its *configuration*.
//!
//! A cluster has the nodes A, B and C, and D joins with an empty log. If D counted at once, a
//! commit would need three nodes, and one failure would stall the cluster until D had caught up. So
//! there are two kinds of members (paper §6). *Voters* count towards the majorities that
//! elect leaders and commit entries. *Learners* receive the log, but do not count.
//!
//! A membership is a single value, which a log entry replaces as a whole: see
//! [`super::membership_change`]. Entries and snapshots store it as text, so that an operator can
//! read it:
//!
//! ```text
//! cluster 5eed5eed5eed5eed
//! voter 00c0ffee00c0ffee localhost:8080
//! learner 0123456789abcdef localhost:8081
//! removed fedcba9876543210
//! ```

use std::collections::{BTreeMap, BTreeSet};

use crate::base::addresses::parse_advertised;
use crate::base::error::{Error, Result};
use crate::base::types::{ClusterId, NodeId};
use crate::config::{BANS_MAX, MEMBERS_MAX};

/// The size limit for the text. It is enough for the maximum number of members and removed ids,
/// even with long addresses.
const TEXT_BYTES_MAX: usize = 1024 * 1024;

/// The voters and learners of a cluster. It is empty on a node that has not joined one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// The id of the cluster. A node that creates a cluster alone gives it its own id. A cluster
    /// from several founders or from `--force-new-cluster` has a random one.
    pub cluster_id: ClusterId,
    /// The current members.
    pub nodes: BTreeMap<NodeId, RaftMember>,
    /// The ids of removed members, which can never join again. Otherwise a node could return
    /// without its data, and vote a second time in the same term.
    pub removed: BTreeSet<NodeId>,
}

/// One member of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftMember {
    /// The address at which the other nodes reach this member.
    pub address: String,
    /// Whether this member is a voter. If not, it is a learner.
    pub is_voter: bool,
}

impl Membership {
    /// Creates the membership of a new cluster, whose only member is a voter.
    pub fn single_voter(cluster_id: ClusterId, id: NodeId, address: &str) -> Self {
        Membership::with_voters(cluster_id, &[(id, address)])
    }

    /// Creates a membership without learners, from the id and the address of each voter.
    pub fn with_voters(cluster_id: ClusterId, voters: &[(NodeId, &str)]) -> Self {
        let mut nodes = BTreeMap::new();
        for &(id, address) in voters {
            nodes.insert(id, RaftMember { address: address.into(), is_voter: true });
        }
        Membership { cluster_id, nodes, removed: BTreeSet::new() }
    }

    /// Returns the id of the cluster, or `None` if this node has not joined one.
    pub fn joined_cluster_id(&self) -> Option<ClusterId> {
        if self.nodes.is_empty() { None } else { Some(self.cluster_id) }
    }

    /// Whether a node is a member and a voter.
    pub fn is_voter(&self, id: NodeId) -> bool {
        self.nodes.get(&id).is_some_and(|member| member.is_voter)
    }

    /// Returns how to name a node in a message: by its address if it is a member, or else by id.
    pub fn display_name(&self, id: NodeId) -> String {
        match self.nodes.get(&id) {
            Some(member) => member.address.clone(),
            None => format!("{id:016x}"),
        }
    }

    /// Returns the ids of the voters, in ascending order.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().filter(|(_, member)| member.is_voter).map(|(id, _)| *id)
    }

    /// Returns the size of a quorum: more than half of the voters. Any two quorums therefore share
    /// a voter, which is what Raft's safety rests on.
    pub fn majority(&self) -> usize {
        self.voters().count() / 2 + 1
    }

    /// Whether `predicate` is true for a majority of the voters.
    pub fn has_majority(&self, predicate: impl Fn(NodeId) -> bool) -> bool {
        let count = self.voters().filter(|id| predicate(*id)).count();
        count >= self.majority()
    }

    /// Returns the highest value that a majority of the voters has reached, or 0 without voters.
    ///
    /// For example, if five voters have the match indexes 9, 8, 6, 3 and 3, the result is 6.
    pub fn quorum_value(&self, value_of: impl Fn(NodeId) -> u64) -> u64 {
        let mut descending: Vec<u64> = self.voters().map(value_of).collect();
        descending.sort_unstable_by(|left, right| right.cmp(left));

        descending.get(self.majority() - 1).copied().unwrap_or(0)
    }
}

/// The text format.
impl Membership {
    /// Encodes the membership as text.
    pub fn encode(&self) -> String {
        let mut text = format!("cluster {:016x}\n", self.cluster_id);

        for (id, member) in &self.nodes {
            let role = if member.is_voter { "voter" } else { "learner" };
            text += &format!("{role} {id:016x} {}\n", member.address);
        }
        for id in &self.removed {
            text += &format!("removed {id:016x}\n");
        }
        text
    }

    /// Decodes a membership. Accepts only the exact text that [`Membership::encode`] would write.
    pub fn decode(bytes: &[u8]) -> Result<Membership> {
        let Ok(text) = std::str::from_utf8(bytes) else {
            return Err(corrupt_membership_error("invalid UTF-8"));
        };
        if text.len() > TEXT_BYTES_MAX {
            return Err(corrupt_membership_error("the text is too long"));
        }

        let mut members = Membership::default();
        for line in text.lines() {
            members.decode_line(line)?;
        }
        if members.nodes.len() > MEMBERS_MAX || members.removed.len() > BANS_MAX {
            return Err(corrupt_membership_error("too many members or removed ids"));
        }

        // One comparison catches all remaining defects, such as a missing or repeated line, a wrong
        // order, or an extra field.
        if members.encode() != text {
            return Err(corrupt_membership_error("the text is not in canonical form"));
        }
        Ok(members)
    }

    /// Adds the contents of one line to this membership.
    fn decode_line(&mut self, line: &str) -> Result<()> {
        let mut fields = line.split(' ');
        let keyword = fields.next().unwrap_or_default();
        let hex_id = fields.next().unwrap_or_default();
        let address = fields.next();

        let Ok(id) = u64::from_str_radix(hex_id, 16) else {
            return Err(corrupt_membership_error("an id is not a hexadecimal number"));
        };

        match (keyword, address) {
            ("cluster", None) => self.cluster_id = id,
            ("removed", None) => {
                self.removed.insert(id);
            }
            ("voter" | "learner", Some(address)) => {
                let address = parse_advertised(address)
                    .map_err(|reason| corrupt_membership_error(&reason))?;
                self.nodes.insert(id, RaftMember { address, is_voter: keyword == "voter" });
            }
            _ => return Err(corrupt_membership_error("unrecognized line")),
        }
        Ok(())
    }
}

fn corrupt_membership_error(reason: &str) -> Error {
    Error::Corrupt(format!("invalid membership: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_documented_example_round_trips() {
        let cluster_id = 0x5EED_5EED_5EED_5EED;
        let voter_id = 0x00C0_FFEE_00C0_FFEE;
        let mut members = Membership::single_voter(cluster_id, voter_id, "localhost:8080");
        let learner = RaftMember { address: "localhost:8081".into(), is_voter: false };
        members.nodes.insert(0x0123_4567_89AB_CDEF, learner);
        members.removed.insert(0xFEDC_BA98_7654_3210);

        let text = "cluster 5eed5eed5eed5eed\n\
                    voter 00c0ffee00c0ffee localhost:8080\n\
                    learner 0123456789abcdef localhost:8081\n\
                    removed fedcba9876543210\n";
        assert_eq!(members.encode(), text);
        assert_eq!(Membership::decode(text.as_bytes()).expect("the text is valid"), members);
    }

    #[test]
    fn a_majority_is_more_than_half_of_the_voters() {
        let mut members = Membership::default();
        for (voter_count, majority) in [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3)] {
            let voter = RaftMember { address: format!("h:{voter_count}"), is_voter: true };
            members.nodes.insert(voter_count, voter);
            assert_eq!(members.majority(), majority, "of {voter_count} voters");
        }

        let learner = RaftMember { address: "h:9".into(), is_voter: false };
        members.nodes.insert(9, learner);

        assert!(members.has_majority(|id| id <= 3));
        assert!(!members.has_majority(|id| id <= 2));
        assert!(!members.has_majority(|id| id <= 2 || id == 9), "a learner does not count");
    }

    #[test]
    fn malformed_text_is_rejected() {
        for text in ["voter 1 h:1\n", "cluster 0000000000000001\nvoter x h:1\n", "\n", "cluster"] {
            assert!(Membership::decode(text.as_bytes()).is_err(), "{text:?}");
        }
        assert!(Membership::decode(&[0xFF]).is_err(), "invalid UTF-8");
    }
}
