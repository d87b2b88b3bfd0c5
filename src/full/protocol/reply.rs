//! Encodes replies in the format that the client expects.
//!
//! `GET` finds no value. That one result is `NOT_FOUND` in the line protocol, `$-1` in RESP2 and
//! `_` in RESP3. The [`ReplyEncoder`] hides such differences from the code that executes commands.

use super::ReplyFormat;
use crate::base::error::{Error, Refusal};
use crate::command::operation::OpResult;

/// The length of the longest integer line: a type byte, the 20 characters of `i64::MIN`, and CRLF.
const INTEGER_LINE_BYTES_MAX: usize = 23;

/// Appends encoded replies to a buffer.
pub(crate) struct ReplyEncoder<'a> {
    /// The buffer, which may already contain earlier replies.
    pub out: &'a mut Vec<u8>,
    /// The encoding to use.
    pub format: ReplyFormat,
}

impl ReplyEncoder<'_> {
    /// Writes `OK`.
    #[inline]
    pub fn ok(&mut self) {
        match self.format {
            ReplyFormat::Line => self.simple_string("OK"),
            ReplyFormat::Resp2 | ReplyFormat::Resp3 => self.out.extend_from_slice(b"+OK\r\n"),
        }
    }

    /// Writes a byte string, such as a stored value. `None` stands for a missing value.
    #[inline]
    pub fn value(&mut self, value: Option<&[u8]>) {
        match (self.format, value) {
            (ReplyFormat::Resp2 | ReplyFormat::Resp3, Some(value)) => {
                self.prefixed_integer(b'$', value.len() as i64);
                self.out.extend_from_slice(value);
                self.out.extend_from_slice(b"\r\n");
            }
            (ReplyFormat::Resp2, None) => self.out.extend_from_slice(b"$-1\r\n"),
            (ReplyFormat::Resp3, None) => self.out.extend_from_slice(b"_\r\n"),

            (ReplyFormat::Line, Some(value)) => {
                // The client would take the part after a line break for the next reply.
                let has_line_break = value.iter().any(|byte| matches!(byte, b'\r' | b'\n'));
                let line =
                    if has_line_break { b"ERROR value is not a line, use RESP" } else { value };
                self.out.extend_from_slice(line);
                self.out.push(b'\n');
            }
            (ReplyFormat::Line, None) => self.simple_string("NOT_FOUND"),
        }
    }

    /// Writes an integer.
    pub fn integer(&mut self, number: i64) {
        match self.format {
            ReplyFormat::Line => self.simple_string(&number.to_string()),
            ReplyFormat::Resp2 | ReplyFormat::Resp3 => self.prefixed_integer(b':', number),
        }
    }

    /// Writes an error.
    pub fn error(&mut self, refusal: &Refusal) {
        let Refusal { code, message, .. } = refusal;
        let line = match self.format {
            ReplyFormat::Line => format!("ERROR {message}\n"),
            ReplyFormat::Resp2 | ReplyFormat::Resp3 => {
                format!("-{} {message}\r\n", code.resp_prefix())
            }
        };
        self.out.extend_from_slice(line.as_bytes());
    }

    /// Writes the header of a RESP array. The caller must then write its `len` elements.
    pub fn list(&mut self, len: usize) {
        self.prefixed_integer(b'*', len as i64);
    }

    /// Writes any result.
    pub fn result(&mut self, result: &OpResult) {
        match result {
            OpResult::Ok => self.ok(),
            OpResult::Status(status) => self.simple_string(status),
            OpResult::Integer(number) => self.integer(*number),
            OpResult::Bytes(value) => self.value(Some(value)),
            OpResult::Text(text) => self.write_text(text),
            OpResult::List(elements) => self.write_list(elements),
            OpResult::Map(fields) => self.write_map(fields),

            // Only RESP2 distinguishes a null array from a null string.
            OpResult::NullList if self.format == ReplyFormat::Resp2 => {
                self.out.extend_from_slice(b"*-1\r\n");
            }
            OpResult::Null | OpResult::NullList => self.value(None),

            OpResult::Error(reason) => self.error(&Error::refused(reason).refusal()),
            // This comes from a script, and already starts with its error code.
            OpResult::RawError(line) => {
                self.out.extend_from_slice(format!("-{line}\r\n").as_bytes());
            }
        }
    }

    /// Writes text of several lines, such as the reply to `INFO`.
    fn write_text(&mut self, text: &str) {
        match self.format {
            ReplyFormat::Line => {
                // A blank line ends the reply, so those within the text are left out.
                for line in text.lines() {
                    if !line.is_empty() {
                        self.simple_string(line);
                    }
                }
                self.simple_string("");
            }
            ReplyFormat::Resp2 => self.value(Some(text.as_bytes())),
            ReplyFormat::Resp3 => {
                // This is a *verbatim string*, which starts with the name of its format.
                self.prefixed_integer(b'=', ("txt:".len() + text.len()) as i64);
                self.out.extend_from_slice(b"txt:");
                self.out.extend_from_slice(text.as_bytes());
                self.out.extend_from_slice(b"\r\n");
            }
        }
    }

    /// Writes a whole list. RESP announces its length, and the line protocol ends it with a blank
    /// line.
    fn write_list(&mut self, elements: &[OpResult]) {
        let is_line_protocol = self.format == ReplyFormat::Line;

        if !is_line_protocol {
            self.list(elements.len());
        }
        for element in elements {
            self.result(element);
        }
        if is_line_protocol {
            self.simple_string("");
        }
    }

    /// Writes a map. RESP2 has no maps, and uses an array of alternating names and values.
    fn write_map(&mut self, fields: &[(String, OpResult)]) {
        if self.format == ReplyFormat::Resp3 {
            self.prefixed_integer(b'%', fields.len() as i64);
        } else {
            self.list(2 * fields.len());
        }

        for (name, value) in fields {
            self.value(Some(name.as_bytes()));
            self.result(value);
        }
    }

    /// Writes a string that contains no line break.
    fn simple_string(&mut self, string: &str) {
        if self.format == ReplyFormat::Line {
            self.out.extend_from_slice(string.as_bytes());
            self.out.push(b'\n');
        } else {
            self.out.push(b'+');
            self.out.extend_from_slice(string.as_bytes());
            self.out.extend_from_slice(b"\r\n");
        }
    }

    /// Writes a line such as `$5\r\n`. A `GET` in RESP does this, so the digits are produced
    /// by hand, which is faster than `write!`.
    #[inline(always)]
    fn prefixed_integer(&mut self, type_byte: u8, number: i64) {
        // Division yields the last digit first, so fill the line from its end.
        let mut line = [0; INTEGER_LINE_BYTES_MAX];
        let mut start = line.len() - 2;
        line[start..].copy_from_slice(b"\r\n");

        let mut remaining = number.unsigned_abs();
        loop {
            start -= 1;
            line[start] = b'0' + (remaining % 10) as u8;
            remaining /= 10;
            if remaining == 0 {
                break;
            }
        }

        if number < 0 {
            start -= 1;
            line[start] = b'-';
        }
        start -= 1;
        line[start] = type_byte;

        self.out.extend_from_slice(&line[start..]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_nulls_and_maps_follow_the_resp_version() {
        let map = OpResult::Map(vec![("a".into(), OpResult::Null)]);
        let result = OpResult::List(vec![OpResult::Null, map]);

        for (format, expected) in [
            (ReplyFormat::Resp2, &b"*2\r\n$-1\r\n*2\r\n$1\r\na\r\n$-1\r\n"[..]),
            (ReplyFormat::Resp3, b"*2\r\n_\r\n%1\r\n$1\r\na\r\n_\r\n"),
        ] {
            let mut out = Vec::new();
            ReplyEncoder { out: &mut out, format }.result(&result);
            assert_eq!(out, expected);
        }
    }

    #[test]
    fn integers_are_formatted_as_the_standard_library_does() {
        for number in [0, 1, -1, 9, 10, 12_345, i64::MAX, i64::MIN] {
            let mut out = Vec::new();
            ReplyEncoder { out: &mut out, format: ReplyFormat::Resp2 }.integer(number);
            assert_eq!(out, format!(":{number}\r\n").as_bytes());
        }
    }
}
