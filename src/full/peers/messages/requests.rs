//! The requests that nodes send each other, and their replies.
//!
//! Nodes talk to each other on the same port and in the same protocol (RESP) as clients do. To ask
//! B for the digests of shard 7, node A sends the command `PEER DIGESTS 7`, and B replies with a
//! bulk string. This file converts between those and [`PeerRequest`] and [`PeerReply`]. The table
//! leaves out the checksums, which [`crate::protocol::peer`] adds.
//!
//! | request | reply |
//! |---|---|
//! | `PEER HELLO …` | see [`super::hello`] |
//! | `PEER PING` | `[release, time_ms]` |
//! | `PEER DIGESTS` | a bulk string of 1,024 `u64`, one per shard |
//! | `PEER DIGESTS shard` | a bulk string of 64 `u64`, one per bucket |
//! | `PEER VERSIONS shard bucket [after]` | `[page of keys and versions, last key]` |
//! | `PEER MERGE records` | `[merged, key…]`: see [`PeerReply::Merged`] |
//! | `PEER STABLE has_tombstones gc_horizon` | four numbers: see [`StableReply`] |
//! | `PEER GOODBYE` | an empty array |
//! | `PEER APPEND`, `VOTE` and the other requests of Raft | see [`super::raft_messages`] |
//! | `PEER SURVEY …` | see [`super::survey`]; it is sent outside a link |
//!
//! Numbers inside a bulk string are little-endian. The next request for versions passes the last
//! key as `after`, unless it is null ([`crate::peers::anti_entropy::version_list`]). Progress lines
//! may precede the reply to a long request ([`crate::peers::link::wire`]).
//!
//! A reply does not say which kind it is, so it can only be decoded together with its request. The
//! request also determines how long the reply may be, so that a faulty peer cannot exhaust this
//! node's memory.

use super::hello::{HELLO_BYTES_MAX, Hello};
use super::raft_messages::{
    AppendEntriesReply, EncodedAppendEntries, EntryId, ForwardReply, RequestVote, RequestVoteReply,
    VoteKind,
};
use crate::base::error::{Error, Refusal, Result};
use crate::base::numbers::not_an_integer;
use crate::base::types::{NodeId, Term, Timestamp};
use crate::command::operation::OpResult;
use crate::command::{Args, parse_unsigned};
use crate::config::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::peers::anti_entropy::version_list::{BucketCursor, VersionPage};
use crate::protocol::peer::{FIELDS_START, decode_error, encode_error, encode_request};
use crate::protocol::resp::client::Response;
use crate::store::digest::{BUCKETS, SHARDS};

/// How much longer than its page a reply to VERSIONS may be. This leaves room for the page's last
/// key and for headers.
const VERSIONS_REPLY_SLACK_BYTES: u64 = 4 * KEY_BYTES_MAX as u64;

/// The longest reply to FORWARD. It holds the results of several clients, and the last of them may
/// be as long as a log entry.
const FORWARD_REPLY_BYTES_MAX: u64 = VALUE_BYTES_MAX as u64 + 4 * 1024 * 1024;

/// The longest reply of any other kind, such as an error or the digests of all shards.
const SHORT_REPLY_BYTES_MAX: u64 = 64 * 1024;

/// A request from one node to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerRequest {
    /// Identifies the sender, and asks the peer to identify itself.
    Hello(Hello),
    /// Asks for a sign of life, and for the time.
    Ping,
    /// Asks for the digests of all shards.
    ShardDigests,
    /// Asks for the digests of the buckets of this shard.
    BucketDigests(usize),
    /// Asks for the next page of a bucket's keys and versions.
    Versions(BucketCursor),
    /// Asks the peer to merge these encoded records into its store.
    Merge(Vec<u8>),
    /// Asks for the peer's stability report, to find out which tombstones may be dropped.
    Stable {
        /// Whether the sender has tombstones that it is waiting to drop.
        has_tombstones: bool,
        /// The timestamp up to which the sender has dropped tombstones while the peer was a member.
        /// It is only sent at the start of a connection, and is 0 otherwise.
        gc_horizon: Timestamp,
    },
    /// Says that the sender is stopping, and has handed its writes over to the peer.
    Goodbye,
    /// Replicates log entries to a Raft follower, or is a heartbeat.
    Append(EncodedAppendEntries),
    /// Asks for a vote in a Raft election.
    Vote(RequestVote),
    /// Tells a Raft follower that the sender [no longer leads](crate::raft::notice).
    Resign {
        /// The last term in which the sender was the leader.
        term: Term,
    },
    /// Ends a state transfer to a Raft follower.
    Install {
        /// The follower's store now includes every entry up to this one.
        base: EntryId,
        /// The encoded cluster membership as of `base`.
        members: Vec<u8>,
    },
    /// Passes the requests of a follower's clients to the Raft leader.
    Forward {
        /// Whether a client is waiting for a read index.
        wants_read: bool,
        /// The writes, in the format of [`crate::consensus::state_machine::request`].
        proposals: Vec<u8>,
    },
    /// Asks the Raft leader to remove a member.
    Remove {
        /// The member to remove.
        node_id: NodeId,
    },
}

