//! Socket options, and reads and writes that may time out.
//!
//! After a read or a write has timed out, Winsock leaves the connection in an undefined state. In
//! particular, it does not say how many bytes were sent, so repeating the write could send some of
//! them twice. The functions here therefore wait with `WSAPoll`, where a timeout is harmless, and
//! only read or write in non-blocking mode.
//!
//! To close a connection, the server calls `shutdown` on its socket from another thread. On Unix,
//! that wakes a thread that is waiting for the socket. On Windows, it only makes later reads and
//! writes fail. So a wait is cut into short intervals, with a read or a write after each.

use std::ffi::c_void;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::windows::io::AsRawSocket;
use std::ptr;
use std::time::{Duration, Instant};

use crate::base::platform::{KEEPALIVE_IDLE, KEEPALIVE_INTERVAL};

/// Winsock's `SOCKET`.
type SocketHandle = usize;

const SOCKET_ERROR: i32 = -1;

/// The `WSAIoctl` request that configures keep-alive.
const SIO_KEEPALIVE_VALS: u32 = 0x9800_0004;

/// The socket is readable.
const POLLRDNORM: i16 = 0x100;
/// The socket is writable.
const POLLWRNORM: i16 = 0x10;

/// The longest time for which a waiting thread overlooks a `shutdown`. Every idle connection wakes
/// its thread this often.
const SHUTDOWN_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Winsock accepts a write of any size as long as its buffer is not yet full, and copies all of it.
/// This limit keeps a slow reader from pinning a copy of a huge reply in the kernel.
const WRITE_BYTES_MAX: usize = 256 * 1024;

/// Winsock's `WSAPOLLFD`.
#[repr(C)]
struct PollRequest {
    socket: SocketHandle,
    wanted_events: i16,
    returned_events: i16,
}

/// Winsock's `struct tcp_keepalive`.
#[repr(C)]
struct KeepaliveSettings {
    is_enabled: u32,
    idle_ms: u32,
    interval_ms: u32,
}

#[link(name = "ws2_32")]
unsafe extern "system" {
    fn WSAIoctl(
        socket: SocketHandle,
        request: u32,
        input: *const KeepaliveSettings,
        input_len: u32,
        output: *mut c_void,
        output_capacity: u32,
        output_len: *mut u32,
        overlapped: *mut c_void,
        on_completion: *const c_void,
    ) -> i32;
    fn WSAPoll(requests: *mut PollRequest, count: u32, timeout_ms: i32) -> i32;
}

/// Does nothing, because Winsock cannot change the backlog of a socket that is already listening.
pub fn lengthen_backlog(_listener: &TcpListener) -> io::Result<()> {
    Ok(())
}

/// Turns on TCP keep-alive. Windows gives up after ten probes.
pub fn enable_keepalive(stream: &TcpStream) -> io::Result<()> {
    let settings = KeepaliveSettings {
        is_enabled: 1,
        idle_ms: KEEPALIVE_IDLE.as_millis() as u32,
        interval_ms: KEEPALIVE_INTERVAL.as_millis() as u32,
    };
    let mut output_len = 0;

    // SAFETY: The call reads `settings`, whose size is given, and writes `output_len`. It has no
    // other output, and completes before it returns.
    let status = unsafe {
        WSAIoctl(
            stream.as_raw_socket() as SocketHandle,
            SIO_KEEPALIVE_VALS,
            &settings,
            size_of::<KeepaliveSettings>() as u32,
            ptr::null_mut(),
            0,
            &mut output_len,
            ptr::null_mut(),
            ptr::null(),
        )
    };

    if status == SOCKET_ERROR {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}

/// Reads from a blocking socket, and fails with `WouldBlock` if its read timeout passes.
pub fn read_socket(stream: &TcpStream, buffer: &mut [u8]) -> io::Result<usize> {
    let mut reader = stream;
    transfer_when_ready(stream, POLLRDNORM, stream.read_timeout()?, || reader.read(buffer))
}

/// Writes to a blocking socket, and fails with `WouldBlock` if its write timeout passes.
pub fn write_socket(stream: &TcpStream, bytes: &[u8]) -> io::Result<usize> {
    let bytes = &bytes[..bytes.len().min(WRITE_BYTES_MAX)];
    let mut writer = stream;
    transfer_when_ready(stream, POLLWRNORM, stream.write_timeout()?, || writer.write(bytes))
}

/// Waits for `event`, and then calls `transfer`, which reads or writes. Repeats both for as long as
/// the transfer would block, until `timeout` has passed.
fn transfer_when_ready(
    stream: &TcpStream,
    event: i16,
    timeout: Option<Duration>,
    mut transfer: impl FnMut() -> io::Result<usize>,
) -> io::Result<usize> {
    let timeout = timeout.unwrap_or(Duration::MAX);
    let started_at = Instant::now();

    loop {
        let remaining = timeout.saturating_sub(started_at.elapsed());
        wait_for_event(stream, event, remaining.min(SHUTDOWN_CHECK_INTERVAL))?;

        stream.set_nonblocking(true)?;
        let result = transfer();
        stream.set_nonblocking(false)?;

        let has_time_left = remaining > SHUTDOWN_CHECK_INTERVAL;
        match result {
            Err(error) if error.kind() == ErrorKind::WouldBlock && has_time_left => {}
            result => return result,
        }
    }
}

/// Returns when `event` occurs, the other side closes the connection, or `timeout` has passed.
fn wait_for_event(stream: &TcpStream, event: i16, timeout: Duration) -> io::Result<()> {
    let timeout_ms = i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX);
    let socket = stream.as_raw_socket() as SocketHandle;
    let mut request = PollRequest { socket, wanted_events: event, returned_events: 0 };

    // SAFETY: The call reads and writes one `WSAPOLLFD`, and `request` has that layout.
    let status = unsafe { WSAPoll(&mut request, 1, timeout_ms) };

    if status == SOCKET_ERROR {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}
