//! Socket options, and reads and writes that may time out.

use std::ffi::c_int;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsRawFd;

use super::{IS_LINUX, check_status};
use crate::base::platform::{KEEPALIVE_IDLE, KEEPALIVE_INTERVAL};

/// How many keep-alive probes in a row may get no reply before the connection fails.
const KEEPALIVE_PROBES: c_int = 3;

const SOL_SOCKET: c_int = if IS_LINUX { 1 } else { 0xffff };
const SO_KEEPALIVE: c_int = if IS_LINUX { 9 } else { 8 };

const IPPROTO_TCP: c_int = 6;
/// macOS calls this option `TCP_KEEPALIVE`.
const TCP_KEEPIDLE: c_int = if IS_LINUX { 4 } else { 0x10 };
const TCP_KEEPINTVL: c_int = if IS_LINUX { 5 } else { 0x101 };
const TCP_KEEPCNT: c_int = if IS_LINUX { 6 } else { 0x102 };

unsafe extern "C" {
    safe fn listen(socket: c_int, backlog: c_int) -> c_int;
    fn setsockopt(socket: c_int, level: c_int, name: c_int, value: *const c_int, len: u32)
    -> c_int;
}

/// Raises the *backlog*, the queue of connections that wait to be accepted, to the system's
/// maximum. On Linux that is `net.core.somaxconn`, usually 4,096.
///
/// `std` asks for a backlog of 128. If a thousand clients reconnect at once after a failover, the
/// kernel drops the attempts that do not fit, and those clients only retry a second later.
pub fn lengthen_backlog(listener: &TcpListener) -> io::Result<()> {
    // Calling `listen` again only changes the backlog, and the kernel caps the value.
    check_status(listen(listener.as_raw_fd(), c_int::MAX))
}

/// Turns on TCP keep-alive: the kernel probes an idle connection, and fails it if nothing replies.
///
/// A machine that loses power does not close its connections. Without probes, the other side would
/// keep a thread and a descriptor for each of them forever.
pub fn enable_keepalive(stream: &TcpStream) -> io::Result<()> {
    set_option(stream, SOL_SOCKET, SO_KEEPALIVE, 1)?;

    // Each BSD numbers these options differently, so the BSDs keep their default of two hours.
    if IS_LINUX || cfg!(target_os = "macos") {
        set_option(stream, IPPROTO_TCP, TCP_KEEPIDLE, KEEPALIVE_IDLE.as_secs() as c_int)?;
        set_option(stream, IPPROTO_TCP, TCP_KEEPINTVL, KEEPALIVE_INTERVAL.as_secs() as c_int)?;
        set_option(stream, IPPROTO_TCP, TCP_KEEPCNT, KEEPALIVE_PROBES)?;
    }
    Ok(())
}

fn set_option(stream: &TcpStream, level: c_int, name: c_int, value: c_int) -> io::Result<()> {
    let len = size_of::<c_int>() as u32;
    // SAFETY: The call reads `len` bytes, which is the size of `value`.
    check_status(unsafe { setsockopt(stream.as_raw_fd(), level, name, &value, len) })
}

/// Reads from a blocking socket. If its read timeout passes, this fails with `WouldBlock`, and the
/// socket remains usable. A plain `read` promises neither on Windows.
#[inline]
pub fn read_socket(mut stream: &TcpStream, buffer: &mut [u8]) -> io::Result<usize> {
    stream.read(buffer)
}

/// Writes to a blocking socket. If its write timeout passes, this fails with `WouldBlock`, and none
/// of `bytes` has been sent. A plain `write` promises neither on Windows.
#[inline]
pub fn write_socket(mut stream: &TcpStream, bytes: &[u8]) -> io::Result<usize> {
    stream.write(bytes)
}
