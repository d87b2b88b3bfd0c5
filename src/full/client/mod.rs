//! # The client
//!
//! A program sends `PUT stock 5` to node A, and the connection breaks before the reply arrives. A
//! may have executed the write or not. If the client silently sent it again to node B, it could
//! overwrite the `PUT stock 4` that another client has made in the meantime. So [`Client`] gives
//! writes *at-most-once* semantics: it never repeats a write that a server may have executed, and
//! reports that the outcome is unknown. A read changes nothing, so it *fails over* to another node.
//!
//! ```text
//! request ─► send ─┬─► a reply ────────────────► return it
//!                  ├─► "I cannot serve you" ───► try the next address
//!                  └─► no reply ─┬─► a read ───► try the next address
//!                                └─► a write ──► Error::OutcomeUnknown
//! ```
//!
//! The client speaks RESP, so keys and values may contain any bytes. [`Client`] has an example.
//!
//! ## Rules
//!
//! - Before each request, the client checks whether the server has closed the connection, and
//!   reconnects if so. The first write after a server's restart therefore succeeds, instead of
//!   having an unknown outcome. [`Client::take_notice`] reports the reconnection.
//! - A connection counts as lost when the server owes a reply and sends nothing for
//!   [`SILENCE_TIMEOUT`]. Commands that are slow by design get more time.
//! - The system of a frozen server still accepts connections. So if there is another address, a
//!   write is not the first request on a connection: a `PING` goes first, which is safe to give up
//!   on. Any reply shows that the server is alive.
//! - A server that replies `CLUSTERDOWN` or `LOADING`, or has too many connections, has executed
//!   nothing. So even a write moves on, and tries every address, except inside a transaction.
//!   A Lua script can write and then return the same errors, so a script moves on only if the error
//!   is known to be the server's.
//! - A new connection gets the password, protocol version and database that the server had last
//!   confirmed on the previous one. If the server would refuse any request, as with `LOADING`, its
//!   error becomes the reply to the user's request. A new password is sent before the old settings.
//! - A transaction cannot move to a new connection. If its connection is lost, the client refuses
//!   all commands until the transaction is ended.
//! - A command that is meant for one particular server, such as `SHUTDOWN`, is only ever sent to
//!   the first address. After [`Client::connect_spread`], that is a random one of the addresses.
//!
//! ## What is left out
//!
//! Requests carry no id by which a server could recognize a duplicate, so the client cannot offer
//! exactly-once writes. It does not discover nodes or follow redirects, and it has no connection
//! pool: a `Client` is one connection, used by one thread at a time.
//!
//! **Read first:** [`Client::put`] and [`Client::request`] in this file. Then `failover`, which
//! decides when to send a request again, `connection`, which sets up the socket, and `session`,
//! which tracks the state that is lost with it. `pipeline` sends several requests at once.
//! `settings`, `timeout` and `failure` are helpers. `builder`, `redis_url`, `commands` and `scan`
//! are the rest of the interface for Rust programs. Only the tools switch on `recording`.
//!
//! The programs that are built on the library, such as the prompt, are in [`crate::tools`].

mod builder;
pub(crate) mod commands;
mod connection;
mod failover;
mod failure;
mod pipeline;
pub(crate) mod recording;
mod redis_url;
pub(crate) mod scan;
pub(crate) mod session;
mod settings;
mod timeout;

use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, BufReader, ErrorKind};
use std::net::TcpStream;
use std::time::Duration;

use self::connection::NoConnection;
use self::pipeline::Abandonment;
use self::recording::RecordedConnection;
use self::session::{SessionState, is_outcome_unknown};
use self::settings::{ConnectionSettings, Credentials};
use crate::base::error::{Error, Result};
use crate::base::random::random_id;
use crate::config::TIMEOUT_MAX;

