//! The line in which a leader's own clients wait while it is [full].
//!
//! Fifty clients write large values, and the leader has room for sixteen. If the others just tried
//! again from time to time, a client that has just been served could take the new room, and an
//! unlucky one would lose every race until it timed out. This is called *starvation*. So the writes
//! line up, oldest first, and a write tries again only once it has reached the front.
//!
//! Two rules keep a client from waiting for the whole line again and again:
//!
//! - Once the leader has accepted a write of a pipeline, the rest of that batch follows at once. It
//!   lines up again only if the leader declines one of its writes.
//! - A script whose keys have changed while it waited is aborted, and runs again. The new attempt
//!   keeps the age of the old one, and so returns to the front. The next write in line has been
//!   woken by then, so for a moment both are trying.
//!
//! The line moves one thread at a time, which is slower than the ordinary path. If new writes
//! always joined it, a busy leader would never get rid of it (a *convoy*). So they join only until
//! the writes that were waiting when the leader was last full have left.
//!
//! A follower's clients wait in its [`ForwardQueue`](super::forward_queue::ForwardQueue) instead.
//!
//! [full]: crate::consensus::state_machine::evaluate#backpressure

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Instant;

use crate::base::locks::{Latch, lock};

/// The waiting writes, oldest first. The latch of the first is always open.
#[derive(Default)]
pub(crate) struct WaitingLine {
    writes: Mutex<VecDeque<WaitingWrite>>,
}

struct WaitingWrite {
    waiting_since: Instant,
    /// Opens when the write reaches the front.
    turn: Latch,
    /// Whether the leader has been full while this write was in the line.
    has_lacked_room: bool,
}

/// Keeps a write in the line. Dropping the ticket lets the next write move up.
pub(crate) struct Ticket<'a> {
    line: &'a WaitingLine,
    turn: Latch,
}

impl WaitingLine {
    /// Returns the number of writes in the line.
    pub(crate) fn count(&self) -> usize {
        lock(&self.writes).len()
    }

    /// Records that the leader has no room for the writes in the line.
    pub(crate) fn note_full(&self) {
        for write in lock(&self.writes).iter_mut() {
            write.has_lacked_room = true;
        }
    }

    /// Whether a new write must join the line, even if the leader has room now.
    #[inline]
    pub(crate) fn has_blocked_write(&self) -> bool {
        lock(&self.writes).iter().any(|write| write.has_lacked_room)
    }

    /// Joins the line, and waits until all older writes have left it. Returns `None` at `deadline`.
    pub(crate) fn wait_for_turn(
        &self,
        waiting_since: Instant,
        deadline: Instant,
    ) -> Option<Ticket<'_>> {
        let ticket = Ticket { line: self, turn: Latch::default() };

        let mut writes = lock(&self.writes);
        let position = writes.partition_point(|write| write.waiting_since <= waiting_since);
        let turn = ticket.turn.clone();
        writes.insert(position, WaitingWrite { waiting_since, turn, has_lacked_room: false });
        if position == 0 {
            ticket.turn.open();
        }
        drop(writes);

        ticket.turn.wait(deadline)?;
        Some(ticket)
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let mut writes = lock(&self.line.writes);
        if let Some(position) = writes.iter().position(|write| write.turn == self.turn) {
            writes.remove(position);
        }

        if let Some(first) = writes.front() {
            first.turn.open();
        }
    }
}
