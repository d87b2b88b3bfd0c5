//! The framing of messages between nodes: RESP, with a checksum on each request and reply.
//!
//! A faulty router changes a byte of a record on its way from node A to node B. TCP's own checksum
//! has only 16 bits, and a proxy or a tunnel computes it anew. B would store the wrong value under
//! the right version, so anti-entropy would never repair it. Each message therefore carries a
//! [CRC-32](crate::base::crc32) from one end to the other, as eight hex digits:
//!
//! ```text
//! request   PEER name checksum fields…     the checksum covers all other arguments
//! reply     one bulk string: the checksum of the body, and then the body, which is RESP again
//! error     a reply whose body is `-cause outcome text`
//! ```
//!
//! A connection begins with the [`opening`]. [`crate::peers::messages`] defines what follows.
//!
//! # Invariants
//!
//! - A node verifies a message before it acts on any part of it, and closes the connection if that
//!   fails. To the sender, this is a broken connection: a link sends its records or entries again,
//!   and the outcome of a forwarded write is unknown.
//! - The text of an error is for people. A node reacts only to the [`Cause`] and the [`Outcome`].
//!
//! # What is left out
//!
//! Anyone can compute a checksum, so it is no defence against forgery. The progress lines of
//! [`crate::peers::link::wire`] have none, because they only extend a timeout.

pub mod client;
pub mod opening;

use super::resp::client::{self as resp, Response};
use super::{ReplyEncoder, ReplyFormat};
use crate::base::crc32::crc32;
use crate::base::error::{Code, Error, Outcome, Refusal, Result};
use crate::base::limits::escape_message;
use crate::base::reason::Cause;
use crate::command::Args;
use crate::command::operation::OpResult;

/// The number of arguments before the fields of a request: `PEER`, its name and its checksum.
pub(crate) const FIELDS_START: usize = 3;

const CHECKSUM_BYTES: usize = 8;

/// Room for what a reply adds to its body: the checksum, and the header and end of a bulk string.
pub(crate) const REPLY_OVERHEAD_BYTES: u64 = 64;

/// The words for the causes of an error. Any cause that is not listed is sent as [`OTHER_CAUSE`].
const CAUSES: [(Cause, &str); 10] = [
    (Cause::ClockSkew, "CLOCKSKEW"),
    (Cause::FullDisk, "FULLDISK"),
    (Cause::HungUp, "CLOSING"),
    (Cause::NeedsPassword, "NEEDSPASSWORD"),
    (Cause::OtherOccupant, "OTHERGROUP"),
    (Cause::OtherVersion, "VERSION"),
    (Cause::PartitionedByPeer, "PARTITIONED"),
    (Cause::PeerFailure, "FAILURE"),
    (Cause::WrongPassword, "WRONGPASSWORD"),
    (Cause::Other, OTHER_CAUSE),
];
const OTHER_CAUSE: &str = "OTHER";

/// Encodes the request `PEER name`, with its checksum.
pub fn encode_request(name: &str, fields: &[&[u8]]) -> Vec<u8> {
    let mut args: Vec<&[u8]> = Vec::with_capacity(FIELDS_START + fields.len());
    args.extend([b"PEER", name.as_bytes()]);
    args.extend(fields);

    let checksum = checksum_of_args(args.iter().copied());
    args.insert(checksum_index(name.as_bytes(), args.len() + 1), checksum.as_bytes());
    resp::encode_request(&args)
}

/// Fails unless `args` is a request with the right checksum.
pub(crate) fn verify_request(args: Args) -> Result<()> {
    if args.len() >= FIELDS_START {
        let index = checksum_index(args.get(1), args.len());
        let others = args.iter().take(index).chain(args.iter().skip(index + 1));
        if checksum_of_args(others).as_bytes() == args.get(index) {
            return Ok(());
        }
    }
    Err(Error::protocol("a request has failed its checksum; if this recurs, check the network"))
}

/// Returns which of a request's `arg_count` arguments is its checksum.
fn checksum_index(name: &[u8], arg_count: usize) -> usize {
    // MEET begins with a version, which a node of any release can report when it refuses.
    if name == opening::MEET.as_bytes() { arg_count - 1 } else { FIELDS_START - 1 }
}

fn checksum_of_args<'a>(args: impl Iterator<Item = &'a [u8]>) -> String {
    let mut checksum = 0;
    for arg in args {
        // Without the lengths, the fields `1 23` would have the checksum of `12 3`.
        checksum = crc32(checksum, &(arg.len() as u64).to_le_bytes());
        checksum = crc32(checksum, arg);
    }
    format!("{checksum:08x}")
}

/// Returns the reply that carries `result`, with its checksum.
pub fn encode_reply(result: &OpResult) -> OpResult {
    let mut bytes = vec![0; CHECKSUM_BYTES];
    ReplyEncoder { out: &mut bytes, format: ReplyFormat::Resp2 }.result(result);

    let (checksum, body) = bytes.split_at_mut(CHECKSUM_BYTES);
    checksum.copy_from_slice(checksum_of_body(body).as_bytes());
    OpResult::Bytes(bytes)
}

/// Verifies a reply, and returns its body, which may take about `bytes_max` bytes of memory.
pub fn decode_reply(reply: Response, bytes_max: u64) -> Result<Response> {
    if let Response::Bulk(bytes) = reply
        && let Some((checksum, mut body)) = bytes.split_at_checked(CHECKSUM_BYTES)
        && checksum == checksum_of_body(body).as_bytes()
    {
        return Ok(Response::read_limited(&mut body, bytes_max)?);
    }

    let reason = "a reply has failed its checksum; if this recurs, check the network";
    Err(Error::Corrupt(reason.into()))
}

fn checksum_of_body(body: &[u8]) -> String {
    format!("{:08x}", crc32(0, body))
}

/// Returns the body of the reply that carries `refusal`.
pub(crate) fn encode_error(refusal: &Refusal) -> OpResult {
    let cause = CAUSES.iter().find(|(cause, _)| refusal.code == Code::ForPeer(*cause));
    let cause = cause.map_or(OTHER_CAUSE, |(_, word)| word);
    let outcome = if refusal.outcome == Outcome::Unknown { "unknown" } else { "not-applied" };

    OpResult::RawError(format!("{cause} {outcome} {}", refusal.message))
}

/// Decodes the two parts of the [`Response::Error`] that is the body of a reply.
pub(crate) fn decode_error(cause: &str, rest: &str) -> Result<Refusal> {
    let malformed = || Error::Corrupt("the peer sent a malformed error".into());
    let (cause, _) = CAUSES.into_iter().find(|(_, word)| *word == cause).ok_or_else(malformed)?;
    let (outcome, text) = match rest.split_once(' ') {
        Some(("not-applied", text)) => (Outcome::NotApplied, text),
        Some(("unknown", text)) => (Outcome::Unknown, text),
        _ => return Err(malformed()),
    };

    // The text will end up in the log.
    Ok(Refusal { code: Code::ForPeer(cause), outcome, message: escape_message(text) })
}

/// Turns a body that is an error into an `Err`, and returns any other body as it is.
fn check_body(body: Response) -> Result<Response> {
    match body {
        Response::Error(cause, rest) => Err(Error::Refused(decode_error(&cause, &rest)?)),
        body => Ok(body),
    }
}

#[cfg(test)]
mod tests;
