//! The client's one connection: opening it, applying the session's settings, and sending on it.
//!
//! Nothing here sends a user's request twice. [`super::failover`] decides when that is safe.

use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::net::TcpStream;
use std::time::Duration;

use super::failure::{self, Failure, FailureKind, START_A_SERVER, WAIT_LONGER, cannot_connect};
use super::recording::{RecordedConnection, suggests_restart};
use super::timeout::transfer_allowance;
use super::{CONNECT_TIMEOUT, Client, Response, encode_request, should_try_next_server};
use crate::base::error::{Error, Result};
use crate::base::sockets::{is_closed_or_readable, open};

/// Why the client could not set up a connection to one server.
enum ConnectError {
    /// The server is unreachable. Another server may work.
    Unavailable(io::Error),
    /// The server has accepted the connection, but has not replied within the timeout.
    Silent { reason: String },
    /// The server sent this error reply, which any other request would have got too.
    Refused { code: String, message: String },
    /// The server rejected the password or another setting. The user has to correct it.
    Rejected(Error),
}

impl ConnectError {
    fn suggests_restart(&self) -> bool {
        let ConnectError::Refused { code, message } = self else { return false };
        suggests_restart(&Response::Error(code.clone(), message.clone()))
    }
}

/// Why the client could not set up a connection to any of its servers.
pub(crate) struct NoConnection {
    pub(super) cause: Error,
    /// Whether nothing listens at one of the addresses.
    has_closed_port: bool,
    /// What to return instead if the caller has a request: the reply of a server that refuses all
    /// requests, if there was one.
    refusal: Option<Response>,
}

impl NoConnection {
    /// Returns what to report if the caller only wanted to connect.
    pub(super) fn into_error(self) -> Error {
        if !self.has_closed_port {
            return self.cause;
        }
        Error::Unreachable(format!("{}. {START_A_SERVER}", self.cause))
    }
}

/// When a new connection gets the session's settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SetupTime {
    BeforeRequest,
    /// For a request that has a new password. The server may reject the old one, and it accepts no
    /// other setting before a password.
    AfterRequest,
}

/// Setting up a connection.
impl Client {
    /// Reconnects if the connection is lost, and leaves a notice about it. If the only servers that
    /// reply refuse all requests, there is no connection, and this returns the last refusal.
    pub(super) fn ensure_connected(&mut self, setup_time: SetupTime) -> Result<Option<Response>> {
        if !self.is_disconnected() {
            return Ok(None);
        }

        let was_ever_connected = self.was_ever_set_up;
        let mut notice = match self.disconnect_message.take() {
            Some(message) => message,
            None => format!("Connection to {} lost", self.address()),
        };

        let result = self.reconnect(setup_time);
        if result.is_ok() {
            notice += &format!(", connected to {}", self.address());
        }
        if was_ever_connected {
            self.notice = Some(notice);
        }
        tolerate_refusal(result)
    }

    /// Replaces the connection. Tries each address once, beginning with the current one.
    pub(crate) fn reconnect(&mut self, setup_time: SetupTime) -> Result<(), NoConnection> {
        self.connection = None;
        self.session.handle_disconnect();

        let mut failures = Vec::new();
        let mut refusal = None;
        let mut has_silent_server = false;
        for _ in 0..self.addresses.len() {
            let reason = match self.connect_to_current(setup_time) {
                Ok(()) => return Ok(()),
                Err(ConnectError::Unavailable(error)) => error,
                Err(ConnectError::Silent { reason }) => {
                    has_silent_server = true;
                    io::Error::other(reason)
                }
                Err(ConnectError::Rejected(cause)) => {
                    return Err(NoConnection { cause, has_closed_port: false, refusal: None });
                }
                Err(ConnectError::Refused { code, message }) => {
                    let error = failure::refusal_error(&code, &message);
                    let reply = Response::Error(code, message);
                    if !should_try_next_server(&reply) {
                        // The password or the database is wrong, so a retry would fail again.
                        let cause = Error::Usage(error.to_string());
                        let refusal = Some(reply);
                        return Err(NoConnection { cause, has_closed_port: false, refusal });
                    }
                    refusal = Some(reply);
                    io::Error::other(error)
                }
            };

            failures.push((self.address().to_string(), reason));
            self.select_next_address();
        }

        let mut cause = cannot_connect(&failures);
        if has_silent_server {
            cause = Error::Unreachable(format!("{cause}. {WAIT_LONGER}"));
        }

        let has_closed_port =
            failures.iter().any(|(_, error)| error.kind() == ErrorKind::ConnectionRefused);
        Err(NoConnection { cause, has_closed_port, refusal })
    }

    fn connect_to_current(&mut self, setup_time: SetupTime) -> Result<(), ConnectError> {
        let stream = self.open_socket().map_err(ConnectError::Unavailable)?;

        self.connection = Some(BufReader::new(stream));
        self.is_set_up = false;
        self.has_server_replied = false;
        match setup_time {
            SetupTime::BeforeRequest => self.set_up_connection(),
            SetupTime::AfterRequest => Ok(()),
        }
    }

    pub(super) fn open_socket(&self) -> io::Result<TcpStream> {
        let connect_timeout = CONNECT_TIMEOUT.min(self.silence_timeout);
        open(self.address(), connect_timeout, self.silence_timeout)
    }

    /// Applies the session's settings if the connection lacks them after the command `name`.
    /// Returns that command's `result`, but turns a success into an error if a setting is rejected.
    pub(super) fn finish_setup(
        &mut self,
        name: &str,
        result: Result<Response>,
    ) -> Result<Response> {
        // A command that brings a new password is sent before the setup, so the settings are still
        // missing. `RESET` removes them too, because it logs the connection out.
        let has_succeeded = !matches!(result, Err(_) | Ok(Response::Error(..)));
        let was_reset = name == "RESET" && has_succeeded;
        if self.connection.is_none() || (self.is_set_up && !was_reset) {
            return result;
        }

        // After any other failure, the next request reconnects.
        match self.set_up_connection() {
            Err(ConnectError::Rejected(error)) if has_succeeded => Err(error),
            _ => result,
        }
    }