/// A peer's reply to a [`PeerRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerReply {
    /// The reply to HELLO.
    Hello(Hello),
    /// The reply to PING.
    Pong {
        /// The release that the peer runs, such as `1.2.3`.
        release: String,
        /// The wall-clock time of the peer's machine, in milliseconds since 1970.
        time_ms: u64,
    },
    /// The reply to DIGESTS.
    Bytes(Vec<u8>),
    /// The reply to VERSIONS.
    Versions(VersionPage),
    /// The reply to MERGE.
    Merged {
        /// The number of records that the peer merged or already had.
        merged: u64,
        /// The keys of [expiry updates](crate::store::expiry_update) whose values the peer lacks.
        missing_values: Vec<Vec<u8>>,
    },
    /// The reply to STABLE.
    Stable(StableReply),
    /// The reply to GOODBYE.
    Goodbye,
    /// The reply to APPEND.
    Append(AppendEntriesReply),
    /// The reply to VOTE.
    Vote(RequestVoteReply),
    /// The reply to RESIGN: the follower forwards no more writes to the sender.
    TurnedAway,
    /// The reply to INSTALL.
    Installed,
    /// The reply to FORWARD or REMOVE.
    Forward(ForwardReply),
    /// The peer refused the request, or has failed.
    Error(Refusal),
}

/// A peer's stability report. [`crate::replication::tombstones::stability`] explains the
/// watermarks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StableReply {
    /// Identifies the view to which the watermarks apply. It is 0 while the peer has no view.
    pub view_id: u64,
    /// Every member has acknowledged the peer's writes up to this timestamp.
    pub replicated_watermark: Timestamp,
    /// Every member has all writes up to this timestamp, and the peer has no value in flight that
    /// one of those writes replaced.
    pub stable_watermark: Timestamp,
    /// The timestamp up to which the peer has dropped tombstones while the sender was a member.
    pub gc_horizon: Timestamp,
}

impl PeerRequest {
    /// Decodes a request from the arguments of a command, of which the first is `PEER`.
    pub fn parse(args: Args) -> Result<PeerRequest> {
        if args.len() < FIELDS_START {
            return Err(unknown_request_error());
        }
        let fields = args.skip(FIELDS_START);

        let request = match (args.get(1), fields.len()) {
            (b"HELLO", _) => PeerRequest::Hello(Hello::from_args(fields)?),
            (b"PING", 0) => PeerRequest::Ping,
            (b"DIGESTS", 0) => PeerRequest::ShardDigests,
            (b"DIGESTS", 1) => PeerRequest::BucketDigests(parse_index(fields.get(0), SHARDS)?),
            (b"VERSIONS", 2..=3) => PeerRequest::Versions(BucketCursor {
                shard: parse_index(fields.get(0), SHARDS)?,
                bucket: parse_index(fields.get(1), BUCKETS)?,
                after: fields.iter().nth(2).map(Box::from),
            }),
            (b"MERGE", 1) => PeerRequest::Merge(fields.get(0).into()),
            (b"STABLE", 2) => {
                let [has_tombstones, gc_horizon] = parse_numbers(fields)?;
                PeerRequest::Stable { has_tombstones: has_tombstones == 1, gc_horizon }
            }
            (b"GOODBYE", 0) => PeerRequest::Goodbye,
            (b"APPEND", 7) => {
                let [term, prev_index, prev_term, leader_commit, read_round, confirmed_read_round] =
                    parse_numbers(fields)?;
                PeerRequest::Append(EncodedAppendEntries {
                    term,
                    prev_log: EntryId { index: prev_index, term: prev_term },
                    leader_commit,
                    read_round,
                    confirmed_read_round,
                    entries: fields.get(6).into(),
                })
            }
            (b"VOTE", 4) => {
                let [term, is_pre_vote, last_index, last_term] = parse_numbers(fields)?;
                let last_log = EntryId { index: last_index, term: last_term };
                let kind = if is_pre_vote == 0 { VoteKind::Vote } else { VoteKind::PreVote };
                PeerRequest::Vote(RequestVote { term, kind, last_log })
            }
            (b"RESIGN", 1) => {
                let [term] = parse_numbers(fields)?;
                PeerRequest::Resign { term }
            }
            (b"INSTALL", 3) => {
                let [index, term] = parse_numbers(fields)?;
                let base = EntryId { index, term };
                PeerRequest::Install { base, members: fields.get(2).into() }
            }
            (b"FORWARD", 2) => {
                let [wants_read] = parse_numbers(fields)?;
                let proposals = fields.get(1).into();
                PeerRequest::Forward { wants_read: wants_read == 1, proposals }
            }
            (b"REMOVE", 1) => {
                let [node_id] = parse_numbers(fields)?;
                PeerRequest::Remove { node_id }
            }
            _ => return Err(unknown_request_error()),
        };

        Ok(request)
    }

