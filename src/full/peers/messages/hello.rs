//! The format of `PEER HELLO`, the message with which a node identifies itself in a
//! [handshake](crate::peers::handshake).
//!
//! ```text
//! PEER HELLO kvstore 00c0ffee00c0ffee 0123456789abcdef disk 1192 host:8081 eventual - anyone -
//!     complete -
//! ```
//!
//! | field | value |
//! |---|---|
//! | cluster name | the value of `--cluster` |
//! | node id, run id | 16 hex digits each |
//! | storage | `disk` or `memory` |
//! | high watermark | a decimal number |
//! | address | the `host:port` that other nodes should dial |
//! | mode | `eventual` or `raft`; a cluster never mixes the two |
//! | cluster id | 16 hex digits, or `-` if the sender has none yet |
//! | recipient | `anyone`, `guess` or a node id; a reply may instead say `handoff`, `refused`, `copy` or `separate`: see [`HelloRecipient`] |
//! | group | the name of the sender's group, or `-` |
//! | standing | `searching`, `empty` or `complete`: see [`Standing`] |
//! | sync | `synced` or `-`: see [`Hello::ends_sync`] |
//!
//! The reply is an array of three arrays: the same fields about the responder, its members,
//! and its banned ids. A member is written `id@address`, or `id#address` if it is in-memory.
//!
//! Both messages are limited to [`HELLO_BYTES_MAX`], and a reply to [`MEMBERS_MAX`] members and
//! [`BANS_MAX`] bans.

use crate::base::addresses::{parse_advertised, parse_cluster, parse_id};
use crate::base::error::{Error, Result};
use crate::base::types::{ClusterId, NodeId, RunId};
use crate::command::Args;
use crate::command::operation::OpResult;
use crate::config::{BANS_MAX, MEMBERS_MAX};
use crate::peers::identity::{Incarnation, format_id};
use crate::protocol::resp::client::Response;

/// The size limit for a HELLO and for its reply.
pub const HELLO_BYTES_MAX: usize = 1024 * 1024;

// The values of the storage field.
const DISK: &str = "disk";
const MEMORY: &str = "memory";

// The values of the mode field.
const EVENTUAL: &str = "eventual";
const RAFT: &str = "raft";

// The values of the standing field.
const SEARCHING: &str = "searching";
const FOUND_NO_DATA: &str = "empty";
const COMPLETE: &str = "complete";

// The values of the recipient field that are not a node id.
const ANYONE: &str = "anyone";
const GUESS: &str = "guess";
const HANDOFF: &str = "handoff";
const REFUSED: &str = "refused";
const OTHER_GROUP: &str = "separate";
const DUPLICATE_ID: &str = "copy";

const SYNCED: &str = "synced";

/// Stands for a missing cluster id or group, and for a HELLO that ends no sync.
const NONE: &str = "-";

// The characters between a member's id and its address.
const DURABLE_SEPARATOR: char = '@';
const IN_MEMORY_SEPARATOR: char = '#';

/// The content of a HELLO, or of the reply to one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hello {
    /// The sender's `--cluster` name.
    pub cluster: String,
    /// Identifies the sender for as long as it keeps its data.
    pub node_id: NodeId,
    /// Identifies this run of the sender's process.
    pub run_id: RunId,
    /// Whether the sender has a data directory.
    pub is_durable: bool,
    /// How far the sender's data goes: its newest timestamp, or with `--raft` a log index.
    pub high_watermark: u64,
    /// The `host:port` at which other nodes should dial the sender.
    pub address: String,
    /// Whether the sender runs with `--raft`.
    pub is_raft: bool,
    /// The id of the sender's cluster, or `None` if it has none yet.
    pub cluster_id: Option<ClusterId>,
    /// Whether the sender has its cluster's data. Always `Complete` with `--raft`.
    pub standing: Standing,
    /// Whether the sender has just sent the recipient a whole copy of the cluster's data: it has
    /// finished an anti-entropy round, was complete when that began, and has left nothing out.
    pub ends_sync: bool,
    /// The node that this message is meant for.
    pub recipient: HelloRecipient,
    /// The name of the sender's group, if it is in one.
    pub group: Option<String>,
    /// The members that the sender knows. Only sent in a reply to a member or to a banned node.
    pub members: Vec<GossipedMember>,
    /// The node ids that the sender has banned. Only sent together with `members`.
    pub bans: Vec<NodeId>,
}

