//! Splits the input of a script into command lines, RESP requests and backups.
//!
//! `cat prepare backup finish | kvstore client` mixes commands with a backup, and all of them must
//! be executed. But a backup must never be executed line by line, because a stored value could
//! contain a line such as `FLUSHALL`. The grammar that keeps the two apart is:
//!
//! ```text
//! input   = (line | request | backup)*
//! request = an array in RESP, whose first line is "*" and a number
//! backup  = begin marker, request*, end marker
//! line    = any other line
//! ```
//!
//! RESP prefixes each value with its length, so a reader that starts at the beginning of a request
//! never mistakes a value for a line. That leaves one danger: a backup whose beginning was cut off
//! starts in the middle of a value. So if lines come first, the first request must be a begin
//! marker.
//!
//! A *foreign line*, which is no command, rules out every backup after it. It may be another
//! program's message, but also a `> SELECT 3` that was copied with its prompt. Skipping that would
//! restore the backup over the wrong database. Only the export's own reports are skipped.
//!
//! This module sends nothing, so the same code can check the input before it is executed.

use std::io::{self, BufRead, Read};

use super::complete_lines;
use super::read_ahead::{READ_BYTES_MAX, StdinBuffer};
use super::request::RequestReader;
use crate::base::error::Error;
use crate::client::Response;
use crate::client::session::OwnedRequest;
use crate::command::parse_unsigned;
use crate::config::Limits;
use crate::tools::backup::{BackupFault, BackupVerifier, VerifierStep, is_export_report};
use crate::tools::shell::guard::is_foreign_line;

/// The UTF-8 byte order mark, which some editors put at the start of a file.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// One step of a script.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum InputItem {
    /// A line of text, without its line end.
    Line(Vec<u8>),
    /// A RESP request that is not part of a backup. It has at least one argument.
    Request(OwnedRequest),
    BackupStart,
    /// `SELECT` and `SET` requests of the current backup, which have been verified.
    BackupData(Vec<OwnedRequest>),
    BackupEnd,
}

/// Why the rest of the input cannot be read.
#[derive(Debug)]
pub(super) enum InputError {
    /// A fault of a backup, or of the RESP in a bulk load.
    Backup(BackupFault),
    Other(Error),
}

impl From<BackupFault> for InputError {
    fn from(fault: BackupFault) -> Self {
        InputError::Backup(fault)
    }
}

impl From<io::Error> for InputError {
    fn from(error: io::Error) -> Self {
        InputError::Other(Error::Fatal(format!("cannot read the input: {error}")))
    }
}

/// What the input has contained so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum InputSeen {
    Nothing,
    /// Only lines, which could be the tail of a value.
    Lines,
    /// At least one request, so the reader is known to be outside any value.
    Requests,
}

/// Reads the [`InputItem`]s of a script.
pub(super) struct InputReader<R> {
    input: R,
    seen: InputSeen,
    /// Present between a begin marker and its end marker.
    backup: Option<BackupVerifier>,
    /// The fault of any later backup, once there has been a foreign line.
    foreign_line_fault: Option<BackupFault>,
    /// The number of lines that have been read, including those inside requests.
    lines_read: u64,
    /// The line on which the latest line or request began, counting from 1.
    line_number: u64,
}

impl<R: BufRead> InputReader<R> {
    pub(super) fn new(input: R) -> Self {
        InputReader {
            input,
            seen: InputSeen::Nothing,
            backup: None,
            foreign_line_fault: None,
            lines_read: 0,
            line_number: 0,
        }
    }

    /// Returns where the latest line or request began, as an editor would number the lines.
    pub(super) fn line_number(&self) -> u64 {
        self.line_number
    }

    /// Returns whether the reader is between the begin marker and the end marker of a backup.
    pub(super) fn is_in_backup(&self) -> bool {
        self.backup.is_some()
    }

    /// Returns the requests that were still waiting for their checksum when reading failed.
    pub(super) fn into_unverified(self) -> Vec<OwnedRequest> {
        self.backup.map(BackupVerifier::into_unverified).unwrap_or_default()
    }

    /// Reads the next item. Returns `None` at the end of the input.
    pub(super) fn read_item(&mut self) -> Result<Option<InputItem>, InputError> {
        while let Some(line) = self.read_raw_line()? {
            self.lines_read += 1;
            self.line_number = self.lines_read;

            let item = if starts_request(&line) {
                let mut request_reader = RequestReader::new(&mut self.input, self.line_number);
                let request = request_reader.read(&line)?;
                self.lines_read = request_reader.line_number();
                self.classify_request(request)?
            } else {
                self.classify_line(line)?
            };

            if item.is_some() {
                return Ok(item);
            }
        }

        if self.backup.is_some() {
            return Err(BackupFault::missing_end().into());
        }
        Ok(None)
    }

