//! The message `PEER SURVEY`, in which a node says whether it belongs to a Raft cluster.
//! [`crate::consensus::creation::survey`] sends it.
//!
//! ```text
//! PEER SURVEY shop 00c0ffee00c0ffee 0123456789abcdef 192.0.2.1:8080 empty 3 - -
//! ```
//!
//! The fields are the `--cluster` name, the node id, the run id, the advertised address, three for
//! the [`Standing`], and the group. The reply is an array of the same fields about the responder.

use std::collections::BTreeSet;

use super::hello::as_strings;
use crate::base::addresses::{parse_advertised, parse_cluster, parse_id};
use crate::base::error::{Error, Result};
use crate::base::types::ClusterId;
use crate::command::Args;
use crate::config::MEMBERS_MAX;
use crate::peers::identity::{Incarnation, format_id};
use crate::protocol::resp::client::Response;

// The words for a `Standing`, and for a field that it does not use.
const MEMBER: &str = "member";
const JOINING: &str = "joining";
const EMPTY: &str = "empty";
const UNUSED: &str = "-";

/// The nodes that one survey has found, including the node that made it. The roster is empty if the
/// survey has shown that no cluster may be created now.
pub(crate) type Roster = BTreeSet<Incarnation>;

/// What a Raft node says about itself in a survey.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SurveyReport {
    /// The node's `--cluster` name.
    pub(crate) cluster: String,
    pub(crate) incarnation: Incarnation,
    /// The `host:port` at which other nodes should dial the node.
    pub(crate) address: String,
    pub(crate) standing: Standing,
    /// The name of the node's group, if it is in one.
    pub(crate) group: Option<String>,
}

/// Whether a node belongs to a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    /// The node has the log of this cluster. It may have been removed from the cluster since.
    Member(ClusterId),
    /// The leader of this cluster has reached the node, whose log is still empty.
    Joining(ClusterId),
    /// The node has no data.
    Empty {
        /// The node's `--bootstrap-expect`, if it has that option.
        expected: Option<u16>,
        /// The result of the node's own latest survey.
        roster: Roster,
    },
}

impl SurveyReport {
    /// Encodes the eight fields of a request or a reply.
    pub(crate) fn to_fields(&self) -> [String; 8] {
        let (word, detail, roster) = match &self.standing {
            Standing::Member(id) => (MEMBER, format_id(*id), UNUSED.into()),
            Standing::Joining(id) => (JOINING, format_id(*id), UNUSED.into()),
            Standing::Empty { expected, roster } => {
                let expected = expected.map_or(UNUSED.into(), |count| count.to_string());
                (EMPTY, expected, encode_roster(roster))
            }
        };

        [
            self.cluster.clone(),
            format_id(self.incarnation.node_id),
            format_id(self.incarnation.run_id),
            self.address.clone(),
            word.into(),
            detail,
            roster,
            self.group.clone().unwrap_or(UNUSED.into()),
        ]
    }

    /// Decodes the fields of a request.
    pub(crate) fn from_args(args: Args) -> Result<SurveyReport> {
        let fields: Option<Vec<&str>> = args.iter().map(|arg| str::from_utf8(arg).ok()).collect();
        fields.and_then(|fields| SurveyReport::parse(&fields)).ok_or_else(malformed_report_error)
    }

    /// Decodes a reply that is not an error.
    pub(crate) fn from_reply(reply: &Response) -> Result<SurveyReport> {
        let fields = as_strings(reply);
        fields.and_then(|fields| SurveyReport::parse(&fields)).ok_or_else(malformed_report_error)
    }

    fn parse(fields: &[&str]) -> Option<SurveyReport> {
        let [cluster, node_id, run_id, address, word, detail, roster, group] = *fields else {
            return None;
        };

        let standing = match word {
            MEMBER => Standing::Member(parse_id(detail)?),
            JOINING => Standing::Joining(parse_id(detail)?),
            EMPTY => {
                let expected = if detail == UNUSED { None } else { Some(detail.parse().ok()?) };
                Standing::Empty { expected, roster: parse_roster(roster)? }
            }
            _ => return None,
        };

        Some(SurveyReport {
            cluster: parse_cluster(cluster).ok()?,
            incarnation: Incarnation { node_id: parse_id(node_id)?, run_id: parse_id(run_id)? },
            address: parse_advertised(address).ok()?,
            standing,
            group: (group != UNUSED).then(|| group.into()),
        })
    }
}

/// Writes each node as `node id/run id`, with commas in between.
fn encode_roster(roster: &Roster) -> String {
    if roster.is_empty() {
        return UNUSED.into();
    }

    let mut nodes = Vec::new();
    for node in roster {
        nodes.push(format!("{}/{}", format_id(node.node_id), format_id(node.run_id)));
    }
    nodes.join(",")
}

fn parse_roster(text: &str) -> Option<Roster> {
    let mut roster = Roster::new();
    if text == UNUSED {
        return Some(roster);
    }

    for node in text.split(',') {
        let (node_id, run_id) = node.split_once('/')?;
        roster.insert(Incarnation { node_id: parse_id(node_id)?, run_id: parse_id(run_id)? });
        if roster.len() > MEMBERS_MAX {
            return None;
        }
    }
    Some(roster)
}

fn malformed_report_error() -> Error {
    Error::refused("PEER SURVEY: malformed message")
}

#[cfg(test)]
mod tests {
    use super::*;

    const INCARNATION: Incarnation = Incarnation { node_id: 0xC0_FFEE, run_id: 7 };

    fn report(standing: Standing) -> SurveyReport {
        let address = "192.0.2.1:8080".into();
        SurveyReport {
            cluster: "shop".into(),
            incarnation: INCARNATION,
            address,
            standing,
            group: None,
        }
    }

    #[test]
    fn a_report_keeps_its_fields() {
        let roster = Roster::from([INCARNATION, Incarnation { node_id: 1, run_id: 2 }]);

        for (standing, expected_end) in [
            (Standing::Member(10), "member 000000000000000a -"),
            (Standing::Joining(10), "joining 000000000000000a -"),
            (Standing::Empty { expected: None, roster: Roster::new() }, "empty - -"),
            (
                Standing::Empty { expected: Some(2), roster },
                "empty 2 0000000000000001/0000000000000002,0000000000c0ffee/0000000000000007",
            ),
        ] {
            let report = report(standing);
            let text = report.to_fields().join(" ");
            let expected_start = "shop 0000000000c0ffee 0000000000000007 192.0.2.1:8080";
            assert_eq!(text, format!("{expected_start} {expected_end} -"));

            let fields: Vec<&str> = text.split(' ').collect();
            assert_eq!(SurveyReport::parse(&fields), Some(report));
        }
    }

    #[test]
    fn a_report_with_an_invalid_or_missing_field_is_refused() {
        let valid =
            report(Standing::Empty { expected: Some(3), roster: Roster::new() }).to_fields();
        let valid: Vec<&str> = valid.iter().map(String::as_str).collect();
        assert_eq!(SurveyReport::parse(&valid[1..]), None);

        for index in 0..valid.len() - 1 {
            let mut fields = valid.clone();
            fields[index] = "two\nlines";
            assert_eq!(SurveyReport::parse(&fields), None, "field {index}");
        }
    }
}
