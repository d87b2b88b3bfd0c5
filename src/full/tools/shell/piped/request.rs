//! Reads one RESP request of a script, and says what is wrong with it and in which line.
//!
//! A program writes a bulk load, and gives `Zürich` the length 6, because it counts characters and
//! not bytes. The parser of the server would only report a protocol error. The user needs to know
//! which of a million lines is wrong, and that its length is at fault and not its line ends.
//!
//! ```text
//! *3       the number of arguments
//! $3       for each argument, its length in bytes,
//! SET      and then those bytes, which may span lines
//! …
//! ```
//!
//! Every line ends in CR LF. Lines are numbered as in an editor.
//!
//! ## What is left out
//!
//! A count that is too low gives a valid request. `input` notices the arguments that are left over.

use std::io::{BufRead, Read};
use std::mem;

use super::input::InputError;
use crate::base::limits::escape_text;
use crate::base::passwords::REDACTED;
use crate::client::session::OwnedRequest;
use crate::command::{is_secret_command, parse_unsigned, redact_command};
use crate::tools::backup::BackupFault;

const CRLF: &[u8] = b"\r\n";

/// The longest value that Redis accepts.
const ARGUMENT_BYTES_MAX: u64 = 512 * 1024 * 1024;

/// The most memory for one request.
const REQUEST_BYTES_MAX: u64 = 2 * ARGUMENT_BYTES_MAX;

/// This much of a line is read in search of a length. It is more than any number needs.
const HEADER_BYTES_MAX: u64 = 64;

/// Reads the rest of one request.
pub(super) struct RequestReader<'a, R> {
    input: &'a mut R,
    /// The line on which the request begins.
    first_line_number: u64,
    /// The latest line that has been read.
    line_number: u64,
    /// The arguments that have been read.
    request: OwnedRequest,
    /// The memory that those arguments take.
    request_bytes: u64,
}

impl<'a, R: BufRead> RequestReader<'a, R> {
    /// `input` continues after the first line of the request, which has the number `line_number`.
    pub(super) fn new(input: &'a mut R, line_number: u64) -> Self {
        RequestReader {
            input,
            first_line_number: line_number,
            line_number,
            request: Vec::new(),
            request_bytes: 0,
        }
    }

    /// Returns the number of the latest line that has been read.
    pub(super) fn line_number(&self) -> u64 {
        self.line_number
    }

    /// Reads the request whose first line, with its line end, is `first_line`.
    pub(super) fn read(&mut self, first_line: &[u8]) -> Result<OwnedRequest, InputError> {
        let count = self.parse_header(first_line, "a number of arguments, such as *3")?;

        // Do not reserve room for `count` arguments, which may never arrive.
        for _ in 0..count {
            let mut header = Vec::new();
            self.input.take(HEADER_BYTES_MAX).read_until(b'\n', &mut header)?;
            self.line_number += 1;

            if header.first().is_some_and(|&first| first != b'$') {
                return Err(damage(format!(
                    "line {} announces {count} arguments, so line {} should be a length, such as \
                     $5, but is {}",
                    self.first_line_number,
                    self.line_number,
                    self.quote_input(header.trim_ascii_end())
                )));
            }

            let len = self.parse_header(&header, "a length, such as $5")?;
            let argument = self.read_argument(len)?;
            self.request.push(argument);
        }
        Ok(mem::take(&mut self.request))
    }

    /// Quotes the `text` that follows the arguments so far, unless it may contain a password.
    fn quote_input(&self, text: &[u8]) -> String {
        let mut args: Vec<&[u8]> = self.request.iter().map(Vec::as_slice).collect();
        args.push(text);

        if !self.request.is_empty() && is_secret_command(&args) {
            return format!("'{REDACTED}'");
        }
        format!("'{}'", escape_text(redact_command(text)))
    }

