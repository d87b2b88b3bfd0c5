//! Properties of both request parsers: the result does not depend on how the input is split, no
//! input causes a panic, and time and memory are proportional to the bytes received.
//!
//! TCP delivers a stream of bytes, so a request may arrive in any number of reads.

use std::time::Duration;

use kvstore::config::Limits;
use kvstore::error::Result;
use kvstore::internals::command::{DataCommand, ParsedCommand};
use kvstore::internals::protocol::{self, Protocol, encode_request, line, resp};
use proptest::collection::vec;
use proptest::prelude::{ProptestConfig, Strategy, any};
use proptest::sample::{Index, select};
use proptest::{prop_assert, prop_assert_eq, prop_oneof, proptest};

use crate::common::measure_processor_time;

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 500,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn valid_requests_are_parsed_when_split_at_any_position(bytes in valid_requests()) {
        let limits = Limits::default();

        let expected = parse_pieces([bytes.as_slice()], &limits);
        prop_assert!(!expected.is_empty());
        for request in &expected {
            let is_write = request.starts_with("multi") || request.starts_with("single");
            prop_assert!(is_write, "{request}");
        }

        for cut in 0..=bytes.len() {
            let (before, after) = bytes.split_at(cut);
            prop_assert_eq!(&parse_pieces([before, after], &limits), &expected);

            // If the second piece never arrives, the request that was cut off is not executed.
            let parsed = parse_pieces([before], &limits);
            if !after.is_empty() {
                prop_assert!(parsed.len() < expected.len(), "cut at {cut}");
            }
            prop_assert_eq!(&parsed[..], &expected[..parsed.len()]);
        }
    }

    #[test]
    fn requests_are_the_same_however_the_bytes_are_split(
        bytes in request_like_bytes(),
        cuts in vec(any::<Index>(), 0..6),
    ) {
        // These limits are small enough for random input to reach them.
        let limits = Limits {
            line_bytes_max: 60,
            request_elements_max: 5,
            request_bytes_max: 120,
            ..Limits::default()
        };

        let expected = parse_pieces([bytes.as_slice()], &limits);

        prop_assert_eq!(&parse_pieces(bytes.chunks(1), &limits), &expected, "byte by byte");
        let pieces = split_at_cuts(&bytes, &cuts);
        prop_assert_eq!(&parse_pieces(pieces, &limits), &expected, "in pieces");
    }

    #[test]
    fn memory_use_is_proportional_to_the_bytes_received(bytes in request_like_bytes()) {
        const FIXED_BYTES_MAX: u64 = 200;
        const BYTES_PER_INPUT_BYTE_MAX: u64 = 16;

        let limits = Limits::default();

        let allocations = allocation_counter::measure(|| {
            let _ = resp::Parser::default().parse(&bytes, &limits);
        });

        let used = allocations.bytes_max;
        let allowed = FIXED_BYTES_MAX + BYTES_PER_INPUT_BYTE_MAX * bytes.len() as u64;
        prop_assert!(used <= allowed, "{used} bytes were used, but only {allowed} are allowed");
    }
}

/// A client could otherwise make the server allocate 64 MiB by sending some twenty bytes.
#[test]
fn announced_lengths_allocate_nothing() {
    // The parser may record where the arguments so far are.
    const ALLOCATED_BYTES_MAX: u64 = 256;

    let limits = Limits::default();

    for partial_request in [
        "*1048576\r\n",
        "*1048576\r\n$67108864\r\n",
        "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$67108864\r\nabc",
    ] {
        let allocations = allocation_counter::measure(|| {
            let request_len = resp::Parser::default().parse(partial_request.as_bytes(), &limits);
            assert_eq!(request_len.unwrap(), None);
        });

        let used = allocations.bytes_max;
        assert!(used < ALLOCATED_BYTES_MAX, "{used} bytes for {partial_request:?}");
    }
}

/// A parser must continue where it stopped. One that started over after each read would need
/// billions of steps for these requests.
#[test]
fn many_small_reads_do_not_take_quadratic_time() {
    let limits = Limits::default();
    let mut array = b"*10001\r\n$3\r\nDEL\r\n".to_vec();
    for number in 0..10_000 {
        array.extend_from_slice(format!("$7\r\nkey{number:04}\r\n").as_bytes());
    }
    let partial_line = format!("PUT k {}", "v".repeat(1_000_000)).into_bytes();

    let elapsed = measure_processor_time(|| {
        // The array arrives byte by byte.
        let mut resp_parser = resp::Parser::default();
        for len in 1..array.len() {
            let request_len = resp_parser.parse(&array[..len], &limits).unwrap();
            assert_eq!(request_len, None);
        }
        let request_len = resp_parser.parse(&array, &limits).unwrap();
        assert_eq!(request_len, Some(array.len()));

        // The line arrives in pieces of 100 bytes.
        let mut line_parser = line::Parser::default();
        for len in (1..partial_line.len()).step_by(100) {
            let line_len = line_parser.find_line(&partial_line[..len], &limits).unwrap();
            assert_eq!(line_len, None);
        }
    });

    assert!(elapsed < Duration::from_secs(20), "{elapsed:?}");
}