    /// Encodes the request as a RESP command, with its checksum.
    pub fn encode(&self) -> Vec<u8> {
        match self {
            PeerRequest::Hello(hello) => encode_command("HELLO", &hello.to_args(), None),
            PeerRequest::Ping => encode_command::<u64>("PING", &[], None),
            PeerRequest::ShardDigests => encode_command::<u64>("DIGESTS", &[], None),
            PeerRequest::BucketDigests(shard) => encode_command("DIGESTS", &[shard], None),
            PeerRequest::Versions(cursor) => {
                encode_command("VERSIONS", &[cursor.shard, cursor.bucket], cursor.after.as_deref())
            }
            PeerRequest::Merge(records) => encode_command::<u64>("MERGE", &[], Some(records)),
            PeerRequest::Stable { has_tombstones, gc_horizon } => {
                encode_command("STABLE", &[u64::from(*has_tombstones), *gc_horizon], None)
            }
            PeerRequest::Goodbye => encode_command::<u64>("GOODBYE", &[], None),
            PeerRequest::Append(append) => {
                let fields = [
                    append.term,
                    append.prev_log.index,
                    append.prev_log.term,
                    append.leader_commit,
                    append.read_round,
                    append.confirmed_read_round,
                ];
                encode_command("APPEND", &fields, Some(&append.entries))
            }
            PeerRequest::Vote(RequestVote { term, kind, last_log }) => {
                let is_pre_vote = *kind == VoteKind::PreVote;
                let fields = [*term, u64::from(is_pre_vote), last_log.index, last_log.term];
                encode_command("VOTE", &fields, None)
            }
            PeerRequest::Resign { term } => encode_command("RESIGN", &[term], None),
            PeerRequest::Install { base, members } => {
                encode_command("INSTALL", &[base.index, base.term], Some(members))
            }
            PeerRequest::Forward { wants_read, proposals } => {
                encode_command("FORWARD", &[u64::from(*wants_read)], Some(proposals))
            }
            PeerRequest::Remove { node_id } => encode_command("REMOVE", &[node_id], None),
        }
    }

    /// Returns how many bytes of memory the reply to this request may take.
    pub fn reply_bytes_max(&self) -> u64 {
        match self {
            PeerRequest::Hello(_) => HELLO_BYTES_MAX as u64,
            PeerRequest::Versions(cursor) => cursor.bytes_max() as u64 + VERSIONS_REPLY_SLACK_BYTES,
            // The reply may list every key of the batch as a missing value. A decoded key takes up
            // to three times as much memory as its record.
            PeerRequest::Merge(records) => SHORT_REPLY_BYTES_MAX + 3 * records.len() as u64,
            PeerRequest::Forward { .. } => FORWARD_REPLY_BYTES_MAX,
            _ => SHORT_REPLY_BYTES_MAX,
        }
    }

