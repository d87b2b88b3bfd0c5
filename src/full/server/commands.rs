//! Dispatches *server commands*: all commands that are not plain reads or writes of keys.
//!
//! A client sends `SCAN 0 COUNT 100`. The parser has only looked up the name and checked the number
//! of arguments against the command table. The code here interprets the arguments, and either
//! executes the command or passes it to the module that does.

use super::execute::Dispatcher;
use super::info;
use super::redis::{command_info, redis_cluster};
use super::session::{ClientSession, NextAction};
use crate::base::dates::time_reply;
use crate::base::error::{Cause, Code, Error, Refusal, Result};
use crate::base::glob::PATTERN_BYTES_MAX;
use crate::base::numbers::not_an_integer;
use crate::command::ServerCommand::{self, *};
use crate::command::operation::OpResult;
use crate::command::{
    Args, no_such_subcommand, parse_unsigned, unknown_command_or_arity_error, unsupported_option,
};
use crate::node::Node;
use crate::node::scan::ScanOptions;
use crate::node::status::PeerCommand;
use crate::protocol::ReplyFormat;
use crate::protocol::peer::opening::{Opening, is_meet, no_opening_error};
use crate::protocol::peer::{encode_error, encode_reply};

/// The default `COUNT` of `SCAN`, as in Redis.
const DEFAULT_SCAN_COUNT: usize = 10;

/// No subcommand has a longer name than this.
const SUBCOMMAND_BYTES_MAX: usize = 16;

