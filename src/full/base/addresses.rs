//! Parsers for network addresses, cluster names and ids.
//!
//! The same text can come from an operator (`--peer node2:8080`) or from another node in a
//! handshake, so nothing here trusts its input. No host name is resolved. Errors are plain strings,
//! which `clap` prints after the name of the option.
//!
//! # Link-local addresses
//!
//! Two machines that are joined by a cable, without a router, have only *link-local* IPv6
//! addresses. Such an address is unique only on its own cable, so it comes with a *zone* that names
//! the network interface: `fe80::1%eth0`.
//!
//! The address to listen on is an [`IpAddr`], which has no field for a zone. But the third and
//! fourth groups of a link-local address are always zero (RFC 4291), so [`parse_bind`] *embeds* the
//! number of the interface there. The BSD kernels use a similar trick.
//!
//! ```text
//! --bind fe80::1%eth0    parse_bind        fe80:0:0:2::1       if eth0 is interface 2
//! fe80:0:0:2::1          socket_address    [fe80::1%2]:8080
//! ```
//!
//! The address in the middle is not a real one. Use [`socket_address`] to listen on it or to
//! connect to it, and [`display_bind`] to show it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6, ToSocketAddrs};

use crate::base::error::Error;
use crate::base::passwords::may_contain_password;
use crate::base::quoting::quote_for_shell;

/// The longest `host:port`: a host name of 256 bytes, a colon and five digits.
const ADDRESS_BYTES_MAX: usize = 262;

const CLUSTER_NAME_BYTES_MAX: usize = 64;

/// The bits of a link-local address that hold an embedded zone: its third and fourth groups.
const ZONE_MASK: u128 = 0x0000_0000_ffff_ffff_0000_0000_0000_0000;
const ZONE_SHIFT: u32 = ZONE_MASK.trailing_zeros();

/// The advice for an address that [may contain a password](may_contain_password).
const URL_ADVICE: &str = "URLs are not accepted; a password belongs in --password-file FILE or in \
                          KVSTORE_PASSWORD";

/// Parses a `host:port` from an operator. This is stricter than [`parse_advertised`]: it rejects
/// anything that may contain a password, because addresses are logged and sent to other nodes.
pub fn parse_host_port(text: &str) -> Result<String, String> {
    if may_contain_password(text) {
        return Err(format!("not HOST:PORT; try localhost:8080. {URL_ADVICE}"));
    }
    if let Ok(port @ 1..) = text.parse::<u16>() {
        return Err(format!("not HOST:PORT; try localhost:{port}"));
    }
    parse_advertised(text)
}

/// Parses one address of a list, which may have spaces around its commas.
pub(crate) fn parse_listed_address(text: &str) -> Result<String, String> {
    parse_host_port(text.trim())
}

/// Parses a `host:port` that can be dialed, which rules out port 0 and wildcard addresses such as
/// `0.0.0.0`. An IPv6 address must be in brackets.
///
/// Addresses in handshakes and in Raft logs pass through this, so it must never become stricter.
pub fn parse_advertised(text: &str) -> Result<String, String> {
    let (host, port) = text.rsplit_once(':').unwrap_or_default();
    let bare_host = trim_brackets(host);

    let has_brackets = host.starts_with('[') && host.ends_with(']');
    let is_ipv6 = bare_host.contains(':');
    let is_valid_host = !bare_host.is_empty() && has_brackets == is_ipv6;
    let is_valid_port = port.parse::<u16>().is_ok_and(|port| port > 0);

    // Addresses are embedded in logs, files and handshakes, where spaces and `@` separate fields.
    let is_safe_to_embed = text.len() <= ADDRESS_BYTES_MAX
        && text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'@');

    if !is_valid_host || !is_valid_port || !is_safe_to_embed {
        return Err("not HOST:PORT; try localhost:8080".into());
    }
    if let Ok(address) = bare_host.parse::<IpAddr>()
        && address.is_unspecified()
    {
        return Err(format!(
            "{address} stands for every interface, so it cannot be connected to; pass a specific \
             address"
        ));
    }
    Ok(text.into())
}

/// Parses a host name or IP address without a port. Brackets around an IP address are removed.
pub fn parse_host(text: &str) -> Result<String, String> {
    if may_contain_password(text) {
        return Err(format!("not a host name or IP address; try localhost. {URL_ADVICE}"));
    }

    let bare_host = text.strip_circumfix('[', ']').unwrap_or(text);

    // A link-local IPv6 address ends in a zone, as in `fe80::1%eth0`, which `IpAddr` rejects.
    let without_zone = bare_host.split('%').next().unwrap_or_default();
    if without_zone.parse::<IpAddr>().is_ok() {
        return Ok(bare_host.into());
    }

    // Give a specific hint for the two usual mistakes: `localhost:8080`, and `8080` on its own.
    if let Some((host, port)) = text.rsplit_once(':')
        && parse_host_port(text).is_ok()
    {
        let host = quote_for_shell(host.trim_matches(['[', ']']));
        return Err(format!("HOST and PORT are separate arguments; try {host} {port}"));
    }
    if text.parse::<u16>().is_ok() {
        return Err(format!("the host must come before the port; try localhost {text}"));
    }

    // Append a dummy port to reuse the checks on host names.
    if text.contains([':', '/']) || parse_host_port(&format!("{text}:1")).is_err() {
        return Err("not a host name or IP address; try localhost".into());
    }
    Ok(text.into())
}

