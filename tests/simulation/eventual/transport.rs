//! A model of TCP connections, in which a message is a whole group of requests or replies.
//!
//! Node A dials B and sends a batch, which the network holds up for a minute. After five seconds, A
//! gives up, dials again and carries on. But nothing has cancelled the batch, so B still receives
//! it on the old connection, long after newer data. Such a message can undo a delete, so the
//! simulation produces many of them.
//!
//! The model keeps one guarantee of TCP, on which the nodes rely: within one connection, nothing is
//! delivered after something that was sent later. Exchanges are numbered for that purpose, and each
//! end discards a message that has been overtaken. Between connections, there is no order.
//!
//! Dialing succeeds or fails at once. A partition discards requests when they arrive, but does not
//! stop replies that are already in flight.

use kvstore::internals::peers::{LinkId, PeerReply, PeerRequest};

use super::cluster::Cluster;
use crate::coverage::Event;
use crate::network::NodeIndex;

pub type ConnectionId = u64;

/// Numbers the exchanges on a connection, from 1. An *exchange* is a group of requests that are
/// sent together, and their replies.
pub type ExchangeNumber = u64;

/// A connection that a link of the node `from` has opened to the node `to`.
#[derive(Clone, Copy, PartialEq)]
pub struct Connection {
    pub id: ConnectionId,
    pub from: NodeIndex,
    pub link_id: LinkId,
    pub to: NodeIndex,
}

#[derive(Clone)]
pub struct Message {
    pub connection: Connection,
    /// Also determines the direction in which the message travels.
    pub body: Body,
}

#[derive(Clone)]
pub enum Body {
    Requests { exchange: ExchangeNumber, requests: Vec<PeerRequest> },
    Replies { exchange: ExchangeNumber, replies: Vec<PeerReply> },
    ClosedByDialer,
    ClosedByAcceptor,
}

impl Message {
    /// Returns the requests in this message, which are none if it is of another kind.
    pub fn requests(&self) -> &[PeerRequest] {
        match &self.body {
            Body::Requests { requests, .. } => requests,
            _ => &[],
        }
    }

    pub fn exchange(&self) -> Option<ExchangeNumber> {
        match self.body {
            Body::Requests { exchange, .. } | Body::Replies { exchange, .. } => Some(exchange),
            Body::ClosedByDialer | Body::ClosedByAcceptor => None,
        }
    }

    /// Returns whether this message is a `PEER MERGE` with a batch of records.
    pub fn is_batch(&self) -> bool {
        matches!(self.requests(), [PeerRequest::Merge(_)])
    }

    pub fn is_batch_from(&self, sender: NodeIndex) -> bool {
        self.is_batch() && self.connection.from == sender
    }
}

impl Cluster {
    /// Puts a message in flight, with a random delay.
    pub fn send(&mut self, connection: Connection, body: Body) {
        let mut delay_ms = self.draw_delay_ms();

        // Like TCP's FIN, the end of a connection arrives after all requests that were sent on it.
        if matches!(body, Body::ClosedByDialer) {
            for (arrival, message) in &self.net.in_flight {
                let is_request = matches!(message.body, Body::Requests { .. });
                if is_request && message.connection.id == connection.id {
                    delay_ms = delay_ms.max(arrival.time_ms.saturating_sub(self.net.now_ms));
                }
            }
        }

        self.net.deliver_after(delay_ms, Message { connection, body });
    }

    fn draw_delay_ms(&mut self) -> u64 {
        let is_held_up = self.net.one_in(20);
        if self.net.is_healthy {
            return 5 + self.net.below(40);
        }
        if !is_held_up {
            return 5 + self.net.below(500);
        }

        // Most of these messages arrive after their sender has timed out, some by minutes.
        self.net.count(Event::MessageDelayed);
        let extra_ms_max = self.net.pick(&[20_000, 400_000]);
        4_000 + self.net.below(extra_ms_max)
    }

    /// Hands a message that has arrived to its end of the connection.
    pub fn deliver(&mut self, message: Message) {
        let connection = message.connection;
        match message.body {
            Body::Requests { exchange, requests } => {
                self.handle_requests(connection, exchange, &requests);
            }
            Body::Replies { exchange, replies } => {
                self.handle_replies(connection, exchange, replies);
            }
            Body::ClosedByDialer => self.handle_close_by_dialer(connection),
            Body::ClosedByAcceptor => self.handle_close_by_acceptor(connection),
        }
    }

    /// Closes the connections of a process that has ended, as its operating system does.
    pub fn close_connections(&mut self, index: NodeIndex) {
        let node = &self.nodes[index];
        let mut accepted = Vec::new();
        for inbound in node.inbound.values() {
            if !inbound.is_closed && self.net.can_reach(index, inbound.connection.from) {
                accepted.push(inbound.connection);
            }
        }
        let dialed: Vec<_> = node.links.values().filter_map(|link| link.connection()).collect();

        for connection in accepted {
            self.send(connection, Body::ClosedByAcceptor);
        }
        for connection in dialed {
            self.send(connection, Body::ClosedByDialer);
        }
    }

    /// Ticks until a message that satisfies `predicate` is in flight, or `timeout_ms` has passed.
    pub fn run_until_in_flight(
        &mut self,
        timeout_ms: u64,
        step_ms: u64,
        predicate: impl Fn(&Message) -> bool,
    ) {
        self.run_until(timeout_ms, step_ms, |cluster| {
            cluster.net.in_flight.values().any(&predicate)
        });
    }

    /// Adds `delay_ms` to the earliest message in flight that satisfies `predicate`, if there is
    /// one, and returns a copy of it. Schedules use this to force a rare order of events.
    pub fn delay_message(
        &mut self,
        delay_ms: u64,
        predicate: impl Fn(&Message) -> bool,
    ) -> Option<Message> {
        let (&arrival, _) = self.net.in_flight.iter().find(|(_, message)| predicate(message))?;
        let message = self.net.in_flight.remove(&arrival)?;

        let mut later = arrival;
        later.time_ms += delay_ms;
        self.net.in_flight.insert(later, message.clone());
        Some(message)
    }

    /// Adds `delay_ms` to every message in flight that satisfies `predicate`. Unlike
    /// [`Self::delay_message`], this also holds back the duplicate of a batch.
    pub fn delay_all_messages(&mut self, delay_ms: u64, predicate: impl Fn(&Message) -> bool) {
        for (mut arrival, message) in std::mem::take(&mut self.net.in_flight) {
            if predicate(&message) {
                arrival.time_ms += delay_ms;
            }
            self.net.in_flight.insert(arrival, message);
        }
    }
}
