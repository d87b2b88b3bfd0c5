//! The thread that serves one connection, from a client or from another node.
//!
//! A client sends a hundred `SET`s without waiting for their replies, which is called *pipelining*.
//! This thread reads them all at once, executes them in order, and sends the replies together:
//!
//! ```text
//! socket ─read─► read buffer ─parse─► command ─execute─► write buffer ─commit─► reply ─► socket
//!                     ▲                                       │
//!                     └──── while a complete request is left ─┘
//! ```
//!
//! Replies are buffered, and none is sent until [`Node::commit`] confirms that the data behind it
//! is as safe as the server promises. The requests between two commits form a *batch*. A client
//! that pipelines its requests therefore pays for one commit and one `write` per batch.
//!
//! This file has the loop, and reads from the socket. Read `requests` next, which parses and
//! executes a request, and then `replies`, which commits a batch and sends its replies. `pending`
//! decides which of them are replaced if the commit fails.
//!
//! The other files can be skipped on a first reading. `lines` detects a client's protocol and
//! handles lines of text, `http` handles HTTP, and `peer` the requests of other nodes. `waiting`
//! has the read timeouts and `WAIT`, `idle` frees unused buffers, and `closing` has the ways in
//! which a connection ends. `prefetch`, `health_check` and `progress` each have one small type that
//! the steps call.

mod closing;
mod health_check;
mod http;
mod idle;
mod lines;
mod peer;
mod pending;
mod prefetch;
mod progress;
mod replies;
mod requests;
mod waiting;

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use log::{debug, trace};

use self::http::HttpState;
use self::lines::LineState;
use self::pending::PendingReplies;
use self::prefetch::Prefetcher;
use self::progress::ProgressReporter;
use super::session::{ClientSession, NextAction};
use super::transport::{ReadBuffer, Transport};
use crate::base::metrics;
use crate::base::types::NodeId;
use crate::node::Node;
use crate::protocol::{Protocol, resp};

/// Serves a connection until it is closed by either side, fails or times out. Stopping the node
/// closes it too.
pub(crate) fn serve_connection(session: ClientSession, node: &Node) {
    let Ok(transport) = Transport::new(Arc::clone(&session.socket)) else {
        return;
    };

    let _interrupt = node.threads.close_on_cancel(&session.socket);

    let id = session.id;
    node.clients.register(id, session.client_address);

    let mut connection = Connection::new(transport, session, node);
    if let Err(error) = connection.run() {
        debug!("closed: {error}");
    }

    node.clients.unregister(id);
}

struct Connection<'n> {
    transport: Transport,
    session: ClientSession,
    node: &'n Node,

    /// Bytes that were received but not yet executed.
    input: ReadBuffer,
    /// Encoded replies that are waiting for the next commit.
    output: Vec<u8>,
    /// What the request behind each reply in `output` has done.
    pending_replies: PendingReplies,
    /// Set when a write finds the connection closed. Requests that the client sent before closing
    /// are still executed, but their replies are discarded.
    client_hung_up: bool,

    /// `None` until enough bytes have arrived to detect the protocol.
    protocol: Option<Protocol>,
    resp_parser: resp::Parser,
    lines: LineState,
    http: HttpState,

    /// When the last read returned or the last long poll woke up. Latency is measured from here.
    last_read_at: Instant,
    /// When the server started waiting for the rest of an incomplete request.
    partial_request_since: Option<Instant>,
    progress: ProgressReporter,
}

/// Why a batch has ended.
#[derive(Clone, Copy, PartialEq)]
enum BatchEnd {
    /// No complete request is left in the read buffer.
    OutOfRequests,
    /// The batch may not grow any further, although more requests may be buffered.
    Full,
    /// The last request was `WAIT`.
    Wait { peers: usize, timeout_ms: u64 },
    /// The last request was `QUIT`, or one after which the connection cannot continue.
    Close,
    /// The last request was `SHUTDOWN`.
    ShutDown,
    /// The last request was `PEER CALLBACK`.
    GiveToLink(NodeId),
}

impl<'n> Connection<'n> {
    fn new(transport: Transport, session: ClientSession, node: &'n Node) -> Self {
        Connection {
            transport,
            session,
            node,
            input: ReadBuffer::default(),
            output: Vec::new(),
            pending_replies: PendingReplies::default(),
            client_hung_up: false,
            protocol: None,
            resp_parser: resp::Parser::default(),
            lines: LineState::default(),
            http: HttpState::default(),
            last_read_at: Instant::now(),
            partial_request_since: None,
            progress: ProgressReporter::new(),
        }
    }

