//! Client requests, and their encoding on the way to the leader.
//!
//! A client of follower B pipelines three `SET`s. Only the leader can append them to the log, so B
//! encodes them as one *proposal* and forwards it (dissertation §6.2). One `PEER FORWARD` carries
//! the proposals of many connections, back to back.
//!
//! ```text
//! proposal   len u32, kind u8, one or more requests or one script
//! request    flags u8, count u32, watched keys, count u32, operations
//! watched    key_len u32, time u64, origin u64, key
//! operation  kind u8, result_kind u8, condition u8, expiry_kind u8, number i64,
//!            key_len u32, value_len u32, key, value
//! script     database u8, format u8, source, count u32, keys, count u32, arguments
//! ```
//!
//! All numbers are little-endian. `time` and `origin` are the fields of the watched [`Version`], or
//! zeros if the key did not exist. Each string of a
//! [script](crate::consensus::clients::forward_script) follows its length, a `u32`.
//!
//! A proposal holds operations, such as "increment by 1". It is never stored: the
//! [log entry](super::records) holds the records that result from evaluating it.

use crate::base::error::{Error, Result};
use crate::base::numbers::{saturating_i64, saturating_usize, u32_at, u64_at};
use crate::command::operation::atomic::{
    RECORD_OVERHEAD_BYTES, REQUEST_OVERHEAD_BYTES, check_atomic_limits,
};
use crate::command::operation::{Action, Expiry, ExpiryCondition, Mutation, Operation, ResultKind};
use crate::command::validate_operation;
use crate::config::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::protocol::ReplyFormat;
use crate::protocol::script::ScriptCall;
use crate::store::record;
use crate::store::version::Version;

/// The target size of one `PEER FORWARD`, and of its reply. A single request may exceed it.
pub(crate) const FORWARD_BYTES_MAX: usize = 1024 * 1024;

/// The size of the length prefix of a proposal.
const LEN_BYTES: usize = 4;
/// The size of an encoded request without its watched keys and operations.
const REQUEST_HEADER_BYTES: usize = 9;
/// The size of an encoded watched key without the key.
const WATCHED_HEADER_BYTES: usize = 20;
/// The size of an encoded operation without its key and value.
const OPERATION_HEADER_BYTES: usize = 20;

// `check_atomic_limits` estimates the size of a request's records from its encoded size. It has
// its own constants for the overheads, which must match the two encodings. A record has a header
// and may have an 8-byte expiry.
const _: () = assert!(REQUEST_OVERHEAD_BYTES == OPERATION_HEADER_BYTES);
const _: () = assert!(RECORD_OVERHEAD_BYTES == record::HEADER_BYTES + 8);

// The kinds of proposal.
const REQUESTS: u8 = 0;
const SCRIPT: u8 = 1;

// The flags of a request.
const WANTS_RESULTS: u8 = 1;
const SPARES_OTHER_DATABASES: u8 = 2;

/// The kind of the operation [`Mutation::FlushAll`], whose other fields are zero. Every other kind
/// is an [`ActionKind`].
const FLUSH_ALL: u8 = 255;

/// Operations that take effect all together or not at all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AtomicRequest<'a> {
    /// The keys from `WATCH`, each with the version that it must still have, or `None` if it must
    /// still not exist. If any of them has changed, the request does nothing.
    pub watched: Vec<(&'a [u8], Option<Version>)>,
    /// The operations, in order. Each sees the effects of the earlier ones.
    pub mutations: Vec<Mutation<'a>>,
    /// Whether the client needs the results of the operations. A plain `SET` does not, because its
    /// reply is always `OK`.
    pub wants_results: bool,
    /// Whether the request does nothing if any database but 0 may have a key. A `FLUSHDB` of
    /// database 0 can then be a [`Mutation::FlushAll`].
    pub spares_other_databases: bool,
}