pub use self::builder::ClientBuilder;
pub use self::commands::Ttl;
pub(crate) use self::connection::{SetupTime, tolerate_refusal};
pub(crate) use self::failover::should_try_next_server;
pub(crate) use self::failure::with_hint;
pub use self::scan::KeyScan;
#[doc(hidden)] // Public only for the tests.
pub use crate::config::SILENCE_TIMEOUT;
pub use crate::protocol::resp::client::Response;
pub(crate) use crate::protocol::resp::client::encode_request;

/// The longest wait for one address to accept a connection.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The error message for an empty list of addresses.
const NO_ADDRESS: &str = "the client needs the address of at least one server";

/// A connection to one of several servers, which reconnects and fails over by itself.
///
/// ```
/// use std::time::Duration;
///
/// use kvstore::Client;
/// # use kvstore::{Configuration, Node, NodeServer};
/// # let node = Node::open(Configuration { port: 0, ..Configuration::default() })?;
/// # let server = NodeServer::start(node)?;
/// # let address = server.address.to_string();
///
/// let mut client = Client::connect(&address)?; // for example "localhost:8080"
///
/// client.put("name", "Dylan")?;
/// assert_eq!(client.get("name")?, Some(b"Dylan".to_vec()));
///
/// client.put_with_ttl("session", "logged in", Duration::from_secs(3600))?;
/// assert_eq!(client.increment("visits")?, 1);
/// # Ok::<(), kvstore::Error>(())
/// ```
///
/// [`Client::builder`] sets a password, a database, a timeout and more addresses. For a command
/// that has no method, use [`Client::command`].
///
/// # Errors
///
/// Every request can fail in these ways, and the client remains usable after each:
///
/// | error | meaning | is a retry safe? |
/// |---|---|---|
/// | [`Error::Refused`] | The server replied with an error. Its [`Code`](crate::base::error::Code) says why. | yes, unless a Lua script wrote before it failed |
/// | [`Error::Unreachable`] | The request was not sent, or it was a read that got no reply. | yes |
/// | [`Error::OutcomeUnknown`] | A write was sent, and may have taken effect, or may still do so. | no: it could count twice, or overwrite a newer value |
/// | [`Error::Usage`] | A new connection's password or database was rejected, or a method was misused. | yes, but it fails again |
/// | [`Error::Corrupt`] | A write got a reply that is not RESP, or a reply has the wrong type for its command. | no: a write may have taken effect. Check the address first. |
///
/// After any error but `Refused` inside a transaction, send `DISCARD` before any other command,
/// unless the request was `EXEC`. That has ended the transaction, so `DISCARD` would be refused.
/// Passing on that refusal would hide an `OutcomeUnknown`, and make a retry look safe.
pub struct Client {
    /// The servers as `host:port`, in the order of failover.
    addresses: Vec<String>,
    /// The index in `addresses` of the server that is in use, or that will be tried next.
    current: usize,
    /// How often `current` has advanced to the next address.
    address_changes: u64,
    /// Whether the latest pipeline was refused at every address, for longer than an election takes.
    is_failover_exhausted: bool,
    /// The addresses at which a server may still execute a pipeline with writes, and why.
    abandoned_batches: BTreeSet<(String, Abandonment)>,
    /// How long a server may send nothing while it owes a reply.
    silence_timeout: Duration,
    /// `None` after a failure, until the next request reconnects.
    connection: Option<BufReader<TcpStream>>,
    /// Whether the connection has the session's settings. Only a password may be sent before that.
    is_set_up: bool,
    /// Whether the server has sent any reply on this connection.
    has_server_replied: bool,
    /// Whether any server has accepted the session's settings yet.
    was_ever_set_up: bool,
    /// The connections since [`Client::record_connections`], or none if that is not in effect.
    recorded_connections: Vec<RecordedConnection>,
    /// Why a request lost the connection. It becomes part of the notice when the client reconnects.
    disconnect_message: Option<String>,
    /// The message that [`Client::take_notice`] returns next.
    notice: Option<String>,
    session: SessionState,
    /// Whether the user has named a database for this client, even if that is database 0.
    has_explicit_database: bool,
}