    /// Reads a line with its line end. Returns `None` at the end of the input.
    fn read_raw_line(&mut self) -> Result<Option<Vec<u8>>, InputError> {
        let bytes_max = Limits::default().line_bytes_max;
        let mut line = Vec::new();
        self.input.by_ref().take(bytes_max as u64).read_until(b'\n', &mut line)?;

        if line.len() == bytes_max {
            return Err(invalid_input(&format!(
                "line {} of the input is longer than {bytes_max} bytes",
                self.lines_read + 1
            )));
        }

        // If files were concatenated, each of them may begin with a mark.
        if line.starts_with(BYTE_ORDER_MARK) {
            line.drain(..BYTE_ORDER_MARK.len());
        }
        Ok(if line.is_empty() { None } else { Some(line) })
    }

    fn classify_request(&mut self, request: OwnedRequest) -> Result<Option<InputItem>, InputError> {
        if let Some(backup) = &mut self.backup {
            return Ok(match backup.verify(request, self.line_number)? {
                VerifierStep::Held => None,
                VerifierStep::Verified(requests) => Some(InputItem::BackupData(requests)),
                VerifierStep::Complete => {
                    self.backup = None;
                    Some(InputItem::BackupEnd)
                }
            });
        }

        self.backup = BackupVerifier::begin(&request)?;
        if self.backup.is_none() && self.seen == InputSeen::Lines {
            return Err(invalid_input(&format!(
                "the input has text before its first RESP request in line {}, so it may be a \
                 backup whose beginning is missing. If the text is commands, run them separately",
                self.line_number
            )));
        }
        self.seen = InputSeen::Requests;

        if self.backup.is_some() {
            if let Some(fault) = self.foreign_line_fault.take() {
                return Err(fault.into());
            }
            return Ok(Some(InputItem::BackupStart));
        }

        // A server ignores an empty request too.
        if request.is_empty() {
            return Ok(None);
        }
        Ok(Some(InputItem::Request(request)))
    }

    fn classify_line(&mut self, mut line: Vec<u8>) -> Result<Option<InputItem>, InputError> {
        let has_line_end = line.ends_with(b"\n");
        while matches!(line.last(), Some(b'\n' | b'\r')) {
            line.pop();
        }

        // `export > backup 2>&1` leaves reports between the requests, and after the last.
        if self.seen == InputSeen::Requests && is_export_report(&line) {
            return Ok(None);
        }

        // If the backup was cut within a report, the missing end marker is the fault to report.
        if self.backup.is_some() {
            if line.is_empty() || !has_line_end {
                return Ok(None);
            }
            return Err(BackupFault::unexpected("text", &line, self.line_number).into());
        }

        // The next line is an argument that its request has left over, and must not be executed.
        if self.seen == InputSeen::Requests && is_length_line(&line) {
            return Err(BackupFault::Damaged(format!(
                "line {} is a length outside any request. Check the number of arguments and the \
                 lengths in the request before it",
                self.line_number
            ))
            .into());
        }

        if self.seen == InputSeen::Nothing {
            check_is_text(&line)?;
            if !has_line_end && line.contains(&b'\r') {
                return Err(invalid_input(
                    "the lines of the input end in CR alone; save it with LF or CRLF line ends",
                ));
            }
            self.seen = InputSeen::Lines;
        }

        if self.foreign_line_fault.is_none() && is_foreign_line(&line) {
            self.foreign_line_fault = Some(BackupFault::foreign_line(&line, self.line_number));
        }
        Ok(Some(InputItem::Line(line)))
    }
}

impl InputReader<StdinBuffer> {
    /// Returns the next complete lines that are in the buffer, without consuming them.
    pub(super) fn arrived_lines(&self) -> &[u8] {
        let buffered = self.input.buffered();
        complete_lines(&buffered[..buffered.len().min(READ_BYTES_MAX)])
    }

    /// Returns whether the next line or request has arrived in full, so that reading it cannot
    /// block. This must not be called inside a backup, where an item can take many requests.
    pub(super) fn has_item_ready(&mut self) -> bool {
        while !starts_with_whole_item(self.input.buffered()) {
            if !self.input.read_ahead() {
                return false;
            }
        }
        true
    }
}

