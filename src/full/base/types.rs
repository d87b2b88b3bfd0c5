//! Names for the numbers that several modules pass around.
//!
//! A timestamp, a log position, a Raft term and a node id are all 64-bit integers, so a signature
//! such as `fn(u64, u64) -> u64` tells a reader nothing. Each kind of number is named once, here.
//!
//! These are aliases, not newtypes, so that arithmetic, atomics and encodings need no conversions.
//! The compiler therefore does not catch a mix-up. A number that only one part of the store uses is
//! named in that part.

use std::time::Duration;

/// A reading of the hybrid logical clock: 48 bits of milliseconds since 1970, followed by 16 bits
/// that order the writes within one millisecond. They hold the fraction of that millisecond, in
/// steps of 15 ns, and serve as the counter whenever the clock must pass an earlier timestamp.
pub type Timestamp = u64;

/// The number of bytes appended to the write-ahead log since the process started.
pub type LogPosition = u64;

/// A random number that identifies a node for as long as it keeps its data.
pub type NodeId = u64;

/// Identifies one run of a node's process. It is made of the start time and some random bits.
pub type RunId = u64;

/// The largest [`RunId`]. A version uses the remaining bit to mark a change of expiry.
pub const RUN_ID_MAX: RunId = u64::MAX >> 1;

/// A random number that identifies a Raft cluster, chosen by the node that creates the cluster.
pub type ClusterId = u64;

/// A Raft term. Terms only increase, and each has at most one leader.
pub type Term = u64;

/// The position of an entry in the Raft log. The first entry has index 1.
pub type Index = u64;

/// The number of low bits of a [`Timestamp`] that hold the counter.
pub const COUNTER_BITS: u32 = 16;

/// Returns the earliest timestamp of the given millisecond since 1970.
#[inline]
pub const fn timestamp_from_millis(millis: u64) -> Timestamp {
    millis << COUNTER_BITS
}

/// Returns the timestamp of the moment that lies `elapsed` after the start of 1970.
#[inline]
pub const fn timestamp_from_duration(elapsed: Duration) -> Timestamp {
    const NANOS_PER_MILLI: u64 = 1_000_000;

    let fraction = ((elapsed.subsec_nanos() as u64) << COUNTER_BITS) / NANOS_PER_MILLI;
    timestamp_from_millis(elapsed.as_secs() * 1_000) + fraction
}

/// Returns the wall-clock part of a timestamp, in milliseconds since 1970.
#[inline]
pub const fn timestamp_to_millis(timestamp: Timestamp) -> u64 {
    timestamp >> COUNTER_BITS
}
