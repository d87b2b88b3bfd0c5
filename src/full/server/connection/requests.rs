//! Handles one request in RESP, the protocol of `kvstore client` and of Redis libraries: parses it
//! from the front of the read buffer, executes it, and appends its reply to the write buffer.
//!
//! `handle_resp` has three possible results, as do its siblings in `lines` and `http`:
//!
//! - `Ok(Some(next_action))` after making progress. Usually a request was executed, but the method
//!   may also have skipped blank lines, or switched to another protocol.
//! - `Ok(None)` if the request is incomplete, so that more bytes must be read.
//! - `Err(_)` if the connection cannot continue, usually because the bytes do not parse.

use super::Connection;
use crate::base::error::Result;
use crate::base::key_prefix::needs_prefix_in_database_0;
use crate::command::{ParsedCommand, ServerCommand};
use crate::node::databases::{may_need_prefix, prefix_keys};
use crate::protocol::ReplyEncoder;
use crate::server::execute::Dispatcher;
use crate::server::session::{NextAction, ReplyMode};

impl Connection<'_> {
    /// Handles one RESP request. This is the hot path of `GET`, `PUT` and `SET`.
    pub(super) fn handle_resp(&mut self) -> Result<Option<NextAction>> {
        let Connection { node, session, input, output, .. } = self;
        let unread = input.unread();
        let Some(request_len) = self.resp_parser.parse(unread, session.limits(node))? else {
            return Ok(None);
        };

        // As in Redis, blank lines and empty arrays get no reply.
        let args = self.resp_parser.args(unread);
        if args.is_empty() {
            input.consume(request_len);
            return Ok(Some(NextAction::Continue));
        }

        // The slow path adds a database's prefix to the keys that need one. It also tries a failed
        // parse again, because an empty key is valid once it has its prefix.
        if session.can_use_fast_path
            && let Ok(command) = ParsedCommand::parse(args)
            && !may_need_prefix(&command, args)
            && !matches!(command, ParsedCommand::Server(ServerCommand::SELECT, _))
        {
            let reply = ReplyEncoder { out: output, format: session.format };
            let next_action = Dispatcher { node, session, reply }.execute_and_reply(Ok(command));
            return self.finish_request(request_len, next_action);
        }

        self.handle_resp_slow(request_len)
    }

    /// Handles a complete RESP request that the fast path cannot: the command is invalid or is
    /// `SELECT`, a key needs a prefix, or the session is in a state such as `MULTI`, `SELECT 1` or
    /// `CLIENT REPLY OFF`. The requests of other nodes come here too.
    ///
    /// This is never inlined, so that the machine code for a `GET` stays compact.
    #[inline(never)]
    fn handle_resp_slow(&mut self, request_len: usize) -> Result<Option<NextAction>> {
        if self.session.opening.is_some() {
            return self.handle_peer(request_len);
        }

        let Connection { node, session, input, output, .. } = self;
        let mut args = self.resp_parser.args(input.unread());

        // All keys outside database 0 are stored under a prefix, and so are a few inside it.
        let database = session.state.database;
        let prefixed_args;
        if database != 0 || args.iter().any(needs_prefix_in_database_0) {
            prefixed_args = prefix_keys(args.iter(), database);
            args = prefixed_args.as_args();
        }

        // Leave `Skip` mode before executing, because this request may be another
        // `CLIENT REPLY SKIP`.
        let skips_this_reply = session.reply_mode == ReplyMode::Skip;
        if skips_this_reply {
            session.reply_mode = ReplyMode::On;
        }

        let reply_start = output.len();
        let reply = ReplyEncoder { out: output, format: session.format };
        let mut next_action = Dispatcher { node, session, reply }.execute_or_queue(args);

        if skips_this_reply || session.reply_mode != ReplyMode::On {
            output.truncate(reply_start);
            // The only effect of `WAIT` is its reply, so there is no need to wait either.
            if matches!(next_action, NextAction::Continue | NextAction::Wait { .. }) {
                next_action = NextAction::Silent;
            }
        }
        if skips_this_reply {
            session.update_fast_path(node);
        }

        self.finish_request(request_len, next_action)
    }

    /// Removes an executed request from the read buffer, and registers its reply.
    pub(super) fn finish_request(
        &mut self,
        request_len: usize,
        next_action: NextAction,
    ) -> Result<Option<NextAction>> {
        self.input.consume(request_len);
        self.partial_request_since = None;

        match next_action {
            // A list counts as one reply, however many elements it has.
            NextAction::Continue | NextAction::Close | NextAction::GiveToLink(_) => {
                let effect = *self.session.state.effect_mut();
                self.pending_replies.push(effect, self.output.len());
            }
            // `WAIT` gets its reply later, and the other two get none.
            NextAction::Wait { .. } | NextAction::Silent | NextAction::ShutDown => {}
        }
        Ok(Some(next_action))
    }
}
