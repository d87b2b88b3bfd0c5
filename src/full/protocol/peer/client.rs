//! Asks another node a question on a connection of its own, and not over a link.
//!
//! The web page shows node B even while the link to B is cut, and an empty Raft node surveys
//! addresses to which it has no link. Each opens a connection, sends a request, and closes it.

use std::io::{BufReader, Read, Write};

use super::{REPLY_OVERHEAD_BYTES, check_body, decode_reply, encode_request, opening};
use crate::base::error::Result;
use crate::protocol::resp::client::Response;

/// A connection whose [`opening`] has succeeded. The stream's owner sets the timeouts.
pub struct PeerClient<S> {
    reader: BufReader<S>,
}

impl<S: Read + Write> PeerClient<S> {
    /// Does the opening on `stream`.
    pub fn open(stream: S, password: Option<&[u8]>) -> Result<Self> {
        PeerClient::open_with(BufReader::new(stream), password)
    }

    /// Like [`Self::open`], with a buffer of the caller's choice.
    pub(crate) fn open_with(reader: BufReader<S>, password: Option<&[u8]>) -> Result<Self> {
        let mut client = PeerClient { reader };
        opening::open(password, |request| client.round_trip(request, opening::REPLY_BYTES_MAX))?;
        Ok(client)
    }

    /// Sends `PEER name fields…`, and returns the body of the reply, which may take about
    /// `bytes_max` bytes. If the other node refuses, the error is its refusal.
    pub fn request(&mut self, name: &str, fields: &[&[u8]], bytes_max: u64) -> Result<Response> {
        let request = encode_request(name, fields);
        let reply = self.round_trip(&request, bytes_max + REPLY_OVERHEAD_BYTES)?;
        check_body(decode_reply(reply, bytes_max)?)
    }

    fn round_trip(&mut self, request: &[u8], bytes_max: u64) -> Result<Response> {
        self.reader.get_mut().write_all(request)?;
        Ok(Response::read_limited(&mut self.reader, bytes_max)?)
    }
}
