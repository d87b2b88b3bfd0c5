//! The last two steps of a batch: commit it, and send its replies.
//!
//! When the requests of a batch have been executed, their replies are in the write buffer. The
//! commit waits for the disk or for the other nodes. Only then may the replies go to the socket.

use std::io::{self, ErrorKind};
use std::mem;

use log::trace;

use super::{Connection, peer};
use crate::base::error::Refusal;
use crate::base::limits::LARGE_REPLY_BYTES;
use crate::base::metrics;
use crate::node::effect::Effect;
use crate::protocol::http::HttpResponse;
use crate::protocol::{Protocol, ReplyEncoder};

impl Connection<'_> {
    /// Ends the batch: blocks until its replies may be sent, or replaces those that may be false.
    #[inline]
    pub(super) fn commit_batch(&mut self) {
        if let Err(error) = self.node.commit(&mut self.session.state) {
            let encode_error = |refusal: &Refusal, out: &mut Vec<u8>| {
                self.encode_error(refusal, out);
            };
            self.output = self.pending_replies.replace_after_failure(
                &self.output,
                &error.refusal(),
                encode_error,
            );

            // In HTTP, a batch has only one request.
            if self.protocol == Some(Protocol::Http) {
                self.http.has_announced_close = self.pending_replies.first_effect() != Effect::None;
            }
        }

        // A client that gets a reply often sends its next request at once, so polling the socket is
        // cheaper than sleeping. In Raft mode, polling would take CPU time from the threads that
        // replicate and fsync the log.
        let has_replies = !self.pending_replies.is_empty();
        self.transport.may_poll = has_replies && !self.node.configuration.raft.is_on;

        // Record latency before writing, so that a slow reader does not inflate it.
        self.record_batch_metrics();
    }

    #[inline]
    fn record_batch_metrics(&mut self) {
        let commands = mem::take(&mut self.session.state.commands);
        if commands == 0 {
            return;
        }

        let latency_ns = self.last_read_at.elapsed().as_nanos() as u64;
        metrics::add(&self.node.metrics.commands, commands);
        self.node.metrics.latency.observe(latency_ns, commands);
    }

    /// Writes the replies of a committed batch to the socket. After an error, the connection must
    /// be closed.
    #[inline]
    pub(super) fn send_replies(&mut self) -> io::Result<()> {
        let first_effect = mem::take(&mut self.pending_replies).first_effect();

        if self.output.is_empty() || self.client_hung_up {
            self.output.clear();

            // When the node stops, it closes the socket, which looks as if the client had hung up.
            // Give up then, or the stop would have to wait for the rest of a long pipeline.
            if self.node.threads.is_cancelled() {
                return Err(ErrorKind::ConnectionAborted.into());
            }
            return Ok(());
        }

        let node = self.node;
        let limits = self.session.limits(node);
        metrics::add(&node.metrics.output_bytes, self.output.len() as u64);

        // Do not return yet if this fails: `output` then holds the error for the client.
        let quota_result = self.charge_large_output(first_effect);

        // Output of any size counts against the quota while the client is not reading it.
        let on_blocked =
            |bytes| self.session.reply_share.charge(bytes, node).map_err(io::Error::other);
        let write_result =
            self.transport.write_all(&self.output, &mut self.input, limits, on_blocked);
        trace!("replied with {} bytes", self.output.len());

        // Keep the buffer for the next batch, unless a large reply has grown it.
        self.output.clear();
        if self.output.capacity() > limits.write_buffer_bytes {
            self.output = Vec::new();
        }
        self.session.reply_share.release();
        self.http.long_poll = None;

        self.client_hung_up = write_result.as_ref().is_err_and(is_hang_up);
        quota_result?;
        if self.client_hung_up {
            // Carry on, so that the requests that the client has already sent are executed.
            return Ok(());
        }
        write_result
    }

    /// Counts large output against `--reply-memory`, the quota that all connections share. If this
    /// connection is the one to be evicted, replaces its output with a single error and fails.
    ///
    /// The client takes that error for the reply to the batch's first request, which has been
    /// executed with `first_effect`.
    fn charge_large_output(&mut self, first_effect: Effect) -> io::Result<()> {
        if self.output.len() < LARGE_REPLY_BYTES {
            return Ok(());
        }

        if let Err(error) = self.session.reply_share.charge(self.output.len(), self.node) {
            self.output = Vec::new();
            self.write_error(&first_effect.error_for_dropped_reply(error.refusal()));
            return Err(io::Error::other(error));
        }
        Ok(())
    }

    /// Appends the reply to a request that was not executed to the write buffer.
    pub(super) fn refuse_request(&mut self, refusal: &Refusal) {
        self.write_error(refusal);
        self.pending_replies.push(Effect::None, self.output.len());
    }

    fn write_error(&mut self, refusal: &Refusal) {
        let mut encoded = Vec::new();
        self.encode_error(refusal, &mut encoded);
        self.output.append(&mut encoded);
    }

    /// Appends an error reply to `out`, in the protocol of this connection.
    fn encode_error(&self, refusal: &Refusal, out: &mut Vec<u8>) {
        if self.protocol == Some(Protocol::Http) {
            let keep_alive = false;
            HttpResponse::from(refusal).write(out, self.http.is_head_request, keep_alive);
        } else if self.session.opening.is_some() {
            peer::write_error(refusal, self.node, out);
        } else {
            ReplyEncoder { out, format: self.session.format }.error(refusal);
        }
    }
}

/// Whether a write failed because the other side has closed the connection.
fn is_hang_up(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset)
}
