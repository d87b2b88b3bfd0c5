//! The settings of a connection, which the client applies again whenever it reconnects.
//!
//! A program sends `HELLO 3 AUTH default secret`, and later `HELLO 2`. Its connection now speaks
//! RESP2 and is still authenticated. Neither request alone would recreate that, so the client keeps
//! the resulting values instead of the requests, and builds new requests from those values.

use super::session::OwnedRequest;
use crate::command::parse_unsigned;

/// The version of RESP that a connection speaks until `HELLO` changes it.
const INITIAL_PROTOCOL: u8 = 2;

/// The arguments of `AUTH`.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Credentials {
    pub(super) username: Option<Vec<u8>>,
    pub(super) password: Vec<u8>,
}

/// The settings that a server keeps for one connection. The default is those of a new connection.
#[derive(Clone)]
pub(super) struct ConnectionSettings {
    pub(super) credentials: Option<Credentials>,
    pub(super) database: u32,
    /// The version of RESP.
    pub(super) protocol: u8,
    /// The name that `CLIENT LIST` shows. It is empty if the connection has none.
    client_name: Vec<u8>,
    /// Whether `READONLY` is in effect.
    allows_stale_reads: bool,
}

impl Default for ConnectionSettings {
    fn default() -> ConnectionSettings {
        ConnectionSettings::new(None, 0)
    }
}

impl ConnectionSettings {
    pub(super) fn new(credentials: Option<Credentials>, database: u32) -> ConnectionSettings {
        ConnectionSettings {
            credentials,
            database,
            protocol: INITIAL_PROTOCOL,
            client_name: Vec::new(),
            allows_stale_reads: false,
        }
    }

    /// Returns whether the command `name` can change a setting.
    pub(super) fn may_be_changed_by(name: &str) -> bool {
        matches!(name, "AUTH" | "HELLO" | "SELECT" | "CLIENT" | "READONLY" | "READWRITE" | "RESET")
    }

    /// Applies a request that the server has executed successfully. `name` is in upper case.
    pub(super) fn apply(&mut self, name: &str, args: &[&[u8]]) {
        match (name, &args[1..]) {
            ("AUTH", [password]) => self.set_credentials(None, password),
            ("AUTH", [username, password]) => self.set_credentials(Some(username), password),
            ("HELLO", [version, options @ ..]) => {
                self.protocol = parse_unsigned(version).unwrap_or(self.protocol);
                self.apply_hello_options(options);
            }
            ("SELECT", [database]) => {
                self.database = parse_unsigned(database).unwrap_or(self.database);
            }
            ("CLIENT", [option, client_name]) if option.eq_ignore_ascii_case(b"SETNAME") => {
                self.client_name = client_name.to_vec();
            }
            ("READONLY", _) => self.allows_stale_reads = true,
            ("READWRITE", _) => self.allows_stale_reads = false,
            // The server logs the connection out too, but the client then authenticates again.
            ("RESET", _) => *self = ConnectionSettings::new(self.credentials.take(), 0),
            _ => {}
        }
    }

    /// Applies `[AUTH username password] [SETNAME name]`, in either order.
    fn apply_hello_options(&mut self, mut options: &[&[u8]]) {
        loop {
            match options {
                [option, username, password, rest @ ..] if option.eq_ignore_ascii_case(b"AUTH") => {
                    self.set_credentials(Some(username), password);
                    options = rest;
                }
                [_setname, client_name, rest @ ..] => {
                    self.client_name = client_name.to_vec();
                    options = rest;
                }
                _ => return,
            }
        }
    }

    fn set_credentials(&mut self, username: Option<&[u8]>, password: &[u8]) {
        let username = username.map(<[u8]>::to_vec);
        self.credentials = Some(Credentials { username, password: password.to_vec() });
    }

    /// Returns the requests that give a new connection these settings, in order. A setting that has
    /// its initial value is left out, because some servers do not offer `SELECT` or `HELLO` at all.
    pub(super) fn setup_requests(&self) -> Vec<OwnedRequest> {
        let mut requests = Vec::new();

        if let Some(Credentials { username, password }) = self.credentials.clone() {
            let mut request = vec![b"AUTH".to_vec()];
            request.extend(username);
            request.push(password);
            requests.push(request);
        }
        if self.protocol != INITIAL_PROTOCOL {
            requests.push(vec![b"HELLO".to_vec(), self.protocol.to_string().into()]);
        }
        if !self.client_name.is_empty() {
            requests.push(vec![b"CLIENT".to_vec(), b"SETNAME".to_vec(), self.client_name.clone()]);
        }
        if self.allows_stale_reads {
            requests.push(vec![b"READONLY".to_vec()]);
        }
        if self.database != 0 {
            requests.push(vec![b"SELECT".to_vec(), self.database.to_string().into()]);
        }
        requests
    }
}

/// Returns whether a request authenticates its connection. `name` is in upper case.
pub(super) fn has_password(name: &str, args: &[&[u8]]) -> bool {
    if !matches!(name, "AUTH" | "HELLO") {
        return false;
    }

    let mut settings = ConnectionSettings::default();
    settings.apply(name, args);
    settings.credentials.is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies `requests`, and returns those that set up the next connection. Both are separated by
    /// semicolons.
    fn setup_after(requests: &str) -> String {
        let mut settings = ConnectionSettings::default();
        for request in requests.split("; ") {
            let args: Vec<&[u8]> = request.split(' ').map(str::as_bytes).collect();
            settings.apply(request.split(' ').next().unwrap(), &args);
        }

        let mut lines = Vec::new();
        for request in settings.setup_requests() {
            lines.push(String::from_utf8(request.join(&b' ')).unwrap());
        }
        lines.join("; ")
    }

    #[test]
    fn a_new_connection_is_set_up_like_the_last_one() {
        for (requests, setup) in [
            ("SELECT 3; SELECT 4; READONLY; AUTH secret", "AUTH secret; READONLY; SELECT 4"),
            ("SELECT 3; SELECT 0; READONLY; READWRITE; HELLO 3; HELLO 2", ""),
            ("HELLO 3 AUTH ann secret; HELLO", "AUTH ann secret; HELLO 3"),
            ("AUTH old; HELLO 2 setname AUTH auth ann new", "AUTH ann new; CLIENT SETNAME AUTH"),
            ("HELLO 2 SETNAME old; CLIENT SETNAME new", "CLIENT SETNAME new"),
            ("HELLO 3 AUTH ann secret; SELECT 3; RESET", "AUTH ann secret"),
        ] {
            assert_eq!(setup_after(requests), setup, "{requests}");
        }
    }
}
