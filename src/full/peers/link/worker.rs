//! The replication worker: one thread for each peer, which writes to its socket with blocking I/O.
//!
//! The link's [`Dialer`] decides and the worker acts: it connects, sends requests, waits for their
//! replies, or sleeps, and then reports what happened. A dead peer stalls only its own link.
//!
//! An idle worker sleeps on crossbeam channels. Other threads wake it through one of them, and in
//! eventual mode a second one carries the changed keys ([`crate::replication::changes`]). A message
//! stays in its channel until it is taken, so one that arrives just before the worker falls asleep
//! is not missed.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::Select;
use log::trace;

use super::dialer::Dialer;
use super::protocol::{LinkProtocol, Step};
use super::wire::PeerConnection;
use crate::base::error::{Error, Result};
use crate::base::thread_group::ThreadGroup;
use crate::config::Configuration;
use crate::peers::faults::silent_cuts;
use crate::peers::messages::requests::{PeerReply, PeerRequest};

/// How often an idle link checks whether the peer has closed the connection. A thread cannot wait
/// for a channel and a socket at the same time.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

struct LinkWorker<P, Clock> {
    connection: Option<PeerConnection>,
    dialer: Dialer<P>,
    configuration: Configuration,
    now_ms: Clock,
}

impl<P: LinkProtocol, Clock: Fn() -> u64> LinkWorker<P, Clock> {
    /// The thread's loop. In eventual mode, `wait` sleeps until the link's channel has a key,
    /// `next` drains the channel into a batch, and `send_requests` writes it to the socket.
    /// The table in `src/full/replication/link/mod.rs` lists the calls from `next` to
    /// `drain_channel`.
    fn run(mut self, threads: &ThreadGroup) {
        let peer = Arc::clone(&self.dialer.peer);
        let _interrupt = threads.on_cancel(move || peer.interrupt());

        loop {
            let step = self.dialer.next(self.now_ms());
            if !self.dialer.is_active() {
                self.connection = None;
            }

            let outcome = match step {
                Step::Connect(address) => self.connect(&address),
                Step::Send(requests) => self.send_requests(&requests),
                Step::Wait { until_ms } => self.wait(until_ms),
                Step::End => return,
            };

            // The interrupt closes the socket on purpose, so do not report that as a failure.
            if threads.is_cancelled() {
                self.dialer.end();
            } else if let Err(error) = outcome {
                self.dialer.on_disconnect(self.now_ms(), error);
            }
        }
    }

    fn connect(&mut self, address: &str) -> Result<()> {
        // Drop the old connection first. Dropping it clears the socket in the peer's handle, which
        // must not happen after the new socket has been put there.
        self.connection = None;

        let connection = PeerConnection::open(address, &self.dialer.peer, &self.configuration)?;
        self.connection = Some(connection);
        Ok(())
    }

    fn send_requests(&mut self, requests: &[PeerRequest]) -> Result<()> {
        self.wait_while_cut()?;
        let Some(connection) = &mut self.connection else {
            return Err(Error::from(io::Error::from(ErrorKind::NotConnected)));
        };
        let replies = connection.exchange(requests)?;
        self.wait_while_cut()?;

        if let [PeerRequest::Merge(records)] = requests
            && let [PeerReply::Merged { .. }] = replies.as_slice()
        {
            let peer = &self.dialer.peer;
            trace!("{} acknowledged {} bytes of records", peer.address(), records.len());
        }
        self.dialer.handle_replies(self.now_ms(), requests, replies);
        Ok(())
    }

    /// Waits until `until_ms` at the latest. Fails if the peer has closed the connection meanwhile.
    fn wait(&mut self, until_ms: u64) -> Result<()> {
        let mut timeout = Duration::from_millis(until_ms.saturating_sub(self.now_ms()));
        if self.connection.is_some() {
            timeout = timeout.min(POLL_INTERVAL);
        }

        self.sleep(timeout);
        if self.dialer.peer.waker.receiver.try_recv().is_ok() {
            self.dialer.on_wake(self.now_ms());
        }

        // Notice a closed connection before sending anything on it. After a failed send, the link
        // could not tell whether the peer had executed the request.
        if self.dialer.is_active()
            && self.connection.as_ref().is_some_and(PeerConnection::is_readable)
        {
            return Err(io::Error::new(ErrorKind::ConnectionReset, "the peer hung up").into());
        }
        Ok(())
    }

    /// Sleeps until a change arrives in the link's channel, another thread wakes the link, or the
    /// timeout expires. This only waits: it takes no message out of either channel.
    fn sleep(&self, timeout: Duration) {
        let mut select = Select::new();
        select.recv(&self.dialer.peer.waker.receiver);

        // Without a connection a change cannot be sent, so it must not wake the worker.
        if self.dialer.is_active() && !self.dialer.protocol.prepare_to_sleep(&mut select) {
            return;
        }
        let _ = select.ready_timeout(timeout);
    }

    /// Does nothing, unless fault injection has [cut the link](silent_cuts).
    fn wait_while_cut(&self) -> Result<()> {
        // Other threads interrupt a link by closing its socket, for example at shutdown.
        let is_closed = || self.connection.as_ref().is_none_or(PeerConnection::is_readable);
        let timeout = self.configuration.limits.link_reply_timeout;
        silent_cuts::hold_up(
            self.dialer.handler.table(),
            self.dialer.peer.link_id,
            timeout,
            is_closed,
        )
    }

    fn now_ms(&self) -> u64 {
        (self.now_ms)()
    }
}

/// Starts the thread `link-N`, which runs until the peer is removed or `threads` is cancelled.
/// `now_ms` is a monotonic clock.
pub fn start<P: LinkProtocol + Send + 'static>(
    dialer: Dialer<P>,
    configuration: &Configuration,
    threads: &ThreadGroup,
    now_ms: impl Fn() -> u64 + Send + 'static,
) -> io::Result<()> {
    let name = format!("link-{}", dialer.peer.link_id);
    let configuration = configuration.clone();
    let worker = LinkWorker { connection: None, dialer, configuration, now_ms };
    let group = threads.clone();
    threads.spawn(&name, move || worker.run(&group))
}