/// Whether a node in eventual mode has its cluster's data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Standing {
    /// The node has no whole copy. Some node that it knows of has one, or has not answered.
    Searching,
    /// The node has no whole copy, and all its seeds and members have said that they have none.
    FoundNoData,
    /// The node has founded its cluster, or has had a whole sync from a complete node.
    #[default]
    Complete,
}

/// The node that a HELLO is meant for. In a reply, this says whether the dialer is accepted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HelloRecipient {
    /// Whichever node is at the address. The dialer is trying a seed, or searching for a member.
    #[default]
    Anyone,
    /// Whichever node of the sender's group is at the address, which nobody has named.
    Guess,
    /// Only the node with this id. In a reply, the dialer with this id is accepted.
    Node(NodeId),
    /// In a reply: the dialer is banned, and is accepted only to hand off its data.
    Handoff,
    /// In a reply: the dialer is refused.
    Refused,
    /// In a reply: the dialer is refused, because another process may be using its node id.
    DuplicateId,
    /// In a reply: the dialer is refused, because it has reached this node by accident.
    OtherGroup,
}

/// A member that one node tells another about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GossipedMember {
    /// The member's node id.
    pub node_id: NodeId,
    /// The member's preferred address.
    pub address: String,
    /// Whether the member has a data directory.
    pub is_durable: bool,
}

impl Hello {
    /// Returns the incarnation of the sender.
    pub fn incarnation(&self) -> Incarnation {
        Incarnation { node_id: self.node_id, run_id: self.run_id }
    }

    /// Returns whether both nodes have a cluster id, and the two ids differ.
    pub fn is_of_another_cluster(&self, other: &Hello) -> bool {
        matches!((self.cluster_id, other.cluster_id), (Some(own), Some(other)) if own != other)
    }

    /// Returns whether the sender has no whole copy of its cluster's data to offer.
    pub fn is_bootstrapping(&self) -> bool {
        self.standing != Standing::Complete
    }

    /// Returns whether this HELLO is meant for the node `id`, or whether this reply accepts it.
    pub fn is_for(&self, id: NodeId) -> bool {
        match self.recipient {
            HelloRecipient::Anyone | HelloRecipient::Guess | HelloRecipient::Handoff => true,
            HelloRecipient::Node(recipient) => recipient == id,
            HelloRecipient::Refused | HelloRecipient::DuplicateId | HelloRecipient::OtherGroup => {
                false
            }
        }
    }
}

/// Encoding and decoding.
impl Hello {
    /// Encodes the fields.
    pub fn to_args(&self) -> Vec<String> {
        let storage = if self.is_durable { DISK } else { MEMORY };
        let mode = if self.is_raft { RAFT } else { EVENTUAL };
        let sync = if self.ends_sync { SYNCED } else { NONE };
        let standing = match self.standing {
            Standing::Searching => SEARCHING,
            Standing::FoundNoData => FOUND_NO_DATA,
            Standing::Complete => COMPLETE,
        };

        vec![
            self.cluster.clone(),
            format_id(self.node_id),
            format_id(self.run_id),
            storage.into(),
            self.high_watermark.to_string(),
            self.address.clone(),
            mode.into(),
            self.cluster_id.map_or(NONE.into(), format_id),
            self.recipient.encode(),
            self.group.clone().unwrap_or(NONE.into()),
            standing.into(),
            sync.into(),
        ]
    }

    /// Encodes this HELLO as a reply, with its members and bans.
    pub fn to_reply(&self) -> OpResult {
        let fields = self.to_args().into_iter().collect();
        let members = self.members.iter().map(GossipedMember::encode).collect();
        let bans = self.bans.iter().copied().map(format_id).collect();
        OpResult::List(vec![fields, members, bans])
    }

