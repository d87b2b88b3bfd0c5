//! The ways in which a connection ends: bad input, the end of the input, and `SHUTDOWN`.
//!
//! In each case the client should learn what has happened. It gets an error where one helps, and
//! the socket is closed in a way that does not lose that error.

use std::fmt::Display;
use std::io::{self, Read};
use std::net::{Shutdown, TcpStream};
use std::time::{Duration, Instant};

use log::debug;

use super::Connection;
use crate::base::error::{Code, Error, Refusal};
use crate::base::metrics;
use crate::protocol::Protocol;
use crate::server::auth::auth_required_error;

/// [`Connection::lingering_close`] ends when the client has been silent for this long.
const LINGER_READ_TIMEOUT: Duration = Duration::from_millis(500);

/// A lingering close ends after this long even if the client keeps sending.
const LINGER_TOTAL_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the connection that sent `SHUTDOWN` waits for the process to exit. This is longer than
/// a graceful stop takes.
const PROCESS_EXIT_TIMEOUT: Duration = Duration::from_secs(30);

impl Connection<'_> {
    /// Handles input after which the connection cannot continue: bytes that do not parse, or an
    /// HTTP request that is rejected outright. The caller closes the connection.
    pub(super) fn handle_protocol_error(&mut self, error: &Error) {
        self.record_protocol_error(error);

        // A node gets no reply. It would take one for a refusal, and not for a broken connection.
        if self.session.opening.is_some() {
            let address = match self.session.peer() {
                Some(peer) => peer.entry.hello.address.clone(),
                None => self.session.client_address.ip().to_string(),
            };
            self.node.record_refused_peer(&address, &error.to_string());
            return;
        }

        let uses_auth_command = matches!(self.protocol, Some(Protocol::Resp | Protocol::Line));
        if uses_auth_command && !self.session.is_authenticated() {
            // Requests are limited to a small size before `AUTH`, so the lack of a password is the
            // likelier mistake.
            self.refuse_request(&auth_required_error());
        } else {
            self.refuse_request(&error.refusal());
        }
    }

    /// Counts and logs that the connection is being closed because of its input.
    pub(super) fn record_protocol_error(&self, reason: impl Display) {
        metrics::add(&self.node.metrics.protocol_errors, 1);
        debug!("closing: {reason}");
    }

    /// Handles the end of the client's input.
    pub(super) fn handle_eof(&mut self) -> io::Result<()> {
        // A last line without a newline may have been cut off. Reject it, because executing a
        // truncated `PUT` would store part of a value.
        if self.protocol == Some(Protocol::Line) && !self.input.unread().is_empty() {
            let message = "the last request has no newline and was not executed";
            self.refuse_request(&Refusal::new(Code::General, message));
            self.commit_batch();
            self.send_replies()?;
        }
        Ok(())
    }

    /// Handles `SHUTDOWN`, which has no reply.
    pub(super) fn shut_down_node(&mut self) -> io::Result<()> {
        self.node.stop.request();

        // Block in a read, and let the end of the stop close the socket. A client that waits
        // for the close then knows that the shutdown is complete, and that the port and the data
        // directory can be used again.
        self.transport.read(&mut [0], Some(PROCESS_EXIT_TIMEOUT))?;
        Ok(())
    }

    /// Shuts down the sending side, and discards the client's remaining input for a short while.
    ///
    /// Closing a socket that has unread input resets the connection, and the client may then lose
    /// our last reply. That reply is often the error that explains the close.
    pub(super) fn lingering_close(&mut self) {
        // Errors are ignored, because the connection is being closed anyway.
        let mut stream: &TcpStream = &self.session.socket;
        let _ = stream.shutdown(Shutdown::Write);
        let _ = stream.set_nonblocking(false);
        let _ = stream.set_read_timeout(Some(LINGER_READ_TIMEOUT));

        let started_at = Instant::now();
        let mut discarded = [0; 4096];
        while started_at.elapsed() < LINGER_TOTAL_TIMEOUT {
            match stream.read(&mut discarded) {
                Ok(0) | Err(_) => break,
                Ok(_) => {}
            }
        }
    }
}