    /// Decodes the body of the reply to this request. A peer's refusal is a valid reply,
    /// [`PeerReply::Error`]. An `Err` means that the reply is malformed.
    pub fn decode_reply(&self, response: Response) -> Result<PeerReply> {
        match (self, response) {
            (_, Response::Error(cause, rest)) => Ok(PeerReply::Error(decode_error(&cause, &rest)?)),
            (PeerRequest::Hello(_), response) => {
                Ok(PeerReply::Hello(Hello::from_response(&response)?))
            }
            (PeerRequest::ShardDigests | PeerRequest::BucketDigests(_), Response::Bulk(bytes)) => {
                Ok(PeerReply::Bytes(bytes))
            }
            (_, Response::Array(elements)) => self.decode_array(elements),
            _ => Err(unexpected_reply_error()),
        }
    }

    fn decode_array(&self, elements: Vec<Response>) -> Result<PeerReply> {
        match self {
            PeerRequest::Ping => decode_pong(&elements),
            PeerRequest::Versions(_) => decode_versions(elements),
            PeerRequest::Merge(_) => decode_merged(&elements),
            PeerRequest::Stable { .. } => {
                let reply = NumericReply::decode(elements)?;
                Ok(PeerReply::Stable(StableReply::decode(&reply.numbers)?))
            }
            PeerRequest::Goodbye if elements.is_empty() => Ok(PeerReply::Goodbye),
            PeerRequest::Append(_) => {
                let reply = NumericReply::decode(elements)?;
                Ok(PeerReply::Append(AppendEntriesReply::decode(&reply.numbers)?))
            }
            PeerRequest::Vote(_) => {
                let reply = NumericReply::decode(elements)?;
                Ok(PeerReply::Vote(RequestVoteReply::decode(&reply.numbers)?))
            }
            PeerRequest::Resign { .. } if elements.is_empty() => Ok(PeerReply::TurnedAway),
            PeerRequest::Install { .. } if elements.is_empty() => Ok(PeerReply::Installed),
            PeerRequest::Forward { .. } | PeerRequest::Remove { .. } => {
                let reply = NumericReply::decode(elements)?;
                Ok(PeerReply::Forward(ForwardReply::decode(&reply.numbers, reply.results)?))
            }
            _ => Err(unexpected_reply_error()),
        }
    }
}

impl PeerReply {
    /// Returns the body of the reply, to which the peer's connection adds the checksum.
    pub fn encode(self) -> OpResult {
        match self {
            PeerReply::Hello(hello) => hello.to_reply(),
            PeerReply::Bytes(bytes) => OpResult::Bytes(bytes),
            PeerReply::Pong { release, time_ms } => {
                OpResult::List(vec![release.into(), time_ms.into()])
            }
            PeerReply::Versions(VersionPage { bytes, last }) => {
                let last = last.map_or(OpResult::Null, |key| OpResult::Bytes(key.into()));
                OpResult::List(vec![OpResult::Bytes(bytes), last])
            }
            PeerReply::Merged { merged, missing_values } => {
                let keys = missing_values.into_iter().map(OpResult::Bytes);
                [OpResult::from(merged)].into_iter().chain(keys).collect()
            }
            PeerReply::Stable(report) => report.encode(),
            PeerReply::TurnedAway | PeerReply::Installed | PeerReply::Goodbye => {
                OpResult::List(Vec::new())
            }
            PeerReply::Append(reply) => reply.encode(),
            PeerReply::Vote(reply) => reply.encode(),
            PeerReply::Forward(reply) => reply.encode(),
            PeerReply::Error(refusal) => encode_error(&refusal),
        }
    }

    /// Returns the error for a reply that is not of the kind that the caller expected: the peer's
    /// refusal if it is one, and otherwise a protocol error.
    pub fn into_error(self) -> Error {
        match self {
            PeerReply::Error(refusal) => Error::Refused(refusal),
            _ => unexpected_reply_error(),
        }
    }
}

impl StableReply {
    fn encode(self) -> OpResult {
        let StableReply { view_id, replicated_watermark, stable_watermark, gc_horizon } = self;
        OpResult::from_iter([view_id, replicated_watermark, stable_watermark, gc_horizon])
    }

    fn decode(numbers: &[u64]) -> Result<Self> {
        let [view_id, replicated_watermark, stable_watermark, gc_horizon] = expect_fields(numbers)?;
        Ok(StableReply { view_id, replicated_watermark, stable_watermark, gc_horizon })
    }
}

/// The shape that the replies to STABLE and to all Raft messages share: non-negative integers,
/// optionally followed by an array of results for clients.
struct NumericReply {
    numbers: Vec<u64>,
    results: Vec<OpResult>,
}