/// Parses the address to listen on: an IP address, or `localhost` for `127.0.0.1`.
///
/// A link-local IPv6 address needs a zone, which must name an interface of this machine. The result
/// then has the zone embedded, and [`socket_address`] takes it out again.
pub fn parse_bind(text: &str) -> Result<IpAddr, String> {
    let text = if text == "localhost" { "127.0.0.1" } else { trim_brackets(text) };
    let (without_zone, zone) = match text.split_once('%') {
        Some((address, zone)) => (address, Some(zone)),
        None => (text, None),
    };
    let Ok(address) = without_zone.parse::<IpAddr>() else {
        return Err("not an IP address; try 127.0.0.1, or 0.0.0.0 for all interfaces".into());
    };

    if let IpAddr::V6(address) = address
        && address.is_unicast_link_local()
    {
        let Some(zone) = zone else {
            return Err(format!("a link-local address needs its interface, as in {address}%eth0"));
        };
        return embed_zone(address, zone).map(IpAddr::V6);
    }

    if zone.is_some() {
        return Err("only a link-local address (fe80::…) can have a %zone".into());
    }
    Ok(address)
}

/// Embeds in a link-local address the number of the interface that `zone` names.
fn embed_zone(address: Ipv6Addr, zone: &str) -> Result<Ipv6Addr, String> {
    if address.to_bits() & ZONE_MASK != 0 {
        return Err("a link-local address must be in fe80::/64; try --bind ::".into());
    }

    // The standard library cannot look up an interface, but the system's resolver does that for
    // an address with a zone.
    let any_port = 0;
    let resolved = (format!("{address}%{zone}"), any_port).to_socket_addrs();
    let Some(SocketAddr::V6(resolved)) = resolved.ok().and_then(|mut found| found.next()) else {
        return Err("this machine has no network interface with the name after the %".into());
    };

    let zone_bits = u128::from(resolved.scope_id()) << ZONE_SHIFT;
    Ok(Ipv6Addr::from_bits(address.to_bits() | zone_bits))
}

/// Combines an address from [`parse_bind`] with a port. An embedded zone becomes the *scope id*,
/// which is where a socket address keeps the number of its interface.
pub fn socket_address(bind: IpAddr, port: u16) -> SocketAddr {
    match bind {
        IpAddr::V6(address) if address.is_unicast_link_local() => {
            let scope_id = ((address.to_bits() & ZONE_MASK) >> ZONE_SHIFT) as u32;
            let address = Ipv6Addr::from_bits(address.to_bits() & !ZONE_MASK);
            let flow_label = 0;
            SocketAddrV6::new(address, port, flow_label, scope_id).into()
        }
        _ => SocketAddr::new(bind, port),
    }
}

/// Formats an address from [`parse_bind`] for people. A zone is shown as the interface's number.
pub fn display_bind(bind: IpAddr) -> String {
    match socket_address(bind, 0) {
        SocketAddr::V6(address) if address.scope_id() != 0 => {
            format!("{}%{}", address.ip(), address.scope_id())
        }
        _ => bind.to_string(),
    }
}

/// Parses the name of a cluster.
pub fn parse_cluster(text: &str) -> Result<String, String> {
    let has_valid_length = (1..=CLUSTER_NAME_BYTES_MAX).contains(&text.len());
    if !has_valid_length || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err("must be 1 to 64 printable characters (ASCII, no spaces)".into());
    }
    Ok(text.into())
}

/// Parses a node id, or another 64-bit number that is written as exactly 16 hex digits.
pub fn parse_id(text: &str) -> Option<u64> {
    // `from_str_radix` alone would also accept fewer digits, and a leading `+`.
    if text.len() != 16 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }
    u64::from_str_radix(text, 16).ok()
}

