//! The messages between nodes, and how the network loses, duplicates and delays them.
//!
//! Node A sends a request to B, gets no reply, gives up, and sends the next one. The first request
//! may still arrive, seconds after the second. Real nodes use TCP, where this happens when A opens
//! a new connection while data is still on its way in the old one. The simulation does not model
//! connections. It treats each message on its own, and adds notices for "the connection closed".

use std::collections::BTreeMap;

use kvstore::internals::base::Term;
use kvstore::internals::peers::{PeerReply, PeerRequest};
use kvstore::internals::raft::{AppendEntries, AppendEntriesReply, RequestVote, RequestVoteReply};

use super::cluster::{Cluster, NEVER};
use super::faults::Disconnect;
use crate::coverage::Event;
use crate::network::NodeIndex;

/// Identifies an exchange. Later exchanges have greater ids.
pub type ExchangeId = u64;

/// A request and its reply.
#[derive(Clone, Copy)]
pub struct Exchange {
    pub requester: NodeIndex,
    pub responder: NodeIndex,
    pub id: ExchangeId,
}

/// One half of an exchange, on its way through the network.
#[derive(Clone)]
pub enum Message {
    Request(Exchange, Request),
    Reply(Exchange, Reply),
}

/// What a responder can receive.
#[derive(Clone)]
pub enum Request {
    Append(AppendEntries),
    Vote(RequestVote),
    /// The notice of a node that no longer leads this term.
    Notice(Term),
    /// Requests of a follower's clients, for the leader.
    Forward(PeerRequest),
    /// One step of a state transfer.
    Transfer(Vec<PeerRequest>),
    /// Not a real request: the responder notices that the requester's connection has closed.
    ConnectionClosed,
}

/// What a requester can receive.
#[derive(Clone)]
pub enum Reply {
    Append(AppendEntriesReply),
    Vote(RequestVoteReply),
    TurnedAway,
    Forward(PeerReply),
    Transfer(Vec<PeerReply>),
    /// Not a real reply: the requester notices that its connection has closed.
    ConnectionClosed,
}

/// How badly the network treats messages.
#[derive(Default)]
pub struct NetworkQuality {
    /// The longest time that a message normally takes.
    latency_ms_max: u64,
    /// One in this many messages is lost.
    messages_per_loss: u64,
    /// One in this many AppendEntries and RequestVote requests arrives twice.
    messages_per_duplicate: u64,
    /// One in this many messages is held up, for as much as several election timeouts.
    messages_per_delay: u64,
    /// The size limit of a `(sender, receiver)` pair. An AppendEntries is lost if its entries have
    /// more bytes than this.
    pub entry_bytes_max: BTreeMap<(NodeIndex, NodeIndex), usize>,
}

impl NetworkQuality {
    fn is_too_large(&self, message: &Message) -> bool {
        let Message::Request(_, Request::Append(request)) = message else {
            return false;
        };
        let direction = (message.sender(), message.receiver());
        let Some(&bytes_max) = self.entry_bytes_max.get(&direction) else {
            return false;
        };

        let bytes: usize = request.entries.iter().map(|entry| entry.encoded_len()).sum();
        bytes > bytes_max
    }
}

impl Message {
    pub fn sender(&self) -> NodeIndex {
        match self {
            Message::Request(exchange, _) => exchange.requester,
            Message::Reply(exchange, _) => exchange.responder,
        }
    }

    pub fn receiver(&self) -> NodeIndex {
        match self {
            Message::Request(exchange, _) => exchange.responder,
            Message::Reply(exchange, _) => exchange.requester,
        }
    }

    fn exchange(&self) -> Exchange {
        match self {
            Message::Request(exchange, _) | Message::Reply(exchange, _) => *exchange,
        }
    }
}

