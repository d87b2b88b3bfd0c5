//! A TCP connection on which a test sends and checks exact bytes.
//!
//! The library's [`Client`] sends only valid requests, and hides how replies are encoded. Protocol
//! tests need to send half a request, or to check for `\r\n`, so they use a [`RawConnection`]. Its
//! methods for RESP are in [`super::transcript`].

use std::fmt::Debug;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};

use super::WAIT_TIMEOUT;

/// A TCP connection whose reads and writes time out after [`WAIT_TIMEOUT`].
///
/// It has no read buffer, so a test can mix these methods with direct reads from `stream`.
#[derive(Debug)]
pub struct RawConnection {
    pub stream: TcpStream,
}

impl RawConnection {
    /// Connects to `port` on the loopback address.
    pub fn connect(port: u16) -> RawConnection {
        RawConnection::connect_to(&format!("127.0.0.1:{port}"))
    }

    /// Connects to an address of the form `host:port`.
    pub fn connect_to(address: &str) -> RawConnection {
        let stream = TcpStream::connect(address).expect("connect to the server");
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        stream.set_write_timeout(Some(WAIT_TIMEOUT)).unwrap();
        stream.set_nodelay(true).unwrap();
        RawConnection { stream }
    }

    /// Sends `bytes` exactly as they are.
    pub fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.stream.write_all(bytes.as_ref()).expect("write to the server");
    }

    /// Asserts that the next bytes from the server are `expected`, and reads no further.
    #[track_caller]
    pub fn expect(&mut self, expected: impl AsRef<[u8]>) {
        let expected = expected.as_ref();
        let mut received = Vec::with_capacity(expected.len());
        let read_result = (&self.stream).take(expected.len() as u64).read_to_end(&mut received);

        // Escaping makes a failure readable, but is too slow to do for every large reply.
        if received != expected {
            let received = received.escape_ascii().to_string();
            let expected = expected.escape_ascii().to_string();
            assert_eq!(received, expected, "{read_result:?}");
        }
    }

    /// Sends `request`, and asserts that the server replies with `expected`.
    #[track_caller]
    pub fn assert_reply(&mut self, request: impl AsRef<[u8]>, expected: impl AsRef<[u8]>) {
        self.send(request);
        self.expect(expected);
    }

    /// Reads one line, and returns it without its `\n` or `\r\n`.
    pub fn read_line(&mut self) -> String {
        let line = self.read_raw_line();
        let line = line.strip_suffix(b"\n").unwrap_or(&line);
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        String::from_utf8_lossy(line).into_owned()
    }

    /// Reads up to and including the next `\n`, or to the end of the stream.
    pub(super) fn read_raw_line(&mut self) -> Vec<u8> {
        let mut line = Vec::new();
        let mut buffer = [0; 4 * 1024];

        while !line.ends_with(b"\n") {
            // Peek first, so that the bytes after the line stay in the socket.
            let available = match self.stream.peek(&mut buffer) {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                result => result.expect("wait for a line"),
            };
            let wanted = match buffer[..available].iter().position(|byte| *byte == b'\n') {
                Some(newline) => newline + 1,
                None => available,
            };

            let len = self.read(&mut buffer[..wanted]).expect("read the peeked bytes");
            if len == 0 {
                break;
            }
            line.extend_from_slice(&buffer[..len]);
        }

        line
    }

    /// Reads and discards data until everything received so far ends with `suffix`. The suffix must
    /// be the last thing that the server sends, or a read may go past it.
    pub fn read_until(&mut self, suffix: &[u8]) {
        let mut received = Vec::new();
        let mut buffer = [0; 64 * 1024];

        while !received.ends_with(suffix) {
            let len = self.read(&mut buffer).expect("read the reply");
            assert!(len > 0, "the server closed the connection");
            received.extend_from_slice(&buffer[..len]);
        }
    }

    /// Reads until the server closes or resets the connection, and returns what it sent.
    pub fn read_to_end(&mut self) -> Vec<u8> {
        let mut received = Vec::new();
        match self.stream.read_to_end(&mut received) {
            Ok(_) => received,
            Err(error) if error.kind() == ErrorKind::ConnectionReset => received,
            Err(error) => panic!("not closed after '{}': {error}", received.escape_ascii()),
        }
    }

    /// Sends a request that makes the server close the connection, and returns what it sent first.
    pub fn send_and_read_to_end(mut self, request: impl AsRef<[u8]>) -> String {
        // The server may close the connection before it has read the whole request.
        let _ = self.stream.write_all(request.as_ref());
        String::from_utf8_lossy(&self.read_to_end()).into_owned()
    }

    /// Closes the sending half of the connection. Replies can still be read.
    pub fn shutdown_write(&mut self) {
        self.stream.shutdown(Shutdown::Write).unwrap();
    }

    /// Like [`Read::read`], but retries if a signal interrupts the call.
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        loop {
            match self.stream.read(buffer) {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                result => return result,
            }
        }
    }
}
