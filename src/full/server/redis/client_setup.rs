//! The commands that client libraries send when they connect: `HELLO`, `CLIENT` and `CONFIG`.
//!
//! A program that uses redis-py 8 or node-redis 6 sends `HELLO 3` before its first `GET`, and gives
//! up if that fails. These commands therefore behave as in Redis, even where this server has no use
//! for them. They are unrelated to the handshake between nodes, which is `PEER HELLO`.

use crate::base::addresses::display_bind;
use crate::base::error::{Code, Error, Result};
use crate::base::glob;
use crate::base::limits::escape_text;
use crate::command::operation::{OpResult, map};
use crate::command::{Args, no_such_subcommand};
use crate::config::{REDIS_VERSION, VALUE_BYTES_MAX, parse_size};
use crate::node::Node;
use crate::protocol::ReplyFormat;
use crate::server::commands::uppercase_subcommand;
use crate::server::execute::Dispatcher;
use crate::server::session::{ClientSession, NextAction, ReplyMode};

/// The maximum length of a connection's name, which the server keeps in memory.
const CLIENT_NAME_BYTES_MAX: usize = 256;

/// The parsed arguments of `HELLO [version [AUTH user password] [SETNAME name]]`.
#[derive(Default)]
struct HelloOptions<'a> {
    /// `None` keeps the connection's current format.
    format: Option<ReplyFormat>,
    credentials: Option<HelloCredentials<'a>>,
    client_name: Option<String>,
}

struct HelloCredentials<'a> {
    user: &'a [u8],
    password: &'a [u8],
}

impl<'a> HelloOptions<'a> {
    /// Parses the arguments after the command name.
    fn parse(args: Args<'a>) -> Result<Self> {
        let mut options = HelloOptions::default();
        if args.is_empty() {
            return Ok(options);
        }
        options.format = Some(parse_protocol_version(args.get(0))?);

        let mut rest = args.skip(1);
        while !rest.is_empty() {
            let option = rest.get(0);
            if option.eq_ignore_ascii_case(b"AUTH") && rest.len() >= 3 {
                let credentials = HelloCredentials { user: rest.get(1), password: rest.get(2) };
                options.credentials = Some(credentials);
                rest = rest.skip(3);
            } else if option.eq_ignore_ascii_case(b"SETNAME") && rest.len() >= 2 {
                options.client_name = Some(parse_client_name(rest.get(1))?);
                rest = rest.skip(2);
            } else {
                let option = escape_text(option);
                return Err(Error::refused(format!("Syntax error in HELLO option '{option}'")));
            }
        }
        Ok(options)
    }
}

fn parse_protocol_version(version: &[u8]) -> Result<ReplyFormat> {
    match version {
        b"2" => Ok(ReplyFormat::Resp2),
        b"3" => Ok(ReplyFormat::Resp3),
        _ if version.iter().all(u8::is_ascii_digit) => {
            Err(Error::refused_as(Code::NoSuchVersion, "unsupported protocol version"))
        }
        _ => Err(Error::refused("Protocol version is not an integer or out of range")),
    }
}

/// Validates the name of a connection. As in Redis, it must be printable ASCII without spaces.
fn parse_client_name(name: &[u8]) -> Result<String> {
    if name.len() > CLIENT_NAME_BYTES_MAX || !name.iter().all(u8::is_ascii_graphic) {
        return Err(Error::refused(format!(
            "Client names cannot contain spaces, newlines or special characters, and have at most \
             {CLIENT_NAME_BYTES_MAX} bytes"
        )));
    }
    Ok(String::from_utf8_lossy(name).into_owned())
}

