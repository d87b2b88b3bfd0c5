//! Access control: the password, and the defences against hostile web sites.
//!
//! A developer runs a node without a password on `localhost`, and opens `evil.example` in a
//! browser. That site's script can now make the browser send requests to the node, in two ways:
//!
//! - *Cross-site request forgery* (CSRF). The script sends a request to `localhost`. It cannot read
//!   the response, but a write has happened anyway. So every method except `GET` and `HEAD` must
//!   come from our own page, or from no page at all. The browser reports where a request comes from
//!   in `Origin` and `Sec-Fetch-Site`, which scripts cannot set.
//! - *DNS rebinding*. The attacker makes `evil.example` resolve to 127.0.0.1. The browser then
//!   considers the node to be part of that site, and lets the script read responses too. Such a
//!   request still has `Host: evil.example`, so the node only accepts an IP address, `localhost`
//!   and its advertised name.
//!
//! If a password is set, requests need Basic authentication (RFC 7617), and any `Host` is accepted:
//! a browser does not send the password for one host name to another.
//!
//! The probes `/livez` and `/readyz` need neither a password nor a known `Host`. They reveal no
//! data, and orchestrators and load balancers address a node by names of their own.
//!
//! Further reading: the Fetch Metadata specification, and OWASP's cheat sheet on CSRF.

use std::net::IpAddr;

use super::{http_error, is_read};
use crate::base::error::Result;
use crate::config::Configuration;
use crate::protocol::base64::{decode_base64, encode_base64};
use crate::protocol::http::HttpRequest;

/// Decides whether a request may be served. This needs only the headers, so that a request can be
/// refused before its body is read.
///
/// `check_password` returns whether a password is correct, or an error if it cannot check one now.
pub fn authorize(
    request: &HttpRequest,
    configuration: &Configuration,
    check_password: &mut dyn FnMut(&[u8]) -> Result<bool>,
) -> Result<()> {
    let has_password = configuration.passwords.is_set();

    if has_password {
        // A probe skips the check even if it carries a password. Otherwise, it would be delayed
        // when other clients at its address send wrong ones. Only short requests are exempt, so
        // that a client without the password cannot make the node buffer a large body.
        let is_short = request.len <= configuration.limits.unauthenticated_bytes_max;
        let is_exempt = is_probe(request) && is_short;
        if !is_exempt {
            authenticate(request, check_password)?;
        }
    } else if !is_probe(request) {
        let advertised = configuration.replication.advertise.as_deref();
        if !is_allowed_host(request.header("host"), advertised) {
            return Err(http_error(
                "403",
                "this Host is not allowed on a node without a password; use an IP address or \
                 localhost, or restart with a password in KVSTORE_PASSWORD, after an export if \
                 there is no --data-dir. The name in --advertise HOST:PORT also works, except on \
                 the nodes of --demo and --nodes",
            ));
        }
    }

    if !is_read(request) && !is_same_origin(request, configuration) {
        return Err(http_error("403", "refused: the request came from a page on another site"));
    }
    Ok(())
}

/// Whether a request is served even on a restricted connection, which is one that was accepted
/// during startup or beyond `--max-connections`.
pub fn is_monitoring_request(request: &HttpRequest) -> bool {
    is_probe(request) || request.path() == b"/metrics"
}

fn is_probe(request: &HttpRequest) -> bool {
    matches!(request.path(), b"/livez" | b"/readyz")
}

/// Fails with status 401 unless the request carries the correct password.
fn authenticate(
    request: &HttpRequest,
    check_password: &mut dyn FnMut(&[u8]) -> Result<bool>,
) -> Result<()> {
    let Some(password) = basic_auth_password(request) else {
        let message = "a password is required; use Basic authentication with the user default";
        return Err(http_error("401", message));
    };

    if !check_password(&password)? {
        return Err(http_error("401", "the password is wrong, or the user is not default"));
    }
    Ok(())
}