impl AtomicRequest<'_> {
    /// Returns the size of the encoded request, in bytes.
    pub(crate) fn len(&self) -> usize {
        let mut len = REQUEST_HEADER_BYTES;

        for (key, _) in &self.watched {
            len += WATCHED_HEADER_BYTES + key.len();
        }
        for mutation in &self.mutations {
            let (key, action) = encode_mutation(mutation);
            len += OPERATION_HEADER_BYTES + key.len() + action.value.len();
        }
        len
    }

    /// Whether all operations are reads. The leader still deletes any expired value that they find.
    pub(crate) fn is_read_only(&self) -> bool {
        self.mutations.iter().all(Mutation::is_read)
    }

    /// Whether [`Self::check_length`] is enough to show that the request's records fit into one log
    /// entry. The record of an `APPEND`, for example, includes the old value, so the leader may
    /// still find a request with several of them too large.
    pub(crate) fn is_sure_to_fit(&self) -> bool {
        // An entry has room for one record with the longest key and the longest value.
        if self.mutations.len() == 1 {
            return true;
        }

        self.mutations.iter().all(|step| {
            step.is_unconditional_set() || step.is_unconditional_delete() || step.is_read()
        })
    }

    /// Fails if the request is too large for one log entry.
    pub fn check_length(&self) -> Result<()> {
        check_atomic_limits(self.len(), self.watched.len() + self.mutations.len())
    }

    /// Fails if an operation has a key or a value that [`decode_proposals`] would reject.
    pub(crate) fn check_decodable(&self) -> Result<()> {
        for operation in self.mutations.iter().filter_map(Mutation::operation) {
            validate_operation(operation)?;
        }
        Ok(())
    }
}

/// The encoded requests of one connection, in order. The leader appends all of them or none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Proposal {
    /// Empty, or the length prefix and the kind, followed by at least one request or a script.
    bytes: Vec<u8>,
}

/// The content of a [`Proposal`], as the leader has decoded it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ProposalContent<'a> {
    Requests(Vec<AtomicRequest<'a>>),
    Script(ScriptCall<'a>),
}

impl Proposal {
    /// Creates the proposal that asks the leader to run a script. No request may be added to it.
    pub(crate) fn of_script(call: &ScriptCall) -> Self {
        let mut bytes = vec![0; LEN_BYTES];
        bytes.extend([SCRIPT, call.database, call.format.to_code()]);
        write_string(call.source, &mut bytes);
        for strings in [&call.keys, &call.arguments] {
            write_u32(strings.len(), &mut bytes);
            for string in strings {
                write_string(string, &mut bytes);
            }
        }

        let mut proposal = Proposal { bytes };
        proposal.update_len();
        proposal
    }

    /// Adds a request, which must have passed [`AtomicRequest::check_length`].
    pub fn push(&mut self, request: &AtomicRequest) {
        self.bytes.reserve(LEN_BYTES + size_of_val(&REQUESTS) + request.len());
        if self.bytes.is_empty() {
            self.bytes.extend_from_slice(&[0; LEN_BYTES]);
            self.bytes.push(REQUESTS);
        }

        write_request(request, &mut self.bytes);
        self.update_len();
    }

    fn update_len(&mut self) {
        let len = (self.bytes.len() - LEN_BYTES) as u32;
        self.bytes[..LEN_BYTES].copy_from_slice(&len.to_le_bytes());
    }

    /// Whether `request` may be added. An empty proposal has room for any request. A large request
    /// is thus sent on its own, and cannot push a message beyond what the leader accepts.
    pub fn has_room(&self, request: &AtomicRequest) -> bool {
        self.is_empty() || self.bytes.len() + request.len() <= FORWARD_BYTES_MAX
    }

    /// Whether the proposal has no requests.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Returns the encoded proposal.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

// Encoding requests.

#[inline]
fn write_request(request: &AtomicRequest, out: &mut Vec<u8>) {
    let mut flags = 0;
    if request.wants_results {
        flags |= WANTS_RESULTS;
    }
    if request.spares_other_databases {
        flags |= SPARES_OTHER_DATABASES;
    }
    out.push(flags);

    write_u32(request.watched.len(), out);
    for (key, version) in &request.watched {
        write_watched_key(key, *version, out);
    }

    write_u32(request.mutations.len(), out);
    for mutation in &request.mutations {
        write_mutation(mutation, out);
    }
}

fn write_watched_key(key: &[u8], version: Option<Version>, out: &mut Vec<u8>) {
    let version = version.unwrap_or_default();

    write_u32(key.len(), out);
    out.extend_from_slice(&version.time.to_le_bytes());
    out.extend_from_slice(&version.origin.to_le_bytes());
    out.extend_from_slice(key);
}

fn write_mutation(mutation: &Mutation, out: &mut Vec<u8>) {
    let (key, action) = encode_mutation(mutation);

    out.extend_from_slice(&[action.kind, action.result_kind, action.condition, action.expiry_kind]);
    out.extend_from_slice(&action.number.to_le_bytes());
    write_u32(key.len(), out);
    write_u32(action.value.len(), out);
    out.extend_from_slice(key);
    out.extend_from_slice(action.value);
}

/// Returns the key and the other fields that represent `mutation` on the wire.
#[inline]
fn encode_mutation<'a>(mutation: &Mutation<'a>) -> (&'a [u8], EncodedAction<'a>) {
    match mutation {
        Mutation::Key(operation) => (operation.key, encode_action(&operation.action)),
        Mutation::FlushAll => (&[], EncodedAction { kind: FLUSH_ALL, ..EncodedAction::default() }),
    }
}

fn write_string(string: &[u8], out: &mut Vec<u8>) {
    write_u32(string.len(), out);
    out.extend_from_slice(string);
}

fn write_u32(number: usize, out: &mut Vec<u8>) {
    out.extend_from_slice(&(number as u32).to_le_bytes());
}

// Decoding requests. Each `read_` function advances `input` past what it has read.

/// Decodes consecutive proposals, and returns their contents. Malformed input causes an error,
/// never a panic.
pub(crate) fn decode_proposals(mut input: &[u8]) -> Result<Vec<ProposalContent<'_>>> {
    let mut proposals = Vec::new();

    while !input.is_empty() {
        let mut proposal = read_string(&mut input)?;
        proposals.push(match read_u8(&mut proposal)? {
            REQUESTS => ProposalContent::Requests(decode_requests(proposal)?),
            SCRIPT => ProposalContent::Script(decode_script(proposal)?),
            _ => return Err(corrupt_proposal_error("unknown kind of proposal")),
        });
    }
    Ok(proposals)
}