impl Dispatcher<'_> {
    /// Executes `HELLO`, which selects the RESP version and describes the server. `args` are the
    /// arguments after the command name.
    ///
    /// An invalid argument or a wrong password leaves the connection unchanged.
    pub(in crate::server) fn execute_hello(&mut self, args: Args) -> Result<OpResult> {
        let options = HelloOptions::parse(args)?;

        if let Some(credentials) = options.credentials {
            self.authenticate(Some(credentials.user), credentials.password)?;
        }
        if !self.session.is_authenticated() {
            return Err(Error::refused_as(
                Code::NoPassword,
                "HELLO must be called with the client already authenticated, otherwise the HELLO \
                 <proto> AUTH <user> <pass> option can be used to authenticate the client and \
                 select the RESP protocol version at the same time",
            ));
        }

        if let Some(name) = options.client_name {
            self.node.clients.rename(self.session.id, name);
        }

        // The reply to `HELLO` itself already uses the new format.
        let format = options.format.unwrap_or(self.session.format);
        self.session.format = format;
        self.reply.format = format;

        let protocol_version = if format == ReplyFormat::Resp3 { 3 } else { 2 };
        // Redis says "slave" in `INFO` and `ROLE`, but "replica" here.
        let role = if self.node.status().is_master() { "master" } else { "replica" };
        Ok(map([
            ("server", "kvstore".into()),
            ("version", REDIS_VERSION.into()),
            ("proto", OpResult::Integer(protocol_version)),
            ("id", OpResult::Integer(self.session.id as i64)),
            ("mode", self.node.configuration.redis_mode().into()),
            ("role", role.into()),
            ("modules", OpResult::List(Vec::new())),
        ]))
    }

    /// Executes `CLIENT`, and writes its reply if it has one.
    pub(in crate::server) fn execute_client(&mut self, args: Args) -> Result<NextAction> {
        let clients = &self.node.clients;
        let id = self.session.id;

        let result = match (uppercase_subcommand(args).as_slice(), args.len()) {
            (b"ID", 2) => OpResult::Integer(id as i64),
            (b"INFO", 2) => OpResult::Text(clients.list(Some(id))),
            (b"LIST", 2) => OpResult::Text(clients.list(None)),
            (b"GETNAME", 2) => clients.name(id),
            (b"SETNAME", 3) => {
                clients.rename(id, parse_client_name(args.get(2))?);
                OpResult::Ok
            }
            // Libraries announce their name and version, which this server does not keep.
            (b"SETINFO", 4) => OpResult::Ok,
            (b"REPLY", 3) => return self.set_reply_mode(args.get(2)),
            _ => return Err(no_such_subcommand(args)),
        };

        self.reply.result(&result);
        Ok(NextAction::Continue)
    }

    /// Executes `CLIENT REPLY`. Of its three modes, only `ON` is acknowledged with a reply.
    fn set_reply_mode(&mut self, mode: &[u8]) -> Result<NextAction> {
        match mode.to_ascii_uppercase().as_slice() {
            b"ON" => {
                self.session.reply_mode = ReplyMode::On;
                self.reply.ok();
                Ok(NextAction::Continue)
            }
            b"OFF" => {
                self.session.reply_mode = ReplyMode::Off;
                Ok(NextAction::Silent)
            }
            b"SKIP" => {
                // `Skip` ends after one request, and must not turn replies back on.
                if self.session.reply_mode != ReplyMode::Off {
                    self.session.reply_mode = ReplyMode::Skip;
                }
                Ok(NextAction::Silent)
            }
            _ => Err(Error::refused("syntax error: CLIENT REPLY takes ON, OFF or SKIP")),
        }
    }

    /// Executes `CONFIG GET`, `CONFIG SET` or `CONFIG RESETSTAT`.
    pub(in crate::server) fn execute_config(&self, args: Args) -> Result<OpResult> {
        match (uppercase_subcommand(args).as_slice(), args.len()) {
            (b"GET", 3..) => Ok(self.get_settings(args.skip(2))),
            (b"SET", len @ 4..) if len % 2 == 0 => {
                self.check_settings_unchanged(args.skip(2))?;
                Ok(OpResult::Ok)
            }
            (b"RESETSTAT", 2) => {
                self.node.metrics.reset();
                Ok(OpResult::Ok)
            }
            _ => Err(no_such_subcommand(args)),
        }
    }

    /// Returns the settings whose names match any of the glob patterns, ignoring case.
    fn get_settings(&self, patterns: Args) -> OpResult {
        let patterns: Vec<Vec<u8>> = patterns.iter().map(<[u8]>::to_ascii_lowercase).collect();

        let mut matching = Vec::new();
        for (name, value) in redis_settings(self.node, self.session) {
            if patterns.iter().any(|pattern| glob::matches(pattern, name.as_bytes())) {
                matching.push((name.into(), value.into()));
            }
        }
        OpResult::Map(matching)
    }

    /// Settings cannot change while the server runs, so `CONFIG SET` only succeeds if each pair of
    /// name and value repeats a current setting.
    fn check_settings_unchanged(&self, pairs: Args) -> Result<()> {
        let settings = redis_settings(self.node, self.session);

        for (name, requested) in pairs.pairs() {
            let name = String::from_utf8_lossy(name).to_lowercase();
            let Some((_, current)) = settings.iter().find(|(known, _)| *known == name) else {
                return Err(Error::refused(format!(
                    "Unknown option or number of arguments for CONFIG SET - '{name}'"
                )));
            };

            if !is_same_value(&name, current, &String::from_utf8_lossy(requested)) {
                return Err(Error::refused(format!(
                    "CONFIG SET failed - '{name}' is '{current}' and can only be changed by \
                     restarting the server"
                )));
            }
        }
        Ok(())
    }
}

/// Returns whether `requested`, read as Redis reads it, means the same as the `current` value of
/// the setting `name`.
fn is_same_value(name: &str, current: &str, requested: &str) -> bool {
    match name {
        "maxmemory" | "proto-max-bulk-len" => parse_redis_size(requested) == current.parse().ok(),
        "dir" => requested == current,
        _ => requested.eq_ignore_ascii_case(current),
    }
}

/// Parses a size. Unlike on the command line, a unit of one letter is a power of 1,000.
fn parse_redis_size(text: &str) -> Option<u64> {
    let text = text.to_ascii_lowercase();

    for (unit, unit_bytes) in [('k', 1_000), ('m', 1_000_000), ('g', 1_000_000_000)] {
        if let Some(digits) = text.strip_suffix(unit) {
            return digits.parse::<u64>().ok()?.checked_mul(unit_bytes);
        }
    }
    parse_size(&text).ok()
}

/// The names and values of the Redis settings that clients and tools commonly ask for.
fn redis_settings(node: &Node, session: &ClientSession) -> Vec<(&'static str, String)> {
    let configuration = &node.configuration;
    let append_only = if node.is_durable() { "yes" } else { "no" };
    let databases = if configuration.redis_cluster { "1" } else { "16" };

    vec![
        ("appendfsync", configuration.fsync.name().replace("never", "no")),
        ("appendonly", append_only.into()),
        ("bind", display_bind(configuration.bind)),
        ("databases", databases.into()),
        ("dir", configuration.data_dir_display()),
        ("maxclients", configuration.connections_max.to_string()),
        ("maxmemory", configuration.memory_bytes_max.to_string()),
        ("maxmemory-policy", "noeviction".into()),
        ("port", session.listen_address.port().to_string()),
        ("proto-max-bulk-len", VALUE_BYTES_MAX.to_string()),
        ("save", String::new()),
        ("timeout", configuration.idle_timeout.as_secs().to_string()),
    ]
}
