//! Binds the server's listening sockets.
//!
//! A user starts a server on 127.0.0.1 and connects to `localhost`, which many machines resolve to
//! the IPv6 address ::1. So a server on 127.0.0.1 also listens on the same port of ::1, its
//! *companion address*.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::time::Duration;

use log::warn;

use crate::base::addresses::socket_address;
use crate::base::error::{Error, Result};
use crate::base::locks::poll;
use crate::base::sockets;
use crate::config::Configuration;

/// How long `bind` is retried while the port is in use. After `kill -9` and an immediate restart,
/// the old process may still hold the port for a moment.
const BIND_RETRY_TIMEOUT: Duration = Duration::from_secs(1);

/// The timeout for connecting to our own port during a stop. Only a full backlog delays such a
/// connection.
const WAKE_TIMEOUT: Duration = Duration::from_millis(100);

/// Listens on the configured address. The error tells the operator what to try instead.
pub fn listen(configuration: &Configuration) -> Result<TcpListener> {
    let address = socket_address(configuration.bind, configuration.port);
    bind_with_retry(address).map_err(|error| bind_error(address, error))
}

/// The companion of `address`. Only 127.0.0.1 has one.
pub(super) fn ipv6_companion_address(address: SocketAddr) -> Option<SocketAddr> {
    if address.ip() != Ipv4Addr::LOCALHOST {
        return None;
    }
    Some(SocketAddr::from((Ipv6Addr::LOCALHOST, address.port())))
}

/// Listens on the companion of `address`, if possible. The server also works without it.
pub(super) fn listen_on_ipv6_companion(address: SocketAddr) -> Option<TcpListener> {
    let companion = ipv6_companion_address(address)?;

    match bind_with_retry(companion) {
        Ok(listener) => Some(listener),
        Err(error) if is_port_in_use(&error) => {
            let port = address.port();
            warn!(
                "another program is listening on [::1]:{port}, so clients that connect to \
                 `localhost` may reach it instead of this server; use 127.0.0.1"
            );
            None
        }
        // The machine may not have IPv6.
        Err(_) => None,
    }
}

/// Connects to our own listener at `address`, so that its accept loop notices a stop. That loop
/// blocks without a timeout, and only checks the stop signal when a connection arrives.
pub(super) fn wake_accept_loop(mut address: SocketAddr) {
    // Not every system can connect to the unspecified address, which stands for all addresses.
    if address.ip().is_unspecified() {
        address.set_ip(match address.ip() {
            IpAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
        });
    }

    // If this fails, the loop has already ended, or the next connection wakes it.
    let _ = sockets::connect(&address, WAKE_TIMEOUT);
}

fn bind_with_retry(address: SocketAddr) -> io::Result<TcpListener> {
    poll(
        BIND_RETRY_TIMEOUT,
        || TcpListener::bind(address),
        |result| !result.as_ref().is_err_and(is_port_in_use),
    )
}

fn is_port_in_use(error: &io::Error) -> bool {
    error.kind() == ErrorKind::AddrInUse
}

fn bind_error(address: SocketAddr, error: io::Error) -> Error {
    let message = match error.kind() {
        ErrorKind::AddrInUse => {
            let port = address.port();
            format!("port {port} is in use; choose another, or stop the program that uses it")
        }
        ErrorKind::PermissionDenied => {
            format!(
                "not allowed to listen on {address}; ports below 1024 need privileges, so try a \
                 higher one such as 8080"
            )
        }
        ErrorKind::AddrNotAvailable => {
            format!("{} is not an address of this machine; try --bind 127.0.0.1", address.ip())
        }
        _ => format!("cannot listen on {address}: {error}"),
    };
    Error::Fatal(message)
}
