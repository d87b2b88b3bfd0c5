//! A baseline for benchmarks: a server that replies to the `SET` and `GET` requests of
//! `redis-benchmark -d 64`, but parses and stores nothing. It shows what a design costs by itself.
//! It prints its port, and then runs in one of three ways:
//!
//! | argument | design |
//! |---|---|
//! | none | a thread for each connection, like the real server |
//! | `--poll` | one thread that reads all sockets in turn, and never sleeps |
//! | a directory | a thread for each connection; a write waits until two of three logs have it |
//!
//! The third is the least that consensus must do. Two of its logs are behind sockets.
//!
//! `compare_with_redis.sh baseline` runs the first two. Without pipelines, or with 500 connections,
//! the first is hardly faster than the real server. So the time goes into threads and sockets, and
//! faster commands would not help.
//!
//! The second shows that few threads would help with many connections. It spins while it is idle,
//! because `std` has no `epoll`, but a real design need not: a pool could take over only the busy
//! connections. The server has no such pool because it would add a second path for requests.

use std::fs::File;
use std::io::{ErrorKind, Read, Result, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Condvar, Mutex};
use std::{env, thread};

use kvstore::internals::base::platform;

const READ_BUFFER_BYTES: usize = 16 * 1024;

/// The lengths of the requests of `redis-benchmark -d 64`.
const SET_REQUEST_BYTES: usize = 107;
const GET_REQUEST_BYTES: usize = 36;

/// A log is preallocated, and overwritten from its start after this many bytes.
const LOG_BYTES: usize = 16 * 1024 * 1024;
const FRAME_BYTES_MAX: usize = 60_000;

/// The size of one such `SET` in the real server's log.
const RECORD_BYTES: usize = 104;

/// How often a connection yields the processor before it sleeps until its write is committed.
const YIELDS_BEFORE_SLEEP: usize = 4;

/// Counts the writes that clients have sent, and those that each log has stored.
struct Progress {
    received: usize,
    stored: [usize; 3],
}

static PROGRESS: Mutex<Progress> = Mutex::new(Progress { received: 0, stored: [0; 3] });
static HAS_RECEIVED: Condvar = Condvar::new();

/// The number of writes that two logs have stored.
static COMMITTED: AtomicUsize = AtomicUsize::new(0);
static HAS_COMMITTED: Condvar = Condvar::new();

fn main() -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    platform::lengthen_backlog(&listener)?;

    let argument = env::args().nth(1);
    let polls = argument.as_deref() == Some("--poll");
    let directory = if polls { None } else { argument };
    if let Some(directory) = &directory {
        start_logs(directory)?;
    }
    println!("{}", listener.local_addr()?.port());

    if polls {
        return poll_all_sockets(&listener);
    }
    let replicates = directory.is_some();
    loop {
        let (stream, _) = listener.accept()?;
        thread::spawn(move || serve(Connection::new(stream)?, replicates));
    }
}

/// A client's connection. All its requests are alike, so counting bytes is enough to find them.
struct Connection {
    stream: TcpStream,
    /// The length of each request, or `None` before the first one has arrived.
    request_bytes: Option<usize>,
    reply: Vec<u8>,
    /// How much of the next request has arrived.
    partial_bytes: usize,
}

impl Connection {
    fn new(stream: TcpStream) -> Result<Connection> {
        stream.set_nodelay(true)?;
        Ok(Connection { stream, request_bytes: None, reply: Vec::new(), partial_bytes: 0 })
    }

    /// Reads once, and returns how many requests are complete. That is 0 if a non-blocking socket
    /// has no input. A closed connection is an error.
    fn read_requests(&mut self, buffer: &mut [u8]) -> Result<usize> {
        let input = match self.stream.read(buffer) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Ok(len) => &buffer[..len],
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(0),
            Err(error) => return Err(error),
        };

        let request_bytes = match self.request_bytes {
            Some(request_bytes) => request_bytes,
            None => self.classify(input),
        };

        let available_bytes = self.partial_bytes + input.len();
        self.partial_bytes = available_bytes % request_bytes;
        Ok(available_bytes / request_bytes)
    }

    /// Chooses the reply from the connection's first input, and returns the length of a request.
    fn classify(&mut self, input: &[u8]) -> usize {
        // The command's name follows `*3\r\n$3\r\n`.
        let (request_bytes, reply) = match input.get(8..11) {
            Some(b"SET") => (SET_REQUEST_BYTES, "+OK\r\n".to_string()),
            Some(b"GET") => (GET_REQUEST_BYTES, format!("$64\r\n{:064}\r\n", 0)),
            // `redis-benchmark` begins with two `CONFIG GET` requests in one write.
            _ => (input.len(), "*2\r\n$0\r\n\r\n$0\r\n\r\n".repeat(2)),
        };

        self.request_bytes = Some(request_bytes);
        self.reply = reply.into_bytes();
        request_bytes
    }

    fn send_replies(&mut self, count: usize) -> Result<()> {
        self.stream.write_all(&self.reply.repeat(count))
    }
}

/// Serves one connection on its own thread.
fn serve(mut connection: Connection, replicates: bool) -> Result<()> {
    let mut buffer = vec![0; READ_BUFFER_BYTES];

    // Without a commit to wait for, the next request comes so soon that polling beats sleeping.
    connection.stream.set_nonblocking(!replicates)?;

    loop {
        let count = connection.read_requests(&mut buffer)?;
        if replicates {
            commit(count);
        }
        connection.send_replies(count)?;

        if !replicates {
            thread::yield_now();
        }
    }
}

