//! The judge's ports. `tests/common/ports.rs` includes this file, to keep other tests off them.

use std::ops::Range;

/// An even port for each node, and the next for its proxy.
pub const JUDGE_PORTS: Range<u16> = 29_000..31_000;
