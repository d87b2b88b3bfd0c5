//! Hints for a word that the command line has taken for a host, but that was meant otherwise.
//!
//! A first word that is no command is taken for a host. So `kvstore client backup` and
//! `kvstore client PNIG` fail only when they try to connect, and the advice of that error, to start
//! a server, does not help. If no host has the name, the error says what the word resembles.

use std::net::ToSocketAddrs;
use std::path::Path;

use kvstore::error::Error;
use kvstore::internals::tools::{quote_for_shell, suggest_command_name};

/// Improves an error of `kvstore client` that occurred while it was connecting.
pub fn explain_client_error(error: Error, host: &str, port: u16) -> Error {
    with_hint(error, host, port, client_hint(host, port))
}

/// Improves an error of `kvstore export`.
pub fn explain_export_error(error: Error, host: &str, port: u16) -> Error {
    let file = quote_for_shell(host);
    let hint = format!(
        "If '{host}' is meant to be the backup, run `kvstore export localhost:{port} > {file}`"
    );
    with_hint(error, host, port, Some(hint))
}

fn client_hint(host: &str, port: u16) -> Option<String> {
    if Path::new(host).is_file() {
        let file = quote_for_shell(host);
        return Some(format!(
            "To run or restore that file, run `kvstore client localhost:{port} < {file}`"
        ));
    }

    let command = suggest_command_name(host.as_bytes())?;
    Some(format!("Did you mean the command {command}?"))
}

fn with_hint(error: Error, host: &str, port: u16, hint: Option<String>) -> Error {
    // An IPv6 address may be in brackets or have a zone, and is never meant as anything else.
    let is_ipv6_address = host.contains(':');

    if matches!(error, Error::Unreachable(_))
        && let Some(hint) = hint
        && !is_ipv6_address
        && (host, port).to_socket_addrs().is_err()
    {
        return Error::Unreachable(format!(
            "cannot connect to {host}:{port}: no host of that name was found. {hint}"
        ));
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hint_says_what_the_host_resembles() {
        for (host, expected) in [
            ("PNIG", "Did you mean the command PING?"),
            ("Cargo.toml", "`kvstore client localhost:5 < Cargo.toml`"),
        ] {
            let hint = client_hint(host, 5).unwrap();
            assert!(hint.ends_with(expected), "{hint}");
        }
        assert_eq!(client_hint("database.example", 5), None);
    }

    #[test]
    fn a_hint_quotes_the_name_of_a_file() {
        let file = tempfile::NamedTempFile::with_prefix("backup(1)").unwrap();
        let path = file.path().to_str().unwrap();

        let hint = client_hint(path, 5).unwrap();

        assert!(hint.ends_with(&format!("`kvstore client localhost:5 < '{path}'`")), "{hint}");
    }

    #[test]
    fn a_host_that_exists_gets_no_hint() {
        for host in ["127.0.0.1", "[::1]"] {
            let error = Error::Unreachable(format!("cannot connect to {host}:5: timed out"));
            let message = error.to_string();
            assert_eq!(explain_export_error(error, host, 5).to_string(), message);
        }
    }
}