impl Client {
    /// Connects to the server at `host:port`, or at a [`redis://` URL](ClientBuilder::url).
    ///
    /// # Errors
    ///
    /// Those of [`ClientBuilder::connect`].
    pub fn connect(address: &str) -> Result<Client> {
        Client::builder().address(address).connect()
    }

    /// Stores a value under a key, and removes the key's expiry if it had one.
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        self.request_result(&[b"PUT", key.as_ref(), value.as_ref()])?;
        Ok(())
    }

    /// Returns the value of a key, or `None` if the key does not exist.
    pub fn get(&mut self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>> {
        let response = self.request_result(&[b"GET", key.as_ref()])?;
        Ok(response.value())
    }

    /// Removes a key. It is not an error if the key does not exist.
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> Result<()> {
        self.request_result(&[b"DELETE", key.as_ref()])?;
        Ok(())
    }

    /// Sends any command, and returns the server's reply. An error reply is returned as
    /// `Ok(Response::Error(..))`; [`Client::request_checked`] turns it into an `Err`.
    ///
    /// # Errors
    ///
    /// [`Error::OutcomeUnknown`] if a write was sent but no reply arrived, and
    /// [`Error::Unreachable`] if no server could be reached or the command relies on a connection
    /// that was lost. [`Error::Usage`] if a new connection's password or database is rejected. The
    /// client remains usable after each.
    pub fn request(&mut self, args: &[&[u8]]) -> Result<Response> {
        // A server ignores an empty request, so the client would wait for a reply in vain.
        let Some(name) = args.first() else {
            return Err(Error::Usage("a request needs a command".into()));
        };
        let name = String::from_utf8_lossy(name).to_uppercase();

        let result = self.send_with_failover(&name, args);
        match &result {
            Ok(response) => self.session.after_reply(&name, args, response),
            Err(error) => self.session.after_failure(&name, error),
        }

        self.finish_setup(&name, result)
    }

    /// Like [`Client::request`], but returns an error reply as an `Err`.
    pub fn request_checked(&mut self, args: &[&[u8]]) -> Result<Response> {
        check_reply(self.request(args)?)
    }
}

/// Other ways to connect.
impl Client {
    /// Returns a builder for a client with more settings than an address.
    pub fn builder() -> ClientBuilder {
        ClientBuilder::new()
    }

    /// Connects to the first of `addresses` that is available, and authenticates if there is a
    /// `password`. The other addresses are used for failover.
    ///
    /// The client gives up on a server that owes a reply and sends nothing for `silence_timeout`.
    ///
    /// # Errors
    ///
    /// Those of [`ClientBuilder::connect`], except that no addresses or a zero timeout give
    /// [`Error::Unreachable`].
    pub fn connect_any(
        addresses: Vec<String>,
        password: Option<Vec<u8>>,
        silence_timeout: Duration,
    ) -> Result<Client> {
        if addresses.is_empty() {
            return Err(Error::Unreachable(NO_ADDRESS.into()));
        }

        let credentials = password.map(|password| Credentials { username: None, password });
        let settings = ConnectionSettings::new(credentials, 0);
        let mut client = Client::new(addresses, settings, silence_timeout);
        client.reconnect(SetupTime::BeforeRequest).map_err(NoConnection::into_error)?;
        Ok(client)
    }

    /// Like [`Client::connect_any`], but starts at a random address, so that many clients spread
    /// their load over all servers. A command for one particular server, such as `SHUTDOWN`, goes
    /// to that random address too. [`ClientBuilder::spread`] prevents that. It also balances the
    /// load better while a server is down.
    pub fn connect_spread(
        mut addresses: Vec<String>,
        password: Option<Vec<u8>>,
        silence_timeout: Duration,
    ) -> Result<Client> {
        if !addresses.is_empty() {
            let first = random_id() as usize % addresses.len();
            addresses.rotate_left(first);
        }
        Client::connect_any(addresses, password, silence_timeout)
    }

