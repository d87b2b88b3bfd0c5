//! The dialing end of a connection: what the thread of a link does in a server.
//!
//! The logic of a link is a state machine without I/O, the [`Dialer`]. Its driver asks it for the
//! next [`Step`], such as "connect to B" or "send these requests", and reports what came of it. The
//! driver in `src/full/peers/link/worker.rs` does that with a blocking socket. This one does it
//! with simulated messages, some of which it loses or duplicates.

use std::io::{self, ErrorKind};

use kvstore::internals::base::RunId;
use kvstore::internals::peers::{
    Dialer, LinkId, PeerReply, PeerRequest, PeerState, Step, shard_digests,
};
use kvstore::internals::replication::EventualLinkProtocol;
use kvstore::internals::store::{key_hash, shard_of};

use super::Bug;
use super::checks::{check_clock_has_caught_up, check_members_are_saved};
use super::clients::{KEYS, LARGE_RECORD_BYTES};
use super::cluster::Cluster;
use super::inbound::Inbound;
use super::machine::host_and_port;
use super::node::{BATCH_BYTES, Node};
use super::transport::{Body, Connection, ExchangeNumber};
use crate::coverage::Event;
use crate::network::NodeIndex;

/// How long a link waits for replies. This is the default of `Limits::link_reply_timeout`.
const REPLY_TIMEOUT_MS: u64 = 5_000;

/// The run id in every handshake under [`Bug::AllRunIdsAreEqual`].
pub const CONSTANT_RUN_ID: RunId = 1;

/// A link's real state machine, and the simulation's stand-in for its socket.
pub struct Link {
    pub dialer: Dialer<EventualLinkProtocol>,
    outbound: Option<Outbound>,
}

/// The dialing end of an open connection.
struct Outbound {
    connection: Connection,
    last_exchange: ExchangeNumber,
    /// Whether the link has sent `PEER STABLE` on this connection.
    has_polled: bool,
    /// The last exchange, until its replies arrive. A link has at most one in flight.
    pending: Option<PendingExchange>,
}

struct PendingExchange {
    requests: Vec<PeerRequest>,
    /// The virtual time at which the link gives up.
    deadline_ms: u64,
}

impl Link {
    pub fn new(dialer: Dialer<EventualLinkProtocol>) -> Self {
        Link { dialer, outbound: None }
    }

    /// Returns whether an anti-entropy round is waiting for a reply about this shard.
    pub fn is_comparing(&self, shard: usize) -> bool {
        let Some(Outbound { pending: Some(pending), .. }) = &self.outbound else {
            return false;
        };
        pending.requests.iter().any(|request| match request {
            PeerRequest::BucketDigests(index) => *index == shard,
            PeerRequest::Versions(cursor) => cursor.shard == shard,
            _ => false,
        })
    }

    pub fn connection(&self) -> Option<Connection> {
        self.outbound.as_ref().map(|outbound| outbound.connection)
    }

    /// Returns when the exchange in flight times out, or `None` if there is none.
    fn reply_deadline_ms(&self) -> Option<u64> {
        let pending = self.outbound.as_ref()?.pending.as_ref()?;
        Some(pending.deadline_ms)
    }

    /// Reports an I/O error to the dialer.
    fn fail(&mut self, uptime_ms: u64, kind: ErrorKind) {
        self.dialer.on_disconnect(uptime_ms, io::Error::from(kind).into());
    }
}

impl Cluster {
    /// Lets a link take one step, unless it is still waiting for replies.
    pub fn step_link(&mut self, index: NodeIndex, link_id: LinkId) {
        self.handle_wake_up(index, link_id);

        let uptime_ms = self.uptime_ms(index);
        let mut link = self.take_link(index, link_id).expect("the link exists");
        let mut has_ended = false;

        if let Some(deadline_ms) = link.reply_deadline_ms() {
            if self.net.now_ms >= deadline_ms {
                link.fail(uptime_ms, ErrorKind::TimedOut);
            }
        } else {
            match link.dialer.next(uptime_ms) {
                Step::Connect(address) => match self.dial(index, link_id, &address) {
                    Ok(outbound) => link.outbound = Some(outbound),
                    Err(kind) => link.fail(uptime_ms, kind),
                },
                Step::Send(requests) => {
                    if let Some(outbound) = &mut link.outbound {
                        self.send_requests(outbound, requests);
                    }
                }
                // The next tick asks again, so there is no need for a timer.
                Step::Wait { .. } => {}
                Step::End => {
                    link.outbound = None;
                    has_ended = true;
                }
            }
        }

        self.put_link_back(index, link);
        if has_ended {
            self.nodes[index].links.remove(&link_id);
        }
    }

    /// Tells a link's dialer if the node has tried to wake the link's thread.
    fn handle_wake_up(&mut self, index: NodeIndex, link_id: LinkId) {
        let waker = &self.nodes[index].links[&link_id].dialer.peer.waker;
        if waker.receiver.try_recv().is_ok() {
            let mut link = self.take_link(index, link_id).expect("the link exists");
            link.dialer.on_wake(self.uptime_ms(index));
            self.put_link_back(index, link);
        }
    }

    /// Opens a connection to the running node at `address`. Only a machine that can be reached
    /// says that its port is closed.
    fn dial(
        &mut self,
        from: NodeIndex,
        link_id: LinkId,
        address: &str,
    ) -> Result<Outbound, ErrorKind> {
        let id = self.net.next_id();
        let is_there = |node: &Node| host_and_port(node.machine.address) == address;
        let running = self.nodes.iter().position(|node| node.is_up && is_there(node));
        let machine = running.or_else(|| self.nodes.iter().position(is_there));
        if machine.is_some_and(|to| !self.can_dial(from, to)) {
            return Err(ErrorKind::TimedOut);
        }
        let to = running.ok_or(ErrorKind::ConnectionRefused)?;

        let connection = Connection { id, from, link_id, to };
        self.nodes[to].inbound.insert(id, Inbound::new(connection, self.net.now_ms));
        Ok(Outbound { connection, last_exchange: 0, has_polled: false, pending: None })
    }

