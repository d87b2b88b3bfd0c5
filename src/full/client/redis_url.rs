//! Parses `redis://` URLs, which applications commonly keep in a single environment variable.
//!
//! A URL may contain a password, and errors end up in logs. So no error quotes any part of the URL.

use crate::base::addresses::parse_host_port;
use crate::protocol::percent::percent_decode;

/// The port of a URL that names none. It is Redis's, as in every other library that reads the URL.
const DEFAULT_PORT: u16 = 6379;

const EXPECTED_FORM: &str = "expected redis://[[user]:password@]host[:port][/database]";

/// The parts of `redis://[[user]:password@]host[:port][/database]`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RedisUrl {
    /// The server, as `host:port`.
    pub(super) address: String,
    pub(super) username: Option<Vec<u8>>,
    pub(super) password: Option<Vec<u8>>,
    pub(super) database: Option<u32>,
}

impl RedisUrl {
    /// Parses a URL, or returns what is wrong with it.
    pub(super) fn parse(text: &str) -> Result<RedisUrl, String> {
        // A URL that was read from a file often ends in a line break.
        let rest = strip_scheme(text.trim())?;

        // Split at the last `@`, so that a password works even if its `@` or `/` is not encoded.
        let (credentials, location) = rest.rsplit_once('@').unwrap_or(("", rest));
        if location.contains(['?', '#']) {
            return Err(format!("options after '?' or '#' are not supported; {EXPECTED_FORM}"));
        }
        let (server, database) = location.split_once('/').unwrap_or((location, ""));

        // Without a colon, the text is the password, as it is for `redis-cli -u`.
        let (username, password) = credentials.split_once(':').unwrap_or(("", credentials));

        Ok(RedisUrl {
            address: parse_server(server)?,
            username: decode_credential(username)?,
            password: decode_credential(password)?,
            database: parse_database(database)?,
        })
    }

    /// Returns the name of a setting, apart from the address, in which `other` differs.
    pub(super) fn find_different_setting(&self, other: &RedisUrl) -> Option<&'static str> {
        if self.database.unwrap_or(0) != other.database.unwrap_or(0) {
            Some("database")
        } else if self.username != other.username || self.password != other.password {
            Some("user or password")
        } else {
            None
        }
    }
}

/// Returns the part of a URL after `redis://`.
fn strip_scheme(url: &str) -> Result<&str, String> {
    let (scheme, rest) = url.split_once("://").unwrap_or_default();

    match scheme.to_ascii_lowercase().as_str() {
        "redis" => Ok(rest),
        "rediss" => Err("rediss:// needs TLS, which this client does not have; connect to a TLS \
                         tunnel with redis://"
            .into()),
        _ => Err(EXPECTED_FORM.into()),
    }
}

/// Parses `host` or `host:port`, and returns `host:port`.
fn parse_server(server: &str) -> Result<String, String> {
    // The colons of an IPv6 address are inside its brackets.
    let has_port = server.contains(':') && !server.ends_with(']');
    let address = if has_port { server.to_string() } else { format!("{server}:{DEFAULT_PORT}") };

    parse_host_port(&address).map_err(|_| format!("the host or port is invalid; {EXPECTED_FORM}"))
}

/// Decodes a user name or a password. An empty one counts as absent.
fn decode_credential(text: &str) -> Result<Option<Vec<u8>>, String> {
    if text.is_empty() {
        return Ok(None);
    }

    match percent_decode(text.as_bytes()) {
        Some(decoded) => Ok(Some(decoded)),
        None => Err("a '%' in the user name or password must be written as %25".into()),
    }
}

fn parse_database(text: &str) -> Result<Option<u32>, String> {
    if text.is_empty() {
        return Ok(None);
    }

    match text.parse() {
        Ok(database) => Ok(Some(database)),
        Err(_) => Err(format!("the database must be a number; {EXPECTED_FORM}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_port_defaults_to_that_of_redis() {
        for (url, address) in [
            ("redis://cache", "cache:6379"),
            ("REDIS://cache:8080/\n", "cache:8080"),
            ("redis://[::1]", "[::1]:6379"),
            ("redis://[::1]:8080", "[::1]:8080"),
        ] {
            let expected = RedisUrl { address: address.into(), ..RedisUrl::default() };
            assert_eq!(RedisUrl::parse(url), Ok(expected));
        }
    }

    #[test]
    fn a_url_has_credentials_and_a_database() {
        let expected = RedisUrl {
            address: "cache:8080".into(),
            username: Some(b"default".to_vec()),
            password: Some(b"secret".to_vec()),
            database: Some(3),
        };
        assert_eq!(RedisUrl::parse("redis://default:secret@cache:8080/3"), Ok(expected));
    }

    #[test]
    fn a_password_may_contain_any_character() {
        for (url, password) in [
            ("redis://:a%20b%25@cache", "a b%"),
            ("redis://:a@b/c:d?e@cache", "a@b/c:d?e"),
            ("redis://secret@cache", "secret"),
        ] {
            let url = RedisUrl::parse(url).unwrap();
            assert_eq!(url.password.as_deref(), Some(password.as_bytes()));
            assert_eq!(url.username, None);
        }
    }

    #[test]
    fn an_error_names_the_cause_and_not_the_password() {
        for (url, cause) in [
            ("rediss://:secret@cache", "TLS"),
            ("http://:secret@cache", "expected redis://"),
            ("redis://:secret@cache:99999", "host or port"),
            ("redis://:secret", "host or port"),
            ("redis://:secret@cache/one", "database"),
            ("redis://cache?password=secret", "options"),
            ("redis://:secret%@cache", "%25"),
        ] {
            let error = RedisUrl::parse(url).unwrap_err();
            assert!(error.contains(cause), "{url}: {error}");
            assert!(!error.contains("secret"), "{url}: {error}");
        }
    }
}
