//! Tells a failure of the machine from a failure of the store.
//!
//! On a full disk, a correct store cannot keep its writes, and a report on that would send the
//! learner to look for a bug that is not there. So if the machine denies the judge something, the
//! judge gives the reason and exits with 2. It cannot see what the machine has denied a node, so
//! before it blames the store, it tries for itself what the nodes need.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::{Mutex, mpsc};
use std::{panic, process, thread};

/// A disk with less room than this counts as full.
const FREE_BYTES_MIN: usize = 1024 * 1024;

/// Ends the judge without a verdict. The nodes' supervisors notice that, and kill the nodes.
pub fn cannot_run(reason: &str) -> ! {
    // Many threads may meet the same limit at once. The first one speaks for all.
    static EXITING: Mutex<()> = Mutex::new(());
    let _guard = EXITING.lock();

    let _ = writeln!(io::stderr(), "The judge cannot run: {reason}");
    process::exit(2)
}

/// Returns the result of an action, such as "start sh", without which the judge cannot go on.
pub fn or_exit<T>(result: io::Result<T>, action: &str) -> T {
    result.unwrap_or_else(|error| cannot_run(&format!("failed to {action}: {error}")))
}

/// Lets a panic on any thread end the judge. `thread::spawn` panics if the machine allows no more
/// threads. If that ended only a proxy, the store would be blamed for the lost messages.
pub fn exit_on_panic() {
    panic::set_hook(Box::new(|panic| match panic.payload().downcast_ref::<String>() {
        Some(message) => cannot_run(message),
        None => cannot_run(&panic.to_string()),
    }));
}

/// Connects to a node. Returns only the errors that the node can have caused.
pub fn connect(port: u16) -> io::Result<TcpStream> {
    match TcpStream::connect(("127.0.0.1", port)) {
        Err(error) if is_caused_by_node(&error) => Err(error),
        result => Ok(or_exit(result, "connect to 127.0.0.1")),
    }
}

/// Whether a node that is down, paused or just being killed explains this error of a socket.
pub fn is_caused_by_node(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::ConnectionRefused
            | ErrorKind::ConnectionReset
            | ErrorKind::ConnectionAborted
            | ErrorKind::BrokenPipe
            | ErrorKind::TimedOut
    )
}

/// Ends the judge unless the machine has room on its disk, and can serve this many connections.
/// The nodes inherit the judge's limits.
pub fn exit_unless_usable(work_dir: &Path, connection_count: usize) {
    or_exit(try_writing(work_dir), &format!("write to {}", work_dir.display()));
    or_exit(try_connecting(), "connect to 127.0.0.1");

    // A connection has two ends, and each takes a file descriptor and a thread.
    let count = 2 * connection_count;
    or_exit(try_opening_files(count), &format!("open {count} files (see `ulimit -n`)"));
    or_exit(try_starting_threads(count), &format!("start {count} threads (see `ulimit -u`)"));
}

fn try_writing(work_dir: &Path) -> io::Result<()> {
    let path = work_dir.join("probe");
    let mut file = File::create(&path)?;

    // A network file system may report an exceeded quota only at the fsync.
    let result = file.write_all(&vec![1; FREE_BYTES_MIN]).and_then(|()| file.sync_all());
    let _ = fs::remove_file(path);
    result
}

fn try_connecting() -> io::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    TcpStream::connect(listener.local_addr()?)?;
    Ok(())
}

fn try_opening_files(count: usize) -> io::Result<()> {
    let socket = TcpListener::bind("127.0.0.1:0")?;
    let mut copies = Vec::new();
    for _ in 1..count {
        copies.push(socket.try_clone()?);
    }
    Ok(())
}

fn try_starting_threads(count: usize) -> io::Result<()> {
    // Each thread waits until its sender is dropped, so all of them exist at once.
    let mut senders = Vec::new();
    for _ in 0..count {
        let (sender, receiver) = mpsc::channel::<()>();
        thread::Builder::new().spawn(move || receiver.recv())?;
        senders.push(sender);
    }
    Ok(())
}