impl Cluster {
    /// Draws how unreliable the network is from now on.
    pub fn degrade_network(&mut self) {
        self.network_quality = NetworkQuality {
            latency_ms_max: self.net.pick(&[5, 30, 200]),
            messages_per_loss: 20 + self.net.below(400),
            messages_per_duplicate: 5 + self.net.below(100),
            messages_per_delay: 10 + self.net.below(200),
            entry_bytes_max: BTreeMap::new(),
        };
        self.net.is_healthy = false;
    }

    /// Makes the network fast and reliable. Messages that are already in flight still arrive late.
    pub fn heal_network(&mut self) {
        self.network_quality = NetworkQuality {
            latency_ms_max: 20,
            messages_per_loss: NEVER,
            messages_per_duplicate: NEVER,
            messages_per_delay: NEVER,
            entry_bytes_max: BTreeMap::new(),
        };
        self.net.blocked.clear();
        self.net.is_healthy = true;
    }

    /// Hands a message to the network, which decides whether, when and how often it arrives.
    pub fn send(&mut self, message: Message) {
        let net = &mut self.net;
        let quality = &self.network_quality;
        if !net.can_reach(message.sender(), message.receiver()) {
            net.count(Event::MessageBlocked);
            return;
        }
        if quality.is_too_large(&message) {
            net.count(Event::LargeAppendLost);
            return;
        }

        if net.one_in(quality.messages_per_loss) {
            net.count(Event::MessageLost);
            // Either both ends see the connection close, or the requester has to time out.
            if net.one_in(2) {
                let exchange = message.exchange();
                net.deliver_after(10, Message::Reply(exchange, Reply::ConnectionClosed));
                net.deliver_after(10, Message::Request(exchange, Request::ConnectionClosed));
            }
            return;
        }

        // Raft's own requests are idempotent. A forwarded write is not, and a real node never sends
        // one twice.
        let is_idempotent = matches!(
            message,
            Message::Request(_, Request::Append(_) | Request::Vote(_) | Request::Notice(_))
        );
        if is_idempotent && net.one_in(quality.messages_per_duplicate) {
            net.count(Event::MessageDuplicated);
            let delay_ms = net.below(5_000);
            net.deliver_after(delay_ms, message.clone());
        }

        // The requests of a state transfer are large, so they are held up far more often.
        let is_transfer = matches!(message, Message::Request(_, Request::Transfer(_)));
        let messages_per_delay =
            if is_transfer && !net.is_healthy { 3 } else { quality.messages_per_delay };

        let mut delay_ms = 1 + net.below(quality.latency_ms_max);
        if net.one_in(messages_per_delay) {
            net.count(if is_transfer { Event::TransferDelayed } else { Event::MessageDelayed });
            delay_ms += net.below(8_000);
        }
        net.deliver_after(delay_ms, message);
    }

    /// Passes a message that has arrived to its receiver.
    pub fn deliver(&mut self, message: Message) {
        let node = message.receiver();
        let peer = message.sender();
        if !self.nodes[node].is_up {
            return;
        }

        // The messages for a paused process wait in its socket buffers.
        if !self.is_running(node) {
            let remaining_ms = self.nodes[node].paused_until_ms - self.net.now_ms;
            self.net.deliver_after(remaining_ms, message);
            return;
        }

        let is_raft_request = matches!(
            message,
            Message::Request(
                _,
                Request::Append(_) | Request::Vote(_) | Request::Notice(_) | Request::Transfer(_)
            )
        );
        match message {
            Message::Request(exchange, request) => self.handle_request(exchange, request),
            Message::Reply(exchange, reply) => {
                // Ignore a reply if its exchange has already ended.
                if self.exchange_in_flight(node, peer) != Some(exchange.id) {
                    return;
                }
                self.handle_reply(node, peer, reply);
            }
        }
        self.after_core_call(node);
        self.send_durable_replies(node);

        // This is the worst moment for a crash: the node may just have promised something that is
        // not on its disk. Faults between steps would seldom hit it.
        if is_raft_request && self.net.one_in(self.settings.requests_per_crash) {
            self.net.count(Event::PowerLostAfterRequest);
            self.lose_power(node, Disconnect::Noticed);
            self.start_if_down(node);
        }
    }
}
