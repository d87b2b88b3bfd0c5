//! Outbound TCP connections, for clients and for links to peers: opening one, and checking whether
//! an idle one is still usable.

use std::io::{self, ErrorKind, Write};
use std::net::{Ipv6Addr, SocketAddr, TcpStream, ToSocketAddrs};
use std::time::Duration;

use crate::base::addresses::localhost_port;
use crate::base::platform::enable_keepalive;

/// Checks, without blocking, whether an idle connection has become unusable: the other side has
/// closed it, or has sent bytes although no request is in flight.
///
/// `stream` must be in blocking mode. If this returns `true`, it may be left in non-blocking mode.
pub fn is_closed_or_readable(stream: &TcpStream) -> bool {
    if stream.set_nonblocking(true).is_err() {
        return true;
    }

    // On an open connection with nothing to read, a non-blocking peek fails with `WouldBlock`.
    let is_idle = stream.peek(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
    if !is_idle {
        return true;
    }

    stream.set_nonblocking(false).is_err()
}

/// Connects to `host:port`. If the host has several IP addresses, tries each in turn, with
/// `connect_timeout` for each.
pub fn open(
    address: &str,
    connect_timeout: Duration,
    write_timeout: Duration,
) -> io::Result<TcpStream> {
    let attempt = 0;
    let (stream, _) = connect_rotating(address, attempt, connect_timeout, write_timeout)?;
    Ok(stream)
}

/// Like [`open`], but starts at a different IP address for each `attempt`. Otherwise, a machine
/// that accepts connections but is of no use would be picked on every retry.
///
/// Returns the stream, and one address for each machine that the host name may stand for. The
/// address of the stream comes first.
pub fn connect_rotating(
    address: &str,
    attempt: u64,
    connect_timeout: Duration,
    write_timeout: Duration,
) -> io::Result<(TcpStream, Vec<SocketAddr>)> {
    let mut candidates = resolve(address)?;
    if attempt > 0 && !candidates.is_empty() {
        // A name server may shuffle the addresses, and each must get its turn.
        candidates.sort();
        let first = attempt as usize % candidates.len();
        candidates.rotate_left(first);
    }

    let mut last_error = io::Error::new(ErrorKind::NotFound, "the host name has no IP address");
    for candidate in &candidates {
        match connect(candidate, connect_timeout) {
            Ok(stream) => {
                // Callers do their own batching, so Nagle's algorithm would only add latency.
                stream.set_nodelay(true)?;
                stream.set_write_timeout(Some(write_timeout))?;
                // Some sandboxes lack the keep-alive options. The connection works without them.
                let _ = enable_keepalive(&stream);
                return Ok((stream, machines_behind_name(&candidates, candidate)));
            }
            // A closed port says more than the failure of ::1 on a machine without IPv6.
            Err(_) if last_error.kind() == ErrorKind::ConnectionRefused => {}
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// Like [`TcpStream::connect_timeout`], but a connection to itself counts as refused.
///
/// The kernel picks a free local port for each attempt. If the address is a closed port of this
/// machine, it can pick that very port, and TCP then connects the socket to itself (a *simultaneous
/// open*). The caller would read its own request as the reply, and would occupy the port of the
/// server that it is waiting for.
pub(crate) fn connect(address: &SocketAddr, timeout: Duration) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(address, timeout)?;
    if !is_connected_to_itself(&stream) {
        return Ok(stream);
    }

    // If this fails, the port merely stays occupied for a while.
    let _ = reset_self_connection(stream, timeout);
    Err(io::Error::new(ErrorKind::ConnectionRefused, "Connection refused"))
}

fn is_connected_to_itself(stream: &TcpStream) -> bool {
    match (stream.local_addr(), stream.peer_addr()) {
        (Ok(local), Ok(peer)) => local == peer,
        // A server has already reset the connection, which the first read or write will report.
        _ => false,
    }
}

/// Closes a socket that is connected to itself, and frees its port at once.
///
/// After an ordinary close, the port would stay in the state `TIME_WAIT` for about a minute, and no
/// server could listen on it. Closing a socket with unread data resets the connection instead.
fn reset_self_connection(mut stream: TcpStream, timeout: Duration) -> io::Result<()> {
    stream.set_read_timeout(Some(timeout))?;
    stream.write_all(&[0])?;

    // Wait until the byte has arrived, but leave it unread.
    stream.peek(&mut [0])?;
    Ok(())
}

/// Returns the socket addresses for `host:port`.
pub(crate) fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    // The standard library does not know zones with a name, as in `[fe80::1%eth0]:8080`. The
    // system's resolver does, but only without the brackets.
    if let Some((host, port)) = address.strip_prefix('[').and_then(|rest| rest.split_once("]:"))
        && let Ok(port) = port.parse::<u16>()
    {
        return Ok((host, port).to_socket_addrs()?.collect());
    }

    // A node on 127.0.0.1 advertises `localhost`, even on a machine that does not know that name.
    let mut resolved = address.to_socket_addrs();
    if resolved.is_err()
        && let Some(port) = localhost_port(address)
    {
        resolved = format!("127.0.0.1:{port}").to_socket_addrs();
    }
    let mut addresses: Vec<SocketAddr> = resolved?.collect();

    // For `localhost`, try 127.0.0.1 before ::1. Many servers listen only on IPv4, and Windows
    // takes two seconds to report that a port is closed.
    addresses.sort_by_key(|address| address.ip() == Ipv6Addr::LOCALHOST);
    Ok(addresses)
}

/// Returns `connected`, followed by the other `candidates` of its family. The other family does
/// not count, because one machine often has both an IPv4 and an IPv6 address.
fn machines_behind_name(candidates: &[SocketAddr], connected: &SocketAddr) -> Vec<SocketAddr> {
    let mut machines = vec![*connected];
    for other in candidates {
        if other.is_ipv4() == connected.is_ipv4() && !machines.contains(other) {
            machines.push(*other);
        }
    }
    machines
}
