//! Finds free TCP ports for servers whose port must be known before they start.
//!
//! Binding to port 0 and closing the socket again would yield an *ephemeral* port, which the kernel
//! may hand to another test before the server binds it. So [`free_port`] searches outside the
//! ephemeral range.
//!
//! A port on which nothing listens may still be in use: a test has killed its node, and the other
//! nodes keep dialing it. They would disturb a server of another test there. So a process tries
//! each port only once until it has gone through the whole range, and it *reserves* the block
//! around the port against other test processes. The reservation is a UDP socket on the block's
//! first port, which does not affect TCP, and which the kernel releases when the process ends.

#[path = "../exercises/ports.rs"]
mod judge;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs;
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};

use self::judge::JUDGE_PORTS;
use super::poll;

/// Where the ephemeral range starts on Linux, unless it is configured otherwise.
const DEFAULT_FIRST_EPHEMERAL_PORT: u16 = 32_768;

/// How many ports are reserved together. Each reservation takes a file descriptor.
const BLOCK_LEN: u16 = 100;

/// Returns a port on which nothing is listening.
pub fn free_port() -> u16 {
    free_ports(1)
}

/// Returns the first of `count` consecutive free ports.
pub fn free_ports(count: u16) -> u16 {
    let first_ephemeral = first_ephemeral_port().unwrap_or(DEFAULT_FIRST_EPHEMERAL_PORT);
    if first_ephemeral > 11_000 {
        // The judge knows nothing of reservations, so stay below its ports.
        free_ports_in(10_000..first_ephemeral.min(JUDGE_PORTS.start), count)
    } else {
        // There is too little room below the ephemeral range, so search above its usual end.
        free_ports_in(61_000..65_000, count)
    }
}

/// Returns the first of `count` consecutive free ports within `range`.
pub fn free_ports_in(range: Range<u16>, count: u16) -> u16 {
    static PORTS_TRIED: AtomicU32 = AtomicU32::new(0);

    // Each test process starts at a different offset, so two rarely try the same port at once.
    let process_offset = std::process::id().wrapping_mul(101);

    // This must not depend on `count`, or requests of different sizes could get the same port.
    let range_len = u32::from(range.end - range.start);

    poll("a port is free", || {
        // Get past a block of another process without a pause after each of its ports.
        for _ in 0..BLOCK_LEN {
            let ports_tried = PORTS_TRIED.fetch_add(count.into(), Ordering::Relaxed);
            let offset = process_offset.wrapping_add(ports_tried) % range_len;
            let first = range.start + offset as u16;
            let fits = first + count <= range.end;
            if fits && (first..first + count).all(|port| reserve_block(port) && is_free(port)) {
                return Some(first);
            }
        }
        None
    })
}

/// Reserves the block of `port` until this process ends. Returns false if another process has it.
fn reserve_block(port: u16) -> bool {
    static RESERVATIONS: Mutex<BTreeMap<u16, UdpSocket>> = Mutex::new(BTreeMap::new());

    let first_port = port - port % BLOCK_LEN;
    if let Entry::Vacant(reservation) = RESERVATIONS.lock().unwrap().entry(first_port) {
        let Ok(socket) = UdpSocket::bind(("127.0.0.1", first_port)) else { return false };
        reservation.insert(socket);
    }
    true
}

fn first_ephemeral_port() -> Option<u16> {
    let range = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").ok()?;
    range.split_whitespace().next()?.parse().ok()
}

fn is_free(port: u16) -> bool {
    let address = ("127.0.0.1", port);
    let can_bind = TcpListener::bind(address).is_ok();

    // That listener is closed again, unless another thread has just forked. The child then keeps it
    // open until it executes its program, and a server could not bind the port meanwhile.
    can_bind && TcpStream::connect(address).is_err()
}