    /// Decodes the fields of a request.
    pub(in crate::peers) fn from_args(args: Args) -> Result<Hello> {
        let mut fields = Vec::new();
        for arg in args.iter() {
            let field = str::from_utf8(arg).map_err(|_| hello_error("a field is not UTF-8"))?;
            fields.push(field);
        }

        Hello::parse(&fields)
    }

    /// Decodes the fields of a HELLO. The result has no members and no bans.
    pub fn parse(fields: &[&str]) -> Result<Hello> {
        check_size(fields)?;
        let [
            cluster,
            node,
            run,
            storage,
            watermark,
            address,
            mode,
            cluster_id,
            recipient,
            group,
            standing,
            sync,
        ] = *fields
        else {
            return Err(hello_error("wrong number of fields"));
        };

        Ok(Hello {
            recipient: HelloRecipient::parse(recipient)?,
            group: (group != NONE).then(|| group.into()),
            cluster: parse_cluster(cluster)
                .map_err(|rule| hello_error(&format!("the cluster name {rule}")))?,
            node_id: parse_id_field(node)?,
            run_id: parse_id_field(run)?,
            is_durable: match storage {
                DISK => true,
                MEMORY => false,
                _ => return Err(hello_error("the storage must be 'memory' or 'disk'")),
            },
            high_watermark: watermark
                .parse()
                .map_err(|_| hello_error("the high watermark must be a number"))?,
            address: parse_advertised(address).map_err(|reason| hello_error(&reason))?,
            is_raft: match mode {
                RAFT => true,
                EVENTUAL => false,
                _ => return Err(hello_error("the mode must be 'eventual' or 'raft'")),
            },
            cluster_id: if cluster_id == NONE { None } else { Some(parse_id_field(cluster_id)?) },
            standing: match standing {
                SEARCHING => Standing::Searching,
                FOUND_NO_DATA => Standing::FoundNoData,
                COMPLETE => Standing::Complete,
                _ => return Err(hello_error("the standing is unknown")),
            },
            ends_sync: match sync {
                SYNCED => true,
                NONE => false,
                _ => return Err(hello_error("the last field must be 'synced' or '-'")),
            },
            ..Hello::default()
        })
    }

    /// Decodes the reply to a HELLO.
    pub(crate) fn from_response(response: &Response) -> Result<Hello> {
        let Response::Array(parts) = response else { return Err(malformed_reply_error()) };
        let parts: Option<Vec<Vec<&str>>> = parts.iter().map(as_strings).collect();
        let Some([fields, members, bans]) = parts.as_deref() else {
            return Err(malformed_reply_error());
        };

        let mut hello = Hello::parse(fields)?;
        if members.len() > MEMBERS_MAX || bans.len() > BANS_MAX {
            return Err(hello_error(&format!(
                "the reply lists {} members and {} bans; the limits are {MEMBERS_MAX} and \
                 {BANS_MAX}",
                members.len(),
                bans.len()
            )));
        }

        for member in members {
            hello.members.push(GossipedMember::parse(member).ok_or_else(malformed_reply_error)?);
        }
        for ban in bans {
            hello.bans.push(parse_id(ban).ok_or_else(malformed_reply_error)?);
        }
        Ok(hello)
    }
}

impl HelloRecipient {
    /// Returns whether the dialer does not know which node will respond.
    pub(in crate::peers) fn is_unknown(self) -> bool {
        matches!(self, HelloRecipient::Anyone | HelloRecipient::Guess)
    }

    fn encode(self) -> String {
        match self {
            HelloRecipient::Anyone => ANYONE.into(),
            HelloRecipient::Guess => GUESS.into(),
            HelloRecipient::OtherGroup => OTHER_GROUP.into(),
            HelloRecipient::Node(id) => format_id(id),
            HelloRecipient::Handoff => HANDOFF.into(),
            HelloRecipient::Refused => REFUSED.into(),
            HelloRecipient::DuplicateId => DUPLICATE_ID.into(),
        }
    }