/// Whether the host in `address` is `localhost` or a loopback address. Any other name counts as
/// remote, even if it would resolve to this machine.
pub fn is_of_this_machine(address: &str) -> bool {
    let host = match address.rsplit_once(':') {
        Some((host, _port)) => trim_brackets(host),
        None => trim_brackets(address),
    };
    host.eq_ignore_ascii_case("localhost")
        || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

/// Returns the address that a node advertises by default if it listens on `listening`.
pub(crate) fn default_advertised(listening: SocketAddr) -> String {
    if listening.ip() == Ipv4Addr::LOCALHOST {
        return format!("localhost:{}", listening.port());
    }
    listening.to_string()
}

/// Whether two `host:port` addresses are the same, apart from how they spell `127.0.0.1`. A node
/// that listens there advertises `localhost`.
///
/// No other name is resolved, because it may lead to another node than it did a moment ago.
pub(crate) fn is_same_address(first: &str, second: &str) -> bool {
    match (localhost_port(first), localhost_port(second)) {
        (Some(first_port), Some(second_port)) => first_port == second_port,
        _ => first == second,
    }
}

/// Returns the port of an address whose host is `localhost` or `127.0.0.1`.
pub(crate) fn localhost_port(address: &str) -> Option<&str> {
    let (host, port) = address.rsplit_once(':')?;
    let is_localhost = host.eq_ignore_ascii_case("localhost") || host == "127.0.0.1";
    is_localhost.then_some(port)
}

/// Builds the error for an advertised address that the [`DialPolicy`] does not allow.
///
/// [`DialPolicy`]: crate::config::DialPolicy
pub fn dial_forbidden_error(address: &str) -> Error {
    Error::refused(format!(
        "cannot connect to the advertised address '{address}': a node without a password only \
         connects to its own machine and to its --peer addresses. Set the same password on all \
         nodes, add this address with --peer, or pass --insecure"
    ))
}

fn trim_brackets(host: &str) -> &str {
    host.trim_start_matches('[').trim_end_matches(']')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_for_a_bare_port_keeps_that_port() {
        assert_eq!(parse_host_port("8081").unwrap_err(), "not HOST:PORT; try localhost:8081");
    }

    #[test]
    fn only_localhost_has_a_second_spelling() {
        assert!(is_same_address("127.0.0.1:80", "localhost:80"));
        assert!(is_same_address("LOCALHOST:80", "127.0.0.1:80"));
        assert!(is_same_address("node:80", "node:80"));

        // Another node can listen at each of these.
        for other in ["127.0.0.1:81", "127.0.0.2:80", "[::1]:80", "node:80"] {
            assert!(!is_same_address(other, "localhost:80"), "{other}");
        }
    }

    #[test]
    fn parse_host_port_accepts_only_addresses_that_can_be_dialed() {
        for valid in ["localhost:8080", "10.0.0.1:1", "[::1]:8080", "kv-1.example:65535"] {
            assert!(parse_host_port(valid).is_ok(), "{valid}");
        }

        for invalid in [
            "",
            "localhost",
            ":8080",
            "h:0",
            "h:65536",
            "h:x",
            "::1:8080",
            "0.0.0.0:8080",
            "[::]:8080",
            "a b:1",
            "a@b:1",
            "h/?password=x:1",
        ] {
            assert!(parse_host_port(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn the_zone_of_a_link_local_address_reaches_the_socket_address() {
        for text in ["fe80::1%1", "[fe80::1%1]"] {
            let bind = parse_bind(text).unwrap();

            assert_eq!(socket_address(bind, 8080).to_string(), "[fe80::1%1]:8080");
            assert_eq!(display_bind(bind), "fe80::1%1");
        }
    }

    #[test]
    fn an_address_without_a_zone_is_left_as_it_is() {
        for text in ["10.0.0.1", "::", "2001:db8:1:2::1"] {
            let bind = parse_bind(text).unwrap();

            assert_eq!(socket_address(bind, 8080).ip().to_string(), text);
            assert_eq!(display_bind(bind), text);
        }
    }

    #[test]
    fn parse_bind_explains_a_missing_or_wrong_zone() {
        for (text, hint) in [
            ("fe80::1", "as in fe80::1%eth0"),
            ("fe80::1%no-such-interface", "no network interface"),
            ("fe80:0:0:1::1%1", "fe80::/64"),
            ("10.0.0.1%1", "only a link-local address"),
        ] {
            assert!(parse_bind(text).is_err_and(|reason| reason.contains(hint)), "{text}");
        }
    }

    #[test]
    fn parse_host_accepts_names_and_ip_addresses() {
        for (text, host) in [
            ("localhost", "localhost"),
            ("10.0.0.1", "10.0.0.1"),
            ("::1", "::1"),
            ("[::1]", "::1"),
            ("fe80::1%eth0", "fe80::1%eth0"),
            ("[fe80::1%eth0]", "fe80::1%eth0"),
        ] {
            assert_eq!(parse_host(text).as_deref(), Ok(host));
        }
    }

    #[test]
    fn parse_host_rejects_ports_and_urls_with_a_hint() {
        for (text, hint) in [
            ("localhost:7000", "try localhost 7000"),
            ("[::1]:7000", "try ::1 7000"),
            ("", "try localhost"),
            ("a b", "try localhost"),
            ("http://localhost", "try localhost"),
            ("localhost/", "try localhost"),
            ("localhost:x", "try localhost"),
        ] {
            assert!(parse_host(text).is_err_and(|reason| reason.contains(hint)), "{text}");
        }
    }
}