    /// Serves one batch after another: read, parse and execute, commit, reply.
    fn run(&mut self) -> io::Result<()> {
        let mut needs_input = true;

        loop {
            if needs_input && self.read_requests()? == 0 {
                return self.handle_eof();
            }

            // A graceful stop waits for this guard, so that an accepted write gets its reply.
            let mut unanswered = self.node.begin_batch();

            let batch_end = self.parse_and_execute_batch();
            let unread_len = self.input.unread().len();

            self.commit_batch();

            // Sending can block on a slow client. If the batch has only reads, a graceful stop need
            // not wait for that: a client that misses these replies can simply read again. But
            // without the reply to a write, it could not tell whether the write has happened.
            if unanswered.is_some() && self.pending_replies.has_only_reads() {
                drop(unanswered.take());
            }

            if let Err(error) = self.send_replies() {
                // The last reply may be an error, such as that for exceeding `--reply-memory`. If
                // the client is still sending its pipeline, a plain close could lose that reply.
                if batch_end == BatchEnd::Full {
                    self.lingering_close();
                }
                return Err(error);
            }
            drop(unanswered);

            // Sending may have read more input (see `Transport::write_all`). The client may send
            // nothing further, so that input must be executed before the next read blocks.
            let has_read_ahead = self.input.unread().len() > unread_len;
            needs_input = batch_end == BatchEnd::OutOfRequests && !has_read_ahead;

            match batch_end {
                BatchEnd::OutOfRequests | BatchEnd::Full => {}
                BatchEnd::Wait { peers, timeout_ms } => self.wait_for_peers(peers, timeout_ms),
                BatchEnd::Close => {
                    self.lingering_close();
                    return Ok(());
                }
                BatchEnd::ShutDown => return self.shut_down_node(),
                BatchEnd::GiveToLink(id) => {
                    self.node.offer_to_link(id, &self.session.socket);
                    return Ok(());
                }
            }
        }
    }

    /// Blocks until more bytes arrive, and appends them to the read buffer. Returns their number,
    /// which is 0 at the end of the stream.
    fn read_requests(&mut self) -> io::Result<usize> {
        let timeout = self.next_read_timeout();

        if self.has_large_unused_buffers() {
            self.read_or_free_buffers(timeout)
        } else {
            self.read_within(timeout)
        }
    }

    /// Does the work of [`Self::read_requests`], and fails with `WouldBlock` after `timeout`.
    fn read_within(&mut self, timeout: Option<Duration>) -> io::Result<usize> {
        let reports_progress = self.is_receiving_peer_payload();
        let Connection { node, session, transport, input, progress, .. } = self;
        let limits = session.limits(node);

        let len = if reports_progress {
            progress.read(transport, input, limits, timeout, self.last_read_at)?
        } else {
            transport.read(input.spare_capacity(limits), timeout)?
        };
        if len == 0 {
            return Ok(0);
        }

        self.last_read_at = Instant::now();
        input.mark_filled(len);
        metrics::add(&node.metrics.input_bytes, len as u64);
        trace!("received {len} bytes");

        // Even part of a request shows that the peer is alive. In Raft mode, this keeps a follower
        // from starting an election while a large AppendEntries is still arriving.
        if let Some(peer) = session.peer() {
            peer.record_activity();
        }
        if reports_progress {
            progress.send_if_due(transport, input, limits)?;
        }
        Ok(len)
    }

    /// Whether a peer is in the middle of sending the payload of a `PEER MERGE`, `PEER APPEND` or
    /// `PEER FORWARD`.
    #[inline]
    fn is_receiving_peer_payload(&self) -> bool {
        self.session.peer().is_some()
            && self.resp_parser.is_reading_peer_payload(self.input.unread())
    }

    /// Parses and executes the requests in the read buffer, and appends their replies to the write
    /// buffer, until the batch ends.
    fn parse_and_execute_batch(&mut self) -> BatchEnd {
        let mut prefetcher = Prefetcher::new();

        loop {
            let result = match self.protocol {
                Some(Protocol::Resp) => {
                    prefetcher.prefetch_if_due(self.node, &self.input);
                    self.handle_resp()
                }
                Some(Protocol::Line) => self.handle_line(),
                Some(Protocol::Http) => self.handle_http(),
                None => self.detect_protocol(),
            };

            match result {
                Ok(Some(NextAction::Continue | NextAction::Silent)) => {}
                Ok(Some(NextAction::Wait { peers, timeout_ms })) => {
                    return BatchEnd::Wait { peers, timeout_ms };
                }
                Ok(Some(NextAction::Close)) => return BatchEnd::Close,
                Ok(Some(NextAction::ShutDown)) => return BatchEnd::ShutDown,
                Ok(Some(NextAction::GiveToLink(id))) => return BatchEnd::GiveToLink(id),
                Ok(None) => return BatchEnd::OutOfRequests,
                Err(error) => {
                    self.handle_protocol_error(&error);
                    return BatchEnd::Close;
                }
            }

            if self.is_batch_full() {
                return BatchEnd::Full;
            }
        }
    }

    /// Whether to end the batch now, although more requests may be buffered.
    #[inline]
    fn is_batch_full(&self) -> bool {
        // The HTTP response to a failed commit says `Connection: close`, so a client would not read
        // a second one. Each HTTP request therefore gets its own commit.
        if self.protocol == Some(Protocol::Http) {
            return true;
        }

        self.output.len() >= self.session.limits(self.node).write_buffer_bytes
    }
}