    fn parse(field: &str) -> Result<Self> {
        match field {
            ANYONE => Ok(HelloRecipient::Anyone),
            GUESS => Ok(HelloRecipient::Guess),
            OTHER_GROUP => Ok(HelloRecipient::OtherGroup),
            HANDOFF => Ok(HelloRecipient::Handoff),
            REFUSED => Ok(HelloRecipient::Refused),
            DUPLICATE_ID => Ok(HelloRecipient::DuplicateId),
            id => parse_id_field(id).map(HelloRecipient::Node),
        }
    }
}

impl GossipedMember {
    fn encode(&self) -> String {
        let separator = if self.is_durable { DURABLE_SEPARATOR } else { IN_MEMORY_SEPARATOR };
        format!("{}{separator}{}", format_id(self.node_id), self.address)
    }

    fn parse(text: &str) -> Option<Self> {
        let (id, address) = text.split_once([DURABLE_SEPARATOR, IN_MEMORY_SEPARATOR])?;
        Some(GossipedMember {
            node_id: parse_id(id)?,
            address: parse_advertised(address).ok()?,
            is_durable: !text.contains(IN_MEMORY_SEPARATOR),
        })
    }
}

fn check_size(fields: &[&str]) -> Result<()> {
    let bytes: usize = fields.iter().map(|field| field.len()).sum();
    if bytes > HELLO_BYTES_MAX {
        return Err(hello_error(&format!("the message is longer than {HELLO_BYTES_MAX} bytes")));
    }
    Ok(())
}

fn parse_id_field(field: &str) -> Result<u64> {
    parse_id(field).ok_or_else(|| hello_error("an id must have 16 hex digits"))
}

/// Returns the elements of an array of UTF-8 bulk strings, or `None` for any other response.
pub(crate) fn as_strings(response: &Response) -> Option<Vec<&str>> {
    let Response::Array(elements) = response else { return None };

    let mut strings = Vec::with_capacity(elements.len());
    for element in elements {
        let Response::Bulk(bytes) = element else { return None };
        strings.push(str::from_utf8(bytes).ok()?);
    }
    Some(strings)
}

/// Returns the error for a peer that uses the other replication mode.
pub fn mode_mismatch_error() -> Error {
    hello_error(
        "only one of the two nodes runs with --raft; pass it to all nodes of a cluster, or to \
         none. Export a node's data before you change its mode",
    )
}

fn hello_error(reason: &str) -> Error {
    Error::refused(format!("PEER HELLO: {reason}"))
}

