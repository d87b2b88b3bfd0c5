//! Measures the round trips that pass through a relay, without parsing their bytes.
//!
//! All that a client sends until the server speaks counts as one request, and all that the server
//! then sends counts as one reply. So a pipeline is one round trip.
//!
//! This file needs only `std` and `relay.rs`, because the comparison with etcd includes it too.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::relay::Direction;

/// The measurements of all connections of a proxy.
#[derive(Default)]
pub struct Traffic {
    round_trips: AtomicUsize,
    longest_request_bytes: AtomicUsize,
    longest_reply_bytes: AtomicUsize,
}

/// Adds one connection to a [`Traffic`].
pub struct Meter<'a> {
    traffic: &'a Traffic,
    /// What the client has sent since the latest reply.
    request_bytes: AtomicUsize,
    /// What the server has sent since the latest request.
    reply_bytes: AtomicUsize,
}

impl Traffic {
    /// Returns the meter for a new connection.
    pub fn new_meter(&self) -> Meter<'_> {
        Meter { traffic: self, request_bytes: 0.into(), reply_bytes: 0.into() }
    }

    /// Returns how often a client has spoken first, or after a reply.
    pub fn count_round_trips(&self) -> usize {
        self.round_trips.load(Ordering::SeqCst)
    }

    /// Returns the most bytes that a client has sent in one round trip.
    pub fn longest_request_bytes(&self) -> usize {
        self.longest_request_bytes.load(Ordering::SeqCst)
    }

    /// Returns the most bytes that a client has received in one round trip.
    pub fn longest_reply_bytes(&self) -> usize {
        self.longest_reply_bytes.load(Ordering::SeqCst)
    }
}

impl Meter<'_> {
    /// Notes a chunk. Call this before passing the chunk on, or its answer could be noted first.
    pub fn note(&self, direction: Direction, chunk: &[u8]) {
        match direction {
            Direction::ToServer => self.note_request(chunk.len()),
            Direction::ToClient => self.note_reply(chunk.len()),
        }
    }

    fn note_request(&self, len: usize) {
        self.reply_bytes.store(0, Ordering::SeqCst);

        let earlier_bytes = self.request_bytes.fetch_add(len, Ordering::SeqCst);
        if earlier_bytes == 0 {
            self.traffic.round_trips.fetch_add(1, Ordering::SeqCst);
        }
        self.traffic.longest_request_bytes.fetch_max(earlier_bytes + len, Ordering::SeqCst);
    }

    fn note_reply(&self, len: usize) {
        self.request_bytes.store(0, Ordering::SeqCst);

        let earlier_bytes = self.reply_bytes.fetch_add(len, Ordering::SeqCst);
        self.traffic.longest_reply_bytes.fetch_max(earlier_bytes + len, Ordering::SeqCst);
    }
}
