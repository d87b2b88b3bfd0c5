//! A client of the program under test. It records every request and reply in the transcript.
//!
//! Its methods never fail. A timeout or a closed connection becomes a reply such as
//! `(the node hung up)`, which a step then treats like any other unexpected reply.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::thread::sleep;
use std::time::Duration;

use crate::cluster::NodeNumber;
use crate::machine;
use crate::transcript::{EventKind, Transcript, to_text};

/// How long a client waits for each reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a node gets to read the first part of a line, before the rest follows. The judge cannot
/// see that read. A node that is slower gets the whole line at once, which fails no correct store.
const PAUSE_WITHIN_LINE: Duration = Duration::from_millis(300);

/// Stands for the reply to a request that was never sent, and so cannot have taken effect.
pub const NOT_CONNECTED: &str = "(no connection)";
const TIMED_OUT: &str = "(no reply in time)";
const HUNG_UP: &str = "(the node hung up)";
/// Precedes the bytes of a reply whose end never came.
const UNFINISHED: &str = "(unfinished reply: ";

/// Whether a request was refused, or got no complete reply.
pub fn is_failure(reply: &str) -> bool {
    let is_missing = [NOT_CONNECTED, TIMED_OUT, HUNG_UP].contains(&reply);
    reply.starts_with("ERROR") || is_missing || is_unfinished(reply)
}

pub fn is_unfinished(reply: &str) -> bool {
    reply.starts_with(UNFINISHED)
}

type Connection = BufReader<TcpStream>;

/// How a request and its reply are encoded.
#[derive(Clone, Copy)]
pub enum Protocol {
    /// One line of text each.
    Line,
    /// Redis's protocol, which gives the length of each argument.
    Resp,
}

/// One connection to one node.
pub struct Client<'a> {
    pub node: NodeNumber,
    transcript: &'a Transcript,
    /// If connecting failed, every request fails in the same way.
    connection: io::Result<Connection>,
}

impl<'a> Client<'a> {
    pub fn connect(node: NodeNumber, port: u16, transcript: &'a Transcript) -> Client<'a> {
        let connection = machine::connect(port).and_then(|stream| {
            stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
            Ok(BufReader::new(stream))
        });
        Client { node, transcript, connection }
    }

    /// Sends a request as a line, and returns the reply.
    pub fn request(&mut self, line: &str) -> String {
        self.send_and_record(line, format!("{line}\n").as_bytes(), Protocol::Line)
    }

    /// Sends one line in two parts with a pause between them, and returns the reply.
    pub fn request_in_parts(&mut self, start: &str, rest: &str) -> String {
        if let Ok(connection) = &mut self.connection {
            // If the connection is broken, the reply to the whole request says so.
            let _ = connection.get_mut().write_all(start.as_bytes());
        }
        sleep(PAUSE_WITHIN_LINE);

        let request = format!("{start}{rest} (sent in two parts: `{start}`, then `{rest}`)");
        self.send_and_record(&request, format!("{rest}\n").as_bytes(), Protocol::Line)
    }

    /// Sends two lines in one write, and returns their replies.
    pub fn request_together(&mut self, first: &str, second: &str) -> [String; 2] {
        let both_lines = format!("{first}\n{second}\n");
        let request = format!("{first} (sent together with the next line)");
        let first_reply = self.send_and_record(&request, both_lines.as_bytes(), Protocol::Line);

        // Nothing is left to send, so this only waits for the second reply.
        let request = format!("{second} (sent together with the previous line)");
        let second_reply = self.send_and_record(&request, b"", Protocol::Line);

        [first_reply, second_reply]
    }

    /// Sends a request in RESP, and returns the reply as the line protocol would put it.
    pub fn request_resp(&mut self, args: &[&[u8]]) -> String {
        let mut encoded = format!("*{}\r\n", args.len()).into_bytes();
        for arg in args {
            encoded.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
            encoded.extend_from_slice(arg);
            encoded.extend_from_slice(b"\r\n");
        }

        let printable_args: Vec<String> = args.iter().map(|arg| to_text(arg)).collect();
        self.send_and_record(&printable_args.join(" "), &encoded, Protocol::Resp)
    }

    /// Closes the sending side and waits for the node to close its own. By then the node has
    /// processed everything that it was sent.
    pub fn close_and_drain(&mut self) {
        if let Ok(connection) = &mut self.connection {
            // These fail if the node has already closed the connection.
            let _ = connection.get_ref().shutdown(Shutdown::Write);
            let _ = connection.read_to_end(&mut Vec::new());
        }
    }

    fn send_and_record(&mut self, request: &str, encoded: &[u8], protocol: Protocol) -> String {
        let start = self.transcript.now();
        let mut received = Vec::new();
        let reply = match self.round_trip(encoded, protocol, &mut received) {
            Ok(reply) => reply,
            Err(_) if self.connection.is_err() => NOT_CONNECTED.into(),
            Err(_) if !received.is_empty() => format!("{UNFINISHED}{})", to_text(&received)),
            // A read timeout is `WouldBlock` on Unix, and `TimedOut` on Windows.
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                TIMED_OUT.into()
            }
            Err(_) => HUNG_UP.into(),
        };

        let event = EventKind::Request { request: request.into(), reply: reply.clone() };
        self.transcript.record(start, self.node, event);
        reply
    }

    /// Collects the bytes of the reply in `received`, so that the caller has them after an error.
    fn round_trip(
        &mut self,
        encoded: &[u8],
        protocol: Protocol,
        received: &mut Vec<u8>,
    ) -> io::Result<String> {
        let connection = self.connection.as_mut().map_err(|error| error.kind())?;
        connection.get_mut().write_all(encoded)?;
        match protocol {
            Protocol::Line => read_line(connection, received),
            Protocol::Resp => read_resp_reply(connection, received),
        }
    }
}

fn read_line(connection: &mut Connection, received: &mut Vec<u8>) -> io::Result<String> {
    if connection.read_until(b'\n', received)? == 0 {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    Ok(to_text(received.trim_ascii_end()))
}

/// Reads a RESP reply, and translates it to the line protocol's wording.
fn read_resp_reply(connection: &mut Connection, received: &mut Vec<u8>) -> io::Result<String> {
    let line = read_line(connection, received)?;
    match line.split_at_checked(1) {
        Some(("$", "-1")) => Ok("NOT_FOUND".into()),
        Some(("$", len)) => match len.parse() {
            Ok(len) => read_resp_value(connection, len, received),
            Err(_) => Ok(line),
        },
        Some(("-", reason)) if reason.starts_with("ERROR") => Ok(reason.into()),
        Some(("-", reason)) => Ok(format!("ERROR {reason}")),
        Some(("+" | ":", text)) => Ok(text.into()),
        // A node that does not speak RESP may refuse it with a plain line.
        _ => Ok(line),
    }
}

/// Reads a value of `len` bytes, and the line break after it.
fn read_resp_value(
    connection: &mut Connection,
    len: usize,
    received: &mut Vec<u8>,
) -> io::Result<String> {
    let start = received.len();
    let total_len = len.saturating_add("\r\n".len());
    if connection.take(total_len as u64).read_to_end(received)? < total_len {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    Ok(to_text(&received[start..start + len]))
}
