//! A connection on which a follower is an ordinary client of its leader, for [`super::relay`].
//!
//! A script returns a double to a client that speaks RESP3. If the follower decoded that reply and
//! encoded it again, it would have to preserve every type of reply. Instead, the connection adopts
//! the client's version of RESP, and the follower only finds out where the reply ends.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use super::relay::{EncodedReply, RelayRequest};
use crate::base::numbers::parse_integer;
use crate::base::sockets::{is_closed_or_readable, open};
use crate::base::thread_group::{InterruptGuard, ThreadGroup};
use crate::base::types::NodeId;
use crate::config::Configuration;
use crate::protocol::ReplyFormat;
use crate::protocol::resp::client::encode_request;

/// A stop cannot interrupt an attempt to connect, so this is short.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Identifies version 0.5 in `INFO`. There a script can write, and then return an error that looks
/// like the server's promise that nothing was changed. A relayed one could thus run twice.
const UNSUITABLE_VERSION: &str = "kvstore_version:0.5.";

const CRLF: &[u8] = b"\r\n";

/// After any error, a reply may still arrive, so the connection must be dropped.
pub(super) struct RelayConnection {
    leader: NodeId,
    stream: Arc<TcpStream>,
    request_timeout: Duration,
    reply_bytes_max: u64,
    /// Closes the socket when the node stops.
    _interrupt: InterruptGuard,
}

impl RelayConnection {
    /// Connects to `leader` at `address`, with the password that the links use.
    pub(super) fn open(
        address: &str,
        leader: NodeId,
        configuration: &Configuration,
        threads: &ThreadGroup,
    ) -> io::Result<Self> {
        let request_timeout = configuration.raft.request_timeout;
        let stream = Arc::new(open(address, CONNECT_TIMEOUT, request_timeout)?);
        let connection = RelayConnection {
            leader,
            _interrupt: threads.close_on_cancel(&stream),
            stream,
            request_timeout,
            reply_bytes_max: configuration.limits.reply_bytes_max as u64,
        };

        if let Some(password) = &configuration.passwords.first {
            connection.execute_all(&[&[b"AUTH", password]])?;
        }

        // `READONLY` is for a leader of version 0.9 or earlier that has just resigned. A script
        // would otherwise wait there for a read index until the node exits, and get no reply. Stale
        // reads are safe in a script, because they only cause a conflict.
        let info = connection.execute_all(&[&[b"READONLY"], &[b"INFO", b"server"]])?;

        // An address can stand for several machines, or pass to a node of another cluster.
        if !info.contains(&format!("node_id:{leader:016x}")) {
            return Err(io::Error::other("another server has answered"));
        }
        if info.contains(UNSUITABLE_VERSION) {
            return Err(io::Error::other("its version is too old"));
        }
        Ok(connection)
    }

    pub(super) fn leader(&self) -> NodeId {
        self.leader
    }

    pub(super) fn is_open(&self) -> bool {
        !is_closed_or_readable(&self.stream)
    }

    /// Selects the client's version of RESP and its database. This also finds a connection that has
    /// died while it was idle, at a time when that leaves no script in doubt.
    pub(super) fn adopt_settings(&self, request: &RelayRequest) -> io::Result<()> {
        let version = if request.format == ReplyFormat::Resp3 { b"3" } else { b"2" };
        let database = request.database.to_string();

        self.execute_all(&[&[b"HELLO", version], &[b"SELECT", database.as_bytes()]])?;
        Ok(())
    }

    pub(super) fn run_script(&self, request: &RelayRequest) -> io::Result<EncodedReply> {
        let timeout = request.retry_timeout + self.request_timeout;
        read_encoded_reply(&mut self.send(&[request.args], timeout)?)
    }

    /// Executes `requests` in one round trip, and returns the last reply as text. Fails if the
    /// leader refuses any of them.
    fn execute_all(&self, requests: &[&[&[u8]]]) -> io::Result<String> {
        let mut replies = self.send(requests, self.request_timeout)?;

        let mut reply = String::new();
        for _ in requests {
            reply = String::from_utf8_lossy(&read_encoded_reply(&mut replies)?).into_owned();

            // Report only the code. The message may quote the request, and so the password.
            if let Some(error) = reply.strip_prefix('-') {
                let code = error.split_whitespace().next().unwrap_or_default();
                return Err(io::Error::other(format!("it refused the connection with {code:?}")));
            }
        }
        Ok(reply)
    }

    /// Sends `requests`, and returns the reader for their replies.
    fn send(&self, requests: &[&[&[u8]]], timeout: Duration) -> io::Result<impl BufRead> {
        let mut bytes = Vec::new();
        for args in requests {
            bytes.append(&mut encode_request(args));
        }

        let mut stream = &*self.stream;
        stream.set_read_timeout(Some(timeout))?;
        stream.write_all(&bytes)?;
        Ok(BufReader::new(stream.take(self.reply_bytes_max)))
    }
}

/// Reads one reply of RESP2 or RESP3, with all of its elements.
fn read_encoded_reply(reader: &mut impl BufRead) -> io::Result<EncodedReply> {
    let mut reply = Vec::new();
    let mut elements_left: u64 = 1;

    while elements_left > 0 {
        elements_left -= 1;

        let line_start = reply.len();
        reader.read_until(b'\n', &mut reply)?;
        let Some([type_byte, rest @ ..]) = reply[line_start..].strip_suffix(CRLF) else {
            return Err(ErrorKind::UnexpectedEof.into());
        };

        // A negative length stands for null, and nothing follows it.
        let len = parse_integer(rest).and_then(|len| u64::try_from(len).ok());
        match (*type_byte, len) {
            // An array or a set, and a map, whose length counts pairs.
            (b'*' | b'~', Some(len)) => elements_left = elements_left.saturating_add(len),
            (b'%', Some(len)) => elements_left = elements_left.saturating_add(2 * len),
            // A bulk string or a verbatim string.
            (b'$' | b'=', Some(len)) => {
                let expected = len + CRLF.len() as u64;
                if reader.by_ref().take(expected).read_to_end(&mut reply)? as u64 != expected {
                    return Err(ErrorKind::UnexpectedEof.into());
                }
            }
            _ => {}
        }
    }
    Ok(reply)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_is_read_exactly_to_its_end_and_a_truncated_one_is_an_error() {
        for reply in [
            ":7\r\n",
            "$-1\r\n",
            "$4\r\n*1\r\n\r\n",
            "=5\r\ntxt:a\r\n",
            "*3\r\n*0\r\n$0\r\n\r\n-ERR no\r\n",
            "%1\r\n,1.5\r\n~2\r\n_\r\n(12\r\n",
        ] {
            let input = format!("{reply}+next\r\n");
            assert_eq!(read_encoded_reply(&mut input.as_bytes()).unwrap(), reply.as_bytes());

            for len in 0..reply.len() {
                let mut truncated = &reply.as_bytes()[..len];
                assert!(read_encoded_reply(&mut truncated).is_err(), "{len} bytes of {reply:?}");
            }
        }
    }
}