fn decode_requests(mut input: &[u8]) -> Result<Vec<AtomicRequest<'_>>> {
    let mut requests = vec![read_request(&mut input)?];
    while !input.is_empty() {
        requests.push(read_request(&mut input)?);
    }
    Ok(requests)
}

fn decode_script(mut input: &[u8]) -> Result<ScriptCall<'_>> {
    let database = read_u8(&mut input)?;
    let format = ReplyFormat::from_code(read_u8(&mut input)?);
    let source = read_string(&mut input)?;
    let keys = read_strings(&mut input)?;
    let arguments = read_strings(&mut input)?;

    match format {
        Some(format) if input.is_empty() => {
            Ok(ScriptCall { source, keys, arguments, database, format })
        }
        _ => Err(corrupt_proposal_error("invalid script")),
    }
}

fn read_request<'a>(input: &mut &'a [u8]) -> Result<AtomicRequest<'a>> {
    let flags = read_u8(input)?;
    if flags & !(WANTS_RESULTS | SPARES_OTHER_DATABASES) != 0 {
        return Err(corrupt_proposal_error("unknown flag"));
    }
    let mut request = AtomicRequest {
        wants_results: flags & WANTS_RESULTS != 0,
        spares_other_databases: flags & SPARES_OTHER_DATABASES != 0,
        ..AtomicRequest::default()
    };

    // The counts come from the network, so do not use them to reserve memory.
    let watched_count = read_u32(input)?;
    for _ in 0..watched_count {
        request.watched.push(read_watched_key(input)?);
    }

    let mutation_count = read_u32(input)?;
    for _ in 0..mutation_count {
        request.mutations.push(read_mutation(input)?);
    }

    request.check_length()?;
    Ok(request)
}

fn read_watched_key<'a>(input: &mut &'a [u8]) -> Result<(&'a [u8], Option<Version>)> {
    let header = read_bytes(input, WATCHED_HEADER_BYTES)?;
    let key_len = u32_at(header, 0) as usize;
    let version = Version { time: u64_at(header, 4), origin: u64_at(header, 12) };
    let key = read_bytes(input, key_len)?;

    if version == Version::default() {
        return Ok((key, None));
    }
    Ok((key, Some(version)))
}

fn read_mutation<'a>(input: &mut &'a [u8]) -> Result<Mutation<'a>> {
    let header = read_bytes(input, OPERATION_HEADER_BYTES)?;
    let key_len = u32_at(header, 12) as usize;
    let value_len = u32_at(header, 16) as usize;

    // An oversized record must not get into the log, because no node could decode it again.
    if key_len > KEY_BYTES_MAX || value_len > VALUE_BYTES_MAX {
        return Err(corrupt_proposal_error("key or value too long"));
    }
    let key = read_bytes(input, key_len)?;
    let value = read_bytes(input, value_len)?;

    let encoded = EncodedAction {
        kind: header[0],
        result_kind: header[1],
        condition: header[2],
        expiry_kind: header[3],
        number: u64_at(header, 4) as i64,
        value,
    };

    match decode_action(encoded) {
        Some(action) if !key.is_empty() => Ok(Mutation::Key(Operation { key, action })),
        None if encoded.kind == FLUSH_ALL && key.is_empty() => Ok(Mutation::FlushAll),
        _ => Err(corrupt_proposal_error("invalid operation")),
    }
}