    /// Connects to another server of the same cluster, with this client's password, database and
    /// timeout.
    pub(crate) fn connect_sibling(&self, address: &str) -> Result<Client> {
        let settings = self.session.settings().clone();
        let mut client = Client::new(vec![address.into()], settings, self.silence_timeout);

        // The user has not chosen this address, so neither a usage error nor the advice to start a
        // server would fit.
        match client.reconnect(SetupTime::BeforeRequest) {
            Ok(()) => Ok(client),
            Err(failure) => Err(Error::Unreachable(failure.cause.to_string())),
        }
    }

    /// Creates a client that has not connected yet.
    fn new(
        addresses: Vec<String>,
        settings: ConnectionSettings,
        silence_timeout: Duration,
    ) -> Client {
        Client {
            addresses,
            current: 0,
            address_changes: 0,
            is_failover_exhausted: false,
            abandoned_batches: BTreeSet::new(),
            silence_timeout: silence_timeout.min(TIMEOUT_MAX),
            connection: None,
            is_set_up: false,
            has_server_replied: false,
            was_ever_set_up: false,
            recorded_connections: Vec::new(),
            disconnect_message: None,
            notice: None,
            session: SessionState::new(settings),
            has_explicit_database: false,
        }
    }
}

/// The client's state.
impl Client {
    /// Returns the address of the server in use, as `host:port`.
    pub fn address(&self) -> &str {
        &self.addresses[self.current]
    }

    /// Returns a message for the user if the client has had to replace a lost connection since the
    /// last call. Only the latest message is kept.
    pub fn take_notice(&mut self) -> Option<String> {
        self.notice.take()
    }

    /// Returns what the client knows about its connection's database and transaction.
    pub(crate) fn session(&self) -> &SessionState {
        &self.session
    }

    /// Records that the open transaction must not be committed. Does nothing outside `MULTI`.
    pub(crate) fn fail_transaction(&mut self) {
        self.session.fail_transaction();
    }

    /// See [`SessionState::forget_failed_beginning`].
    pub(crate) fn forget_failed_beginning(&mut self) {
        self.session.forget_failed_beginning();
    }

    /// Returns whether the user has named a database for this client, even if that is database 0.
    pub(crate) fn has_explicit_database(&self) -> bool {
        self.has_explicit_database
    }

    /// Returns whether any server has accepted this client's settings yet.
    pub(crate) fn was_ever_set_up(&self) -> bool {
        self.was_ever_set_up
    }

    /// Starts to record what each connection is used for, beginning with the current one, whose
    /// reply to `INFO` was `server_info`. Each new connection begins with that request.
    pub(crate) fn record_connections(&mut self, server_info: &str) {
        let server_info = Response::Bulk(server_info.into());
        self.recorded_connections = vec![RecordedConnection::new(self.address(), server_info)];
    }

    /// Ends [`Client::record_connections`], and returns the connections in order.
    pub(crate) fn take_recorded_connections(&mut self) -> Vec<RecordedConnection> {
        std::mem::take(&mut self.recorded_connections)
    }

    /// Hands over the authenticated socket to a caller that does its own I/O. No reply may be
    /// outstanding, because buffered input is discarded.
    pub(crate) fn into_socket(self) -> io::Result<TcpStream> {
        let reader = self.connection.ok_or(ErrorKind::NotConnected)?;
        Ok(reader.into_inner())
    }
}

/// Omits the password.
impl fmt::Debug for Client {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter
            .debug_struct("Client")
            .field("addresses", &self.addresses)
            .field("database", &self.session.database())
            .field("protocol", &self.session.settings().protocol)
            .field("is_queuing", &self.session.is_queuing())
            .finish_non_exhaustive()
    }
}

/// Turns an error reply into an `Err`, and returns any other reply as it is.
pub(crate) fn check_reply(response: Response) -> Result<Response> {
    let Response::Error(prefix, message) = response else { return Ok(response) };

    if is_outcome_unknown(&message) {
        return Err(Error::OutcomeUnknown(message));
    }
    Err(failure::refusal_error(&prefix, &message))
}
