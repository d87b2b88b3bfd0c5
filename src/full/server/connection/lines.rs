//! Tells lines of text from the other protocols, and handles one request in the line protocol, such
//! as `PUT name Dylan` typed into `nc`.
//!
//! `redis-cli`, `curl` and a person with `nc` all connect to the same port. The first bytes tell
//! RESP from text. But a browser begins with text too, `GET / HTTP/1.1`, and some Redis libraries
//! with `HELLO 3`. So the first line may still switch the connection to another protocol.

use super::Connection;
use super::health_check::HealthCheck;
use crate::base::error::Result;
use crate::command::ParsedCommand;
use crate::command::args::OwnedArgs;
use crate::config::Limits;
use crate::protocol::{self, Protocol, ReplyEncoder, ReplyFormat, line};
use crate::server::execute::Dispatcher;
use crate::server::session::NextAction;

/// The part of a connection's state that only the line protocol uses.
#[derive(Default)]
pub(super) struct LineState {
    pub(super) parser: line::Parser,
    /// False until the first line is parsed. That line may turn out to be HTTP or inline RESP.
    has_seen_line: bool,
    health_check: HealthCheck,
}

impl Connection<'_> {
    /// Detects the protocol of a new connection from its first bytes.
    pub(super) fn detect_protocol(&mut self) -> Result<Option<NextAction>> {
        let blank_len = protocol::leading_blank_len(self.input.unread());
        self.input.consume(blank_len);

        let Some(detected) = protocol::detect(self.input.unread())? else {
            return Ok(None);
        };
        self.protocol = Some(detected);
        if detected == Protocol::Line {
            self.session.format = ReplyFormat::Line;
        }
        Ok(Some(NextAction::Continue))
    }

    /// Handles one request in the line protocol, or finds that the client speaks another protocol.
    pub(super) fn handle_line(&mut self) -> Result<Option<NextAction>> {
        let Connection { node, session, input, output, .. } = self;
        let unread = input.unread();

        // A client may switch to RESP at any time.
        if unread.starts_with(b"*") {
            self.protocol = Some(Protocol::Resp);
            session.format = ReplyFormat::Resp2;
            return Ok(Some(NextAction::Continue));
        }

        let Some(request_len) = self.lines.parser.find_line(unread, session.limits(node))? else {
            return Ok(None);
        };
        let (raw_line, following) = unread.split_at(request_len);
        let line = line::strip_line_ending(raw_line);

        let is_first_line = !self.lines.has_seen_line;
        self.lines.has_seen_line = true;
        if is_first_line && line::is_http(line) {
            // The line stays in the buffer, for the HTTP parser.
            self.protocol = Some(Protocol::Http);
            return Ok(Some(NextAction::Continue));
        }
        if line::is_cross_protocol_attack(line) {
            // An attacker gets no reply.
            self.record_protocol_error("possible cross-protocol attack from a browser");
            return Ok(Some(NextAction::Close));
        }

        let starts_resp = is_first_line && is_inline_resp_greeting(line, following);
        if starts_resp {
            self.protocol = Some(Protocol::Resp);
            session.format = ReplyFormat::Resp2;
        }

        let is_health_check = self.lines.health_check.recognize(raw_line);

        // Before `AUTH`, the short limit on a line's length is enough.
        let limits = &node.configuration.limits;
        let next_action = if starts_resp || is_health_check {
            let args = split_inline_command(line, limits);
            let command = line::check_word_count(args.len(), limits)
                .and_then(|()| ParsedCommand::parse(args.as_args()));
            let reply = ReplyEncoder { out: output, format: ReplyFormat::Resp2 };
            Dispatcher { node, session, reply }.execute_and_reply(command)
        } else {
            // This protocol has no `SELECT`, but its client may not know that.
            let mut words = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
            let name = words.next().unwrap_or_default();
            if name.eq_ignore_ascii_case(b"SELECT") {
                session.note_select(words, node);
            }

            let command =
                session.check_database(name).and_then(|()| self.lines.parser.parse(line, limits));
            let reply = ReplyEncoder { out: output, format: ReplyFormat::Line };
            Dispatcher { node, session, reply }.execute_and_reply(command)
        };
        self.finish_request(request_len, next_action)
    }
}

/// Whether the first line of a connection comes from a RESP client. Some RESP3 libraries send
/// `HELLO` as a plain line, and some programs do so with `AUTH` and follow it with RESP.
fn is_inline_resp_greeting(first_line: &[u8], following: &[u8]) -> bool {
    let is_auth_before_resp = first_line.starts_with(b"AUTH ") && following.starts_with(b"*");
    line::is_hello(first_line) || is_auth_before_resp
}

/// Splits a line at any run of whitespace, as Redis does with an *inline command*. Stops at the
/// first word beyond the limit.
fn split_inline_command(line: &[u8], limits: &Limits) -> OwnedArgs {
    let words = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    words.take(limits.request_elements_max.saturating_add(1)).collect()
}