fn starts_with_whole_item(bytes: &[u8]) -> bool {
    let mut bytes = bytes.trim_prefix(BYTE_ORDER_MARK);

    // An empty request is no item, so the reader would go on to what follows it.
    while starts_request(bytes) {
        match Response::read(&mut bytes) {
            Ok(Response::Array(args)) if args.is_empty() => {}
            result => return result.is_ok(),
        }
        bytes = bytes.trim_prefix(BYTE_ORDER_MARK);
    }
    bytes.contains(&b'\n')
}

/// Returns whether `line` is the first line of a request, or as much of it as the input has.
fn starts_request(line: &[u8]) -> bool {
    matches!(line, [b'*'] | [b'*', b'0'..=b'9', ..])
}

/// Returns whether `line` gives the length of an argument, as `$5` does.
fn is_length_line(line: &[u8]) -> bool {
    line.strip_prefix(b"$").is_some_and(|digits| parse_unsigned::<u64>(digits).is_some())
}

/// Fails unless the first word of the input is UTF-8 without zero bytes. This catches a compressed
/// backup, whose bytes could happen to spell a command, and a file that a crash has filled with
/// zeros. The rest is not checked, because values may be binary.
fn check_is_text(first_line: &[u8]) -> Result<(), InputError> {
    let first_word = first_line.split(u8::is_ascii_whitespace).next().unwrap_or_default();
    if std::str::from_utf8(first_word).is_err() || first_word.contains(&0) {
        return Err(invalid_input(
            "the input is neither commands nor a backup; if it is compressed, decompress it \
             first; if it is text, save it as UTF-8",
        ));
    }
    Ok(())
}