/// Generates one to four valid writes, either all in RESP or all as lines.
fn valid_requests() -> impl Strategy<Value = Vec<u8>> {
    let key = vec(any::<u8>(), 1..12);
    let resp_request = vec(key, 1..4).prop_map(|keys| {
        let mut args: Vec<&[u8]> = vec![b"DEL"];
        args.extend(keys.iter().map(Vec::as_slice));
        encode_request(&args)
    });
    let line_request = "PUT [a-z]{1,9} [a-z]{1,9}\r?\n".prop_map(String::into_bytes);

    prop_oneof![
        vec(resp_request, 1..5).prop_map(|requests| requests.concat()),
        vec(line_request, 1..5).prop_map(|requests| requests.concat()),
    ]
}

/// Generates bytes that look like requests often enough to get deep into the parsers.
fn request_like_bytes() -> impl Strategy<Value = Vec<u8>> {
    let fragment = prop_oneof![
        4 => select(vec![
            "*1\r\n", "*2\r\n", "*3\r\n", "*0\r\n", "*-1\r\n", "*6\r\n", "$3\r\n", "$1\r\n",
            "$0\r\n", "$-1\r\n", "$x\r\n", "GET", "SET", "PUT ", "GET ", "DEL ", "k", " ", "\r\n",
            "\n", "\r", "\0", "*", "$", "MSET", "$4\r\nMSET\r\n", "$1\r\nk\r\n", "HTTP/1.1",
            "HELLO 3",
        ]).prop_map(|text| text.as_bytes().to_vec()),
        1 => vec(any::<u8>(), 0..6),
    ];
    vec(fragment, 0..24).prop_map(|fragments| fragments.concat())
}

/// Splits `bytes` at these random positions. Some pieces may be empty.
fn split_at_cuts<'a>(bytes: &'a [u8], cuts: &[Index]) -> Vec<&'a [u8]> {
    let mut positions: Vec<usize> = cuts.iter().map(|cut| cut.index(bytes.len() + 1)).collect();
    positions.extend([0, bytes.len()]);
    positions.sort_unstable();

    positions.windows(2).map(|pair| &bytes[pair[0]..pair[1]]).collect()
}

/// Parses input that arrives in these pieces. Returns a description of each request, followed by
/// the error that would close the connection, if there is one.
fn parse_pieces<'a>(pieces: impl IntoIterator<Item = &'a [u8]>, limits: &Limits) -> Vec<String> {
    let mut reader = RequestReader::default();
    for piece in pieces {
        if let Err(error) = reader.receive(piece, limits) {
            reader.descriptions.push(format!("closed: {error}"));
            break;
        }
    }
    reader.descriptions
}

/// Drives the parsers as a connection does, but describes the requests instead of executing them.
#[derive(Default)]
struct RequestReader {
    unread: Vec<u8>,
    protocol: Option<Protocol>,
    line_parser: line::Parser,
    resp_parser: resp::Parser,
    descriptions: Vec<String>,
}

impl RequestReader {
    /// Appends `piece` to the unread bytes, and parses every request that is now complete.
    fn receive(&mut self, piece: &[u8], limits: &Limits) -> Result<()> {
        self.unread.extend_from_slice(piece);

        if self.protocol.is_none() {
            let blank_len = protocol::leading_blank_len(&self.unread);
            self.unread.drain(..blank_len);
            self.protocol = protocol::detect(&self.unread)?;
        }

        loop {
            let request_len = match self.protocol {
                Some(Protocol::Resp) => self.parse_resp(limits)?,
                Some(_) => self.parse_line(limits)?,
                None => None,
            };
            let Some(request_len) = request_len else { return Ok(()) };
            self.unread.drain(..request_len);
        }
    }

    /// Describes the next RESP request, and returns its length. Returns `None` if it is incomplete.
    fn parse_resp(&mut self, limits: &Limits) -> Result<Option<usize>> {
        let Some(len) = self.resp_parser.parse(&self.unread, limits)? else { return Ok(None) };

        // Blank lines and empty arrays are not requests.
        let args = self.resp_parser.args(&self.unread);
        if !args.is_empty() {
            self.descriptions.push(describe(ParsedCommand::parse(args)));
        }
        Ok(Some(len))
    }

    /// Describes the next line, and returns its length. Returns `None` if it is incomplete.
    fn parse_line(&mut self, limits: &Limits) -> Result<Option<usize>> {
        let Some(len) = self.line_parser.find_line(&self.unread, limits)? else { return Ok(None) };

        let line = line::strip_line_ending(&self.unread[..len]);
        self.descriptions.push(describe(self.line_parser.parse(line, limits)));
        Ok(Some(len))
    }
}

/// Describes a request in a way that does not depend on what else is in the read buffer.
fn describe(command: Result<ParsedCommand>) -> String {
    match command {
        Ok(ParsedCommand::Data(DataCommand::Get { key })) => format!("get {key:?}"),
        Ok(ParsedCommand::Data(DataCommand::Single(operation))) => format!("single {operation:?}"),
        Ok(ParsedCommand::Data(DataCommand::Multi(operations, _))) => {
            format!("multi {operations:?}")
        }
        // Keep only the name of any other command, because its arguments refer to the whole buffer.
        Ok(other) => format!("{other:?}").chars().take_while(|c| !c.is_whitespace()).collect(),
        Err(error) => format!("refused: {error}"),
    }
}