impl NumericReply {
    fn decode(mut elements: Vec<Response>) -> Result<Self> {
        let results = match elements.pop_if(|last| matches!(last, Response::Array(_))) {
            Some(Response::Array(results)) => results.into_iter().map(decode_result).collect(),
            _ => Vec::new(),
        };

        let mut numbers = Vec::with_capacity(elements.len());
        for element in elements {
            let Response::Integer(number @ 0..) = element else {
                return Err(unexpected_reply_error());
            };
            numbers.push(number as u64);
        }

        Ok(NumericReply { numbers, results })
    }
}

fn unknown_request_error() -> Error {
    Error::refused("the request has an unknown name, or the wrong number of fields")
}

/// Returns the error for a reply that does not fit its request.
pub fn unexpected_reply_error() -> Error {
    Error::Corrupt("the peer sent an unexpected reply".into())
}

/// Checks that a reply has exactly `N` numbers.
pub(in crate::peers) fn expect_fields<const N: usize>(numbers: &[u64]) -> Result<[u64; N]> {
    numbers
        .try_into()
        .map_err(|_| Error::Corrupt("the peer sent a reply with the wrong number of fields".into()))
}

/// Encodes `PEER name fields… [body]`. The fields are sent as text, and the body as it is.
fn encode_command<T: ToString>(name: &str, fields: &[T], body: Option<&[u8]>) -> Vec<u8> {
    let fields: Vec<String> = fields.iter().map(T::to_string).collect();

    let args: Vec<&[u8]> = fields.iter().map(String::as_bytes).chain(body).collect();
    encode_request(name, &args)
}

/// Parses the first `N` fields of a request as numbers. There must be at least `N` fields.
fn parse_numbers<const N: usize>(fields: Args) -> Result<[u64; N]> {
    let mut numbers = [0; N];
    for (number, field) in numbers.iter_mut().zip(fields.iter()) {
        *number = parse_unsigned(field).ok_or_else(not_an_integer)?;
    }
    Ok(numbers)
}

/// Parses the index of one of `count` shards or buckets.
fn parse_index(field: &[u8], count: usize) -> Result<usize> {
    let index: usize = parse_unsigned(field).ok_or_else(not_an_integer)?;
    if index >= count {
        return Err(Error::refused(format!("not a number from 0 to {}", count - 1)));
    }
    Ok(index)
}

fn decode_pong(elements: &[Response]) -> Result<PeerReply> {
    let [Response::Bulk(release), Response::Integer(time_ms @ 0..)] = elements else {
        return Err(unexpected_reply_error());
    };

    let release = String::from_utf8_lossy(release).into_owned();
    Ok(PeerReply::Pong { release, time_ms: *time_ms as u64 })
}

fn decode_versions(elements: Vec<Response>) -> Result<PeerReply> {
    let parts: [Response; 2] = elements.try_into().map_err(|_| unexpected_reply_error())?;
    let page = match parts {
        [Response::Bulk(bytes), Response::Null] => VersionPage { bytes, last: None },
        [Response::Bulk(bytes), Response::Bulk(key)] => {
            VersionPage { bytes, last: Some(key.into()) }
        }
        _ => return Err(unexpected_reply_error()),
    };
    Ok(PeerReply::Versions(page))
}

fn decode_merged(elements: &[Response]) -> Result<PeerReply> {
    let [Response::Integer(merged @ 0..), keys @ ..] = elements else {
        return Err(unexpected_reply_error());
    };

    let missing_values: Option<Vec<Vec<u8>>> = keys.iter().map(|key| key.clone().value()).collect();
    let missing_values = missing_values.ok_or_else(unexpected_reply_error)?;
    Ok(PeerReply::Merged { merged: *merged as u64, missing_values })
}

/// Decodes the leader's result for a request that this node forwarded.
fn decode_result(response: Response) -> OpResult {
    match response {
        Response::Simple(_) => OpResult::Ok,
        Response::Error(_, reason) => OpResult::Error(reason),
        Response::Integer(number) => OpResult::Integer(number),
        Response::Bulk(value) => OpResult::Bytes(value),
        Response::Null => OpResult::Null,
        Response::Array(results) => {
            OpResult::List(results.into_iter().map(decode_result).collect())
        }
    }
}

#[cfg(test)]
mod tests;
