//! A script's reply, and its encoding.
//!
//! A script returns `{ double = 1.5 }`. A client that speaks RESP3 gets the double `,1.5`, and any
//! other gets the string `1.5`. No command has such a result, so [`OpResult`] lacks these types.
//!
//! Nothing that a script returns may pass for a second reply, or for a promise of the server.

use crate::base::error::{Code, promises_no_change};
use crate::base::numbers::format_significant;
use crate::command::operation::OpResult;
use crate::protocol::{ReplyEncoder, ReplyFormat};

/// The length of the name of a verbatim string's format, such as `txt`.
const FORMAT_NAME_LEN: usize = 3;

/// The number of significant digits that is enough for any `f64`.
const EXACT_DIGITS: usize = 17;

/// What a script has returned.
#[derive(Debug, PartialEq)]
pub(super) enum ScriptReply {
    /// A single value of a type that commands return too.
    Plain(OpResult),
    /// The number is formatted already, so that the time for that counts towards the budget.
    Double(String),
    BigNumber(String),
    Verbatim {
        format: [u8; FORMAT_NAME_LEN],
        text: Vec<u8>,
    },
    Array(Vec<ScriptReply>),
    Set(Vec<ScriptReply>),
    /// Keys and values alternate.
    Map(Vec<ScriptReply>),
}

impl ScriptReply {
    pub fn status(text: &[u8]) -> Self {
        ScriptReply::Plain(OpResult::Status(to_single_line(text)))
    }

    /// Creates an error whose text begins with its code.
    pub fn error(text: &[u8]) -> Self {
        let mut line = to_single_line(text);

        // Clients repeat a script after such an error, but this one may have written.
        if line.starts_with(Code::ClusterDown.resp_prefix()) && promises_no_change(&line) {
            line.push_str(", according to the script");
        }
        ScriptReply::Plain(OpResult::RawError(line))
    }

    pub fn double(number: f64) -> Self {
        ScriptReply::Double(format_double(number))
    }

    pub fn big_number(digits: &[u8]) -> Self {
        ScriptReply::BigNumber(to_single_line(digits))
    }

    /// As in Redis, the name of the format is cut or padded to its fixed length.
    pub fn verbatim(format_name: &[u8], text: Vec<u8>) -> Self {
        let format = std::array::from_fn(|index| format_name.get(index).copied().unwrap_or(b' '));
        ScriptReply::Verbatim { format, text }
    }

    /// Writes the reply. In RESP2, strings and arrays stand in for the types that it lacks.
    pub fn encode(&self, encoder: &mut ReplyEncoder) {
        let is_resp3 = encoder.format == ReplyFormat::Resp3;

        match self {
            ScriptReply::Plain(result) => encoder.result(result),
            ScriptReply::Double(digits) => encode_number(',', digits, encoder),
            ScriptReply::BigNumber(digits) => encode_number('(', digits, encoder),
            ScriptReply::Verbatim { format, text } if is_resp3 => {
                let header = format!("={}\r\n", FORMAT_NAME_LEN + ":".len() + text.len());
                encoder.out.extend([header.as_bytes(), format, b":", text, b"\r\n"].concat());
            }
            ScriptReply::Verbatim { text, .. } => encoder.value(Some(text)),
            ScriptReply::Set(members) if is_resp3 => {
                encode_aggregate('~', members.len(), members, encoder);
            }
            ScriptReply::Map(elements) if is_resp3 => {
                encode_aggregate('%', elements.len() / 2, elements, encoder);
            }
            ScriptReply::Array(elements)
            | ScriptReply::Set(elements)
            | ScriptReply::Map(elements) => {
                encode_aggregate('*', elements.len(), elements, encoder);
            }
        }
    }
}

fn encode_number(resp3_type: char, text: &str, encoder: &mut ReplyEncoder) {
    if encoder.format == ReplyFormat::Resp3 {
        encoder.out.extend(format!("{resp3_type}{text}\r\n").into_bytes());
    } else {
        encoder.value(Some(text.as_bytes()));
    }
}

fn encode_aggregate(
    resp_type: char,
    len: usize,
    elements: &[ScriptReply],
    encoder: &mut ReplyEncoder,
) {
    encoder.out.extend(format!("{resp_type}{len}\r\n").into_bytes());
    for element in elements {
        element.encode(encoder);
    }
}

/// Formats a number exactly, but without the needless digits of `0.10000000000000001`.
fn format_double(number: f64) -> String {
    for digits in f64::DIGITS as usize..EXACT_DIGITS {
        let text = format_significant(number, digits);
        if text.parse() == Ok(number) {
            return text;
        }
    }
    format_significant(number, EXACT_DIGITS)
}

/// RESP ends a status, an error or a number at the first line break, so a client would read the
/// remaining text as the reply to its next request.
fn to_single_line(text: &[u8]) -> String {
    String::from_utf8_lossy(text).trim_end().replace(['\r', '\n'], " ")
}