    pub fn can_dial(&self, from: NodeIndex, to: NodeIndex) -> bool {
        self.net.can_reach(from, to) && !self.firewalls.contains(&(from, to))
    }

    /// Starts the next exchange on a connection.
    fn send_requests(&mut self, outbound: &mut Outbound, mut requests: Vec<PeerRequest>) {
        let deadline_ms = self.net.now_ms + REPLY_TIMEOUT_MS;
        outbound.pending = Some(PendingExchange { requests: requests.clone(), deadline_ms });
        outbound.last_exchange += 1;

        // The poll is what exposes a stale copy, so it must come before any record.
        match requests[0] {
            PeerRequest::Stable { .. } => outbound.has_polled = true,
            PeerRequest::Merge(_) => assert!(outbound.has_polled, "a batch precedes the poll"),
            _ => {}
        }

        if self.bug == Bug::AllRunIdsAreEqual
            && let PeerRequest::Hello(hello) = &mut requests[0]
        {
            hello.run_id = CONSTANT_RUN_ID;
        }

        let batch_bytes = match requests.as_slice() {
            [PeerRequest::Merge(records)] => records.len(),
            _ => 0,
        };
        let has_records = batch_bytes > 0;
        if has_records {
            self.batches_sent += 1;
        }
        self.net.count_if(Event::BatchFull, batch_bytes >= BATCH_BYTES);
        self.net.count_if(Event::LargeRecordSent, batch_bytes > LARGE_RECORD_BYTES);

        let body = Body::Requests { exchange: outbound.last_exchange, requests };
        match self.net.below(40) {
            0 if !self.net.is_healthy => self.net.count(Event::MessageLost),
            // Merging is idempotent, so even a healthy network duplicates batches.
            1 if has_records => {
                self.net.count(Event::MessageDuplicated);
                self.send(outbound.connection, body.clone());
                self.send(outbound.connection, body);
            }
            _ => self.send(outbound.connection, body),
        }
    }

    /// Passes replies to their link, if it is still waiting for them. So the link never sees those
    /// to a duplicated request twice, nor those on a connection that it has given up.
    pub fn handle_replies(
        &mut self,
        connection: Connection,
        exchange: ExchangeNumber,
        mut replies: Vec<PeerReply>,
    ) {
        let index = connection.from;
        let Some(mut link) = self.take_link(index, connection.link_id) else { return };

        if let Some(outbound) = &mut link.outbound
            && outbound.connection == connection
            && outbound.last_exchange == exchange
            && let Some(PendingExchange { requests, .. }) = outbound.pending.take()
        {
            if self.bug == Bug::AntiEntropySkipsOneShard
                && let PeerRequest::ShardDigests = &requests[0]
                && let PeerReply::Bytes(digests) = &mut replies[0]
            {
                self.hide_difference_in_one_shard(index, digests);
            }

            let hello = match replies.as_slice() {
                [PeerReply::Hello(hello)] => Some(hello.clone()),
                _ => None,
            };
            link.dialer.handle_replies(self.uptime_ms(index), &requests, replies);

            if let Some(hello) = hello {
                check_members_are_saved(&self.nodes[index]);
                if link.dialer.is_active() {
                    check_clock_has_caught_up(&self.nodes[index], &hello);
                    self.observe_hello_reply(connection, &hello);
                }
            }
        }

        self.put_link_back(index, link);
    }

    /// Overwrites the peer's digest for the shard of the first key with the node's own digest.
    fn hide_difference_in_one_shard(&self, index: NodeIndex, peer_digests: &mut [u8]) {
        const DIGEST_BYTES: usize = size_of::<u64>();

        let start = DIGEST_BYTES * shard_of(key_hash(KEYS[0].as_bytes()));
        let end = start + DIGEST_BYTES;
        let own_digests = shard_digests(&self.nodes[index].store);
        peer_digests[start..end].copy_from_slice(&own_digests[start..end]);
    }

    pub fn handle_close_by_acceptor(&mut self, connection: Connection) {
        let index = connection.from;
        let Some(mut link) = self.take_link(index, connection.link_id) else { return };

        if link.connection() == Some(connection) {
            link.fail(self.uptime_ms(index), ErrorKind::ConnectionReset);
        }

        self.put_link_back(index, link);
    }

    /// Removes a link from its node, so that the caller can change both the link and the cluster.
    /// The caller must return it with [`Self::put_link_back`].
    fn take_link(&mut self, index: NodeIndex, link_id: LinkId) -> Option<Link> {
        self.nodes[index].links.remove(&link_id)
    }

    /// Returns a link to its node, and acts on what its dialer has done in the meantime: it may
    /// have given up its connection, or learned of new peers.
    fn put_link_back(&mut self, index: NodeIndex, mut link: Link) {
        if !link.dialer.is_active()
            && let Some(outbound) = link.outbound.take()
        {
            let is_refused = matches!(link.dialer.peer.state(), PeerState::Refused(_));
            self.net.count_if(Event::LinkRefused, is_refused);
            self.send(outbound.connection, Body::ClosedByDialer);
        }

        let node = &mut self.nodes[index];
        node.links.insert(link.dialer.peer.link_id, link);
        node.adopt_dialers();
    }
}