fn read_strings<'a>(input: &mut &'a [u8]) -> Result<Vec<&'a [u8]>> {
    let mut strings = Vec::new();
    for _ in 0..read_u32(input)? {
        strings.push(read_string(input)?);
    }
    Ok(strings)
}

fn read_string<'a>(input: &mut &'a [u8]) -> Result<&'a [u8]> {
    let len = read_u32(input)?;
    read_bytes(input, len)
}

fn read_u8(input: &mut &[u8]) -> Result<u8> {
    Ok(read_bytes(input, 1)?[0])
}

fn read_u32(input: &mut &[u8]) -> Result<usize> {
    let bytes = read_bytes(input, size_of::<u32>())?;
    Ok(u32_at(bytes, 0) as usize)
}

fn read_bytes<'a>(input: &mut &'a [u8], len: usize) -> Result<&'a [u8]> {
    input.split_off(..len).ok_or_else(|| corrupt_proposal_error("truncated proposal"))
}

fn corrupt_proposal_error(reason: &str) -> Error {
    Error::Corrupt(format!("FORWARD: {reason}"))
}

// Encoding and decoding actions. All codes below are part of the wire format.

/// Gives an enum the methods `to_code` and `from_code`, both from one list of codes.
///
/// A decoder needs a catch-all arm for unknown codes, so the compiler cannot tell when it lacks a
/// variant. The leader would then refuse that variant whenever a follower forwards it. With one
/// list for both directions, a variant that is missing fails to compile in `to_code`.
macro_rules! wire_codes {
    ($name:ident { $($variant:ident = $code:literal,)* }) => {
        impl $name {
            fn to_code(self) -> u8 {
                match self {
                    $($name::$variant => $code,)*
                }
            }

            fn from_code(code: u8) -> Option<Self> {
                match code {
                    $($code => Some($name::$variant),)*
                    _ => None,
                }
            }
        }
    };
}

/// The variants of [`Action`], without their fields. Each needs a kind of its own.
#[derive(Clone, Copy)]
enum ActionKind {
    Set,
    Delete,
    SetExpiry,
    IncrBy,
    IncrByFloat,
    Append,
    SetRange,
    Read,
    SkipIfExists,
}

/// The variants of [`Expiry`], without their fields.
#[derive(Clone, Copy)]
enum ExpiryKind {
    Never,
    Keep,
    After,
    At,
}

wire_codes!(ActionKind {
    Set = 0,
    Delete = 1,
    SetExpiry = 2,
    IncrBy = 3,
    IncrByFloat = 4,
    Append = 5,
    SetRange = 6,
    Read = 7,
    SkipIfExists = 8,
});

wire_codes!(ReplyFormat {
    Line = 0,
    Resp2 = 2,
    Resp3 = 3,
});

wire_codes!(ExpiryKind {
    Never = 0,
    Keep = 1,
    After = 2,
    At = 3,
});

wire_codes!(ResultKind {
    OkOrNull = 0,
    Flag = 1,
    OldValue = 2,
    Length = 3,
    Expiry = 4,
});

// The values of `condition` for `SetExpiry`.
wire_codes!(ExpiryCondition {
    Always = 0,
    IfUnset = 1,
    IfSet = 2,
    Later = 3,
    Sooner = 4,
    IfSetAndSooner = 5,
});

// The values of `condition` for `Set` and `Delete`.
const UNCONDITIONAL: u8 = 0;
const SET_IF_ABSENT: u8 = 1;
const SET_IF_PRESENT: u8 = 2;
const DELETE_IF_EQUAL: u8 = 1;

/// The wire fields of an [`Action`]. Those that an action does not use are zero or empty.
#[derive(Clone, Copy, Default)]
struct EncodedAction<'a> {
    kind: u8,
    result_kind: u8,
    condition: u8,
    expiry_kind: u8,
    /// Milliseconds of an expiry, an increment, an offset or a count, depending on `kind`.
    number: i64,
    value: &'a [u8],
}

