//! Executes a parsed command, and writes its reply.
//!
//! One client sends `GET name` in RESP, and another sends it as a line. Both requests become the
//! same [`ParsedCommand`] and take the same path through the [`Dispatcher`]: check that the
//! connection may run the command, call the [`Node`], and append the result to the write buffer.
//! The [`ReplyEncoder`] writes that result in the client's protocol. HTTP has its own routes, in
//! [`crate::web`].
//!
//! Nothing here sends a reply. The connection does that later, after [`Node::commit`].

use super::auth::check_authenticated;
use super::connection_limit::{RestrictedAction, check_restricted};
use super::session::{ClientSession, NextAction};
use crate::base::error::{Error, Result};
use crate::command::ServerCommand::{PEER, WATCH};
use crate::command::operation::OpResult;
use crate::command::{DataCommand, ParsedCommand};
use crate::node::Node;
use crate::node::effect::Effect;
use crate::protocol::ReplyEncoder;

/// Executes commands for one connection. It only borrows, so a new one is made for each request.
pub(crate) struct Dispatcher<'c> {
    /// The node that has the data.
    pub node: &'c Node,
    /// The state of the client's connection.
    pub session: &'c mut ClientSession,
    /// Appends replies to the connection's write buffer.
    pub reply: ReplyEncoder<'c>,
}