impl Dispatcher<'_> {
    /// Executes a server command, and writes its reply. The number of arguments has already been
    /// checked against the command's arity.
    pub(super) fn execute_server_command(
        &mut self,
        name: ServerCommand,
        args: Args,
    ) -> Result<NextAction> {
        let node = self.node;
        let state = &mut self.session.state;

        let result: OpResult = match name {
            // These commands write their own reply, or change what the connection does next.
            CLIENT => return self.execute_client(args),
            WAIT => return parse_wait(args),
            SHUTDOWN => return parse_shutdown(args, node),
            EXEC => {
                self.execute_transaction()?;
                return Ok(NextAction::Continue);
            }
            EVAL | EVALSHA => {
                node.interpreter.execute_eval(args, node, state, &mut self.reply)?;
                return Ok(NextAction::Continue);
            }
            QUIT => {
                self.reply.ok();
                return Ok(NextAction::Close);
            }

            // The connection.
            PING => execute_ping(args)?,
            ECHO => OpResult::Bytes(args.get(1).into()),
            HELLO => self.execute_hello(args.skip(1))?,
            AUTH => self.execute_auth(args)?.into(),
            SELECT => self.execute_select(args)?.into(),
            READONLY | READWRITE => {
                state.set_allows_stale_reads(name == READONLY);
                OpResult::Ok
            }
            RESET => self.execute_reset(),

            // Transactions and scripts.
            MULTI | DISCARD | WATCH | UNWATCH => {
                self.execute_transaction_control(name, args)?.into()
            }
            SCRIPT => node.interpreter.execute_script_subcommand(args)?,
            FUNCTION => execute_function(args)?,

            // The keyspace.
            DBSIZE => OpResult::Integer(node.count_keys(state)? as i64),
            KEYS => key_list(node.keys(parse_pattern(args.get(1))?, state)?),
            RENAME => node.rename(args.get(1), args.get(2), state)?.into(),
            SCAN => self.execute_scan(args)?,
            EXPORT => self.execute_export(args)?,

            // The node.
            TIME => time_reply().into_iter().collect(),
            INFO => {
                let address = self.session.listen_address;
                OpResult::Text(info::info(node, address, args.skip(1), state))
            }
            COMMAND => command_info::handle_command(args)?,
            CONFIG => self.execute_config(args)?,

            // The cluster.
            PEERS => info::peers(&node.peers()),
            PEER => self.execute_peer(args)?,
            PARTITION => self.execute_partition(args)?.into(),
            HEAL => node.run_peer_command(PeerCommand::Heal, "*")?.into(),
            ASKING => redis_cluster::check_enabled(node)?.into(),
            CLUSTER => self.execute_cluster(args)?,
            ROLE => self.execute_role(),
        };

        self.reply.result(&result);
        Ok(NextAction::Continue)
    }

    /// Executes `SELECT number`.
    fn execute_select(&mut self, args: Args) -> Result<()> {
        let database = self.node.parse_database(args.get(1))?;
        self.session.select(database, self.node);
        Ok(())
    }

    /// Executes `RESET`. Its own reply is already in the initial format.
    fn execute_reset(&mut self) -> OpResult {
        self.session.reset(self.node);
        self.reply.format = self.session.format;
        OpResult::Status("RESET".into())
    }

    /// Executes `PARTITION node`.
    fn execute_partition(&self, args: Args) -> Result<()> {
        let target = parse_peer_target(args.get(1))?;
        self.node.run_peer_command(PeerCommand::Partition, target)
    }

    /// Executes `PEER` for a client. Another node begins as one, and sends `PEER MEET`.
    fn execute_peer(&mut self, args: Args) -> Result<OpResult> {
        if is_meet(args) && self.reply.format == ReplyFormat::Resp2 {
            return self.execute_meet(args);
        }

        match (uppercase_subcommand(args).as_slice(), args.len()) {
            (b"FORGET", 3) => {
                let target = parse_peer_target(args.get(2))?;
                Ok(self.node.run_peer_command(PeerCommand::Forget, target)?.into())
            }
            (b"VERSION", 2) => {
                let ClientSession { peer_session, state, .. } = &mut *self.session;
                self.node.handle_peer_request(args, peer_session, None, state)
            }
            // The code of this error is `ERR`. After `CLUSTERDOWN`, an empty dialer would conclude
            // that this node has no data to offer.
            (b"HELLO" | b"SURVEY", _) => {
                let error = no_opening_error();
                self.refuse_dialer(&error.refusal());
                Err(error)
            }
            _ => Err(no_such_subcommand(args)),
        }
    }

    /// Executes `PEER MEET`. If that succeeds, `connection::peer` handles all further requests.
    fn execute_meet(&mut self, args: Args) -> Result<OpResult> {
        let body = match Opening::accept(args, &self.node.configuration.passwords) {
            Ok(opening) => self.session.opening.insert(opening).reply(),
            Err(Error::Refused(refusal)) => {
                self.refuse_dialer(&refusal);
                encode_error(&refusal)
            }
            Err(error) => return Err(error),
        };
        Ok(encode_reply(&body))
    }

    /// Acts on the refusal of a node that has not got past the opening.
    fn refuse_dialer(&self, refusal: &Refusal) {
        let address = self.session.client_address.ip();
        self.node.record_refused_dialer(address, refusal);

        // This can take an empty node out of service, which must require the password.
        if refusal.code == Code::ForPeer(Cause::OtherVersion) && self.session.is_authenticated() {
            self.node.handle_dial_in_other_version(address, refusal);
        }
    }

    /// Executes `EXPORT`.
    fn execute_export(&mut self, args: Args) -> Result<OpResult> {
        let node = self.node;
        let state = &mut self.session.state;

        match (uppercase_subcommand(args).as_slice(), args.len()) {
            (b"BEGIN", 2) => node.begin_export(None, state),
            (b"BEGIN", 3) => node.begin_export(Some(node.parse_database(args.get(2))?), state),
            (b"NEXT", 2) => node.next_export_page(state),
            (b"MEMORY", 2) => Ok(node.export_memory(state)),
            _ => Err(no_such_subcommand(args)),
        }
    }

    /// Executes `SCAN`, whose result is the next cursor and a page of keys.
    fn execute_scan(&mut self, args: Args) -> Result<OpResult> {
        let options = parse_scan(args)?;
        let page = self.node.list(options, &mut self.session.state)?;
        Ok(OpResult::List(vec![page.next.to_string().into(), key_list(page.keys)]))
    }
}

/// Returns the argument after the command name in upper case. The result is empty if that argument
/// is missing, or too long to be a subcommand, so that a huge argument is never copied.
pub(super) fn uppercase_subcommand(args: Args) -> Vec<u8> {
    match args.iter().nth(1) {
        Some(name) if name.len() <= SUBCOMMAND_BYTES_MAX => name.to_ascii_uppercase(),
        _ => Vec::new(),
    }
}

/// Executes `PING [message]`.
fn execute_ping(args: Args) -> Result<OpResult> {
    match args.len() {
        1 => Ok(OpResult::Status("PONG".into())),
        2 => Ok(OpResult::Bytes(args.get(1).into())),
        _ => Err(unknown_command_or_arity_error(args)),
    }
}

