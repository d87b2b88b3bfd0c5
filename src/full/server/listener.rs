//! Binds the server's listening sockets.
//!
//! A user starts a server on 127.0.0.1 and connects to `localhost`, which many machines resolve to
//! the IPv6 address ::1. So a server on 127.0.0.1 also listens on the same port of ::1, its
//! *companion address*. If another program has the port there, the server does not start, because
//! some of its clients would read and write that program's data.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::time::Duration;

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

/// How many ports the system may choose for port 0, until one is free on ::1 too.
const CHOSEN_PORTS_MAX: usize = 5;

/// Listens on the configured address, which is the first of the listeners, and on its companion.
/// The error tells the operator what to try instead.
pub fn listen(configuration: &Configuration) -> Result<Vec<TcpListener>> {
    let address = socket_address(configuration.bind, configuration.port);

    let mut result = listen_with_companion(address);
    for _ in 1..CHOSEN_PORTS_MAX {
        if address.port() == 0 && result.is_err() {
            result = listen_with_companion(address);
        }
    }
    result
}

fn listen_with_companion(address: SocketAddr) -> Result<Vec<TcpListener>> {
    let primary = bind_with_retry(address).map_err(|error| bind_error(address, error))?;
    let address = primary.local_addr()?;
    let mut listeners = vec![primary];

    // A server on 0.0.0.0 has no companion, but `localhost` is meant to lead to it too.
    let has_companion = ipv6_companion_address(address).is_some();
    if !has_companion && address.ip() != Ipv4Addr::UNSPECIFIED {
        return Ok(listeners);
    }

    let port = address.port();
    match bind_with_retry(SocketAddr::from((Ipv6Addr::LOCALHOST, port))) {
        Ok(companion) if has_companion => listeners.push(companion),
        Err(error) if is_port_in_use(&error) => {
            return Err(Error::Fatal(format!(
                "port {port} is in use on ::1, where clients of `localhost` may connect; choose \
                 another, or stop the program that uses it"
            )));
        }
        // Any other error means that the machine has no IPv6.
        Ok(_) | Err(_) => {}
    }
    Ok(listeners)
}

/// The companion of `address`. Only 127.0.0.1 has one.
pub(super) fn ipv6_companion_address(address: SocketAddr) -> Option<SocketAddr> {
    if address.ip() != Ipv4Addr::LOCALHOST {
        return None;
    }
    Some(SocketAddr::from((Ipv6Addr::LOCALHOST, address.port())))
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
            format!(
                "port {port} is in use; choose another, or stop the program that uses it (if you \
                 suspended that with Ctrl-Z, type fg and then press Ctrl-C)"
            )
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