    /// Prepares the connection for the user's requests, or drops it if that fails.
    fn set_up_connection(&mut self) -> Result<(), ConnectError> {
        if let Err(error) = self.send_setup_requests() {
            // A connection that is only partly set up could write to the wrong database.
            self.connection = None;
            if !error.suggests_restart() {
                self.detect_abandoned_batch(None);
            }
            return Err(error);
        }

        self.is_set_up = true;
        self.was_ever_set_up = true;
        Ok(())
    }

    /// Applies the session's settings with requests such as `AUTH` and `SELECT`, and records the
    /// connection if [`Client::record_connections`] is in effect.
    fn send_setup_requests(&mut self) -> Result<(), ConnectError> {
        for request in self.session.settings().setup_requests() {
            let args: Vec<&[u8]> = request.iter().map(Vec::as_slice).collect();
            self.send_setup_request(&args)?;
        }

        // After `RESET`, the same connection is set up a second time.
        let is_new_connection = !self.is_set_up;
        if is_new_connection && !self.recorded_connections.is_empty() {
            let server_info = self.send_setup_request(&[b"INFO"])?;
            let connection = RecordedConnection::new(self.address(), server_info);
            self.detect_abandoned_batch(Some(&connection));
            self.recorded_connections.push(connection);
        }
        Ok(())
    }

    fn send_setup_request(&mut self, args: &[&[u8]]) -> Result<Response, ConnectError> {
        let response = self.round_trip(args, Some(self.silence_timeout)).map_err(|error| {
            let Failure { kind, reason } = Failure::new(&error, self.silence_timeout);
            match kind {
                FailureKind::Timeout => ConnectError::Silent { reason },
                _ => ConnectError::Unavailable(io::Error::other(reason)),
            }
        })?;

        let is_about_all_requests = refuses_all_requests(&response);
        match response {
            Response::Error(code, message) if is_about_all_requests => {
                Err(ConnectError::Refused { code, message })
            }
            Response::Error(_, message) => {
                let error = failure::setup_rejected_error(self.address(), args, &message);
                Err(ConnectError::Rejected(error))
            }
            response => Ok(response),
        }
    }

    pub(super) fn select_next_address(&mut self) {
        self.current = (self.current + 1) % self.addresses.len();
        self.address_changes += 1;
    }

    /// Returns whether the client needs a new connection. No reply is outstanding between requests,
    /// so a socket with input waiting is as unusable as a closed one.
    fn is_disconnected(&self) -> bool {
        match &self.connection {
            Some(reader) => is_closed_or_readable(reader.get_ref()),
            None => true,
        }
    }
}

/// Sending on the connection.
impl Client {
    pub(super) fn round_trip(
        &mut self,
        args: &[&[u8]],
        timeout: Option<Duration>,
    ) -> io::Result<Response> {
        let request = encode_request(args);
        let reader = self.send(&request, timeout)?;
        let response = Response::read(reader)?;

        self.record_reply(args, &response);
        Ok(response)
    }

    /// Adds the replies to the empty `replies`. After an error, it has those that did arrive.
    pub(super) fn round_trip_many(
        &mut self,
        requests: &[Vec<&[u8]>],
        replies: &mut Vec<Response>,
    ) -> io::Result<()> {
        let mut bytes = Vec::new();
        for args in requests {
            bytes.extend(encode_request(args));
        }

        let timeout = self.silence_timeout + transfer_allowance(bytes.len());
        let reader = self.send(&bytes, Some(timeout))?;
        for _ in requests {
            replies.push(Response::read(reader)?);
        }

        for (args, reply) in requests.iter().zip(replies) {
            self.record_reply(args, reply);
        }
        Ok(())
    }

    fn record_reply(&mut self, args: &[&[u8]], reply: &Response) {
        self.has_server_replied = true;

        // A connection is added to the recording only at the end of its setup.
        if self.is_set_up
            && let Some(connection) = self.recorded_connections.last_mut()
        {
            connection.record_reply(args, reply);
        }
    }

    /// Writes encoded requests, and returns the reader for their replies. The `timeout` applies to
    /// each read, so a long reply can take any time as long as its bytes keep arriving.
    fn send(&mut self, bytes: &[u8], timeout: Option<Duration>) -> io::Result<&mut impl BufRead> {
        let reader = self.connection.as_mut().ok_or(ErrorKind::NotConnected)?;
        reader.get_ref().set_read_timeout(timeout)?;
        reader.get_mut().write_all(bytes)?;
        Ok(reader)
    }
}

/// Returns whether a reply is about the state of the server or the connection, and not about the
/// request that it answers. Redis replies `BUSY` during a long script, and `DENIED` in its
/// protected mode.
fn refuses_all_requests(response: &Response) -> bool {
    let Response::Error(code, _) = response else { return false };
    should_try_next_server(response) || matches!(code.as_str(), "NOAUTH" | "BUSY" | "DENIED")
}

/// Sorts the result of [`Client::reconnect`] into three cases: `None` if the client is connected,
/// the error reply if a server refuses all requests, and an `Err` for any other failure.
pub(crate) fn tolerate_refusal(result: Result<(), NoConnection>) -> Result<Option<Response>> {
    match result {
        Ok(()) => Ok(None),
        Err(NoConnection { refusal: Some(reply), .. }) => Ok(Some(reply)),
        Err(failure) => Err(failure.into_error()),
    }
}