/// Executes `FUNCTION`. This server has no Redis functions, so only `FUNCTION FLUSH` can succeed.
fn execute_function(args: Args) -> Result<OpResult> {
    let is_flush = args.len() == 2 && args.get(1).eq_ignore_ascii_case(b"FLUSH");
    if !is_flush {
        return Err(no_such_subcommand(args));
    }
    Ok(OpResult::Ok)
}

/// Parses `WAIT peers timeout`. The connection does the waiting, after it has committed its batch.
fn parse_wait(args: Args) -> Result<NextAction> {
    let peers = parse_unsigned(args.get(1)).ok_or_else(not_an_integer)?;
    let timeout_ms = parse_unsigned(args.get(2))
        .ok_or_else(|| Error::refused("timeout is not an integer or out of range"))?;
    Ok(NextAction::Wait { peers, timeout_ms })
}

/// Parses `SHUTDOWN [SAVE | NOSAVE | NOW | FORCE]`. With any of Redis's options, the shutdown is
/// graceful, and keeps what the data directory has.
fn parse_shutdown(args: Args, node: &Node) -> Result<NextAction> {
    match (uppercase_subcommand(args).as_slice(), args.len()) {
        (b"SAVE", 2) if node.configuration.data_dir.is_none() => Err(Error::refused(
            "this node has no --data-dir in which to save its data, so it keeps running. Back it \
             up with `kvstore export ADDRESS > FILE`, and then run SHUTDOWN without SAVE",
        )),
        (_, 1) | (b"SAVE" | b"NOSAVE" | b"NOW" | b"FORCE", 2) => Ok(NextAction::ShutDown),
        (_, 2) => Err(unsupported_option(args.get(0), args.get(1))),
        _ => Err(unknown_command_or_arity_error(args)),
    }
}

/// Parses `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]`.
fn parse_scan(args: Args<'_>) -> Result<ScanOptions<'_>> {
    let cursor = match args.get(1) {
        // Predis starts with an empty cursor instead of 0.
        b"" => 0,
        digits => parse_unsigned(digits).ok_or_else(|| Error::refused("invalid cursor"))?,
    };

    let mut pattern = None;
    let mut count = DEFAULT_SCAN_COUNT;
    let mut wants_strings = true;

    let mut options = args.skip(2).iter();
    while let Some(option) = options.next() {
        match (option.to_ascii_uppercase().as_slice(), options.next()) {
            (b"MATCH", Some(value)) => pattern = Some(parse_pattern(value)?),
            (b"COUNT", Some(value)) => {
                count = parse_unsigned(value).ok_or_else(not_an_integer)?;
                if count == 0 {
                    return Err(Error::refused("syntax error: COUNT must be at least 1"));
                }
            }
            (b"TYPE", Some(value)) => wants_strings = value.eq_ignore_ascii_case(b"string"),
            (b"MATCH" | b"COUNT" | b"TYPE", None) => return Err(Error::refused("syntax error")),
            _ => return Err(unsupported_option(b"SCAN", option)),
        }
    }

    // All values are strings, so a scan for another type must find nothing. An empty class
    // matches no key, whereas the empty pattern would match the empty key.
    if !wants_strings {
        pattern = Some(b"[]");
    }
    Ok(ScanOptions::scan(cursor, count, pattern))
}

/// Decodes the argument of `PEER FORGET` or `PARTITION`, which is a node's address or id.
pub(crate) fn parse_peer_target(arg: &[u8]) -> Result<&str> {
    std::str::from_utf8(arg).map_err(|_| Error::refused("the address or node id is not UTF-8"))
}

/// Checks the length of a glob pattern, which limits the cost of matching a key against it.
fn parse_pattern(pattern: &[u8]) -> Result<&[u8]> {
    let len = pattern.len();
    if len > PATTERN_BYTES_MAX {
        let message = format!("pattern too long: {len} bytes, at most {PATTERN_BYTES_MAX}");
        return Err(Error::refused(message));
    }
    Ok(pattern)
}

fn key_list(keys: Vec<Box<[u8]>>) -> OpResult {
    keys.into_iter().map(|key| OpResult::Bytes(key.into())).collect()
}