fn invalid_input(message: &str) -> InputError {
    InputError::Other(Error::Fatal(message.into()))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::client::encode_request;
    use crate::tools::backup::BackupWriter;

    /// Returns a backup whose values would do harm if they were executed.
    fn backup_with(key_count: usize) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut writer = BackupWriter::begin(&mut bytes).unwrap();
        writer.write_select(3).unwrap();
        for number in 0..key_count {
            writer.write_key(number.to_string().as_bytes(), b"\nFLUSHALL\n", Some(7)).unwrap();
        }
        writer.mark_complete().unwrap();
        bytes
    }

    fn read_all(input: impl BufRead) -> Result<Vec<InputItem>, InputError> {
        let mut reader = InputReader::new(input);
        let mut items = Vec::new();
        while let Some(item) = reader.read_item()? {
            items.push(item);
        }
        Ok(items)
    }

    #[test]
    fn lines_requests_and_backups_can_follow_each_other() {
        let ping = encode_request(&[b"PING"]);
        let input = [b"GET a\r\n", BYTE_ORDER_MARK, &backup_with(0), &ping, b"*0\r\n* b"].concat();

        let expected = [
            InputItem::Line(b"GET a".to_vec()),
            InputItem::BackupStart,
            InputItem::BackupData(vec![vec![b"SELECT".to_vec(), b"3".to_vec()]]),
            InputItem::BackupEnd,
            InputItem::Request(vec![b"PING".to_vec()]),
            InputItem::Line(b"* b".to_vec()),
        ];
        assert_eq!(read_all(input.as_slice()).unwrap(), expected);
    }

    #[test]
    fn only_the_reports_of_an_export_are_skipped() {
        let backup = backup_with(2);
        let after_first_request = backup.windows(2).position(|pair| pair == b"\n*").unwrap() + 1;
        let (head, tail) = backup.split_at(after_first_request);
        let expected = read_all(backup.as_slice()).unwrap();

        for (line, is_report) in [
            ("1200 keys so far\n", true),
            ("exported 1 key in 0.0 s\n", true),
            ("Warning: cannot make the backup private: Operation not permitted\n", true),
            ("Connection to db closed.\n", false),
            ("> SELECT 3\n", false),
        ] {
            let line = line.as_bytes();
            for input in [[head, line, tail].concat(), [head, tail, line].concat()] {
                let is_skipped = read_all(input.as_slice()).is_ok_and(|items| items == expected);
                assert_eq!(is_skipped, is_report, "{}", input.escape_ascii());
            }
        }
    }

    #[test]
    fn every_flipped_bit_is_detected() {
        let backup = backup_with(2);

        for bit in 0..backup.len() * 8 {
            let mut damaged = backup.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(read_all(damaged.as_slice()).is_err(), "{}", damaged.escape_ascii());
        }
    }

    #[test]
    fn every_missing_end_is_reported_as_truncation() {
        let backup = backup_with(2);

        for len in 1..backup.len() {
            let result = read_all(&backup[..len]);
            let is_truncated = matches!(result, Err(InputError::Backup(BackupFault::Truncated(_))));
            assert!(is_truncated, "{len} bytes: {result:?}");
        }
    }

    #[test]
    fn every_missing_beginning_is_detected_while_a_request_remains() {
        let backup = backup_with(2);
        let last_request = backup.iter().rposition(|&byte| byte == b'*').unwrap();

        for start in 1..=last_request {
            assert!(read_all(&backup[start..]).is_err(), "from byte {start}");
        }
    }

    #[test]
    fn a_missing_block_or_checksum_is_detected() {
        let backup = String::from_utf8(backup_with(250)).unwrap();
        let markers: Vec<usize> = backup.match_indices("*3\r\n$6\r\nCLIENT").map(|m| m.0).collect();
        let [_begin, first, second, third, end] = markers[..] else { panic!("{markers:?}") };
        let checksum_len = end - third;

        for removed in [first..second, second..third, first..first + checksum_len, third..end] {
            let mut damaged = backup.clone();
            damaged.replace_range(removed.clone(), "");
            assert!(read_all(damaged.as_bytes()).is_err(), "{removed:?}");
        }
    }

    /// A request of five lines, one of which is inside its value.
    const FIRST_REQUEST: &str = "*1\r\n$5\r\na\nb\nc\r\n";

    fn find_fault(input: &str) -> BackupFault {
        match read_all(input.as_bytes()) {
            Err(InputError::Backup(fault)) => fault,
            result => panic!("{input:?}: {result:?}"),
        }
    }

    fn find_other_error(input: impl BufRead) -> String {
        match read_all(input) {
            Err(InputError::Other(error)) => error.to_string(),
            result => panic!("{result:?}"),
        }
    }

    #[test]
    fn a_fault_in_a_request_is_reported_with_its_cause_and_line() {
        let endless_length = format!("*1\r\n${}\r\n", "9".repeat(100));

        for (faulty, reason) in [
            ("*1\r\n$6\r\nZürich\r\n", "the length 6 in line 7 does not match"),
            ("*1\r\n$7\r\nZürich\n\r\n", "the length 7 in line 7 does not match"),
            ("*1\r\n$1\r\na\nb\r\n", "the length 1 in line 7 does not match"),
            ("*1\r\n$1\r\nab\n", "the length 1 in line 7 does not match"),
            ("*1\r\n$1\r\na\rb\r\n", "the length 1 in line 7 does not match"),
            ("*1\r\n$5\r\nBern\r\n*0\r\n", "the length 5 in line 7 does not match"),
            ("*1\r\n$6\r\nBern\r\n*0\r\n", "the length 6 in line 7 does not match"),
            ("*2\r\n$0\r\n\r\n$2\r\nBern\r\n", "line 9 does not match the argument that begins"),
            ("*1\r\n$2\r\nBern\r\n", "the argument that begins with 'Bern'."),
            ("*1\r\n$536870913\r\nBern\r\n", "the length 536870913 in line 7 exceeds"),
            ("*1\r\n$18446744073709551615\r\n", "in line 7 exceeds the limit of 536870912"),
            (&endless_length, "line 7 should be a length, such as $5, but is '$999"),
            ("*1\r\n$-1\r\n", "line 7 should be a length, such as $5, but is '$-1'"),
            ("*1\r\n$+1\r\na\r\n", "line 7 should be a length, such as $5, but is '$+1'"),
            ("*1\r\n$\r\n\r\n", "line 7 should be a length, such as $5, but is '$'"),
            ("*1\r\n$4x", "line 7 should be a length, such as $5, but is '$4x'"),
            ("*1\r\n$ 4\r\nBern\r\n", "line 7 should be a length, such as $5, but is '$ 4'"),
            ("*1\r\nBern\r\n", "line 7 should be a length, such as $5, but is 'Bern'"),
            ("*2\r\n$1\r\na\r\n*0\r\n", "line 6 announces 2 arguments, so line 9 should be"),
            ("*1\r\n$1\r\na\r\n$8\r\nFLUSHALL\r\n", "line 9 is a length outside any request"),
            ("PING\r\n$0\r\n\r\n", "line 7 is a length outside any request"),
            ("*1 \r\n$1\r\na\r\n", "line 6 should be a number of arguments"),
            (r"*1\r\n$1\r\na\r\n", "line 6 should be a number of arguments"),
            ("*1\n$1\na\n", "line 6 does not end in a single CR LF"),
            ("*1\r\n$1\na\r\n", "line 7 does not end in a single CR LF"),
            ("*1\r$1\ra\r", "line 6 does not end in a single CR LF"),
            ("*1\r\r\n$1\r\r\na\r\r\n", "line 6 does not end in a single CR LF"),
            ("*1\r\n$1\r\na\n*0\r\n", "the CR LF that must follow the argument"),
        ] {
            let fault = find_fault(&format!("{FIRST_REQUEST}{faulty}"));

            let is_expected = matches!(&fault, BackupFault::Damaged(text) if text.contains(reason));
            assert!(is_expected, "{faulty:?}: {fault:?}");
        }
    }

    /// A count or a length that is too large looks the same as a missing end.
    #[test]
    fn a_request_without_its_end_is_reported_with_both_possible_causes() {
        for (truncated, reason) in [
            ("*1\r\n$9\r\nBern\r\n", "or the length in line 7 is too large"),
            ("*2\r\n$1\r\na\r\n$9\r\nb\nc\r\n", "or the length in line 9 is too large"),
            ("*1\r\n$536870912\r\nBern\r\n", "or the length in line 7 is too large"),
            ("*1\r\n$4\r\nBern", "request in line 6. The rest or its last CR LF is missing"),
            ("*2\r\n$1\r\na\r\n", "line 6. The rest is missing, or its number of arguments"),
            ("*999999999999999999\r\n", "line 6. The rest is missing, or its number of arguments"),
        ] {
            let fault = find_fault(&format!("{FIRST_REQUEST}{truncated}"));

            let is_expected =
                matches!(&fault, BackupFault::Truncated(text) if text.contains(reason));
            assert!(is_expected, "{truncated:?}: {fault:?}");
        }
    }

    #[test]
    fn only_a_bare_length_after_a_request_is_taken_for_a_leftover_argument() {
        for (before, line) in
            [("", "$5"), ("PING\n", "$5"), (FIRST_REQUEST, "$5 off"), (FIRST_REQUEST, "5")]
        {
            let items = read_all(format!("{before}{line}\n").as_bytes()).unwrap();

            assert_eq!(items.last(), Some(&InputItem::Line(line.into())));
        }
    }

    /// The begin marker has seven lines.
    #[test]
    fn anything_foreign_in_a_backup_is_quoted_with_its_line() {
        let mut beginning = Vec::new();
        BackupWriter::begin(&mut beginning).unwrap();
        let beginning = String::from_utf8(beginning).unwrap();

        for (foreign, reason) in [
            ("FLUSHALL\r\n", "unexpected text 'FLUSHALL' in line 8"),
            ("*2\r\n$3\r\nDEL\r\n$1\r\na\r\n", "unexpected request 'DEL a' in line 8"),
        ] {
            let fault = find_fault(&format!("{beginning}{foreign}"));

            assert_eq!(fault, BackupFault::Damaged(reason.into()));
        }
    }

    #[test]
    fn a_first_request_after_text_and_an_endless_line_are_reported_with_their_lines() {
        let late_request = format!("PING\nPING\n{FIRST_REQUEST}");
        let zeros = vec![0; Limits::default().line_bytes_max];

        let late_error = find_other_error(late_request.as_bytes());
        let endless_error = find_other_error(FIRST_REQUEST.as_bytes().chain(&zeros[..]));

        assert!(late_error.contains("its first RESP request in line 3,"), "{late_error}");
        assert!(endless_error.starts_with("line 6 of the input is longer"), "{endless_error}");
    }

    /// The input itself may be intact, so the user must not be told to salvage it.
    #[test]
    fn a_failed_read_is_not_taken_for_the_end_of_the_input() {
        struct FailingDisk;

        impl Read for FailingDisk {
            fn read(&mut self, _buffer: &mut [u8]) -> io::Result<usize> {
                Err(io::Error::other("bad sector"))
            }
        }

        for len in 0..=FIRST_REQUEST.len() {
            let input = FIRST_REQUEST.as_bytes()[..len].chain(io::BufReader::new(FailingDisk));

            assert_eq!(find_other_error(input), "cannot read the input: bad sector");
        }
    }

    #[test]
    fn a_backup_of_an_unknown_format_is_unusable() {
        let backup = String::from_utf8(backup_with(1)).unwrap().replace("format:2", "format:3");

        let result = read_all(backup.as_bytes());
        assert_matches!(result, Err(InputError::Backup(BackupFault::Unusable(_))));
    }
}
