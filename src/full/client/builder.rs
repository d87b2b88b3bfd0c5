//! [`ClientBuilder`], which collects the settings of a [`Client`] and then connects.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use super::connection::NoConnection;
use super::redis_url::RedisUrl;
use super::settings::{ConnectionSettings, Credentials};
use super::{Client, NO_ADDRESS, SILENCE_TIMEOUT, SetupTime};
use crate::base::error::{Error, Result};
use crate::base::random::random_id;

/// The settings of a [`Client`] that has not connected yet. [`Client::builder`] creates one.
///
/// Only an address is required:
///
/// ```no_run
/// use std::time::Duration;
///
/// let client = kvstore::Client::builder()
///     .addresses(["node1:8080", "node2:8080", "node3:8080"])
///     .password("correct horse")
///     .database(2)
///     .timeout(Duration::from_secs(2))
///     .connect()?;
/// # Ok::<(), kvstore::Error>(())
/// ```
///
/// A builder can connect any number of times, for example once for each thread.
#[derive(Clone)]
#[must_use = "a builder does nothing until `connect` is called"]
pub struct ClientBuilder {
    addresses: Vec<String>,
    username: Option<Vec<u8>>,
    password: Option<Vec<u8>>,
    database: Option<u32>,
    timeout: Duration,
    spreads_load: bool,
    /// The first URL, with which all later ones must agree.
    first_url: Option<RedisUrl>,
    /// What is wrong with a URL. It is kept until `connect`, so that calls can be chained.
    url_error: Option<String>,
}

/// Omits the password.
impl fmt::Debug for ClientBuilder {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter
            .debug_struct("ClientBuilder")
            .field("addresses", &self.addresses)
            .field("database", &self.database.unwrap_or(0))
            .field("timeout", &self.timeout)
            .finish_non_exhaustive()
    }
}

impl ClientBuilder {
    pub(super) fn new() -> ClientBuilder {
        ClientBuilder {
            addresses: Vec::new(),
            username: None,
            password: None,
            database: None,
            first_url: None,
            timeout: SILENCE_TIMEOUT,
            spreads_load: false,
            url_error: None,
        }
    }

    /// Adds a server: a `host:port` string, a [`SocketAddr`](std::net::SocketAddr), or a URL as
    /// described at [`ClientBuilder::url`].
    ///
    /// By default, the client uses the first server that is available, and fails over to the
    /// others.
    pub fn address(mut self, address: impl ToString) -> ClientBuilder {
        let address = address.to_string();
        if address.contains("://") {
            return self.url(&address);
        }

        self.addresses.push(address);
        self
    }

    /// Adds several servers. See [`ClientBuilder::address`].
    pub fn addresses(self, addresses: impl IntoIterator<Item = impl ToString>) -> ClientBuilder {
        addresses.into_iter().fold(self, ClientBuilder::address)
    }

    /// Adds the server in a URL of the form `redis://[[user]:password@]host[:port][/database]`, and
    /// takes the password and the database from the URL if it has them.
    ///
    /// As in other Redis libraries, the port defaults to 6379, and special characters in the
    /// password are percent-encoded. [`ClientBuilder::connect`] reports an invalid URL.
    ///
    /// All servers of a client are used with the same user, password and database. So it is also an
    /// error if two URLs differ in any of those.
    pub fn url(mut self, url: &str) -> ClientBuilder {
        let url = match RedisUrl::parse(url) {
            Ok(url) => url,
            Err(reason) => {
                self.url_error = Some(reason);
                return self;
            }
        };

        let first_url = self.first_url.get_or_insert_with(|| url.clone());
        if let Some(setting) = first_url.find_different_setting(&url) {
            self.url_error = Some(format!(
                "the URLs differ in their {setting}, but a client uses the same for all servers"
            ));
        }

        self.addresses.push(url.address);
        if url.password.is_some() {
            self.username = url.username;
            self.password = url.password;
        }
        self.database = url.database.or(self.database);
        self
    }

    /// Sets whether each client begins at a random server, and fails over in a random order. Many
    /// clients then share the servers evenly. By default, a client takes the servers in the order
    /// in which they were added.
    ///
    /// A command that acts on one server, such as `SHUTDOWN`, is refused unless the client happens
    /// to be using the server that was added first.
    pub fn spread(mut self, spreads_load: bool) -> ClientBuilder {
        self.spreads_load = spreads_load;
        self
    }

    /// Sets the password with which every connection authenticates.
    pub fn password(mut self, password: impl AsRef<[u8]>) -> ClientBuilder {
        self.password = Some(password.as_ref().to_vec());
        self
    }

    /// Sets the database that every connection selects. The default is 0.
    pub fn database(mut self, database: u32) -> ClientBuilder {
        self.database = Some(database);
        self
    }

    /// Sets how long a server may stay silent while it owes a reply. The default is
    /// [`SILENCE_TIMEOUT`].
    ///
    /// This is not a deadline for the whole request. A read that times out is sent to the next
    /// server, and commands that are slow by design, such as `WAIT`, get extra time.
    pub fn timeout(mut self, timeout: Duration) -> ClientBuilder {
        self.timeout = timeout;
        self
    }

    /// Connects to the first server that is available, or after [`ClientBuilder::spread`], to a
    /// random one.
    ///
    /// # Errors
    ///
    /// - [`Error::Usage`] if a setting is invalid, a server rejects the password or database, or
    ///   selecting the database needs a password and there is none.
    /// - [`Error::Unreachable`] if no server is available. An address that is not `host:port`
    ///   counts as an unavailable server, and not as an invalid setting.
    pub fn connect(&self) -> Result<Client> {
        let mut client = self.build()?;
        client.reconnect(SetupTime::BeforeRequest).map_err(NoConnection::into_error)?;
        Ok(client)
    }

    /// Checks the settings, and creates a client that has not connected yet.
    pub(crate) fn build(&self) -> Result<Client> {
        if let Some(reason) = &self.url_error {
            return Err(Error::Usage(format!("invalid URL: {reason}")));
        }
        if self.addresses.is_empty() {
            return Err(Error::Usage(NO_ADDRESS.into()));
        }
        if self.timeout.is_zero() {
            return Err(Error::Usage("the client's timeout must be greater than zero".into()));
        }

        let username = self.username.clone();
        let credentials = self.password.clone().map(|password| Credentials { username, password });
        let settings = ConnectionSettings::new(credentials, self.database.unwrap_or(0));

        let mut client = Client::new(self.addresses.clone(), settings, self.timeout);
        client.has_explicit_database = self.database.is_some();
        if self.spreads_load {
            randomize_servers(&mut client);
        }
        Ok(client)
    }
}

/// Balances the load: chooses at random where `client` begins, and where it fails over to.
///
/// With `--spread`, each run of the client calls this once, so 60 runs send about 20 reads to each
/// of three nodes. The clients need not know of each other, and the servers take no part, because
/// every node has all the data. [`ClientBuilder::connect`] then dials the chosen node, or the next
/// one if that is down.
fn randomize_servers(client: &mut Client) {
    // An address that is listed twice would get twice the load.
    let mut seen = BTreeSet::new();
    client.addresses.retain(|address| seen.insert(address.clone()));

    // Shuffle the addresses, or all clients of a failed server would move to the same one. Index 0
    // must stay the user's first server, because `SHUTDOWN` may be sent only to that one.
    client.addresses[1..].sort_by_cached_key(|_| random_id());

    // The client visits the list in a circle, so it can begin anywhere.
    client.current = random_id() as usize % client.addresses.len();
}