    /// Returns the number in the current `line`, which begins with `*` or `$`.
    fn parse_header(&self, line: &[u8], expected: &str) -> Result<u64, InputError> {
        let content_len = line.iter().position(|byte| CRLF.contains(byte)).unwrap_or(line.len());
        let (content, line_end) = line.split_at(content_len);

        let is_cut_off = matches!(line_end, b"" | b"\r") && (line.len() as u64) < HEADER_BYTES_MAX;
        let digits = content.get(1..).unwrap_or_default();
        if is_cut_off && digits.iter().all(u8::is_ascii_digit) {
            return Err(self.truncation("The rest is missing, or its number of arguments is wrong"));
        }

        let Some(number) = parse_unsigned(digits) else {
            let line_number = self.line_number;
            let found = self.quote_input(content);
            return Err(damage(format!("line {line_number} should be {expected}, but is {found}")));
        };
        if line_end != CRLF {
            return Err(self.wrong_line_end());
        }
        Ok(number)
    }

    /// Reads the `len` bytes of an argument, and the line end after them.
    fn read_argument(&mut self, len: u64) -> Result<Vec<u8>, InputError> {
        let header_line = self.line_number;
        self.reserve_memory(len)?;

        // `read_to_end` allocates memory as bytes arrive, and not for the announced length.
        let len_with_crlf = len + CRLF.len() as u64;
        let mut bytes = Vec::new();
        self.input.take(len_with_crlf).read_to_end(&mut bytes)?;
        if (bytes.len() as u64) < len_with_crlf {
            return Err(self.truncation(&format!(
                "The rest or its last CR LF is missing, or the length in line {header_line} is too \
                 large"
            )));
        }

        let (argument, line_end) = bytes.split_at(len as usize);
        self.line_number += 1 + argument.iter().filter(|&&byte| byte == b'\n').count() as u64;

        // The line with the length has ended in CR LF, so the input's line ends are an unlikely
        // cause, even if an LF follows here.
        if line_end != CRLF {
            return Err(damage(format!(
                "the length {len} in line {header_line} does not match the argument that begins \
                 with {}. A length counts bytes, not characters, and leaves out the CR LF that \
                 must follow the argument",
                self.quote_input(&bytes)
            )));
        }

        bytes.truncate(len as usize);
        Ok(bytes)
    }

    /// Fails unless the request may have another argument of `len` bytes.
    fn reserve_memory(&mut self, len: u64) -> Result<(), InputError> {
        if len > ARGUMENT_BYTES_MAX {
            return Err(damage(format!(
                "the length {len} in line {} exceeds the limit of {ARGUMENT_BYTES_MAX} bytes",
                self.line_number
            )));
        }

        // A short argument takes more room in memory than in the input.
        self.request_bytes += len + size_of::<Vec<u8>>() as u64;
        if self.request_bytes > REQUEST_BYTES_MAX {
            return Err(damage(format!(
                "the request in line {} exceeds the limit of {REQUEST_BYTES_MAX} bytes",
                self.first_line_number
            )));
        }
        Ok(())
    }

    fn wrong_line_end(&self) -> InputError {
        damage(format!(
            "line {} does not end in a single CR LF, as RESP requires. If the input is a backup, a \
             terminal (docker exec -t) or an editor may have changed its line ends",
            self.line_number
        ))
    }

    fn truncation(&self, causes: &str) -> InputError {
        let line = self.first_line_number;
        let reason = format!("it ends in the middle of the request in line {line}. {causes}");
        BackupFault::Truncated(reason).into()
    }
}

fn damage(reason: String) -> InputError {
    BackupFault::Damaged(reason).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lengths alone would just fit, but each argument needs a `Vec` too.
    #[test]
    fn the_arguments_of_a_request_share_one_limit() {
        let mut input = &b""[..];
        let mut reader = RequestReader::new(&mut input, 3);
        reader.line_number = 8;

        for len in [ARGUMENT_BYTES_MAX, 1, ARGUMENT_BYTES_MAX - 1_000] {
            reader.reserve_memory(len).unwrap();
        }
        let result = reader.reserve_memory(999);

        let Err(InputError::Backup(BackupFault::Damaged(reason))) = result else {
            panic!("{result:?}");
        };
        assert_eq!(reason, "the request in line 3 exceeds the limit of 1073741824 bytes");
    }

    #[test]
    fn the_search_for_a_length_does_not_read_all_of_a_long_line() {
        let line = [b'x'; 1_000];
        let mut unread = &line[..];

        let result = RequestReader::new(&mut unread, 1).read(b"*1\r\n");

        assert!(result.is_err());
        assert_eq!(line.len() - unread.len(), HEADER_BYTES_MAX as usize);
    }
}
