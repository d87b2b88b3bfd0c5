//! The calls in a follower's forward queue, and the order in which they leave it.
//!
//! The leader declines an old write, while a newer one waits at the follower. If the old write
//! returned to the end of the queue, it could starve, and the history would still be linearizable.
//! So each message to the leader is checked against the calls that were waiting: it has the oldest
//! writes in order, and asks for a read index if any read was waiting.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use kvstore::internals::consensus::{LeaderRequest, Sendable};
use kvstore::internals::peers::PeerRequest;

use super::clients::{Awaiting, Call};
use super::cluster::Cluster;
use crate::coverage::Event;
use crate::network::NodeIndex;

/// Stands for the virtual time 0. The queue only compares instants, so its value has no effect.
static TIME_ZERO: LazyLock<Instant> = LazyLock::new(Instant::now);

impl Call {
    /// Returns the virtual time at which the call started. The logical clock adds nanoseconds, to
    /// order the calls of one millisecond.
    fn waiting_since(&self) -> Instant {
        *TIME_ZERO + Duration::from_millis(self.started_ms) + Duration::from_nanos(self.started_at)
    }
}

impl Cluster {
    /// Puts a call's request into its node's queue. As in the server, a retry keeps its age.
    pub fn queue_for_leader(&mut self, call: &mut Call, request: LeaderRequest) {
        let queued = self.queued_calls(call.node);
        let has_newer_write =
            queued.iter().any(|other| other.is_write && other.started_at > call.started_at);
        self.net.count_if(Event::WriteReturnedToItsPlace, call.is_write && has_newer_write);

        let completion = self.nodes[call.node].forward_queue.insert(&request, call.waiting_since());
        call.awaiting = Awaiting::Leader { completion, request };
        call.is_queued = true;
    }

    /// Checks a message that `node` has taken from its queue, and notes which calls are in it.
    pub fn check_forwarded(&mut self, node: NodeIndex, message: &PeerRequest, sendable: Sendable) {
        let PeerRequest::Forward { wants_read, proposals } = message else {
            panic!("not a FORWARD: {message:?}");
        };

        let mut unmatched = proposals.as_slice();
        let mut is_write_left = false;
        let mut has_read_passed = false;
        for call in self.queued_calls(node) {
            let Awaiting::Leader { request: LeaderRequest::Propose(write), .. } = &call.awaiting
            else {
                assert!(wants_read, "a read is left in the queue");
                has_read_passed |= is_write_left;
                call.is_queued = false;
                continue;
            };

            if unmatched.is_empty() {
                is_write_left = true;
            } else {
                unmatched = unmatched.strip_prefix(write.bytes()).expect("older writes go first");
                call.is_queued = false;
            }
        }
        assert!(unmatched.is_empty(), "the message has a write for which no client waits");

        match sendable {
            Sendable::All => {
                self.net.count_if(Event::ForwardFull, is_write_left);
                self.net.count_if(Event::ReadPassedWrite, has_read_passed);
            }
            Sendable::OnlyReads => {
                assert!(proposals.is_empty(), "a write is sent during the pause");
                self.net.count(Event::ReadSentDuringPause);
            }
        }
    }

    /// Returns the calls in the queue of `node`, oldest first.
    fn queued_calls(&mut self, node: NodeIndex) -> Vec<&mut Call> {
        let incarnation = self.nodes[node].incarnation;

        let mut calls: Vec<&mut Call> = self.clients.calls.iter_mut().flatten().collect();
        calls.retain(|call| call.is_queued && call.node == node && call.incarnation == incarnation);
        calls.sort_by_key(|call| call.started_at);
        calls
    }
}