impl Dispatcher<'_> {
    /// Executes a command, and writes its reply. If the command could not be parsed or fails,
    /// writes an error reply instead.
    // This function and `execute` have several callers, so the compiler would not inline them by
    // itself, and `GET` would be slower.
    #[inline(always)]
    pub fn execute_and_reply(&mut self, command: Result<ParsedCommand>) -> NextAction {
        // The command statistics are about clients, so they leave out traffic between nodes.
        let is_peer_request = matches!(command, Ok(ParsedCommand::Server(PEER, _)));
        if !is_peer_request {
            self.session.state.commands += 1;
        }

        *self.session.state.effect_mut() = Effect::None;
        let is_watch = matches!(command, Ok(ParsedCommand::Server(WATCH, _)));

        let reply_start = self.reply.out.len();
        let result = match command {
            Ok(command) => self.execute(command),
            Err(error) => {
                self.session.transaction.mark_failed();
                Err(error)
            }
        };

        match result {
            Ok(next_action) => next_action,
            Err(error) => {
                // The command may have written part of its reply before it failed.
                self.reply.out.truncate(reply_start);
                if is_watch {
                    self.session.transaction.mark_watch_refused();
                }

                let refusal = self.session.state.effect_mut().record_failure(error.refusal());
                self.reply.error(&refusal);

                match error {
                    Error::Protocol(_) => NextAction::Close,
                    _ => NextAction::Continue,
                }
            }
        }
    }

    /// Executes a command, and writes its reply. After an error, the write buffer may end in an
    /// incomplete reply, which the caller must remove.
    #[inline(always)]
    pub fn execute(&mut self, command: ParsedCommand) -> Result<NextAction> {
        // A connection on the fast path is never restricted, and that flag is cheaper to test.
        let is_restricted =
            !self.session.can_use_fast_path && self.session.is_restricted(self.node);
        if is_restricted
            && check_restricted(&command, self.node)? == RestrictedAction::CloseWithoutReply
        {
            return Ok(NextAction::Close);
        }
        check_authenticated(&command, self.session)?;

        let Dispatcher { node, session, reply } = self;
        match command {
            ParsedCommand::Data(DataCommand::Get { key }) => {
                // The callback copies the value straight from the store into the write buffer.
                node.get(key, &mut session.state, |found| {
                    reply.value(found.map(|entry| entry.value));
                })?;
            }
            ParsedCommand::Data(DataCommand::Single(operation)) => {
                // A `PUT` or `SET` comes here, and in eventual mode goes on to `Writer::write`.
                match node.execute(&operation, &mut session.state)? {
                    OpResult::Ok => reply.ok(), // A shortcut for the commonest result.
                    result => {
                        session.state.count_if_read(&operation, &result);
                        reply.result(&result);
                    }
                }
            }
            ParsedCommand::Data(command) => self.execute_other_data_command(command)?,
            ParsedCommand::Server(name, args) => {
                let result = self.execute_server_command(name, args);
                // Commands such as `MULTI` and `SELECT` change how later requests are handled.
                self.session.update_fast_path(self.node);
                return result;
            }
        }
        Ok(NextAction::Continue)
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;
    use crate::client::encode_request;
    use crate::command::args::OwnedArgs;
    use crate::command::operation::{Expiry, Operation};
    use crate::config::{Configuration, Limits};
    use crate::protocol::{ReplyFormat, line, resp};

    fn open_node_and_session() -> (Node, ClientSession) {
        let node = Node::new(Configuration::default());
        node.serving.open();

        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let socket = TcpStream::connect(address).unwrap().into();
        (node, ClientSession::new(1, address, socket, address, None))
    }

    /// Follows a hit and a miss from the read buffer to the write buffer.
    #[test]
    fn a_get_allocates_nothing() {
        let (node, session) = &mut open_node_and_session();
        node.execute(&Operation::put(b"key", &[b'v'; 1_000]), &mut session.state).unwrap();

        let mut out = Vec::with_capacity(16 * 1024);
        let mut execute = |command: ParsedCommand, format| {
            let reply = ReplyEncoder { out: &mut out, format };
            Dispatcher { node, session, reply }.execute(command).unwrap();
        };

        let requests = [encode_request(&[b"GET", b"key"]), encode_request(&[b"get", b"miss"])];
        let limits = Limits::default();
        let mut resp_parser = resp::Parser::default();
        let mut line_parser = line::Parser::default();
        let mut get_all = || {
            for request in &requests {
                resp_parser.parse(request, &limits).unwrap().unwrap();
                let command = ParsedCommand::parse(resp_parser.args(request)).unwrap();
                execute(command, ReplyFormat::Resp2);
            }
            execute(line_parser.parse(b"GET key", &limits).unwrap(), ReplyFormat::Line);
        };

        // The first round allocates the parsers' lists of arguments, which they then reuse.
        get_all();
        let allocations = allocation_counter::measure(get_all);
        assert_eq!(allocations.count_total, 0, "{allocations:?}");
    }

    /// A copy of the value shows in the allocated bytes. So does its hash, which only an expiry
    /// update needs, because that record is allocated too.
    #[test]
    fn a_request_that_needs_no_value_allocates_no_more_for_a_large_one() {
        let transcripts = [
            "GETRANGE k 2 5",
            "STRLEN k",
            "EXISTS k k",
            "TYPE k",
            "TTL k",
            "EXPIRE k 9000",
            "PEXPIREAT k 9000000000000 GT",
            "SET k new NX",
            "MSETNX k new other new",
            "DELIFEQ k other",
            "DEL k",
            "DEL k other",
            "WATCH k; MULTI; STRLEN k; TTL k; DEL k; EXEC",
        ];

        // The first request of a process also sets up some statics.
        count_allocated_bytes("STRLEN k", 10);

        for requests in transcripts {
            let with_small_value = count_allocated_bytes(requests, 10);
            let with_large_value = count_allocated_bytes(requests, 100_000);
            assert_eq!(with_large_value, with_small_value, "{requests}");
        }
    }

    /// Executes requests on an in-memory node whose key `k` has a value of this length. The value
    /// expires, because an entry that gains or loses an expiry changes its layout, and is copied.
    fn count_allocated_bytes(requests: &str, value_len: usize) -> u64 {
        let (node, session) = &mut open_node_and_session();
        let value = vec![b'v'; value_len];
        let set = Operation::set(b"k", &value, Expiry::After(1_000_000));
        node.execute(&set, &mut session.state).unwrap();

        let mut out = Vec::with_capacity(1024);
        let allocations = allocation_counter::measure(|| {
            for request in requests.split("; ") {
                let args: OwnedArgs = request.split(' ').map(str::as_bytes).collect();
                let reply = ReplyEncoder { out: &mut out, format: ReplyFormat::Resp2 };
                Dispatcher { node, session, reply }.execute_or_queue(args.as_args());
            }
        });

        let replies = String::from_utf8_lossy(&out);
        assert!(!replies.lines().any(|line| line.starts_with('-')), "{requests}: {replies}");
        allocations.bytes_total
    }
}