fn malformed_reply_error() -> Error {
    Error::Corrupt("the peer sent a malformed reply to PEER HELLO".into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::messages::requests::PeerRequest;

    /// The fields of [`example`] in RESP.
    const EXAMPLE_FIELDS: &str = "$7\r\nkvstore\r\n\
                                  $16\r\n00c0ffee00c0ffee\r\n\
                                  $16\r\n0123456789abcdef\r\n\
                                  $4\r\ndisk\r\n\
                                  $15\r\n119276480307200\r\n\
                                  $14\r\nlocalhost:8081\r\n\
                                  $8\r\neventual\r\n\
                                  $1\r\n-\r\n\
                                  $6\r\nanyone\r\n\
                                  $1\r\n-\r\n\
                                  $8\r\ncomplete\r\n\
                                  $1\r\n-\r\n";

    fn example() -> Hello {
        Hello {
            cluster: "kvstore".into(),
            node_id: 0x00C0_FFEE_00C0_FFEE,
            run_id: 0x0123_4567_89AB_CDEF,
            is_durable: true,
            high_watermark: 119_276_480_307_200,
            address: "localhost:8081".into(),
            ..Hello::default()
        }
    }

    fn parse(fields: &[String]) -> Result<Hello> {
        let fields: Vec<&str> = fields.iter().map(String::as_str).collect();
        Hello::parse(&fields)
    }

    /// Decodes a reply from [`example`] with these members and bans.
    fn decode_reply(members: &[&str], bans: &[&str]) -> Result<Hello> {
        let mut bytes = format!("*3\r\n*12\r\n{EXAMPLE_FIELDS}");
        for list in [members, bans] {
            bytes += &format!("*{}\r\n", list.len());
            for element in list {
                bytes += &format!("${}\r\n{element}\r\n", element.len());
            }
        }
        assert!(bytes.len() < HELLO_BYTES_MAX);

        let response = Response::read(&mut bytes.as_bytes()).expect("valid RESP");
        Hello::from_response(&response)
    }

    #[test]
    fn a_hello_keeps_its_bytes() {
        let bytes = PeerRequest::Hello(example()).encode();
        let bytes = String::from_utf8_lossy(&bytes);
        assert!(bytes.starts_with("*15\r\n$4\r\nPEER\r\n$5\r\nHELLO\r\n"), "{bytes}");
        assert!(bytes.ends_with(EXAMPLE_FIELDS), "{bytes}");
    }

    #[test]
    fn a_reply_keeps_its_bytes() {
        let node_id = 0xFEDC_BA98_7654_3210;
        let durable = GossipedMember { node_id, address: "[::1]:443".into(), is_durable: true };
        let in_memory = GossipedMember { node_id: 3, address: "h:1".into(), is_durable: false };
        let reply = Hello { members: vec![durable, in_memory], bans: vec![1, 2], ..example() };

        let members = ["fedcba9876543210@[::1]:443", "0000000000000003#h:1"];
        let bans = ["0000000000000001", "0000000000000002"];
        assert_eq!(decode_reply(&members, &bans).expect("a valid reply"), reply);

        let OpResult::List(parts) = reply.to_reply() else { panic!("expected an array") };
        assert_eq!(parts[1..], [OpResult::from_iter(members), OpResult::from_iter(bans)]);
    }

    #[test]
    fn an_invalid_field_is_refused_with_a_reason() {
        assert_eq!(parse(&example().to_args()).expect("valid"), example());

        let too_long = "x".repeat(HELLO_BYTES_MAX);
        for (index, value, reason) in [
            (0, "", "the cluster name must be 1 to 64"),
            (0, &too_long, "longer than 1048576 bytes"),
            (1, "1", "16 hex digits"),
            (3, "tape", "'memory' or 'disk'"),
            (4, "-1", "must be a number"),
            (5, "0.0.0.0:1", "cannot be connected to"),
            (6, "else", "'eventual' or 'raft'"),
            (7, "1", "16 hex digits"),
        ] {
            let mut fields = example().to_args();
            fields[index] = value.into();
            let error = parse(&fields).expect_err(reason).to_string();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn the_mode_the_cluster_id_the_standing_and_the_end_of_a_sync_round_trip() {
        let raft = Hello { is_raft: true, ..example() };

        for (hello, expected) in [
            (Hello { ends_sync: true, ..example() }, "eventual - anyone - complete synced"),
            (Hello { standing: Standing::Searching, ..example() }, "- anyone - searching -"),
            (Hello { standing: Standing::FoundNoData, ..example() }, "- anyone - empty -"),
            (raft.clone(), "raft - anyone - complete -"),
            (Hello { cluster_id: Some(10), ..raft }, "raft 000000000000000a anyone - complete -"),
        ] {
            let fields = hello.to_args();
            assert!(fields.join(" ").ends_with(expected), "{fields:?}");
            assert_eq!(parse(&fields).expect("valid"), hello);
        }
    }

    #[test]
    fn the_recipient_round_trips() {
        for recipient in [
            HelloRecipient::Anyone,
            HelloRecipient::Node(8),
            HelloRecipient::Handoff,
            HelloRecipient::Refused,
            HelloRecipient::DuplicateId,
        ] {
            let hello = Hello { recipient, is_raft: true, cluster_id: Some(10), ..example() };
            let mut fields = hello.to_args();
            assert_eq!(parse(&fields).expect("valid"), hello);

            fields.push("extra".into());
            assert!(parse(&fields).is_err());
        }
    }

    #[test]
    fn a_reply_with_too_many_members_or_bans_is_refused() {
        let members = vec!["fedcba9876543210@h:1"; 65];
        let bans = vec!["fedcba9876543210"; 10_001];

        assert!(decode_reply(&members[1..], &bans[1..]).is_ok());
        assert!(decode_reply(&members, &[]).is_err());
        assert!(decode_reply(&[], &bans).is_err());
    }
}