/// Serves all connections on one thread. `std` has no `epoll`, so the thread finds requests by
/// reading every socket, and keeps a processor busy even when there are none.
fn poll_all_sockets(listener: &TcpListener) -> Result<()> {
    let mut buffer = vec![0; READ_BUFFER_BYTES];
    let mut connections = Vec::new();
    listener.set_nonblocking(true)?;

    loop {
        while let Ok((stream, _)) = listener.accept() {
            stream.set_nonblocking(true)?;
            connections.push(Connection::new(stream)?);
        }

        connections.retain_mut(|connection| match connection.read_requests(&mut buffer) {
            Ok(count) => connection.send_replies(count).is_ok(),
            Err(_) => false,
        });
    }
}

/// Creates the three logs, each with a thread that writes to it.
fn start_logs(directory: &str) -> Result<()> {
    let mut local_log = Log::create(&format!("{directory}/0.log"))?;
    thread::spawn(move || replicate(0, |frame| local_log.append(frame)));

    for node in [1, 2] {
        let log = Log::create(&format!("{directory}/{node}.log"))?;
        let mut follower = start_follower(log)?;
        thread::spawn(move || {
            replicate(node, |frame| {
                follower.write_all(frame)?;
                follower.read_exact(&mut [0])
            })
        });
    }
    Ok(())
}

/// Adds `count` writes, and waits until two logs have stored them.
fn commit(count: usize) {
    let mut progress = PROGRESS.lock().unwrap();
    let has_idle_log = progress.stored.contains(&progress.received);
    progress.received += count;
    let last_write = progress.received;
    drop(progress);

    if has_idle_log {
        HAS_RECEIVED.notify_all();
    }

    let is_pending = || COMMITTED.load(SeqCst) < last_write;
    for _ in 0..YIELDS_BEFORE_SLEEP {
        if !is_pending() {
            return;
        }
        thread::yield_now();
    }
    if is_pending() {
        drop(HAS_COMMITTED.wait_while(PROGRESS.lock().unwrap(), |_| is_pending()));
    }
}

/// Repeatedly passes `store` one frame with all the writes that the log of `node` is missing.
fn replicate(node: usize, mut store: impl FnMut(&[u8]) -> Result<()>) -> Result<()> {
    // A frame is a suffix of this, so that it ends with a newline.
    let mut longest_frame = vec![1; FRAME_BYTES_MAX - 1];
    longest_frame.push(b'\n');

    loop {
        let is_up_to_date = |progress: &mut Progress| progress.stored[node] == progress.received;
        drop(HAS_RECEIVED.wait_while(PROGRESS.lock().unwrap(), is_up_to_date));

        // Give other writes a chance to join this frame.
        thread::yield_now();
        let progress = PROGRESS.lock().unwrap();
        let received = progress.received;
        let frame_bytes = (received - progress.stored[node]) * RECORD_BYTES;
        drop(progress);

        store(&longest_frame[FRAME_BYTES_MAX.saturating_sub(frame_bytes)..])?;
        record_stored(node, received);
    }
}

/// Records that the log of `node` has stored `count` writes, and wakes those that this commits.
fn record_stored(node: usize, count: usize) {
    let mut progress = PROGRESS.lock().unwrap();
    progress.stored[node] = count;

    // Two of the three logs have at least the median.
    let mut stored = progress.stored;
    stored.sort_unstable();
    let committed = stored[1];
    let has_advanced = COMMITTED.swap(committed, SeqCst) < committed;
    drop(progress);

    if has_advanced {
        HAS_COMMITTED.notify_all();
    }
}

/// A preallocated file that is written as a ring.
struct Log {
    file: File,
    offset: usize,
}

impl Log {
    fn create(path: &str) -> Result<Log> {
        const PAGE: [u8; 4096] = [0; 4096];

        let mut file = File::create(path)?;
        for _ in 0..(LOG_BYTES + FRAME_BYTES_MAX).div_ceil(PAGE.len()) {
            file.write_all(&PAGE)?;
        }
        file.sync_all()?;
        Ok(Log { file, offset: 0 })
    }

    /// Writes a frame, and waits until it is on the disk.
    fn append(&mut self, frame: &[u8]) -> Result<()> {
        platform::write_all_at(&self.file, frame, self.offset as u64)?;
        self.offset = (self.offset + frame.len()) % LOG_BYTES;
        self.file.sync_data()
    }
}

/// Starts a thread that appends frames to `log`, and acknowledges each with one byte. Returns a
/// connection to that thread.
fn start_follower(mut log: Log) -> Result<TcpStream> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let to_follower = TcpStream::connect(listener.local_addr()?)?;
    let (mut to_leader, _) = listener.accept()?;
    to_follower.set_nodelay(true)?;
    to_leader.set_nodelay(true)?;

    thread::spawn(move || -> Result<()> {
        let mut frame = vec![0; FRAME_BYTES_MAX];
        loop {
            // A frame may arrive in several parts.
            let mut len = 0;
            while frame[..len].last() != Some(&b'\n') {
                len += to_leader.read(&mut frame[len..])?;
            }

            log.append(&frame[..len])?;
            to_leader.write_all(b"+")?;
        }
    });
    Ok(to_follower)
}