impl EncodedAction<'_> {
    /// Returns an action of this kind whose other fields are unused.
    #[inline]
    fn new(kind: ActionKind) -> Self {
        EncodedAction { kind: kind.to_code(), ..EncodedAction::default() }
    }

    #[inline]
    fn with_result(self, result_kind: ResultKind) -> Self {
        EncodedAction { result_kind: result_kind.to_code(), ..self }
    }

    #[inline]
    fn with_expiry(self, expiry: Expiry) -> Self {
        let (kind, number) = match expiry {
            Expiry::Never => (ExpiryKind::Never, 0),
            Expiry::Keep => (ExpiryKind::Keep, 0),
            Expiry::After(ms) => (ExpiryKind::After, ms),
            Expiry::At(ms) => (ExpiryKind::At, ms),
        };
        EncodedAction { expiry_kind: kind.to_code(), number, ..self }
    }
}

fn encode_action<'a>(action: &Action<'a>) -> EncodedAction<'a> {
    match *action {
        Action::Set { value, expiry, must_exist, answer } => {
            let condition = match must_exist {
                None => UNCONDITIONAL,
                Some(false) => SET_IF_ABSENT,
                Some(true) => SET_IF_PRESENT,
            };
            EncodedAction { condition, value, ..EncodedAction::new(ActionKind::Set) }
                .with_result(answer)
                .with_expiry(expiry)
        }
        Action::Delete { only: if_equals, answer } => {
            let condition = if if_equals.is_some() { DELETE_IF_EQUAL } else { UNCONDITIONAL };
            let value = if_equals.unwrap_or_default();
            EncodedAction { condition, value, ..EncodedAction::new(ActionKind::Delete) }
                .with_result(answer)
        }
        Action::SetExpiry { expiry, only: condition, answer } => {
            let condition = condition.to_code();
            EncodedAction { condition, ..EncodedAction::new(ActionKind::SetExpiry) }
                .with_result(answer)
                .with_expiry(expiry)
        }
        Action::IncrBy(number) => {
            EncodedAction { number, ..EncodedAction::new(ActionKind::IncrBy) }
        }
        Action::IncrByFloat(value) => {
            EncodedAction { value, ..EncodedAction::new(ActionKind::IncrByFloat) }
        }
        Action::Append(value) => EncodedAction { value, ..EncodedAction::new(ActionKind::Append) },
        Action::SetRange { offset, value } => {
            let number = saturating_i64(offset);
            EncodedAction { number, value, ..EncodedAction::new(ActionKind::SetRange) }
        }
        Action::Read(answer) => EncodedAction::new(ActionKind::Read).with_result(answer),
        Action::SkipIfExists(count) => {
            let number = saturating_i64(count);
            EncodedAction { number, ..EncodedAction::new(ActionKind::SkipIfExists) }
        }
    }
}

/// The inverse of [`encode_action`]. Returns `None` if a field is out of range.
fn decode_action(encoded: EncodedAction<'_>) -> Option<Action<'_>> {
    let EncodedAction { kind, result_kind, condition, expiry_kind, number, value } = encoded;

    let answer = ResultKind::from_code(result_kind)?;
    let expiry = match ExpiryKind::from_code(expiry_kind)? {
        ExpiryKind::Never => Expiry::Never,
        ExpiryKind::Keep => Expiry::Keep,
        ExpiryKind::After => Expiry::After(number),
        ExpiryKind::At => Expiry::At(number),
    };

    // This `match` must not get a catch-all arm, which would hide a kind without a decoder.
    let action = match ActionKind::from_code(kind)? {
        ActionKind::Set => {
            let must_exist = match condition {
                UNCONDITIONAL => None,
                SET_IF_ABSENT => Some(false),
                SET_IF_PRESENT => Some(true),
                _ => return None,
            };
            Action::Set { value, expiry, must_exist, answer }
        }
        ActionKind::Delete => {
            let if_equals = if condition == DELETE_IF_EQUAL { Some(value) } else { None };
            Action::Delete { only: if_equals, answer }
        }
        ActionKind::SetExpiry => {
            let condition = ExpiryCondition::from_code(condition)?;
            Action::SetExpiry { expiry, only: condition, answer }
        }
        ActionKind::IncrBy => Action::IncrBy(number),
        ActionKind::IncrByFloat => Action::IncrByFloat(value),
        ActionKind::Append => Action::Append(value),
        ActionKind::SetRange => {
            // A 64-bit peer forwards offsets that a 32-bit `usize` cannot hold. Such a request must
            // fail like any other that is too large, and not make the whole message corrupt.
            let offset = saturating_usize(u64::try_from(number).ok()?);
            Action::SetRange { offset, value }
        }
        ActionKind::Read => Action::Read(answer),
        ActionKind::SkipIfExists => Action::SkipIfExists(usize::try_from(number).ok()?),
    };
    Some(action)
}

#[cfg(test)]
mod tests;