/// Extracts the password from the header `Authorization: Basic <Base64 of user:password>`.
///
/// The user must be `default` or empty. For any other user, this returns an empty password, which
/// then fails like any other wrong one.
fn basic_auth_password(request: &HttpRequest) -> Option<Vec<u8>> {
    const SCHEME: &[u8] = b"Basic ";

    let (scheme, encoded) = request.header("authorization")?.split_at_checked(SCHEME.len())?;
    if !scheme.eq_ignore_ascii_case(SCHEME) {
        return None;
    }

    let credentials = decode_base64(encoded.trim_ascii())?;
    let password = credentials.strip_prefix(b"default:").or(credentials.strip_prefix(b":"));
    Some(password.unwrap_or_default().to_vec())
}

/// Returns the header line with which a request presents `password`.
pub(crate) fn basic_auth_header(password: &[u8]) -> String {
    format!("Authorization: Basic {}\r\n", encode_base64(&[b"default:", password].concat()))
}

/// Whether a `Host` header rules out DNS rebinding, which needs a name that the attacker controls.
fn is_allowed_host(host: Option<&[u8]>, advertised: Option<&str>) -> bool {
    // Browsers always send the header, so this request is from some other program.
    let Some(host) = host else {
        return true;
    };
    let host = String::from_utf8_lossy(host);
    let name = strip_port(&host);

    // An IPv6 address is written in brackets.
    let in_brackets = name.strip_circumfix('[', ']');
    let is_ip_address = in_brackets.unwrap_or(name).parse::<IpAddr>().is_ok();
    let is_advertised =
        advertised.is_some_and(|advertised| name.eq_ignore_ascii_case(strip_port(advertised)));

    is_ip_address || name.eq_ignore_ascii_case("localhost") || is_advertised
}

/// Removes the `:port` from the end of a host, if it has one.
fn strip_port(host: &str) -> &str {
    let without_digits = host.trim_end_matches(|character: char| character.is_ascii_digit());

    match without_digits.strip_suffix(':') {
        // After two colons, as in `::1`, the digits are part of an IPv6 address.
        Some(name) if !name.ends_with(':') => name,
        _ => host,
    }
}

/// Whether a request comes from this node's own page, or from no page at all.
fn is_same_origin(request: &HttpRequest, configuration: &Configuration) -> bool {
    // `none` means that the user started the request, for example from the address bar.
    let fetch_site = request.header("sec-fetch-site");
    if fetch_site.is_some_and(|site| !matches!(site, b"same-origin" | b"none")) {
        return false;
    }

    // A reverse proxy may rewrite `Host`, which then differs from `Origin` even for our own page.
    // So trust `Sec-Fetch-Site` alone, but only with a password. Without one, the comparison with
    // `Host` is also what catches DNS rebinding through such a proxy.
    if fetch_site.is_some() && configuration.passwords.is_set() {
        return true;
    }

    let Some(origin) = request.header("origin") else {
        return true;
    };
    let origin_host = origin.strip_prefix(b"http://").or(origin.strip_prefix(b"https://"));
    match (origin_host, request.header("host")) {
        (Some(origin_host), Some(host)) => origin_host.eq_ignore_ascii_case(host),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn localhost_and_ip_addresses_are_allowed_hosts() {
        for host in [
            "localhost",
            "LocalHost:8080",
            "127.0.0.1",
            "127.0.0.1:80",
            "[::1]",
            "[::1]:8080",
            "10.1.2.3:1",
        ] {
            assert!(is_allowed_host(Some(host.as_bytes()), Some("node1:8080")), "{host}");
        }
    }

    #[test]
    fn foreign_and_malformed_hosts_are_rejected() {
        for host in [
            "",
            "evil.example",
            "localhost.evil.example:8080",
            "127.0.0.1.evil.example",
            "1",
            ":80",
            "[::1",
            "localhost:x",
        ] {
            assert!(!is_allowed_host(Some(host.as_bytes()), None), "{host}");
        }
    }
}
